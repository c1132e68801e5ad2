//! Blocks: unused addresses that only one node may give to its containers (docs/decisions/ownership.md).

mod share;

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_proto::{ShellCommand, v1};

use crate::apply::Changing;
use crate::audit;
use crate::codec::field::message;
use crate::command::{Action, CreateEndpoint, HoldAddress, Outcome, ReleaseAddress, RemoveNetwork};
use crate::id::{NetworkId, NodeId};
use crate::index::Index;
use crate::kind::{Interest, Kind};
use crate::level::{BLOCKS, DECLARATIONS, OWNERS};
use crate::object::{Endpoint, Labels, Network, Node, NodeState};
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};
use crate::takeover::Takeover;
use crate::time::Timestamp;

/// Unused addresses of a network that only one node may give to its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Number of the node's reports on this network. An empty block stays, so that no number comes twice.
    pub reports: u64,
    /// Addresses. Containers that the node has not reported yet can have some of them.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses that the node is asked to return.
    pub recalled: BTreeSet<IpAddr>,
    /// The network, if it was removed while the node was silent. Its subnets and its VNI wait for the node.
    pub removed: Option<Network>,
    /// The latest takeover of each address that the node has taken, lost or reported.
    pub takeovers: Vec<Takeover>,
    /// True while only `pontoon attach` has used the block, which then gets no addresses ahead.
    pub without_engine: bool,
}

message!(Block = v1::Block, "block" { network, node, reports, addresses, recalled, removed, takeovers, without_engine });

impl Block {
    fn empty(network: NetworkId, node: NodeId) -> Self {
        Self {
            network,
            node,
            reports: 0,
            addresses: BTreeSet::new(),
            recalled: BTreeSet::new(),
            removed: None,
            takeovers: Vec::new(),
            without_engine: false,
        }
    }
}

impl Kind for Block {
    type Key = (NetworkId, NodeId);

    fn key(&self) -> Self::Key {
        (self.network, self.node)
    }

    fn concerns((network, node): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        node == interest.node || interest.networks.contains(&network)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }

    fn index(&self, index: &mut Index, _: Timestamp) {
        index.add_block(self);
    }

    fn unindex(&self, index: &mut Index) {
        index.remove_block(self);
    }
}

impl State {
    /// Returns a copy of a node's block, or an empty block.
    pub fn block(&self, network: NetworkId, node: NodeId) -> Block {
        self.blocks.get(&(network, node)).cloned().unwrap_or_else(|| Block::empty(network, node))
    }

    /// Returns the blocks of a network, sorted by node.
    pub fn blocks_of(&self, network: NetworkId) -> impl Iterator<Item = &Block> {
        self.blocks.range((network, NodeId(0))..=(network, NodeId(u64::MAX))).map(|(_, block)| block)
    }

    /// Returns the nodes that can start a new container on a network without a majority.
    pub fn block_holders(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        self.blocks_of(network).filter(|block| !block.addresses.is_empty()).map(|block| block.node)
    }

    /// Returns the block that has an address.
    pub fn block_with(&self, network: NetworkId, address: IpAddr) -> Option<&Block> {
        self.blocks_of(network).find(|block| block.addresses.contains(&address))
    }

    /// Returns the addresses that containers of a node have, or may have got since its last report.
    pub fn addresses_of(&self, node: NodeId) -> Vec<(NetworkId, IpAddr)> {
        let mut found = Vec::new();
        for endpoint in self.containers_of_node(node) {
            found.extend(endpoint.addresses.iter().map(|address| (endpoint.network, *address)));
        }
        for block in self.blocks.values().filter(|block| block.node == node) {
            found.extend(block.addresses.iter().map(|address| (block.network, *address)));
        }
        found
    }

    /// Returns the addresses that are reserved for a container's name.
    pub fn reserved_for(&self, network: NetworkId, name: &str) -> impl Iterator<Item = IpAddr> {
        self.index.reserved(network, name)
    }

    /// Returns the networks of the cluster, and the removed networks that a host may still use.
    pub(crate) fn networks_on_hosts(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().chain(self.blocks.values().filter_map(|block| block.removed.as_ref()))
    }
}

/// Arguments of [`crate::command::Command::GrantAddress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantAddress {
    /// The request of the node's engine.
    pub request: HoldAddress,
}

message!(GrantAddress = v1::GrantAddress, "grant_address" { request });

impl Action for GrantAddress {
    fn feature_level(&self) -> u32 {
        BLOCKS
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let HoldAddress { network, node, address, .. } = self.request;
        self.request.check(change)?;

        let mut block = change.state.block(network, node);
        if address.is_some_and(|address| block.addresses.contains(&address)) {
            return Ok(Outcome::Done);
        }

        // The node can have got the address for this container just before the feature level rose.
        let address = self.request.choose(change)?;
        if let Some(held) = change.state.leases.get(&(network, address)).filter(|lease| lease.held_for().is_some()) {
            ReleaseAddress { network, address, epoch: held.epoch }.apply(change)?;
        }

        block.addresses.insert(address);
        change.put(block);
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::GrantEndpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEndpoint {
    /// The request of `pontoon attach`.
    pub request: CreateEndpoint,
}

message!(GrantEndpoint = v1::GrantEndpoint, "grant_endpoint" { request });

impl Action for GrantEndpoint {
    fn feature_level(&self) -> u32 {
        OWNERS
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        self.request.audit(outcome)
    }

    /// Returns the endpoint for the node's table. The state gets the endpoint with the node's next report.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let CreateEndpoint { network, node, .. } = self.request;
        let endpoint = Endpoint { stored_owner: Some(self.request.owner()), ..change.new_endpoint(&self.request)? };

        let known = change.state.blocks.get(&(network, node)).cloned();
        let mut block = known.unwrap_or_else(|| Block { without_engine: true, ..Block::empty(network, node) });
        block.addresses.extend(&endpoint.addresses);
        change.put(block);
        Ok(Outcome::Endpoint(endpoint))
    }
}

/// Arguments of [`crate::command::Command::RecallAddress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecallAddress {
    /// Network.
    pub network: NetworkId,
    /// Address.
    pub address: IpAddr,
}

message!(RecallAddress = v1::RecallAddress, "recall_address" { network, address });

impl Action for RecallAddress {
    fn feature_level(&self) -> u32 {
        BLOCKS
    }

    /// Only marks the address: its node may have given the address to a container.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network, address } = *self;
        let Some(mut block) = change.state.block_with(network, address).cloned() else {
            let message = format!("no node keeps {address} of network {network} for its next container");
            return Err(Rejection::new(Reason::EndpointNotFound, message, "see `pontoon lease inspect`"));
        };

        block.recalled.insert(address);
        change.put(block);
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::RetireNetwork`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetireNetwork {
    /// Network.
    pub network: NetworkId,
    /// Nodes with a block that may use the network unseen. The network's subnets and its VNI wait for these nodes.
    pub silent: BTreeSet<NodeId>,
}

message!(RetireNetwork = v1::RetireNetwork { network, silent });

impl Action for RetireNetwork {
    fn feature_level(&self) -> u32 {
        BLOCKS
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("removed", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?.clone();
        let removed = Network { labels: Labels::new(), written: None, switch: None, ..network };

        // The removal of the network also removes its blocks, so the holders are read first.
        let holders: BTreeSet<NodeId> = change.state.block_holders(self.network).collect();
        let outcome = RemoveNetwork { network: self.network }.apply(change)?;

        for &node in holders.intersection(&self.silent) {
            change.put(Block { removed: Some(removed.clone()), ..Block::empty(self.network, node) });
        }
        Ok(outcome)
    }
}

impl Changing<'_> {
    /// Gives a block of an engine's new network to each ready host with an engine, in a small cluster. A host that knows
    /// the name creates no draft, so it needs addresses even if the majority is lost before its first report.
    pub(crate) fn give_first_blocks(&mut self, network: &Network) {
        if !self.state.has_level(DECLARATIONS) || !self.state.is_small() {
            return;
        }

        let is_due = |node: &&Node| {
            node.state == NodeState::Ready
                && node.engine.is_some()
                && self.state.check_usable(network.id, node.id).is_ok()
                && !self.state.blocks.contains_key(&(network.id, node.id))
        };
        for node in Vec::from_iter(self.state.nodes.values().filter(is_due).map(|node| node.id)) {
            // Only a node with a block gets a share.
            let empty = Block::empty(network.id, node);
            self.put(empty.clone());
            self.put(Block { addresses: self.state.refill(network, node).into_iter().collect(), ..empty });
        }
    }

    pub(crate) fn drop_blocks_of_node(&mut self, node: NodeId) {
        self.delete_all(|state| {
            state.index.blocks_of_node(node).map(|network| ObjectKey::Block(network, node)).collect()
        });
    }

    /// Refuses `what`, a subnet or a VNI, if `is_user` is true for a removed network that waits for a node.
    pub(crate) fn check_not_waiting(
        &self,
        reason: Reason,
        what: &str,
        is_user: impl Fn(&Network) -> bool,
    ) -> Result<(), Rejection> {
        let mut waiting = self.state.blocks.values().filter_map(|block| Some((block.node, block.removed.as_ref()?)));
        let Some((node, removed)) = waiting.find(|(_, removed)| is_user(removed)) else { return Ok(()) };

        let node = &self.node(node)?.name;
        let message = format!("{what} waits for node {node}, which may still use the removed network {}", removed.name);
        let remove = ShellCommand::new("pontoon node rm").arg(node).words("--force");
        let hint = format!("use another one, or start pontoond on {node}; if the host is lost for good, run {remove}");
        Err(Rejection::new(reason, message, hint))
    }
}

#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod tests;
