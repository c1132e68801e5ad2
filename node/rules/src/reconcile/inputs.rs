//! Derives the desired objects from the cluster's state.
//!
//! Each object belongs to one scope: the host, a network, an endpoint, a service, or a permit of a policy. [`Inputs`]
//! holds the values that the objects of each scope depend on. The inputs are cheap to derive and to compare, so a pass
//! derives only the objects of changed scopes.
//!
//! A pass of the reconcile loop makes two calls:
//!
//! 1. [`Inputs::after`] derives the inputs of all scopes. It keeps the earlier inputs of the unchanged endpoints.
//! 2. [`Inputs::plan`] selects the changed and the marked scopes, derives their objects, observes the same part of the
//!    kernel, and returns the steps.
//!
//! The submodules:
//!
//! - `host`, `tunnels`: objects of the host, which every pass includes
//! - `network`, `endpoint`, `services`: inputs and objects of the other scopes
//! - `access`: additions to networks and endpoints for policies, multicast and movable addresses
//! - `former`: additions to endpoints for the former addresses outside their subnets
//! - `own_address`: additions to the clients of services for ports of `docker run -p`
//! - `ipv6`: containers that have switched IPv6 off
//! - `outer`: containers with one interface
//! - `select`: scopes of a pass
//! - `sweep`: marks of the periodic check

mod access;
mod endpoint;
mod former;
mod host;
mod ipv6;
mod network;
mod outer;
mod own_address;
mod select;
mod services;
mod sweep;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::id::{EndpointId, Mac, NetworkId, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Cluster, Network, Node, Sandbox};
use pontoon_model::state::{ObjectKey, State};

pub use self::access::guard_table;
use self::endpoint::Endpoints;
use self::select::Selection;
pub use self::select::{Difference, Plan};
use self::services::ServiceInputs;
pub use self::sweep::Sweep;
use crate::cluster::local::local_networks;
use crate::cluster::notice::{Notice, texts};
use crate::containers::facts::ContainerFacts;
use crate::dataplane::desired::Desired;
use crate::dataplane::gateway::Egress;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::Elements;
use crate::dataplane::object::{Address, Key, Object, OurNamespace, Place, SubnetRoute};
use crate::dataplane::observed::HostFacts;
use crate::dataplane::relay::PathChoices;
use crate::dataplane::runtime_ports::RuntimePorts;
use crate::dataplane::{fast_path, gateway};
use crate::features::policy::permits::Permit;
use crate::features::policy::table::add_permit;
use crate::features::services::client::Client;

/// Minimum MTU of an interface with IPv6 (IPV6_MIN_MTU).
const MIN_MTU_V6: u32 = 1280;

/// Objects of one scope, with its elements in shared tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Part {
    /// Objects that belong to this scope alone.
    objects: Vec<Object>,
    /// Elements in nftables tables, by the key of their table. The tables belong to the host's scope.
    elements: BTreeMap<Key, Elements>,
    /// Notes for the administrator.
    notes: Vec<Notice>,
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
    fn add_address(&mut self, place: Place, ifname: &str, address: IpNet, endpoint: Option<EndpointId>, mtu: u32) {
        // The kernel switches IPv6 off on an interface with a smaller MTU.
        if address.addr().is_ipv6() && mtu < MIN_MTU_V6 {
            self.notes.push(Notice::new(
                format!(
                    "{ifname} {place} cannot have {address}: IPv6 needs an MTU of {MIN_MTU_V6} or more, but this \
                     interface has {mtu}"
                ),
                "raise the MTU of the underlay",
            ));
            return;
        }

        // The kernel creates no route for a single IPv4 address.
        let is_single_ipv4 = address.addr().is_ipv4() && address.prefix_len() == 32;
        if !is_single_ipv4 {
            self.insert(Object::SubnetRoute(SubnetRoute {
                place: place.clone(),
                ifname: ifname.to_owned(),
                subnet: address.trunc(),
                source: Some(address.addr()).filter(IpAddr::is_ipv4),
                endpoint,
            }));
        }

        let broadcast = match address {
            IpNet::V4(address) => Some(address.broadcast()),
            IpNet::V6(_) => None,
        };
        self.insert(Object::Address(Address { place, ifname: ifname.to_owned(), address, broadcast, endpoint }));
    }
}

/// Everything that the objects of a node depend on, by scope.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    names: KernelNames,
    /// Objects of the host.
    host: Desired,
    /// Notes about the host and its networks.
    notes: Vec<Notice>,
    /// Objects of the networks on this node, and of the probe network.
    networks: BTreeMap<Vni, Part>,
    /// Endpoints of all nodes on the networks of this node.
    endpoints: Endpoints,
    basis: Basis,
    /// Endpoints that lose their interfaces although the state still contains them.
    ending: BTreeSet<EndpointId>,
    services: ServiceInputs,
    /// Allowed ports and protocols of all policies.
    permits: BTreeSet<Permit>,
}

/// The values besides the objects of the state that the inputs of all endpoints depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Basis {
    local_networks: Vec<NetworkId>,
    has_fast_path: bool,
    gateway_mtu: u32,
}

/// The inputs of an earlier state on the same node.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct EarlierInputs<'a> {
    /// The inputs.
    pub inputs: &'a Inputs,
    /// All objects that may differ between that state and the present state.
    pub changes: &'a [ObjectKey],
}

/// The facts of a node that the state lacks.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct OwnFacts<'a> {
    /// Facts about the host.
    pub host: &'a HostFacts,
    /// Facts about the host's containers.
    pub containers: &'a ContainerFacts,
    /// Endpoints that lose their interfaces.
    pub ending: &'a BTreeSet<EndpointId>,
    /// The node's choices for the paths of the tunnels.
    pub paths: &'a PathChoices,
}

impl EarlierInputs<'_> {
    /// Returns the changed endpoints. `None`: a change can concern all endpoints.
    fn changed_endpoints(self, basis: &Basis) -> Option<BTreeSet<EndpointId>> {
        let mut changed = BTreeSet::new();
        for key in self.changes {
            match *key {
                ObjectKey::Endpoint(id) | ObjectKey::Workload(_, id) => changed.extend([id]),
                // These objects accompany the change of a container.
                ObjectKey::Lease(..)
                | ObjectKey::Block(..)
                | ObjectKey::EngineNetwork(..)
                | ObjectKey::Listing(..)
                | ObjectKey::Audited(_) => {}
                _ => return None,
            }
        }
        (self.inputs.basis == *basis).then_some(changed)
    }
}

impl Inputs {
    /// Derives the inputs of node `me`. A node that is missing in the state keeps only its empty namespace. A node that
    /// only votes has no objects.
    pub fn of(state: &State, me: NodeId, names: &KernelNames, facts: &HostFacts) -> Self {
        Self::with_own_facts(state, me, names, (facts, &ContainerFacts::default()), &BTreeSet::new())
    }

    /// Derives the inputs like [`Self::of`], with facts that the state lacks. The endpoints in `ending` lose their
    /// interfaces.
    pub fn with_own_facts(
        state: &State,
        me: NodeId,
        names: &KernelNames,
        facts: (&HostFacts, &ContainerFacts),
        ending: &BTreeSet<EndpointId>,
    ) -> Self {
        Self::with_paths(state, me, names, facts, ending, &PathChoices::new())
    }

    /// Derives the inputs like [`Self::with_own_facts`], with this node's choices for the paths of the tunnels.
    pub fn with_paths(
        state: &State,
        me: NodeId,
        names: &KernelNames,
        (host, containers): (&HostFacts, &ContainerFacts),
        ending: &BTreeSet<EndpointId>,
        paths: &PathChoices,
    ) -> Self {
        Self::after(None, state, me, names, OwnFacts { host, containers, ending, paths })
    }

    /// Derives the same inputs as [`Self::with_paths`]. With `earlier` inputs, derives only the changed endpoints.
    #[doc(hidden)]
    pub fn after(
        earlier: Option<EarlierInputs<'_>>,
        state: &State,
        me: NodeId,
        names: &KernelNames,
        own: OwnFacts<'_>,
    ) -> Self {
        let OwnFacts { host: facts, containers: service_facts, ending, paths } = own;
        let host = Desired { index: state.applied_index, ..Desired::default() };
        let mut inputs = Self { names: names.clone(), host, ending: ending.clone(), ..Self::default() };
        if state.nodes.get(&me).is_some_and(|node| node.voter_only) {
            return inputs;
        }

        inputs.host.insert(Object::Namespace(OurNamespace::DESIRED));
        let (Some(node), Some(cluster)) = (state.nodes.get(&me), &state.cluster) else { return inputs };

        let site = Site {
            state,
            cluster,
            node,
            names,
            facts,
            local_networks: local_networks(state, me).collect(),
            has_fast_path: fast_path::is_possible(state, facts),
            shared_egress: gateway::shared_interfaces(state, node, facts),
        };
        inputs.basis = site.basis();

        let mut endpoint_notes = Vec::new();
        let renewed = earlier.and_then(|earlier| {
            endpoint::renewed(&site, &earlier.inputs.endpoints, earlier.changed_endpoints(&inputs.basis)?)
        });
        inputs.endpoints = renewed.unwrap_or_else(|| endpoint::inputs(&site, &mut endpoint_notes));

        // The gateway bridge belongs to the host, and the interfaces on the bridge belong to their endpoints. Only a
        // shared interface has ports.
        let without_ports = inputs.endpoints.values().filter_map(|own| own.egress().filter(|own| own.ports.is_empty()));
        let ports = RuntimePorts::of(site.shared_egress.iter().chain(without_ports));

        inputs.host.add(tunnels::objects(&site, paths));
        let mut host_part = host::objects(&site, &inputs.endpoints, &ports);
        host_part.notes.extend(endpoint_notes);

        inputs.networks = network::objects(&site);
        // This call extends the networks and the endpoints, and so comes after both.
        inputs.add_access(&site, service_facts);
        inputs.add_former_routes(&site);
        inputs.services =
            ServiceInputs::of(&site, service_facts, ending, &mut host_part).with_runtime_ports(ports, facts);

        // Every pass includes the host, so a pass has the notes of a network even if it omits the network.
        let network_notes = inputs.networks.values().flat_map(|part| &part.notes);
        inputs.notes = network_notes.chain(&host_part.notes).cloned().collect();
        inputs.host.notes = texts(inputs.notes.clone());
        inputs.host.add(host_part);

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

    /// Returns the [notes](Desired::notes) of each pass, with the evidence and the cure of each.
    #[doc(hidden)]
    pub fn notices(&self) -> Vec<Notice> {
        let noted = self.endpoints.values().filter(|endpoint| endpoint.has_note());
        let of_endpoints = noted.flat_map(|endpoint| endpoint.objects(&self.names).notes);

        self.notes.iter().cloned().chain(of_endpoints).collect()
    }

    /// Returns the interfaces that wait for an engine, with their MACs.
    pub fn offers(&self) -> impl Iterator<Item = (EndpointId, Mac)> {
        self.endpoints
            .values()
            .filter(|endpoint| endpoint.is_offered() && !self.ending.contains(&endpoint.id))
            .map(|endpoint| (endpoint.id, endpoint.mac))
    }

    /// Returns the endpoints whose namespaces need service tables.
    pub fn clients(&self) -> impl Iterator<Item = (EndpointId, &Sandbox)> {
        self.services.clients.iter().flat_map(|(sandbox, Client(interfaces))| {
            interfaces.iter().map(move |interface| (interface.endpoint, sandbox))
        })
    }

    /// Returns the endpoints that have a sandbox on this host.
    fn placed(&self) -> impl Iterator<Item = EndpointId> {
        self.endpoints.values().filter(|endpoint| endpoint.sandbox().is_some()).map(|endpoint| endpoint.id)
    }

    /// Derives the objects of the host and of the selected scopes. Of the extent, sets only the clients.
    fn objects(&self, selection: &Selection) -> Desired {
        // The host comes first, because the other scopes add elements to the host's tables.
        let mut desired = self.host.clone();

        for part in selection.networks.iter().filter_map(|vni| self.networks.get(vni)) {
            desired.add(part.clone());
        }

        for endpoint in selection.endpoints.iter().filter_map(|id| self.endpoints.get(id)) {
            let mut part = endpoint.objects(&self.names);
            part.objects.extend(endpoint.former_routes.iter().cloned().map(Object::SubnetRoute));
            desired.notes.extend(part.notes.iter().map(Notice::to_string));
            desired.add(part);

            if let Some(sandbox) = endpoint.sandbox() {
                desired.sandboxes.entry(sandbox.clone()).or_default().push(endpoint.id);
            }
        }

        let mut permitted = Part::default();
        for &permit in selection.permits.intersection(&self.permits) {
            add_permit(permitted.table(Key::Guard), permit);
        }
        desired.add(permitted);

        self.services.add_objects(&mut desired, &selection.clients, &selection.services);

        desired.without_interfaces_of(&self.ending)
    }
}

/// This node with its cluster and its host: the values from which the inputs of all scopes are derived.
struct Site<'a> {
    state: &'a State,
    cluster: &'a Cluster,
    /// This node.
    node: &'a Node,
    names: &'a KernelNames,
    facts: &'a HostFacts,
    /// Networks on which this node has an interface of a container.
    local_networks: Vec<&'a Network>,
    /// True if the networks take the fast path.
    has_fast_path: bool,
    /// The result of [`gateway::shared_interfaces`].
    shared_egress: Vec<Egress>,
}

impl Site<'_> {
    fn basis(&self) -> Basis {
        Basis {
            local_networks: self.local_networks.iter().map(|network| network.id).collect(),
            has_fast_path: self.has_fast_path,
            gateway_mtu: gateway::gateway_mtu(self.facts),
        }
    }

    /// Returns whether this node's engine has a network of the cluster.
    fn has_engine(&self) -> bool {
        self.state.networks.keys().any(|network| self.state.engine_networks.contains_key(&(*network, self.node.id)))
    }

    /// Returns whether this node has a block for podman or CNI, and no Docker.
    fn has_only_runtimes(&self) -> bool {
        let mut blocks =
            self.state.networks.keys().filter_map(|network| self.state.blocks.get(&(*network, self.node.id)));
        self.node.engine.is_none() && blocks.any(|block| !block.without_engine && block.removed.is_none())
    }
}

/// Derives all objects for the kernel of node `me`.
pub fn desired(state: &State, me: NodeId, names: &KernelNames, facts: &HostFacts) -> Desired {
    let inputs = Inputs::of(state, me, names, facts);
    inputs.objects(&inputs.everything())
}

impl Desired {
    /// Adds the objects of a scope. Elements of a table that is not desired are omitted.
    fn add(&mut self, part: Part) {
        for object in part.objects {
            self.insert(object);
        }

        for (key, elements) in part.elements {
            if let Some(Object::Table(table)) = self.objects.get_mut(&key) {
                table.elements.extend(elements);
            }
        }
    }
}
