//! Discovery: the label prefixes that a network shares, and the listings of its containers.
//!
//! A listing is apart from the container's workload, so that its labels can affect no service and no policy.

use std::collections::BTreeSet;
use std::fmt;

use pontoon_proto::v1;
use sha2::{Digest, Sha256};

use crate::apply::Changing;
use crate::codec::field::message;
use crate::container::HealthAndPorts;
use crate::id::{EndpointId, NetworkId, NodeId};
use crate::kind::{Interest, Kind};
use crate::level::{DISCOVERY, HOST_LISTINGS};
use crate::name::shown;
use crate::object::{Endpoint, Labels, Node};
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};

/// Maximum number of prefixes of a network.
const MAX_PREFIXES: usize = 16;
/// Maximum length of a prefix, in bytes.
const MAX_PREFIX_BYTES: usize = 64;
/// Maximum [size](Listing::size) of a listing, in bytes. The largest public templates for Traefik have half of that.
pub const MAX_LISTING_BYTES: usize = 32 << 10;
/// Maximum size of the [listing of a host](Listing::of_host), in bytes. One command has room for that, and for a copy of
/// the network.
pub const MAX_HOST_LISTING_BYTES: usize = 96 << 10;
/// Upper bounds for the bytes that a container and a label need in a message, besides their texts.
const CONTAINER_OVERHEAD: usize = 512;
const LABEL_OVERHEAD: usize = 12;

/// Prefixes of the labels that a network shares. Without a prefix, the network has no discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LabelPrefixes {
    /// Prefixes, as [`parse_prefixes`] accepts them.
    pub prefixes: Vec<String>,
}

message!(LabelPrefixes = v1::LabelPrefixes { prefixes });

/// Parses lists of prefixes such as `traefik.,caddy`. Returns the prefixes sorted and in lower case, and none for
/// `off` or for no list.
///
/// # Errors
///
/// A text is no beginning of a label's key, or the prefixes are too many.
pub fn parse_prefixes(texts: &[String]) -> Result<Vec<String>, Rejection> {
    let words = texts.iter().flat_map(|text| text.split(|letter: char| letter == ',' || letter.is_whitespace()));
    let prefixes: BTreeSet<String> = words.filter(|word| !word.is_empty()).map(str::to_ascii_lowercase).collect();

    // A script with an unset variable must not end the discovery.
    if prefixes.is_empty() && !texts.is_empty() {
        let hint = "name the beginnings of the labels to share, such as traefik., or use off";
        return Err(Rejection::new(Reason::InvalidLabel, "the list of label prefixes is empty", hint));
    }
    if prefixes.len() == 1 && prefixes.iter().all(|word| is_off(word)) {
        return Ok(Vec::new());
    }
    if prefixes.len() > MAX_PREFIXES {
        let message = format!("discovery would have {} label prefixes", prefixes.len());
        return Err(Rejection::new(Reason::TooLarge, message, format!("use {MAX_PREFIXES} at most")));
    }

    prefixes.iter().try_for_each(|prefix| check_prefix(prefix))?;
    Ok(prefixes.into_iter().collect())
}

fn is_off(word: &str) -> bool {
    matches!(word, "off" | "none" | "false" | "no" | "0")
}

fn check_prefix(prefix: &str) -> Result<(), Rejection> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-' | '_' | '/');

    let why = if is_off(prefix) {
        "the word ends the discovery, and must stand alone".to_owned()
    } else if matches!(prefix, "on" | "true" | "yes" | "1" | "all") {
        "discovery has no switch for all labels, because labels can hold secrets".to_owned()
    } else if !prefix.chars().all(is_allowed) {
        "a prefix has only letters, digits and the signs . - _ /, and no wildcard".to_owned()
    } else if prefix.len() > MAX_PREFIX_BYTES {
        format!("a prefix has at most {MAX_PREFIX_BYTES} bytes")
    } else {
        return Ok(());
    };

    let message = format!("{} is no label prefix: {why}", shown(prefix));
    let hint = "name the beginnings of the labels to share, such as traefik. or traefik.,prometheus.";
    Err(Rejection::new(Reason::InvalidLabel, message, hint))
}

/// Returns whether the key of a label begins with one of the prefixes. The case does not count, because Traefik also
/// obeys `Traefik.Enable=false`.
pub fn has_prefix(key: &str, prefixes: &[String]) -> bool {
    let begins_with = |prefix: &String| key.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    prefixes.iter().any(begins_with)
}

/// Returns an id in Docker's form, 64 hexadecimal digits, for the object that a text names.
#[doc(hidden)]
pub fn derived_id(text: &str) -> String {
    let digits: Vec<String> = Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

/// The view that the discovery sockets of other hosts get of the containers behind an endpoint, or [on a host's
/// network](Self::of_host).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Network.
    pub network: NetworkId,
    /// Endpoint.
    pub endpoint: EndpointId,
    /// The engine's id of the endpoint, which is new at each start. `None`: the container does not run. With another id
    /// in the endpoint, the listing describes an earlier run.
    pub engine_id: Option<String>,
    /// The container of the endpoint, and then the containers that share its network namespace.
    pub containers: Vec<ListedContainer>,
}

/// A container as its engine describes it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ListedContainer {
    /// The engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Image, as the user has named it.
    pub image: String,
    /// Id of the image.
    pub image_id: String,
    /// Shared labels. They may hold secrets.
    pub labels: Labels,
    /// The engine's word for the state, such as `running` or `exited`; or [`Self::STOPPING`].
    pub status: String,
    /// Health and exposed ports.
    pub service: HealthAndPorts,
    /// Time of the creation, in nanoseconds since 1970.
    pub created_ns: u64,
    /// Time of the latest start, in nanoseconds since 1970. 0: none.
    pub started_ns: u64,
    /// Time of the latest end, in nanoseconds since 1970. 0: none.
    pub finished_ns: u64,
    /// Exit code of the latest run.
    pub exit_code: i64,
    /// Host name in the container. Empty in a listing before [`HOST_LISTINGS`].
    pub hostname: String,
    /// Number of restarts by the restart policy. 0 in a listing before [`HOST_LISTINGS`].
    pub restart_count: u64,
}

message!(Listing = v1::Listing, "listing" { network, endpoint, engine_id, containers });
message!(ListedContainer = v1::ListedContainer, "listed_container" {
    id, name, image, image_id, labels, status, service, created_ns, started_ns, finished_ns, exit_code, hostname,
    restart_count
});

impl ListedContainer {
    /// Status of a container that runs, and has got its stop signal.
    pub const STOPPING: &str = "stopping";

    /// Returns whether the container has its networks, and is not stopping.
    pub fn is_up(&self) -> bool {
        matches!(&*self.status, "running" | "paused")
    }

    /// Returns the bytes that the container counts for in the limits: a little more than its encoded size.
    pub fn size(&self) -> usize {
        let texts = [&self.id, &self.name, &self.image, &self.image_id, &self.status, &self.hostname].map(String::len);
        let labels = self.labels.iter().map(|(key, value)| key.len() + value.len() + LABEL_OVERHEAD);
        CONTAINER_OVERHEAD + texts.into_iter().chain(labels).sum::<usize>()
    }
}

impl fmt::Debug for ListedContainer {
    /// Leaves the labels out, so that no log can have them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, name, status, .. } = self;
        let mut fields = f.debug_struct("ListedContainer");
        fields.field("id", id).field("name", name).field("status", status).finish_non_exhaustive()
    }
}

impl Listing {
    /// Returns the listing of the containers with a node's host network.
    pub fn of_host(network: NetworkId, node: NodeId, containers: Vec<ListedContainer>) -> Self {
        Self { network, endpoint: Self::host_key(node), engine_id: None, containers }
    }

    /// Returns the id that stands for the endpoint in the listing of a host. A node's id is the index of its admission,
    /// so no endpoint has that id.
    pub fn host_key(node: NodeId) -> EndpointId {
        EndpointId(node.0)
    }

    /// Returns the lowest feature level at which every member stores all fields of the containers.
    pub(crate) fn feature_level(&self) -> u32 {
        let has_details = |container: &ListedContainer| !container.hostname.is_empty() || container.restart_count > 0;
        if self.containers.iter().any(has_details) { HOST_LISTINGS } else { DISCOVERY }
    }

    /// Returns the [size](ListedContainer::size) of all containers, in bytes.
    pub fn size(&self) -> usize {
        self.containers.iter().map(ListedContainer::size).sum()
    }

    /// Returns whether an endpoint is in use, and this listing is about that use.
    pub fn is_current(&self, endpoint: &Endpoint) -> bool {
        endpoint.is_up() && self.engine_id.is_some() && self.engine_id == endpoint.engine_id
    }

    /// Returns whether this listing is about an endpoint and its present container.
    pub fn describes(&self, endpoint: &Endpoint) -> bool {
        let container = self.containers.first().map(|container| &container.id);
        self.network == endpoint.network
            && self.endpoint == endpoint.id
            && container.is_some()
            && container == endpoint.container_id.as_ref()
    }

    /// Checks the size of the listing of a container.
    pub(crate) fn check(&self, container: &str) -> Result<(), Rejection> {
        let size = self.size();
        if size <= MAX_LISTING_BYTES {
            return Ok(());
        }

        let message = format!("container {container} would share {size} bytes");
        Err(Rejection::new(Reason::TooLarge, message, format!("use labels of {MAX_LISTING_BYTES} bytes at most")))
    }
}

impl Kind for Listing {
    type Key = (NetworkId, EndpointId);

    fn key(&self) -> Self::Key {
        (self.network, self.endpoint)
    }

    fn concerns((network, endpoint): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        interest.networks.contains(&network) || endpoint == Self::host_key(interest.node)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Returns whether any network has discovery.
    pub fn has_discovery(&self) -> bool {
        self.networks.values().any(|network| !network.discover.is_empty())
    }

    /// Returns the listings of a network, sorted by endpoint.
    pub fn listings_of(&self, network: NetworkId) -> impl Iterator<Item = &Listing> {
        self.listings.range((network, EndpointId(0))..=(network, EndpointId(u64::MAX))).map(|(_, listing)| listing)
    }

    /// Returns the listing of an endpoint.
    pub fn listing(&self, endpoint: &Endpoint) -> Option<&Listing> {
        self.listings.get(&(endpoint.network, endpoint.id))
    }

    /// Returns the listing of the containers with a node's host network.
    pub fn host_listing(&self, network: NetworkId, node: NodeId) -> Option<&Listing> {
        self.listings.get(&(network, Listing::host_key(node)))
    }

    /// Returns the node of a [host's listing](Listing::of_host); `None` for the listing of an endpoint.
    pub fn listed_host(&self, listing: &Listing) -> Option<&Node> {
        self.nodes.get(&NodeId(listing.endpoint.0))
    }
}

impl Changing<'_> {
    /// Sets or removes the listing of an endpoint.
    pub(crate) fn set_listing(&mut self, endpoint: &Endpoint, listing: Option<&Listing>) {
        self.replace_listing(endpoint.network, endpoint.id, listing);
    }

    /// Sets the listing of a host, or removes it if it has no containers.
    pub(crate) fn set_host_listing(&mut self, listing: &Listing) {
        self.replace_listing(listing.network, listing.endpoint, (!listing.containers.is_empty()).then_some(listing));
    }

    /// Records no change if the listing stays the same.
    fn replace_listing(&mut self, network: NetworkId, endpoint: EndpointId, listing: Option<&Listing>) {
        // A node can report a listing before it has learned that the discovery has ended.
        let is_shared = self.state.networks.get(&network).is_some_and(|network| !network.discover.is_empty());
        let listing = listing.filter(|_| is_shared);
        if self.state.listings.get(&(network, endpoint)) == listing {
            return;
        }

        match listing {
            Some(listing) => self.put(listing.clone()),
            None => self.delete(ObjectKey::Listing(network, endpoint)),
        }
    }

    /// Removes the listings of a node's host.
    pub(crate) fn drop_host_listings(&mut self, node: NodeId) {
        self.delete_all(|state| {
            let listings = state.networks.keys().filter_map(|network| state.host_listing(*network, node));
            listings.map(|listing| ObjectKey::Listing(listing.network, listing.endpoint)).collect()
        });
    }

    /// Removes the listings of a network, also those of nodes that are down.
    pub(crate) fn drop_listings(&mut self, network: NetworkId) {
        self.delete_all(|state| {
            state.listings_of(network).map(|listing| ObjectKey::Listing(network, listing.endpoint)).collect()
        });
    }
}
