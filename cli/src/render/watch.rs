//! `pontoon watch`: one line for each changed object.

use std::collections::BTreeMap;

use pontoon_proto::one_line;
use pontoon_proto::v1::object::Object as Kind;
use pontoon_proto::v1::watch_response::Event;
use pontoon_proto::v1::{
    EndpointState, LeaseState, ListedContainer, Listing, NodeState, Object, ObjectKey, ObjectKind, Role,
    VirtualService, WatchResponse,
};

use super::{address, labels, list, name, or_none, quoted, service};

/// Names of networks, nodes, services, movable addresses and endpoints, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Names {
    known: BTreeMap<(ObjectKind, u64), String>,
    /// Networks and nodes that a line has shown by their ids.
    pub(crate) missed: Vec<(ObjectKind, u64)>,
}

impl Names {
    /// Records the name of an object.
    pub(crate) fn learn(&mut self, object: &Kind) {
        let (kind, id, name) = match object {
            Kind::Network(network) => (ObjectKind::Network, network.id, quoted(&network.name)),
            Kind::Node(node) => (ObjectKind::Node, node.id, node.name.clone()),
            Kind::Endpoint(endpoint) => (ObjectKind::Endpoint, endpoint.id, endpoint.name.clone()),
            Kind::VirtualService(service) => (ObjectKind::VirtualService, service.id, service.name.clone()),
            Kind::MovableAddress(address) => (ObjectKind::MovableAddress, address.id, address.name.clone()),
            _ => return,
        };
        self.known.insert((kind, id), name);
    }

    /// Returns the name of a network or node, or else its id. An unknown id enters [`Self::missed`] only once.
    fn of(&mut self, kind: ObjectKind, id: u64) -> String {
        let unknown = || {
            self.missed.push((kind, id));
            id.to_string()
        };
        self.known.entry((kind, id)).or_insert_with(unknown).clone()
    }

    /// Returns the last name that the watch has shown for an object, or else its id.
    fn last(&self, kind: ObjectKind, id: u64) -> String {
        self.known.get(&(kind, id)).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Forgets the endpoints, services and movable addresses that a printed event has removed, because these objects
    /// come and go without end.
    pub(crate) fn forget_removed(&mut self, response: &WatchResponse) {
        let Some(Event::Changes(changes)) = &response.event else { return };

        for key in &changes.deleted {
            if matches!(key.kind(), ObjectKind::Endpoint | ObjectKind::VirtualService | ObjectKind::MovableAddress) {
                self.known.remove(&(key.kind(), key.id));
            }
        }
    }
}

/// Formats an event: existing, changed or removed objects.
pub(crate) fn event(response: &WatchResponse, names: &mut Names) -> String {
    match &response.event {
        Some(Event::Snapshot(part)) => put_lines(part.index, "is", &part.objects, names),
        Some(Event::Changes(changes)) => {
            let mut text = put_lines(changes.index, "put", &changes.put, names);
            for key in &changes.deleted {
                text += &deleted(changes.index, key, names);
            }
            text
        }
        // Progress events have no objects.
        Some(Event::Progress(_)) | None => String::new(),
    }
}

/// Formats existing or changed objects. Learns all names first, because an object can refer to a later object.
fn put_lines(index: u64, verb: &str, objects: &[Object], names: &mut Names) -> String {
    for object in objects.iter().flat_map(|object| &object.object) {
        names.learn(object);
    }
    objects.iter().map(|object| put(index, verb, object, names)).collect()
}

fn line(index: u64, verb: &str, kind: &str, subject: &str, details: &str) -> String {
    let line = format!("{index:>8}  {verb:<4}  {kind:<14}  {subject}  {details}");
    format!("{}\n", line.trim_end())
}

fn put(index: u64, verb: &str, object: &Object, names: &mut Names) -> String {
    let line = |kind: &str, subject: &str, details: String| line(index, verb, kind, subject, &details);
    match &object.object {
        Some(Kind::Cluster(cluster)) => line("cluster", &cluster.id, String::new()),
        Some(Kind::Node(node)) => {
            line("node", &node.name, format!("{} {}", node.data_addr, name::<NodeState>(node.state)))
        }
        Some(Kind::Network(network)) => {
            let subnets: Vec<String> = network.subnets.iter().map(|subnet| subnet.cidr.clone()).collect();
            line("network", &network.name, format!("{} vni {}", list(&subnets), network.vni))
        }
        Some(Kind::Endpoint(endpoint)) => {
            let state = name::<EndpointState>(endpoint.state);
            let network = names.of(ObjectKind::Network, endpoint.network);
            let on = format!("on network {network} and node {}", names.of(ObjectKind::Node, endpoint.node));
            line("endpoint", &endpoint.name, format!("{} {state} {on}", list(&endpoint.addresses)))
        }
        Some(Kind::Lease(lease)) => {
            let state = name::<LeaseState>(lease.state);
            let network = names.of(ObjectKind::Network, lease.network);
            line("lease", &lease.address, format!("{state} {} of network {network}", or_none(&lease.name)))
        }
        Some(Kind::Claim(claim)) => {
            line("claim", &claim.cidr, format!("by node {}", names.of(ObjectKind::Node, claim.node)))
        }
        Some(Kind::EngineNetwork(known)) => {
            let details =
                format!("{}, containers: {}", place(known.network, known.node, names), known.containers.len());
            line("engine-network", &known.id, details)
        }
        Some(Kind::Token(token)) => line("token", &token.id, format!("used by {} of {}", token.used, token.uses)),
        Some(Kind::Admin(admin)) => line("admin", &admin.name, name::<Role>(admin.role)),
        Some(Kind::Audited(audited)) => {
            let who = audited.origin.as_ref().map_or("-", |origin| &origin.who);
            line("audited", who, audited.what.clone())
        }
        Some(Kind::VirtualService(service)) => line("service", &service.name, service_details(service, names)),
        Some(Kind::Workload(workload)) => {
            let network = names.of(ObjectKind::Network, workload.network);
            let stopping = if workload.stopping { "stopping " } else { "" };
            let details = format!("{stopping}on network {network}, labels: {}", labels(&workload.labels));
            line("workload", &names.last(ObjectKind::Endpoint, workload.endpoint), details)
        }
        Some(Kind::Listing(listing)) => {
            line("listing", &names.last(ObjectKind::Endpoint, listing.endpoint), listing_details(listing, names))
        }
        Some(Kind::HostLink(link)) => {
            let exposed = if link.exposure.is_some() { ", exposed" } else { "" };
            let ports = format!("open: {}, taken: {}", list(&link.open), list(&link.taken));
            line("host-link", "-", format!("{}{exposed}, {ports}", place(link.network, link.node, names)))
        }
        Some(Kind::PolicyRule(rule)) => {
            let network = names.of(ObjectKind::Network, rule.network);
            let ports = list(&rule.ports);
            let to = if rule.out.is_empty() { list(&rule.to) } else { format!("outside {}", rule.out) };
            let ends = format!("from {} to {to}", list(&rule.from));
            line("rule", &rule.id.to_string(), format!("{ends} on network {network}, ports: {ports}"))
        }
        Some(Kind::Block(block)) => {
            line("block", "-", format!("{} unused {}", block.addresses.len(), place(block.network, block.node, names)))
        }
        Some(Kind::MovableAddress(movable)) => {
            let network = names.of(ObjectKind::Network, movable.network);
            let selector = address::selector(movable);
            line("address", &movable.name, format!("{} of network {network}, for {selector}", list(&movable.addresses)))
        }
        // Only a later version of Pontoon knows this kind of object.
        None => line("?", "-", String::new()),
    }
}

fn service_details(service: &VirtualService, names: &mut Names) -> String {
    let addresses = list(&service.addresses);
    let network = names.of(ObjectKind::Network, service.network);
    let ports = service::mappings(&service.published);
    format!("{addresses} of network {network}, ports: {ports}, drained: {}", service.drained.len())
}

/// Describes a listing. Only counts the labels, because they can hold secrets.
fn listing_details(listing: &Listing, names: &mut Names) -> String {
    let describe = |ListedContainer { name, status, labels, .. }: &ListedContainer| {
        one_line(&format!("{name} ({status}, labels: {})", labels.len()))
    };
    let containers: Vec<String> = listing.containers.iter().map(describe).collect();

    format!("{} on network {}", list(&containers), names.of(ObjectKind::Network, listing.network))
}

/// Describes an object that belongs to a network and a node.
fn place(network: u64, node: u64, names: &mut Names) -> String {
    format!("of network {} on node {}", names.of(ObjectKind::Network, network), names.of(ObjectKind::Node, node))
}

fn deleted(index: u64, key: &ObjectKey, names: &mut Names) -> String {
    let kind = match key.kind() {
        ObjectKind::VirtualService => "service".to_owned(),
        ObjectKind::PolicyRule => "rule".to_owned(),
        ObjectKind::MovableAddress => "address".to_owned(),
        _ => name::<ObjectKind>(key.kind).replace('_', "-"),
    };

    let line = |subject: &str, details: String| line(index, "gone", &kind, subject, &details);
    match key.kind() {
        ObjectKind::Lease => line(&key.address, format!("of network {}", names.of(ObjectKind::Network, key.network))),
        ObjectKind::Claim => line(&key.cidr, String::new()),
        ObjectKind::Token => line(&format!("{:016x}", key.id), String::new()),
        ObjectKind::EngineNetwork | ObjectKind::HostLink | ObjectKind::Block => {
            line("-", place(key.network, key.node, names))
        }
        ObjectKind::Workload | ObjectKind::Listing => line(&names.last(ObjectKind::Endpoint, key.id), String::new()),
        kind => line(&names.last(kind, key.id), String::new()),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{
        Endpoint, HostLink, Lease, MovableAddress, Network, PolicyRule, Subnet, VirtualService, WatchChanges,
        WatchProgress, WatchSnapshot, Workload,
    };

    use super::*;

    #[test]
    fn the_objects_of_services_and_policies_have_lines() {
        let mut names = Names::default();
        names.learn(&Kind::Endpoint(Endpoint { id: 7, name: "c1".into(), ..Default::default() }));
        let labels = [("a".into(), "b".into())].into();
        let put = [
            Kind::VirtualService(VirtualService { id: 7, network: 3, name: "web".into(), ..Default::default() }),
            Kind::Workload(Workload { network: 3, endpoint: 7, labels, stopping: true, ..Default::default() }),
            Kind::HostLink(HostLink { network: 3, node: 2, open: vec!["80/tcp".into()], ..Default::default() }),
            Kind::PolicyRule(PolicyRule { id: 7, network: 3, from: vec!["any".into()], ..Default::default() }),
            Kind::MovableAddress(MovableAddress { id: 7, network: 3, name: "db".into(), ..Default::default() }),
        ];
        let kinds = [
            ObjectKind::Endpoint,
            ObjectKind::VirtualService,
            ObjectKind::Workload,
            ObjectKind::HostLink,
            ObjectKind::PolicyRule,
            ObjectKind::MovableAddress,
        ];
        let key = |kind: ObjectKind| ObjectKey { kind: kind.into(), id: 7, network: 3, node: 2, ..Default::default() };
        let (put, deleted) = (put.map(|object| Object { object: Some(object) }).into(), kinds.map(key).into());
        let changes = Event::Changes(WatchChanges { index: 9, put, deleted, ..Default::default() });
        let lines = [
            "9  put   service         web  - of network 3, ports: -, drained: 0",
            "9  put   workload        c1  stopping on network 3, labels: a=b",
            "9  put   host-link       -  of network 3 on node 2, open: 80/tcp, taken: -",
            "9  put   rule            7  from any to - on network 3, ports: -",
            "9  put   address         db  - of network 3, for -",
            "9  gone  endpoint        c1",
            "9  gone  service         web",
            "9  gone  workload        c1",
            "9  gone  host-link       -  of network 3 on node 2",
            "9  gone  rule            7",
            "9  gone  address         db",
        ];
        let response = WatchResponse { event: Some(changes) };
        let text = event(&response, &mut names);
        assert_eq!(text.lines().map(str::trim_start).collect::<Vec<_>>(), lines);
        names.forget_removed(&response);
        assert_eq!(names.known.into_keys().collect::<Vec<_>>(), [(ObjectKind::Node, 2), (ObjectKind::Network, 3)]);
    }

    #[test]
    fn the_line_of_a_listing_shows_no_label() {
        let labels = [("traefik.users".into(), "hunter2".into())].into();
        let container = ListedContainer { name: "web".into(), status: "running".into(), labels, ..Default::default() };
        let listing = Listing { network: 3, endpoint: 7, containers: vec![container], ..Default::default() };

        let put = vec![Object { object: Some(Kind::Listing(listing)) }];
        let deleted = vec![ObjectKey { kind: ObjectKind::Listing.into(), id: 7, network: 3, ..Default::default() }];
        let changes = Event::Changes(WatchChanges { index: 9, put, deleted, ..Default::default() });
        let text = event(&WatchResponse { event: Some(changes) }, &mut Names::default());

        let lines = ["9  put   listing         7  web (running, labels: 1) on network 3", "9  gone  listing         7"];
        assert_eq!(text.lines().map(str::trim_start).collect::<Vec<_>>(), lines);
    }

    #[test]
    fn a_removed_endpoint_keeps_its_name_when_its_event_is_formatted_again() {
        let mut names = Names::default();
        names.learn(&Kind::Endpoint(Endpoint { id: 7, name: "c1".into(), ..Default::default() }));
        let deleted = vec![ObjectKey { kind: ObjectKind::Endpoint.into(), id: 7, ..Default::default() }];
        let response = WatchResponse { event: Some(Event::Changes(WatchChanges { deleted, ..Default::default() })) };

        event(&response, &mut names);
        assert_eq!(event(&response, &mut names).trim(), "0  gone  endpoint        c1");
    }

    #[test]
    fn each_object_has_a_line_with_names() {
        let mut names = Names::default();
        let mut shown = |event| super::event(&WatchResponse { event: Some(event) }, &mut names);
        let subnets = vec![Subnet { cidr: "10.0.0.0/24".into(), ..Subnet::default() }];
        let network = Network { id: 12, name: "web".into(), subnets, vni: 65_536, ..Network::default() };
        let object = |object| Object { object: Some(object) };
        let there = WatchSnapshot {
            index: 12,
            objects: vec![object(Kind::Network(network))],
            last: true,
            ..Default::default()
        };
        assert_eq!(shown(Event::Snapshot(there)), "      12  is    network         web  10.0.0.0/24 vni 65536\n");
        let endpoint = Endpoint {
            id: 19,
            name: "c1".into(),
            addresses: vec!["10.0.0.2".into()],
            state: EndpointState::Stopped.into(),
            network: 12,
            node: 2,
            ..Endpoint::default()
        };
        let lease =
            Lease { address: "10.0.0.2".into(), state: LeaseState::Kept.into(), network: 12, ..Lease::default() };
        let key = |kind: ObjectKind| ObjectKey { kind: kind.into(), id: 19, ..ObjectKey::default() };
        let changes = WatchChanges {
            index: 20,
            put: vec![object(Kind::Endpoint(endpoint)), object(Kind::Lease(lease)), Object { object: None }],
            deleted: vec![
                key(ObjectKind::Endpoint),
                ObjectKey { network: 12, node: 2, ..key(ObjectKind::EngineNetwork) },
                ObjectKey { network: 12, address: "10.0.0.3".into(), ..key(ObjectKind::Lease) },
            ],
            time_ms: 1,
            more: false,
        };
        let lines = [
            "      20  put   endpoint        c1  10.0.0.2 stopped on network web and node 2",
            "      20  put   lease           10.0.0.2  kept - of network web",
            "      20  put   ?               -",
            "      20  gone  endpoint        c1",
            "      20  gone  engine-network  -  of network web on node 2",
            "      20  gone  lease           10.0.0.3  of network web",
        ];
        assert_eq!(shown(Event::Changes(changes)).lines().collect::<Vec<_>>(), lines);
        assert_eq!(shown(Event::Progress(WatchProgress { index: 99, time_ms: 1 })), "");
        assert_eq!(names.missed, [(ObjectKind::Node, 2)]);
    }
}
