//! Events of nodes, the leader, paths and repairs.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use pontoon_model::id::{NodeId, RaftId};
use pontoon_model::object::{Node, NodeState};
use pontoon_model::state::ObjectKey;
use pontoon_model::time::Timestamp;
use pontoon_proto::v1::{Event, Level};

use super::{GAP, Situation, event};
use crate::cluster::hosts::{Outage, Outages};

/// Time without a leader after which the majority counts as lost. An election takes less.
const ELECTION_TIME: Duration = Duration::from_secs(2);
/// Time between two situations after which the daemon must have stood still. A node checks every second.
const STANDSTILL_TIME: Duration = Duration::from_secs(10);
/// Time after which the probes have noticed the return of a node: two periods.
const PROBE_TIME: Duration = Duration::from_secs(20);
/// Maximum length of the description of a repair, in characters.
const MAX_REPAIR: usize = 300;

/// Results of the probes on one kind of path. A node in neither set keeps its previous result.
#[derive(Debug, Clone, Default)]
pub struct PathResults {
    /// Name of the protocol.
    pub protocol: &'static str,
    /// Nodes that do not answer.
    pub unreached: BTreeSet<NodeId>,
    /// Nodes that answer.
    pub answered: BTreeSet<NodeId>,
}

/// Repairs in one place.
#[derive(Debug, Clone, Default)]
pub struct RepairCount {
    /// Place, which is the action of the event.
    pub place: &'static str,
    /// Number of all repairs.
    pub count: u64,
    /// Description of the latest repair.
    pub latest: String,
}

/// Nodes, leader, paths and repairs, as of the previous situation.
#[derive(Debug, Default)]
pub(super) struct KnownHosts {
    nodes: BTreeMap<NodeId, KnownNode>,
    outages: Outages,
    leader: Option<RaftId>,
    /// Time of the latest situation with a leader, or of the first situation.
    contact: Option<Timestamp>,
    /// True after the event of a lost leader, until a leader answers.
    is_lost: bool,
    /// Paths with an event `down`, by protocol and peer.
    pub(super) broken: BTreeSet<(&'static str, NodeId)>,
    /// Number of repairs, by place.
    repairs: BTreeMap<&'static str, u64>,
}

#[derive(Debug, Default)]
struct KnownNode {
    name: String,
    /// True if the leader lists the node as down.
    is_listed_down: bool,
    /// Time until which the probes may still show the node's latest outage.
    excused_until: Timestamp,
    path_mtus: BTreeMap<NodeId, u32>,
}

impl KnownHosts {
    pub(super) fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.nodes.keys().copied().map(ObjectKey::Node)
    }

    /// Returns the name of a node, also of a node that has just been removed.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    pub(super) fn follow_leader(&mut self, now: &Situation<'_>, events: &mut Vec<Event>) {
        let contact = *self.contact.get_or_insert(now.now);
        let Some(leader) = now.leader.and_then(|id| now.state.node_with_raft_id(id)) else {
            if now.leader.is_none() && !self.is_lost && now.now.since(contact) >= ELECTION_TIME {
                self.is_lost = true;
                self.leader = None;
                let text = |me: &str| format!("node {me} reaches no leader with a majority, and rejects changes");
                events.push(now.event("leader", "lost", Level::Failure, now.me, text));
            }
            return;
        };

        self.contact = Some(now.now);
        if mem::replace(&mut self.leader, now.leader) != now.leader {
            events.push(now.event("leader", "elect", Level::Ok, leader.id, |name| format!("node {name} leads")));
        }

        if mem::take(&mut self.is_lost) || now.now.since(contact) >= STANDSTILL_TIME {
            let effect = "changes of that time appear late, or not at all";
            let text = |me: &str| format!("node {me} was without a leader since about {contact}: {effect}");
            events.push(now.event(GAP, "contact", Level::Warning, now.me, text));
        }
    }

    /// Returns the nodes whose backends may have another state.
    pub(super) fn follow_nodes(
        &mut self,
        now: &Situation<'_>,
        changed: &BTreeSet<ObjectKey>,
        events: &mut Vec<Event>,
    ) -> Vec<NodeId> {
        let old_outages = mem::replace(&mut self.outages, now.outages.clone());
        let with_outage = old_outages.keys().chain(now.outages.keys()).copied();
        let ids: BTreeSet<NodeId> = nodes(changed).chain(with_outage).collect();
        let mut affected = Vec::new();

        for node in ids.iter().filter_map(|id| now.state.nodes.get(id)) {
            let known = self.nodes.entry(node.id).or_insert_with(|| {
                events.push(now.event("node", "join", Level::Ok, node.id, |name| format!("node {name} has joined")));
                KnownNode { name: node.name.clone(), ..KnownNode::default() }
            });

            let before = Signs { is_listed_down: known.is_listed_down, outage: old_outages.get(&node.id).copied() };
            known.is_listed_down = node.state == NodeState::Down && node.id != now.me;
            let after = Signs { is_listed_down: known.is_listed_down, outage: now.outages.get(&node.id).copied() };
            if before != after {
                affected.push(node.id);
                known.excused_until = now.now + PROBE_TIME;
                events.extend(down_or_back(now, node.id, before, after));
            }

            if known.path_mtus != node.path_mtus {
                let old_mtus = mem::replace(&mut known.path_mtus, node.path_mtus.clone());
                narrow_paths(now, node, &old_mtus, events);
            }
        }
        affected
    }

    pub(super) fn forget_removed(
        &mut self,
        now: &Situation<'_>,
        changed: &BTreeSet<ObjectKey>,
        events: &mut Vec<Event>,
    ) {
        for id in nodes(changed).filter(|id| !now.state.nodes.contains_key(id)) {
            self.broken.retain(|(_, peer)| *peer != id);
            let Some(KnownNode { name, .. }) = self.nodes.remove(&id) else { continue };
            let removed = event("node", "remove", Level::Ok, format!("node {name} was removed"));
            events.push(Event { node: name, ..removed });
        }
    }

    pub(super) fn follow_paths(&mut self, now: &Situation<'_>, events: &mut Vec<Event>) {
        // The outage of a node explains the silence.
        let must_answer = |node: &KnownNode| !node.is_listed_down && now.now >= node.excused_until;
        let runs = |id: &NodeId| !now.outages.contains_key(id) && self.nodes.get(id).is_some_and(must_answer);

        for PathResults { protocol, unreached, answered } in now.paths {
            for peer in unreached.iter().copied().filter(runs) {
                if self.broken.insert((*protocol, peer)) {
                    let text = format!("carries no {protocol} packets");
                    events.push(path(now, now.me, peer, "down", Level::Failure, &text));
                }
            }

            let repaired = self.broken.extract_if(.., |(kind, peer)| kind == protocol && answered.contains(peer));
            for (_, peer) in repaired {
                events.push(path(now, now.me, peer, "up", Level::Ok, &format!("carries {protocol} packets again")));
            }
        }
    }

    pub(super) fn follow_repairs(&mut self, now: &Situation<'_>, events: &mut Vec<Event>) {
        for &RepairCount { place, count, ref latest } in now.repairs {
            let before = self.repairs.insert(place, count).unwrap_or_default();
            let repairs = match count.saturating_sub(before) {
                0 => continue,
                1 => "a repair".to_owned(),
                new => format!("{new} repairs; the last"),
            };
            let text = |me: &str| format!("node {me} has made {repairs}: {latest:.MAX_REPAIR$}");
            events.push(now.event("repair", place, Level::Warning, now.me, text));
        }
    }
}

fn nodes(changed: &BTreeSet<ObjectKey>) -> impl Iterator<Item = NodeId> {
    changed.iter().filter_map(|key| if let ObjectKey::Node(id) = key { Some(*id) } else { None })
}

/// Signs of a node's outage.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Signs {
    /// True if the leader lists the node as down.
    is_listed_down: bool,
    /// Result of this node's test.
    outage: Option<Outage>,
}

impl Signs {
    const NONE: Self = Self { is_listed_down: false, outage: None };
}

/// Returns the event for changed signs. A node is down with the first sign and with each new cause, and back after the
/// last sign.
fn down_or_back(now: &Situation<'_>, node: NodeId, before: Signs, after: Signs) -> Option<Event> {
    if after == Signs::NONE {
        return Some(now.event("node", "up", Level::Ok, node, |name| format!("node {name} is back")));
    }

    let cause = match after.outage {
        Some(outage) if before.outage != after.outage => outage.cause(),
        _ if before == Signs::NONE => "the leader has lost contact",
        _ => return None,
    };
    Some(now.event("node", "down", Level::Failure, node, |name| format!("node {name} is down: {cause}")))
}

/// Adds the events of a node's paths whose MTU has changed.
fn narrow_paths(now: &Situation<'_>, node: &Node, before: &BTreeMap<NodeId, u32>, events: &mut Vec<Event>) {
    for (peer, mtu) in &node.path_mtus {
        if before.get(peer) != Some(mtu) {
            events.push(path(now, node.id, *peer, "mtu", Level::Warning, &format!("has an MTU of only {mtu}")));
        }
    }

    for peer in before.keys() {
        if !node.path_mtus.contains_key(peer) && now.state.nodes.contains_key(peer) {
            events.push(path(now, node.id, *peer, "mtu", Level::Ok, "no longer limits the MTU"));
        }
    }
}

/// Returns an event about the path between two nodes.
fn path(now: &Situation<'_>, from: NodeId, to: NodeId, action: &str, level: Level, predicate: &str) -> Event {
    let peer = now.node_name(to);
    let event = now.event("path", action, level, from, |from| format!("the path from {from} to {peer} {predicate}"));
    Event { peer, ..event }
}
