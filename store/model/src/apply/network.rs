//! Creation and removal of networks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::alloc;
use crate::command::{ConfigureNetwork, CreateNetwork, EngineRef, Outcome, WantedMtu};
use crate::encryption::Encryption;
use crate::id::{Epoch, NetworkId, NodeId, Vni};
use crate::name;
use crate::object::{EngineNetwork, Family, Lease, LeaseState, Network, Subnet};
use crate::rejection::{Reason, Rejection};
use crate::subnet::{is_host, overlap};

use super::engine::check_engine_id;
use super::spare::named_first;
use super::{Change, Changing, list};

/// Maximum number of reservations in a new network. Each reservation keeps an address for a container's name.
const MAX_RESERVATIONS: usize = 1024;
/// Maximum length of a description, in bytes.
const MAX_DESCRIPTION: usize = 1024;

impl Network {
    /// Checks the description of a network.
    ///
    /// # Errors
    ///
    /// The text is too long, or has a control character.
    pub fn check_description(text: &str) -> Result<(), Rejection> {
        name::check_text("description", text, MAX_DESCRIPTION)
    }
}

impl Changing<'_> {
    pub(super) fn create_network(&mut self, wanted: &CreateNetwork) -> Result<Outcome, Rejection> {
        if let Some(known) = self.made_already(wanted)? {
            return Ok(Outcome::Network(known));
        }
        self.check_name("network", &wanted.name, name::MAX_NAME)?;
        if let Some(other) = self.state.network_named(&wanted.name) {
            return Err(Rejection::new(
                Reason::NetworkNameTaken,
                format!("there is a network {} already: id {}", other.name, other.id),
                "use another name, or remove that network",
            ));
        }
        self.check_labels(&format!("network {}", wanted.name), &wanted.labels)?;
        let subnets = self.choose_subnets(wanted)?;
        for (name, _) in &wanted.reservations {
            self.check_name("container", name, name::MAX_CONTAINER_NAME)?;
        }
        check_reservations(wanted, &subnets)?;
        let encrypted = self.choose_encrypted(&wanted.shown(), wanted.encrypted)?;
        // In a cluster that encrypts, a later switch of a plain network then needs no change of the MTU.
        let for_tunnel = encrypted || wanted.mtu.is_none() && self.state.encryption() != Encryption::Off;
        let mtu = wanted.mtu.map_or(WantedMtu::Auto, WantedMtu::Fixed);
        let network = Network {
            id: NetworkId::at(self.entry_index),
            name: wanted.name.clone(),
            vni: self.choose_vni(wanted)?,
            mtu: self.choose_mtu(&wanted.shown(), mtu, &subnets, for_tunnel)?,
            mtu_auto: false,
            description: None,
            subnets,
            internal: wanted.internal,
            labels: wanted.labels.clone(),
            created: self.now,
            engine: wanted.engine.as_ref().map(|engine| engine.node),
            provisional: wanted.engine.is_some(),
            written: None,
            encrypted,
            switch: None,
        };
        self.drop_claims(|claim| network.subnets.iter().any(|subnet| overlap(subnet.cidr, claim.cidr)));
        if let Some(EngineRef { node, id }) = wanted.engine.clone() {
            self.put_engine_network(EngineNetwork { network: network.id, node, id, containers: Vec::new() });
        }
        for subnet in &network.subnets {
            self.reserve(network.id, subnet.gateway, Lease::GATEWAY, None);
        }
        for (name, address) in &wanted.reservations {
            self.reserve(network.id, *address, name, Some(name.clone()));
        }
        self.put_network(network.clone());
        Ok(Outcome::Network(network))
    }

    /// Returns the network that the engine has already created under this id.
    fn made_already(&self, wanted: &CreateNetwork) -> Result<Option<Network>, Rejection> {
        let Some(EngineRef { node, id }) = &wanted.engine else { return Ok(None) };
        self.working_node(*node)?;
        check_engine_id("network", id)?;
        Ok(self.state.network_of_engine(*node, id).cloned())
    }

    fn reserve(&mut self, network: NetworkId, address: IpAddr, name: &str, reserved_for: Option<String>) {
        self.put_lease(Lease {
            network,
            address,
            epoch: Epoch::at(self.entry_index),
            state: LeaseState::Reserved,
            endpoint: None,
            node: None,
            name: name.to_owned(),
            since: self.now,
            reserved_for,
            previous: Vec::new(),
        });
    }

    fn choose_vni(&self, wanted: &CreateNetwork) -> Result<Vni, Rejection> {
        if let Some(vni) = wanted.vni {
            return match self.state.networks.values().find(|network| network.vni == vni) {
                Some(other) => Err(Rejection::new(
                    Reason::VniTaken,
                    format!("{} cannot have VNI {vni}: network {} has it", wanted.shown(), other.name),
                    "use another VNI, or none to have one chosen",
                )),
                None => Ok(vni),
            };
        }
        let used: BTreeSet<Vni> = self.state.networks.values().map(|network| network.vni).collect();
        let exhausted = || {
            let message = format!("no free VNI for {} from {} to {}", wanted.shown(), Vni::FIRST_FREE, Vni::MAX);
            Rejection::new(Reason::VniExhausted, message, "give one with --vni, or remove a network")
        };
        alloc::free_vni(&used).ok_or_else(exhausted)
    }

    pub(super) fn configure_network(&mut self, wanted: &ConfigureNetwork) -> Result<Outcome, Rejection> {
        let old = self.network(wanted.network)?;
        let (mut network, shown) = (old.clone(), format!("network {}", old.name));
        if wanted.encrypted.is_some() {
            network.encrypted = self.choose_encrypted(&shown, wanted.encrypted)?;
            network.switch = self.switch_to(old, network.encrypted, &wanted.skip)?;
        }
        if network.encrypted && !old.encrypted {
            network.mtu = network.mtu.min(self.choose_mtu(&shown, WantedMtu::Auto, &network.subnets, true)?);
        }
        if let Some(mtu) = wanted.mtu {
            network.mtu = self.choose_mtu(&shown, mtu, &network.subnets, network.needs_tunnel())?;
            network.mtu_auto = mtu == WantedMtu::Auto;
        }
        network.labels.retain(|key, _| !wanted.remove_labels.contains(key));
        network.labels.extend(wanted.set_labels.clone());
        self.check_labels(&shown, &network.labels)?;
        if let Some(text) = &wanted.description {
            Network::check_description(text)?;
            network.description = Some(text.clone()).filter(|text| !text.is_empty());
        }
        if network != *old {
            self.put_network(network.clone());
        }
        Ok(Outcome::Network(network))
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<Outcome, Rejection> {
        let network = self.network(id)?.clone();
        let users = self.users(id);
        if !users.is_empty() {
            let count =
                if users.len() == 1 { "1 container is".to_owned() } else { format!("{} containers are", users.len()) };
            return Err(Rejection::new(
                Reason::NetworkInUse,
                format!("network {} cannot be removed: {count} on it: {}", network.name, list(users.into_iter())),
                "detach them, or remove the containers, first; what a host without its engine still has goes with the host \
                 (pontoon leave --force)",
            ));
        }
        let addresses: Vec<IpAddr> = self.state.leases_of_network(id).map(|lease| lease.address).collect();
        for address in addresses {
            self.drop_lease(id, address);
        }
        self.drop_engine_networks(|known| known.network == id);
        self.change(Change::Network(id), |state| state.networks.remove(&id));
        Ok(Outcome::Network(network))
    }

    /// Describes the users of a network: endpoints, containers that are starting, and stopped containers of engines.
    fn users(&self, network: NetworkId) -> Vec<String> {
        let node = |id: NodeId| self.state.nodes.get(&id).map_or("?", |node| &node.name);
        let endpoints = named_first(self.state.endpoints_of_network(network)).into_iter().map(|endpoint| {
            let addresses: Vec<String> = endpoint.addresses.iter().map(IpAddr::to_string).collect();
            let how = if endpoint.is_up() { addresses.join(", ") } else { "not running".to_owned() };
            format!("{} on node {} ({how})", endpoint.name, node(endpoint.node))
        });
        let held = self.state.leases_of_network(network).filter_map(|lease| Some((lease.address, lease.held_for()?)));
        let starting = held.map(|(address, id)| format!("one that starts on node {} ({address})", node(id)));
        let has_endpoint = |id: &str| {
            self.state.endpoints_of_network(network).any(|endpoint| endpoint.container_id.as_deref() == Some(id))
        };
        let known = self.state.engines_of_network(network);
        let containers = known.flat_map(|known| known.containers.iter().map(|container| (known.node, container)));
        let stopped = containers.filter(|(_, container)| !has_endpoint(&container.id));
        let stopped = stopped.map(|(id, container)| format!("{} on node {} (not running)", container.name, node(id)));
        endpoints.chain(starting).chain(stopped).collect()
    }
}

fn check_reservations(wanted: &CreateNetwork, subnets: &[Subnet]) -> Result<(), Rejection> {
    if wanted.reservations.len() > MAX_RESERVATIONS {
        let message = format!("network {} would have {} reservations", wanted.name, wanted.reservations.len());
        return Err(Rejection::new(Reason::TooLarge, message, format!("use {MAX_RESERVATIONS} at most")));
    }
    let mut names = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for (name, address) in &wanted.reservations {
        let refuse = |reason: Reason, why: String, hint: &str| {
            let message = format!("{address} of {} cannot be kept for {name}: {why}", wanted.shown());
            Err(Rejection::new(reason, message, hint))
        };
        let cidrs = || list(subnets.iter().map(|subnet| subnet.cidr.to_string()));
        if !subnets.iter().any(|subnet| is_host(subnet.cidr, *address)) {
            let why = format!("it is not a host address of {}", cidrs());
            return refuse(Reason::InvalidAddress, why, "use an address that a container can have");
        }
        if subnets.iter().any(|subnet| subnet.gateway == *address) {
            return refuse(Reason::AddressReserved, "it is the gateway".to_owned(), "use another address");
        }
        if !addresses.insert(*address) {
            let why = "it is kept for another name already".to_owned();
            return refuse(Reason::AddressReserved, why, "keep each address for one name");
        }
        if !names.insert((name, Family::of(*address))) {
            let why = "another address of this family is".to_owned();
            return refuse(Reason::AddressReserved, why, "keep one address of each family for a name");
        }
    }
    Ok(())
}
