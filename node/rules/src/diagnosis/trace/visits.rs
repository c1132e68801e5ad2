//! The rules that probes have passed. A probe is one client's first packet, so a rule on its way can still refuse
//! other clients, or later packets. The trace tells the way, and only the meaning of a rule comes from its text.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_proto::one_line;
use pontoon_proto::v1::{NotableRule, RuleEffect};

use super::Headers;

/// Maximum length of a rule, and of the elements of its set, in characters.
const MAX_TEXT: usize = 160;
/// Conditions that the first packet of a connection does not decide, in the words of nft and of iptables.
const ABOUT_DATA: [&str; 9] =
    ["length", "string", "quota", "ct bytes", "ct packets", "connbytes", "random", "statistic", "numgen"];
/// Starts of the sources that no client has. Most firewalls refuse them.
const NO_CLIENTS: [&str; 7] = ["127.", "0.", "224.", "240.", "169.254.", "::", "fe80:"];

/// The way of the probes through one chain, in one direction.
#[derive(Debug)]
pub(super) struct Visit {
    /// Handles of the rules that have matched.
    pub(super) matched: BTreeSet<u64>,
    /// Handle of the rule at which the probes have left the chain. `None`: they have reached its end.
    pub(super) last: Option<u64>,
    /// The latest packet.
    pub(super) headers: Headers,
}

impl Visit {
    /// Returns the notable rules of a chain. `table`: nft's listing with handles. `list_set` lists a set of that table.
    pub(super) fn notable(
        &self,
        (chain, is_reply): (&str, bool),
        table: &str,
        list_set: impl Fn(&str) -> String,
    ) -> Vec<NotableRule> {
        let mut found = Vec::new();
        let mut sees_data = true;

        for (text, handle) in rules_of(chain, table) {
            let rule = RuleText::new(text);
            let effect = if self.matched.contains(&handle) {
                rule.effect_of_match(chain, is_reply)
            } else if rule.refuses() && rule.may_match(&self.headers, is_reply) {
                let bans = (!is_reply && rule.tests_source()).then_some(RuleEffect::BansSources);
                bans.or((sees_data && rule.tests_data()).then_some(RuleEffect::FiltersData))
            } else {
                None
            };

            if let Some(effect) = effect
                && let Some(elements) = rule.source_set().map_or(Some(String::new()), |set| elements(&list_set(set)))
            {
                let rule = format!("{:.MAX_TEXT$}{elements}", one_line(&text.replace("counter ", "")));
                found.push(NotableRule { effect: effect.into(), chain: one_line(chain), rule, handle });
            }

            sees_data &= !(rule.text.contains("established") && rule.has(&["accept"]));
            if self.last == Some(handle) {
                break;
            }
        }
        found
    }
}

/// Returns the rules of a chain with their handles.
fn rules_of<'a>(chain: &str, table: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    let head = format!("chain {} {{", chain.rsplit(' ').next().unwrap_or_default());
    let lines = table.lines().map(str::trim).skip_while(move |line| !line.starts_with(&head)).skip(1);

    lines.take_while(|line| *line != "}").filter_map(|line| {
        let (text, handle) = line.rsplit_once(" # handle ")?;
        Some((text, handle.parse().ok()?))
    })
}

/// Returns the clause about the elements in the listing of a set. `None`: the set is empty.
fn elements(listing: &str) -> Option<String> {
    let (_, rest) = listing.split_once("elements = {")?;
    let words = Vec::from_iter(rest.split('}').next()?.split_whitespace().take(MAX_TEXT));
    Some(format!(", with {:.MAX_TEXT$}", one_line(&words.join(" "))))
}

/// A rule without its comment.
struct RuleText<'a> {
    /// The rule in lower case.
    text: String,
    words: Vec<&'a str>,
}

impl<'a> RuleText<'a> {
    fn new(rule: &'a str) -> Self {
        let rule = rule.split(" comment \"").next().unwrap_or_default();
        let words = rule.split([' ', ',', '"']).filter(|word| !word.is_empty());
        let words = words.flat_map(|word| word.strip_suffix('}').map_or([word, ""], |last| [last, "}"]));

        Self { text: rule.to_ascii_lowercase(), words: words.filter(|word| !word.is_empty()).collect() }
    }

    fn has(&self, words: &[&str]) -> bool {
        self.words.iter().any(|own| words.iter().any(|word| own.eq_ignore_ascii_case(word)))
    }

    /// Returns the values behind a key, and whether the condition is negated.
    fn values(&self, key: &str) -> Option<(bool, &[&'a str])> {
        let rest = &self.words[self.words.iter().position(|word| *word == key)? + 1..];
        let is_negated = rest.first() == Some(&"!=");

        let values = match &rest[usize::from(is_negated)..] {
            ["{", set @ ..] => set.split(|word| *word == "}").next()?,
            single => single.get(..1)?,
        };
        Some((is_negated, values))
    }

    /// Returns false if the condition about a key excludes the packet. `covers` is `None` for an unknown value.
    fn allows(&self, key: &str, covers: impl Fn(&str) -> Option<bool>) -> bool {
        let Some((is_negated, values)) = self.values(key) else { return true };
        let results: Option<Vec<bool>> = values.iter().map(|value| covers(value)).collect();
        results.is_none_or(|results| results.contains(&true) != is_negated)
    }

    /// Returns whether the rule can match a TCP packet of the same direction, server and interfaces.
    fn may_match(&self, headers: &Headers, is_reply: bool) -> bool {
        let (server, [address_key, port_key]) =
            if is_reply { (headers.source, ["saddr", "sport"]) } else { (headers.destination, ["daddr", "dport"]) };
        let other_family = if server.is_ipv4() { "ip6" } else { "ip" };
        let is_for_other = self.has(&["udp", "icmp", "icmpv6", "ipv6-icmp", other_family]) && !self.has(&["tcp"]);
        // The port of a client is in no rule.
        let is_for_other_direction = self.has(&[if is_reply { "dport" } else { "sport" }]);

        let has_port = |value: &str| {
            let (first, last) = value.split_once('-').unwrap_or((value, value));
            Some((first.parse().ok()?..=last.parse().ok()?).contains(&server.port()))
        };
        let has_interface = |key, name: &str| {
            self.allows(key, |value| {
                let is_same = value.strip_suffix('*').map_or(value == name, |start| name.starts_with(start));
                (!value.starts_with('@')).then_some(is_same)
            })
        };

        !is_for_other
            && !is_for_other_direction
            && self.allows(port_key, has_port)
            && self.allows(address_key, |value| Some(prefix(value)?.contains(&server.ip())))
            && ["iifname", "iif"].into_iter().all(|key| has_interface(key, &headers.incoming))
            && ["oifname", "oif"].into_iter().all(|key| has_interface(key, &headers.outgoing))
    }

    /// Returns whether the rule refuses, or leads to a chain whose name says so.
    fn refuses(&self) -> bool {
        let target =
            self.values("jump").or_else(|| self.values("goto")).map(|(_, names)| names.concat().to_lowercase());
        let leads_to_refusal =
            target.is_some_and(|name| ["drop", "block", "deny", "reject"].iter().any(|word| name.contains(word)));

        leads_to_refusal || self.has(&["drop", "reject"])
    }

    /// Returns whether the rule compares the source with addresses that a client can have.
    fn tests_source(&self) -> bool {
        let is_client = |value: &&str| {
            let is_address = prefix(value.split('-').next().unwrap_or_default()).is_some();
            value.starts_with('@') || is_address && !NO_CLIENTS.iter().any(|start| value.starts_with(start))
        };
        let has_ipset = self.text.contains("match-set") || self.text.contains("match \"set\"");

        has_ipset || self.values("saddr").is_some_and(|(_, values)| values.iter().any(is_client))
    }

    /// Returns the name of the set with the sources.
    fn source_set(&self) -> Option<&'a str> {
        self.values("saddr")?.1.first()?.strip_prefix('@')
    }

    fn tests_data(&self) -> bool {
        // The rules against scans name further flags.
        let wants_data = self.has(&["psh"]) && !self.has(&["fin", "urg", "rst"]);
        !self.has(&["syn"]) && (wants_data || ABOUT_DATA.iter().any(|words| self.text.contains(words)))
    }

    /// Returns the effect of a rule that has matched the probes.
    fn effect_of_match(&self, chain: &str, is_reply: bool) -> Option<RuleEffect> {
        let chain = chain.to_ascii_lowercase();
        let is_source_nat = chain.contains("nat") && chain.contains("postrouting");

        if self.has(&["notrack", "--notrack"]) || is_source_nat && self.has(&["accept", "return"]) {
            Some(RuleEffect::SkipsNat)
        } else if self.has(&["queue", "nfqueue"]) {
            Some(RuleEffect::Queues)
        } else if self.text.contains("meta mark set") || self.text.contains("target \"mark\"") {
            Some(RuleEffect::Marks)
        } else {
            let passes = self.has(&["accept", "return", "jump", "goto", "dnat"]);
            (passes && !is_reply && self.tests_source()).then_some(RuleEffect::TrustsSource)
        }
    }
}

fn prefix(value: &str) -> Option<IpNet> {
    value.parse().ok().or_else(|| value.parse::<IpAddr>().ok().map(IpNet::from))
}

#[cfg(test)]
mod tests {
    use RuleEffect::{BansSources, FiltersData, Marks, Queues, SkipsNat, TrustsSource};
    use pontoon_model::port::Protocol;

    use super::*;

    /// Returns the notable rules for a request to port 80. The handle of a rule is its position, from 1 on.
    fn notable(rules: &[&str], matched: Option<u64>) -> Vec<NotableRule> {
        let lines = rules.iter().zip(1..).map(|(rule, handle)| format!("\t\t{rule} # handle {handle}\n"));
        let table = format!("table ip t {{\n\tchain c {{ # handle 9\n{}\t}}\n}}", String::from_iter(lines));
        let headers = Headers {
            source: "192.0.2.1:61024".parse().unwrap(),
            destination: "192.0.2.2:80".parse().unwrap(),
            protocol: Some(Protocol::Tcp),
            incoming: "eth0".into(),
            outgoing: String::new(),
        };
        let list_set = |name: &str| if name == "full" { "elements = { 198.51.100.7 }" } else { "" }.to_owned();

        Visit { matched: matched.into_iter().collect(), last: matched, headers }.notable(
            ("ip t c", false),
            &table,
            list_set,
        )
    }

    #[test]
    fn a_refusal_counts_only_if_it_can_hit_the_same_connection() {
        for (rule, effect) in [
            ("ip saddr 198.51.100.7 counter reject", Some(BansSources)),
            ("ip saddr != 192.0.2.0/24 tcp dport { 80,443} drop", Some(BansSources)),
            ("ip saddr 198.51.100.0/24 goto filter_IN_drop", Some(BansSources)),
            ("xt match \"set\" counter xt target \"REJECT\"", Some(BansSources)),
            ("ip saddr @empty drop", None),
            ("ip saddr 127.0.0.0/8 drop", None),
            ("ip saddr 198.51.100.7 tcp dport 22 drop", None),
            ("ip saddr 198.51.100.7 udp dport 80 drop", None),
            ("ip saddr 198.51.100.7 ip daddr 192.0.2.9 drop", None),
            ("iifname != \"eth*\" ip saddr 198.51.100.7 drop", None),
            ("iifname \"eth1\" ip saddr 198.51.100.7 drop", None),
            ("ip saddr 198.51.100.7 accept comment \"no drop\"", None),
            ("tcp dport 1-1024 meta length > 500 drop", Some(FiltersData)),
            ("tcp flags psh / psh drop", Some(FiltersData)),
            ("tcp flags fin,psh,urg / fin,psh,urg drop", None),
        ] {
            assert_eq!(notable(&[rule], None).first().map(NotableRule::effect), effect, "{rule}");
        }
    }

    #[test]
    fn a_match_counts_by_its_statement() {
        for (rule, effect) in [
            ("ip saddr 192.0.2.0/24 accept", Some(TrustsSource)),
            ("tcp dport 80 accept", None),
            ("notrack", Some(SkipsNat)),
            ("queue to 3", Some(Queues)),
            ("meta mark set 0x00000007", Some(Marks)),
        ] {
            assert_eq!(notable(&[rule], Some(1)).first().map(NotableRule::effect), effect, "{rule}");
        }
    }

    #[test]
    fn an_earlier_accept_hides_a_rule() {
        assert_eq!(notable(&["tcp dport 80 accept", "ip saddr 198.51.100.7 drop"], Some(1)), []);
        assert_eq!(notable(&["ct state established accept", "meta length > 500 drop"], None), []);
        assert_eq!(notable(&["tcp dport 22 accept", "meta length > 500 drop"], None).len(), 1);
    }

    #[test]
    fn a_ban_shows_the_elements_of_its_set() {
        assert_eq!(notable(&["ip saddr @full drop"], None)[0].rule, "ip saddr @full drop, with 198.51.100.7");
    }

    #[test]
    fn an_accept_skips_nat_only_in_the_chain_of_source_nat() {
        for (chain, effect) in [("ip nat POSTROUTING", Some(SkipsNat)), ("ip nat PREROUTING", None)] {
            assert_eq!(RuleText::new("accept").effect_of_match(chain, false), effect, "{chain}");
        }
    }
}
