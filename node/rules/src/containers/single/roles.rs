//! The decisions of a host on its own containers with the label.
//!
//! ```text
//!           no living holder                      boot
//!   New ─────────────────────────► Serving ◄───────────────► Confirming ◄── choice
//!    │                              ▲   │    enough answers      │
//!    │ a living holder     Candidate    │ a later holder         │ a later holder
//!    │                              ▲   ▼                        │
//!    └────────────────────────────► Waiting ◄────────────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::owner::Owner;
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::state::State;
use pontoon_proto::v1;
use serde::{Deserialize, Serialize};

use super::rival::{Phase, ROLE_LABEL, Rival, Role};
use super::round::{Round, nodes_to_ask};
use crate::cluster::hosts::Outage;
use crate::containers::details::Details;
use crate::containers::table::Table;

// Steps of the generation. If two hosts take a role without hearing each other, the greater step wins.
/// Step of a holder that has heard all hosts.
const STEP_OF_AGREEMENT: u64 = 1;
/// Step of a holder that has started while a host was away.
const STEP_OF_TAKEOVER: u64 = 2;
/// Step of a holder that the user has chosen.
const STEP_OF_CHOICE: u64 = 3;

/// The roles of a host's containers. A role outlasts the row of its container. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Id of the boot in which the serving containers have heard the other hosts.
    boot_id: String,
    /// Containers by name. A recreated container has the name of its predecessor.
    containers: BTreeMap<String, OwnContainer>,
}

/// A container of this host with the label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OwnContainer {
    role: Role,
    /// The engine's id of the container.
    id: Option<String>,
    /// Ids of the container's networks.
    networks: BTreeSet<u64>,
    /// Ids of the nodes that were silent when the user started or chose the container, and have been silent since.
    excused: BTreeSet<u64>,
    /// Id of the node of the holder that the container waits for.
    holder: Option<u64>,
}

impl Roles {
    /// Returns whether this host has no container with the label.
    pub fn is_empty(&self) -> bool {
        self.containers.is_empty()
    }

    /// Follows a start of the daemon. After a boot, another host may have taken each role over.
    pub fn start_in(&mut self, boot_id: &str) {
        if self.boot_id != boot_id {
            for own in self.containers.values_mut().filter(|own| own.role.phase == Phase::Serving) {
                own.role.phase = Phase::Confirming;
            }
        }
        boot_id.clone_into(&mut self.boot_id);
    }

    /// Takes the roles that are missing, as after damage to their file, from the rows of a table that was just read or
    /// rebuilt. A waiting container would otherwise count as new, and take the role from a host that is cut off.
    pub fn recover(&mut self, table: &Table) {
        for (row, mut role) in labelled_rows(table).filter(|(_, role)| role.phase != Phase::New) {
            let id = &row.endpoint.container_id;
            if self.containers.values().any(|own| own.id == *id) {
                continue;
            }

            // A row does not tell whether the host has booted since.
            if role.phase == Phase::Serving {
                role.phase = Phase::Confirming;
            }
            let own = OwnContainer { id: id.clone(), networks: networks_of(table, row), ..OwnContainer::new(role) };
            self.containers.entry(row.endpoint.name.clone()).or_insert(own);
        }
    }

    /// Follows the running containers of the table: their starts, their networks and their names.
    pub fn follow(&mut self, table: &Table) {
        for (row, Role { group, .. }) in labelled_rows(table).filter(|(row, _)| row.endpoint.is_up()) {
            let name = &row.endpoint.name;
            let id = &row.endpoint.container_id;

            let renamed = self.containers.extract_if(.., |_, own| own.id == *id).next().map(|(_, own)| own);
            let new = || OwnContainer::new(Role::undecided(group.clone()));
            let mut own = renamed.or_else(|| self.containers.remove(name)).unwrap_or_else(new);

            own.networks = networks_of(table, row);
            own.id.clone_from(id);
            own.role.group = group;
            self.containers.insert(name.clone(), own);
        }
    }

    /// Writes the roles into the rows of the table.
    pub fn mark(&self, table: &mut Table) {
        let outdated: Vec<Row> = labelled_rows(table).filter_map(|(row, role)| self.marked(row, role)).collect();

        for row in outdated {
            let network = row.endpoint.network;
            let node = row.endpoint.node;
            let Some(holding) = table.holdings.get_mut(&network).map(Arc::make_mut) else { continue };
            let unchanged = holding.changes_since(holding, network, node);
            holding.apply(ReportContainers { rows: vec![row], ..unchanged });
        }
    }

    /// Returns a row with the present role of its container; `None` if the row has that role.
    fn marked(&self, row: &Row, in_row: Role) -> Option<Row> {
        let by_id = self.containers.values().find(|own| own.id == row.endpoint.container_id);
        let group = in_row.group.clone();
        let role = match by_id.or_else(|| self.containers.get(&row.endpoint.name)) {
            Some(own) => Role { group, ..own.role },
            None => Role::undecided(group),
        };
        if role == in_row {
            return None;
        }

        let mut row = row.clone();
        row.workload.as_mut()?.labels.insert(ROLE_LABEL.to_owned(), role.to_string());
        Some(row)
    }

    /// Returns the names of the containers that the user has removed. A successor that has yet to start keeps the name.
    pub fn missing(&self, details: &Details) -> BTreeSet<String> {
        let exists = |name: &String, own: &OwnContainer| {
            let containers = details.containers();
            own.id.as_ref().is_some_and(|id| containers.contains_key(id))
                || containers.values().any(|other| !other.is_running && other.name == *name)
        };

        self.containers.iter().filter(|(name, own)| !exists(name, own)).map(|(name, _)| name.clone()).collect()
    }

    /// Ends the role of a removed container. A rival on this host comes first, because it may have the same volumes.
    pub fn end(&mut self, name: &str) {
        let Some(ended) = self.containers.remove(name).filter(|ended| ended.role.phase.holds()) else { return };

        if let Some(successor) = self.containers.values_mut().find(|own| own.role.group == ended.role.group) {
            successor.role = ended.role;
            successor.excused = ended.excused;
        }
    }

    /// Returns the answer to the question of another node: the rivals in the view, and the holders without a row.
    pub fn answer(&self, view: &State, me: NodeId) -> Vec<v1::Rival> {
        Rival::all(view).chain(self.holders(me)).map(Rival::into_message).collect()
    }

    fn holders(&self, me: NodeId) -> impl Iterator<Item = Rival> {
        let holders = self.containers.iter().filter(|(_, own)| own.role.phase.holds());
        holders.flat_map(move |(name, own)| own.as_rivals(name, me))
    }

    /// Returns the nodes that can run or know a rival of this host's containers.
    pub fn nodes_to_ask(&self, state: &State, me: NodeId) -> BTreeSet<NodeId> {
        nodes_to_ask(state, me, &self.containers.values().flat_map(OwnContainer::networks).collect())
    }

    /// Returns whether an answer of another node can change a role. A serving container learns of a later holder from
    /// the rows.
    pub fn needs_answers(&self) -> bool {
        self.containers.values().any(|own| own.role.phase != Phase::Serving || !own.excused.is_empty())
    }

    /// Returns whether a container awaits its first decision.
    pub fn has_new(&self) -> bool {
        self.containers.values().any(|own| own.role.phase == Phase::New)
    }

    /// Returns whether a container is on its way to serving.
    pub fn is_undecided(&self) -> bool {
        self.containers.values().any(|own| !matches!(own.role.phase, Phase::Serving | Phase::Waiting))
    }

    /// Returns the nodes that may have missed a new holder on this host, each with the holder's networks.
    pub fn uninformed(&self) -> BTreeMap<NodeId, BTreeSet<NetworkId>> {
        let mut nodes = BTreeMap::<NodeId, BTreeSet<NetworkId>>::new();
        for own in self.containers.values() {
            for node in &own.excused {
                nodes.entry(NodeId(*node)).or_default().extend(own.networks());
            }
        }
        nodes
    }

    /// Decides on each container whose role has not changed since `asked`, the roles at the begin of the round. A role
    /// is visible before its round begins, so of two containers that start at once, at least one sees the other.
    pub fn decide(&mut self, asked: &Self, round: &Round<'_>) {
        for (name, own) in &asked.containers {
            if self.containers.get(name) == Some(own) {
                let decided = self.contest(name, own, round).decide();
                self.containers.insert(name.clone(), decided);
            }
        }
    }

    /// Returns the names of the containers that a user can mean: by the name, or else by the Compose service.
    pub fn called(&self, wanted: &str) -> Vec<String> {
        if self.containers.contains_key(wanted) {
            return vec![wanted.to_owned()];
        }

        let is_of_service = |group: &str| group == wanted || group.split_once('/').is_some_and(|(_, of)| of == wanted);
        self.containers.iter().filter(|(_, own)| is_of_service(&own.role.group)).map(|(name, _)| name.clone()).collect()
    }

    /// Gives a container the role of its rivals. The container serves once the answering rivals have stopped serving.
    pub fn choose(&mut self, name: &str, round: &Round<'_>) {
        let Some(own) = self.containers.get(name) else { return };

        let contest = self.contest(name, own, round);
        let phase = if own.role.phase == Phase::Serving { Phase::Serving } else { Phase::Confirming };
        let chosen = contest.take(phase, STEP_OF_CHOICE, contest.silent.clone());
        self.containers.insert(name.to_owned(), chosen);
    }

    /// Returns the nodes that may have missed that a container holds its role.
    pub fn excused_by(&self, name: &str) -> impl Iterator<Item = NodeId> {
        self.containers.get(name).into_iter().flat_map(|own| &own.excused).copied().map(NodeId)
    }

    /// Returns whether a container serves, or would serve if it ran.
    pub fn serves(&self, name: &str) -> bool {
        self.containers.get(name).is_some_and(|own| own.role.phase == Phase::Serving)
    }

    fn contest<'a>(&self, name: &str, own: &'a OwnContainer, round: &'a Round<'a>) -> Contest<'a> {
        let entries: Vec<Rival> = own.as_rivals(name, round.me).collect();
        let competes = |rival: &Rival| entries.iter().any(|entry| entry.competes_with(rival));

        // The rows of this host can be older than its roles, and a removed node has ended its containers.
        let others = round.rivals.iter().filter(|rival| rival.node != round.me || rival.role.phase.applies());
        let mut rivals: Vec<Rival> = others.cloned().chain(self.holders(round.me)).filter(competes).collect();
        rivals.retain(|rival| round.state.nodes.contains_key(&rival.node));

        let seen = round.ever_seen.iter().filter(|rival| competes(rival)).chain(&rivals);
        let generation = seen.map(|rival| rival.role.generation).fold(own.role.generation, u64::max);
        let runs = round.state.endpoints_of_node(round.me).any(|endpoint| endpoint.name == name && endpoint.is_up());

        Contest { own, round, silent: round.silent(&own.networks()), entries, rivals, generation, runs }
    }
}

impl OwnContainer {
    fn new(role: Role) -> Self {
        Self { role, id: None, networks: BTreeSet::new(), excused: BTreeSet::new(), holder: None }
    }

    fn networks(&self) -> BTreeSet<NetworkId> {
        self.networks.iter().copied().map(NetworkId).collect()
    }

    fn as_rivals(&self, name: &str, node: NodeId) -> impl Iterator<Item = Rival> {
        let rival = move |network| Rival { node, network, container: name.to_owned(), role: self.role.clone() };
        self.networks().into_iter().map(rival)
    }
}

/// Returns the rows of the containers with the label, each with its role.
fn labelled_rows(table: &Table) -> impl Iterator<Item = (&Row, Role)> {
    let rows = table.holdings.values().flat_map(|holding| holding.rows());
    let of_engine = rows.filter(|row| row.endpoint.owner() == Owner::Engine);
    of_engine.filter_map(|row| Some((row, Role::of(row.workload.as_ref()?)?)))
}

/// Returns the ids of all networks of a row's container.
fn networks_of(table: &Table, row: &Row) -> BTreeSet<u64> {
    let rows = labelled_rows(table).filter(|(other, _)| other.endpoint.container_id == row.endpoint.container_id);
    rows.map(|(row, _)| row.endpoint.network.0).collect()
}

/// A container of this host with its rivals, after a round.
struct Contest<'a> {
    own: &'a OwnContainer,
    round: &'a Round<'a>,
    /// The container itself, on each of its networks.
    entries: Vec<Rival>,
    rivals: Vec<Rival>,
    /// Hosts that could run a rival, and have not answered.
    silent: BTreeSet<NodeId>,
    /// Highest generation of the container and its rivals.
    generation: u64,
    runs: bool,
}

impl Contest<'_> {
    fn decide(&self) -> OwnContainer {
        match self.own.role.phase {
            Phase::Serving | Phase::Confirming => self.of_holder(),
            Phase::New => self.of_new(),
            Phase::Waiting | Phase::Candidate => self.of_waiting(),
        }
    }

    fn of_holder(&self) -> OwnContainer {
        if self.rivals.iter().any(|rival| self.entries.iter().any(|own| rival.displaces(own))) {
            return self.wait();
        }

        // An earlier holder stops serving when the row of this container arrives.
        let still_serves = |rival: &Rival| rival.role.phase == Phase::Serving && !rival.is_unmanaged();
        let is_contested = self.rivals.iter().any(|rival| self.has_answered(rival.node) && still_serves(rival));

        let mut own = self.own.clone();
        if !is_contested {
            own.excused.retain(|node| self.silent.contains(&NodeId(*node)));
            if self.has_heard_enough() {
                own.role.phase = Phase::Serving;
            }
        }
        own
    }

    /// The user has started the container, so it takes the role from a dead host.
    fn of_new(&self) -> OwnContainer {
        let outage = |rival: &Rival| self.round.outages.get(&rival.node).filter(|_| !self.has_answered(rival.node));
        let living: Vec<&Rival> = self.rivals.iter().filter(|rival| outage(rival) != Some(&Outage::HostDown)).collect();

        let is_certain = |rival: &Rival| self.has_answered(rival.node) || outage(rival).is_some();
        if living.iter().any(|rival| is_certain(rival) && self.comes_first(rival)) {
            return self.wait();
        }
        if !self.runs || !living.is_empty() {
            return self.own.clone();
        }

        let step = if self.silent.is_empty() { STEP_OF_AGREEMENT } else { STEP_OF_TAKEOVER };
        self.take(Phase::Serving, step, self.silent.clone())
    }

    /// A container that has waited may have old data, so the death of the holder is no reason to serve.
    fn of_waiting(&self) -> OwnContainer {
        let is_holder_silent = self.own.holder.is_some_and(|node| self.silent.contains(&NodeId(node)));
        let is_vacant = !is_holder_silent && !self.rivals.iter().any(|rival| self.comes_first(rival));
        if !self.runs || !is_vacant || !self.has_heard_enough() {
            return self.wait();
        }

        if self.own.role.phase == Phase::Candidate && self.rivals.is_empty() {
            return self.take(Phase::Serving, STEP_OF_AGREEMENT, BTreeSet::new());
        }
        self.with_role(Phase::Candidate, self.generation)
    }

    /// Returns whether a rival holds the role, or gets the role in a race with this container. The loser of a race
    /// waits, and the winner serves once it has seen that.
    fn comes_first(&self, rival: &Rival) -> bool {
        let position = |rival: &Rival| (rival.role.phase != Phase::New, rival.node, rival.container.clone());
        rival.role.phase.holds() || self.entries.iter().any(|own| position(rival) < position(own))
    }

    fn has_answered(&self, node: NodeId) -> bool {
        node == self.round.me || self.round.answered.contains(&node)
    }

    /// Returns whether no silent host is likely to have taken the role. Most nodes together know of such a host.
    fn has_heard_enough(&self) -> bool {
        self.silent.iter().all(|node| self.own.excused.contains(&node.0))
            || self.round.has_most_nodes(&self.own.networks())
    }

    fn with_role(&self, phase: Phase, generation: u64) -> OwnContainer {
        OwnContainer { role: Role { phase, generation, group: self.own.role.group.clone() }, ..self.own.clone() }
    }

    fn wait(&self) -> OwnContainer {
        let holders = self.rivals.iter().filter(|rival| rival.role.phase.holds());
        let holder = holders.max_by_key(|rival| rival.rank()).map(|rival| rival.node.0).or(self.own.holder);

        OwnContainer { holder, excused: BTreeSet::new(), ..self.with_role(Phase::Waiting, self.generation) }
    }

    fn take(&self, phase: Phase, step: u64, excused: BTreeSet<NodeId>) -> OwnContainer {
        let excused = excused.into_iter().map(|node| node.0).collect();
        OwnContainer { holder: None, excused, ..self.with_role(phase, self.generation.saturating_add(step)) }
    }
}
