//! The host's table and routes for its containers with one interface.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use pontoon_rules::dataplane::desired::Extent;
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::features::one_interface::{HostAccess, HostRoute, Swap, TABLE_FAMILY};

use super::address::{self, PROTOCOL};
use super::error::{KernelError, Refusal};
use super::facts::is_on_link;
use super::fast_path::filter::LOOPBACK;
use super::nft::{OutboundAlarm, Shapes, Tables};
use super::socket::Netlink;
use super::{link, sysctl};

/// Number of the table with the host's own addresses (`RT_TABLE_LOCAL`).
const LOCAL_TABLE: u8 = 255;
/// First version of Linux on which `bpf_redirect_peer` ignores the MTU of the receiver.
const PASSES_LARGE_FRAMES: [u32; 2] = [5, 12];
/// Bit of the MTU in `RTAX_LOCK`. Older kernels ignore a route's MTU for forwarded packets unless it is locked.
const MTU_LOCK: u32 = 1 << 2;

/// Keeps the host's objects in step with the swaps.
pub(crate) struct HostWriter {
    names: KernelNames,
    host: Netlink,
    tables: Tables,
    shapes: Shapes,
    /// Routes in the kernel. `None`: they must be read.
    routes: Option<BTreeSet<HostRoute>>,
}

impl HostWriter {
    pub(crate) fn open(names: &KernelNames) -> Result<Self, KernelError> {
        let host = Netlink::open().map_err(|error| KernelError::netlink("open a netlink socket")(error.into()))?;
        let tables = Tables::on_host(names, names.one_interface_table())?;

        Ok(Self { names: names.clone(), host, tables, shapes: Shapes::default(), routes: None })
    }

    /// Returns the alarm for the changes of the table by other programs.
    pub(crate) fn alarm(&self) -> Result<OutboundAlarm, KernelError> {
        self.tables.alarm()
    }

    pub(crate) fn has_table(&mut self) -> Result<bool, KernelError> {
        self.tables.has(TABLE_FAMILY)
    }

    /// Makes the next write read the routes, because another program may have changed them.
    pub(crate) fn doubt_routes(&mut self) {
        self.routes = None;
    }

    /// Writes the objects for these swaps. Without a swap, an existing table stays, because nft takes long to write it.
    pub(crate) fn write(&mut self, swaps: &[Swap]) -> Result<(), KernelError> {
        let bridges = self.bridges().map_err(KernelError::netlink("find the gateway bridges"))?;
        let addresses = self.addresses_of(&bridges).map_err(KernelError::netlink("list the host's addresses"))?;
        let drops_large_frames = sysctl::is_release_before(PASSES_LARGE_FRAMES);
        let HostAccess { table, routes, .. } = HostAccess::of(swaps, &addresses, drops_large_frames, &self.names);

        let found = self.tables.observe(&table, &Extent::default(), &mut self.shapes)?;
        if found.as_ref().map_or(!swaps.is_empty(), |found| *found != table) {
            self.tables.write(found.as_ref(), &table, &mut self.shapes)?;
        }
        self.write_routes(routes, &bridges).map_err(KernelError::netlink("change the routes to the containers"))
    }

    /// Removes the table and the routes.
    pub(crate) fn remove(&mut self) -> Result<(), KernelError> {
        self.doubt_routes();
        let removed = self.bridges().and_then(|bridges| self.write_routes(BTreeSet::new(), &bridges));

        removed.map_err(KernelError::netlink("remove the routes to the containers"))?;
        self.tables.remove(TABLE_FAMILY)
    }

    /// Returns the indexes of the gateway bridges by name.
    fn bridges(&mut self) -> Result<BTreeMap<String, u32>, Refusal> {
        let docker = link::find(&mut self.host, DOCKER_GATEWAY)?;
        let own = link::find(&mut self.host, &self.names.gateway)?.filter(|own| own.is_bridge_of(self.names.group()));

        Ok(docker.into_iter().chain(own).map(|bridge| (bridge.name, bridge.index)).collect())
    }

    fn addresses_of(&mut self, bridges: &BTreeMap<String, u32>) -> Result<Vec<IpAddr>, Refusal> {
        let mut addresses = Vec::new();
        for &index in bridges.values() {
            let listed = address::list_on(&mut self.host, index)?.into_iter().map(|seen| seen.address);
            addresses.extend(listed.filter(|address| !is_on_link(*address)).map(|address| address.addr()));
        }
        Ok(addresses)
    }

    fn write_routes(&mut self, wanted: BTreeSet<HostRoute>, bridges: &BTreeMap<String, u32>) -> Result<(), Refusal> {
        // After a failure, the next write reads the kernel.
        let present = match self.routes.take() {
            Some(known) => known,
            None => self.read_routes(bridges)?,
        };

        let unwanted = Vec::from_iter(present.difference(&wanted).filter_map(|route| message(route, bridges)));
        for route in unwanted.into_iter().rev() {
            match self.host.request(RouteNetlinkMessage::DelRoute(route), 0) {
                Ok(()) | Err(Refusal { errno: libc::ESRCH | libc::ENODEV, .. }) => {}
                Err(refusal) => return Err(refusal),
            }
        }

        for route in wanted.difference(&present).filter_map(|route| message(route, bridges)) {
            self.host.request(RouteNetlinkMessage::NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE)?;
        }
        self.routes = Some(wanted);
        Ok(())
    }

    /// `ip route show table all proto 112`, for the routes to single addresses.
    fn read_routes(&mut self, bridges: &BTreeMap<String, u32>) -> Result<BTreeSet<HostRoute>, Refusal> {
        let mut routes = BTreeSet::new();

        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut request = RouteMessage::default();
            request.header.address_family = family;
            request.header.protocol = RouteProtocol::from(PROTOCOL);

            for answer in self.host.dump(&RouteNetlinkMessage::GetRoute(request))? {
                if let RouteNetlinkMessage::NewRoute(route) = answer {
                    routes.extend(parse(route, bridges));
                }
            }
        }
        Ok(routes)
    }
}

fn parse(mut message: RouteMessage, bridges: &BTreeMap<String, u32>) -> Option<HostRoute> {
    let kind = std::mem::replace(&mut message.header.kind, RouteType::Unicast);
    let seen = address::parse_route(&message)?.pop().filter(address::SeenRoute::is_to_container)?;
    let to = seen.destination?.addr();

    if kind == RouteType::Local {
        return Some(HostRoute::Local(to));
    }
    let (bridge, _) = bridges.iter().find(|(_, index)| seen.index == Some(**index) && seen.table.is_none())?;
    Some(HostRoute::Bridge { to, bridge: bridge.clone(), source: seen.source, mtu: seen.mtu })
}

/// Returns `local ADDRESS dev lo proto 112`, or `ADDRESS dev BRIDGE src SOURCE mtu lock MTU proto 112`. `None`: the bridge
/// is gone.
fn message(route: &HostRoute, bridges: &BTreeMap<String, u32>) -> Option<RouteMessage> {
    let mut message = RouteMessage::default();
    let header = &mut message.header;

    let (to, index, source) = match route {
        HostRoute::Local(gateway) => {
            (header.table, header.kind, header.scope) = (LOCAL_TABLE, RouteType::Local, RouteScope::Host);
            (*gateway, LOOPBACK, None)
        }
        HostRoute::Bridge { to, bridge, source, mtu } => {
            let locked = |mtu| RouteAttribute::Metrics(vec![RouteMetric::Lock(MTU_LOCK), RouteMetric::Mtu(mtu)]);
            message.attributes.extend(mtu.map(locked));

            (header.table, header.kind, header.scope) =
                (RouteHeader::RT_TABLE_MAIN, RouteType::Unicast, RouteScope::Link);
            (*to, *bridges.get(bridge)?, *source)
        }
    };

    header.address_family = address::family_of(to);
    header.protocol = RouteProtocol::from(PROTOCOL);
    header.destination_prefix_length = IpNet::from(to).prefix_len();
    message.attributes.extend([RouteAttribute::Destination(to.into()), RouteAttribute::Oif(index)]);
    message.attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));
    Some(message)
}
