//! The roles of a host's containers.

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

use super::contest::{Contest, KnownHolders};
use super::history::{HISTORY_LABEL, History, Successor};
use super::names::Names;
use super::own::{FORMER_NODES, OwnContainer};
use super::rival::{Phase, ROLE_LABEL, Rival, Role};
use super::round::{ListedRival, Round, nodes_to_ask};
use super::volumes::{StaleVolumes, Volumes};
use crate::cluster::hosts::Outage;
use crate::containers::table::Table;

/// Interval in which a host writes the time to disk while a container serves. After a power cut, the time at which the
/// container last served is early by at most this much.
const TIME_INTERVAL: Duration = Duration::from_secs(10);

/// The roles of a host's containers. A role outlasts the row of its container. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Id of the boot in which the serving containers have heard the other hosts.
    boot_id: String,
    /// Containers by name. A recreated container has the name of its predecessor.
    pub(super) containers: BTreeMap<String, OwnContainer>,
    /// Removed containers without a role, by name. Their volumes may still exist.
    #[serde(default)]
    pub(super) removed: BTreeMap<String, OwnContainer>,
    /// Volumes that stale containers have given up, by the name of the container.
    #[serde(default)]
    pub(super) stale_volumes: BTreeMap<String, StaleVolumes>,
    /// Holders on other hosts, as of the latest contact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) remote_holders: Vec<ListedRival>,
    /// Latest time at which the histories were true, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(super) checked: u64,
}

impl Roles {
    /// Returns whether this host has no container with a role.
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
        for (row, in_row) in guarded_rows(table).filter(|(row, _)| row.endpoint.is_up()) {
            let name = &row.endpoint.name;
            let id = &row.endpoint.container_id;

            let renamed = self.containers.extract_if(.., |_, own| own.id == *id).next().map(|(_, own)| own);
            let known = renamed.or_else(|| self.containers.remove(name));
            let known = known.or_else(|| self.removed.remove(name).map(OwnContainer::restarted));

            let earlier = known.unwrap_or_else(|| self.with_new_name(table, row, &in_row));
            let mut own = placed(earlier, table, row);
            own.role = in_row.clone().with_progress_of(&own.role);

            let mut own = self.with_volumes(row, own, |other| runs(table, other));
            // Copies that have run side by side since an upgrade may go on only until their recreation.
            if own.role.is_unmanaged() && own.exempt != *id {
                own.role.phase = Phase::New;
            }
            self.containers.insert(name.clone(), own);
        }
    }

    /// Follows the start of a container. A waiting container that has never served gets a new decision.
    pub fn follow_start(&mut self, table: &Table, name: &str) {
        self.follow(table);

        if let Some(own) = self.containers.get_mut(name).filter(|own| own.role.phase == Phase::Waiting) {
            *own = own.clone().restarted();
        }
    }

    /// Returns the role of a container whose name is new on this host. The container may have the volumes of a rival on
    /// this host, as after the renaming of a project.
    fn with_new_name(&mut self, table: &Table, row: &Row, in_row: &Role) -> OwnContainer {
        let new = placed(OwnContainer::new(Role::undecided(in_row.group.clone(), in_row.is_implied)), table, row);
        if in_row.is_unmanaged() {
            return OwnContainer { role: in_row.clone(), exempt: new.id.clone(), ..new };
        }

        let is_copy = |name: &str, own: &OwnContainer| new.is_copy_of(&row.endpoint.name, name, own);
        // A second project from the same file has volumes of its own, and must not get the clients of the first one.
        let has_other_data = |own: &OwnContainer| {
            let is_disjoint = |volumes: Volumes| own.volumes.is_some() && volumes.births.is_disjoint(&own.births());
            own.role.group != in_row.group && Volumes::of(row).is_some_and(is_disjoint)
        };
        let is_replaced = |name: &String, own: &mut OwnContainer| {
            own.role.phase.holds() && is_copy(name, own) && !has_row(table, name, own) && !has_other_data(own)
        };
        if let Some((_, holder)) = self.containers.extract_if(.., is_replaced).next() {
            return holder;
        }

        // The volumes are better evidence than the names below.
        if self.has_current_volumes(row) {
            return new;
        }

        // Podman and CNI tell no volumes, so a container may also have those of a renamed project or service.
        let lacks_volumes = row.endpoint.runtime.is_some() && !in_row.is_implied;
        let may_be_renamed =
            |own: &OwnContainer| lacks_volumes && !runs(table, own) && is_akin(&own.role.group, &in_row.group);
        let may_have_volumes_of = |name: &str, own: &OwnContainer| is_copy(name, own) || may_be_renamed(own);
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
        has_past.then(|| Self { removed, containers: BTreeMap::new(), remote_holders: Vec::new(), ..self.clone() })
    }

    /// Writes the roles into the rows of the table.
    pub fn mark(&self, table: &mut Table) {
        let outdated: Vec<Row> = guarded_rows(table).filter_map(|(row, role)| self.marked(row, role)).collect();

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
            Some(own) if !own.is_admitted_to(&Names::of(row.workload.as_ref()?).network) => {
                (Role::undecided(in_row.group, in_row.is_implied), own.history.label())
            }
            Some(own) => (in_row.with_progress_of(&own.role), own.history.label()),
            None if in_row.is_unmanaged() => return None,
            None => (Role::undecided(in_row.group, in_row.is_implied), History::new().label()),
        };

        let mut marked = row.clone();
        let labels = &mut marked.workload.as_mut()?.labels;
        labels.insert(ROLE_LABEL.to_owned(), role.to_string());
        labels.insert(HISTORY_LABEL.to_owned(), history);
        (marked != *row).then_some(marked)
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
        Rival::all(view).chain(self.holders(me))
    }

    /// Returns the holders on this host. A role outlasts its network, because the next network has the same name.
    fn holders(&self, me: NodeId) -> impl Iterator<Item = Rival> {
        let holders = self.containers.iter().filter(|(_, own)| own.role.phase.holds());
        holders.flat_map(move |(name, own)| own.as_rivals(name, me))
    }

    pub(super) fn known_holders(&self, me: NodeId) -> KnownHolders {
        KnownHolders { local: self.holders(me).collect(), remote: self.remote_holders().collect() }
    }

    /// Returns whether some host has had a container with a role in a [group](crate::containers::volumes::group).
    pub fn knows_group(&self, view: &State, me: NodeId, group: &str) -> bool {
        let mut rivals = self.known_rivals(view, me).chain(self.remote_holders());
        rivals.any(|rival| rival.role.group == group) || self.all().any(|(_, own)| own.role.group == group)
    }

    /// Returns the nodes that can run or know a rival of this host's containers.
    pub fn nodes_to_ask(&self, state: &State, me: NodeId) -> BTreeSet<NodeId> {
        let mut nodes = nodes_to_ask(state, me, &self.containers.values().flat_map(OwnContainer::networks).collect());

        let is_rival = |holder: &Rival| self.containers.iter().any(|(name, own)| own.competes_with(name, me, holder));
        let remembered = self.remote_holders().filter(is_rival).map(|holder| holder.node);
        nodes.extend(remembered.chain(self.uninformed().into_keys()).filter(|node| state.nodes.contains_key(node)));
        nodes
    }

    /// Returns whether an answer of another node can change a role. A serving container learns of a later holder from
    /// the rows, or from the holder's host.
    pub fn needs_answers(&self) -> bool {
        self.is_undecided() || !self.uninformed().is_empty()
    }

    /// Returns whether a container is on its way to serving.
    pub fn is_undecided(&self) -> bool {
        self.containers.values().any(|own| matches!(own.role.phase, Phase::New | Phase::Confirming))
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
        self.remember_rows(round.state, round.me);
        self.admit_joining(&self.known_holders(round.me), round);
        let mut known = self.known_holders(round.me);

        for (name, earlier) in &asked.containers {
            let is_unchanged = |own: &&OwnContainer| own.id == earlier.id && own.role == earlier.role;
            let Some(own) = self.containers.get(name).filter(is_unchanged) else { continue };

            let decided = Contest::new(name, own, &known, round).decide();
            let has_new_role = decided.role != own.role;
            self.containers.insert(name.clone(), decided);
            if has_new_role {
                known = self.known_holders(round.me);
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
            && let Some(holder) = Contest::new(name, own, &self.known_holders(round.me), round).holder()
            && holder.serves(round.state)
            // The row that has just displaced the container comes before the end of its host's outage.
            && (own.history.served.is_now() || round.outages.get(&holder.node) != Some(&Outage::HostDown))
            && let Some(History { served, .. }) = holder.history(round.state)
        {
            history.successor = Some(Successor { node: holder.node.0, container: holder.container.clone(), served });
        }
        history
    }

    /// Returns the names of the containers that a user can mean: by the name or the Compose service. Prefers the
    /// containers with a row, then those with a role, and then the name.
    pub fn called(&self, wanted: &str, table: &Table) -> Vec<String> {
        let is_of_service = |group: &str| group == wanted || group.split_once('/').is_some_and(|(_, of)| of == wanted);
        let presence = |(name, own): &(&String, &OwnContainer)| {
            (has_row(table, name, own), self.containers.contains_key(*name), *name == wanted)
        };

        let meant: Vec<_> =
            self.all().filter(|(name, own)| *name == wanted || is_of_service(&own.role.group)).collect();
        let best = meant.iter().map(presence).max();
        meant.iter().filter(|own| Some(presence(own)) == best).map(|(name, _)| (*name).clone()).collect()
    }

    /// Gives a container the role of its rivals. The container serves once the answering rivals have stopped serving.
    pub fn choose(&mut self, name: &str, round: &Round<'_>) {
        let present = self.containers.get(name).cloned();
        let Some(mut own) = present.or_else(|| self.removed.remove(name).map(OwnContainer::restarted)) else { return };
        for row in round.ever_seen.iter().filter(|row| row.node == round.me && row.container == name) {
            own.admit(row);
        }

        let chosen = Contest::new(name, &own, &self.known_holders(round.me), round).choose();
        self.containers.insert(name.to_owned(), chosen);
        self.forget_rivals_of(name, round.me);
    }

    /// Returns the nodes that may have missed that a container holds its role.
    pub fn excused_by(&self, name: &str) -> impl Iterator<Item = NodeId> {
        self.containers.get(name).into_iter().flat_map(|own| &own.excused).copied().map(NodeId)
    }

    /// Returns whether a container serves, or would serve if it ran.
    pub fn serves(&self, name: &str) -> bool {
        self.containers.get(name).is_some_and(|own| own.role.phase == Phase::Serving)
    }
}

/// Returns the rows of the containers with a role, each with its role.
pub(super) fn guarded_rows(table: &Table) -> impl Iterator<Item = (&Row, Role)> {
    let rows = table.holdings.values().flat_map(|holding| holding.rows());
    let of_engine = rows.filter(|row| row.endpoint.owner() == Owner::Engine);
    of_engine.filter_map(|row| Some((row, Role::of(row.workload.as_ref()?)?)))
}

pub(super) fn has_row(table: &Table, name: &str, own: &OwnContainer) -> bool {
    guarded_rows(table).any(|(row, _)| row.endpoint.name == name || row.endpoint.container_id == own.id)
}

fn runs(table: &Table, own: &OwnContainer) -> bool {
    guarded_rows(table).any(|(row, _)| row.endpoint.is_up() && row.endpoint.container_id == own.id)
}

/// Returns whether two groups have the same Compose project, or the same service.
fn is_akin(group: &str, other: &str) -> bool {
    let both = group.split_once('/').zip(other.split_once('/'));
    both.is_some_and(|(first, second)| first.0 == second.0 || first.1 == second.1)
}

/// Returns a container with the id, the networks and the names of a row's container.
pub(super) fn placed(mut own: OwnContainer, table: &Table, row: &Row) -> OwnContainer {
    own.id.clone_from(&row.endpoint.container_id);

    let rows = table.holdings.values().flat_map(|holding| holding.rows());
    let names_of = |row: &Row| {
        let workload = row.workload.as_ref().filter(|workload| workload.labels.contains_key(ROLE_LABEL))?;
        Some((row.endpoint.network.0, Names::of(workload)))
    };

    let mut names: BTreeMap<u64, Names> =
        rows.filter(|row| row.endpoint.container_id == own.id).filter_map(names_of).collect();
    names.retain(|_, names| own.is_admitted_to(&names.network));
    // A holder that has moved to another network keeps its role on the former one until it is admitted.
    if names.is_empty() {
        return own;
    }

    if !own.role.phase.holds() {
        own.admitted.clear();
    }
    own.admitted.extend(names.values().map(|names| names.network.clone()));
    OwnContainer { networks: names.keys().copied().collect(), names, ..own }
}
