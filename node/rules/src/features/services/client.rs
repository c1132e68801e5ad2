//! Objects in a container: the tables for its connections to services, and the way back to outside clients.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NetworkId, ServiceId};
use pontoon_model::object::{Family, Sandbox};

use super::inbound::{self, Inbound};
use super::table::{Dialect, Pool};
use crate::dataplane::nft::{Set, Table, Value};
use crate::dataplane::object::ReturnPath;
use crate::dataplane::object::{Object, Place};

/// An interface of a container on a network with services, or with a host that routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) endpoint: EndpointId,
    pub(crate) network: NetworkId,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) slots: usize,
    pub(crate) inbound: Option<Inbound>,
}

/// Everything that the objects in a container depend on, besides the pools.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Client(pub(crate) Vec<Interface>);

/// Pools by network and service.
pub(crate) type Pools = BTreeMap<(NetworkId, ServiceId), Pool>;

pub(crate) fn pools_of(pools: &Pools, network: NetworkId) -> impl Iterator<Item = &Pool> {
    pools.range((network, ServiceId(0))..=(network, ServiceId(u64::MAX))).map(|(_, pool)| pool)
}

impl Client {
    /// Returns the tables with the elements of `pools`. `whole` adds the other elements and the return paths.
    pub(crate) fn objects(&self, sandbox: &Sandbox, pools: &Pools, whole: bool) -> Vec<Object> {
        let mut objects = Vec::new();
        for dialect in [Family::V4, Family::V6].map(Dialect::of) {
            let own: Vec<_> = self.0.iter().filter_map(|of| Some((of, dialect.only(&of.addresses).next()?))).collect();
            let Some(slots) = own.iter().map(|(interface, _)| interface.slots).max() else { continue };
            let inbound: Vec<_> =
                own.iter().filter_map(|(of, address)| Some((of.inbound.as_ref()?, *address))).collect();
            let mut table = rules(&dialect, Place::Sandbox(sandbox.clone()), slots, &inbound);
            for (interface, own) in &own {
                for pool in pools_of(pools, interface.network) {
                    let Some(address) = dialect.only(&pool.addresses).next().map(Value::Address) else { continue };
                    pool.add(&mut table, &dialect, dialect.maps(), &address, Some(*own));
                    table.extend(&addresses(&dialect), [[address]]);
                }

                let Some(inbound) = interface.inbound.as_ref().filter(|_| whole) else { continue };
                inbound.add_elements(&mut table, &dialect, *own);
                objects.extend(inbound.hosts.iter().map(|host| {
                    let gateway = dialect.only(&host.addresses).next();
                    Object::ReturnPath(ReturnPath {
                        sandbox: sandbox.clone(),
                        family: dialect.family,
                        mark: host.mark(),
                        gateway,
                    })
                }));
            }
            objects.push(Object::Table(Box::new(table)));
        }
        objects
    }
}

/// Returns the set of the services' addresses.
fn addresses(dialect: &Dialect) -> Set {
    Set::new("addresses", dialect.address)
}

/// Returns a table without elements. Chain `routed` serves the clients behind a container that is a router.
fn rules(dialect: &Dialect, place: Place, slots: usize, inbound: &[(&Inbound, IpAddr)]) -> Table {
    let ip = dialect.ip;
    let mut table = dialect.table(place, slots, "", &format!("ct original {ip} daddr @addresses"));
    table.sets.push(addresses(dialect));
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
    rules(&Dialect::of(Family::V4), Place::Host, 1, &[(&inbound, IpAddr::from([203, 0, 113, 1]))])
}
