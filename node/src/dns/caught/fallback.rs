//! Finds the host's name server for a container of podman that lacks a real one.

use std::fs::{self, File};
use std::io::Read;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::features::dns::SEARCH_DOMAIN;
use pontoon_rules::features::dns::fallback::{NameServers, may_be_fallback};
use pontoon_store::model::owner::Runtime;
use resolv_conf::Config;
use tokio::task::spawn_blocking;

use crate::dns::answer::read;
use crate::dns::lookup::Lookups;

/// File with the host's name servers.
const HOST_FILE: &str = "/etc/resolv.conf";
/// Folder in which netavark describes each bridge to aardvark-dns.
const AARDVARK_FOLDER: &str = "/run/containers/networks/aardvark-dns";
/// Maximum number of bytes that count in a resolv.conf. A container can write to its file.
const MAX_FILE_BYTES: u64 = 1 << 16;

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
    fn outside_server(&self) -> Option<IpAddr> {
        match self.record.name_servers.first() {
            Some(chosen) => chosen.parse().ok(),
            None => servers_in(HOST_FILE)?.first().copied(),
        }
    }
}

/// Returns the server that takes the place of a called server. The daemon calls it from the host.
pub(super) async fn host_server(lookups: &Lookups, called: IpAddr) -> Option<IpAddr> {
    let client = PodmanClient::of(lookups)?;
    if client.gateways.contains(&called) {
        return spawn_blocking(move || client.outside_server()).await.ok()?;
    }
    if !may_be_fallback(called) {
        return None;
    }

    let read = move || NameServers {
        of_host: servers_in(HOST_FILE).unwrap_or_default(),
        of_container: servers_in(&client.record.resolv_conf),
        are_chosen: !client.record.name_servers.is_empty(),
    };
    spawn_blocking(read).await.ok()?.in_place_of(called)
}

/// Returns the server to ask after the denial of an outside name, if the denial comes from an internal bridge.
/// aardvark-dns does not know that the container has a way out through Pontoon.
pub(super) async fn after_denial(lookups: &Lookups, called: IpAddr, query: &[u8], response: &[u8]) -> Option<IpAddr> {
    // RFC 1035, section 4.1.1.
    if response.get(3)? & 0x0f != ResponseCode::NXDomain.low() {
        return None;
    }
    read(query).ok()?.name().filter(|name| name.contains('.') && !name.ends_with(SEARCH_DOMAIN))?;

    let client = PodmanClient::of(lookups)?;
    spawn_blocking(move || is_of_internal_bridge(called).then(|| client.outside_server())?).await.ok()?
}

/// The file of an internal bridge has the suffix `%int`, and begins with the addresses of the bridge's name server.
fn is_of_internal_bridge(server: IpAddr) -> bool {
    let files = fs::read_dir(AARDVARK_FOLDER).into_iter().flatten().flatten();
    let mut internal = files.filter(|file| file.file_name().as_encoded_bytes().ends_with(b"%int"));

    internal.any(|file| {
        let text = fs::read_to_string(file.path()).unwrap_or_default();
        text.split_whitespace().next().unwrap_or_default().split(',').any(|own| own.parse() == Ok(server))
    })
}

fn servers_in(path: &str) -> Option<Vec<IpAddr>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;

    let (config, _) = Config::parse_with_errors(&bytes);
    Some(config.nameservers.iter().map(Into::into).collect())
}
