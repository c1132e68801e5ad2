//! Joins the sums of all hosts. Both ends of a connection have a socket, and the client of a service does not know its
//! backend.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NetworkId};
use pontoon_model::object::Endpoint;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_proto::v1::{Connection, ConnectionSample, ListDropsResponse, Party, PolicyMode, SocketCount, Talker};

use super::count::is_on;
use crate::containers::candidates::Candidates;
use crate::containers::facts::ContainerFacts;
use crate::features::movable;

/// Kind and name of the clients outside the networks.
pub const OUTSIDE: &str = "outside";

/// Returns the connections by network, client, server and port.
pub fn join(state: &State, facts: &ContainerFacts, samples: &[ConnectionSample]) -> Vec<Connection> {
    let groups =
        samples.iter().flat_map(|sample| &sample.groups).map(|(id, group)| (EndpointId(*id), &**group)).collect();
    let mut rows =
        Rows { state, facts, groups, candidates: BTreeMap::new(), rows: BTreeMap::new(), open: BTreeMap::new() };

    // The servers come first, so that a call of a service finds its backends' rows.
    for inbound in [true, false] {
        for count in samples.iter().flat_map(|sample| &sample.counts).filter(|count| count.inbound == inbound) {
            rows.add(count);
        }
    }

    for refusals in samples.iter().flat_map(|sample| &sample.refusals) {
        rows.add_refusals(refusals);
    }
    rows.rows.into_values().collect()
}

/// The fields of a row that are not numbers, in the order of the list.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    network: String,
    client: String,
    client_node: String,
    /// Only an outside client has an address here.
    client_address: String,
    server: String,
    server_node: String,
    port: String,
}

fn key(network: &str, from: &Talker, to: &Talker, port: &str) -> RowKey {
    RowKey {
        network: network.to_owned(),
        client: from.name.clone(),
        client_node: from.node_name.clone(),
        client_address: from.address.clone(),
        server: to.name.clone(),
        server_node: to.node_name.clone(),
        port: port.to_owned(),
    }
}

/// Open sockets at both ends of a row, in all address families.
#[derive(Default)]
struct OpenSockets {
    /// Number of the client's sockets.
    at_client: u64,
    /// Number of the server's sockets that no call of a shared address explains yet.
    at_server: u64,
}

fn talker(kind: &str, name: &str) -> Talker {
    Talker { kind: kind.to_owned(), name: name.to_owned(), ..Talker::default() }
}

/// The list of connections while it grows.
struct Rows<'a> {
    state: &'a State,
    facts: &'a ContainerFacts,
    /// Group of each container, as its host reports it.
    groups: BTreeMap<EndpointId, &'a str>,
    /// Possible backends of the networks that have been needed so far.
    candidates: BTreeMap<NetworkId, Candidates<'a>>,
    rows: BTreeMap<RowKey, Connection>,
    open: BTreeMap<RowKey, OpenSockets>,
}

impl Rows<'_> {
    fn row(&mut self, network: &str, from: Talker, to: Talker, port: &str) -> &mut Connection {
        self.rows.entry(key(network, &from, &to, port)).or_insert_with(|| Connection {
            network: network.to_owned(),
            from: Some(from),
            to: Some(to),
            port: port.to_owned(),
            ..Connection::default()
        })
    }

    fn of_endpoint(&self, endpoint: &Endpoint) -> Talker {
        let named = if endpoint.is_host() { talker("host", "host") } else { talker("container", &endpoint.name) };

        Talker {
            node_name: self.state.nodes.get(&endpoint.node).map(|node| node.name.clone()).unwrap_or_default(),
            group: self.groups.get(&endpoint.id).copied().unwrap_or_default().to_owned(),
            ..named
        }
    }

    /// Adds one sum of a container's sockets.
    fn add(&mut self, count: &SocketCount) {
        let state = self.state;
        let Some(endpoint) = state.endpoints.get(&EndpointId(count.endpoint)) else { return };
        let Some(network) = state.networks.get(&endpoint.network).map(|network| &network.name) else { return };
        let own = self.of_endpoint(endpoint);

        let other = match count.peer.parse::<IpAddr>().ok().filter(|peer| is_on(state, endpoint, *peer)) {
            None => Talker { address: count.peer.clone(), ..talker(OUTSIDE, OUTSIDE) },
            Some(peer) if let Some(other) = state.endpoint_with_address(endpoint.network, peer) => {
                self.of_endpoint(other)
            }
            Some(peer) if let Some(shared) = self.shared(endpoint.network, peer).filter(|_| !count.inbound) => {
                self.add_shared(network, own, shared, count);
                return;
            }
            // The last sockets of a job outlast its name.
            Some(_) if count.open == 0 => return,
            Some(_) => talker("other", &count.peer),
        };

        let (from, to) = if count.inbound { (other, own) } else { (own, other) };
        let sockets = self.open.entry(key(network, &from, &to, &count.port)).or_default();
        let at_this_end = if count.inbound { &mut sockets.at_server } else { &mut sockets.at_client };
        *at_this_end += count.open;
        let open = *at_this_end;

        let row = self.row(network, from, to, &count.port);
        // Both ends count the same open connections.
        row.open = row.open.max(open);
        // Only the end that has closed first remembers a connection.
        row.closed += count.closed;
    }

    /// Returns the service or the movable address with an address.
    fn shared(&mut self, network: NetworkId, address: IpAddr) -> Option<Shared> {
        let Self { state, facts, .. } = *self;
        let candidates =
            self.candidates.entry(network).or_insert_with(|| Candidates::of(state, network, facts, &BTreeSet::new()));

        let (itself, servers) =
            match state.services_of(network).find(|service| service.all_addresses().any(|own| *own == address)) {
                Some(service @ VirtualService { name, .. }) => (talker("service", name), candidates.backends(service)),
                None => {
                    let movable = state.movables_of(network).find(|movable| movable.addresses.contains(&address))?;
                    (talker("other", &address.to_string()), movable::selected(candidates, movable))
                }
            };

        let running = servers.iter().filter(|server| server.endpoint.is_up());
        let servers: Vec<Talker> = running.map(|server| self.of_endpoint(server.endpoint)).collect();

        // The address belongs to a group if all its servers do.
        let common = servers.first().filter(|first| servers.iter().all(|server| server.group == first.group));
        let group = common.map(|server| server.group.clone()).unwrap_or_default();
        Some(Shared { itself: Talker { group, ..itself }, servers })
    }

    /// Adds the calls of a shared address. Only what no server has counted gets a row of its own.
    fn add_shared(&mut self, network: &str, client: Talker, Shared { itself, servers }: Shared, count: &SocketCount) {
        let service = if itself.kind == "service" { itself.name.clone() } else { String::new() };
        let mut open = count.open;

        for server in &servers {
            let key = key(network, &client, server, &count.port);
            if let Some((row, sockets)) = self.rows.get_mut(&key).zip(self.open.get_mut(&key)) {
                row.service.clone_from(&service);

                let served = open.min(sockets.at_server);
                sockets.at_server -= served;
                open -= served;
            }
        }

        if open + count.closed > 0 {
            let to = if let [only] = &servers[..] { only.clone() } else { itself };
            let row = self.row(network, client, to, &count.port);
            row.service = service;
            row.open += open;
            row.closed += count.closed;
        }
    }

    /// Adds the packets that the policy of one network has refused.
    fn add_refusals(&mut self, list: &ListDropsResponse) {
        let network = self.state.networks.values().find(|network| network.name == list.network_name);
        let endpoints = network.into_iter().flat_map(|network| self.state.endpoints_of_network(network.id));
        let known: TalkersByName = endpoints
            .map(|endpoint| self.of_endpoint(endpoint))
            .map(|talker| ((talker.name.clone(), talker.node_name.clone()), talker))
            .collect();

        for drop in &list.drops {
            let from = of_party(&known, drop.from.clone().unwrap_or_default());
            let to = of_party(&known, drop.to.clone().unwrap_or_default());
            let row = self.row(&list.network_name, from, to, &drop.port);
            // Both hosts of an audited connection record the same packets.
            row.refused = row.refused.max(drop.packets);
            row.audited = list.mode() == PolicyMode::Audit;
        }
    }
}

/// The talkers of one network, by their name and the name of their node.
type TalkersByName = BTreeMap<(String, String), Talker>;

/// Returns the talker for one end of a refused packet.
fn of_party(known: &TalkersByName, party: Party) -> Talker {
    let Party { name, node_name, .. } = party;

    match known.get(&(name.clone(), node_name.clone())) {
        Some(known) => known.clone(),
        None if name == OUTSIDE => talker(OUTSIDE, OUTSIDE),
        None if node_name.is_empty() => talker("other", &name),
        None => Talker { node_name, ..talker("container", &name) },
    }
}

/// An address that leads to one of several containers.
struct Shared {
    /// The service, or the movable address.
    itself: Talker,
    /// Running containers behind the address.
    servers: Vec<Talker>,
}

#[cfg(test)]
mod tests {
    use pontoon_model::command::CreateEndpoint;
    use pontoon_model::fixtures::world::{World, ip};
    use pontoon_model::id::ServiceId;
    use pontoon_model::selector::{Selector, Term};
    use pontoon_proto::v1::PolicyDrop;

    use super::*;

    /// Returns a cluster with the containers app, db1 and db2 at 10.0.0.11 to 10.0.0.13. The service db at 10.0.0.100
    /// has the backends db1 and db2.
    fn cluster() -> State {
        let (mut world, web) = World::with_network();
        for (name, node) in [("app", 1), ("db1", 2), ("db2", 3)] {
            let addresses = vec![[10, 0, 0, 10 + node].into()];
            world.endpoint(CreateEndpoint { addresses, ..world.container(&web, node, name) });
        }

        let service = VirtualService {
            id: ServiceId(1),
            network: web.id,
            name: "db".into(),
            selector: Selector(vec![Term::Name("db1".into()), Term::Name("db2".into())]),
            addresses: vec![ip("10.0.0.100")],
            sticky: false,
            declared: false,
            published: vec![],
            drained: vec![],
            created: world.now,
            former_addresses: vec![],
        };
        world.state.services.insert((web.id, service.id), service);
        world.state
    }

    /// Joins sums of sockets: container, peer, open and closed connections. Only app is a client.
    fn rows(sums: &[(&str, &str, u64, u64)], refusals: Vec<ListDropsResponse>) -> Vec<Connection> {
        let state = cluster();
        let id = |name: &str| state.endpoints.values().find(|endpoint| endpoint.name == name).unwrap().id.0;
        let counts = sums.iter().map(|&(name, peer, open, closed)| SocketCount {
            endpoint: id(name),
            inbound: name != "app",
            peer: peer.into(),
            port: "80/tcp".into(),
            open,
            closed,
        });
        let groups = ["db1", "db2"].map(|name| (id(name), "shop/db".to_owned())).into();
        let sample = ConnectionSample { counts: counts.collect(), groups, refusals, default_routes: vec![] };

        join(&state, &ContainerFacts::default(), &[sample])
    }

    /// Returns the fields of a talker that are not empty.
    fn words(talker: Option<&Talker>) -> String {
        let Talker { kind, name, node_name, group, address } = talker.unwrap();
        Vec::from_iter(format!("{kind} {name} {node_name} {group} {address}").split_whitespace()).join(" ")
    }

    #[test]
    fn a_connection_counts_once_and_has_the_names_of_both_ends() {
        let app = "container app n1";
        let db1 = "container db1 n2 shop/db";
        let db = "service db shop/db";
        let served = ("db1", "10.0.0.11", 2, 1);

        // Each expected row has the client, the server, the service, and the open and closed connections.
        for (sums, expected) in [
            (vec![("app", "10.0.0.12", 3, 4), served], vec![(app, db1, "", 3, 5)]),
            (vec![("db1", "203.0.113.1", 1, 0)], vec![("outside outside 203.0.113.1", db1, "", 1, 0)]),
            (vec![("app", "10.0.0.99", 1, 0)], vec![(app, "other 10.0.0.99", "", 1, 0)]),
            (vec![("app", "10.0.0.99", 0, 1)], vec![]),
            // A service has a row only for the calls that no backend has counted.
            (vec![("app", "10.0.0.100", 2, 0), served], vec![(app, db1, "db", 2, 1)]),
            (vec![("app", "10.0.0.100", 5, 0), served], vec![(app, db, "db", 3, 0), (app, db1, "db", 2, 1)]),
            (vec![("app", "10.0.0.100", 0, 4)], vec![(app, db, "db", 0, 4)]),
        ] {
            let found = rows(&sums, vec![]);

            assert_eq!(found.len(), expected.len(), "{sums:?}: {found:?}");
            for (row, expected) in found.iter().zip(expected) {
                let from = words(row.from.as_ref());
                let to = words(row.to.as_ref());
                assert_eq!((&*from, &*to, &*row.service, row.open, row.closed), expected, "{sums:?}");
                assert_eq!([&row.network, &row.port], ["web", "80/tcp"]);
            }
        }
    }

    /// A client has a sum for each address of a service.
    #[test]
    fn a_socket_of_a_backend_explains_only_one_call_of_its_service() {
        let sums = [("app", "10.0.0.100", 2, 0), ("app", "10.0.0.100", 4, 0), ("db1", "10.0.0.11", 5, 0)];

        let open: Vec<u64> = rows(&sums, vec![]).iter().map(|row| row.open).collect();

        assert_eq!(open, [1, 5]);
    }

    #[test]
    fn the_refusals_of_both_hosts_are_one_row() {
        let party = |name: &str, node: &str| Party { name: name.into(), node_name: node.into(), ..Party::default() };

        for (from, mode, client, audited) in [
            (party("db2", "n3"), PolicyMode::Audit, "container db2 n3 shop/db", true),
            (party("gone", "n3"), PolicyMode::Enforce, "container gone n3", false),
            (party("outside", ""), PolicyMode::Enforce, "outside outside", false),
            (party("02:42:0a:00:00:63", ""), PolicyMode::Enforce, "other 02:42:0a:00:00:63", false),
        ] {
            let drop = PolicyDrop { from: Some(from), to: Some(party("app", "n1")), ..PolicyDrop::default() };
            let list = |packets| ListDropsResponse {
                network_name: "web".into(),
                mode: mode.into(),
                drops: vec![PolicyDrop { packets, ..drop.clone() }],
                ..ListDropsResponse::default()
            };

            let [row]: [Connection; 1] = rows(&[], vec![list(7), list(5)]).try_into().unwrap();

            assert_eq!((&*words(row.from.as_ref()), row.refused, row.audited), (client, 7, audited));
        }
    }
}
