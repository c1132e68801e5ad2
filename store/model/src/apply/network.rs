//! Creation and removal of networks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_proto::{ShellCommand, v1};

use super::engine::check_engine_id;
use super::spare::named_first;
use super::{Changing, ObjectKey, list};
use crate::codec::field::{field, message};
use crate::command::{Action, Outcome, RemoveNetwork, highest};
use crate::discovery::{LabelPrefixes, parse_prefixes};
use crate::encryption::Encryption;
use crate::id::{Epoch, NetworkId, NodeId, Vni};
use crate::level::{DECLARATIONS, DISCOVERY, ENCRYPTION, ENGINES, IPV6_ONLY, PATHS, POLICIES, RISING_MTUS, SITES};
use crate::object::{Claim, EngineNetwork, Family, Labels, Lease, LeaseState, Network, Subnet};
use crate::pools::is_size;
use crate::rejection::{Reason, Rejection};
use crate::subnet::{is_host, overlap};
use crate::{alloc, audit, name};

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

/// Arguments of [`crate::command::Command::CreateNetwork`]. Unset or empty fields are chosen automatically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateNetwork {
    /// Name.
    pub name: String,
    /// Subnets, at most one per family.
    pub subnets: Vec<WantedSubnet>,
    /// MTU.
    pub mtu: Option<u32>,
    /// VNI.
    pub vni: Option<Vni>,
    /// True for a network without egress.
    pub internal: bool,
    /// Labels.
    pub labels: Labels,
    /// True for a network with an IPv6 subnet.
    pub ipv6: bool,
    /// True for a network without an IPv4 subnet. Needs `ipv6`.
    pub no_ipv4: bool,
    /// Reserved addresses, each with the name of the container that may use the address.
    pub reservations: Vec<(String, IpAddr)>,
    /// True to allow a subnet that overlaps a route of a ready node.
    pub force: bool,
    /// Engine that creates the network, and the engine's id of the network. The real name follows with
    /// [`crate::command::Command::NameNetwork`]. The network may use subnets that the node has claimed.
    pub engine: Option<EngineRef>,
    /// True for an encrypted network. `None`: the cluster's rule decides.
    pub encrypted: Option<bool>,
    /// True for a network that carries multicast and broadcast between hosts.
    pub multicast: bool,
    /// Prefixes of the labels that the discovery socket shows.
    pub discover: Vec<String>,
}

impl CreateNetwork {
    /// Returns the network's name for messages. A network that an engine creates has no name yet.
    pub(crate) fn shown(&self) -> String {
        if self.name.is_empty() || self.engine.is_some() {
            "a new network".to_owned()
        } else {
            format!("network {}", self.name)
        }
    }

    /// Returns whether the network may use a claim: the engine that creates the network made the claim, for exactly
    /// this prefix.
    pub(crate) fn may_have(&self, claim: &Claim, cidr: IpNet) -> bool {
        claim.cidr == cidr && self.engine.as_ref().is_some_and(|engine| engine.node == claim.node)
    }
}

/// A requested subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedSubnet {
    /// The prefix as typed. `apply` rejects host bits, a /31 and a /32.
    pub cidr: IpNet,
    /// Gateway. `None`: the first host address.
    pub gateway: Option<IpAddr>,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
}

/// An object of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineRef {
    /// Node of the engine.
    pub node: NodeId,
    /// The engine's id of the object.
    pub id: String,
}

message!(WantedSubnet = v1::Subnet, "subnet" { cidr, gateway, ip_range });
message!(EngineRef = v1::EngineRef { node, id });
message!(CreateNetwork = v1::CreateNetwork, "create_network" {
    name, subnets, mtu, vni, internal, labels, ipv6, no_ipv4, reservations, force, engine, encrypted, multicast,
    discover
});

impl Action for CreateNetwork {
    fn feature_level(&self) -> u32 {
        highest([
            (self.subnets.iter().any(|subnet| is_size(subnet.cidr)), SITES),
            (!self.discover.is_empty(), DISCOVERY),
            (self.multicast, POLICIES),
            (self.no_ipv4, IPV6_ONLY),
            (self.encrypted == Some(true), ENCRYPTION),
            (self.engine.is_some(), ENGINES),
        ])
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        // A network that an engine creates has no name yet: `NameNetwork` is audited instead.
        audit::describe("created", outcome).filter(|_| self.engine.is_none())
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        if let Some(known) = change.made_already(self)? {
            return Ok(Outcome::Network(known));
        }

        change.check_name("network", &self.name, name::MAX_NAME)?;
        self.check_name_free(change)?;

        let network = self.network(change, NetworkId::at(change.entry_index))?;
        self.put(change, network.clone());
        Ok(Outcome::Network(network))
    }
}

impl CreateNetwork {
    pub(crate) fn check_name_free(&self, change: &Changing<'_>) -> Result<(), Rejection> {
        let Some(other) = change.state.network_named(&self.name) else { return Ok(()) };

        Err(Rejection::new(
            Reason::NetworkNameTaken,
            format!("there is a network {} already: id {}", other.name, other.id),
            "use another name, or remove that network",
        ))
    }

    /// Checks the settings apart from the name, and returns the new network.
    pub(crate) fn network(&self, change: &Changing<'_>, id: NetworkId) -> Result<Network, Rejection> {
        change.check_labels(&format!("network {}", self.name), &self.labels)?;

        let subnets = change.choose_subnets(self)?;
        for (name, _) in &self.reservations {
            change.check_name("container", name, name::MAX_CONTAINER_NAME)?;
        }
        check_reservations(self, &subnets)?;

        // A request whose MTU fits no tunnel keeps its plain network.
        let mtu = self.mtu.map_or(WantedMtu::Auto, WantedMtu::Fixed);
        let crosses_nat = self.encrypted != Some(false)
            && change.state.encrypts_for_nat()
            && change.choose_mtu(&self.shown(), mtu, &subnets, true).is_ok();

        let encrypted = change.choose_encrypted(&self.shown(), self.encrypted)? || crosses_nat;
        // In a cluster that encrypts, a later switch of a plain network then needs no change of the MTU.
        let for_tunnel = encrypted || self.mtu.is_none() && change.state.encryption() != Encryption::Off;

        Ok(Network {
            id,
            name: self.name.clone(),
            vni: change.choose_vni(self)?,
            mtu: change.choose_mtu(&self.shown(), mtu, &subnets, for_tunnel)?,
            // The lines of homes are often narrower than their hosts' interfaces.
            mtu_auto: crosses_nat && self.mtu.is_none(),
            description: None,
            subnets,
            internal: self.internal,
            labels: self.labels.clone(),
            created: change.now,
            engine: self.engine.as_ref().map(|engine| engine.node),
            provisional: self.engine.is_some(),
            written: None,
            encrypted,
            switch: None,
            multicast: self.multicast,
            discover: parse_prefixes(&self.discover)?,
            draft: false,
        })
    }

    /// Writes the new network, with its reserved addresses and its copy in the engine.
    pub(crate) fn put(&self, change: &mut Changing<'_>, network: Network) {
        change.drop_claims(|claim| network.subnets.iter().any(|subnet| overlap(subnet.cidr, claim.cidr)));
        if let Some(EngineRef { node, id }) = self.engine.clone() {
            change.put_copy(EngineNetwork { network: network.id, node, id, containers: Vec::new() });
        }
        for subnet in &network.subnets {
            change.reserve(network.id, subnet.gateway, Lease::GATEWAY, None);
        }
        for (name, address) in &self.reservations {
            change.reserve(network.id, *address, name, Some(name.clone()));
        }
        change.put(network);
    }
}

/// Arguments of [`crate::command::Command::ConfigureNetwork`]. `None` keeps a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigureNetwork {
    /// Network.
    pub network: NetworkId,
    /// MTU.
    pub mtu: Option<WantedMtu>,
    /// Labels to set.
    pub set_labels: Labels,
    /// Keys of the labels to remove.
    pub remove_labels: Vec<String>,
    /// Description. An empty text removes the description.
    pub description: Option<String>,
    /// True to switch the encryption on, false to switch the encryption off.
    pub encrypted: Option<bool>,
    /// Nodes that the switch does not wait for.
    pub skip: BTreeSet<NodeId>,
    /// Prefixes of the labels that the discovery socket shows.
    pub discover: Option<LabelPrefixes>,
}

/// Requested MTU of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedMtu {
    /// The largest MTU that fits all paths. The cluster lowers the MTU when a path shrinks.
    Auto,
    /// This number of bytes.
    Fixed(u32),
}

field!(WantedMtu as u32, Infallible, |mtu| if let Self::Fixed(mtu) = mtu { *mtu } else { 0 }, |mtu| Ok(if mtu == 0 {
    Self::Auto
} else {
    Self::Fixed(mtu)
}));
message!(
    ConfigureNetwork =
        v1::ConfigureNetwork { network, mtu, set_labels, remove_labels, description, encrypted, skip, discover }
);

impl Action for ConfigureNetwork {
    fn feature_level(&self) -> u32 {
        highest([(self.discover.is_some(), DISCOVERY), (self.encrypted.is_some(), ENCRYPTION), (true, PATHS)])
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let verb = match self.encrypted {
            Some(true) => "encrypted",
            Some(false) => "ended the encryption of",
            None => "changed",
        };
        audit::describe(verb, outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let old = change.network(self.network)?;
        let shown = format!("network {}", old.name);
        let mut network = old.clone();

        if self.encrypted.is_some() {
            network.encrypted = change.choose_encrypted(&shown, self.encrypted)?;
            network.switch = change.switch_to(old, network.encrypted, &self.skip)?;
        }

        if network.encrypted && !old.encrypted {
            let fitting = change.choose_mtu(&shown, WantedMtu::Auto, &network.subnets, true)?;
            // An automatic MTU would rise above a lower MTU of the user.
            let is_users = network.mtu < fitting && change.state.has_level(RISING_MTUS);

            network.mtu = network.mtu.min(fitting);
            network.mtu_auto |= change.state.encrypts_for_nat() && !is_users;
        }
        if let Some(mtu) = self.mtu {
            network.mtu = change.choose_mtu(&shown, mtu, &network.subnets, network.needs_tunnel())?;
            network.mtu_auto = mtu == WantedMtu::Auto;
        }

        network.labels.retain(|key, _| !self.remove_labels.contains(key));
        network.labels.extend(self.set_labels.clone());
        change.check_labels(&shown, &network.labels)?;

        if let Some(text) = &self.description {
            Network::check_description(text)?;
            network.description = Some(text.clone()).filter(|text| !text.is_empty());
        }

        if let Some(wanted) = &self.discover {
            network.discover = parse_prefixes(&wanted.prefixes)?;
        }

        if network != *old {
            change.put(network.clone());
        }
        if network.discover.is_empty() {
            change.drop_listings(network.id);
        }
        Ok(Outcome::Network(network))
    }
}

message!(RemoveNetwork = v1::RemoveNetwork { network });

impl Action for RemoveNetwork {
    fn feature_level(&self) -> u32 {
        1
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("removed", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network: id } = *self;
        let network = change.network(id)?.clone();
        let users = change.users(id);
        if !users.is_empty() {
            let count =
                if users.len() == 1 { "1 container is".to_owned() } else { format!("{} containers are", users.len()) };
            return Err(Rejection::new(
                Reason::NetworkInUse,
                format!("network {} cannot be removed: {count} on it: {}", network.name, list(users.into_iter())),
                "first remove these containers (docker rm), or disconnect them (docker network disconnect, or pontoon detach \
                 after pontoon attach); if Docker is gone from their host for good, run pontoon leave --force there",
            ));
        }

        change.end_objects(&network)?;
        let addresses: Vec<IpAddr> = change.state.leases_of_network(id).map(|lease| lease.address).collect();
        for address in addresses {
            change.drop_lease(id, address);
        }
        change.drop_engine_networks(|known| known.network == id);
        change.drop_listings(id);
        change.delete_all(|state| state.blocks_of(id).map(|block| ObjectKey::Block(id, block.node)).collect());
        change.delete(ObjectKey::Network(id));
        Ok(Outcome::Network(network))
    }
}

impl Changing<'_> {
    /// Removes the services, movable addresses and host links of a network. Refuses to remove the result of a user's
    /// command.
    fn end_objects(&mut self, network: &Network) -> Result<(), Rejection> {
        let id = network.id;
        let name = &network.name;
        let refuse = |why: String, hint: String| {
            Err(Rejection::new(Reason::NetworkInUse, format!("network {name} cannot be removed: {why}"), hint))
        };

        if let Some(service) = self.state.services_of(id).find(|service| !service.is_only_declared()) {
            let remove = ShellCommand::new("pontoon service rm").arg(self.state.full_name(service));
            let hint = format!("run {remove} first");
            return refuse(format!("service {} is on it", service.name), hint);
        }
        if let Some(link) = self.state.links_of(id).find(|link| link.exposure.is_some()) {
            let node = &self.node(link.node)?.name;
            let undo = ShellCommand::new("pontoon expose").arg(name).words("--undo");
            return refuse(format!("node {node} is exposed on it"), format!("run {undo} on {node} first"));
        }
        if self.state.rules_of(id).next().is_some() {
            let remove = ShellCommand::new("pontoon policy rm").arg(name).words("--all");
            return refuse("its policy has rules".to_owned(), format!("run {remove} first"));
        }
        if let Some(movable) = self.state.movables_of(id).find(|movable| !movable.declared) {
            let remove = ShellCommand::new("pontoon address rm").arg(format!("{}.{name}", movable.name));
            let hint = format!("run {remove} first");
            return refuse(format!("movable address {} is on it", movable.name), hint);
        }

        self.delete_all(|state| {
            state.movables_of(id).map(|movable| ObjectKey::MovableAddress(id, movable.id)).collect()
        });

        // The network has no containers, so only the endpoints of host links are left.
        let hosts: Vec<_> = self.state.endpoints_of_network(id).cloned().collect();
        for host in &hosts {
            self.end_endpoint(host);
        }

        self.delete_all(|state| {
            state.services_of(id).map(|service| ObjectKey::VirtualService(id, service.id)).collect()
        });
        Ok(())
    }

    /// Returns a network for a message. No user knows the name of a provisional network.
    pub(super) fn shown(&self, network: &Network) -> String {
        let is_nameless = network.provisional && self.state.has_level(DECLARATIONS);

        match network.engine.and_then(|node| self.state.nodes.get(&node)).filter(|_| is_nameless) {
            Some(node) => format!("a network in Docker on node {}", node.name),
            None => format!("network {}", network.name),
        }
    }

    /// Returns the network that the engine has already created under this id.
    pub(crate) fn made_already(&self, wanted: &CreateNetwork) -> Result<Option<Network>, Rejection> {
        let Some(EngineRef { node, id }) = &wanted.engine else { return Ok(None) };
        self.working_node(*node)?;
        check_engine_id("network", id)?;
        Ok(self.state.network_of_engine(*node, id).cloned())
    }

    fn reserve(&mut self, network: NetworkId, address: IpAddr, name: &str, reserved_for: Option<String>) {
        self.put(Lease {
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
            self.check_not_waiting(Reason::VniTaken, &format!("VNI {vni}"), |removed| removed.vni == vni)?;
            return match self.state.networks.values().find(|network| network.vni == vni) {
                Some(other) => Err(Rejection::new(
                    Reason::VniTaken,
                    format!("{} cannot have VNI {vni}: {} has it", wanted.shown(), self.shown(other)),
                    "use another VNI, or none to have one chosen",
                )),
                None => Ok(vni),
            };
        }

        let used: BTreeSet<Vni> = self.state.networks_on_hosts().map(|network| network.vni).collect();
        let exhausted = || {
            let message = format!("no free VNI for {} from {} to {}", wanted.shown(), Vni::FIRST_FREE, Vni::MAX);
            Rejection::new(Reason::VniExhausted, message, "give one with --vni, or remove a network")
        };
        alloc::free_vni(&used).ok_or_else(exhausted)
    }

    /// Describes the users of a network: endpoints, containers that are starting, and stopped containers of engines.
    fn users(&self, network: NetworkId) -> Vec<String> {
        let node_name = |id: NodeId| self.state.nodes.get(&id).map_or("?", |node| &node.name);
        let mut users = Vec::new();

        for endpoint in named_first(self.state.endpoints_of_network(network).filter(|endpoint| !endpoint.is_host())) {
            let addresses: Vec<String> = endpoint.addresses.iter().map(IpAddr::to_string).collect();
            let detail = if endpoint.is_up() { addresses.join(", ") } else { "not running".to_owned() };
            users.push(format!("{} on node {} ({detail})", endpoint.name, node_name(endpoint.node)));
        }

        for lease in self.state.leases_of_network(network) {
            if let Some(node) = lease.held_for() {
                users.push(format!("one that starts on node {} ({})", node_name(node), lease.address));
            }
        }

        let has_endpoint = |id: &str| {
            self.state.endpoints_of_network(network).any(|endpoint| endpoint.container_id.as_deref() == Some(id))
        };
        for known in self.state.engines_of_network(network) {
            for container in known.containers.iter().filter(|container| !has_endpoint(&container.id)) {
                users.push(format!("{} on node {} (not running)", container.name, node_name(known.node)));
            }
        }
        users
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

        if !subnets.iter().any(|subnet| is_host(subnet.cidr, *address)) {
            let cidrs = list(subnets.iter().map(|subnet| subnet.cidr.to_string()));
            let why = format!("it is not a host address of {cidrs}");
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
