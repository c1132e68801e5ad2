//! The role of a container in its row, and the order of rivals.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;
use pontoon_proto::v1;
use pontoon_proto::value::switch;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::history::{HISTORY_LABEL, History};
use super::names::{NAMES_LABEL, Names};
use super::volumes::{EMPTY_LABEL, VOLUMES_LABEL};
use crate::containers::facts::RunningContainer;
use crate::containers::labels::keys::SINGLE_LABEL;
use crate::containers::volumes::{self, DATA_LABEL};
use crate::containers::{compose, generated};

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
    /// Another copy holds the role, or has held it. Format 5 and 0.5.0 also have the name `candidate`.
    #[serde(alias = "candidate")]
    Waiting,
    /// The container holds the role after a boot or a choice, and the other hosts have yet to answer.
    Confirming,
    /// The container holds the role, and gets the traffic.
    Serving,
}

impl Phase {
    fn parse(word: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(word)).ok()
    }

    fn word(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Waiting => "waiting",
            Self::Confirming => "confirming",
            Self::Serving => "serving",
        }
    }

    /// Returns whether the container holds the role. A stopped container keeps the role.
    pub(super) fn holds(self) -> bool {
        matches!(self, Self::Confirming | Self::Serving)
    }
}

/// The standing of a container among its rivals. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Role {
    pub(super) phase: Phase,
    /// Grows with each new holder. A container that does not hold the role has the highest generation that it has seen.
    pub(super) generation: u64,
    /// `PROJECT/SERVICE` of Compose, or else the name of the container. A container with a random name has `/ALIAS`.
    pub(super) group: String,
    /// True if the container has the role only because of its volumes, and lacks the label `pontoon.single`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_implied: bool,
}

impl Role {
    /// Returns the role of a container that its host has not decided on.
    pub(super) fn undecided(mut group: String, is_implied: bool) -> Self {
        group.truncate(group.floor_char_boundary(MAX_GROUP_BYTES));
        Self { phase: Phase::New, generation: 0, group, is_implied }
    }

    /// Returns the role in a workload.
    pub(super) fn of(workload: &Workload) -> Option<Self> {
        let role = Self::parse(workload.labels.get(ROLE_LABEL)?)?;
        Some(Self { is_implied: !asks_for_role(&workload.labels), ..role })
    }

    fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(' ')?;
        let (generation, group) = rest.split_once(' ')?;

        let phase = Phase::parse(word)?;
        Some(Self { phase, generation: generation.parse().ok()?, group: group.to_owned(), is_implied: false })
    }

    /// Returns this role with the phase and the generation of another role.
    pub(super) fn with_progress_of(self, other: &Self) -> Self {
        Self { phase: other.phase, generation: other.generation, ..self }
    }

    /// Returns whether the container began to serve before any host decided on it. It lets no other copy wait.
    pub(super) fn is_unmanaged(&self) -> bool {
        self.phase.holds() && self.generation == 0
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.phase.word(), self.generation, self.group)
    }
}

/// A container with a role, on one network.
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
    /// Returns the container of an endpoint, if the container has a role.
    pub(crate) fn of(state: &State, endpoint: &Endpoint) -> Option<Self> {
        let workload = state.workload(endpoint)?;
        if endpoint.owner() != Owner::Engine || !is_guarded(&endpoint.aliases, &workload.labels) {
            return None;
        }

        // A daemon that writes no role lets the container serve.
        let unmanaged = || {
            let group = workload.labels.get(DATA_LABEL).unwrap_or(&endpoint.name).clone();
            Role { phase: Phase::Serving, ..Role::undecided(group, !asks_for_role(&workload.labels)) }
        };
        let role = Role::of(workload).unwrap_or_else(unmanaged);
        let names = Names::of(workload);
        Some(Self { node: endpoint.node, network: endpoint.network, container: endpoint.name.clone(), role, names })
    }

    /// Returns the containers that hold a role, or are about to take a role.
    pub(super) fn all(state: &State) -> impl Iterator<Item = Self> {
        guarded(state).filter_map(|endpoint| Self::of(state, endpoint).filter(|rival| rival.claims(endpoint)))
    }

    /// Returns whether the container of an endpoint holds the role, or is about to take it.
    fn claims(&self, endpoint: &Endpoint) -> bool {
        self.role.phase.holds() || self.role.phase == Phase::New && endpoint.is_up()
    }

    /// Returns the rivals among [`Self::all`] that answer to the name or the service of this container. Each lookup and
    /// each pass asks this for each container, so the search uses the index of names.
    fn claimants<'a>(&'a self, state: &'a State) -> impl Iterator<Item = Self> + 'a {
        let service = self.role.group.split_once('/').map(|(_, service)| service);
        let names: BTreeSet<String> =
            service.into_iter().chain([&*self.container]).map(str::to_ascii_lowercase).collect();

        let networks = state.networks.values().filter(|own| own.id == self.network || own.name == self.names.network);
        let called: Vec<&Endpoint> =
            networks.flat_map(|own| names.iter().flat_map(|name| state.endpoints_called(own.id, name))).collect();

        let claiming = called.into_iter().filter_map(|own| Self::of(state, own).filter(|rival| rival.claims(own)));
        claiming.filter(|rival| rival.competes_with(self))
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

    /// Returns whether two containers stand for the same data.
    pub(super) fn is_copy_of(&self, other: &Self) -> bool {
        let has_same_name = self.container == other.container;
        let is_same = has_same_name && self.node == other.node;
        let is_copy = has_same_name || self.role.group == other.role.group || self.names.has_signature_of(&other.names);

        // A draft is about to become one network with its namesake.
        (self.network == other.network || self.names.has_network_of(&other.names)) && !is_same && is_copy
    }

    /// Returns whether only one of the two containers may serve. Without the label, a service scales on its host.
    pub(super) fn competes_with(&self, other: &Self) -> bool {
        let is_scaled = self.node == other.node
            && self.role.group == other.role.group
            && (self.role.is_implied || other.role.is_implied);
        !is_scaled && self.is_copy_of(other)
    }

    /// Returns the key that orders holders for a text, the latest one last.
    pub(super) fn rank(&self) -> impl Ord + '_ {
        (self.role.generation, Reverse(self.node), Reverse(&self.container))
    }

    /// Returns whether another holder must give way to this holder. Only on one host does the name break a tie.
    pub(super) fn outranks(&self, other: &Self) -> bool {
        self.role.generation > other.role.generation || self.node == other.node && self.rank() > other.rank()
    }

    /// Returns whether two hosts have taken the role without hearing each other. No state tells which data is meant, so
    /// both containers keep their claim, and neither serves.
    pub(super) fn ties_with(&self, other: &Self) -> bool {
        let is_equal = self.role.generation == other.role.generation && self.node != other.node;
        let both_hold = self.role.phase.holds() && other.role.phase.holds();

        is_equal && both_hold && !self.role.is_unmanaged() && self.competes_with(other)
    }

    /// Returns whether this container has taken the role from another container.
    pub(super) fn displaces(&self, other: &Self) -> bool {
        self.role.phase.holds() && !self.role.is_unmanaged() && self.competes_with(other) && self.outranks(other)
    }
}

/// Returns whether the labels have `pontoon.single`. A malformed value counts as `true`.
fn asks_for_role(labels: &Labels) -> bool {
    labels.get(SINGLE_LABEL).is_some_and(|value| switch(value) != Ok(false))
}

/// Returns whether a container has a role because of its label. A job of `compose run` has the labels of its service,
/// but not its name.
pub(crate) fn has_label(aliases: &[String], labels: &Labels) -> bool {
    asks_for_role(labels) && !compose::is_job(aliases, labels)
}

/// Returns whether a container has a role, because of its label or its volumes.
pub fn is_guarded(aliases: &[String], labels: &Labels) -> bool {
    (asks_for_role(labels) || labels.contains_key(DATA_LABEL)) && !compose::is_job(aliases, labels)
}

/// Returns whether the container of an endpoint has a role.
pub fn has_role(state: &State, endpoint: &Endpoint) -> bool {
    Rival::of(state, endpoint).is_some()
}

/// Returns whether a container's host has let it serve, and no later holder is known.
pub fn may_serve(state: &State, endpoint: &Endpoint) -> bool {
    Rival::of(state, endpoint).is_some_and(|own| own.role.phase == Phase::Serving) && !waits(state, endpoint)
}

/// Returns whether a container runs, but must get no traffic.
pub fn waits(state: &State, endpoint: &Endpoint) -> bool {
    let Some(own) = Rival::of(state, endpoint).filter(|_| endpoint.is_up()) else { return false };

    match own.role.phase {
        // The row of a host that was away still says that its container serves.
        Phase::Serving => own.claimants(state).any(|rival| rival.displaces(&own) || rival.ties_with(&own)),
        // Podman tells the mounts only after the start, and the first round must not interrupt such a container.
        Phase::New if own.role.is_implied => own.claimants(state).next().is_some(),
        Phase::New | Phase::Waiting | Phase::Confirming => true,
    }
}

/// Returns the containers that [wait](waits), and not just for the first answers of the other hosts.
pub fn losers(state: &State) -> impl Iterator<Item = &Endpoint> {
    let is_decided = |own: &Endpoint| Rival::of(state, own).is_some_and(|own| own.role.phase != Phase::New);
    guarded(state).filter(move |own| waits(state, own) && is_decided(own))
}

/// Returns the endpoints of the containers that can have a role.
pub(super) fn guarded(state: &State) -> impl Iterator<Item = &Endpoint> {
    let is_marked = |own: &&Workload| own.labels.contains_key(SINGLE_LABEL) || own.labels.contains_key(DATA_LABEL);
    state.workloads.values().filter(is_marked).filter_map(|workload| state.endpoints.get(&workload.endpoint))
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

/// Returns the group of a container. Clients call a container with a random name by an alias, and without one it has
/// no copy.
fn group_of(RunningContainer { name, aliases, labels, .. }: &RunningContainer) -> Option<String> {
    let labels = &labels.effective;
    if asks_for_role(labels) || !generated::is_random(name) {
        return Some(volumes::group(labels, name));
    }

    // A job of podman-compose has a random name, and the labels of its service.
    let alias = aliases.iter().filter(|alias| *alias != name && compose::group(labels).is_none()).min()?;
    Some(format!("/{alias}"))
}

/// The moment at which the daemon learns the labels and the mounts of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FirstSeen {
    /// The container starts, or podman has just described its start.
    #[default]
    AtStart,
    /// The container may have run for long, as at an upgrade.
    Running,
}

/// The daemon's knowledge of a container before a report.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Earlier<'a> {
    /// The workload of the latest report.
    pub(crate) reported: Option<&'a Workload>,
    pub(crate) first_seen: FirstSeen,
}

/// Adds the role to the labels that a host reports for a container on a network. Only [`super::Roles`] changes a
/// reported role and its history.
pub(crate) fn add_role(needed: &mut Labels, container: &RunningContainer, network: &str, earlier: Earlier<'_>) {
    let Earlier { reported, first_seen } = earlier;
    let labels = &container.labels.effective;

    let written = [ROLE_LABEL, NAMES_LABEL, HISTORY_LABEL, VOLUMES_LABEL, EMPTY_LABEL, DATA_LABEL];
    needed.retain(|key, _| !written.contains(&key.as_str()));
    let Some(group) = group_of(container).filter(|_| is_guarded(&container.aliases, labels)) else { return };

    if labels.contains_key(DATA_LABEL) {
        needed.insert(DATA_LABEL.to_owned(), group.clone());
    }

    let mut role = Role::undecided(group, !asks_for_role(labels));
    if let Some(reported) = reported.and_then(Role::of) {
        role = role.with_progress_of(&reported);
    } else if role.is_implied && first_seen == FirstSeen::Running {
        role.phase = Phase::Serving;
    }

    needed.insert(ROLE_LABEL.to_owned(), role.to_string());
    needed.insert(NAMES_LABEL.to_owned(), Names::new(container, network).to_string());
    for key in [VOLUMES_LABEL, EMPTY_LABEL] {
        needed.extend(labels.get(key).map(|value| (key.to_owned(), value.clone())));
    }

    let history = reported.and_then(|reported| reported.labels.get(HISTORY_LABEL).cloned());
    needed.insert(HISTORY_LABEL.to_owned(), history.unwrap_or_else(|| History::new().label()));
}
