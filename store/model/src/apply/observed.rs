//! Replication to observers: observers receive objects instead of commands.

use std::collections::BTreeSet;

use crate::admin::{Admin, Audited};
use crate::log_index::LogIndex;
use crate::object::{Claim, Cluster, Endpoint, EngineNetwork, Lease, Network, Node, Token};
use crate::state::State;
use crate::time::Timestamp;

use super::{Change, Changing};

/// An object of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// The cluster's settings.
    Cluster(Cluster),
    /// A node.
    Node(Node),
    /// A network.
    Network(Network),
    /// An endpoint.
    Endpoint(Endpoint),
    /// A lease.
    Lease(Lease),
    /// A claimed subnet.
    Claim(Claim),
    /// A network in a node's engine.
    EngineNetwork(EngineNetwork),
    /// A token.
    Token(Token),
    /// An admin.
    Admin(Admin),
    /// An entry of the audit log.
    Audited(Audited),
}

impl State {
    /// Applies the changes of the log up to `index`, and advances the clock to `time`. Returns the keys of the changed
    /// objects.
    pub fn observe(
        &mut self,
        index: LogIndex,
        time: Timestamp,
        put: Vec<Observed>,
        deleted: impl IntoIterator<Item = Change>,
    ) -> BTreeSet<Change> {
        self.pass(index, time);
        let mut change = Changing::of(self, index);
        deleted.into_iter().for_each(|key| change.delete(key));
        for object in put {
            match object {
                Observed::Cluster(cluster) => change.put_cluster(cluster),
                Observed::Node(node) => change.put_node(node),
                Observed::Network(network) => change.put_network(network),
                Observed::Endpoint(endpoint) => change.put_endpoint(endpoint),
                Observed::Lease(lease) => change.put_lease(lease),
                Observed::Claim(claim) => change.put_claim(claim),
                Observed::EngineNetwork(known) => change.put_engine_network(known),
                Observed::Token(token) => change.put_token(token),
                Observed::Admin(admin) => change.put_admin(admin),
                Observed::Audited(audited) => change.put_audited(audited),
            }
        }
        change.changes
    }

    /// Advances the index and the clock without changes.
    pub fn pass(&mut self, index: LogIndex, time: Timestamp) {
        self.applied_index = index;
        self.clock = self.clock.max(time);
        self.index.expire(self.clock);
    }
}

impl Changing<'_> {
    fn delete(&mut self, key: Change) {
        match key {
            Change::Cluster => self.change(key, |state| state.cluster = None),
            Change::Node(id) => self.change(key, |state| state.nodes.remove(&id)),
            Change::Network(id) => self.change(key, |state| state.networks.remove(&id)),
            Change::Endpoint(id) => match self.state.endpoints.get(&id).cloned() {
                Some(endpoint) => self.drop_endpoint(&endpoint),
                None => self.change(key, |_| {}),
            },
            Change::Lease(network, address) => {
                self.change(key, |_| {});
                self.drop_lease(network, address);
            }
            Change::Claim(cidr) => self.change(key, |state| state.claims.remove(&cidr)),
            Change::EngineNetwork(network, node) => {
                self.change(key, |state| state.engine_networks.remove(&(network, node)));
            }
            Change::Token(id) => self.change(key, |state| state.tokens.remove(&id)),
            Change::Admin(id) => self.change(key, |state| state.admins.remove(&id)),
            Change::Audited(index) => self.change(key, |state| state.audit.remove(&index)),
            // Observers receive neither the sealed key nor kept answers.
            Change::SealedKey | Change::Answer(..) => self.change(key, |_| {}),
        }
    }
}
