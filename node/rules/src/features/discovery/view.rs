//! The containers and the networks that a caller sees. Local containers come from the inventory, and the others from
//! their listings. A listing also stands in for a local container that its engine has not described.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::discovery::{ListedContainer, Listing, MAX_LISTING_BYTES};
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network, Node, Subnet};
use pontoon_model::state::State;

use super::container::Container;
use super::error::ApiError;
use super::labels::{NODE_LABEL, has_any_prefix, is_key_shared, is_shared, routing_labels, shared, shared_labels};
use super::scope::{Scope, Sources};
use super::{hosts, ids};
use crate::containers::inventory::{Attachment, Description, Inventory, NetworkDescription};
use crate::containers::{compose, single};

/// What a caller sees.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Name of this node.
    pub(super) node: String,
    /// Containers, the newest first, as Docker lists them.
    pub(super) containers: Vec<Container>,
    /// Networks, sorted by name.
    pub(super) networks: Vec<NetworkDescription>,
    /// Subnets of Pontoon's networks, by the engine's id of the network.
    pub(super) subnets: BTreeMap<String, Vec<Subnet>>,
    /// Names that several containers have.
    pub(super) ambiguous_names: BTreeSet<String>,
    /// Position of each container, by id.
    positions: BTreeMap<String, usize>,
    /// Prefixes of the shared labels on any network of the caller.
    prefixes: Vec<String>,
}

impl View {
    /// Returns the view of a scope.
    ///
    /// # Errors
    ///
    /// The node has not read its engine yet.
    pub fn of(sources: &Sources<'_>, scope: &Scope) -> Result<Self, ApiError> {
        let mut builder = Builder::new(sources, sources.inventory()?, scope);
        builder.add_local_containers();
        builder.add_listed_containers();
        builder.withdraw_stopping();
        Ok(builder.finish())
    }

    /// Returns the container with this full id.
    pub(super) fn get(&self, id: &str) -> Option<&Container> {
        Some(&self.containers[*self.positions.get(id)?])
    }

    /// Returns the containers whose id begins with a text.
    pub(super) fn with_id_prefix(&self, start: &str) -> Vec<&Container> {
        let found = self.positions.range(start.to_owned()..).take_while(|(id, _)| id.starts_with(start));
        found.map(|(_, position)| &self.containers[*position]).collect()
    }

    /// Finds a container as Docker does: by its id, then by its name, then by the beginning of its id. A name can be
    /// in use on several hosts; a running container then comes first, and then a local one. `NAME@NODE`
    /// selects the host.
    pub(super) fn find(&self, wanted: &str) -> Result<&Container, ApiError> {
        if let Some(found) = self.get(wanted) {
            return Ok(found);
        }

        let name = wanted.strip_prefix('/').unwrap_or(wanted);
        let is_qualified = name.contains('@');
        let named = self
            .containers
            .iter()
            .filter(|container| container.listed().name == name || is_qualified && container.qualified_name() == name);
        if let Some(found) = named.min_by_key(|container| (!container.listed().is_up(), !container.is_local)) {
            return Ok(found);
        }

        match self.with_id_prefix(wanted)[..] {
            [only] if !wanted.is_empty() => Ok(only),
            [_, _, ..] => {
                Err(ApiError::bad_request(format!("several containers have an id that begins with {wanted}")))
            }
            _ => Err(ApiError::new(ApiError::NOT_FOUND, format!("No such container: {wanted}"))),
        }
    }

    /// Returns whether a filter for `KEY` or `KEY=VALUE` makes sense. In the empty view, each filter rightly finds nothing.
    pub(super) fn can_have_label(&self, wanted: &str) -> bool {
        let is_served = match wanted.split_once('=') {
            Some((key, _)) => key == NODE_LABEL || is_shared(key, &self.prefixes),
            None => wanted == NODE_LABEL || is_key_shared(wanted, &self.prefixes),
        };
        is_served || self.networks.is_empty()
    }
}

/// A network that the caller is on.
struct VisibleNetwork<'a> {
    in_engine: &'a NetworkDescription,
    /// `None`: a network of another driver.
    in_cluster: Option<&'a Network>,
}

/// A view under construction.
struct Builder<'a> {
    sources: &'a Sources<'a>,
    inventory: &'a Inventory,
    networks: Vec<VisibleNetwork<'a>>,
    /// Prefixes of all visible networks. They count for the containers on bridges.
    prefixes: Vec<String>,
    /// Ids of the containers that a service of a visible network has drained.
    drained: BTreeSet<Cow<'a, str>>,
    /// Ids of the containers that wait for a rival.
    waiting: BTreeSet<Cow<'a, str>>,
    /// Containers that stop, each with the owner of its network namespace; by their ids.
    stopping: BTreeMap<String, String>,
    containers: BTreeMap<String, Container>,
}

impl<'a> Builder<'a> {
    fn new(sources: &'a Sources<'a>, inventory: &'a Inventory, scope: &Scope) -> Self {
        let state = sources.state;
        let mut networks = Vec::new();
        let mut prefixes = Vec::new();
        let mut drained = BTreeSet::new();

        for (id, engine_id) in &scope.networks {
            let Some((network, in_engine)) = state.networks.get(id).zip(inventory.networks.get(engine_id)) else {
                continue;
            };
            networks.push(VisibleNetwork { in_engine, in_cluster: Some(network) });
            prefixes.extend(network.discover.iter().cloned());
            drained.extend(drained_containers(state, *id));
        }

        let bridges = scope.bridges.iter().filter_map(|id| inventory.networks.get(id));
        networks.extend(bridges.map(|in_engine| VisibleNetwork { in_engine, in_cluster: None }));

        let labelled = state.workloads.values().filter_map(|workload| state.endpoints.get(&workload.endpoint));
        let waiting =
            labelled.filter(|endpoint| single::waits(state, endpoint)).filter_map(ids::container_id).collect();
        Self {
            sources,
            inventory,
            networks,
            prefixes,
            drained,
            waiting,
            stopping: BTreeMap::new(),
            containers: BTreeMap::new(),
        }
    }

    fn add_local_containers(&mut self) {
        let inventory = self.inventory;
        let sidecars = inventory.sidecars();

        for owner in inventory.containers.values() {
            let Some((description, prefixes)) = self.visible_part(owner) else { continue };
            self.add(description, &owner.listed, self.sources.me, None);

            for sidecar in sidecars.get(&*owner.listed.id).into_iter().flatten() {
                let description =
                    Description { listed: shared(&sidecar.listed, &prefixes), ..Description::clone(sidecar) };
                self.add(description, &owner.listed, self.sources.me, None);
            }
        }
    }

    /// Returns what the caller may see of a local container, and the prefixes of its labels. `None`: nothing.
    fn visible_part(&self, container: &Description) -> Option<(Description, Vec<String>)> {
        let mut attachments = BTreeMap::new();
        let mut prefixes = Vec::new();

        for (name, attachment) in &container.attachments {
            let Some(visible) = self.networks.iter().find(|known| attachment.leads_to(name, known.in_engine)) else {
                continue;
            };
            // The other hosts get no listing above the limit, and each proxy must see the same.
            let is_too_large =
                |network: &Network| shared(&container.listed, &network.discover).size() > MAX_LISTING_BYTES;
            if visible.in_cluster.is_some_and(is_too_large) {
                return None;
            }

            attachments.insert(name.clone(), attachment.clone());
            prefixes.extend_from_slice(visible.in_cluster.map_or(&self.prefixes, |network| &network.discover));
        }

        // Proxies reach a container on the host's network through the host. Only its labels say that it wants that.
        if container.has_host_network() && has_any_prefix(&container.listed, &self.prefixes) {
            attachments.clone_from(&container.attachments);
            prefixes.clone_from(&self.prefixes);
        }

        let description = Description {
            listed: shared(&container.listed, &prefixes),
            network_mode: visible_mode(&container.network_mode, &attachments)?,
            exposed: container.exposed.clone(),
            published: container.published.clone(),
            attachments,
            ..Description::default()
        };
        Some((description, prefixes))
    }

    fn add_listed_containers(&mut self) {
        let Sources { state, me, .. } = *self.sources;
        let networks = self.networks.iter().filter_map(|visible| Some((visible.in_cluster?, visible.in_engine)));

        for (network, in_engine) in networks.collect::<Vec<_>>() {
            let is_in_docker = in_engine.id != ids::derived_network_id(network.id);
            let containers = &self.inventory.containers;
            let needs_listing = |endpoint: &Endpoint| match endpoint.runtime {
                _ if endpoint.node != me => true,
                None => !is_in_docker,
                Some(_) => ids::container_id(endpoint).is_some_and(|id| !containers.contains_key(&*id)),
            };

            for listing in state.listings_of(network.id) {
                let endpoint = state.endpoints.get(&listing.endpoint);
                if let Some(endpoint) =
                    endpoint.filter(|endpoint| needs_listing(endpoint) && listing.describes(endpoint))
                {
                    self.add_listing(listing, endpoint, network, in_engine);
                } else if let Some(node) = state.listed_host(listing).filter(|node| node.id != me || !is_in_docker) {
                    self.add_host_listing(listing, node, network, in_engine);
                }
            }
        }
    }

    /// Adds the containers behind an endpoint.
    fn add_listing(
        &mut self,
        listing: &Listing,
        endpoint: &Endpoint,
        network: &Network,
        in_engine: &NetworkDescription,
    ) {
        let Some((first, id)) = listing.containers.first().zip(ids::container_id(endpoint)) else { return };
        let owner =
            &ListedContainer { id: id.into_owned(), status: first.status.clone(), ..ListedContainer::default() };
        let is_current = listing.is_current(endpoint);
        // Once a listing has the end of the owner, it is right about the sidecars, which can run on.
        let is_outdated = !is_current && (first.is_up() || first.status == ListedContainer::STOPPING);
        let state = self.sources.state;
        let host_address = state.nodes.get(&endpoint.node).and_then(|node| hosts::address(state, network.id, node));
        let outage = self.outage(endpoint.node, self.sources.doubts.about(state, endpoint).is_some());

        for listed in &listing.containers {
            let mut description = remote_description(listed, network, format!("container:{}", owner.id));

            if is_outdated && (listed.is_up() || listed.status == ListedContainer::STOPPING) {
                "exited".clone_into(&mut description.listed.status);
            }
            if listed.id == first.id {
                description.listed.id.clone_from(&owner.id);
                let mut attachment = endpoint_attachment(endpoint, network, in_engine, is_current);
                // The endpoint's aliases include the host name.
                attachment.add_implicit_aliases(&owner.id, None);
                description.network_mode.clone_from(&in_engine.name);
                description.attachments.insert(in_engine.name.clone(), attachment);
                description.published =
                    host_address.map(|host| hosts::published(&endpoint.ports, host)).unwrap_or_default();
            }
            self.add(description, owner, endpoint.node, outage);
        }
    }

    /// Adds the containers with the network of another host. For the mode `host`, tools would connect to their own host.
    /// So each container appears on the network, at the address of its host.
    fn add_host_listing(&mut self, listing: &Listing, node: &Node, network: &Network, in_engine: &NetworkDescription) {
        let Some(address) = hosts::address(self.sources.state, network.id, node) else { return };
        let outage = self.outage(node.id, self.sources.doubts.unconfirmed.contains(&node.id));

        for listed in &listing.containers {
            let mut attachment = Attachment { network_id: in_engine.id.clone(), ..Attachment::default() };
            if listed.is_up() {
                // Most tools read only the first field, and take either family there.
                attachment.address = address.to_string();
                attachment.address_ipv6 = if address.is_ipv6() { address.to_string() } else { String::new() };
            }

            let mut description = remote_description(listed, network, in_engine.name.clone());
            description.attachments.insert(in_engine.name.clone(), attachment);
            let is_described = node.id == self.sources.me && self.inventory.containers.contains_key(&listed.id);
            if !is_described && has_any_prefix(listed, &network.discover) {
                self.add(description, listed, node.id, outage);
            }
        }
    }

    /// Returns the reason why a container must get no further requests, although it runs.
    fn own_reason(&self, id: &str) -> Option<&'static str> {
        if self.waiting.contains(id) { Some("waiting") } else { self.drained.contains(id).then_some("drained") }
    }

    /// Returns the reason why the containers of another host are out of reach.
    fn outage(&self, node: NodeId, is_doubtful: bool) -> Option<&'static str> {
        if self.sources.dead.contains(&node) { Some("host down") } else { is_doubtful.then_some("unreachable") }
    }

    /// Adds a container. `owner` has its network namespace. A container of another host comes once for each of its
    /// networks.
    fn add(
        &mut self,
        mut description: Description,
        owner: &ListedContainer,
        node: NodeId,
        outage: Option<&'static str>,
    ) {
        let listed = &mut description.listed;
        let id = listed.id.clone();
        listed.labels.insert(NODE_LABEL.to_owned(), self.node_name(node));

        let is_stopping = [&listed.status, &owner.status].iter().any(|status| *status == ListedContainer::STOPPING);
        if listed.status == ListedContainer::STOPPING {
            "running".clone_into(&mut listed.status);
        }

        let reason = outage.or_else(|| self.own_reason(&owner.id)).or_else(|| self.own_reason(&id));
        let mut new = Container { description, is_local: node == self.sources.me, withdrawn: None };
        if new.listed().is_up() {
            if let Some(reason) = reason {
                new.withdraw(reason);
            } else if is_stopping {
                self.stopping.insert(id.clone(), owner.id.clone());
            }
        }

        let merged = match self.containers.remove(&id) {
            Some(known) => known.merge(new),
            None => new,
        };
        self.containers.insert(id, merged);
    }

    /// Withdraws each stopping container that has a ready replica. Another container stays until its end, as in Docker's
    /// list: it may still serve, and other routes may need what its labels define.
    fn withdraw_stopping(&mut self) {
        if self.stopping.is_empty() {
            return;
        }

        let staying = self.containers.values().filter(|found| !self.stopping.contains_key(&found.listed().id));
        let ready = staying.filter(|found| found.is_ready() && !compose::is_one_off(&found.listed().labels));
        let ready: BTreeSet<Role<'_>> = ready.map(Role::of).collect();

        // A proxy takes the address of a container from the owner of its namespace.
        let needed = self.stopping.iter().filter(|(id, _)| !ready.contains(&Role::of(&self.containers[*id])));
        let needed: BTreeSet<&String> = needed.flat_map(|(id, owner)| [id, owner]).collect();

        for (id, container) in &mut self.containers {
            if self.stopping.contains_key(id) && !needed.contains(id) {
                container.withdraw("stopping");
            }
        }
    }

    fn node_name(&self, node: NodeId) -> String {
        self.sources.state.nodes.get(&node).map(|node| node.name.clone()).unwrap_or_default()
    }

    fn finish(self) -> View {
        let node = self.node_name(self.sources.me);

        let mut networks: Vec<NetworkDescription> =
            self.networks.iter().map(|visible| visible.in_engine.clone()).collect();
        for network in &mut networks {
            network.labels = network.labels.as_ref().map(|labels| shared_labels(labels, &self.prefixes));
        }
        networks.sort_by(|a, b| a.name.cmp(&b.name));

        let mut containers: Vec<Container> = self.containers.into_values().collect();
        containers.sort_by_key(|container| Reverse(container.listed().created_ns));
        let ids = containers.iter().map(|container| container.listed().id.clone());
        let positions = ids.zip(0..).collect();

        let mut names = BTreeSet::new();
        let all_names = containers.iter().map(|container| &container.listed().name);
        let ambiguous_names = all_names.filter(|name| !names.insert(*name)).cloned().collect();

        let subnets_of =
            |visible: &VisibleNetwork<'_>| Some((visible.in_engine.id.clone(), visible.in_cluster?.subnets.clone()));
        let subnets = self.networks.iter().filter_map(subnets_of).collect();
        View { node, containers, networks, subnets, ambiguous_names, positions, prefixes: self.prefixes }
    }
}

/// Key that all replicas of a container share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Role<'a> {
    Labels(Vec<(&'a String, &'a String)>),
    /// Without labels, tools know a container by its name.
    Name(&'a str),
}

impl<'a> Role<'a> {
    fn of(container: &'a Container) -> Self {
        let labels = Vec::from_iter(routing_labels(container.listed()));
        if labels.is_empty() { Self::Name(&container.listed().name) } else { Self::Labels(labels) }
    }
}

/// Returns a container of another host, without its connections.
fn remote_description(listed: &ListedContainer, network: &Network, network_mode: String) -> Description {
    Description {
        // A host that is down cannot follow a change of the prefixes.
        listed: shared(listed, &network.discover),
        network_mode,
        exposed: exposed_ports(listed),
        ..Description::default()
    }
}

/// Returns the exposed ports of a container, such as `80/tcp`.
pub(super) fn exposed_ports(listed: &ListedContainer) -> BTreeSet<String> {
    listed.service.ports.iter().map(|(protocol, number)| format!("{number}/{protocol}")).collect()
}

/// Returns the ids of the containers that a service of a network has drained.
fn drained_containers(state: &State, network: NetworkId) -> BTreeSet<Cow<'_, str>> {
    let keys = state.services_of(network).flat_map(|service| &service.drained);
    let mut drained: BTreeSet<Cow<'_, str>> = keys.map(Cow::from).collect();
    if drained.is_empty() {
        return drained;
    }

    // The key of a container of CNI is not its id.
    for endpoint in state.endpoints_of_network(network).filter(|endpoint| endpoint.runtime.is_some()) {
        if drained.contains(&*endpoint.container_key()) {
            drained.extend(ids::container_id(endpoint));
        }
    }
    drained
}

/// Returns a container's network mode, unless the mode names a network that the caller is not on. `None`: the container
/// has no visible network.
fn visible_mode(mode: &str, attachments: &BTreeMap<String, Attachment>) -> Option<String> {
    let first = attachments.keys().next()?;
    let is_visible = |(name, attachment): (&String, &Attachment)| {
        name == mode || attachment.network_id == mode || mode == "default" && name == "bridge"
    };

    Some(if attachments.iter().any(is_visible) { mode.to_owned() } else { first.clone() })
}

/// Returns the connection of an endpoint's container. Each engine has its own id for the network, and tools look up
/// the id that they get, so the connection has the id of the local engine.
pub(super) fn endpoint_attachment(
    endpoint: &Endpoint,
    network: &Network,
    in_engine: &NetworkDescription,
    runs: bool,
) -> Attachment {
    let mut attachment = Attachment {
        network_id: in_engine.id.clone(),
        aliases: Some(endpoint.aliases.clone()),
        ..Attachment::default()
    };
    if !runs {
        return attachment;
    }

    attachment.endpoint_id = endpoint.engine_id.clone().unwrap_or_default();
    attachment.mac_address = endpoint.mac.to_string();
    for (address, subnet) in endpoint.used_addresses().zip(&network.subnets) {
        match address {
            IpAddr::V4(_) => {
                attachment.address = address.to_string();
                attachment.prefix_length = subnet.cidr.prefix_len();
            }
            IpAddr::V6(_) => {
                attachment.address_ipv6 = address.to_string();
                attachment.prefix_length_ipv6 = subnet.cidr.prefix_len();
            }
        }
    }
    attachment
}
