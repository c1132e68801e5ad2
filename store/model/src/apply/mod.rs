//! Application of commands to the state: atomic, and deterministic on every node.

mod address;
mod admin;
mod authority;
mod cluster;
mod encryption;
mod endpoint;
mod engine;
mod interface;
mod mtu;
mod network;
mod node;
mod observed;
mod refound;
mod spare;
mod stopped;
mod subnets;
mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use ipnet::IpNet;

use super::command::{AS_WRITTEN, Command, Outcome, SHORT_ANSWERS};
use super::entry::{Entry, RequestId};
use super::id::{AdminId, EndpointId, NetworkId, NodeId, TokenId};
use super::name;
use super::object::{Claim, Cluster, Endpoint, EngineNetwork, Labels, Lease, Network, Node, Token};
use super::rejection::{Reason, Rejection};
use super::state::{Session, State, StoredAnswer};
use super::time::Timestamp;
use crate::log_index::LogIndex;

pub use observed::Observed;
pub use refound::{FirstNode, Refounding};

/// Result of applying a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Answer to the request.
    pub result: Result<Outcome, Rejection>,
    /// Keys of the changed objects, in order and without duplicates. A rejected command changes only the kept answers.
    /// Every entry also changes the clock and the log index, which have no key.
    pub changes: Vec<Change>,
}

/// Key of an object that was written or deleted. A deleted object is no longer in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// The cluster's settings.
    Cluster,
    /// A node.
    Node(NodeId),
    /// A network.
    Network(NetworkId),
    /// An endpoint.
    Endpoint(EndpointId),
    /// A lease.
    Lease(NetworkId, IpAddr),
    /// A claimed subnet.
    Claim(IpNet),
    /// A network in a node's engine.
    EngineNetwork(NetworkId, NodeId),
    /// A token.
    Token(TokenId),
    /// An admin.
    Admin(AdminId),
    /// An entry of the audit log, by log index.
    Audited(LogIndex),
    /// The encrypted key of the authority.
    SealedKey,
    /// An answer that is kept for retries: node that sent the request, and sequence number of the request.
    Answer(NodeId, u64),
}

impl State {
    /// Applies the log entry at `index`. The result depends only on the state and the entry. The clock advances to the
    /// entry's time, but never goes back.
    pub fn apply(&mut self, index: LogIndex, entry: &Entry) -> Applied {
        self.applied_index = index;
        self.clock = self.clock.max(entry.time);
        self.index.expire(self.clock);
        if let Some(result) = self.stored_answer(entry.request) {
            return Applied { result, changes: Vec::new() };
        }
        let mut change = Changing { settled: entry.settled, ..Changing::of(self, index) };
        let result = change.command(&entry.command);
        // Commands without changes are not audited: repeated commands would push real changes out of the audit log.
        if let Ok(outcome) = &result
            && !change.changes.is_empty()
        {
            change.audit(entry.request, entry.origin.as_ref(), &entry.command, outcome);
        }
        change.keep_answer(entry.request, &result);
        Applied { result, changes: change.changes.into_iter().collect() }
    }

    /// Returns the rejection that the entry would get if applied next. Returns `None` if the entry would change the
    /// state or already has an answer. Never changes the state: a command finishes its checks before the first change.
    pub fn refusal(&self, entry: &Entry) -> Option<Rejection> {
        if self.stored_answer(entry.request).is_some() {
            return None;
        }
        let now = self.clock.max(entry.time);
        let (state, entry_index) = (Target::Trial(self), self.applied_index + 1);
        let settled = entry.settled;
        let mut trial = Changing { state, entry_index, now, settled, changes: BTreeSet::new() };
        let result = trial.command(&entry.command);
        // A trial leaves the state unchanged, so errors after the first recorded change are meaningless.
        result.err().filter(|_| trial.changes.is_empty())
    }

    /// Returns the kept answer to a request, or a rejection if the request is older than all kept answers.
    pub(crate) fn stored_answer(&self, request: RequestId) -> Option<Result<Outcome, Rejection>> {
        let session = self.sessions.get(&request.node).filter(|session| session.run == request.run)?;
        if let Some(stored) = session.answers.get(&request.seq) {
            return Some(self.answer_again(stored));
        }
        let (oldest, _) = session.answers.first_key_value()?;
        let too_old = session.answers.len() >= Session::MAX_ANSWERS && request.seq < *oldest;
        too_old.then(|| {
            Err(Rejection::new(
                Reason::RequestTooOld,
                format!(
                    "request {} of node {} is older than the {} latest, whose answers are kept",
                    request.seq,
                    request.node,
                    Session::MAX_ANSWERS
                ),
                "look whether it was done, and ask again if not",
            ))
        })
    }
}

impl State {
    /// Returns the compact form of an answer.
    fn compact_answer(&self, result: &Result<Outcome, Rejection>) -> StoredAnswer {
        match result {
            Ok(Outcome::Node(node)) if self.nodes.contains_key(&node.id) => StoredAnswer::Node(node.id),
            Ok(Outcome::Network(network)) if self.networks.contains_key(&network.id) => {
                StoredAnswer::Network(network.id)
            }
            Ok(Outcome::Endpoint(endpoint)) if self.endpoints.contains_key(&endpoint.id) => {
                StoredAnswer::Endpoint(endpoint.id)
            }
            Ok(outcome) if self.has_level(SHORT_ANSWERS) => {
                StoredAnswer::Whole(Box::new(Ok(without_lists(outcome.clone()))))
            }
            whole => StoredAnswer::Whole(Box::new(whole.clone())),
        }
    }

    /// Returns the answer to a retried request: the current object, or a rejection if the object has been removed
    /// since.
    fn answer_again(&self, stored: &StoredAnswer) -> Result<Outcome, Rejection> {
        let gone = |reason: Reason, what: &str, id: u64| {
            Rejection::new(
                reason,
                format!("this was done, and {what} {id} has been removed since"),
                "do it again if it is still wanted",
            )
        };
        match stored {
            StoredAnswer::Node(id) => {
                let node = self.nodes.get(id).cloned().map(Outcome::Node);
                node.ok_or_else(|| gone(Reason::NodeNotFound, "node", id.0))
            }
            StoredAnswer::Network(id) => {
                let network = self.networks.get(id).cloned().map(Outcome::Network);
                network.ok_or_else(|| gone(Reason::NetworkNotFound, "network", id.0))
            }
            StoredAnswer::Endpoint(id) => {
                let endpoint = self.endpoints.get(id).cloned().map(Outcome::Endpoint);
                endpoint.ok_or_else(|| gone(Reason::EndpointNotFound, "endpoint", id.0))
            }
            StoredAnswer::Whole(result) => (**result).clone(),
        }
    }
}

/// Returns an answer without its long lists, so that the answer has a few kilobytes at most.
fn without_lists(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Node(node) => {
            Outcome::Node(Node { labels: Arc::default(), routes: Vec::new(), path_mtus: BTreeMap::new(), ..node })
        }
        Outcome::Network(network) => Outcome::Network(Network { labels: Labels::new(), written: None, ..network }),
        Outcome::Endpoint(endpoint) => Outcome::Endpoint(Endpoint { aliases: Vec::new(), ..endpoint.unplaced() }),
        other => other,
    }
}

/// State and context of the command that is being applied. A command finishes its checks before the first change.
struct Changing<'a> {
    state: Target<'a>,
    /// Index of the entry, used as id of new objects.
    entry_index: LogIndex,
    /// Time of the entry.
    now: Timestamp,
    /// Log index that every ready node had applied some seconds ago: [`Entry::settled`].
    settled: LogIndex,
    changes: BTreeSet<Change>,
}

/// The state that a command runs on.
enum Target<'a> {
    /// The command changes the state.
    Real(&'a mut State),
    /// The command is a trial: only the keys of the changes are recorded.
    Trial(&'a State),
}

impl Deref for Target<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        match self {
            Self::Real(state) => state,
            Self::Trial(state) => state,
        }
    }
}

impl<'a> Changing<'a> {
    fn of(state: &'a mut State, entry_index: LogIndex) -> Self {
        let now = state.clock;
        Self { state: Target::Real(state), entry_index, now, settled: LogIndex::ZERO, changes: BTreeSet::new() }
    }
}

impl Changing<'_> {
    /// Marks the object `key` as changed, and runs `make` on the state. A dry run of a command skips `make`.
    fn change<R>(&mut self, key: Change, make: impl FnOnce(&mut State) -> R) {
        self.changes.insert(key);
        self.make(make);
    }

    fn make<R>(&mut self, make: impl FnOnce(&mut State) -> R) {
        if let Target::Real(state) = &mut self.state {
            make(state);
        }
    }

    fn command(&mut self, command: &Command) -> Result<Outcome, Rejection> {
        if self.state.cluster.is_none() && !matches!(command, Command::FoundCluster { .. }) {
            return Err(Rejection::new(
                Reason::NotFounded,
                "there is no cluster yet",
                "make one with `pontoon init`, or join one with `pontoon join`",
            ));
        }
        match command {
            Command::FoundCluster { cluster, node, sealed_key } => self.found_cluster(cluster, node, sealed_key),
            Command::AdmitNode(admit) => self.admit_node(admit),
            Command::ReportNode(report) => self.report_node(report),
            Command::ReportPaths(report) => self.report_paths(report),
            Command::ReportTunnel(report) => self.report_tunnel(*report),
            Command::ConfirmStep(confirmed) => Ok(self.confirm_step(*confirmed)),
            Command::RotateKeys(wanted) => self.rotate_keys(wanted),
            Command::SetNodeState { node, state } => self.set_node_state(*node, *state),
            Command::LabelNode { node, set, remove } => self.label_node(*node, set, remove),
            Command::ConfigureCluster(wanted) => self.configure_cluster(*wanted),
            Command::ConfigurePools(wanted) => self.configure_pools(wanted),
            Command::SetVoting { node, voting } => self.set_voting(*node, *voting),
            Command::RetireMember { node } => self.retire_member(*node),
            Command::RemoveNode { node, force } => self.remove_node(*node, *force),
            Command::CreateNetwork(wanted) => self.create_network(wanted),
            Command::ConfigureNetwork(wanted) => self.configure_network(wanted),
            Command::RemoveNetwork { network } => self.remove_network(*network),
            Command::CreateEndpoint(wanted) => self.create_endpoint(wanted),
            Command::ActivateEndpoint { endpoint, epoch } => self.activate_endpoint(*endpoint, *epoch),
            Command::RemoveEndpoint { endpoint, epoch } => self.remove_endpoint(*endpoint, *epoch),
            Command::ClaimSubnet(wanted) => self.claim_subnet(wanted),
            Command::ReleaseClaim { node, cidr } => Ok(self.release_claim(*node, *cidr)),
            Command::NameNetwork { network, name, labels, written } => {
                self.name_network(*network, name, labels, written.as_ref())
            }
            Command::ReportEngineNetwork(known) => self.report_engine_network(known),
            Command::HoldAddress(wanted) => self.hold_address(wanted),
            Command::ReleaseAddress { network, address, epoch } => self.release_address(*network, *address, *epoch),
            Command::PlaceEndpoint(placed) => self.place_endpoint(placed),
            Command::StopEndpoint { endpoint, epoch } => self.stop_endpoint(*endpoint, *epoch),
            Command::RebindEndpoint(rebound) => self.rebind_endpoint(rebound),
            Command::CreateSpare { network, node } => self.create_spare(*network, *node),
            Command::RecallSpare { network, address } => self.recall_spare(*network, *address),
            Command::CreateToken(wanted) => self.create_token(wanted),
            Command::RevokeToken { token } => self.revoke_token(*token),
            Command::RotateAuthority(new) => self.rotate_authority(new),
            Command::DropAuthorities => self.drop_authorities(),
            Command::ReportCertificate { node, authority, until } => self.report_certificate(*node, *authority, *until),
            Command::CreateAdmin(wanted) => self.create_admin(wanted),
            Command::RemoveAdmin(admin) => self.remove_admin(*admin),
            Command::MoveNode(moved) => self.move_node(*moved),
            Command::RotateToken { token, hash } => self.rotate_token(*token, *hash),
        }
    }

    fn keep_answer(&mut self, request: RequestId, result: &Result<Outcome, Rejection>) {
        let RequestId { node, run, seq } = request;
        if self.state.sessions.get(&node).is_some_and(|session| session.run != run) {
            self.drop_session(node);
        }
        let answer = self.state.compact_answer(result);
        self.change(Change::Answer(node, seq), |state| {
            let new = || Session { run, answers: Default::default() };
            state.sessions.entry(node).or_insert_with(new).answers.insert(seq, answer);
        });
        let oldest = self.state.sessions.get(&node).filter(|session| session.answers.len() > Session::MAX_ANSWERS);
        if let Some(&oldest) = oldest.and_then(|session| session.answers.keys().next()) {
            self.change(Change::Answer(node, oldest), |state| {
                state.sessions.get_mut(&node).map(|session| session.answers.remove(&oldest))
            });
        }
        let strangers = || self.state.sessions.keys().filter(|node| !self.state.nodes.contains_key(node));
        if strangers().count() > Session::MAX_STRANGERS
            && let Some(oldest) = strangers().find(|stranger| **stranger != node).copied()
        {
            self.drop_session(oldest);
        }
    }

    fn drop_session(&mut self, node: NodeId) {
        let answers = self.state.sessions.get(&node).into_iter().flat_map(|session| session.answers.keys());
        self.changes.extend(answers.map(|seq| Change::Answer(node, *seq)));
        self.make(|state| state.sessions.remove(&node));
    }

    /// Checks the name of a network or a container. The names that engines allow are valid from feature level
    /// [`AS_WRITTEN`] on.
    fn check_name(&self, what: &str, name: &str, max: usize) -> Result<(), Rejection> {
        if self.state.has_level(AS_WRITTEN) { name::check_of_engine(what, name) } else { name::check(what, name, max) }
    }

    /// Checks the labels of a network.
    fn check_labels(&self, what: &str, labels: &Labels) -> Result<(), Rejection> {
        if self.state.has_level(AS_WRITTEN) {
            name::check_labels_of_engine(what, labels)
        } else {
            name::check_labels(what, labels)
        }
    }

    fn node(&self, id: NodeId) -> Result<&Node, Rejection> {
        let missing =
            || Rejection::new(Reason::NodeNotFound, format!("there is no node {id}"), "see `pontoon node ls`");
        self.state.nodes.get(&id).ok_or_else(missing)
    }

    /// Returns a node that can run containers.
    fn working_node(&self, id: NodeId) -> Result<&Node, Rejection> {
        let node = self.node(id)?;
        if !node.voter_only {
            return Ok(node);
        }
        Err(Rejection::new(
            Reason::NodeVoterOnly,
            format!("node {} only votes: no network reaches it, and it has no containers", node.name),
            "use another host; or take this one out with `pontoon leave`, and let it join without --voter-only",
        ))
    }

    fn network(&self, id: NetworkId) -> Result<&Network, Rejection> {
        let hint = "see `pontoon network ls`";
        let missing = || Rejection::new(Reason::NetworkNotFound, format!("there is no network {id}"), hint);
        self.state.networks.get(&id).ok_or_else(missing)
    }

    fn endpoint(&self, id: EndpointId) -> Result<&Endpoint, Rejection> {
        let hint = "see `pontoon network inspect`";
        let missing = || Rejection::new(Reason::EndpointNotFound, format!("there is no endpoint {id}"), hint);
        self.state.endpoints.get(&id).ok_or_else(missing)
    }

    fn put_cluster(&mut self, cluster: Cluster) {
        self.change(Change::Cluster, |state| state.cluster = Some(cluster));
    }

    fn put_sealed_key(&mut self, sealed_key: &[u8]) {
        self.change(Change::SealedKey, |state| state.sealed_key = sealed_key.to_vec());
    }

    fn put_node(&mut self, node: Node) {
        self.change(Change::Node(node.id), |state| state.nodes.insert(node.id, node));
    }

    fn put_network(&mut self, network: Network) {
        self.change(Change::Network(network.id), |state| state.networks.insert(network.id, network));
    }

    fn put_claim(&mut self, claim: Claim) {
        self.change(Change::Claim(claim.cidr), |state| state.claims.insert(claim.cidr, claim));
    }

    fn drop_claims(&mut self, ended: impl Fn(&Claim) -> bool) {
        let gone = self.state.claims.values().filter(|claim| ended(claim)).map(|claim| claim.cidr);
        for cidr in gone.collect::<Vec<_>>() {
            self.change(Change::Claim(cidr), |state| state.claims.remove(&cidr));
        }
    }

    fn put_engine_network(&mut self, known: EngineNetwork) {
        let key = (known.network, known.node);
        self.change(Change::EngineNetwork(key.0, key.1), |state| state.engine_networks.insert(key, known));
    }

    fn drop_engine_networks(&mut self, gone: impl Fn(&EngineNetwork) -> bool) {
        let keys = self.state.engine_networks.values().filter(|known| gone(known)).map(|k| (k.network, k.node));
        for key in keys.collect::<Vec<_>>() {
            self.change(Change::EngineNetwork(key.0, key.1), |state| state.engine_networks.remove(&key));
        }
    }

    fn put_token(&mut self, token: Token) {
        self.change(Change::Token(token.id()), |state| state.tokens.insert(token.id(), token));
    }

    fn put_endpoint(&mut self, endpoint: Endpoint) {
        self.change(Change::Endpoint(endpoint.id), |state| {
            if let Some(old) = state.endpoints.get(&endpoint.id) {
                state.index.remove_endpoint(old);
            }
            state.index.add_endpoint(&endpoint);
            state.endpoints.insert(endpoint.id, endpoint);
        });
    }

    fn drop_endpoint(&mut self, endpoint: &Endpoint) {
        self.change(Change::Endpoint(endpoint.id), |state| {
            state.index.remove_endpoint(endpoint);
            state.endpoints.remove(&endpoint.id);
        });
    }

    fn put_lease(&mut self, lease: Lease) {
        let key = (lease.network, lease.address);
        self.change(Change::Lease(key.0, key.1), |state| {
            if let Some(old) = state.leases.get(&key) {
                state.index.remove_lease(old);
            }
            state.index.add_lease(&lease, state.clock);
            state.leases.insert(key, lease);
        });
    }

    fn drop_lease(&mut self, network: NetworkId, address: IpAddr) {
        let key = (network, address);
        if self.state.leases.contains_key(&key) {
            self.change(Change::Lease(network, address), |state| {
                if let Some(old) = state.leases.remove(&key) {
                    state.index.remove_lease(&old);
                }
            });
        }
    }
}

/// Returns the first items of a list, and the number of remaining items.
fn list(items: impl Iterator<Item = String>) -> String {
    const MAX_LISTED: usize = 10;
    let mut items: Vec<String> = items.collect();
    let more = items.len().saturating_sub(MAX_LISTED);
    items.truncate(MAX_LISTED);
    let text = items.join(", ");
    if more > 0 { format!("{text} and {more} more") } else { text }
}
