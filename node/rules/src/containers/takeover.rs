//! The addresses that `pontoon node takeover` takes, and the advice before and after it (docs/outages.md).

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::audit::Origin;
use pontoon_model::id::{Mac, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network, Node};
use pontoon_model::owner::Owner;
use pontoon_model::port::Port;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_model::takeover::{AddressOwner, Takeover};
use pontoon_proto::ShellCommand;

use super::published::{held_ports, requested_ports};
use super::table::{DisplacedContainer, Table};
use crate::cluster::notice::Notice;
#[doc(hidden)]
pub use crate::compat::texts::{conflict_cure, takeover_warnings as warnings};

/// A user's word that a host is off.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DeadHost<'a> {
    view: &'a State,
    me: NodeId,
    host: &'a Node,
}

impl<'a> DeadHost<'a> {
    /// Returns a host as node `me` has it in its view.
    pub fn new(view: &'a State, me: NodeId, host: &'a Node) -> Self {
        Self { view, me, host }
    }

    /// Returns the takeovers of the host's fixed addresses, of the containers that keep a published port, and of the
    /// `named` addresses. `others_answer`: no third host is silent.
    ///
    /// # Errors
    ///
    /// The host does not have a named address.
    pub fn takeovers(
        &self,
        named: &[IpAddr],
        others_answer: bool,
        origin: Option<&Origin>,
    ) -> Result<Vec<Takeover>, Rejection> {
        let mut addresses = self.fixed_addresses();
        addresses.extend(self.port_holders().flat_map(addresses_of));
        for &address in named {
            addresses.extend(self.named_addresses(address, others_answer)?);
        }

        let usable = addresses.into_iter().filter(|(network, _)| self.view.check_usable(*network, self.me).is_ok());
        Ok(usable.map(|(network, address)| self.takeover(network, address, origin)).collect())
    }

    /// Returns the takeovers whose addresses this node has got from the host, and still has.
    pub fn taken(&self) -> impl Iterator<Item = &'a Takeover> {
        let Self { view, me, host } = *self;
        let own = view.networks.keys().filter_map(move |network| view.blocks.get(&(*network, me)));

        own.flat_map(|block| &block.takeovers).filter(move |takeover| {
            takeover.node == me && takeover.from == host.id && view.may_use(takeover.network, me, takeover.address)
        })
    }

    /// Returns the advice for a container that needs an address of the host, or an unused address.
    pub fn advice(&self, network: NetworkId, address: IpAddr) -> String {
        let mut command = ShellCommand::new("pontoon node takeover").arg(&self.host.name);
        if !self.fixed_addresses().contains(&(network, address)) {
            command = command.option("--ip", address);
        }

        format!("if {} is off, run `{command}`, and start the container again", self.host.name)
    }

    /// Returns the addresses of the host's fixed containers, and the reserved addresses of its blocks.
    fn fixed_addresses(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        let Self { view, host, .. } = *self;
        let fixed = view.endpoints_of_node(host.id).filter(|endpoint| is_fixed(view, endpoint));
        let mut addresses: BTreeSet<_> = fixed.flat_map(addresses_of).collect();

        for block in view.blocks.values().filter(|block| block.node == host.id) {
            let reserved = block.addresses.iter().filter(|address| is_reserved(view, block.network, **address));
            addresses.extend(reserved.map(|address| (block.network, *address)));
        }
        addresses
    }

    /// Returns the host's containers with a published port that no container of this node has. A takeover ends their
    /// endpoints, and so frees their ports.
    fn port_holders(&self) -> impl Iterator<Item = &'a Endpoint> {
        let Self { view, me, host } = *self;
        let own: BTreeSet<Port> = view.containers_of_node(me).flat_map(|own| held_ports(view, own)).collect();

        view.containers_of_node(host.id).filter(move |endpoint| {
            endpoint.owner() == Owner::Engine
                && requested_ports(view, endpoint).iter().any(|requested| !own.contains(&requested.port))
        })
    }

    /// Returns an address that a user names, with the other addresses of its container.
    fn named_addresses(&self, address: IpAddr, others_answer: bool) -> Result<Vec<(NetworkId, IpAddr)>, Rejection> {
        let Self { view, me, host } = *self;
        let refuse = |reason, why: &str, hint: &str| {
            Err(Rejection::new(reason, format!("cannot take {address} over from {}: {why}", host.name), hint))
        };

        let has_address = |network: &&Network| self.takeover(network.id, address, None).fits(network);
        let Some(network) = view.networks.values().find(has_address).map(|network| network.id) else {
            return refuse(Reason::InvalidAddress, "it is no host address of a network", "see `pontoon network ls`");
        };
        view.check_usable(network, me)?;

        match view.owner_of(network, address) {
            AddressOwner::Engine(node) if node == me => Ok(Vec::new()),
            AddressOwner::Engine(node) if node == host.id => {
                let holder = view.endpoint_with_address(network, address);
                Ok(holder.map_or_else(|| vec![(network, address)], |holder| addresses_of(holder).collect()))
            }
            AddressOwner::Nobody if others_answer => Ok(vec![(network, address)]),
            AddressOwner::Nobody => {
                let why = "the address is unused as far as this host knows, but another silent host may have got it";
                refuse(Reason::AddressTaken, why, "bring that host back, or use another address")
            }
            _ => {
                let hint = format!("see `{}`", ShellCommand::new("pontoon lease inspect").arg(address));
                refuse(Reason::AddressTaken, "the address does not belong to Docker on that host", &hint)
            }
        }
    }

    fn takeover(&self, network: NetworkId, address: IpAddr, origin: Option<&Origin>) -> Takeover {
        let holder = self.view.endpoint_with_address(network, address);
        let round = self.view.latest_takeover(network, address).map_or(0, |latest| latest.round);

        Takeover {
            network,
            address,
            round: round + 1,
            node: self.me,
            from: self.host.id,
            container: holder.map(|holder| holder.name.clone()).unwrap_or_default(),
            mac: holder.and_then(chosen_mac),
            origin: origin.map(Origin::sanitized),
        }
    }
}

/// Returns whether `pontoon node takeover` can take the addresses of a container without being told them.
pub fn may_be_taken_over(state: &State, endpoint: &Endpoint) -> bool {
    is_fixed(state, endpoint) || !requested_ports(state, endpoint).is_empty()
}

/// Returns whether a user has chosen or reserved an address or the MAC of an engine's container.
fn is_fixed(state: &State, endpoint: &Endpoint) -> bool {
    let copy = state.engine_networks.get(&(endpoint.network, endpoint.node));
    let mut listed = copy.into_iter().flat_map(|copy| &copy.containers);

    endpoint.owner() == Owner::Engine
        && (listed.any(|container| container.fixed && Some(&container.id) == endpoint.container_id.as_ref())
            || addresses_of(endpoint).any(|(network, address)| is_reserved(state, network, address))
            || chosen_mac(endpoint).is_some())
}

fn is_reserved(state: &State, network: NetworkId, address: IpAddr) -> bool {
    state.leases.get(&(network, address)).is_some_and(|lease| lease.reserved_for.is_some())
}

/// Returns the MAC of an endpoint, unless Pontoon may have made the MAC.
fn chosen_mac(endpoint: &Endpoint) -> Option<Mac> {
    Some(endpoint.mac).filter(|mac| *mac != Mac::usual(&endpoint.addresses) && !mac.may_be_drawn())
}

fn addresses_of(endpoint: &Endpoint) -> impl Iterator<Item = (NetworkId, IpAddr)> {
    endpoint.addresses.iter().map(|address| (endpoint.network, *address))
}

/// Returns the warnings of node `me`: its displaced containers, and its takeovers that the log lacks.
#[doc(hidden)]
pub fn notices(view: &State, me: NodeId, table: &Table) -> Vec<Notice> {
    let mut warnings = Vec::new();

    for (id, holding) in &table.holdings {
        let Some(network) = view.networks.get(id) else { continue };
        warnings.extend(holding.displaced().iter().map(|container| displacement(view, me, network, container)));

        for Takeover { address, from, .. } in holding.takeovers().iter().filter(|takeover| takeover.node == me) {
            warnings.push(Notice::new(
                format!(
                    "{} has taken {address} (network {}) over from {}, whose containers give the address up when \
                     the hosts meet",
                    node_name(view, me),
                    network.name,
                    node_name(view, *from)
                ),
                "the cluster records the takeover when it has a majority",
            ));
        }
    }
    warnings
}

/// Caution for each cure that removes a copy.
const SAVE_FIRST: &str = "before you remove a container, save its files outside its volumes";

/// Describes a displaced container of node `me`, with the cures.
fn displacement(view: &State, me: NodeId, network: &Network, container: &DisplacedContainer) -> Notice {
    let DisplacedContainer { name, addresses, .. } = container;
    let listed: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    let loss = format!("container {name} has lost network {} ({}) in a takeover", network.name, listed.join(", "));

    let by_address = addresses.iter().filter_map(|address| view.endpoint_with_address(network.id, *address));
    let by_mac = Mac::new(container.mac).and_then(|mac| view.endpoint_with_mac(network.id, mac));
    let holder = by_address.chain(by_mac).find(|holder| holder.node != me);

    let notice = match holder {
        Some(holder) => conflict_notice(view, me, name, holder),
        None => {
            let remove = ShellCommand::new("docker rm -f").arg(name);
            let restart = ShellCommand::new("docker restart").arg(name);
            Notice::new(
                "no container has its place",
                format!("on {}, run `{restart}` or `{remove}`; {SAVE_FIRST}", node_name(view, me)),
            )
        }
    };
    notice.after(&format!("{loss}:"))
}

/// Returns the rival and the cures for a container of node `me` whose address or MAC a container of another host has.
#[doc(hidden)]
pub fn conflict_notice(view: &State, me: NodeId, container: &str, holder: &Endpoint) -> Notice {
    let here = node_name(view, me);
    let there = node_name(view, holder.node);

    let remove = ShellCommand::new("docker rm -f").arg(container);
    let remove_holder = ShellCommand::new("docker rm -f").arg(&holder.name);
    let restart = ShellCommand::new("docker restart").arg(container);
    Notice::new(
        format!("{} on {there} has its place since {}, and may have newer data", holder.name, holder.created),
        format!(
            "{SAVE_FIRST}; to keep that container, run `{remove}` on {here}; to use this one, run `{remove_holder}` \
             on {there}, and then `{restart}` on {here}"
        ),
    )
}

fn node_name(view: &State, node: NodeId) -> &str {
    view.nodes.get(&node).map_or("a removed node", |node| &node.name)
}
