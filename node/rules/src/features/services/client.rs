//! Objects in a container: the tables for its connections to services, and the way back to outside clients.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NetworkId, ServiceId};
use pontoon_model::object::{Endpoint, Family, Sandbox};
use pontoon_model::port::Protocol;

use super::inbound::{self, Inbound, InboundAddress};
use super::own_address::{self, OwnInterface};
use super::table::{Dialect, Pool};
use crate::containers::engine_ports::EnginePorts;
use crate::dataplane::nft::{Set, Table, Value};
use crate::dataplane::object::{Object, Place, ReturnPath};

/// Chain of a waiting container. Its port is down, but `-p` and the engine's bridges lead to other interfaces.
const WAITING_CHAIN: &str = r#"
    chain waiting {
        type filter hook input priority -200; policy drop;
        iifname "lo" accept
        meta l4proto tcp reject with tcp reset
    }"#;

/// An interface of a container on a network with services, with former addresses, or with a host that routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) endpoint: EndpointId,
    pub(crate) network: NetworkId,
    pub(crate) addresses: Vec<IpAddr>,
    /// Number of chains that the largest service of the network needs.
    pub(crate) slots: usize,
    /// `None`: no outside client reaches the interface.
    pub(crate) inbound: Option<Inbound>,
    /// `None`: the container has no port of `docker run -p`.
    pub(crate) own: Option<OwnInterface>,
    /// True if the container waits because another copy may serve.
    pub(crate) waits: bool,
}

impl Interface {
    /// Returns an interface on a network without services.
    fn bare(endpoint: EndpointId, network: NetworkId) -> Self {
        Self { endpoint, network, addresses: Vec::new(), slots: 0, inbound: None, own: None, waits: false }
    }
}

/// Everything that the objects in a container depend on, besides the pools.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Client(pub(crate) Vec<Interface>);

/// Owner of an address that clients translate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PoolKey {
    Service(ServiceId),
    /// A former address, whose only backend is its container, or the successor of that container.
    Former(IpAddr),
}

/// Pools by network and owner.
pub(crate) type Pools = BTreeMap<(NetworkId, PoolKey), Pool>;

/// Returns the pools of one network.
pub(crate) fn pools_of(pools: &Pools, network: NetworkId) -> impl Iterator<Item = &Pool> {
    let from_first = pools.range((network, PoolKey::Service(ServiceId(0)))..);
    from_first.take_while(move |((other, _), _)| *other == network).map(|(_, pool)| pool)
}

/// An interface with its address of one family.
struct AddressedInterface<'a> {
    interface: &'a Interface,
    address: IpAddr,
}

impl Client {
    /// Returns the tables with the elements of `pools`. `whole` adds the other elements and the return paths.
    pub(crate) fn objects(&self, sandbox: &Sandbox, pools: &Pools, whole: bool) -> Vec<Object> {
        let mut objects = Vec::new();
        let place = Place::Sandbox(sandbox.clone());
        let own: Vec<&OwnInterface> = self.own_interfaces().collect();
        let waits = self.0.iter().any(|interface| interface.waits);

        for dialect in [Family::V4, Family::V6].map(Dialect::of) {
            let interfaces = self.interfaces_of(&dialect);
            let inbound: Vec<_> = interfaces
                .iter()
                .filter_map(|own| {
                    Some(InboundAddress { inbound: own.interface.inbound.as_ref()?, address: own.address })
                })
                .collect();

            let mut table = match interfaces.iter().map(|own| own.interface.slots).max() {
                Some(slots) => empty_table(&dialect, place.clone(), slots, &inbound),
                None if waits || own_address::needs_rules(&dialect, &own) => dialect.bare_table(place.clone()),
                None => continue,
            };
            own_address::add_rules(&mut table, &dialect, &own, whole);
            if waits {
                table.rules += WAITING_CHAIN;
            }

            for AddressedInterface { interface, address } in interfaces {
                // A container that waits for its rival still reaches itself, as its health check may need to.
                for pool in pools_of(pools, interface.network).filter(|pool| !pool.addresses.contains(&address)) {
                    let Some(service) = dialect.only(&pool.addresses).next().map(Value::Address) else { continue };
                    pool.add(&mut table, &dialect, dialect.services, &service, Some(address));
                    table.extend(&service_addresses(&dialect), [[service]]);
                }

                if whole && let Some(inbound) = &interface.inbound {
                    inbound.add_elements(&mut table, &dialect, address);
                    objects.extend(inbound.hosts.iter().map(|host| {
                        Object::ReturnPath(ReturnPath {
                            sandbox: sandbox.clone(),
                            family: dialect.family,
                            mark: host.mark(),
                            gateway: dialect.only(&host.addresses).next(),
                        })
                    }));
                }
            }

            objects.push(Object::Table(Box::new(table)));
        }
        objects
    }

    /// Returns the interface of an endpoint, and adds it if the container has no other rules for the endpoint.
    pub(crate) fn interface_of(&mut self, endpoint: &Endpoint) -> &mut Interface {
        let Self(interfaces) = self;

        let known = interfaces.iter().position(|interface| interface.endpoint == endpoint.id);
        let position = known.unwrap_or(interfaces.len());
        if known.is_none() {
            interfaces.push(Interface::bare(endpoint.id, endpoint.network));
        }
        &mut interfaces[position]
    }

    fn own_interfaces(&self) -> impl Iterator<Item = &OwnInterface> {
        self.0.iter().filter_map(|interface| interface.own.as_ref())
    }

    /// Returns the UDP ports of `docker run -p`.
    pub(crate) fn udp_engine_ports(&self) -> Vec<EnginePorts> {
        let ports = self.own_interfaces().flat_map(|interface| &interface.ports);
        ports.filter(|ports| ports.protocol == Protocol::Udp).cloned().collect()
    }

    /// Returns the interfaces that have an address of a family.
    fn interfaces_of(&self, dialect: &Dialect) -> Vec<AddressedInterface<'_>> {
        let Self(interfaces) = self;

        let addressed = interfaces.iter().filter_map(|interface| {
            let address = dialect.only(&interface.addresses).next()?;
            Some(AddressedInterface { interface, address })
        });
        addressed.collect()
    }
}

/// Returns the set of the services' addresses.
fn service_addresses(dialect: &Dialect) -> Set {
    Set::new("addresses", dialect.address)
}

/// Returns a container's table without elements. Two chains send a new connection to the chain of its service:
///
/// - `own` serves the container's processes.
/// - `routed` serves the clients behind a container that is a router.
fn empty_table(dialect: &Dialect, place: Place, slots: usize, inbound: &[InboundAddress<'_>]) -> Table {
    let ip = dialect.ip;
    let is_from_backend = format!("ct original {ip} daddr @addresses");

    let mut table = dialect.table(place, slots, "", &is_from_backend);
    table.sets.push(service_addresses(dialect));
    for (chain, hook) in [("own", "output"), ("routed", "prerouting")] {
        table.rules += &format!(
            "\n    chain {chain} {{ type nat hook {hook} priority -90; policy accept; {ip} daddr vmap @services; }}"
        );
    }

    inbound::add_rules(&mut table, dialect, inbound);
    table
}

/// Returns a table with every kind of a container's rules, for a test of the kernel.
pub fn sample_table() -> Table {
    let inbound = Inbound { mtu: 1450, udp: true, ..Inbound::default() };
    let address = IpAddr::from([203, 0, 113, 1]);
    let dialect = Dialect::of(Family::V4);
    let mut table = empty_table(&dialect, Place::Host, 1, &[InboundAddress { inbound: &inbound, address }]);

    let ports = EnginePorts::parse("0.0.0.0:53->53/udp").into_iter().collect();
    let own = OwnInterface { ifname: "eth0".to_owned(), addresses: vec![address], ports };
    own_address::add_rules(&mut table, &dialect, &[&own], true);
    table
}
