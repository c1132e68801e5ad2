//! A cluster for the tests of blocks, reports and takeovers.

use std::net::IpAddr;

use super::{GrantAddress, GrantEndpoint, RecallAddress};
use crate::apply::Applied;
use crate::command::{Command, CreateNetwork, HoldAddress, Outcome};
use crate::discovery::{ListedContainer, Listing};
use crate::fixtures::world::{World, named, report};
use crate::fixtures::{admission, container, endpoint};
use crate::id::{Mac, NetworkId, NodeId};
use crate::object::{Endpoint, EngineNetwork, Family, Placement, Sandbox};
use crate::report::{ReportContainers, Row};
use crate::subnet::number;
use crate::takeover::Takeover;
use crate::workload::Workload;

// An id is the log index of the creation.
pub(crate) const N1: NodeId = NodeId(2);
pub(crate) const N2: NodeId = NodeId(3);
pub(crate) const N3: NodeId = NodeId(4);
pub(crate) const WEB: NetworkId = NetworkId(8);
/// A network that the cluster lacks.
pub(crate) const OTHER: NetworkId = NetworkId(99);

/// A change in a table of cases.
pub(crate) type Edit<T> = fn(&mut T);

pub(crate) fn edited<T>(mut value: T, edit: impl FnOnce(&mut T)) -> T {
    edit(&mut value);
    value
}

/// Returns three ready hosts. Their network [`WEB`] has the subnet 10.0.0.0/24, and discovery.
pub(crate) fn cluster() -> World {
    cluster_with(CreateNetwork { discover: vec!["traefik.".into()], ..named("web") })
}

pub(crate) fn cluster_with(web: CreateNetwork) -> World {
    let mut world = World::founded();
    grow(&mut world, 3);
    for node in [N1, N2, N3] {
        world.ok(Command::ReportNode(report(node)));
    }

    assert_eq!(world.network(web).id, WEB);
    world
}

/// Admits hosts until the cluster has `size` nodes.
pub(crate) fn grow(world: &mut World, size: u8) {
    for n in (1..=size).skip(world.state.nodes.len()) {
        world.ok(Command::AdmitNode(admission(n)));
    }
}

pub(crate) fn at(host: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, host])
}

pub(crate) fn mac(host: u8) -> Mac {
    Mac::usual(&[at(host)])
}

/// Returns the endpoint of Docker's container `cHOST` at 10.0.0.HOST.
pub(crate) fn docker(node: NodeId, host: u8) -> Endpoint {
    let plain = endpoint(1000 + u64::from(host), WEB, node, mac(host), vec![at(host)]);
    Endpoint { name: format!("c{host}"), engine_id: Some(format!("e{host}")), ..plain }
}

pub(crate) fn placement() -> Placement {
    Placement { sandbox: Sandbox { netns: "/run/netns/c".into(), key: "c".into() }, ifname: "eth0".into() }
}

/// Returns a row with a workload and a listing.
pub(crate) fn labelled(endpoint: Endpoint) -> Row {
    let workload = Workload::of(&endpoint, [("app".into(), "db".into())].into(), false);
    let listing = Listing { endpoint: endpoint.id, ..host_listing(1024) };
    Row { endpoint, workload: Some(workload), listing: Some(listing) }
}

/// Returns a listing of the host [`N1`] with this [size](Listing::size).
pub(crate) fn host_listing(size: usize) -> Listing {
    let empty = ListedContainer::default();
    Listing::of_host(WEB, N1, vec![ListedContainer { image: "x".repeat(size - empty.size()), ..empty }])
}

pub(crate) fn copy(node: NodeId) -> EngineNetwork {
    EngineNetwork { network: WEB, node, id: "abc".into(), containers: Vec::new() }
}

/// Returns the first takeover of an address, by [`N1`] from [`N2`].
pub(crate) fn takeover(host: u8) -> Takeover {
    let container = format!("c{host}");
    Takeover { network: WEB, address: at(host), round: 1, node: N1, from: N2, container, mac: None, origin: None }
}

pub(crate) fn grant(node: NodeId, address: IpAddr) -> Command {
    let family = Family::of(address);
    let request = HoldAddress { network: WEB, node, family, address: Some(address), name: String::new() };
    Command::GrantAddress(GrantAddress { request })
}

pub(crate) fn recall(host: u8) -> Command {
    Command::RecallAddress(RecallAddress { network: WEB, address: at(host) })
}

/// Returns the next report of a node, with the changes of `edit`.
pub(crate) fn next_report(world: &World, node: NodeId, edit: impl FnOnce(&mut ReportContainers)) -> Command {
    Command::ReportContainers(edited(ReportContainers::empty(WEB, node, world.state.report_count(WEB, node)), edit))
}

/// Applies the next report of a node, and expects success.
#[track_caller]
pub(crate) fn send(world: &mut World, node: NodeId, edit: impl FnOnce(&mut ReportContainers)) -> Applied {
    let applied = world.apply(next_report(world, node, edit));
    assert_eq!(applied.result, Ok(Outcome::Done));
    applied
}

/// Grants an address to a node, and reports a container of Docker with the address.
pub(crate) fn start(world: &mut World, node: NodeId, host: u8) -> Endpoint {
    let endpoint = docker(node, host);
    world.ok(grant(node, at(host)));
    send(world, node, |r| r.rows.push(Row::of(endpoint.clone())));
    endpoint
}

/// Grants and reports an endpoint of `pontoon attach`. Returns the endpoint of the grant.
pub(crate) fn attach(world: &mut World, node: NodeId, host: u8) -> Endpoint {
    let request = edited(container(WEB, node, &format!("c{host}")), |request| request.addresses.push(at(host)));
    let outcome = world.ok(Command::GrantEndpoint(GrantEndpoint { request }));
    let Outcome::Endpoint(endpoint) = outcome else { panic!("{outcome:?}") };

    send(world, node, |r| r.rows.push(Row::of(endpoint.clone())));
    endpoint
}

/// Returns the last bytes of the addresses in a node's block, such as `2 128-149`.
pub(crate) fn ranges(world: &World, network: NetworkId, node: NodeId) -> String {
    let hosts = Vec::from_iter(world.state.block(network, node).addresses.iter().map(|address| number(*address) % 256));
    let runs = hosts.chunk_by(|host, next| host + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    });
    Vec::from_iter(runs).join(" ")
}

/// Returns the sorted names of all endpoints, such as `c10 c11`.
pub(crate) fn names(world: &World) -> String {
    let mut names = Vec::from_iter(world.state.endpoints.values().map(|endpoint| endpoint.name.as_str()));
    names.sort_unstable();
    names.join(" ")
}

/// Returns the node, the author and the text of each entry of the audit log.
pub(crate) fn audit_log(world: &World) -> Vec<(NodeId, &str, &str)> {
    world.state.audit.values().map(|entry| (entry.node, &*entry.origin.who, &*entry.what)).collect()
}
