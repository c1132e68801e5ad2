//! Stands in for aardvark-dns, the name server of podman's bridges.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use pontoon_proto::PODMAN_DOMAIN;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::engine::podman::names::{NameServers, may_be_fallback};
use pontoon_store::model::owner::Runtime;
use tokio::task::spawn_blocking;

use crate::features::dns::answer::read;
use crate::features::dns::lookup::Lookups;
use crate::features::dns::servers::{HOST_FILE, addresses, bridges, of_podman, servers_in};

/// A container of podman with a way out. Any other container gets no name server of the host.
struct PodmanClient {
    record: Arc<ContainerRecord>,
    /// Gateways of its networks. On a bridge, the gateway is the name server.
    gateways: Vec<IpAddr>,
}

impl PodmanClient {
    fn of(lookups: &Lookups) -> Option<Self> {
        let ids = lookups.endpoints().ids;
        let records = lookups.member.containers.records.all();
        let view = lookups.member.view();
        let own = || ids.iter().filter_map(|id| view.endpoints.get(id));

        let open = own().find(|own| own.runtime == Some(Runtime::Podman) && own.egress_host.is_some())?;
        let record = records.get(open.container_id.as_ref()?).cloned().unwrap_or_default();
        let subnets = own().filter_map(|own| view.networks.get(&own.network)).flat_map(|network| &network.subnets);
        Some(Self { record, gateways: subnets.map(|subnet| subnet.gateway).collect() })
    }

    /// Returns the server that aardvark-dns would ask. Blocks.
    fn outside_server(&self) -> Option<SocketAddr> {
        of_podman(&self.record).first().copied().or_else(|| servers_in(HOST_FILE)?.first().copied())
    }
}

/// Returns the server that takes the place of a called server. The daemon calls it from the host.
pub(super) async fn host_server(lookups: &Lookups, called: IpAddr) -> Option<SocketAddr> {
    let client = PodmanClient::of(lookups)?;
    if client.gateways.contains(&called) {
        return spawn_blocking(move || client.outside_server()).await.ok()?;
    }
    if !may_be_fallback(called) {
        return None;
    }

    let find = move || {
        let of_host = servers_in(HOST_FILE)?;
        let servers = NameServers {
            of_host: addresses(&of_host),
            of_container: servers_in(&client.record.resolv_conf).as_deref().map(addresses),
            are_chosen: !of_podman(&client.record).is_empty(),
        };
        let address = servers.in_place_of(called)?;
        of_host.into_iter().find(|server| server.ip() == address)
    };
    spawn_blocking(find).await.ok()?
}

/// Returns the server to ask after the denial of an outside name, if the denial comes from an internal bridge.
/// aardvark-dns does not know that the container has a way out through Pontoon.
pub(super) async fn after_denial(
    lookups: &Lookups,
    called: IpAddr,
    query: &[u8],
    response: &[u8],
) -> Option<SocketAddr> {
    // RFC 1035, section 4.1.1.
    if response.get(3)? & 0x0f != ResponseCode::NXDomain.low() {
        return None;
    }
    read(query).ok()?.name().filter(|name| name.contains('.') && !name.ends_with(PODMAN_DOMAIN))?;

    let client = PodmanClient::of(lookups)?;
    let is_internal = move || bridges().any(|bridge| bridge.is_internal_with(called));
    spawn_blocking(move || is_internal().then(|| client.outside_server())?).await.ok()?
}

/// Returns the addresses of a name on the bridges of a container of podman; `None` if no bridge has the name.
pub(super) async fn on_bridges(lookups: &Lookups, name: &str) -> Option<Vec<IpAddr>> {
    let client = lookups.with_endpoints(|_, own| {
        own.iter().find(|own| own.runtime == Some(Runtime::Podman)).and_then(|own| own.container_id.clone())
    })?;

    let name = name.to_owned();
    let search = move || bridges().map(|bridge| bridge.addresses(&client, &name)).find(|found| !found.is_empty());
    spawn_blocking(search).await.ok()?
}
