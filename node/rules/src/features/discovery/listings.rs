//! What this host shares with the discovery sockets of other hosts, and the warnings about it. A warning names no
//! label, because viewers can read the warnings.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::discovery::{ListedContainer, Listing, MAX_LISTING_BYTES, has_prefix};
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::report::Row;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::containers::compose;
use crate::containers::inventory::{Description, Inventory};
use crate::containers::table::Table;

/// Maximum size of all listings of a host, in bytes. Without a majority, a host sends all its rows in one message of at
/// most 8 MiB, and services depend on that message.
const MAX_HOST_BYTES: usize = 2 << 20;

/// Returns whether a label is shared. Tools derive the default names of their routes from Compose's labels, and
/// users exclude the containers of `compose run` by a label.
pub(super) fn is_shared(key: &str, prefixes: &[String]) -> bool {
    [compose::PROJECT, compose::SERVICE, compose::ONE_OFF].contains(&key) || has_prefix(key, prefixes)
}

/// Returns the shared labels.
pub(super) fn shared_labels(labels: &Labels, prefixes: &[String]) -> Labels {
    let shared = labels.iter().filter(|(key, _)| is_shared(key, prefixes));
    shared.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns a container with only its shared labels.
pub(super) fn shared(container: &ListedContainer, prefixes: &[String]) -> ListedContainer {
    ListedContainer {
        id: container.id.clone(),
        name: container.name.clone(),
        image: container.image.clone(),
        image_id: container.image_id.clone(),
        labels: shared_labels(&container.labels, prefixes),
        status: container.status.clone(),
        service: container.service.clone(),
        ..*container
    }
}

/// The difference between the listings in a host's table and those that its inventory asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListingChanges {
    /// New listings, by network and endpoint. `None`: the endpoint loses its listing.
    pub listings: BTreeMap<NetworkId, BTreeMap<EndpointId, Option<Listing>>>,
    /// A warning for each container that is past a limit, by the container's id.
    pub hidden: BTreeMap<String, String>,
}

/// Returns the changes that bring the listings in this host's table up to date.
pub fn changes(state: &State, table: &Table, inventory: &Inventory) -> ListingChanges {
    let mut rows: Vec<(&Network, &Row)> = Vec::new();
    for (id, holding) in &table.holdings {
        let Some(network) = state.networks.get(id).filter(|network| !network.discover.is_empty()) else { continue };
        rows.extend(holding.rows().map(|row| (network, row)));
    }
    // At the host's limit, a stopped or a new container must not displace one that serves.
    rows.sort_by_key(|(_, row)| (!row.endpoint.is_up(), row.endpoint.created, row.endpoint.id));

    let mut lister = Lister { sidecars: inventory.sidecars(), free_bytes: MAX_HOST_BYTES, hidden: BTreeMap::new() };
    let mut listings = BTreeMap::<NetworkId, BTreeMap<_, _>>::new();
    for (network, row) in rows {
        // The inspection of a container can fail for a moment. The listing of a removed container ends with its row.
        let Some(owner) = row.endpoint.container_id.as_ref().and_then(|id| inventory.containers.get(id)) else {
            continue;
        };

        let listing = lister.listing(network, &row.endpoint, owner);
        if listing != row.listing {
            listings.entry(network.id).or_default().insert(row.endpoint.id, listing);
        }
    }

    ListingChanges { listings, hidden: lister.hidden }
}

/// Makes the listings of one host, within the limits.
struct Lister<'a> {
    sidecars: BTreeMap<&'a str, Vec<&'a Description>>,
    /// Size that further listings may have.
    free_bytes: usize,
    hidden: BTreeMap<String, String>,
}

impl Lister<'_> {
    /// Returns the listing of an endpoint; `None` if its container is hidden.
    fn listing(&mut self, network: &Network, endpoint: &Endpoint, owner: &Description) -> Option<Listing> {
        // An inventory that is older than the endpoint describes an earlier run.
        let is_this_run = |id: &&String| owner.attachments.values().any(|attachment| attachment.endpoint_id == **id);
        let engine_id = endpoint.engine_id.as_ref().filter(is_this_run).cloned();

        let mut listing = Listing { network: network.id, endpoint: endpoint.id, engine_id, containers: Vec::new() };
        self.add(&mut listing, owner, network);
        if listing.containers.is_empty() {
            return None;
        }

        for sidecar in self.sidecars.get(&*owner.listed.id).cloned().unwrap_or_default() {
            self.add(&mut listing, sidecar, network);
        }
        Some(listing)
    }

    /// Adds a container to a listing, or else a warning. A part of the labels could open a route that the rest closes.
    fn add(&mut self, listing: &mut Listing, container: &Description, network: &Network) {
        let container = shared(&container.listed, &network.discover);
        let size = container.size();

        let why = if listing.size() + size > MAX_LISTING_BYTES {
            format!("its shared labels exceed {} KiB", MAX_LISTING_BYTES >> 10)
        } else if size > self.free_bytes {
            format!("the shared labels of this host's containers exceed {} MiB", MAX_HOST_BYTES >> 20)
        } else {
            self.free_bytes -= size;
            listing.containers.push(container);
            return;
        };

        let narrow = ShellCommand::new("pontoon network set").arg(&network.name).words("--discover PREFIX");
        let warning = format!(
            "container {} is hidden from discovery on network {}: {why}; shorten the labels, or share fewer with {narrow}",
            container.name, network.name
        );
        self.hidden.insert(container.id, warning);
    }
}

/// Returns a warning for each pair of running containers that tools take for replicas, although their labels differ.
/// A proxy then mixes the requests of two applications, or drops the route.
pub fn conflicts(state: &State, dead: &BTreeSet<NodeId>) -> Vec<String> {
    let mut first_with_name = BTreeMap::<(NetworkId, String), (&Endpoint, &ListedContainer)>::new();
    let mut reported = BTreeSet::new();
    let mut warnings = Vec::new();

    for (endpoint, container) in running(state) {
        let service = compose::group(&container.labels).filter(|_| !compose::is_one_off(&container.labels));
        let service = service.map(|group| format!("belong to the Compose service {group}"));
        let name = format!("have the name {}", container.name);

        for shared_name in service.into_iter().chain([name]) {
            let key = (endpoint.network, shared_name.clone());
            let (first_endpoint, first) = *first_with_name.entry(key).or_insert((endpoint, container));

            // One warning for each first container is enough, however many replicas differ from it.
            if routing_labels(first).ne(routing_labels(container)) && reported.insert(&first.id) {
                let node = |endpoint: &Endpoint| state.nodes.get(&endpoint.node).map_or("?", |node| &node.name);
                let away = [first_endpoint, endpoint].into_iter().find(|endpoint| dead.contains(&endpoint.node));
                let when = away.map(|endpoint| format!(" once {} is back", node(endpoint))).unwrap_or_default();

                warnings.push(format!(
                    "containers {} on node {} and {} on node {} {shared_name}, but have different labels, so a proxy can \
                     mix them up or drop their route{when}: give replicas equal labels, and other applications \
                     another name",
                    first.name,
                    node(first_endpoint),
                    container.name,
                    node(endpoint),
                ));
            }
        }
    }
    warnings
}

/// Returns the labels that replicas must share. Compose's further labels differ between replicas and between hosts.
fn routing_labels(container: &ListedContainer) -> impl Iterator<Item = (&String, &String)> {
    let names_route = |key: &str| [compose::PROJECT, compose::SERVICE].contains(&key);
    container.labels.iter().filter(move |(key, _)| names_route(key) || !key.starts_with(compose::PREFIX))
}

/// Returns the listed containers that run, each with its endpoint.
fn running(state: &State) -> Vec<(&Endpoint, &ListedContainer)> {
    let mut running = Vec::new();

    for listing in state.listings.values() {
        let Some(endpoint) = state.endpoints.get(&listing.endpoint) else { continue };
        let containers =
            listing.containers.iter().filter(|container| listing.is_current(endpoint) && container.is_up());
        running.extend(containers.map(|container| (endpoint, container)));
    }
    running
}
