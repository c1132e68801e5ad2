//! Warnings as one text of the form `evidence; cure`. Today each source returns a [`Notice`].

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::command::ConfigureNetwork;
use pontoon_model::discovery::Listing;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::rejection::Rejection;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;

use crate::cluster::notice::{Notice, texts};
use crate::containers::details::Details;
use crate::containers::facts::ContainerFacts;
use crate::containers::ineffective::{ContainerSettings, engine_notices, idle_label_notices};
use crate::containers::inventory::Inventory;
use crate::containers::seen::Observation;
use crate::containers::table::Table;
use crate::containers::{declarations, takeover, workloads};
use crate::diagnosis::events::Exits;
use crate::diagnosis::warnings::{Code, Warning};
use crate::engine::Creation;
use crate::engine::podman::answers::PodmanEntry;
use crate::engine::podman::containers::{PodmanInspection, label_notices};
use crate::engine::podman::networks::option_notices;
use crate::features::discovery::listings;
use crate::features::discovery::local::LocalContainers;
use crate::features::services::Overflows;
use crate::features::{policy, services};

impl Code {
    /// Returns a warning from a text of the form `evidence; cure`. The first semicolon outside quotes ends the
    /// evidence.
    pub fn of_text(self, text: impl AsRef<str>) -> Warning {
        let text = text.as_ref();
        split_cure(text).map_or_else(|| self.of_error(text), |(evidence, cure)| self.with(evidence, cure))
    }
}

/// Splits a text at the first semicolon outside quotes. A user's text, such as the value of a label, is in quotes.
fn split_cure(text: &str) -> Option<(&str, &str)> {
    let mut is_quoted = false;
    let mut characters = text.char_indices();

    while let Some((position, character)) = characters.next() {
        match character {
            '\\' if is_quoted => {
                characters.next();
            }
            '"' => is_quoted = !is_quoted,
            ';' if !is_quoted && text[position..].starts_with("; ") => {
                return Some((&text[..position], &text[position + 2..]));
            }
            _ => {}
        }
    }
    None
}

/// Returns a warning for each mistyped or misplaced label in the cluster's state.
pub fn idle_labels(state: &State) -> impl Iterator<Item = String> {
    idle_label_notices(state).map(|notice| notice.to_string())
}

/// Returns a warning for each label and option without effect in an engine, and for each cut list.
pub fn engine_warnings(observed: &Observation, settings: &BTreeMap<String, ContainerSettings>) -> Vec<String> {
    texts(engine_notices(observed, |id| settings.get(id)))
}

/// Returns the warnings of node `me`: its displaced containers, and its takeovers that the log lacks.
pub fn takeover_warnings(view: &State, me: NodeId, table: &Table) -> Vec<String> {
    texts(takeover::notices(view, me, table))
}

/// Returns the cures for a container of node `me` whose address or MAC a container of another host has.
pub fn conflict_cure(view: &State, me: NodeId, container: &str, holder: &Endpoint) -> String {
    takeover::conflict_notice(view, me, container, holder).to_string()
}

/// Returns the workloads that differ from the rows of node `me`, and notes about labels without effect.
pub fn workload_changes(state: &State, me: NodeId, details: &Details) -> (Vec<Workload>, BTreeSet<String>) {
    let (workloads, notices) = workloads::changes_and_notices(state, me, details);
    (workloads, texts(notices))
}

/// Returns the problems of all services. `is_partial`: the state has the containers of some networks only.
pub fn service_warnings(state: &State, facts: &ContainerFacts, is_partial: bool) -> Vec<declarations::Warning> {
    services::notices(state, facts, is_partial).into_iter().map(declarations::Warning::of).collect()
}

impl Overflows {
    /// Returns a warning for each full table.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.notices().map(|notice| notice.to_string())
    }
}

/// Returns warnings about the wanted networks whose rules do not have the effect that their user expects.
pub fn policy_warnings(state: &State, is_wanted: impl Fn(&Network) -> bool) -> Vec<String> {
    texts(policy::notices(state, is_wanted))
}

/// Returns a warning for each audit.
pub fn audited(state: &State) -> impl Iterator<Item = String> {
    policy::audit_notices(state).map(|notice| notice.to_string())
}

/// Returns a warning for each pair of running containers whose shared labels contradict each other.
pub fn conflicts(state: &State, dead: &BTreeSet<NodeId>) -> Vec<String> {
    texts(listings::conflict_notices(state, dead))
}

/// The difference between the listings in a host's table and those that its inventory asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListingChanges {
    /// New listings, by network and endpoint. `None`: the endpoint loses its listing.
    pub listings: BTreeMap<NetworkId, BTreeMap<EndpointId, Option<Listing>>>,
    /// A warning for each container that is past a limit, by the container's id.
    pub hidden: BTreeMap<String, String>,
}

/// Returns the changes that bring the listings of the endpoints in this host's table up to date.
pub fn listing_changes(state: &State, table: &Table, inventory: &Inventory) -> ListingChanges {
    let (listings, hidden) = listings::changes_and_notices(state, None, table, inventory);
    ListingChanges { listings, hidden: texts_by_id(hidden) }
}

/// Returns these changes, and those for the containers with the host's network. `me`: the node of the table.
pub fn listing_changes_with_host(state: &State, me: NodeId, table: &Table, inventory: &Inventory) -> ListingChanges {
    let (listings, hidden) = listings::changes_and_notices(state, Some(me), table, inventory);
    ListingChanges { listings, hidden: texts_by_id(hidden) }
}

fn texts_by_id(notices: BTreeMap<String, Notice>) -> BTreeMap<String, String> {
    notices.into_iter().map(|(id, notice)| (id, notice.to_string())).collect()
}

/// Warnings about the labels of this host's containers.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LocalProblems {
    /// Labels that reach no other host.
    pub unseen: Vec<String>,
    /// Labels that contradict those of another host.
    pub conflicts: Vec<String>,
}

impl LocalContainers<'_> {
    /// Returns the warnings about running containers whose labels reach no other host. `tools`: the ids of the
    /// containers that mount the discovery socket.
    pub fn warnings(&self, tools: &BTreeSet<String>, dead: &BTreeSet<NodeId>) -> Vec<String> {
        let LocalProblems { unseen, conflicts } = self.problems(tools, dead);
        [unseen, conflicts].concat()
    }

    /// Returns the [warnings](Self::warnings) by their kind.
    pub fn problems(&self, tools: &BTreeSet<String>, dead: &BTreeSet<NodeId>) -> LocalProblems {
        let (unseen, conflicts) = self.notices(tools, dead);
        LocalProblems { unseen: texts(unseen), conflicts: texts(conflicts) }
    }
}

/// Effect of a creation on the existing network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Amendment {
    /// Command for the changed settings, if any.
    pub change: Option<ConfigureNetwork>,
    /// Warnings about settings that differ: the network keeps its protection and its layout, and may lose its discovery.
    pub warnings: Vec<String>,
}

impl Creation<'_> {
    /// Returns the effect of this creation on the existing network.
    ///
    /// # Errors
    ///
    /// A setting differs that no network can change, or the cluster cannot give the wanted protection or discovery.
    pub fn amend(&self, state: &State, existing: &Network) -> Result<Amendment, Rejection> {
        let (change, notices) = self.change_and_notices(state, existing)?;
        Ok(Amendment { change, warnings: texts(notices) })
    }
}

/// Returns a warning for each network that may have lost its driver options at its creation on node `me`.
pub fn option_warnings(view: &State, me: NodeId) -> Vec<String> {
    texts(option_notices(view, me))
}

/// Returns a warning for each label of a running container that never reaches the cluster. `networks` are Pontoon's.
pub fn label_warnings(list: &[PodmanEntry], networks: &BTreeSet<String>) -> Vec<String> {
    texts(label_notices(list, networks))
}

impl PodmanInspection {
    /// Returns the warning for a lost network that the daemon cannot give back.
    pub fn loss_warning(&self, lost: &str, why: &str) -> String {
        self.loss_notice(lost, why).to_string()
    }
}

impl Exits {
    /// Returns the warnings about loops, and about services without a running container after a failure.
    pub fn warnings(&self, state: &State, facts: &ContainerFacts, now: Timestamp) -> Vec<String> {
        texts(self.notices(state, facts, now))
    }
}
