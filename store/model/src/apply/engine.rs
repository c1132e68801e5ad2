//! Requests and reports of container engines: subnet claims, held addresses, names and placement.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_proto::v1;

use super::Changing;
use super::address::Requester;
use super::encryption::check_transport;
use super::endpoint::check_sandbox;
use crate::codec::field::message;
use crate::command::{Action, NameNetwork, Outcome, ReleaseAddress, ReleaseClaim, RemoveNetwork};
use crate::container::HealthAndPorts;
use crate::id::{EndpointId, Epoch, NetworkId, NodeId};
use crate::level::{AS_WRITTEN, DECLARATIONS, ENGINES, HEALTH, SITES};
use crate::object::{
    Claim, Endpoint, EngineContainer, EngineNetwork, Family, Lease, LeaseState, Network, Placement, Sandbox, Subnet,
};
use crate::pools::is_size;
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};
use crate::{audit, name};

/// Maximum length of an id that an engine gives to an object, in bytes: engines use 64 hexadecimal digits.
const MAX_ENGINE_ID: usize = 128;

impl EngineNetwork {
    /// Maximum number of reported containers of one engine on a network. A Linux bridge has 1024 ports (`BR_PORT_BITS`
    /// of net/bridge/br_private.h), and the same number of containers may be stopped.
    pub const MAX_CONTAINERS: usize = 2048;

    /// Returns the report that a node's engine no longer has a network. The log encodes that as an empty id.
    pub fn removed(network: NetworkId, node: NodeId) -> Self {
        Self { network, node, id: String::new(), containers: Vec::new() }
    }

    /// Returns whether the value reports a [removal](Self::removed).
    pub fn is_removed(&self) -> bool {
        self.id.is_empty()
    }
}

impl Endpoint {
    /// Maximum number of published ports or port ranges of a container.
    pub const MAX_PORTS: usize = 256;
}

/// Maximum length of a published port, in bytes: two addresses and ports, and a protocol.
const MAX_PORT: usize = 128;

/// Arguments of [`crate::command::Command::ClaimSubnet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimSubnet {
    /// Node.
    pub node: NodeId,
    /// Family.
    pub family: Family,
    /// The prefix. `None`: the lowest free prefix of the pools. 0.0.0.0/N: the lowest free /N.
    pub cidr: Option<IpNet>,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
}

message!(ClaimSubnet = v1::ClaimSubnet, "claim_subnet" { node, family, cidr, ip_range });

impl Action for ClaimSubnet {
    fn feature_level(&self) -> u32 {
        if self.cidr.is_some_and(is_size) { SITES } else { ENGINES }
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let node = change.working_node(self.node)?.id;
        let Subnet { cidr, ip_range, .. } = change.claimable(self)?;

        let now = change.now;
        change.drop_claims(|claim| claim.until <= now);

        let claim = Claim { cidr, ip_range, node, until: now + Claim::LIFE };
        change.put(claim);
        Ok(Outcome::Claim(claim))
    }
}

message!(ReleaseClaim = v1::ReleaseClaim, "release_claim" { node, cidr });

impl Action for ReleaseClaim {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node, cidr } = *self;
        change.drop_claims(|claim| claim.node == node && claim.cidr == cidr);
        Ok(Outcome::Done)
    }
}

message!(NameNetwork = v1::NameNetwork { network, name, labels, written });

impl Action for NameNetwork {
    fn feature_level(&self) -> u32 {
        if self.written.is_some() { AS_WRITTEN } else { ENGINES }
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("created", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network: id, ref name, ref labels, ref written } = *self;
        let network = change.network(id)?.clone();
        if !network.provisional && network.name == *name {
            return Ok(Outcome::Network(network));
        }

        change.check_name("network", name, name::MAX_NAME)?;
        change.check_labels(&format!("network {name}"), labels)?;
        if let Some(written) = written {
            name::check_written(&format!("network {name}"), written)?;
        }
        if !network.provisional {
            return Err(Rejection::new(
                Reason::InvalidName,
                format!("network {} cannot be renamed to {name}", network.name),
                "make another network",
            ));
        }
        if let Some(other) = change.state.network_named(name) {
            return Err(Rejection::new(
                Reason::NetworkNameTaken,
                format!("there is a network {name} already: id {}", other.id),
                "use another name, or remove that network",
            ));
        }

        let network = Network {
            name: name.to_owned(),
            labels: labels.clone(),
            written: written.clone(),
            provisional: false,
            ..network
        };
        change.put(network.clone());
        change.give_first_blocks(&network);
        Ok(Outcome::Network(network))
    }
}

/// [`crate::command::Command::ReportEngineNetwork`].
impl Action for EngineNetwork {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?;
        let node = change.node(self.node)?.id;

        if self.is_removed() {
            change.drop_engine_networks(|other| other.network == self.network && other.node == node);
            return Ok(Outcome::Done);
        }

        self.check(change, network)?;
        if change.state.engine_networks.get(&(self.network, node)) != Some(self) {
            change.put_copy(self.clone());
            change.rename_stopped(self);
        }
        Ok(Outcome::Done)
    }
}

impl EngineNetwork {
    /// Checks the report of a network that the engine has.
    pub(crate) fn check(&self, change: &Changing<'_>, network: &Network) -> Result<(), Rejection> {
        let node = self.node;
        // Only the creating engine can report a network without a final name.
        if network.engine != Some(node) {
            check_named(network)?;
        }

        check_engine_id("network", &self.id)?;
        let other = change.state.network_of_engine(node, &self.id).filter(|other| other.id != self.network);
        if let Some(other) = other.filter(|other| !other.provisional || !change.state.has_level(DECLARATIONS)) {
            return Err(Rejection::new(
                Reason::NetworkNameTaken,
                format!("the engine's network {} is network {} already, not {}", self.id, other.name, network.name),
                "report each network of an engine once",
            ));
        }

        if self.containers.len() > EngineNetwork::MAX_CONTAINERS {
            let message = format!("network {} has {} containers on one engine", network.name, self.containers.len());
            let hint = format!("report {} at most", EngineNetwork::MAX_CONTAINERS);
            return Err(Rejection::new(Reason::TooLarge, message, hint));
        }
        for container in &self.containers {
            change.check_name("container", &container.name, name::MAX_CONTAINER_NAME)?;
            check_engine_id("container", &container.id)?;
        }
        Ok(())
    }
}

/// Arguments of [`crate::command::Command::HoldAddress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldAddress {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Family.
    pub family: Family,
    /// The address. `None`: the cluster chooses an address as for a new endpoint.
    pub address: Option<IpAddr>,
    /// Name of the container, or of the container that is most likely starting. Empty if unknown.
    pub name: String,
}

message!(HoldAddress = v1::HoldAddress, "hold_address" { network, node, family, address, name });

impl Action for HoldAddress {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        self.check(change)?;

        let known = self.address.and_then(|address| change.state.leases.get(&(self.network, address)));
        if let Some(lease) = known.filter(|lease| is_repeated(lease, self)) {
            return Ok(Outcome::Lease(lease.clone()));
        }

        let lease = change.pending_lease(self.network, self.choose(change)?, self.node, &self.name);
        change.put(lease.clone());
        Ok(Outcome::Lease(lease))
    }
}

impl HoldAddress {
    /// Checks that the node can have a container of this name on the network.
    pub(crate) fn check(&self, change: &Changing<'_>) -> Result<(), Rejection> {
        change.state.check_usable(self.network, self.node)?;
        if !self.name.is_empty() {
            change.check_name("container", &self.name, name::MAX_CONTAINER_NAME)?;
        }
        Ok(())
    }

    /// Returns the requested address if the container may have it, or else chooses an address.
    pub(crate) fn choose(&self, change: &Changing<'_>) -> Result<IpAddr, Rejection> {
        let network = change.network(self.network)?;
        let requester = Requester { node: self.node, name: &self.name, engine: self.address.is_some() };

        match self.address {
            Some(address) => change.check_requested(requester, network, address).map(|()| address),
            None => change.choose_address(requester, network, subnet_of(network, self.family)?),
        }
    }
}

impl State {
    /// Checks that a node can have containers on a network.
    ///
    /// # Errors
    ///
    /// The network is gone or has no name yet, the node only votes, or the node cannot encrypt.
    pub fn check_usable(&self, network: NetworkId, node: NodeId) -> Result<(), Rejection> {
        let trial = Changing::trial(self);
        let network = trial.network(network)?;
        let node = trial.working_node(node)?;

        check_named(network)?;
        check_transport(network, node)
    }
}

message!(ReleaseAddress = v1::ReleaseAddress, "release_address" { network, address, epoch });

impl Action for ReleaseAddress {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    /// Releases a held address that no endpoint took. The record of past holders is unchanged.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network, address, epoch } = *self;
        change.network(network)?;
        let Some(lease) = change.state.leases.get(&(network, address)).cloned() else { return Ok(Outcome::Done) };

        if lease.epoch != epoch {
            return Err(Rejection::new(
                Reason::EpochMismatch,
                format!("the lease of {address} has epoch {}, not {epoch}", lease.epoch),
                "look at the lease again: somebody else has the address",
            ));
        }
        if lease.held_for().is_none() {
            return Ok(Outcome::Done);
        }

        // The address returns to its reservation, or to the record of its last holder, without a cooling period.
        let now = change.now;
        match (&lease.reserved_for, lease.previous.first().cloned()) {
            (Some(name), _) => {
                let name = name.clone();
                change.put(Lease { state: LeaseState::Reserved, node: None, name, since: now, ..lease });
            }
            (None, Some(last)) => {
                let state = LeaseState::Cooling { until: now };
                change.put(Lease { state, node: Some(last.node), name: last.name, since: now, ..lease });
            }
            (None, None) => change.drop_lease(network, address),
        }
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::PlaceEndpoint`]. Also updates the names of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceEndpoint {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch.
    pub epoch: Epoch,
    /// Name of the container.
    pub name: String,
    /// The engine's id of the container.
    pub container_id: String,
    /// Other names of the container.
    pub aliases: Vec<String>,
    /// Network namespace of the interface.
    pub sandbox: Sandbox,
    /// Name of the interface in the namespace.
    pub ifname: String,
    /// Ports that the engine publishes for the container.
    pub ports: Vec<String>,
    /// Health and exposed ports of the container.
    pub service: HealthAndPorts,
}

message!(PlaceEndpoint = v1::PlaceEndpoint, "place_endpoint" {
    endpoint, epoch, name, container_id, aliases, sandbox, ifname, ports, service
});

impl Action for PlaceEndpoint {
    fn feature_level(&self) -> u32 {
        if self.service.is_empty() { ENGINES } else { HEALTH }
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let endpoint = change.endpoint_of_epoch(self.endpoint, self.epoch)?;
        let network = change.network(endpoint.network)?;
        let node = change.node(endpoint.node)?;
        if !endpoint.is_up() {
            let message = format!("container {} of endpoint {} has stopped", endpoint.name, endpoint.id);
            return Err(Rejection::new(Reason::EndpointNotFound, message, "look at the container again"));
        }

        change.check_texts(&self.name, Some(&self.container_id), &self.aliases)?;
        check_sandbox(&self.name, &self.sandbox)?;
        name::check_ifname(&self.ifname)?;
        check_ports(&self.name, &self.ports, &self.service)?;

        // Two other endpoints can change their names too: the container's stopped endpoint (`handed`), and the
        // endpoint that still has the container's name (`former`).
        let handed = change.handed_over(&endpoint, self);
        let handed_id = handed.as_ref().map(|handed| handed.id);
        let holder = change.state.endpoint_named(endpoint.network, endpoint.node, &self.name).map(|holder| holder.id);
        let former = change.former_holder(&endpoint, &self.name).filter(|former| Some(former.id) != handed_id);

        // Each new name must be free in the state.
        match &former {
            Some(former) => change.check_name_free(network, node, &former.name, Some(former.id))?,
            // The stopped endpoint of this container has the name, and loses the name in this command.
            None if holder.is_some() && holder == handed_id => {}
            None => change.check_name_free(network, node, &self.name, Some(endpoint.id))?,
        }
        if let Some(handed) = handed.as_ref().filter(|handed| handed.name != endpoint.name) {
            change.check_name_free(network, node, &handed.name, Some(handed.id))?;
        }

        // The new names must also differ from each other.
        let has_placed_name = |other: &Endpoint| other.name == self.name;
        let have_same_name = matches!((&former, &handed), (Some(former), Some(handed)) if former.name == handed.name);
        if have_same_name
            || former.as_ref().is_some_and(has_placed_name)
            || handed.as_ref().is_some_and(has_placed_name)
        {
            let message =
                format!("the name {} of container {} is the engine's id of an endpoint", self.name, self.container_id);
            return Err(Rejection::new(Reason::EndpointNameTaken, message, "rename the container"));
        }

        change.check_not_on(network, node.id, &self.sandbox, Some(endpoint.id))?;
        change.check_ifname_free(&endpoint, self)?;

        if let Some(former) = former {
            change.put_with_leases(former);
        }
        let PlaceEndpoint { name, container_id, aliases, sandbox, ifname, ports, service, .. } = self.clone();
        let container_id = Some(container_id);
        let placement = Some(Placement { sandbox, ifname });
        let outcome = change.activate(Endpoint { name, container_id, aliases, placement, ports, service, ..endpoint });
        if let Some(handed) = handed {
            change.put_with_leases(handed);
        }
        Ok(outcome)
    }
}

impl Changing<'_> {
    /// Writes a network of an engine. If its creation has lost the majority halfway, the log has a provisional network
    /// for it, which becomes a placeholder.
    pub(crate) fn put_copy(&mut self, copy: EngineNetwork) {
        let other = self.state.network_of_engine(copy.node, &copy.id).filter(|other| other.id != copy.network);
        if let Some(provisional) = other.filter(|other| other.provisional) {
            self.delete(ObjectKey::EngineNetwork(provisional.id, copy.node));
        }
        self.put(copy);
    }

    /// Returns another endpoint of the engine that still has this name, renamed to its short engine id. An engine gives
    /// a name to one container at a time, so the other container was renamed or removed.
    fn former_holder(&self, endpoint: &Endpoint, name: &str) -> Option<Endpoint> {
        let other = self.state.endpoint_named(endpoint.network, endpoint.node, name)?;
        let unnamed = Endpoint::short_id(other.engine_id.as_ref()?);
        let loses_name = other.id != endpoint.id && unnamed != name;
        loses_name.then(|| Endpoint { name: unnamed, ..other.clone() })
    }

    /// Updates the names of stopped containers, unless another endpoint has the new name.
    fn rename_stopped(&mut self, known: &EngineNetwork) {
        let stopped: Vec<Endpoint> = self
            .state
            .endpoints_of_node(known.node)
            .filter(|endpoint| endpoint.network == known.network && !endpoint.is_up())
            .cloned()
            .collect();

        for endpoint in stopped {
            let container =
                known.containers.iter().find(|container| Some(&container.id) == endpoint.container_id.as_ref());
            let Some(EngineContainer { name, .. }) = container else { continue };
            if self.state.endpoint_named(known.network, known.node, name).is_none() {
                self.put_with_leases(Endpoint { name: name.clone(), ..endpoint });
            }
        }
    }

    fn check_ifname_free(&self, endpoint: &Endpoint, placed: &PlaceEndpoint) -> Result<(), Rejection> {
        let others = self.state.endpoints_of_sandbox(endpoint.node, &placed.sandbox.key);
        let others: Vec<&Endpoint> = others.filter(|other| other.id != endpoint.id).collect();
        if !Self::names_in_use(&others).contains(&placed.ifname.as_str()) {
            return Ok(());
        }

        let message = format!("container {} has an interface {} already", placed.name, placed.ifname);
        Err(Rejection::new(Reason::IfnameTaken, message, "look at the container's interfaces again"))
    }

    /// Removes the claims, blocks, network reports, unnamed networks and held addresses of a removed node's engine.
    pub(super) fn end_engine(&mut self, node: NodeId) {
        self.drop_claims(|claim| claim.node == node);
        self.drop_engine_networks(|known| known.node == node);
        self.drop_blocks_of_node(node);
        self.drop_host_listings(node);

        let unnamed = self.state.networks.values().filter(|net| net.provisional && net.engine == Some(node));
        for network in unnamed.map(|network| network.id).collect::<Vec<_>>() {
            // Only the removed engine could report the network's name. The removal cannot fail, because a network
            // without a name has no users.
            let _ = RemoveNetwork { network }.apply(self);
        }

        let held = self.state.leases.values().filter(|lease| lease.held_for() == Some(node));
        let releases: Vec<_> = held
            .map(|lease| ReleaseAddress { network: lease.network, address: lease.address, epoch: lease.epoch })
            .collect();
        for release in releases {
            // The release cannot fail: the epoch is current.
            let _ = release.apply(self);
        }
    }
}

/// Returns whether the engine gets the existing lease, unchanged. A restarted engine asks again for the addresses of
/// its running containers and for reserved addresses. A new container may cause the same request. In this case, the
/// creation of the endpoint is rejected later.
fn is_repeated(lease: &Lease, wanted: &HoldAddress) -> bool {
    match lease.state {
        LeaseState::Reserved => lease.reserved_for.as_ref() != Some(&wanted.name),
        LeaseState::Pending | LeaseState::Active | LeaseState::Kept => lease.node == Some(wanted.node),
        LeaseState::Spare | LeaseState::Cooling { .. } => false,
    }
}

fn subnet_of(network: &Network, family: Family) -> Result<&Subnet, Rejection> {
    let of_family = network.subnets.iter().find(|subnet| Family::of(subnet.cidr.addr()) == family);
    of_family.ok_or_else(|| {
        let message = format!("network {} has no {family:?} subnet", network.name);
        Rejection::new(Reason::InvalidAddress, message, "ask for an address of a family that it has")
    })
}

/// Checks that a network has its final name. Until then, the network cannot be used, because the final name may already
/// be taken.
pub(crate) fn check_named(network: &Network) -> Result<(), Rejection> {
    if !network.provisional {
        return Ok(());
    }
    Err(Rejection::new(
        Reason::NetworkProvisional,
        format!("network {} cannot be used yet: the engine that makes it has not told its name", network.name),
        "try again in a moment",
    ))
}

/// Checks the published and the exposed ports of a container.
pub(crate) fn check_ports(container: &str, ports: &[String], service: &HealthAndPorts) -> Result<(), Rejection> {
    check_port_count(container, "publishes", ports.len(), Endpoint::MAX_PORTS)?;
    check_port_count(container, "exposes", service.ports.len(), HealthAndPorts::MAX_PORTS)?;
    ports.iter().try_for_each(|port| name::check_text("port", port, MAX_PORT))
}

fn check_port_count(container: &str, verb: &str, count: usize, limit: usize) -> Result<(), Rejection> {
    if count > limit {
        let message = format!("container {container} {verb} {count} ports");
        return Err(Rejection::new(Reason::TooLarge, message, format!("report {limit} at most")));
    }
    Ok(())
}

/// Checks an id that an engine has given to an object.
pub(crate) fn check_engine_id(what: &str, id: &str) -> Result<(), Rejection> {
    name::check(&format!("{what} of an engine"), id, MAX_ENGINE_ID)
}
