//! Checks of the cluster: membership, quorum, peers and clocks.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::health::ReplicationStall;
use pontoon_model::id::{ClusterId, NodeId, RaftId};
use pontoon_model::object::{Node, NodeState};
use pontoon_model::state::State;
use pontoon_model::voters;

use super::firewall::open_port;
use super::{Check, Finding, count};

/// Maximum difference between two clocks without a warning, in milliseconds. NTP keeps clocks much closer.
pub const CLOCK_TOLERATED_MS: i64 = 500;

/// Maximum difference between the clocks of two hosts, in milliseconds, at which both accept the other host's
/// certificate. Certificates are backdated by twice this value, because a third host issues the certificates, and the
/// third clock can differ by as much.
pub const MAX_SKEW_MS: u64 = 12 * 3_600_000;

/// Membership of this daemon in its cluster.
#[derive(Debug, Clone, Copy)]
pub struct ClusterView<'a> {
    /// This node's replica of the state.
    pub state: &'a State,
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub me: NodeId,
    /// Voters.
    pub voters: &'a BTreeSet<RaftId>,
    /// Leader.
    pub leader: Option<RaftId>,
    /// Reason why this node no longer takes part in the cluster.
    pub stopped: Option<&'a str>,
    /// Details, if this node's replica no longer follows the cluster.
    pub standstill: Option<&'a ReplicationStall>,
    /// Evidence and cure for each member that takes no part in Raft, for example because of an outdated data folder.
    pub apart: &'a [(String, String)],
    /// Members without a vote, because of an outdated data folder.
    pub older: &'a BTreeSet<RaftId>,
}

impl<'a> ClusterView<'a> {
    /// Returns this node's name.
    pub(super) fn name(&self) -> String {
        self.state.nodes.get(&self.me).map_or_else(|| format!("id {}", self.me), |node| node.name.clone())
    }

    /// Returns whether the cluster has one voter, and at most two nodes that could vote. No setting lets such a cluster
    /// tolerate the loss of a voter.
    pub(crate) fn has_single_seat(&self) -> bool {
        self.voters.len() == 1 && self.state.nodes.values().filter(|node| !node.behind_nat).count() <= 2
    }

    /// Returns whether a check applies to this node. A node that only votes has neither networks nor an engine.
    pub fn concerns(&self, check: Check) -> bool {
        use Check::{Driver, Encryption, Engine, Forwarding, Kernel, Mtu, Routes, Speed};

        let only_votes = self.state.nodes.get(&self.me).is_some_and(|node| node.voter_only);
        !only_votes || !matches!(check, Engine | Driver | Kernel | Mtu | Forwarding | Routes | Speed | Encryption)
    }

    /// Returns the other nodes.
    pub(super) fn others(&self) -> impl Iterator<Item = &'a Node> + use<'a> {
        let me = self.me;
        self.state.nodes.values().filter(move |node| node.id != me)
    }

    /// Returns whether the answer came from node `node` of this cluster.
    pub(super) fn is_from(&self, greeting: &Greeting, node: NodeId) -> bool {
        greeting.cluster == Some(self.cluster) && greeting.node == node
    }

    /// Returns whether a node's daemon answered with the node's id.
    pub(super) fn greeted(&self, greetings: &BTreeMap<NodeId, Result<Greeting, String>>, node: NodeId) -> bool {
        matches!(greetings.get(&node), Some(Ok(greeting)) if self.is_from(greeting, node))
    }
}

/// Answer of a daemon to a request for the daemon's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// Cluster of the daemon.
    pub cluster: Option<ClusterId>,
    /// Node id of the daemon.
    pub node: NodeId,
    /// Response time, in milliseconds.
    pub took_ms: u64,
    /// Lead of the daemon's clock over this host's clock, in milliseconds. Negative: the daemon's clock is behind. The
    /// real difference can be larger by the response time.
    pub ahead_ms: i64,
}

impl Greeting {
    /// Returns a description of the daemon.
    pub(super) fn who(&self) -> String {
        match self.cluster {
            Some(cluster) => format!("node id {} of cluster {cluster}", self.node),
            None => "a daemon that is in no cluster".to_owned(),
        }
    }
}

/// Checks whether this daemon takes part in a cluster.
pub fn cluster(view: Option<&ClusterView<'_>>) -> Finding {
    let Some(view) = view else {
        let cure = "pontoon init creates a cluster; pontoon join TOKEN joins an existing cluster";
        return Finding::warning(Check::Cluster, "this node is in no cluster", cure);
    };

    let name = view.name();
    let id = view.me;
    let cluster = view.cluster;

    if let Some(reason) = view.stopped {
        let evidence = format!("node {name} (id {id}) no longer takes part in cluster {cluster}: {reason}");
        let cure = "if this node was removed, run pontoon leave to clean up this host (--force: also if this host has \
                    containers); the node can then join again; otherwise see the log of pontoond";
        return Finding::failure(Check::Cluster, evidence, cure);
    }
    if let Some((evidence, cure)) = view.apart.first() {
        return Finding::failure(Check::Cluster, evidence.clone(), cure.clone());
    }

    let nodes = count(view.state.nodes.len(), "node");
    Finding::ok(Check::Cluster, format!("node {name} (id {id}) of cluster {cluster}, which has {nodes}"))
}

/// Checks whether a majority of the voters answers, and how many voters may fail. `answer`: the error if there is no
/// majority.
pub fn quorum(view: &ClusterView<'_>, answer: Option<&str>) -> Finding {
    let voters = view.voters.len();
    let (needed, verb) = match voters {
        1 => ("the only voter".to_owned(), "does"),
        _ => (format!("{} of {voters} voters", voters::quorum(voters)), "do"),
    };

    if let Some(why) = answer {
        let cure = "bring the missing nodes back; if they are lost for good, run pontoon recover on a surviving node; \
                    containers keep their network";
        return Finding::failure(Check::Quorum, format!("{needed} must agree, but {verb} not: {why}"), cure);
    }

    let is_lost_voter = |node: &&Node| {
        let votes = node.state != NodeState::Down && !view.older.contains(&node.raft_id);
        view.voters.contains(&node.raft_id) && !votes
    };
    let down: Vec<&str> = view.state.nodes.values().filter(is_lost_voter).map(|node| node.name.as_str()).collect();

    let tolerated = voters::tolerated_losses(voters, down.len());
    let more = if tolerated == 0 { "none".to_owned() } else { format!("{tolerated} more") };
    let evidence = format!("{needed} must agree, and {verb}; {more} may fail");
    if tolerated > 0 || view.state.nodes.len() < 2 || view.has_single_seat() {
        return Finding::ok(Check::Quorum, evidence);
    }

    let cure = if down.is_empty() {
        "the cluster rejects changes after the loss of one more voter, but containers keep their network: add nodes \
         with pontoon join; three ready nodes tolerate the loss of one"
            .to_owned()
    } else {
        format!("the cluster rejects changes after the loss of one more voter: bring back {}", down.join(", "))
    };
    Finding::warning(Check::Quorum, evidence, cure)
}

/// Checks whether this node's replica of the state follows the cluster.
pub fn copy(view: &ClusterView<'_>) -> Finding {
    let Some(standstill) = view.standstill else {
        let evidence =
            format!("this node's replica of the state follows the cluster, up to entry {}", view.state.applied_index);
        return Finding::ok(Check::Copy, evidence);
    };

    let cure = if standstill.unheard {
        let port = view.state.nodes.get(&view.me).map_or(0, |node| node.advertise.port());
        format!(
            "let the other nodes reach TCP port {port} of this host: {} (nft list ruleset shows the rules that drop \
             packets); if the address of this host has changed: pontoon node move --advertise ADDR",
            open_port("tcp", port)
        )
    } else {
        "systemctl restart pontoond; if the replica still does not follow, run pontoon leave --force here and join the \
         cluster again"
            .to_owned()
    };
    Finding::failure(Check::Copy, standstill.to_string(), cure)
}

/// Checks whether each other node answers at its address.
pub fn peers(view: &ClusterView<'_>, greetings: &BTreeMap<NodeId, Result<Greeting, String>>) -> Vec<Finding> {
    let found: Vec<Finding> =
        view.others().filter_map(|node| Some(peer(view, node, greetings.get(&node.id)?))).collect();
    if !found.is_empty() {
        return found;
    }

    let evidence = if view.others().next().is_some() {
        "all other nodes are behind NAT"
    } else {
        "this cluster has no other node"
    };
    vec![Finding::ok(Check::Peers, evidence)]
}

fn peer(view: &ClusterView<'_>, node: &Node, greeting: &Result<Greeting, String>) -> Finding {
    let name = &node.name;
    let address = node.advertise;

    let finding = match greeting {
        Err(why) => {
            let cure = format!(
                "on {name}: start pontoond (systemctl status pontoond shows its state), and allow TCP port {} between \
                 the hosts",
                address.port()
            );
            Finding::failure(Check::Peers, format!("node {name}: {why}"), cure)
        }
        Ok(greeting) if !view.is_from(greeting, node.id) => {
            let evidence = format!("node {name}: at {address} answers {} instead", greeting.who());
            let cure = format!("give {name} its address back, or give the other host another address");
            Finding::failure(Check::Peers, evidence, cure)
        }
        Ok(greeting) => {
            let evidence = format!("node {name} answers at {address} in {} ms", greeting.took_ms);
            if node.state == NodeState::Down && view.leader.is_some() {
                let cure =
                    format!("run pontoon doctor on {name} and on the leader: these two nodes do not reach each other");
                Finding::warning(Check::Peers, format!("{evidence}, but the leader gets no answer from the node"), cure)
            } else {
                Finding::ok(Check::Peers, evidence)
            }
        }
    };
    finding.about(name)
}

/// Checks whether the clocks of the reachable nodes agree with this host's clock.
pub fn clock(view: &ClusterView<'_>, greetings: &BTreeMap<NodeId, Result<Greeting, String>>) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut agree = Vec::new();

    for node in view.others() {
        let Some(Ok(greeting)) = greetings.get(&node.id) else { continue };
        if !view.is_from(greeting, node.id) {
            continue;
        }
        if greeting.ahead_ms.abs() <= CLOCK_TOLERATED_MS {
            agree.push(node.name.as_str());
            continue;
        }

        let direction = if greeting.ahead_ms > 0 { "ahead of" } else { "behind" };
        let skew_ms = greeting.ahead_ms.unsigned_abs();
        let whole = skew_ms / 1000;
        let tenth = skew_ms % 1000 / 100;
        let evidence = format!("the clock of node {} is {whole}.{tenth} s {direction} this host's clock", node.name);
        let cure = "correct the wrong clock, and keep both clocks correct with NTP (timedatectl set-ntp true)";

        found.push(if skew_ms < MAX_SKEW_MS {
            Finding::warning(Check::Clock, evidence, cure).about(&node.name)
        } else {
            let evidence =
                format!("{evidence}: one of the nodes rejects the other's certificate as expired or not yet valid");
            Finding::failure(Check::Clock, evidence, cure).about(&node.name)
        });
    }

    if found.is_empty() && !agree.is_empty() {
        let evidence = format!("clocks within {CLOCK_TOLERATED_MS} ms of this host's clock: {}", agree.join(", "));
        found.push(Finding::ok(Check::Clock, evidence));
    }
    found
}
