//! Objects that the cluster's state requires in this node's kernel.
//!
//! Each object belongs to one scope: the host, a network, or an endpoint. [`Inputs`] holds what the objects of each scope
//! depend on. The inputs are cheap to derive and to compare, so a pass derives only the objects of changed scopes.

mod endpoint;
mod host;
mod naming;
mod network;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::id::{EndpointId, Mac, NetworkId, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Endpoint, Network, Sandbox};
use pontoon_model::state::State;

use self::endpoint::EndpointInputs;
pub use self::naming::{Names, bridge_name, bridge_named, vxlan_name, vxlan_named};
use self::select::Selection;
pub use self::select::{Change, Plan};
use crate::nft::Elements;
use crate::object::{Address, Firewall, Key, Object, OurNamespace, Place, SubnetRoute};
use crate::observed::HostFacts;
use crate::scope::Extent;
use crate::{egress, fast_path, refusals, wireguard};

/// Minimum MTU of an interface with IPv6 (IPV6_MIN_MTU).
const MIN_MTU_V6: u32 = 1280;

/// Objects that this node's kernel should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Desired {
    /// Index of the state from which the objects were derived.
    pub index: LogIndex,
    /// Objects.
    pub objects: BTreeMap<Key, Object>,
    /// The endpoints in each sandbox.
    pub sandboxes: BTreeMap<Sandbox, Vec<EndpointId>>,
    /// Notes for the administrator.
    pub notes: Vec<String>,
    /// Part of the kernel that the objects describe.
    pub extent: Extent,
}

impl Desired {
    /// Adds an object.
    pub fn insert(&mut self, object: Object) {
        self.objects.insert(object.key(), object);
    }

    /// Adds the objects of a scope. Elements of a table that is not desired are omitted.
    fn add(&mut self, part: Part) {
        part.objects.into_iter().for_each(|object| self.insert(object));
        for (key, elements) in part.elements {
            if let Some(Object::Table(table)) = self.objects.get_mut(&key) {
                table.elements.extend(elements);
            }
        }
    }

    /// Removes the overlay interfaces of `endpoints`, with the addresses and routes of the interfaces. The egress
    /// interfaces stay, because another endpoint of the sandbox may take over the egress interface.
    pub fn without_interfaces_of(mut self, endpoints: &BTreeSet<EndpointId>) -> Self {
        for endpoint in endpoints {
            let Some(Object::Veth(veth)) = self.objects.remove(&Key::Veth(false, *endpoint)) else { continue };
            let ifname = veth.peer.map(|peer| peer.ifname);
            let on_it = |of: Option<EndpointId>, name: &String| of == Some(*endpoint) && Some(name) == ifname.as_ref();
            self.objects.retain(|_, object| match object {
                Object::Address(address) => !on_it(address.endpoint, &address.ifname),
                Object::SubnetRoute(route) => !on_it(route.endpoint, &route.ifname),
                _ => object.fast_port() != Some(&veth.port.name),
            });
        }
        self
    }

    /// Returns the interfaces that wait for an engine, with their MACs.
    pub fn offers(&self) -> impl Iterator<Item = (EndpointId, Mac)> {
        self.objects.values().filter_map(|object| match object {
            Object::Veth(veth) => Some((veth.endpoint, veth.offer.as_ref()?.mac)),
            _ => None,
        })
    }

    /// Returns the firewall table, if desired.
    pub fn firewall(&self) -> Option<&Firewall> {
        match self.objects.get(&Key::Firewall) {
            Some(Object::Firewall(firewall)) => Some(firewall),
            _ => None,
        }
    }
}

/// Objects of one scope, with its elements in shared tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Part {
    objects: Vec<Object>,
    elements: BTreeMap<Key, Elements>,
    notes: Vec<String>,
}

impl Part {
    fn insert(&mut self, object: Object) {
        self.objects.push(object);
    }

    /// Returns the elements of this scope in a table.
    fn table(&mut self, table: Key) -> &mut Elements {
        self.elements.entry(table).or_default()
    }

    /// Adds an address of an interface with this MTU, and the route to the subnet of the address.
    fn add_address(&mut self, (place, ifname): (Place, &str), address: IpNet, endpoint: Option<EndpointId>, mtu: u32) {
        // The kernel switches IPv6 off on an interface with a smaller MTU.
        if address.addr().is_ipv6() && mtu < MIN_MTU_V6 {
            return self.notes.push(format!(
                "{ifname} {place} cannot have {address}: IPv6 needs an MTU of {MIN_MTU_V6} or more, but this interface \
                 has {mtu}: raise the MTU of the underlay"
            ));
        }
        let ifname = ifname.to_owned();
        if address.prefix_len() != 32 || address.addr().is_ipv6() {
            let (subnet, source) = (address.trunc(), Some(address.addr()).filter(IpAddr::is_ipv4));
            let route = SubnetRoute { place: place.clone(), ifname: ifname.clone(), subnet, source, endpoint };
            self.insert(Object::SubnetRoute(route));
        }
        let broadcast = if let IpNet::V4(address) = address { Some(address.broadcast()) } else { None };
        self.insert(Object::Address(Address { place, ifname, address, broadcast, endpoint }));
    }
}

/// Everything that the objects of a node depend on, by scope.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    names: Names,
    /// Objects of the host.
    host: Desired,
    networks: BTreeMap<Vni, Part>,
    /// Endpoints of all nodes on the networks of this node.
    endpoints: BTreeMap<EndpointId, EndpointInputs>,
    /// Endpoints that lose their interfaces although the state still contains them.
    ending: BTreeSet<EndpointId>,
}

impl Inputs {
    /// Derives the inputs of node `me`. A node that is missing in the state keeps only its empty namespace. A node that
    /// only votes has no objects.
    pub fn of(state: &State, me: NodeId, names: &Names, facts: &HostFacts) -> Self {
        let host = Desired { index: state.applied_index, ..Desired::default() };
        let mut inputs = Self { names: names.clone(), host, ..Self::default() };
        if state.nodes.get(&me).is_some_and(|node| node.voter_only) {
            return inputs;
        }
        inputs.host.insert(Object::Namespace(OurNamespace::DESIRED));
        let (Some(node), Some(cluster)) = (state.nodes.get(&me), &state.cluster) else { return inputs };
        let local: Vec<&Network> = local_networks(state, me).collect();
        let site = Site { state, cluster, node, names, facts, local, fast: fast_path::is_possible(state, facts) };
        let egress = egress::interfaces(state, node, facts);
        wireguard::add(&mut inputs.host, state, cluster, node);
        let mut part = host::objects(&site, &egress);
        inputs.networks = network::objects(&site);
        inputs.endpoints = endpoint::inputs(&site, egress, &mut part.notes);
        inputs.host.notes = inputs.networks.values().flat_map(|part| &part.notes).chain(&part.notes).cloned().collect();
        inputs.host.add(part);
        inputs
    }

    /// Takes the overlay interfaces from these endpoints.
    #[must_use]
    pub fn without_interfaces_of(self, ending: &BTreeSet<EndpointId>) -> Self {
        Self { ending: ending.clone(), ..self }
    }

    /// Returns the index of the state from which the inputs were derived.
    pub fn index(&self) -> LogIndex {
        self.host.index
    }

    /// Returns the interfaces that wait for an engine, with their MACs.
    pub fn offers(&self) -> impl Iterator<Item = (EndpointId, Mac)> {
        let offered = self.endpoints.values().filter(|of| of.is_offered() && !self.ending.contains(&of.id));
        offered.map(|endpoint| (endpoint.id, endpoint.mac))
    }

    /// Returns the endpoints that have a sandbox on this host.
    pub(crate) fn placed(&self) -> Vec<EndpointId> {
        self.endpoints.values().filter(|endpoint| endpoint.sandbox().is_some()).map(|endpoint| endpoint.id).collect()
    }

    /// Derives the objects of the host and of the selected scopes. The result has no extent.
    fn objects(&self, selection: &Selection) -> Desired {
        let mut desired = self.host.clone();
        selection.networks.iter().filter_map(|vni| self.networks.get(vni)).for_each(|part| desired.add(part.clone()));
        for endpoint in selection.endpoints.iter().filter_map(|id| self.endpoints.get(id)) {
            let mut part = endpoint.objects(&self.names);
            desired.notes.append(&mut part.notes);
            desired.add(part);
            if let Some(sandbox) = endpoint.sandbox() {
                desired.sandboxes.entry(sandbox.clone()).or_default().push(endpoint.id);
            }
        }
        desired.without_interfaces_of(&self.ending)
    }
}

/// Facts from which the inputs are derived.
struct Site<'a> {
    state: &'a State,
    cluster: &'a pontoon_model::object::Cluster,
    node: &'a pontoon_model::object::Node,
    names: &'a Names,
    facts: &'a HostFacts,
    /// Networks on which this node has an interface of a container.
    local: Vec<&'a Network>,
    /// True if the networks take the fast path.
    fast: bool,
}

/// Derives all objects for the kernel of node `me`.
pub fn desired(state: &State, me: NodeId, names: &Names, facts: &HostFacts) -> Desired {
    let inputs = Inputs::of(state, me, names, facts);
    inputs.objects(&inputs.everything())
}

/// Returns the endpoints of a node that have an interface: running containers, and the next spare on each of their
/// networks.
pub(super) fn with_interface(state: &State, node: NodeId) -> impl Iterator<Item = &Endpoint> {
    let next = local_networks(state, node).filter_map(move |network| state.spares(network.id, node).next());
    let next = next.filter(move |spare| refusals::has_port(state, spare.network, node));
    state.endpoints_of_node(node).filter(|endpoint| endpoint.is_up()).chain(next)
}

/// Returns the networks on which a node has an interface of a container.
pub(super) fn local_networks(state: &State, node: NodeId) -> impl Iterator<Item = &Network> {
    let endpoints = state.endpoints_of_node(node).filter(|endpoint| endpoint.is_up());
    let ids: BTreeSet<NetworkId> = endpoints.map(|endpoint| endpoint.network).collect();
    ids.into_iter().filter_map(|id| state.networks.get(&id))
}
