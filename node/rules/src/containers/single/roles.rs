//! The roles of a host's containers with the label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::owner::Owner;
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_proto::v1;
use serde::{Deserialize, Serialize};

use super::contest::Contest;
use super::history::{HISTORY_LABEL, History, Served, Successor};
use super::names::Names;
use super::own::{FORMER_NODES, OwnContainer};
use super::rival::{Phase, ROLE_LABEL, Rival, Role};
use super::round::{Round, nodes_to_ask};
use super::volumes::StaleVolumes;
use crate::cluster::hosts::Outage;
use crate::containers::details::Details;
use crate::containers::table::Table;

/// Interval in which a host writes the time to disk while a container serves. After a power cut, the time at which the
/// container last served is early by at most this much.
const TIME_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of removed containers in the record that neither are stale nor have an uninformed host.
const MAX_PLAIN_REMOVED: usize = 64;

/// The roles of a host's containers. A role outlasts the row of its container. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Id of the boot in which the serving containers have heard the other hosts.
    boot_id: String,
    /// Containers by name. A recreated container has the name of its predecessor.
    pub(super) containers: BTreeMap<String, OwnContainer>,
    /// Removed containers that have served, by name. Their volumes may still exist.
    #[serde(default)]
    pub(super) removed: BTreeMap<String, OwnContainer>,
    /// Volumes that stale containers have given up, by the name of the container.
    #[serde(default)]
    pub(super) stale_volumes: BTreeMap<String, StaleVolumes>,
    /// Latest time at which the histories were true, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(super) checked: u64,
}

impl Roles {
    /// Returns whether this host has no container with the label.
    pub fn is_empty(&self) -> bool {
        self.containers.is_empty()
    }

    /// Follows a start of the daemon. After a boot, another host may have taken each role over.
    pub fn start_in(&mut self, boot_id: &str) {
        let has_booted = self.boot_id != boot_id;
        boot_id.clone_into(&mut self.boot_id);

        for own in self.containers.values_mut() {
            own.guess_history();
            if has_booted {
                own.history.close(Timestamp(self.checked));
            }
            if has_booted && own.role.phase == Phase::Serving {
                own.role.phase = Phase::Confirming;
            }
        }
    }

    /// Follows the running containers of the table: their starts, their networks, their names and their volumes.
    pub fn follow(&mut self, table: &Table) {
        for (row, Role { group, .. }) in labelled_rows(table).filter(|(row, _)| row.endpoint.is_up()) {
            let name = &row.endpoint.name;
            let id = &row.endpoint.container_id;

            let renamed = self.containers.extract_if(.., |_, own| own.id == *id).next().map(|(_, own)| own);
            let known = renamed.or_else(|| self.containers.remove(name));
            let known = known.or_else(|| self.removed.remove(name).map(OwnContainer::restarted));

            let mut own = placed(known.unwrap_or_else(|| self.with_new_name(table, row, &group)), table, row);
            own.role.group = group;
            let own = self.with_volumes(row, own, |other| runs(table, other));
            self.containers.insert(name.clone(), own);
        }
    }

    /// Returns the role of a container whose name is new on this host. The container may have the volumes of a rival on
    /// this host, as after the renaming of a project.
    fn with_new_name(&mut self, table: &Table, row: &Row, group: &str) -> OwnContainer {
        let new = placed(OwnContainer::new(Role::undecided(group.to_owned())), table, row);
        let me = row.endpoint.node;
        let entries: Vec<Rival> = new.as_rivals(&row.endpoint.name, me).collect();
        let is_rival = |name: &str, own: &OwnContainer| entries.iter().any(|entry| own.competes_with(name, me, entry));

        let is_replaced = |name: &String, own: &mut OwnContainer| {
            own.role.phase.holds() && is_rival(name, own) && !has_row(table, name, own)
        };
        if let Some((_, holder)) = self.containers.extract_if(.., is_replaced).next() {
            return holder;
        }

        // The volumes are better evidence than the names below.
        if self.has_current_volumes(row) {
            return new;
        }

        // Podman and CNI tell no volumes, so a container may also have those of a renamed project or service.
        let may_be_renamed =
            |own: &OwnContainer| row.endpoint.runtime.is_some() && !runs(table, own) && is_akin(&own.role.group, group);
        let may_have_volumes_of = |name: &str, own: &OwnContainer| is_rival(name, own) || may_be_renamed(own);
        let Some((_, stale)) = self.all().find(|(name, own)| own.history.is_stale && may_have_volumes_of(name, own))
        else {
            return new;
        };
        OwnContainer { untold: BTreeMap::new(), ..stale.clone() }.without_container().restarted()
    }

    /// Returns the past that the host's volumes keep when the host leaves its cluster; `None` if nothing has served.
    pub fn without_cluster(&self) -> Option<Self> {
        let has_served = self.all().filter(|(_, own)| own.history.may_have_served());
        let removed: BTreeMap<String, OwnContainer> = has_served
            .map(|(name, own)| (name.clone(), own.clone().without_cluster(Timestamp(self.checked))))
            .collect();

        let has_past = !removed.is_empty() || !self.stale_volumes.is_empty();
        has_past.then(|| Self { removed, containers: BTreeMap::new(), ..self.clone() })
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
        let (role, history) = match by_id.or_else(|| self.containers.get(&row.endpoint.name)) {
            Some(own) => (Role { group: in_row.group, ..own.role }, own.history.label()),
            None => (Role::undecided(in_row.group), History::new().label()),
        };

        let mut marked = row.clone();
        let labels = &mut marked.workload.as_mut()?.labels;
        labels.insert(ROLE_LABEL.to_owned(), role.to_string());
        labels.insert(HISTORY_LABEL.to_owned(), history);
        (marked != *row).then_some(marked)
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
        let Some(mut ended) = self.containers.remove(name) else { return };
        ended.history.close(Timestamp(self.checked));

        // Any id stands for this host.
        let host = NodeId(0);
        let entries: Vec<Rival> = ended.as_rivals(name, host).collect();
        let may_succeed = |(other, own): &(&String, &mut OwnContainer)| {
            !own.history.is_stale && entries.iter().any(|entry| own.competes_with(other, host, entry))
        };
        if ended.role.phase.holds()
            && let Some((_, successor)) = self.containers.iter_mut().find(may_succeed)
        {
            successor.role = Role { group: successor.role.group.clone(), ..ended.role };
            successor.excused = ended.excused.clone();
        }

        if ended.history.may_have_served() || !ended.untold.is_empty() {
            self.removed.insert(name.to_owned(), ended.without_container());
            self.forget_oldest_removed();
        }
    }

    /// Limits the record of a host that runs each project only once. No limit ends a guard.
    fn forget_oldest_removed(&mut self) {
        let plain = || self.removed.iter().filter(|(_, own)| !own.history.is_stale && own.untold.is_empty());
        let end = |own: &OwnContainer| if let Served::Until(end) = own.history.served { end } else { 0 };

        let oldest = plain().min_by_key(|(_, own)| end(own)).map(|(name, _)| name.clone());
        if let Some(oldest) = oldest.filter(|_| plain().count() > MAX_PLAIN_REMOVED) {
            self.removed.remove(&oldest);
        }
    }

    /// Returns the present and the removed containers.
    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &OwnContainer)> {
        self.containers.iter().chain(&self.removed)
    }

    /// Returns the answer to `ListRivals`.
    pub fn answer(&self, view: &State, me: NodeId) -> Vec<v1::Rival> {
        self.known_rivals(view, me).map(Rival::into_message).collect()
    }

    /// Returns the rivals in the view, and the holders without a row.
    pub(super) fn known_rivals(&self, view: &State, me: NodeId) -> impl Iterator<Item = Rival> {
        Rival::all(view).chain(self.holders(view, me))
    }

    /// Returns the holders on this host. A role ends with its network.
    fn holders(&self, view: &State, me: NodeId) -> impl Iterator<Item = Rival> {
        let holders = self.containers.iter().filter(|(_, own)| own.role.phase.holds());
        let rivals = holders.flat_map(move |(name, own)| own.as_rivals(name, me));
        rivals.filter(|rival| view.networks.contains_key(&rival.network))
    }

    /// Returns the nodes that can run or know a rival of this host's containers.
    pub fn nodes_to_ask(&self, state: &State, me: NodeId) -> BTreeSet<NodeId> {
        let mut nodes = nodes_to_ask(state, me, &self.containers.values().flat_map(OwnContainer::networks).collect());
        nodes.extend(self.uninformed().into_keys().filter(|node| state.nodes.contains_key(node)));
        nodes
    }

    /// Returns whether an answer of another node can change a role. A serving container learns of a later holder from
    /// the rows, or from the holder's host.
    pub fn needs_answers(&self) -> bool {
        self.containers.values().any(|own| own.role.phase != Phase::Serving) || !self.uninformed().is_empty()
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
        for (_, own) in self.all() {
            for node in own.excused.iter().chain(own.untold.keys()).filter(|node| **node != FORMER_NODES) {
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

        // The question has told the answering nodes what they had missed at that time.
        for (name, own) in self.containers.iter_mut().chain(&mut self.removed) {
            let Some(earlier) = asked.containers.get(name).or(asked.removed.get(name)) else { continue };
            own.untold.retain(|node, generation| {
                !round.answered.contains(&NodeId(*node)) || earlier.untold.get(node) != Some(generation)
            });
            own.follow_nodes(|node| round.state.nodes.contains_key(&node));
        }
    }

    /// Records which containers serve at this time, and in place of which containers.
    pub fn record_time(&mut self, round: &Round<'_>, now: Timestamp) {
        // A daemon that was down does not know when a container has stopped.
        let age = now.since(Timestamp(self.checked));
        let end = if age <= 2 * TIME_INTERVAL { now } else { Timestamp(self.checked) };

        let mut has_changed = false;
        for name in Vec::from_iter(self.containers.keys().cloned()) {
            let history = self.history_at(&name, round, now, end);
            let Some(own) = self.containers.get_mut(&name) else { continue };
            has_changed |= own.history != history;
            own.history = history;
        }

        let is_due = age >= TIME_INTERVAL || now.0 < self.checked;
        if has_changed || is_due && self.containers.values().any(|own| own.history.is_open()) {
            self.checked = now.0;
        }
    }

    /// Returns the present history of a container. `end`: the time at which a container has stopped serving, if it has.
    fn history_at(&self, name: &str, round: &Round<'_>, now: Timestamp, end: Timestamp) -> History {
        let own = &self.containers[name];
        let mut history = own.history.clone();
        history.close(end);

        if own.as_rivals(name, round.me).any(|own| own.serves(round.state)) {
            history.served = own.history.served.begun(now);
        } else if own.role.phase == Phase::Waiting
            && let Some(holder) = self.contest(name, own, round).holder()
            && holder.serves(round.state)
            // The row that has just displaced the container comes before the end of its host's outage.
            && (own.history.served.is_now() || round.outages.get(&holder.node) != Some(&Outage::HostDown))
            && let Some(History { served, .. }) = holder.history(round.state)
        {
            history.successor = Some(Successor { node: holder.node.0, container: holder.container.clone(), served });
        }
        history
    }

    /// Returns the names of the containers that a user can mean: by the name, or else by the Compose service.
    pub fn called(&self, wanted: &str) -> Vec<String> {
        if self.containers.contains_key(wanted) {
            return vec![wanted.to_owned()];
        }

        let is_of_service = |group: &str| group == wanted || group.split_once('/').is_some_and(|(_, of)| of == wanted);
        self.containers.iter().filter(|(_, own)| is_of_service(&own.role.group)).map(|(name, _)| name.clone()).collect()
    }

    /// As [`Self::called`], but prefers the containers with a row. A removed container keeps its role for a while.
    pub fn called_in(&self, wanted: &str, table: &Table) -> Vec<String> {
        let mut present = self.clone();
        present.containers.retain(|name, own| has_row(table, name, own));

        let found = present.called(wanted);
        if found.is_empty() { self.called(wanted) } else { found }
    }

    /// Gives a container the role of its rivals. The container serves once the answering rivals have stopped serving.
    pub fn choose(&mut self, name: &str, round: &Round<'_>) {
        let Some(own) = self.containers.get(name) else { return };

        let chosen = self.contest(name, own, round).choose();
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

    fn contest<'a>(&self, name: &'a str, own: &'a OwnContainer, round: &'a Round<'a>) -> Contest<'a> {
        Contest::new(name, own, self.holders(round.state, round.me).collect(), round)
    }
}

/// Returns the rows of the containers with the label, each with its role.
pub(super) fn labelled_rows(table: &Table) -> impl Iterator<Item = (&Row, Role)> {
    let rows = table.holdings.values().flat_map(|holding| holding.rows());
    let of_engine = rows.filter(|row| row.endpoint.owner() == Owner::Engine);
    of_engine.filter_map(|row| Some((row, Role::of(row.workload.as_ref()?)?)))
}

pub(super) fn has_row(table: &Table, name: &str, own: &OwnContainer) -> bool {
    labelled_rows(table).any(|(row, _)| row.endpoint.name == name || row.endpoint.container_id == own.id)
}

fn runs(table: &Table, own: &OwnContainer) -> bool {
    labelled_rows(table).any(|(row, _)| row.endpoint.is_up() && row.endpoint.container_id == own.id)
}

/// Returns whether two groups have the same Compose project, or the same service.
fn is_akin(group: &str, other: &str) -> bool {
    let both = group.split_once('/').zip(other.split_once('/'));
    both.is_some_and(|(first, second)| first.0 == second.0 || first.1 == second.1)
}

/// Returns a container with the id, the networks and the names of a row's container.
pub(super) fn placed(own: OwnContainer, table: &Table, row: &Row) -> OwnContainer {
    let id = row.endpoint.container_id.clone();
    let rows = labelled_rows(table).filter(|(other, _)| other.endpoint.container_id == id);
    let names: BTreeMap<u64, Names> =
        rows.filter_map(|(row, _)| Some((row.endpoint.network.0, Names::of(row.workload.as_ref()?)))).collect();

    OwnContainer { id, networks: names.keys().copied().collect(), names, ..own }
}
