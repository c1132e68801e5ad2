//! Node admission, reports, labels and removal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_proto::{ShellCommand, v1};

use super::encryption::check_admission;
use super::spare::named_first;
use super::{Changing, ObjectKey, list, without_lists};
use crate::codec::field::message;
use crate::command::{Action, LabelNode, Outcome, RemoveNode, RetireMember, SetNodeState, SetVoting, highest};
use crate::hash::TokenHash;
use crate::id::{NodeId, RaftId};
use crate::level::{
    ABANDONED_ADDRESSES, ATTEMPT_ENDS, CLOUDS, ENCRYPTION, MOVES, OBSERVERS, RELAYS, SHORT_ANSWERS, TOKENS, VOTING,
};
use crate::object::{Cluster, Endpoint, Family, HostRoute, Node, NodeState, Token, TokenRole, Voting};
use crate::rejection::{Reason, Rejection};
use crate::state::State;
use crate::voters::{self, MAX_NODES};
use crate::{audit, name};

/// Maximum length of a version text, in bytes.
const MAX_VERSION: usize = 64;
/// Maximum number of routes in a report. Hosts of a routed fabric have thousands of routes.
const MAX_ROUTES: usize = 4096;
/// Maximum length of a route's interface name, in bytes (`IFNAMSIZ` of linux/if.h).
const MAX_DEVICE: usize = 16;

impl State {
    /// Checks the name, the key and the token of a joining node, and the node to replace.
    ///
    /// # Errors
    ///
    /// The rejection that the admission would get.
    pub fn may_admit(&self, admit: &AdmitNode) -> Result<(), Rejection> {
        if !(admit.name.is_empty() && is_replacement(admit)) {
            name::check("node", &admit.name, name::MAX_NAME)?;
        }
        if self.retried(admit)?.is_none() {
            self.token_of(admit, self.clock)?;
            self.replaced(admit)?;
        }
        Ok(())
    }

    /// Returns the node that the joining node replaces. Only a node that is down can be replaced.
    fn replaced(&self, admit: &AdmitNode) -> Result<Option<&Node>, Rejection> {
        let wanted = &admit.replaces;
        if wanted.is_empty() {
            return Ok(None);
        }
        let node = self.find_node(wanted).ok_or_else(|| {
            let message = format!("this host cannot take the place of node {wanted}: there is no such node");
            Rejection::new(
                Reason::NodeNotFound,
                message,
                "see `pontoon node ls`; without --replace it joins as a new one",
            )
        })?;

        if node.state != NodeState::Down {
            let message = format!("this host cannot take the place of node {}: that one is there", node.name);
            let hint = "stop its daemon, and wait until `pontoon node ls` shows it as down; or join as a new node";
            return Err(Rejection::new(Reason::NodeAlive, message, hint));
        }
        Ok(Some(node))
    }

    /// Returns the member that an earlier try of the same join attempt admitted.
    fn retried(&self, admit: &AdmitNode) -> Result<Option<&Node>, Rejection> {
        match self.node_with_key(&admit.public_key) {
            Some(member) if is_retry(admit, member) => Ok(Some(member)),
            // A host may replace its own node, once the node is down.
            Some(member) if self.replaced(admit)?.is_none_or(|old| old.id != member.id) => {
                Err(key_taken(admit, member))
            }
            _ => Ok(None),
        }
    }
}

/// Arguments of [`crate::command::Command::AdmitNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmitNode {
    /// Name.
    pub name: String,
    /// Address of the daemon.
    pub advertise: SocketAddr,
    /// Address of the VTEP.
    pub data_addr: IpAddr,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// Version of the daemon.
    pub version: String,
    /// Highest feature level that the daemon knows.
    pub feature_level: u32,
    /// Raft id. `None`: the log index of the entry.
    pub raft_id: Option<RaftId>,
    /// Random number of the join attempt, never 0. Retries use the same number and get the same answer.
    pub attempt: u64,
    /// True if the node only votes.
    pub voter_only: bool,
    /// SHA-256 of the join token's secret.
    pub token: Option<TokenHash>,
    /// Name or id of the node to replace. The new node takes over the endpoints. Empty for an additional node.
    pub replaces: String,
    /// True if the host's kernel has WireGuard.
    pub wireguard: bool,
    /// True if the other nodes cannot open connections to this node. The node becomes an observer.
    pub behind_nat: bool,
}

message!(AdmitNode = v1::AdmitNode, "admit_node" {
    name, advertise, data_addr, public_key, version, feature_level, raft_id, attempt, voter_only, token, replaces,
    wireguard, behind_nat
});

impl Action for AdmitNode {
    fn feature_level(&self) -> u32 {
        highest([
            (self.behind_nat, ENCRYPTION),
            (!self.replaces.is_empty(), MOVES),
            (self.token.is_some(), TOKENS),
            (self.voter_only, VOTING),
        ])
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe(if self.replaces.is_empty() { "joined as" } else { "took the place of" }, outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        if let Some(member) = change.state.retried(self)? {
            return Ok(Outcome::Node(member.clone()));
        }

        let Some(cluster) = change.state.cluster.clone() else {
            return Err(Rejection::new(Reason::NotFounded, "there is no cluster yet", "use `pontoon init`"));
        };
        let token = change.state.token_of(self, change.now)?.cloned();
        let old = change.state.replaced(self)?.cloned();

        // Without a name of its own, a replacement takes the name of the old node.
        let name = match &old {
            Some(old) if self.name.is_empty() => old.name.clone(),
            _ => self.name.clone(),
        };
        let admit = &AdmitNode { name, ..self.clone() };
        let mut node = change.checked_node(admit, &cluster, old.as_ref().map(|old| old.id))?;

        if let Some(old) = old {
            if old.voter_only && !admit.voter_only {
                let message = format!("this host cannot take the place of node {}: that one only votes", old.name);
                return Err(Rejection::new(Reason::NodeVoterOnly, message, "join with --voter-only as well"));
            }
            if admit.voter_only && change.state.endpoints_of_node(old.id).next().is_some() {
                let message = format!("this host cannot take the place of node {}: that one has containers", old.name);
                return Err(Rejection::new(Reason::NodeVoterOnly, message, "join without --voter-only"));
            }

            // The new node keeps the id of the old node, and thus the endpoints and the engine's objects. The session
            // of the old daemon ends.
            let Node { id, labels, voting, egress_subnets, .. } = old;
            node = Node { id, labels, voting, egress_subnets, ..node };
            change.drop_session(old.id);
        }

        if admit.behind_nat {
            node.voting = Voting::Demoted;
        }
        if let Some(token) = token {
            if token.role == TokenRole::Observer {
                node.voting = Voting::Demoted;
            }
            change.put(Token { used: token.used + 1, ..token });
        }

        change.put(node.clone());
        change.forget_reach();
        change.raise_feature_level();
        Ok(Outcome::Node(node))
    }
}

/// Arguments of [`crate::command::Command::ReportNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportNode {
    /// Node.
    pub node: NodeId,
    /// Version of the daemon.
    pub version: String,
    /// Highest feature level that the daemon knows.
    pub feature_level: u32,
    /// Routes of the host.
    pub routes: Vec<HostRoute>,
    /// MTU of the underlay interface. `None` for a node that only votes.
    pub underlay_mtu: Option<u32>,
    /// Subnets of the gateway bridge.
    pub egress_subnets: Vec<IpNet>,
    /// Container engine that the daemon works with. `None`: the daemon reaches no engine.
    pub engine: Option<String>,
}

message!(ReportNode = v1::ReportNode, "report_node" {
    node, version, feature_level, routes, underlay_mtu, egress_subnets, engine
});

impl Action for ReportNode {
    fn feature_level(&self) -> u32 {
        1
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let old = change.node(self.node)?;
        name::check_text("version", &self.version, MAX_VERSION)?;
        name::check_text("engine", self.engine.as_deref().unwrap_or_default(), MAX_VERSION)?;
        if self.routes.len() > MAX_ROUTES {
            let message = format!("node {} reports {} routes", old.name, self.routes.len());
            return Err(Rejection::new(Reason::TooLarge, message, format!("report {MAX_ROUTES} at most")));
        }
        for route in &self.routes {
            name::check_text("interface", &route.device, MAX_DEVICE)?;
        }

        let attempt_ends = change.state.has_level(ATTEMPT_ENDS);
        let node = Node {
            attempt: if attempt_ends { 0 } else { old.attempt },
            version: self.version.clone(),
            feature_level: self.feature_level,
            routes: tidy_routes(&self.routes),
            underlay_mtu: self.underlay_mtu,
            egress_subnets: one_per_family(&self.egress_subnets),
            engine: self.engine.clone(),
            state: if old.state == NodeState::Joining { NodeState::Ready } else { old.state },
            ..old.clone()
        };

        if node != *old {
            change.put(node);
            change.raise_feature_level();
            change.lower_auto_mtus();
            change.raise_auto_mtus();
        }
        Ok(Outcome::Done)
    }
}

message!(SetNodeState = v1::SetNodeState, "set_node_state" { node, state });

impl Action for SetNodeState {
    fn feature_level(&self) -> u32 {
        1
    }

    /// Updates the state of a node. A node that has reported neither routes nor an MTU becomes `Joining` instead of
    /// `Ready`. A request for the state `Joining` has no effect.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id, state } = *self;
        let old = change.node(id)?;
        let reported = !old.routes.is_empty() || old.underlay_mtu.is_some() || old.state == NodeState::Ready;
        let state = match state {
            NodeState::Ready if !reported => NodeState::Joining,
            NodeState::Joining => old.state,
            state => state,
        };

        if state != old.state {
            let node = Node { state, ..old.clone() };
            change.put(node);
            change.lower_auto_mtus();
        }
        Ok(Outcome::Done)
    }
}

message!(LabelNode = v1::LabelNode { node, set, remove });

impl Action for LabelNode {
    fn feature_level(&self) -> u32 {
        1
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("labelled", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id, ref set, ref remove } = *self;
        let node = change.node(id)?;
        let old = &node.labels;
        let what = format!("node {}", node.name);

        let removed: BTreeSet<_> =
            remove.iter().filter(|key| old.contains_key(*key) && !set.contains_key(*key)).collect();
        let added = set.keys().filter(|key| !old.contains_key(*key)).count();
        name::check_label_count(&what, old.len() - removed.len() + added)?;
        name::check_labels(&what, set)?;

        if !removed.is_empty() || set.iter().any(|(key, value)| old.get(key) != Some(value)) {
            change.change(ObjectKey::Node(id), |state| {
                let Some(node) = state.nodes.get_mut(&id) else { return };
                let labels = Arc::make_mut(&mut node.labels);
                for key in &removed {
                    labels.remove(*key);
                }
                labels.extend(set.clone());
            });
        }

        // An answer with the labels would make the next command of the batch copy all labels.
        let node = Outcome::Node(change.node(id)?.clone());
        Ok(if change.state.has_level(SHORT_ANSWERS) { without_lists(node) } else { node })
    }
}

message!(SetVoting = v1::SetVoting, "set_voting" { node, voting });

impl Action for SetVoting {
    fn feature_level(&self) -> u32 {
        VOTING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let verb = match self.voting {
            Voting::Auto => "let the leader choose about",
            Voting::Promoted => "promoted",
            Voting::Demoted => "demoted",
        };
        audit::describe(verb, outcome)
    }

    /// Sets the voting preference. The leader then adjusts the voters as soon as possible.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id, voting } = *self;
        let node = Node { voting, ..change.node(id)?.clone() };
        if node.behind_nat && voting != Voting::Demoted {
            let message = format!("node {} cannot vote: the leader cannot connect to a node behind NAT", node.name);
            return Err(Rejection::new(
                Reason::InvalidNodeAddress,
                message,
                "let the host join again with an address that the other nodes reach",
            ));
        }

        let others = || change.state.nodes.values().filter(|other| other.id != id);
        let able = others().filter(|other| other.voting != Voting::Demoted).count() + 1;
        let limit = change.state.cluster.as_ref().and_then(|cluster| cluster.voters);
        let seats = voters::seats(limit, able);
        let promoted: Vec<String> =
            others().filter(|other| other.voting == Voting::Promoted).map(|other| other.name.clone()).collect();
        if voting == Voting::Promoted && promoted.len() >= seats {
            return Err(Rejection::new(
                Reason::VotersFull,
                format!(
                    "node {} cannot be promoted: {seats} of {able} nodes vote, and {} are promoted already",
                    node.name,
                    promoted.join(", ")
                ),
                "demote one of them with `pontoon node demote`, or let more nodes vote with `pontoon cluster set voters=`",
            ));
        }

        if change.state.nodes.get(&id) != Some(&node) {
            change.put(node.clone());
        }
        Ok(Outcome::Node(node))
    }
}

message!(RetireMember = v1::RetireMember { node });

impl Action for RetireMember {
    fn feature_level(&self) -> u32 {
        OBSERVERS
    }

    /// Gives the node a new Raft id, because the node deletes its log. Under the old Raft id and without the log, the
    /// node could vote twice in a term.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id } = *self;
        let node = Node { raft_id: RaftId::at(change.entry_index), ..change.node(id)?.clone() };
        change.put(node.clone());
        Ok(Outcome::Node(node))
    }
}

message!(RemoveNode = v1::RemoveNode { node, force });

impl Action for RemoveNode {
    fn feature_level(&self) -> u32 {
        1
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe(if self.force { "removed by force" } else { "removed" }, outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id, force } = *self;
        let node = change.node(id)?.clone();
        let endpoints: Vec<Endpoint> = change.state.endpoints_of_node(id).cloned().collect();

        if !force && !endpoints.iter().all(Endpoint::is_host) {
            let endpoints = named_first(endpoints.iter().filter(|endpoint| !endpoint.is_host()));
            let users = list(endpoints.iter().map(|endpoint| change.describe_on_network(endpoint)));
            return Err(Rejection::new(
                Reason::NodeInUse,
                format!("node {} cannot be removed: it has {} endpoints: {users}", node.name, endpoints.len()),
                "remove these containers (docker rm, or pontoon detach after pontoon attach), or use --force: if they still \
                 run, their addresses may be given to others",
            ));
        }
        if !force && change.state.nodes.len() == 1 {
            return Err(Rejection::new(
                Reason::NodeInUse,
                format!("node {} cannot be removed: it is the last one of the cluster", node.name),
                "use --force: the cluster and its networks are gone then",
            ));
        }

        let is_absent = node.state == NodeState::Down && change.state.has_level(ABANDONED_ADDRESSES);
        let abandoned = if is_absent { change.state.addresses_of(id) } else { Vec::new() };

        for endpoint in &endpoints {
            change.end_endpoint(endpoint);
        }
        change.end_engine(id);
        for (network, address) in abandoned {
            change.abandon(network, address);
        }

        change.delete(ObjectKey::Node(id));
        change.drop_session(id);
        change.leave_switches(id);
        change.raise_feature_level();
        change.raise_auto_mtus();
        Ok(Outcome::Node(node))
    }
}

/// Arguments of [`crate::command::Command::MoveNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveNode {
    /// Node.
    pub node: NodeId,
    /// New address of the daemon.
    pub advertise: SocketAddr,
    /// New address of the VTEP.
    pub data_addr: IpAddr,
}

message!(MoveNode = v1::MoveNode, "move_node" { node, advertise, data_addr });

impl Action for MoveNode {
    fn feature_level(&self) -> u32 {
        MOVES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe(&format!("moved to {} (data {})", self.advertise, self.data_addr), outcome)
    }

    /// Changes the addresses of a node.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let MoveNode { node: id, advertise, data_addr } = *self;
        let old = change.node(id)?.clone();
        let underlay = change.state.cluster.as_ref().map_or(Family::of(old.data_addr), |cluster| cluster.underlay);
        let place = UniqueProperty {
            cannot: "move",
            id: Some(id),
            name: &old.name,
            raft_id: old.raft_id,
            advertise,
            data_addr,
            behind_nat: old.behind_nat,
        };
        change.check_place(&place, underlay)?;

        let node = Node { advertise, data_addr, ..old.clone() };
        if node != old {
            change.put(node.clone());
            change.forget_reach();
        }
        Ok(Outcome::Node(node))
    }
}

impl Changing<'_> {
    /// Returns the node for an admission, after all checks. `replaced` is the node to replace, if any.
    pub(super) fn checked_node(
        &self,
        admit: &AdmitNode,
        cluster: &Cluster,
        replaced: Option<NodeId>,
    ) -> Result<Node, Rejection> {
        name::check("node", &admit.name, name::MAX_NAME)?;
        name::check_text("version", &admit.version, MAX_VERSION)?;

        let raft_id = admit.raft_id.unwrap_or(RaftId::at(self.entry_index));
        let AdmitNode { advertise, data_addr, behind_nat, .. } = *admit;
        let place = UniqueProperty {
            cannot: "be admitted",
            id: replaced,
            name: &admit.name,
            raft_id,
            advertise,
            data_addr,
            behind_nat,
        };
        self.check_place(&place, cluster.underlay)?;
        check_admission(admit, cluster)?;

        let most = voters::most_nodes(cluster.feature_level);
        if replaced.is_none() && self.state.nodes.len() >= most {
            return Err(Rejection::new(
                Reason::TooManyNodes,
                format!("node {} cannot be admitted: the cluster has {most} nodes already", admit.name),
                format!(
                    "a cluster has {MAX_NODES} nodes at most, once all of them know feature level {OBSERVERS}; remove one \
                     with `pontoon node rm`"
                ),
            ));
        }
        if admit.feature_level < cluster.feature_level {
            return Err(Rejection::new(
                Reason::FeatureLevelTooLow,
                format!(
                    "node {} runs version {:?}, which knows feature level {}; the cluster uses {}",
                    admit.name, admit.version, admit.feature_level, cluster.feature_level
                ),
                "upgrade its daemon",
            ));
        }

        Ok(Node {
            id: NodeId::at(self.entry_index),
            raft_id,
            name: admit.name.clone(),
            advertise: admit.advertise,
            data_addr: admit.data_addr,
            public_key: admit.public_key,
            labels: Arc::default(),
            version: admit.version.clone(),
            feature_level: admit.feature_level,
            state: NodeState::Joining,
            joined: self.now,
            routes: Vec::new(),
            underlay_mtu: None,
            path_mtus: BTreeMap::new(),
            egress_subnets: Vec::new(),
            engine: None,
            attempt: admit.attempt,
            voting: Voting::Auto,
            voter_only: admit.voter_only,
            certificate: None,
            tunnel: None,
            behind_nat: admit.behind_nat,
            reaches_all: false,
        })
    }

    /// Checks that the addresses of a node are usable, and that no other node has the name or an address.
    fn check_place(&self, place: &UniqueProperty<'_>, underlay: Family) -> Result<(), Rejection> {
        check_addresses(place, underlay)?;
        self.check_unique(place)?;
        self.check_outside_networks(place)
    }

    fn check_unique(&self, place: &UniqueProperty<'_>) -> Result<(), Rejection> {
        let UniqueProperty { cannot, name, raft_id, advertise, data_addr, .. } = *place;
        for other in self.state.nodes.values().filter(|other| Some(other.id) != place.id) {
            let taken = |what: String| {
                let message = format!("node {name} cannot {cannot}: {what} is node {}'s", other.name);
                let remove = ShellCommand::new("pontoon node rm").arg(&other.name);
                let replace = ShellCommand::new("--replace").value(&other.name);
                let hint = format!(
                    "use another, or remove that node with `{remove}`; if this host was node {0}, and was wiped, \
                     join with `{replace}`",
                    other.name
                );
                (message, hint)
            };

            if other.name == name {
                let (message, hint) = taken(format!("the name {name}"));
                return Err(Rejection::new(Reason::NodeNameTaken, message, hint));
            }

            // A private address has a meaning only behind its router.
            let may_share = (place.behind_nat || other.behind_nat) && self.state.has_level(RELAYS);
            // Providers number the private networks of all their customers alike.
            let are_in_clouds =
                advertise.ip() != data_addr && other.advertise.ip() != data_addr && self.state.has_level(CLOUDS);
            let what = if other.advertise == advertise && !may_share {
                format!("the advertise address {advertise}")
            } else if other.data_addr == data_addr && !may_share && !are_in_clouds {
                format!("the data address {data_addr}")
            } else if other.raft_id == raft_id {
                format!("the Raft id {raft_id}")
            } else {
                continue;
            };
            let (message, hint) = taken(what);
            return Err(Rejection::new(Reason::NodeAddressTaken, message, hint));
        }
        Ok(())
    }

    /// Rejects node addresses inside the subnet of a network. Otherwise, VXLAN packets to the node would be routed into
    /// the network.
    fn check_outside_networks(&self, place: &UniqueProperty<'_>) -> Result<(), Rejection> {
        let addresses = [place.data_addr, place.advertise.ip()];
        for network in self.state.networks.values() {
            for cidr in network.subnets.iter().map(|subnet| subnet.cidr) {
                if let Some(address) = addresses.iter().find(|address| cidr.contains(*address)) {
                    return Err(Rejection::new(
                        Reason::InvalidNodeAddress,
                        format!(
                            "node {} cannot {}: its address {address} is in {cidr} of network {}",
                            place.name, place.cannot, network.name
                        ),
                        "use an address outside the networks, or remove that network",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Raises the cluster's feature level to the lowest feature level of the nodes. The level never decreases.
    fn raise_feature_level(&mut self) {
        let Some(cluster) = &self.state.cluster else { return };
        let Some(lowest) = self.state.nodes.values().map(|node| node.feature_level).min() else { return };

        if lowest > cluster.feature_level {
            let cluster = Cluster { feature_level: lowest, ..cluster.clone() };
            self.put(cluster);
        }
    }

    fn describe_on_network(&self, endpoint: &Endpoint) -> String {
        let network = self.state.networks.get(&endpoint.network).map_or("?", |network| &network.name);
        let addresses: Vec<String> = endpoint.addresses.iter().map(IpAddr::to_string).collect();
        let stopped = if endpoint.is_up() { "" } else { ", not running" };
        format!("{} on network {network} ({}{stopped})", endpoint.name, addresses.join(", "))
    }
}

/// Returns whether the admission replaces a node. Such an admission may omit the name of the new node.
fn is_replacement(admit: &AdmitNode) -> bool {
    !admit.replaces.is_empty()
}

/// Returns whether the admission repeats the join attempt that admitted `member`, because the answer was lost. The node
/// then has no log yet, and can keep its Raft id. Any other host with the member's key may have lost its log. Under the
/// old Raft id, such a host could vote twice.
fn is_retry(admit: &AdmitNode, member: &Node) -> bool {
    let never_reported = member.underlay_mtu.is_none() && member.routes.is_empty() && !member.voter_only;
    let is_still_joining = member.state == NodeState::Joining || (member.state == NodeState::Down && never_reported);

    is_still_joining
        && admit.attempt != 0
        && admit.attempt == member.attempt
        && (admit.name == member.name || admit.name.is_empty() && is_replacement(admit))
        && admit.advertise == member.advertise
        && admit.data_addr == member.data_addr
        && admit.voter_only == member.voter_only
}

fn key_taken(admit: &AdmitNode, member: &Node) -> Rejection {
    let remove = ShellCommand::new("pontoon node rm").arg(&member.name).words("--force");
    Rejection::new(
        Reason::NodeKeyTaken,
        format!("node {} cannot be admitted: the key of this host is node {}'s already", admit.name, member.name),
        format!(
            "if this host is a copy of {0}, run `pontoon reset` here; if this host was {0} itself, run `{remove}` \
             on a member; then join again",
            member.name
        ),
    )
}

/// Properties of a node that must be unique in the cluster.
struct UniqueProperty<'a> {
    /// Rejected action for the error message, such as "be admitted".
    cannot: &'static str,
    /// Id of the node, if the node exists already.
    id: Option<NodeId>,
    name: &'a str,
    raft_id: RaftId,
    advertise: SocketAddr,
    data_addr: IpAddr,
    behind_nat: bool,
}

fn check_addresses(place: &UniqueProperty<'_>, underlay: Family) -> Result<(), Rejection> {
    let refuse = |message: String, hint: &str| Err(Rejection::new(Reason::InvalidNodeAddress, message, hint));
    let UniqueProperty { name, advertise, data_addr, .. } = *place;

    if !is_destination(data_addr) {
        let message = format!("node {name} cannot have the data address {data_addr}: no packet can go to it");
        return refuse(message, "use an address of the host that the other hosts reach");
    }
    if Family::of(data_addr) != underlay {
        let message = format!(
            "node {name} cannot have the data address {data_addr}: the cluster's data addresses are {}",
            family_name(underlay)
        );
        return refuse(message, "use --data-addr with an address of that family");
    }
    if !is_destination(advertise.ip()) || advertise.port() == 0 {
        let message = format!("node {name} cannot be reached at {advertise}");
        return refuse(message, "use an address of the host that the other hosts reach, and the peer port");
    }
    Ok(())
}

/// Returns whether other hosts can send packets to the address. Loopback is allowed, for several daemons on one
/// machine. An IPv6 link-local address would need an interface.
fn is_destination(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_unspecified() && !v4.is_multicast() && !v4.is_broadcast(),
        IpAddr::V6(v6) => !v6.is_unspecified() && !v6.is_multicast() && !v6.is_unicast_link_local(),
    }
}

fn family_name(family: Family) -> &'static str {
    match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    }
}

/// Sorts and deduplicates routes, and removes host bits and default routes.
fn tidy_routes(routes: &[HostRoute]) -> Vec<HostRoute> {
    let tidy = |route: &HostRoute| HostRoute { destination: route.destination.trunc(), device: route.device.clone() };
    let mut tidied: Vec<HostRoute> = routes.iter().filter(|r| r.destination.prefix_len() > 0).map(tidy).collect();
    tidied.sort();
    tidied.dedup();
    tidied
}

fn one_per_family(subnets: &[IpNet]) -> Vec<IpNet> {
    let first = |v4: bool| subnets.iter().find(|subnet| subnet.addr().is_ipv4() == v4).map(IpNet::trunc);
    [first(true), first(false)].into_iter().flatten().collect()
}
