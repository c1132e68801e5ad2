//! The table of paths: all that a node has measured about the way to each other node. The daemon's tasks send the probes
//! and record the results here. Services, names, discovery and the status read only this table.
//!
//! | task | probe | result |
//! |---|---|---|
//! | `hosts` | a connection to the peer port, and an echo request | [`PathTable::outages`] |
//! | `probe` | a VXLAN frame | [`PathTable::plain`] |
//! | `tunnels` | an echo request in WireGuard | [`PathTable::tunnels`] |
//! | `relay` | echo requests through each relay | [`PathTable::relays`] |
//! | `path-mtu` | packets of several sizes | [`PathTable::mtus`] |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::id::NodeId;

use super::hosts::{Doubts, Outage, Outages};

/// Number of probes without a reply after which a node counts as unreached. A node that has just joined or moved may
/// miss one probe.
pub const MISSES_FOR_UNREACHED: u32 = 2;
/// Number of VXLAN probes without a reply after which a node's containers are the last choice. A restarting daemon misses
/// fewer probes.
const MISSES_FOR_DOUBT: u32 = 3;

/// The latest results of all probes of a node.
#[derive(Debug, Clone, Default)]
pub struct PathTable {
    /// Results of the probes in plain VXLAN.
    pub plain: Probes,
    /// Results of the probes in the tunnels.
    pub tunnels: Probes,
    /// Path MTU to each node that shares a network.
    pub mtus: BTreeMap<NodeId, u32>,
    /// Nodes that answer through a relay, each with the relay.
    pub relays: BTreeMap<NodeId, NodeId>,
    outages: Outages,
    /// Nodes with [`Outage::HostDown`]. Each DNS query reads the set.
    dead: Arc<BTreeSet<NodeId>>,
    /// Nodes that are or were dead, until they confirm their containers.
    unconfirmed: BTreeSet<NodeId>,
}

/// Results of the periodic probes through one transport.
#[derive(Debug, Clone, Default)]
pub struct Probes {
    /// Number of the next round.
    round: usize,
    latest: BTreeMap<NodeId, Outcome>,
}

/// Result of the latest probe of a peer.
#[derive(Debug, Clone, Copy)]
enum Outcome {
    /// The peer has answered, with this round-trip time.
    Answered(Duration),
    /// The peer has missed this number of probes in a row.
    Missed(u32),
}

impl PathTable {
    /// Returns the nodes whose daemon did not answer the latest test, with the reasons.
    pub fn outages(&self) -> Outages {
        self.outages.clone()
    }

    /// Returns the nodes whose host answers nothing. The host of a dead or hung daemon is not among them.
    pub fn dead_hosts(&self) -> Arc<BTreeSet<NodeId>> {
        self.dead.clone()
    }

    /// Returns the hosts whose containers are the last choice.
    pub fn doubts(&self) -> Doubts {
        Doubts {
            plain: self.plain.having_missed(MISSES_FOR_DOUBT),
            tunnels: self.tunnels.unreached(),
            unconfirmed: self.unconfirmed.clone(),
        }
    }

    /// Returns the nodes that were dead and answer again, and have not confirmed their containers yet.
    pub fn returned(&self) -> Vec<NodeId> {
        self.unconfirmed.iter().copied().filter(|node| !self.outages.contains_key(node)).collect()
    }

    /// Records that a node runs the containers that the state has there.
    pub fn confirm(&mut self, node: NodeId) {
        self.unconfirmed.remove(&node);
    }

    /// Records the test of a host. Returns true if the result is new.
    pub fn note_outage(&mut self, node: NodeId, outage: Option<Outage>) -> bool {
        if outage == Some(Outage::HostDown) {
            self.unconfirmed.insert(node);
        }

        let before = match outage {
            Some(outage) => self.outages.insert(node, outage),
            None => self.outages.remove(&node),
        };
        if before == outage {
            return false;
        }

        let dead = self.outages.iter().filter(|(_, outage)| **outage == Outage::HostDown);
        self.dead = Arc::new(dead.map(|(id, _)| *id).collect());
        true
    }
}

impl Probes {
    /// Returns the number of a new round, and forgets the nodes that are no peers any more.
    pub fn begin_round(&mut self, peers: &BTreeSet<NodeId>) -> usize {
        self.latest.retain(|id, _| peers.contains(id));
        self.round += 1;
        self.round - 1
    }

    /// Records a round. The other peers keep their results.
    pub fn note(&mut self, probed: &BTreeSet<NodeId>, times: &BTreeMap<NodeId, Duration>) {
        for id in probed {
            let outcome = match (times.get(id), self.latest.get(id)) {
                (Some(time), _) => Outcome::Answered(*time),
                (None, Some(Outcome::Missed(misses))) => Outcome::Missed(misses.saturating_add(1)),
                (None, _) => Outcome::Missed(1),
            };
            self.latest.insert(*id, outcome);
        }
    }

    /// Returns the nodes that have missed their latest probe.
    pub fn silent(&self) -> BTreeSet<NodeId> {
        self.having_missed(1)
    }

    /// Returns the nodes that have missed [`MISSES_FOR_UNREACHED`] probes in a row.
    pub fn unreached(&self) -> BTreeSet<NodeId> {
        self.having_missed(MISSES_FOR_UNREACHED)
    }

    /// Returns the round-trip time to each node that has answered its latest probe.
    pub fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        let answered = |(id, outcome): (&NodeId, &Outcome)| match outcome {
            Outcome::Answered(time) => Some((*id, *time)),
            Outcome::Missed(_) => None,
        };
        self.latest.iter().filter_map(answered).collect()
    }

    fn having_missed(&self, probes: u32) -> BTreeSet<NodeId> {
        let has_missed = |outcome: &Outcome| matches!(outcome, Outcome::Missed(misses) if *misses >= probes);
        self.latest.iter().filter(|(_, outcome)| has_missed(outcome)).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);
    const TIME: Duration = Duration::from_millis(1);

    #[test]
    fn a_peer_keeps_its_result_until_its_next_turn() {
        let mut probes = Probes::default();
        probes.note(&[ONE].into(), &BTreeMap::new());
        probes.note(&[TWO].into(), &[(TWO, TIME)].into());
        assert_eq!((probes.silent(), probes.unreached()), ([ONE].into(), [].into()));

        probes.note(&[ONE].into(), &BTreeMap::new());
        assert_eq!((probes.unreached(), probes.round_trips()), ([ONE].into(), [(TWO, TIME)].into()));

        probes.note(&[ONE, TWO].into(), &[(ONE, TIME)].into());
        assert_eq!((probes.silent(), probes.round_trips()), ([TWO].into(), [(ONE, TIME)].into()));
    }

    #[test]
    fn a_host_that_was_dead_is_in_doubt_until_it_confirms_its_containers() {
        let mut table = PathTable::default();
        table.note_outage(ONE, Some(Outage::HostDown));
        table.note_outage(TWO, Some(Outage::DaemonDown));
        assert_eq!((&*table.dead_hosts(), table.returned()), (&[ONE].into(), vec![]));
        assert_eq!(table.outages(), [(ONE, Outage::HostDown), (TWO, Outage::DaemonDown)].into());

        table.note_outage(ONE, None);
        table.note_outage(TWO, None);
        assert_eq!((table.doubts().unconfirmed, table.returned()), ([ONE].into(), vec![ONE]));

        table.confirm(ONE);
        assert_eq!(table.doubts(), Doubts::default());
    }

    #[test]
    fn a_round_has_the_next_number_and_forgets_former_peers() {
        let mut probes = Probes::default();
        assert_eq!(probes.begin_round(&[ONE, TWO].into()), 0);
        probes.note(&[ONE, TWO].into(), &BTreeMap::new());

        assert_eq!(probes.begin_round(&[TWO].into()), 1);
        assert_eq!(probes.silent(), [TWO].into());
    }
}
