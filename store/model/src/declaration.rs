//! Declarations: the networks, services and host links that a node has created without the log
//! (docs/decisions/networks.md). The node's view and the log take a declaration with the same code.

use std::borrow::Cow;
use std::net::IpAddr;

use pontoon_proto::v1;

use crate::apply::Changing;
use crate::audit::{self, Origin};
use crate::codec::CodecError;
use crate::codec::field::{field, message};
use crate::command::{CreateNetwork, Outcome};
use crate::host_link::HostLink;
use crate::id::{Epoch, NetworkId, NodeId};
use crate::name;
use crate::object::{Endpoint, EngineSpec, Network};
use crate::rejection::{Reason, Rejection};
use crate::service::{MAX_SERVICES, VirtualService};
use crate::state::State;

/// Objects of one network that a node has created without the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declaration {
    /// The network itself, if it is new.
    pub network: Option<DraftNetwork>,
    /// Services of labels, with addresses from the node's block. Their ports follow from the labels.
    pub services: Vec<VirtualService>,
    /// The node's host link, if it is new or has other ports.
    pub link: Option<DraftLink>,
}

/// A network that only its creator has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DraftNetwork {
    /// Settings, with subnets and a VNI from the node's reserve. The cluster's latest rules decide the unset ones.
    pub request: CreateNetwork,
    /// Settings as the user wrote them.
    pub written: EngineSpec,
}

/// A host link that the log lacks, or has with other ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DraftLink {
    /// The link. It gets another number if its number is taken.
    pub link: HostLink,
    /// The link's endpoint. A new one has addresses from the node's block.
    pub endpoint: Endpoint,
}

message!(Declaration = v1::Declaration, "declaration" { network, services, link });
message!(DraftNetwork = v1::DraftNetwork, "draft_network" { request, written });
message!(DraftLink = v1::DraftLink, "draft_link" { link, endpoint });
field!(Box<Declaration> as v1::Declaration, CodecError, |boxed| boxed.as_ref().into(), |wire| {
    wire.try_into().map(Box::new)
});

impl Declaration {
    /// Returns whether the declaration has no object.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a node can have made this declaration on a network.
    pub(crate) fn is_of(&self, network: NetworkId, node: NodeId) -> bool {
        let is_own_network = |draft: &DraftNetwork| draft.request.engine.iter().any(|engine| engine.node == node);
        let is_own_service = |service: &VirtualService| {
            service.network == network
                && service.published.is_empty()
                && service.former_addresses.is_empty()
                && VirtualService::check_name(&service.name).is_ok()
        };
        let is_own_link = |DraftLink { link, endpoint }: &DraftLink| {
            (link.network, link.node, link.endpoint) == (network, node, endpoint.id)
                && (endpoint.network, endpoint.node) == (network, node)
                && endpoint.is_host()
        };

        self.network.iter().all(is_own_network)
            && self.services.iter().all(is_own_service)
            && self.link.iter().all(is_own_link)
    }
}

impl State {
    /// Checks a draft, apart from another network with its name.
    ///
    /// # Errors
    ///
    /// The log would refuse a setting, or has given a subnet or the VNI to another network.
    pub fn check_draft(&self, draft: &DraftNetwork) -> Result<(), Rejection> {
        Changing::trial(self).drafted(NetworkId(0), draft).map(drop)
    }

    /// Returns the parts of a node's declaration that this state lacks, and can still get.
    pub fn awaited(&self, network: NetworkId, node: NodeId, declaration: &Declaration) -> Declaration {
        if !self.networks.contains_key(&network) {
            let is_valid = declaration.network.as_ref().is_some_and(|draft| self.check_draft(draft).is_ok());
            return if is_valid { declaration.clone() } else { Declaration::default() };
        }

        let services = declaration.services.iter().filter(|service| self.awaits_service(node, service));
        let link = declaration.link.clone().filter(|link| self.awaits_link(link));
        Declaration { network: None, services: services.cloned().collect(), link }
    }

    /// Returns a state with a node's declaration, without the audit log.
    pub fn with_declaration<'a>(
        state: Cow<'a, Self>,
        network: NetworkId,
        node: NodeId,
        declaration: &Declaration,
    ) -> Cow<'a, Self> {
        if declaration.is_empty() {
            return state;
        }

        let mut copy = state.without_audit();
        Changing::of(&mut copy, state.applied_index).lay_declaration_over(network, node, declaration);
        Cow::Owned(copy)
    }

    fn awaits_service(&self, node: NodeId, service: &VirtualService) -> bool {
        let has_room = self.services_of(service.network).count() < MAX_SERVICES;

        has_room
            && !self.services.contains_key(&(service.network, service.id))
            && self.are_in_block(service.network, node, &service.addresses)
    }

    fn awaits_link(&self, DraftLink { link, endpoint }: &DraftLink) -> bool {
        if let Some(known) = self.host_links.get(&(link.network, link.node)) {
            return known.open != link.open || known.taken != link.taken;
        }

        self.are_in_block(link.network, link.node, &endpoint.addresses)
            && !self.endpoints.contains_key(&endpoint.id)
            && self.endpoint_with_mac(link.network, endpoint.mac).is_none()
            && self.endpoint_named(link.network, link.node, &endpoint.name).is_none()
            && self.number_for(link).is_some()
    }

    /// Returns the number of a new link. Open connections depend on the number, so the link keeps it if possible.
    fn number_for(&self, link: &HostLink) -> Option<u16> {
        self.free_link_number([link.number].into_iter().chain(1..=u16::MAX))
    }

    /// Returns whether these are one address from each subnet, and all are in a node's block.
    fn are_in_block(&self, network: NetworkId, node: NodeId, addresses: &[IpAddr]) -> bool {
        let Some(block) = self.blocks.get(&(network, node)) else { return false };
        let Some(Network { subnets, .. }) = self.networks.get(&network) else { return false };

        subnets.len() == addresses.len()
            && subnets.iter().zip(addresses).all(|(subnet, address)| subnet.cidr.contains(address))
            && addresses.iter().all(|address| block.addresses.contains(address))
    }
}

impl Changing<'_> {
    /// Takes a declaration into the log. Of two networks with one name, the first stays.
    pub(crate) fn declare(&mut self, id: NetworkId, node: NodeId, declaration: &Declaration) -> Result<(), Rejection> {
        if let Some(draft) = declaration.network.as_ref().filter(|_| !self.state.networks.contains_key(&id)) {
            draft.request.check_name_free(self)?;
            let network = self.drafted(id, draft)?;

            if let Some(text) = audit::describe("created", &Outcome::Network(network.clone())) {
                self.add_to_audit(node, Origin::engine(), text);
            }
            self.put_draft(node, draft, network.clone());
            self.give_first_blocks(&network);
        } else {
            self.network(id)?;
        }

        self.put_services_and_link(node, declaration);
        Ok(())
    }

    /// Adds a declaration to a view. A draft stays beside a network with its name, until its containers can move there.
    pub(crate) fn lay_declaration_over(&mut self, id: NetworkId, node: NodeId, declaration: &Declaration) {
        if let Some(draft) = declaration.network.as_ref().filter(|_| !self.state.networks.contains_key(&id))
            && let Ok(network) = self.drafted(id, draft)
        {
            self.put_draft(node, draft, Network { draft: true, ..network });
        }

        self.put_services_and_link(node, declaration);
    }

    /// Checks a draft, and returns its network.
    fn drafted(&self, id: NetworkId, DraftNetwork { request, written }: &DraftNetwork) -> Result<Network, Rejection> {
        self.check_name("network", &request.name, name::MAX_NAME)?;
        name::check_written(&format!("network {}", request.name), written)?;

        if let Some(known) = self.made_already(request)?.filter(|known| !known.provisional) {
            let message = format!("the engine's network {} is network {} already", request.name, known.id);
            return Err(Rejection::new(Reason::NetworkNameTaken, message, "see `pontoon network ls`"));
        }

        Ok(Network { provisional: false, written: Some(written.clone()), ..request.network(self, id)? })
    }

    /// Writes a new network with the block of its creator.
    fn put_draft(&mut self, node: NodeId, draft: &DraftNetwork, network: Network) {
        draft.request.put(self, network.clone());

        let mut block = self.state.block(network.id, node);
        block.addresses = self.state.first_block(&network);
        self.put(block);
    }

    /// Writes the objects that fit the state. The leader creates the others from the labels, as it does with a majority.
    fn put_services_and_link(&mut self, node: NodeId, declaration: &Declaration) {
        for service in &declaration.services {
            if self.state.awaits_service(node, service) {
                self.put_draft_service(node, service);
            }
        }

        if let Some(link) = declaration.link.as_ref().filter(|link| self.state.awaits_link(link)) {
            self.put_draft_link(link);
        }
    }

    fn put_draft_service(&mut self, node: NodeId, draft: &VirtualService) {
        self.take_from_block(draft.network, node, &draft.addresses);
        for &address in &draft.addresses {
            self.keep_for(&VirtualService::holder(&draft.name), draft.network, address);
        }

        // The clients of this node may have resolved the name only once.
        match self.state.service_named(draft.network, &draft.name).cloned() {
            Some(mut first) => {
                first.former_addresses.extend(&draft.addresses);
                self.put(first);
            }
            None => self.put(VirtualService { created: self.now, ..draft.clone() }),
        }
    }

    fn put_draft_link(&mut self, DraftLink { link, endpoint }: &DraftLink) {
        if let Some(known) = self.state.host_links.get(&(link.network, link.node)).cloned() {
            return self.put(HostLink { open: link.open.clone(), taken: link.taken.clone(), ..known });
        }
        let Some(number) = self.state.number_for(link) else { return };

        let endpoint = Endpoint { created: self.now, epoch: Epoch::at(self.entry_index), ..endpoint.clone() };
        self.take_from_block(link.network, link.node, &endpoint.addresses);
        for &address in &endpoint.addresses {
            self.take_lease(&endpoint, address);
        }

        self.put(endpoint);
        self.put(HostLink { number, exposure: None, ..link.clone() });
    }

    fn take_from_block(&mut self, network: NetworkId, node: NodeId, addresses: &[IpAddr]) {
        let mut block = self.state.block(network, node);
        block.addresses.retain(|address| !addresses.contains(address));
        block.recalled.retain(|address| !addresses.contains(address));
        self.put(block);
    }
}

#[cfg(test)]
mod tests;
