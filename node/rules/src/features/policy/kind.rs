//! The two kinds of rules. Each kind has its own mode, labels and feature level.

use pontoon_model::level::{EGRESS_RULES, POLICIES};
use pontoon_model::object::Network;
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::containers::labels::keys::{ALLOW_LABEL, ALLOW_OUT_LABEL};

/// Kind of a network's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleKind {
    /// Rules for connections within the network.
    Policy,
    /// Rules for connections to the outside.
    Egress,
}

impl RuleKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Policy, Self::Egress];

    /// Returns the mode of these rules on a network.
    pub fn mode(self, network: &Network) -> PolicyMode {
        match self {
            Self::Policy => network.policy(),
            Self::Egress => network.egress_mode(),
        }
    }

    /// Returns whether a network audits or enforces rules of any kind.
    pub fn any_is_on(network: &Network) -> bool {
        Self::ALL.iter().any(|kind| kind.mode(network) != PolicyMode::Off)
    }

    /// Returns the label of a network that holds the mode.
    pub fn mode_label(self) -> &'static str {
        match self {
            Self::Policy => PolicyMode::LABEL,
            Self::Egress => PolicyMode::EGRESS_LABEL,
        }
    }

    /// Returns the command that sets the mode of a network.
    pub fn mode_command(self, network: &str, mode: PolicyMode) -> ShellCommand {
        let command = ShellCommand::new("pontoon policy mode").arg(network).arg(mode);
        if self == Self::Egress { command.words("--egress") } else { command }
    }

    /// Returns the name of the setting, as in "the policy of network shop".
    pub fn setting(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Egress => "egress mode",
        }
    }

    /// Returns the label of a container that holds rules.
    pub(crate) fn rules_label(self) -> &'static str {
        match self {
            Self::Policy => ALLOW_LABEL,
            Self::Egress => ALLOW_OUT_LABEL,
        }
    }

    /// Returns the names of the nodes that would ignore these rules.
    pub(super) fn older_nodes(self, state: &State) -> Option<String> {
        let level = if self == Self::Egress { EGRESS_RULES } else { POLICIES };
        if state.has_level(level) {
            return None;
        }

        let older = state.nodes.values().filter(|node| node.feature_level < level);
        let names: Vec<&str> = older.map(|node| node.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}
