//! Counts the entries of `--add-host` as answers that a restricted container has received. The entries come from the
//! engine, because the container can edit its own /etc/hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::owner::Runtime;
use pontoon_store::model::policy::PolicyMode;
use tokio::task::spawn_blocking;

use super::Dns;
use crate::member::Member;
use crate::periodic::changed;

/// Time to live of an entry. A name server's answer for the same name must not end the entry.
const TTL: Duration = Duration::from_secs(u32::MAX as u64);

/// Addresses by their name.
type Entries = BTreeMap<String, Vec<IpAddr>>;

/// The entries of the restricted containers, by the container's id. No engine changes them after the creation.
#[derive(Debug, Default)]
pub(super) struct ExtraHosts(Mutex<BTreeMap<String, Arc<Entries>>>);

/// Gives the egress filter the entries that it lacks.
pub(crate) async fn learn(names: &Dns, member: &Member) {
    let endpoints = restricted(member);
    let running: BTreeSet<_> = endpoints.iter().filter_map(|own| own.container_id.as_ref()).collect();
    names.extra_hosts.0.lock().retain(|id, _| running.contains(id));

    for endpoint in &endpoints {
        let Some(entries) = entries_of(names, member, endpoint).await else { continue };

        for (name, addresses) in entries.iter() {
            let is_known = addresses.iter().all(|to| names.egress.names_of(endpoint.id, *to).contains(name));
            // The status shows a failure of the filter.
            if !is_known && names.egress.learn(endpoint.id, name, addresses, TTL).await.is_err() {
                return;
            }
        }
    }
}

/// Calls [`learn`] after each change of the view, and after each report of an engine.
pub(super) async fn follow(names: &Dns, member: &Member) {
    let mut changes = member.changes();
    let mut details = member.local_endpoints.details.subscribe();
    let mut records = member.containers.records.changes();

    loop {
        learn(names, member).await;
        tokio::select! {
            () = changed(&mut changes) => {}
            _ = details.changed() => {}
            _ = records.changed() => {}
        }
    }
}

/// Returns this host's running endpoints on the networks with an egress mode.
fn restricted(member: &Member) -> Vec<Endpoint> {
    let view = member.view();
    let with_mode = view.networks.values().filter(|network| network.egress_mode() != PolicyMode::Off);
    let networks: BTreeSet<_> = with_mode.map(|network| network.id).collect();
    if networks.is_empty() {
        return Vec::new();
    }

    let own = view.endpoints_of_node(member.node()).filter(|own| networks.contains(&own.network));
    own.filter(|own| own.is_up() && own.is_identified()).cloned().collect()
}

/// Returns the entries of an endpoint's container. `None`: the engine has not told them.
async fn entries_of(names: &Dns, member: &Member, endpoint: &Endpoint) -> Option<Arc<Entries>> {
    let id = endpoint.container_id.as_ref()?;
    if let Some(known) = names.extra_hosts.0.lock().get(id) {
        return Some(known.clone());
    }

    let options = if endpoint.is_of_docker() {
        let files = names.engine_files()?;
        let id = id.clone();
        spawn_blocking(move || files.extra_hosts(&id)).await.ok()??
    } else {
        let is_final = |record: &&Arc<ContainerRecord>| record.is_inspected || endpoint.runtime == Some(Runtime::Cni);
        member.containers.records.all().get(id).filter(is_final)?.extra_hosts.clone()
    };

    let entries = Arc::new(parse(&options));
    names.extra_hosts.0.lock().insert(id.clone(), entries.clone());
    Some(entries)
}

/// Parses options of the form `NAMES:ADDRESS`. Omits `host-gateway`, because no name opens an address of the host.
fn parse(options: &[String]) -> Entries {
    let mut entries = Entries::new();

    for (names, address) in options.iter().filter_map(|option| option.split_once(':')) {
        let Ok(address) = address.parse::<IpAddr>() else { continue };

        // Podman separates names with semicolons, and Docker copies spaces into the file.
        for name in names.split([';', ' ']).filter(|name| !name.is_empty()) {
            entries.entry(name.trim_end_matches('.').to_ascii_lowercase()).or_default().push(address.to_canonical());
        }
    }
    entries
}
