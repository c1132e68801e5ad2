//! Policies: the mode of a network, its rules, and their commands.

mod peers;
mod target;
mod traffic;

use std::fmt;

use pontoon_proto::value::keyword;
use pontoon_proto::{ShellCommand, v1};

pub use self::peers::Peers;
pub use self::target::Target;
pub use self::traffic::Traffic;
use crate::apply::Changing;
use crate::apply::engine::check_named;
use crate::codec::field::{Field, enumeration, message};
use crate::command::{Action, Outcome};
use crate::id::{NetworkId, RuleId};
use crate::kind::{Interest, Kind};
use crate::level::{EGRESS_RULES, POLICIES};
use crate::object::Network;
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};
use crate::time::Timestamp;

/// Maximum number of rules of commands on a network.
const MAX_RULES: usize = 10_000;

/// Effect of a network's rules. A stricter mode is greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PolicyMode {
    /// All connections pass.
    #[default]
    Off,
    /// All connections pass, and the hosts record the connections without a rule.
    Audit,
    /// Only connections with a rule pass.
    Enforce,
}

enumeration!(PolicyMode = v1::PolicyMode, "off, audit or enforce" { Off, Audit, Enforce });

impl PolicyMode {
    /// Label of a network that holds the mode.
    pub const LABEL: &str = "pontoon.policy";
    /// Label of a network that holds the mode of its egress rules.
    pub const EGRESS_LABEL: &str = "pontoon.egress";

    /// Returns the mode with this name.
    pub fn named(text: &str) -> Option<Self> {
        match keyword(text).as_str() {
            // YAML 1.1 reads a plain `off` as false.
            "off" | "false" => Some(Self::Off),
            "audit" => Some(Self::Audit),
            "enforce" => Some(Self::Enforce),
            _ => None,
        }
    }
}

impl fmt::Display for PolicyMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Audit => "audit",
            Self::Enforce => "enforce",
        })
    }
}

impl Network {
    /// Returns the mode of the policy.
    pub fn policy(&self) -> PolicyMode {
        self.mode_in(PolicyMode::LABEL)
    }

    /// Returns the mode of the egress rules.
    pub fn egress_mode(&self) -> PolicyMode {
        self.mode_in(PolicyMode::EGRESS_LABEL)
    }

    /// Returns the mode that a label holds. A mistyped mode must not leave the network open.
    fn mode_in(&self, label: &str) -> PolicyMode {
        match self.labels.get(label) {
            Some(text) => PolicyMode::named(text).unwrap_or(PolicyMode::Enforce),
            None => PolicyMode::Off,
        }
    }

    /// Returns whether the hosts compare the network's frames with its rules.
    pub fn is_policed(&self) -> bool {
        self.policy() != PolicyMode::Off
    }
}

/// Permission for connections on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRule {
    /// Log index of the creation. 0: the rule follows from a label or from another object, and is not stored.
    pub id: RuleId,
    /// Network.
    pub network: NetworkId,
    /// Clients.
    pub from: Peers,
    /// Servers.
    pub to: Peers,
    /// Ports and protocols of the servers.
    pub ports: Vec<Traffic>,
    /// Creation time.
    pub created: Timestamp,
    /// Target of an egress rule, whose servers are [`Peers::Outside`]. `None`: a rule within the network.
    pub out: Option<Target>,
}

message!(PolicyRule = v1::PolicyRule, "rule" { id, network, from, to, ports, created: created_ms, out });

impl PolicyRule {
    /// Returns a rule that the state does not store.
    pub fn derived(network: NetworkId, from: Peers, to: Peers, ports: Vec<Traffic>) -> Self {
        Self { id: RuleId(0), network, from, to, ports, created: Timestamp(0), out: None }
    }
}

impl Kind for PolicyRule {
    type Key = (NetworkId, RuleId);

    fn key(&self) -> Self::Key {
        (self.network, self.id)
    }

    fn concerns((network, _): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        interest.networks.contains(&network)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Returns the rules that commands have given to a network, sorted by id. Egress rules are among them.
    pub fn rules_of(&self, network: NetworkId) -> impl Iterator<Item = &PolicyRule> {
        self.rules.range((network, RuleId(0))..=(network, RuleId(u64::MAX))).map(|(_, rule)| rule)
    }
}

/// Arguments of [`crate::command::Command::SetPolicyMode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPolicyMode {
    /// Network.
    pub network: NetworkId,
    /// Mode.
    pub mode: PolicyMode,
    /// True for the mode of the egress rules.
    pub egress: bool,
}

message!(SetPolicyMode = v1::SetPolicyMode, "set_policy_mode" { network, mode, egress });

impl Action for SetPolicyMode {
    fn feature_level(&self) -> u32 {
        if self.egress { EGRESS_RULES } else { POLICIES }
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let Outcome::Network(network) = outcome else { return None };
        let setting = if self.egress { "egress mode" } else { "policy" };
        Some(format!("set the {setting} of network {} to {}", network.name, self.mode))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let mut network = change.network(self.network)?.clone();
        check_named(&network)?;

        let label = if self.egress { PolicyMode::EGRESS_LABEL } else { PolicyMode::LABEL };
        network.labels.insert(label.to_owned(), self.mode.to_string());
        change.check_labels(&format!("network {}", network.name), &network.labels)?;

        change.put(network.clone());
        Ok(Outcome::Network(network))
    }
}

/// Arguments of [`crate::command::Command::CreateRule`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateRule {
    /// Network.
    pub network: NetworkId,
    /// Clients.
    pub from: Peers,
    /// Servers.
    pub to: Peers,
    /// Ports and protocols of the servers.
    pub ports: Vec<Traffic>,
    /// Target of an egress rule, whose servers are [`Peers::Outside`].
    pub out: Option<Target>,
}

message!(CreateRule = v1::CreateRule, "create_rule" { network, from, to, ports, out });

impl CreateRule {
    /// Checks that the clients and the servers fit the kind of the rule.
    fn check_peers(&self) -> Result<(), Rejection> {
        let refuse = |message: &str, hint: &str| Err(Rejection::new(Reason::InvalidSelector, message, hint));

        match (&self.out, &self.from, &self.to) {
            (None, _, Peers::Outside) => refuse(
                "outside cannot be the servers of a rule: a policy does not cover the way out of a network",
                "make an egress rule, with --out in place of --to",
            ),
            (None, ..) | (Some(_), Peers::Any | Peers::Selected(_), Peers::Outside) => Ok(()),
            (Some(_), ..) => refuse(
                "an egress rule must lead from containers to the outside",
                "select the clients with name=NAME, alias=ALIAS, label=KEY[=VALUE] or any",
            ),
        }
    }
}

impl Action for CreateRule {
    fn feature_level(&self) -> u32 {
        if self.out.is_some() { EGRESS_RULES } else { POLICIES }
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let Outcome::PolicyRule(PolicyRule { id, network, from, to, ports, out, .. }) = outcome else { return None };
        let to = out.as_ref().map_or_else(|| to.to_string(), |target| format!("{to} {target}"));
        Some(format!("created rule {id} (network {network}): from {from} to {to}, {}", ports.encode().join(",")))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?;
        check_named(network)?;
        self.check_peers()?;

        let is_equal = |rule: &&PolicyRule| {
            rule.from == self.from && rule.to == self.to && rule.ports == self.ports && rule.out == self.out
        };
        if let Some(known) = change.state.rules_of(network.id).find(is_equal) {
            return Ok(Outcome::PolicyRule(known.clone()));
        }
        if change.state.rules_of(network.id).count() >= MAX_RULES {
            let message = format!("network {} has {MAX_RULES} rules already", network.name);
            let hint = "remove a rule, or select more containers by a label";
            return Err(Rejection::new(Reason::TooLarge, message, hint));
        }

        let Self { network, from, to, ports, out } = self.clone();
        let rule =
            PolicyRule { id: RuleId::at(change.entry_index), network, from, to, ports, created: change.now, out };
        change.put(rule.clone());
        Ok(Outcome::PolicyRule(rule))
    }
}

/// Arguments of [`crate::command::Command::RemoveRules`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveRules {
    /// Network.
    pub network: NetworkId,
    /// Rules.
    pub rules: Vec<RuleId>,
}

message!(RemoveRules = v1::RemoveRules { network, rules });

impl Action for RemoveRules {
    fn feature_level(&self) -> u32 {
        POLICIES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let Outcome::Network(network) = outcome else { return None };
        let ids = crate::apply::list(self.rules.iter().map(RuleId::to_string));
        (!self.rules.is_empty()).then(|| format!("removed rule {ids} of network {}", network.name))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?.clone();
        if let Some(id) = self.rules.iter().find(|id| !change.state.rules.contains_key(&(network.id, **id))) {
            let list = ShellCommand::new("pontoon policy ls").arg(&network.name);
            let hint = format!("see {list}; the rule of a label ends with its containers");
            let message = format!("network {} has no rule {id}", network.name);
            return Err(Rejection::new(Reason::RuleNotFound, message, hint));
        }

        for &id in &self.rules {
            change.delete(ObjectKey::PolicyRule(network.id, id));
        }
        Ok(Outcome::Network(network))
    }
}
