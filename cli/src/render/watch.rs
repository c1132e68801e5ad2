//! `pontoon watch`: one line for each changed object.

use std::collections::BTreeMap;

use pontoon_proto::v1::object::Object as Kind;
use pontoon_proto::v1::watch_response::Event;
use pontoon_proto::v1::{EndpointState, LeaseState, NodeState, Object, ObjectKey, ObjectKind, Role, WatchResponse};

use super::{list, name, or_none, quoted};

/// Names of networks, nodes and endpoints, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Names {
    known: BTreeMap<(ObjectKind, u64), String>,
    /// Networks and nodes that a line has shown by their ids.
    pub(crate) missed: Vec<(ObjectKind, u64)>,
}

impl Names {
    /// Records the name of an object.
    pub(crate) fn learn(&mut self, object: &Kind) {
        self.known.extend(match object {
            Kind::Network(network) => Some(((ObjectKind::Network, network.id), quoted(&network.name))),
            Kind::Node(node) => Some(((ObjectKind::Node, node.id), node.name.clone())),
            Kind::Endpoint(endpoint) => Some(((ObjectKind::Endpoint, endpoint.id), endpoint.name.clone())),
            _ => None,
        });
    }

    /// Returns the name of a network or node, or else its id.
    fn of(&mut self, kind: ObjectKind, id: u64) -> String {
        let unknown = || {
            self.missed.push((kind, id));
            id.to_string()
        };
        self.known.entry((kind, id)).or_insert_with(unknown).clone()
    }

    /// Returns the last name of a removed object. Forgets endpoints, which come and go without end.
    fn last(&mut self, key: &ObjectKey) -> Option<String> {
        let key = (key.kind(), key.id);
        if key.0 == ObjectKind::Endpoint { self.known.remove(&key) } else { self.known.get(&key).cloned() }
    }
}

/// Formats an event: existing, changed or removed objects.
pub(crate) fn event(response: &WatchResponse, names: &mut Names) -> String {
    let (index, what, objects, gone) = match &response.event {
        Some(Event::Snapshot(part)) => (part.index, "is", &part.objects, &[][..]),
        Some(Event::Changes(changes)) => (changes.index, "put", &changes.put, &changes.deleted[..]),
        // Progress events have no objects.
        Some(Event::Progress(_)) | None => return String::new(),
    };
    objects.iter().flat_map(|object| &object.object).for_each(|object| names.learn(object));
    let made: String = objects.iter().map(|object| put(index, what, object, names)).collect();
    made + &gone.iter().map(|key| deleted(index, key, names)).collect::<String>()
}

fn line(index: u64, what: &str, kind: &str, about: &str, details: &str) -> String {
    let line = format!("{index:>8}  {what:<4}  {kind:<14}  {about}  {details}");
    format!("{}\n", line.trim_end())
}

fn put(index: u64, what: &str, object: &Object, names: &mut Names) -> String {
    let line = |kind: &str, about: &str, details: String| line(index, what, kind, about, &details);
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
        // Only a later version of Pontoon knows this kind of object.
        None => line("?", "-", String::new()),
    }
}

fn place(network: u64, node: u64, names: &mut Names) -> String {
    format!("of network {} on node {}", names.of(ObjectKind::Network, network), names.of(ObjectKind::Node, node))
}

fn deleted(index: u64, key: &ObjectKey, names: &mut Names) -> String {
    let line = |about: &str, details: String| {
        line(index, "gone", &name::<ObjectKind>(key.kind).replace('_', "-"), about, &details)
    };
    match key.kind() {
        ObjectKind::Lease => line(&key.address, format!("of network {}", names.of(ObjectKind::Network, key.network))),
        ObjectKind::Claim => line(&key.cidr, String::new()),
        ObjectKind::Token => line(&format!("{:016x}", key.id), String::new()),
        ObjectKind::EngineNetwork => line("-", place(key.network, key.node, names)),
        _ => line(&names.last(key).unwrap_or_else(|| key.id.to_string()), String::new()),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{Endpoint, Lease, Network, Subnet, WatchChanges, WatchProgress, WatchSnapshot};

    use super::*;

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
