//! Docker's NAT rules, for a check that runs every few seconds. A sound host runs no nft for it.

use parking_lot::Mutex;
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::dataplane::nft::Family;

use super::program;
use super::socket::{Get, Netfilter};

/// Attribute with the expressions of a rule (linux/netfilter/nf_tables.h).
const NFTA_RULE_EXPRESSIONS: u16 = 4;

/// Result of the latest check.
#[derive(Default)]
pub(crate) struct NatWatch {
    /// Generation of the rules, and the answer for that generation.
    latest: Mutex<Option<(u64, Option<String>)>>,
}

impl NatWatch {
    /// Returns the result of [`program::docker_nat`], unless Docker's own rule for its gateway bridge is in place.
    pub(crate) fn doubtful_rules(&self) -> Option<String> {
        let mut socket = Netfilter::open().ok()?;
        let generation = socket.generation().ok()?;

        let mut latest = self.latest.lock();
        if latest.as_ref().is_none_or(|(known, _)| *known != generation) {
            *latest = Some((generation, (!masquerades(&mut socket)).then(program::docker_nat)));
        }
        latest.as_ref()?.1.clone()
    }
}

/// Returns whether Docker's chain has the usual rule, with iptables or with Docker's backend for nftables.
fn masquerades(socket: &mut Netfilter) -> bool {
    let mut has_rule = |table, chain: &str, words: &[&str]| {
        let rules = socket.list(Get::Rule, Family::Ip, table, Some(chain)).unwrap_or_default();
        let mut texts = rules.iter().map(|rule| String::from_utf8_lossy(rule.bytes(NFTA_RULE_EXPRESSIONS)));
        texts.any(|text| words.iter().all(|word| text.contains(word)))
    };

    has_rule("nat", "POSTROUTING", &["MASQUERADE", DOCKER_GATEWAY])
        || has_rule("docker-bridges", &format!("nat-postrouting-out__{DOCKER_GATEWAY}"), &["masq"])
}
