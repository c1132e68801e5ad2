//! Endpoints and their leases.

use std::net::IpAddr;

use pontoon_proto::v1;

use super::Changing;
use super::address::Requester;
use super::encryption::check_transport;
use super::engine::{check_engine_id, check_named};
use crate::codec::field::message;
use crate::codec::object::{decode_sandbox, encode_sandbox};
use crate::command::{Action, ActivateEndpoint, Outcome, RemoveEndpoint};
use crate::container::HealthAndPorts;
use crate::id::{EndpointId, Epoch, Mac, NetworkId, NodeId};
use crate::level::{AS_WRITTEN, ENGINES};
use crate::object::{Endpoint, EndpointState, Lease, LeaseState, Network, Node, PastHolder, Placement, Sandbox};
use crate::owner::Owner;
use crate::rejection::{Reason, Rejection};
use crate::state::ObjectKey;
use crate::{audit, name};

/// Maximum length of a container id, in bytes: engines use 64 hexadecimal digits.
const MAX_CONTAINER_ID: usize = 128;
/// Maximum length of a namespace path, in bytes (`PATH_MAX` of linux/limits.h).
const MAX_NETNS: usize = 4096;
/// Maximum length of a sandbox key, in bytes.
const MAX_SANDBOX_KEY: usize = 256;

/// Arguments of [`crate::command::Command::CreateEndpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateEndpoint {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Name of the container.
    pub name: String,
    /// The engine's id of the container.
    pub container_id: Option<String>,
    /// Other names of the container.
    pub aliases: Vec<String>,
    /// MAC. `None`: 02:42 and the IPv4 address.
    pub mac: Option<Mac>,
    /// Requested addresses, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Network namespace of the interface. `None` if an engine creates the endpoint.
    pub sandbox: Option<Sandbox>,
    /// Name of the interface. `None`: the first ethN that is free in the sandbox.
    pub ifname: Option<String>,
    /// The engine's id of the endpoint. `None` for `pontoon attach`. An engine's endpoint may use the addresses that
    /// [`crate::command::Command::HoldAddress`] holds for the node.
    pub engine_id: Option<String>,
}

message!(
    CreateEndpoint = v1::CreateEndpoint, "create_endpoint" {
        network, node, name, container_id, aliases, mac, addresses, ifname, engine_id
    }
    encode |wanted| { sandbox: encode_sandbox(wanted.sandbox.as_ref()) }
    decode |wire| { sandbox: decode_sandbox("create_endpoint", wire.sandbox)? }
);

impl Action for CreateEndpoint {
    fn feature_level(&self) -> u32 {
        if self.owner() == Owner::Engine { ENGINES } else { 1 }
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("attached", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let endpoint = change.new_endpoint(self)?;
        let former = change.former_with_mac(self, &endpoint)?;

        for &address in &endpoint.addresses {
            change.take_lease(&endpoint, address);
        }
        change.put(endpoint.clone());
        if let Some(former) = former {
            change.put(former);
        }
        Ok(Outcome::Endpoint(endpoint))
    }
}

message!(ActivateEndpoint = v1::ActivateEndpoint { endpoint, epoch });

impl Action for ActivateEndpoint {
    fn feature_level(&self) -> u32 {
        1
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { endpoint: id, epoch } = *self;
        let endpoint = change.endpoint_of_epoch(id, epoch)?;
        Ok(if endpoint.state == EndpointState::Pending {
            change.activate(endpoint)
        } else {
            Outcome::Endpoint(endpoint)
        })
    }
}

message!(RemoveEndpoint = v1::RemoveEndpoint { endpoint, epoch });

impl Action for RemoveEndpoint {
    fn feature_level(&self) -> u32 {
        1
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("detached", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { endpoint: id, epoch } = *self;
        let endpoint = change.endpoint_of_epoch(id, epoch)?;
        change.end_endpoint(&endpoint);
        Ok(Outcome::Endpoint(endpoint))
    }
}

impl Changing<'_> {
    /// Returns the endpoint for a command, after all checks.
    pub(crate) fn new_endpoint(&self, wanted: &CreateEndpoint) -> Result<Endpoint, Rejection> {
        let network = self.network(wanted.network)?;
        let node = self.working_node(wanted.node)?;
        self.check_texts(&wanted.name, wanted.container_id.as_deref(), &wanted.aliases)?;
        check_named(network)?;
        check_transport(network, node)?;

        let sandbox = match &wanted.engine_id {
            Some(id) => {
                self.check_new_in_engine(node, id)?;
                None
            }
            None => {
                let sandbox = named_sandbox(&wanted.name, wanted.sandbox.as_ref())?;
                self.check_not_on(network, node.id, sandbox, None)?;
                Some(sandbox)
            }
        };
        self.check_name_free(network, node, &wanted.name, None)?;

        let requester = Requester { node: node.id, name: &wanted.name, engine: wanted.owner() == Owner::Engine };
        let addresses = self.choose_addresses(requester, &wanted.addresses, network)?;
        let mac = self.choose_mac(wanted, network, &addresses)?;

        let (placement, egress) = match sandbox {
            Some(sandbox) => {
                let ifname = self.choose_ifname(wanted, sandbox)?;
                let placement = Placement { sandbox: sandbox.clone(), ifname };
                let egress = self.choose_egress(&wanted.name, network, node, &placement)?;
                (Some(placement), egress)
            }
            None => (None, None),
        };

        Ok(Endpoint {
            id: EndpointId::at(self.entry_index),
            network: network.id,
            node: node.id,
            name: wanted.name.clone(),
            container_id: wanted.container_id.clone(),
            aliases: wanted.aliases.clone(),
            mac,
            addresses,
            state: EndpointState::Pending,
            placement,
            egress,
            created: self.now,
            epoch: Epoch::at(self.entry_index),
            stored_owner: None,
            engine_id: wanted.engine_id.clone(),
            ipv6_off: false,
            ports: Vec::new(),
            service: HealthAndPorts::default(),
            former_addresses: Vec::new(),
            runtime: None,
            egress_host: None,
        })
    }

    /// Checks that a node's engine has no endpoint with this id.
    fn check_new_in_engine(&self, node: &Node, id: &str) -> Result<(), Rejection> {
        check_engine_id("endpoint", id)?;
        if self.state.endpoint_of_engine(node.id, id).is_none() {
            return Ok(());
        }
        let message = format!("endpoint {id} of the engine of node {} is there already", node.name);
        Err(Rejection::new(Reason::AlreadyAttached, message, "make each endpoint once"))
    }

    /// Checks that no endpoint of the sandbox, other than `me`, is on the network.
    pub(super) fn check_not_on(
        &self,
        network: &Network,
        node: NodeId,
        sandbox: &Sandbox,
        me: Option<EndpointId>,
    ) -> Result<(), Rejection> {
        let mut in_sandbox = self.state.endpoints_of_sandbox(node, &sandbox.key);
        match in_sandbox.find(|endpoint| endpoint.network == network.id && Some(endpoint.id) != me) {
            Some(other) => Err(Rejection::new(
                Reason::AlreadyAttached,
                format!("{} is on network {} already, as container {}", sandbox.netns, network.name, other.name),
                "detach it first",
            )),
            None => Ok(()),
        }
    }

    /// Checks that no endpoint on this network and node, other than `me`, has the name.
    pub(crate) fn check_name_free(
        &self,
        network: &Network,
        node: &Node,
        name: &str,
        me: Option<EndpointId>,
    ) -> Result<(), Rejection> {
        let other = self.state.endpoint_named(network.id, node.id, name).filter(|other| Some(other.id) != me);
        let Some(other) = other else { return Ok(()) };
        let place = other.sandbox().map(|sandbox| format!(", in {}", sandbox.netns)).unwrap_or_default();
        let message =
            format!("there is a container {name} on network {} and node {} already{place}", network.name, node.name);
        Err(Rejection::new(Reason::EndpointNameTaken, message, "use another --name, or detach that one"))
    }

    /// Gives an address to an endpoint.
    pub(crate) fn take_lease(&mut self, endpoint: &Endpoint, address: IpAddr) {
        let lease = self.pending_lease(endpoint.network, address, endpoint.node, &endpoint.name);
        self.put(Lease { endpoint: Some(endpoint.id), state: endpoint.state.of_leases(), ..lease });
    }

    /// Returns a new lease that starts with this entry. The record of past holders and the reservation are kept.
    pub(crate) fn pending_lease(&self, network: NetworkId, address: IpAddr, node: NodeId, name: &str) -> Lease {
        let old = self.state.leases.get(&(network, address));
        Lease {
            network,
            address,
            epoch: Epoch::at(self.entry_index),
            state: LeaseState::Pending,
            endpoint: None,
            node: Some(node),
            name: name.to_owned(),
            since: self.now,
            reserved_for: old.and_then(|lease| lease.reserved_for.clone()),
            previous: old.map_or_else(Vec::new, |lease| lease.previous.clone()),
        }
    }

    /// Writes an endpoint as active, together with its leases.
    pub(super) fn activate(&mut self, endpoint: Endpoint) -> Outcome {
        let endpoint = Endpoint { state: EndpointState::Active, ..endpoint };
        self.put_with_leases(endpoint.clone());
        Outcome::Endpoint(endpoint)
    }

    pub(super) fn endpoint_of_epoch(&self, id: EndpointId, epoch: Epoch) -> Result<Endpoint, Rejection> {
        let endpoint = self.endpoint(id)?;
        if endpoint.epoch == epoch {
            return Ok(endpoint.clone());
        }
        Err(Rejection::new(
            Reason::EpochMismatch,
            format!("endpoint {id} of container {} has epoch {}, not {epoch}", endpoint.name, endpoint.epoch),
            "look at the endpoint again: it was ended and made anew",
        ))
    }

    /// Removes an endpoint, releases the leases and passes the egress interface to another endpoint of the sandbox.
    pub(crate) fn end_endpoint(&mut self, endpoint: &Endpoint) {
        // Read the endpoint again: the removal of another endpoint may have passed an egress interface to this
        // endpoint.
        let Some(endpoint) = self.state.endpoints.get(&endpoint.id).cloned() else { return };

        self.delete(ObjectKey::Endpoint(endpoint.id));
        self.drop_workload(endpoint.network, endpoint.id);
        self.set_listing(&endpoint, None);
        if endpoint.is_host() {
            self.delete(ObjectKey::HostLink(endpoint.network, endpoint.node));
        }

        for &address in &endpoint.addresses {
            self.release_lease(&endpoint, address);
        }

        if let Some(egress) = &endpoint.egress
            && let Some(successor) = self.egress_successor(&endpoint)
        {
            self.put(Endpoint { egress: Some(egress.clone()), ..successor });
        }
    }

    fn release_lease(&mut self, endpoint: &Endpoint, address: IpAddr) {
        let Some(mut lease) = self.state.leases.get(&(endpoint.network, address)).cloned() else { return };
        if endpoint.is_spare() {
            return self.release_spare(lease);
        }

        let now = self.now;
        let holder = PastHolder { name: lease.name.clone(), node: endpoint.node, from: endpoint.created, to: now };
        lease.previous.insert(0, holder);
        lease.previous.truncate(Lease::MAX_PREVIOUS);
        lease.endpoint = None;
        lease.since = now;

        if self.state.has_level(AS_WRITTEN) {
            // The epoch of the lease shows which nodes know of the release: all nodes that have applied this entry.
            lease.epoch = Epoch::at(self.entry_index);
        }

        if let Some(name) = &lease.reserved_for {
            lease.name = name.clone();
            lease.node = None;
            lease.state = LeaseState::Reserved;
        } else {
            lease.state = LeaseState::Cooling { until: now + Lease::COOLING };
        }
        self.put(lease);
    }

    /// Checks the name, the id and the aliases of a container.
    pub(crate) fn check_texts(
        &self,
        container: &str,
        container_id: Option<&str>,
        aliases: &[String],
    ) -> Result<(), Rejection> {
        self.check_name("container", container, name::MAX_CONTAINER_NAME)?;
        name::check_text("container id", container_id.unwrap_or_default(), MAX_CONTAINER_ID)?;
        if aliases.len() > Endpoint::MAX_ALIASES {
            let message = format!("container {container} would have {} aliases", aliases.len());
            return Err(Rejection::new(Reason::TooLarge, message, format!("use {} at most", Endpoint::MAX_ALIASES)));
        }
        aliases.iter().try_for_each(|alias| self.check_name("container", alias, name::MAX_CONTAINER_NAME))
    }
}

/// Returns the network namespace of a container, after all checks.
fn named_sandbox<'a>(container: &str, sandbox: Option<&'a Sandbox>) -> Result<&'a Sandbox, Rejection> {
    let sandbox = sandbox.ok_or_else(|| no_sandbox(container))?;
    check_sandbox(container, sandbox)?;
    Ok(sandbox)
}

fn no_sandbox(container: &str) -> Rejection {
    let message = format!("container {container} has no namespace");
    Rejection::new(Reason::InvalidName, message, "give its path and its key")
}

/// Checks the network namespace of a container.
pub(crate) fn check_sandbox(container: &str, sandbox: &Sandbox) -> Result<(), Rejection> {
    name::check_text("namespace", &sandbox.netns, MAX_NETNS)?;
    name::check_text("sandbox key", &sandbox.key, MAX_SANDBOX_KEY)?;
    if sandbox.netns.is_empty() || sandbox.key.is_empty() { Err(no_sandbox(container)) } else { Ok(()) }
}
