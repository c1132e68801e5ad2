//! Notices that a container starts with other addresses than the last container with its name.

use std::collections::VecDeque;
use std::net::IpAddr;

use pontoon_model::id::NodeId;
use pontoon_proto::v1::Level;

use crate::containers::compose::lasting_name;

/// Maximum number of stopped containers that are remembered.
const MAX_STOPS: usize = 512;

/// One run of a container on a network.
#[derive(Debug)]
pub(super) struct Run {
    /// Name of the network. The id does not outlast `docker compose down`.
    pub(super) network: String,
    pub(super) node: NodeId,
    pub(super) name: Box<str>,
    pub(super) addresses: Box<[IpAddr]>,
    /// True if no other host has known of the run.
    pub(super) is_on_draft: bool,
}

/// The runs that have ended without a successor, the oldest first.
#[derive(Debug, Default)]
pub(super) struct EndedRuns(VecDeque<Run>);

impl EndedRuns {
    pub(super) fn add(&mut self, run: Run) {
        self.0.retain(|old| old.node != run.node || old.name != run.name || old.network != run.network);
        if self.0.len() == MAX_STOPS {
            self.0.pop_front();
        }
        self.0.push_back(run);
    }

    /// Takes the predecessor of a new run.
    pub(super) fn take_predecessor(&mut self, new: &Run) -> Option<Run> {
        let is_namesake = |old: &Run| old.network == new.network && lasting_name(&old.name) == lasting_name(&new.name);
        let on_same_node = self.0.iter().rposition(|old| is_namesake(old) && old.node == new.node);
        self.0.remove(on_same_node.or_else(|| self.0.iter().rposition(|old| is_namesake(old) && !old.is_on_draft))?)
    }
}

impl Run {
    /// Returns the level and the predicate of an event if the addresses differ from those of the predecessor. `former`:
    /// the addresses that lead to this run's name; `None` while the container waits, and so has no clients.
    pub(super) fn change_from(&self, old: &Self, former: Option<&[IpAddr]>) -> Option<(Level, String)> {
        let left: Vec<IpAddr> =
            old.addresses.iter().copied().filter(|address| !self.addresses.contains(address)).collect();
        if left.is_empty() {
            return None;
        }

        let change = format!("has {} in place of {}", list(&self.addresses), list(&left));
        let Some(former) = former else { return Some((Level::Ok, change)) };

        if left.iter().all(|address| former.contains(address)) {
            Some((Level::Ok, format!("{change}, which still leads to the container")))
        } else {
            Some((Level::Warning, format!("{change}: restart the clients that have resolved its name only once")))
        }
    }
}

fn list(addresses: &[IpAddr]) -> String {
    Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(network: &str, node: u64, name: &str) -> Run {
        Run { network: network.into(), node: NodeId(node), name: name.into(), addresses: [].into(), is_on_draft: false }
    }

    #[test]
    fn each_namesake_is_a_predecessor_once_and_the_own_node_comes_first() {
        let mut ended = EndedRuns::default();
        for (network, node, name) in [("a", 1, "db"), ("a", 1, "db"), ("a", 2, "db"), ("b", 1, "db"), ("a", 1, "web")] {
            ended.add(run(network, node, name));
        }
        ended.add(Run { is_on_draft: true, ..run("a", 3, "db") });

        let predecessors = std::iter::from_fn(|| ended.take_predecessor(&run("a", 1, "db")));

        assert_eq!(Vec::from_iter(predecessors.take(3).map(|old| old.node.0)), [1, 2]);
    }

    #[test]
    fn only_the_latest_512_stops_are_remembered() {
        let mut ended = EndedRuns::default();
        for number in 0..513 {
            ended.add(run("a", 1, &format!("c{number}")));
        }

        assert_eq!(["c0", "c1"].map(|name| ended.take_predecessor(&run("a", 1, name)).is_some()), [false, true]);
    }
}
