//! Finds the host's name server for a container of podman that lacks a real one.

use std::fs::File;
use std::io::Read;
use std::net::IpAddr;

use pontoon_rules::features::dns::fallback::{NameServers, may_be_fallback};
use pontoon_store::model::owner::Runtime;
use resolv_conf::Config;
use tokio::task::spawn_blocking;

use crate::dns::lookup::Lookups;

/// Maximum number of bytes that count in a resolv.conf. A container can write to its file.
const MAX_FILE_BYTES: u64 = 1 << 16;

/// Returns the host's server that takes the place of a called server. A container without a way out gets none.
pub(super) async fn host_server(lookups: &Lookups, called: IpAddr) -> Option<IpAddr> {
    if !may_be_fallback(called) {
        return None;
    }

    let ids = lookups.endpoints().ids;
    let container = {
        let view = lookups.member.view();
        let mut own = ids.iter().filter_map(|id| view.endpoints.get(id));
        own.find(|own| own.runtime == Some(Runtime::Podman) && own.egress_host.is_some())?.container_id.clone()?
    };
    let record = lookups.member.containers.records.all().get(&container).cloned().unwrap_or_default();

    let read = move || NameServers {
        of_host: servers_in("/etc/resolv.conf").unwrap_or_default(),
        of_container: servers_in(&record.resolv_conf),
        are_chosen: !record.name_servers.is_empty(),
    };
    spawn_blocking(read).await.ok()?.in_place_of(called)
}

fn servers_in(path: &str) -> Option<Vec<IpAddr>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;

    let (config, _) = Config::parse_with_errors(&bytes);
    Some(config.nameservers.iter().map(Into::into).collect())
}
