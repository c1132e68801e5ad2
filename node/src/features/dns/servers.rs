//! Finds the name servers of a restricted container, in sources that the container cannot change. Its own resolv.conf is
//! no such source.

use std::fs::{self, File};
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::engine::podman::names::{AARDVARK_FOLDER, BridgeFile};
use pontoon_store::model::owner::Runtime;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;
use tracing::warn;

use super::lookup::Lookups;
use super::transport::DNS_PORT;
use crate::podman;

/// File with the host's name servers.
pub(super) const HOST_FILE: &str = "/etc/resolv.conf";
/// File with the servers behind systemd-resolved. Engines give these servers to their containers.
const RESOLVED_FILE: &str = "/run/systemd/resolve/resolv.conf";
/// Maximum number of bytes that count in a resolv.conf. A container can write to its file.
const MAX_FILE_BYTES: u64 = 1 << 16;
/// Maximum time from the start of a container until its engine has described it. Clients repeat a query after 2 to 5 s.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses a server. A link-local address keeps its zone, which names an interface of the host: `fe80::1%eth0`.
fn parse(text: &str) -> Option<SocketAddr> {
    let (address, zone) = text.split_once('%').unwrap_or((text, "0"));
    let mut server = SocketAddr::new(address.parse::<IpAddr>().ok()?.to_canonical(), DNS_PORT);

    if let SocketAddr::V6(server) = &mut server {
        server.set_scope_id(zone.parse().or_else(|_| if_nametoindex(zone)).unwrap_or_default());
    }
    Some(server)
}

fn parse_all(texts: &[String]) -> Vec<SocketAddr> {
    texts.iter().filter_map(|text| parse(text)).collect()
}

pub(super) fn addresses(servers: &[SocketAddr]) -> Vec<IpAddr> {
    servers.iter().map(SocketAddr::ip).collect()
}

/// Returns the servers in the host's files, from which the engines choose those of a new container.
pub(crate) fn in_host_files() -> Vec<IpAddr> {
    [HOST_FILE, RESOLVED_FILE].into_iter().filter_map(servers_in).flatten().map(|server| server.ip()).collect()
}

/// Returns the servers in a resolv.conf.
pub(super) fn servers_in(path: &str) -> Option<Vec<SocketAddr>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).lines().filter_map(server_in_line).collect())
}

/// The crate `resolv-conf` would refuse a zone such as `eth0.100`.
fn server_in_line(line: &str) -> Option<SocketAddr> {
    let mut words = line.split(['#', ';']).next()?.split_whitespace();
    words.next().filter(|keyword| *keyword == "nameserver")?;
    parse(words.next()?)
}

/// Returns whether a server is one of the host's.
pub(super) fn is_of_host(server: IpAddr) -> bool {
    [HOST_FILE, RESOLVED_FILE].into_iter().filter_map(servers_in).flatten().any(|own| own.ip() == server)
}

/// Returns the servers that the user has chosen for a container of podman, in podman's order. Blocks.
pub(super) fn of_podman(record: &ContainerRecord) -> Vec<SocketAddr> {
    [parse_all(&podman::configured_servers()), parse_all(&record.name_servers)].concat()
}

/// Returns whether a server is aardvark-dns on a bridge without servers of its own. Blocks.
pub(super) fn only_forwards(server: IpAddr) -> bool {
    bridges().any(|bridge| bridge.only_forwards_at(server))
}

/// Reads the files of podman's bridges. Blocks.
pub(super) fn bridges() -> impl Iterator<Item = BridgeFile> {
    fs::read_dir(AARDVARK_FOLDER).into_iter().flatten().flatten().filter_map(|file| {
        Some(BridgeFile { name: file.file_name().into_string().ok()?, text: fs::read_to_string(file.path()).ok()? })
    })
}

/// Returns the servers that the user has chosen for a container. `None`: the engine has not told them.
pub(super) async fn chosen(lookups: &Lookups, may_wait: bool) -> Option<Vec<SocketAddr>> {
    let mut details = lookups.member.local_endpoints.details.subscribe();
    let mut records = lookups.member.containers.records.changes();
    let end = lookups.endpoints().changed + DESCRIPTION_TIMEOUT;

    loop {
        let servers = chosen_now(lookups).await;
        if servers.is_some() || !may_wait {
            return servers;
        }

        let news = async {
            tokio::select! {
                _ = details.changed() => {}
                _ = records.changed() => {}
            }
        };
        timeout_at(end, news).await.ok()?;
    }
}

/// Returns the servers that count until [`chosen`] has a result, as without `podman.socket`.
pub(super) async fn provisional(lookups: &Lookups) -> Vec<SocketAddr> {
    if !lookups.with_endpoints(|_, own| own.iter().any(|own| own.runtime == Some(Runtime::Podman))) {
        return Vec::new();
    }
    spawn_blocking(|| of_podman(&ContainerRecord::default())).await.unwrap_or_default()
}

async fn chosen_now(lookups: &Lookups) -> Option<Vec<SocketAddr>> {
    let endpoint = lookups.with_endpoints(|_, own| own.first().copied().cloned())?;
    let record = || lookups.member.containers.records.all().get(endpoint.container_id.as_ref()?).cloned();

    if endpoint.runtime == Some(Runtime::Podman) {
        let record = record().filter(|record| record.is_inspected)?;
        return spawn_blocking(move || of_podman(&record)).await.ok();
    }
    if !endpoint.is_of_docker() {
        return Some(record().map(|record| parse_all(&record.name_servers)).unwrap_or_default());
    }

    let id = endpoint.container_id.clone().filter(|_| endpoint.is_identified())?;
    let files = lookups.names.engine_files()?;
    let servers = spawn_blocking(move || files.name_servers(&id)).await.ok()?;
    if servers.is_none() {
        warn!(
            container = endpoint.name,
            "cannot read the option --dns in Docker's files; using the host's name servers"
        );
    }
    Some(parse_all(&servers.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_link_local_server_keeps_its_interface() {
        for (line, expected) in [
            ("nameserver fe80::1%lo", Some("[fe80::1%1]:53")),
            ("nameserver\tfe80::1%7 # router", Some("[fe80::1%7]:53")),
            ("nameserver ::ffff:192.0.2.1;", Some("192.0.2.1:53")),
            ("# nameserver 192.0.2.1", None),
            ("nameservers 192.0.2.1", None),
        ] {
            assert_eq!(server_in_line(line).map(|server| server.to_string()).as_deref(), expected, "{line}");
        }
    }

    proptest! {
        #[test]
        fn each_server_has_the_port_of_dns(line in "nameserver (fe80::1|1.1.1.1|[%#;0-9 ]|.){0,9}") {
            prop_assert!(server_in_line(&line).is_none_or(|server| server.port() == DNS_PORT));
        }
    }
}
