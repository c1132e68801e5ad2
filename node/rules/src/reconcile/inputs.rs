//! Derives the desired objects from the cluster's state.
//!
//! Each object belongs to one scope: the host, a network, an endpoint, or a service. [`Inputs`] holds what the objects
//! of each scope depend on. The inputs are cheap to derive and to compare, so a pass derives only the objects of changed
//! scopes.

mod access;
mod endpoint;
mod host;
mod network;
mod select;
mod services;
mod sweep;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::id::{EndpointId, Mac, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Network, Sandbox};
use pontoon_model::state::State;

pub use self::access::guard_table;
use self::endpoint::EndpointInputs;
use self::select::Selection;
pub use self::select::{Difference, Plan};
use self::services::ServiceInputs;
pub use self::sweep::Sweep;
use crate::cluster::local::local_networks;
use crate::containers::facts::ServiceFacts;
use crate::dataplane::desired::Desired;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::Elements;
use crate::dataplane::object::{Address, Key, Object, OurNamespace, Place, SubnetRoute};
use crate::dataplane::observed::HostFacts;
use crate::dataplane::{egress, fast_path};

/// Minimum MTU of an interface with IPv6 (IPV6_MIN_MTU).
const MIN_MTU_V6: u32 = 1280;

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
    names: KernelNames,
    /// Objects of the host.
    host: Desired,
    networks: BTreeMap<Vni, Part>,
    /// Endpoints of all nodes on the networks of this node.
    endpoints: BTreeMap<EndpointId, EndpointInputs>,
    /// Endpoints that lose their interfaces although the state still contains them.
    ending: BTreeSet<EndpointId>,
    services: ServiceInputs,
}

impl Inputs {
    /// Derives the inputs of node `me`. A node that is missing in the state keeps only its empty namespace. A node that
    /// only votes has no objects.
    pub fn of(state: &State, me: NodeId, names: &KernelNames, facts: &HostFacts) -> Self {
        Self::with_own_facts(state, me, names, (facts, &ServiceFacts::default()), &BTreeSet::new())
    }

    /// Derives the inputs like [`Self::of`], with facts that the state lacks. `ending`: endpoints that lose their
    /// interfaces.
    pub fn with_own_facts(
        state: &State,
        me: NodeId,
        names: &KernelNames,
        (facts, own): (&HostFacts, &ServiceFacts),
        ending: &BTreeSet<EndpointId>,
    ) -> Self {
        let host = Desired { index: state.applied_index, ..Desired::default() };
        let mut inputs = Self { names: names.clone(), host, ending: ending.clone(), ..Self::default() };
        if state.nodes.get(&me).is_some_and(|node| node.voter_only) {
            return inputs;
        }
        inputs.host.insert(Object::Namespace(OurNamespace::DESIRED));
        let (Some(node), Some(cluster)) = (state.nodes.get(&me), &state.cluster) else { return inputs };
        let local: Vec<&Network> = local_networks(state, me).collect();
        let site = Site { state, cluster, node, names, facts, local, fast: fast_path::is_possible(state, facts) };
        let egress = egress::interfaces(state, node, facts);
        tunnels::add(&mut inputs.host, state, cluster, node);
        let mut part = host::objects(&site, &egress);
        inputs.networks = network::objects(&site);
        inputs.endpoints = endpoint::inputs(&site, egress, &mut part.notes);
        inputs.add_access(&site, own);
        inputs.services = ServiceInputs::of(&site, own, ending, &mut part);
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

    /// Returns the endpoints whose namespaces need service tables.
    pub fn clients(&self) -> impl Iterator<Item = (EndpointId, &Sandbox)> {
        self.services.clients.iter().flat_map(|(sandbox, client)| client.0.iter().map(move |of| (of.endpoint, sandbox)))
    }

    /// Returns the endpoints that have a sandbox on this host.
    fn placed(&self) -> Vec<EndpointId> {
        self.endpoints.values().filter(|endpoint| endpoint.sandbox().is_some()).map(|endpoint| endpoint.id).collect()
    }

    /// Derives the objects of the host and of the selected scopes. The extent has only the clients.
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
        self.services.add_objects(&mut desired, &selection.clients, &selection.services);
        desired.without_interfaces_of(&self.ending)
    }
}

/// Facts from which the inputs are derived.
struct Site<'a> {
    state: &'a State,
    cluster: &'a pontoon_model::object::Cluster,
    node: &'a pontoon_model::object::Node,
    names: &'a KernelNames,
    facts: &'a HostFacts,
    /// Networks on which this node has an interface of a container.
    local: Vec<&'a Network>,
    /// True if the networks take the fast path.
    fast: bool,
}

/// Derives all objects for the kernel of node `me`.
pub fn desired(state: &State, me: NodeId, names: &KernelNames, facts: &HostFacts) -> Desired {
    let inputs = Inputs::of(state, me, names, facts);
    inputs.objects(&inputs.everything())
}

impl Desired {
    /// Adds the objects of a scope. Elements of a table that is not desired are omitted.
    fn add(&mut self, part: Part) {
        part.objects.into_iter().for_each(|object| self.insert(object));
        for (key, elements) in part.elements {
            if let Some(Object::Table(table)) = self.objects.get_mut(&key) {
                table.elements.extend(elements);
            }
        }
    }
}
