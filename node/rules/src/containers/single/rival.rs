//! The role of a container in its row, and the order of rivals.

use std::cmp::Reverse;
use std::fmt;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;
use pontoon_proto::v1;
use pontoon_proto::value::switch;
use serde::{Deserialize, Serialize};

use super::history::{HISTORY_LABEL, History};
use super::names::{NAMES_LABEL, Names};
use super::volumes::{EMPTY_LABEL, VOLUMES_LABEL};
use crate::containers::compose;
use crate::containers::facts::RunningContainer;
use crate::containers::labels::keys::SINGLE_LABEL;

/// Key of the label of a workload that has the container's [`Role`]. Older daemons store the label like any other, and
/// would warn of a key that begins with `pontoon.`.
pub(super) const ROLE_LABEL: &str = "role.pontoon";

/// Maximum length of a group, in bytes. The value of a label has 512 bytes, also for the phase and the generation.
const MAX_GROUP_BYTES: usize = 300;

/// Progress of a container towards serving. The names are on disk, and in the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// The user has just started the container, and the other hosts have yet to answer.
    New,
    /// A rival holds the role, or may hold it.
    Waiting,
    /// The container has waited, and the holder has ended.
    Candidate,
    /// The container holds the role after a boot or a choice, and the other hosts have yet to answer.
    Confirming,
    /// The container holds the role, and gets the traffic.
    Serving,
}

impl Phase {
    const ALL: [Self; 5] = [Self::New, Self::Waiting, Self::Candidate, Self::Confirming, Self::Serving];

    fn word(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Waiting => "waiting",
            Self::Candidate => "candidate",
            Self::Confirming => "confirming",
            Self::Serving => "serving",
        }
    }

    /// Returns whether the container holds the role. A stopped container keeps the role.
    pub(super) fn holds(self) -> bool {
        matches!(self, Self::Confirming | Self::Serving)
    }

    /// Returns whether the container is about to take the role.
    pub(super) fn applies(self) -> bool {
        matches!(self, Self::New | Self::Candidate)
    }
}

/// The standing of a container among its rivals. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Role {
    pub(super) phase: Phase,
    /// Grows with each new holder. A container that does not hold the role has the highest generation that it has seen.
    pub(super) generation: u64,
    /// Compose project and service, or else the name of the container.
    pub(super) group: String,
}

impl Role {
    /// Returns the role of a container that its host has not decided on.
    pub(super) fn undecided(mut group: String) -> Self {
        group.truncate(group.floor_char_boundary(MAX_GROUP_BYTES));
        Self { phase: Phase::New, generation: 0, group }
    }

    /// Returns the role in a workload.
    pub(super) fn of(workload: &Workload) -> Option<Self> {
        Self::parse(workload.labels.get(ROLE_LABEL)?)
    }

    fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(' ')?;
        let (generation, group) = rest.split_once(' ')?;
        let phase = Phase::ALL.into_iter().find(|phase| phase.word() == word)?;

        Some(Self { phase, generation: generation.parse().ok()?, group: group.to_owned() })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.phase.word(), self.generation, self.group)
    }
}

/// A container with the label, on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rival {
    pub(super) node: NodeId,
    pub(super) network: NetworkId,
    /// Name of the container.
    pub(super) container: String,
    pub(super) role: Role,
    pub(super) names: Names,
}

impl Rival {
    /// Returns the container of an endpoint, if the container has the label.
    pub(crate) fn of(state: &State, endpoint: &Endpoint) -> Option<Self> {
        let workload = state.workload(endpoint)?;
        if endpoint.owner() != Owner::Engine || !has_label(&endpoint.aliases, &workload.labels) {
            return None;
        }

        // An older daemon writes no role, and lets each running container serve.
        let unmanaged = || Role { phase: Phase::Serving, ..Role::undecided(endpoint.name.clone()) };
        let role = Role::of(workload).or_else(|| endpoint.is_up().then(unmanaged))?;
        let names = Names::of(workload);
        Some(Self { node: endpoint.node, network: endpoint.network, container: endpoint.name.clone(), role, names })
    }

    /// Returns the containers that hold a role, or are about to take a role.
    pub(super) fn all(state: &State) -> impl Iterator<Item = Self> {
        labelled(state).filter_map(|endpoint| {
            let counts = |rival: &Self| rival.role.phase.holds() || rival.role.phase.applies() && endpoint.is_up();
            Self::of(state, endpoint).filter(counts)
        })
    }

    /// Returns the rival in another node's answer; `None` if the message is malformed.
    pub(super) fn from_message(message: v1::Rival) -> Option<Self> {
        let role = Role::parse(&message.role)?;
        Some(Self {
            node: NodeId(message.node),
            network: NetworkId(message.network),
            container: message.container,
            role,
            names: Names::default(),
        })
    }

    pub(super) fn into_message(self) -> v1::Rival {
        v1::Rival { node: self.node.0, network: self.network.0, container: self.container, role: self.role.to_string() }
    }

    /// Returns the container's endpoint, unless the container has been removed.
    pub(super) fn endpoint<'a>(&self, state: &'a State) -> Option<&'a Endpoint> {
        state.endpoint_named(self.network, self.node, &self.container)
    }

    /// Returns the history in the container's row.
    pub(super) fn history(&self, state: &State) -> Option<History> {
        Some(History::of(state.workload(self.endpoint(state)?)?))
    }

    /// Returns whether the container runs, and its host lets it serve.
    pub(super) fn serves(&self, state: &State) -> bool {
        self.role.phase == Phase::Serving && self.endpoint(state).is_some_and(Endpoint::is_up)
    }

    /// Returns whether the container's daemon is too old to let the container wait.
    pub(super) fn is_unmanaged(&self) -> bool {
        self.role.phase == Phase::Serving && self.role.generation == 0
    }

    /// Returns whether only one of the two containers may serve.
    pub(super) fn competes_with(&self, other: &Self) -> bool {
        let has_same_name = self.container == other.container;
        let is_same = has_same_name && self.node == other.node;
        let is_copy = has_same_name || self.role.group == other.role.group || self.names.has_signature_of(&other.names);

        // A draft is about to become one network with its namesake.
        (self.network == other.network || self.names.has_network_of(&other.names)) && !is_same && is_copy
    }

    /// Returns the key that orders holders. Of two holders, the greater one keeps the role.
    pub(super) fn rank(&self) -> impl Ord + '_ {
        (self.role.generation, Reverse(self.node), Reverse(&self.container))
    }

    /// Returns whether this container has taken the role from another container.
    pub(super) fn displaces(&self, other: &Self) -> bool {
        self.role.phase.holds() && !self.is_unmanaged() && self.competes_with(other) && self.rank() > other.rank()
    }
}

/// Returns whether a container must have no serving rival. A malformed value counts as `true`. A job of `compose run`
/// has the labels of its service, but not its name.
pub(crate) fn has_label(aliases: &[String], labels: &Labels) -> bool {
    labels.get(SINGLE_LABEL).is_some_and(|value| switch(value) != Ok(false)) && !compose::is_job(aliases, labels)
}

/// Returns whether a container runs, but must get no traffic.
pub fn waits(state: &State, endpoint: &Endpoint) -> bool {
    let Some(own) = Rival::of(state, endpoint).filter(|_| endpoint.is_up()) else { return false };

    // The row of a host that was away still says that its container serves.
    own.role.phase != Phase::Serving || Rival::all(state).any(|rival| rival.displaces(&own))
}

/// Returns the containers that [wait](waits), and not just for the first answers of the other hosts.
pub fn losers(state: &State) -> impl Iterator<Item = &Endpoint> {
    labelled(state)
        .filter(|own| Rival::of(state, own).is_some_and(|own| !own.role.phase.applies()) && waits(state, own))
}

/// Returns the endpoints of the containers with the label, whatever its value is.
pub(super) fn labelled(state: &State) -> impl Iterator<Item = &Endpoint> {
    let workloads = state.workloads.values().filter(|workload| workload.labels.contains_key(SINGLE_LABEL));
    workloads.filter_map(|workload| state.endpoints.get(&workload.endpoint))
}

/// Returns the containers that wait because of a container.
pub(crate) fn waiting_for<'a>(state: &'a State, holder: &Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    Rival::of(state, holder).into_iter().flat_map(move |holder| {
        state.endpoints_of_network(holder.network).filter(move |other| {
            Rival::of(state, other).is_some_and(|rival| rival.competes_with(&holder)) && waits(state, other)
        })
    })
}

/// Returns the first of some containers that is a rival of a container.
pub(crate) fn rival_among<'a>(
    state: &State,
    endpoint: &Endpoint,
    mut others: impl Iterator<Item = &'a Endpoint>,
) -> Option<&'a Endpoint> {
    let own = Rival::of(state, endpoint)?;
    others.find(|other| Rival::of(state, other).is_some_and(|rival| rival.competes_with(&own)))
}

/// Adds the role to the labels that a host reports for a container on a network. Only [`super::Roles`] changes a
/// `reported` role and its history.
pub(crate) fn add_role(needed: &mut Labels, container: &RunningContainer, network: &str, reported: Option<&Workload>) {
    let labels = &container.labels.effective;
    needed
        .retain(|key, _| ![ROLE_LABEL, NAMES_LABEL, HISTORY_LABEL, VOLUMES_LABEL, EMPTY_LABEL].contains(&key.as_str()));
    if !has_label(&container.aliases, labels) {
        return;
    }

    let new = Role::undecided(compose::group(labels).unwrap_or_else(|| container.name.clone()));
    let role = match reported.and_then(Role::of) {
        Some(reported) => Role { group: new.group, ..reported },
        None => new,
    };
    needed.insert(ROLE_LABEL.to_owned(), role.to_string());
    needed.insert(NAMES_LABEL.to_owned(), Names::new(container, network).to_string());
    for key in [VOLUMES_LABEL, EMPTY_LABEL] {
        needed.extend(labels.get(key).map(|value| (key.to_owned(), value.clone())));
    }

    let history = reported.and_then(|reported| reported.labels.get(HISTORY_LABEL).cloned());
    needed.insert(HISTORY_LABEL.to_owned(), history.unwrap_or_else(|| History::new().label()));
}
