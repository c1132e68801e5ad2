//! The verdict on a node. `pontoon status`, `pontoon doctor`, the page, the metrics and the health checks all show the
//! result of [`verdict`].

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use pontoon_model::id::RaftId;
use pontoon_model::object::{Node, NodeState};
use pontoon_model::voters;
use pontoon_proto::ShellCommand;

use crate::cluster::hosts::{Outage, Outages};
use crate::diagnosis::doctor::{Check, ClusterView, Finding, Severity};
use crate::diagnosis::warnings::{Code, Warning};

/// Maximum number of nodes that a message names.
const MAX_NAMES: usize = 5;

/// Cure for a failure that a few seconds usually end.
const WAIT_CURE: &str = "wait a few seconds; if the failure stays, pontoon doctor looks for the cause";

/// Answers of the other nodes to this node.
#[derive(Debug, Clone, Copy)]
pub struct Reach<'a> {
    /// Membership of this node. The leader is `None` unless the leader answers and has a majority.
    pub place: ClusterView<'a>,
    /// Nodes with the whole state: voters and learners.
    pub members: &'a BTreeSet<RaftId>,
    /// Voters that did not answer, or took no part, after a request to the leader had failed.
    pub missing: &'a BTreeSet<RaftId>,
    /// Nodes whose daemon did not answer the latest test.
    pub outages: &'a Outages,
}

/// Condition of this node, apart from the answers of the other nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Condition {
    /// True if this node takes no part in Raft, because its data folder may be outdated.
    pub is_apart: bool,
    /// True if the disk of the leader is too full for writes.
    pub disk_full: bool,
    /// True if writes have waited for the disks of a majority for seconds.
    pub is_stalled: bool,
    /// Number of failed steps in the latest pass of the reconcile loop. `None` before the end of the first pass.
    pub failed_steps: Option<usize>,
    /// Number of warnings of all nodes, with the failing background tasks, and without the consequences.
    pub warnings: usize,
}

/// Returns the verdict on a node in a cluster. A failure means that the node rejects changes, or cannot connect
/// containers.
pub fn verdict(reach: &Reach<'_>, condition: &Condition) -> Finding {
    if let Some(failure) = supersession(reach).or_else(|| rejection(reach)).or_else(|| obstacle(reach, condition)) {
        return failure;
    }

    let nodes = &reach.place.state.nodes;
    let ready = nodes.values().filter(|node| node.state == NodeState::Ready).count();
    let warning = |summary: String| Finding::warning(Check::Status, summary, "pontoon status shows the details");

    match (nodes.len(), condition.warnings) {
        (all, _) if ready < all => warning(format!("{ready} of {all} nodes are ready")),
        (1, 0) => Finding::ok(Check::Status, "the only node is ready"),
        (all, 0) if reach.place.has_single_seat() => {
            let voter = nodes.values().find(|node| reach.place.voters.contains(&node.raft_id));
            let name = voter.map_or("one node", |node| &node.name);
            let all = if all == 2 { "both".to_owned() } else { format!("all {all}") };
            Finding::ok(Check::Status, format!("{all} nodes are ready; {name} has the only vote"))
        }
        (all, 0) => Finding::ok(Check::Status, format!("all {all} nodes are ready")),
        (_, 1) if reach.needs_voters() => warning("the cluster works, but tolerates no loss of a voter".into()),
        (_, 1) => warning("the cluster works, but has 1 problem".into()),
        (_, problems) => warning(format!("the cluster works, but has {problems} problems")),
    }
}

/// Returns the verdict on a daemon outside any cluster.
pub fn without_cluster() -> Finding {
    let cure = "pontoon init creates a cluster; pontoon join TOKEN joins an existing cluster";
    Finding::failure(Check::Status, "this host is in no cluster: use pontoon init or pontoon join", cure)
}

/// Returns the verdict on a host that has no route to any other node. Such a host knows nothing about the others.
/// `addresses`: the problems of its own addresses.
pub fn without_route(addresses: Vec<Finding>) -> Finding {
    let mut cures = vec!["repair the link or the routes of this host".to_owned()];
    cures.extend(addresses.into_iter().map(Finding::warning_text));

    failure("this host has no route to another node, so it reaches no leader", cures.join("; "))
}

/// Returns the verdict on a node without a leader whose clock differs by days from that of a living voter.
pub fn out_of_time(voter: &str) -> Finding {
    let summary =
        format!("the clocks of this host and of {voter} differ by more than a day, so this node reaches no leader");
    failure(summary, "set the wrong clock, for example with timedatectl set-ntp true; the cluster then heals by itself")
}

/// Returns the verdict on a recovered cluster, while a host runs the cluster from before the recovery.
pub fn returned_host(name: &str) -> Finding {
    let summary = format!(
        "host {name} is back with the cluster from before the recovery, so two clusters use the same addresses"
    );

    Finding::warning(Check::Status, summary, format!("run pontoon token create, and then its join command on {name}"))
}

fn failure(summary: impl Into<String>, cure: impl Into<String>) -> Finding {
    Finding::failure(Check::Status, summary, cure)
}

/// Returns the failure of a node whose cluster another node has replaced.
fn supersession(reach: &Reach<'_>) -> Option<Finding> {
    let name = &reach.successor()?.name;
    let summary = format!("{name} has recovered the cluster without this host, so two clusters use the same addresses");

    Some(failure(summary, rejoin_cure(name)))
}

fn rejoin_cure(successor: &str) -> String {
    format!(
        "run pontoon token create on {successor}, and then its join command here; the containers come along, but not \
         this side's changes of networks, services and rules"
    )
}

/// Returns the failure of a node that reaches no leader.
fn rejection(reach: &Reach<'_>) -> Option<Finding> {
    let ClusterView { state, me, leader, stopped, standstill, .. } = reach.place;
    // The id of a node is the index of its admission.
    let is_removed = !state.nodes.contains_key(&me) && state.applied_index.0 >= me.0;

    if is_removed || stopped.is_some_and(|reason| reason.contains("was removed from the cluster")) {
        let cure = "run pontoon leave to clean up this host (--force: also if this host has containers); the node can \
                    then join again";
        return Some(failure("this node was removed from the cluster, and rejects changes", cure));
    }
    if stopped.is_some() {
        return Some(failure("the store of this node has stopped, and rejects changes", "see the log of pontoond"));
    }
    if standstill.is_some_and(|standstill| standstill.unheard || leader.is_none()) {
        let summary = "this node receives no entries from a leader, and rejects changes";
        return Some(failure(summary, "pontoon doctor shows the cause"));
    }
    leader.is_none().then(|| failure("the cluster has no leader, and rejects changes", reach.leader_cure()))
}

/// Returns the failure of a node that does not work although a leader answers.
fn obstacle(reach: &Reach<'_>, condition: &Condition) -> Option<Finding> {
    if condition.disk_full {
        let summary = "the disk of the leader is full, and the cluster rejects changes";
        return Some(failure(summary, "free disk space on the leader"));
    }
    if condition.is_stalled {
        let summary = "no majority of the voters stores changes, so writes fail";
        return Some(failure(summary, "check the disks of the voters"));
    }
    if condition.is_apart {
        return Some(failure("this node takes no part in the cluster yet", WAIT_CURE));
    }

    let ClusterView { state, me, .. } = reach.place;
    let own_state = state.nodes.get(&me).map(|node| node.state);
    match (own_state, condition.failed_steps) {
        (None | Some(NodeState::Joining), _) => Some(failure("this node is still joining the cluster", WAIT_CURE)),
        (Some(NodeState::Down), _) => Some(failure("the leader still lists this node as down", WAIT_CURE)),
        (_, None) => Some(failure("pontoond has not prepared the networks of this host yet", WAIT_CURE)),
        (_, Some(0)) => None,
        (_, Some(failed)) => {
            let summary = format!("{failed} of the latest steps on this host failed");
            Some(failure(summary, "pontoon status lists the failed steps"))
        }
    }
}

/// Returns the evidence and the cure for a slow node.
fn slowness(name: &str) -> (String, String) {
    (
        format!("node {name} is slow: it has missed the deadline of a test, but the leader hears it"),
        format!("check the load of {name} and of this host"),
    )
}

impl Reach<'_> {
    /// Returns whether a node is down. Without a leader, the state is outdated, and the tests of this node count.
    pub fn is_down(&self, node: &Node) -> bool {
        let ClusterView { leader, me, older, voters, .. } = self.place;
        match leader {
            Some(_) => node.state == NodeState::Down,
            None if node.id == me => false,
            None => {
                let is_missing = self.missing.contains(&node.raft_id) && !older.contains(&node.raft_id);
                // No request has asked a node without a vote, so its last state counts too.
                let was_down = node.state == NodeState::Down && !voters.contains(&node.raft_id);
                is_missing || was_down || self.outages.contains_key(&node.id)
            }
        }
    }

    /// Returns the node that has recovered this cluster.
    fn successor(&self) -> Option<&Node> {
        let (id, _) = self.outages.iter().find(|(_, outage)| **outage == Outage::Recovered)?;
        self.place.state.nodes.get(id)
    }

    /// Returns the number of further voters that may fail while the cluster accepts changes.
    pub fn tolerated(&self) -> usize {
        let ClusterView { leader, voters, .. } = self.place;
        if leader.is_none() {
            return 0;
        }
        voters::tolerated_losses(voters.len(), self.lost_voters().count())
    }

    /// Returns whether the loss of one more voter stops the changes of a cluster with several nodes.
    pub fn is_fragile(&self) -> bool {
        self.place.state.nodes.len() > 1 && self.place.leader.is_some() && self.tolerated() == 0
    }

    /// Returns whether the cluster [is fragile](Self::is_fragile), although its size would allow more voters.
    pub fn needs_voters(&self) -> bool {
        self.is_fragile() && !self.place.has_single_seat()
    }

    /// Returns the voters that are down, do not answer, or have an outdated data folder.
    fn lost_voters(&self) -> impl Iterator<Item = &Node> {
        let ClusterView { state, voters, older, .. } = self.place;
        let voters = state.nodes.values().filter(move |node| voters.contains(&node.raft_id));
        voters.filter(move |node| {
            self.is_down(node) || self.missing.contains(&node.raft_id) || older.contains(&node.raft_id)
        })
    }

    /// Returns whether too few voters answer for a majority.
    pub fn lacks_majority(&self) -> bool {
        let voters = self.place.voters.len();
        self.place.leader.is_none() && voters.saturating_sub(self.lost_voters().count()) < voters::quorum(voters)
    }

    /// Returns the cure for a node without a leader.
    pub fn leader_cure(&self) -> String {
        if let Some(successor) = self.successor() {
            return rejoin_cure(&successor.name);
        }
        if !self.lacks_majority() {
            return "a majority of the voters answers, so an election may be in progress; if the failure stays, run \
                    pontoon status on a voter: this node may be cut off from the leader, or may have to join again"
                .to_owned();
        }

        let lost: Vec<&str> = self.lost_voters().map(|node| node.name.as_str()).take(MAX_NAMES).collect();
        let names = lost.join(", ");
        let verb = if lost.len() == 1 { "is" } else { "are" };
        let recovery = self.recovery();

        if self.lost_voters().all(|node| self.outages.get(&node.id) == Some(&Outage::DataLost)) {
            return format!("the data of {names} is lost: {recovery}");
        }

        format!("bring back {names}; if {names} {verb} lost for good, {recovery}")
    }

    /// Returns the fix for this node after the loss of its data folder. The node does not count for a majority any more.
    pub fn lost_folder_fix(&self) -> String {
        let ClusterView { state, me, voters, .. } = self.place;
        let others = || state.nodes.values().filter(|node| node.id != me);
        let restart = "stop pontoond, empty the folder, start pontoond";

        let steps = if others().filter(|node| voters.contains(&node.raft_id)).count() >= voters::quorum(voters.len()) {
            let name = state.nodes.get(&me).map_or("NODE", |node| &node.name);
            let join = ShellCommand::new("pontoon join TOKEN").option("--replace", name);
            format!("{restart}, and run {join} with a token of pontoon token create on another node")
        } else {
            let next = match others().find(|node| self.members.contains(&node.raft_id)) {
                Some(node) => format!("run pontoon recover on {}, join the new cluster", node.name),
                None => "run pontoon restore FILE".to_owned(),
            };
            format!(
                "first run pontoon backup --stale FILE, with a file outside the folder; then {restart}, {next}, and \
                 create the containers of this host again"
            )
        };
        format!(
            "if the folder was only moved, stop pontoond, put the folder back, and start pontoond; otherwise {steps}"
        )
    }

    /// Returns the command for a lost majority. Only one survivor may recover: two recoveries give two clusters.
    fn recovery(&self) -> String {
        let ClusterView { state, older, .. } = self.place;
        let survives = |node: &&Node| {
            let id = &node.raft_id;
            self.members.contains(id) && !self.is_down(node) && !self.missing.contains(id) && !older.contains(id)
        };
        let names: Vec<&str> = state.nodes.values().filter(survives).map(|node| node.name.as_str()).collect();

        match names.as_slice() {
            [] => "run pontoon recover on a surviving voter or learner, or pontoon restore with a backup".to_owned(),
            [only] => format!("run pontoon recover on {only}"),
            several => {
                format!(
                    "run pontoon recover on {}, and add --force only on the node with the highest index",
                    several.join(", ")
                )
            }
        }
    }

    /// Returns the warning about a node that is down, or that does not answer this node.
    pub fn node_warning(&self, node: &Node) -> Option<Warning> {
        let outage = self.outages.get(&node.id);
        let (code, what) = match (self.is_down(node), outage) {
            (false, Some(_)) if self.is_slow(node) => {
                let (evidence, cure) = slowness(&node.name);
                return Some(Code::NodeSilent.with(evidence, cure));
            }
            (true, _) => (Code::NodeDown, "is down"),
            (false, Some(_)) => (Code::NodeSilent, "does not answer this node"),
            (false, None) => return None,
        };

        let cause = outage.map_or("its containers keep their addresses", |outage| outage.cause());
        let cure = self.cure_for(node).unwrap_or_else(|| format!("bring {} back", node.name));
        Some(code.with(format!("node {} {what}: {cause}", node.name), cure))
    }

    /// Returns whether a missed deadline shows only a slow daemon: its host accepts connections, and the leader hears it.
    fn is_slow(&self, node: &Node) -> bool {
        let is_heard = self.place.leader.is_some() && node.state == NodeState::Ready;
        is_heard && self.outages.get(&node.id).is_none_or(|outage| *outage == Outage::DaemonHung)
    }

    /// Returns the text of [`Self::node_warning`].
    pub fn warning_about(&self, node: &Node) -> Option<String> {
        Some(self.node_warning(node)?.text())
    }

    /// Returns the cure for a node that does not answer. Names only commands that work with the present majority.
    fn cure_for(&self, node: &Node) -> Option<String> {
        let name = &node.name;
        let has_leader = self.place.leader.is_some();

        let repair = self.outages.get(&node.id).and_then(|outage| match outage {
            Outage::HostDown => Some(format!("start the host of {name}, or repair its link")),
            Outage::DaemonDown => Some(format!("start pontoond on {name} (systemctl status pontoond shows its state)")),
            Outage::DaemonHung => Some(format!("restart pontoond on {name}")),
            Outage::PortBlocked => Some(format!(
                "allow TCP port {} between the hosts, or repair a line that loses packets",
                node.advertise.port()
            )),
            Outage::DataLost => has_leader.then(|| {
                format!("run {} on that host", ShellCommand::new("pontoon join TOKEN").option("--replace", name))
            }),
            Outage::OtherNode => Some(format!("give {name} its address back, or give the other host another address")),
            Outage::Recovered => Some(rejoin_cure(name)),
        });

        let mut cures = Vec::from_iter(repair);
        // A late or filtered daemon still runs.
        let may_be_lost = self
            .outages
            .get(&node.id)
            .is_some_and(|outage| !matches!(outage, Outage::DaemonHung | Outage::PortBlocked));
        if has_leader && self.is_down(node) && may_be_lost && self.successor().is_none() {
            let remove = ShellCommand::new("pontoon node rm").arg(name).words("--force");
            cures.push(format!("if {name} is lost for good, run {remove}"));
        }

        if cures.is_empty() { None } else { Some(cures.join("; ")) }
    }

    /// Fits the findings of `pontoon doctor` to the outages: a host that is off needs no firewall rule, and a cluster
    /// without a majority removes no node.
    pub fn advise(&self, findings: &mut Vec<Finding>) {
        let is_off = |node: &Node| matches!(self.outages.get(&node.id), Some(Outage::HostDown | Outage::Recovered));
        findings.retain(|finding| {
            let is_about_path = matches!(finding.check, Check::Encryption | Check::Vxlan);
            !is_about_path || !self.subject_of(finding).is_some_and(is_off)
        });

        for finding in findings.iter_mut().filter(|finding| finding.level == Severity::Failure) {
            match (finding.check, self.subject_of(finding)) {
                (Check::Quorum, _) if self.place.leader.is_none() => finding.cure = self.leader_cure(),
                (Check::Peers, Some(node)) if self.is_slow(node) => {
                    let (evidence, cure) = slowness(&node.name);
                    *finding = Finding::warning(Check::Peers, evidence, cure).about(&node.name);
                }
                (Check::Peers, Some(node)) => {
                    if let Some(outage) = self.outages.get(&node.id) {
                        finding.evidence += &format!("; {}", outage.cause());
                        finding.cure = self.cure_for(node).unwrap_or_else(|| self.leader_cure());
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the node that a finding is about.
    fn subject_of(&self, finding: &Finding) -> Option<&Node> {
        self.place.state.nodes.values().find(|node| node.name == finding.subject)
    }
}
