//! Declarations in the log, and in the view of their node.

use std::collections::BTreeSet;

use super::*;
use crate::block::RecallAddress;
use crate::command::{Command, EngineRef};
use crate::fixtures;
use crate::fixtures::world::{World, ip, named, with_subnets};
use crate::host_link::{ExposeHost, Exposure};
use crate::id::{EndpointId, Mac, ServiceId};
use crate::object::{Placement, Sandbox};
use crate::report::ReportContainers;
use crate::selector::Selector;
use crate::service::PublishedPort;
use crate::time::Timestamp;

const APP: NetworkId = NetworkId(1000);
/// Nodes `n1` and `n2` of [`World::with_network`].
const CREATOR: NodeId = NodeId(2);
const PEER: NodeId = NodeId(3);

/// Returns the draft of network `app`. The block of its creator begins at 10.9.0.128.
fn draft() -> DraftNetwork {
    let engine = Some(EngineRef { node: CREATOR, id: "e1".into() });
    let request = CreateNetwork { engine, ..with_subnets("app", &["10.9.0.0/24"]) };
    DraftNetwork { request, written: EngineSpec { attachable: true, ..EngineSpec::default() } }
}

fn service(id: u64, addresses: &[&str]) -> VirtualService {
    VirtualService {
        id: ServiceId(id),
        network: APP,
        name: "db".into(),
        selector: Selector::parse(&["db".into()]).unwrap(),
        addresses: addresses.iter().map(|address| ip(address)).collect(),
        sticky: false,
        declared: true,
        published: Vec::new(),
        drained: Vec::new(),
        created: Timestamp(0),
        former_addresses: Vec::new(),
    }
}

/// Returns a link with the number 7.
fn link(node: NodeId, address: IpAddr) -> DraftLink {
    let endpoint = Endpoint {
        placement: Some(Placement { sandbox: Sandbox::host(), ifname: "pth1".into() }),
        ..fixtures::endpoint(2000 + node.0, APP, node, Mac::usual(&[address]), vec![address])
    };
    let [open, taken] = Default::default();

    let link = HostLink { network: APP, node, endpoint: endpoint.id, number: 7, exposure: None, open, taken };
    DraftLink { link, endpoint }
}

/// Returns the creator's declaration of the network, a service and a link.
fn whole() -> Declaration {
    let link = Some(link(CREATOR, ip("10.9.0.129")));
    Declaration { network: Some(draft()), services: vec![service(1, &["10.9.0.128"])], link }
}

fn only_service(service: VirtualService) -> Declaration {
    Declaration { services: vec![service], ..Declaration::default() }
}

fn only_link(link: DraftLink) -> Declaration {
    Declaration { link: Some(link), ..Declaration::default() }
}

fn report(world: &World, node: NodeId, declaration: Declaration) -> Command {
    let empty = ReportContainers::empty(APP, node, world.state.report_count(APP, node));
    Command::ReportContainers(ReportContainers { declaration: Some(declaration.into()), ..empty })
}

/// Returns a cluster whose log has taken a declaration of the creator.
fn world_with(declaration: Declaration) -> World {
    let (mut world, _) = World::with_network();
    world.ok(report(&world, CREATOR, declaration));
    world
}

fn awaits(world: &World, declaration: &Declaration) -> bool {
    !world.state.awaited(APP, CREATOR, declaration).is_empty()
}

#[test]
fn the_log_takes_a_network_with_its_service_and_its_link() {
    let World { state, now, index } = world_with(whole());

    let network = &state.networks[&APP];
    assert_eq!((network.draft, network.provisional, &network.written), (false, false, &Some(draft().written)));
    assert_eq!(Vec::from_iter(state.audit.values().map(|entry| &entry.what)), ["created network app"]);
    assert_eq!(state.service_named(APP, "db"), Some(&VirtualService { created: now, ..service(1, &["10.9.0.128"]) }));

    let DraftLink { link, endpoint } = whole().link.unwrap();
    assert_eq!(state.host_links[&(APP, CREATOR)], link);
    assert_eq!(state.endpoints[&link.endpoint], Endpoint { created: now, epoch: Epoch(index), ..endpoint });

    assert_eq!(state.block(APP, CREATOR).addresses.first(), Some(&ip("10.9.0.130")));
    assert_eq!(state.awaited(APP, CREATOR, &whole()), Declaration::default());
}

#[test]
fn a_node_declares_only_its_own_new_objects() {
    let (mut world, _) = World::with_network();
    let defects: [fn(&mut Declaration); 12] = [
        |wrong| wrong.network.as_mut().unwrap().request.engine = None,
        |wrong| wrong.network.as_mut().unwrap().request.engine.as_mut().unwrap().node = PEER,
        |wrong| wrong.services[0].network = NetworkId(1),
        |wrong| wrong.services[0].name = "db.app".into(),
        |wrong| wrong.services[0].former_addresses = vec![ip("10.9.0.130")],
        |wrong| {
            wrong.services[0].published =
                PublishedPort::of_mappings(&["80".parse().unwrap()], &Selector::default(), true)
        },
        |wrong| wrong.link.as_mut().unwrap().link.network = NetworkId(1),
        |wrong| wrong.link.as_mut().unwrap().link.node = PEER,
        |wrong| wrong.link.as_mut().unwrap().link.endpoint = EndpointId(1),
        |wrong| wrong.link.as_mut().unwrap().endpoint.network = NetworkId(1),
        |wrong| wrong.link.as_mut().unwrap().endpoint.node = PEER,
        |wrong| wrong.link.as_mut().unwrap().endpoint.placement = None,
    ];

    for add_defect in defects {
        let mut wrong = whole();
        add_defect(&mut wrong);
        world.refused(report(&world, CREATOR, wrong), Reason::InvalidName, &["contradicts itself"]);
    }
}

#[test]
fn a_draft_whose_name_is_taken_stays_only_in_the_view() {
    let (mut world, _) = World::with_network();
    world.network(named("app"));

    world.refused(report(&world, CREATOR, whole()), Reason::NetworkNameTaken, &["a network app already"]);
    assert_eq!(world.state.awaited(APP, CREATOR, &whole()), whole());

    let view = State::with_declaration(Cow::Borrowed(&world.state), APP, CREATOR, &whole());
    assert!(view.networks[&APP].draft);
    assert_eq!((view.services_of(APP).count(), view.links_of(APP).count()), (1, 1));
}

#[test]
fn a_draft_whose_subnet_is_taken_is_no_longer_awaited() {
    let (mut world, _) = World::with_network();
    world.network(with_subnets("other", &["10.9.0.0/16"]));

    assert_eq!(world.state.check_draft(&draft()).unwrap_err().reason, Reason::SubnetOverlap);
    assert!(!awaits(&world, &whole()));
}

#[test]
fn an_engines_network_becomes_no_second_network() {
    let refusal = world_with(whole()).state.check_draft(&draft()).unwrap_err();

    assert_eq!(refusal.message, "the engine's network app is network 1000 already");
}

#[test]
fn a_service_needs_a_new_id_and_one_address_of_the_block_for_each_subnet() {
    let world = world_with(whole());

    for (id, addresses, is_awaited) in [
        (2, &["10.9.0.130"][..], true),
        (1, &["10.9.0.130"], false),
        (2, &["10.9.0.250"], false),
        (2, &["10.9.0.130", "10.9.0.131"], false),
        (2, &[], false),
    ] {
        assert_eq!(awaits(&world, &only_service(service(id, addresses))), is_awaited, "{id} {addresses:?}");
    }
}

#[test]
fn a_network_with_the_most_services_awaits_no_further_service() {
    let mut world = world_with(whole());

    for (count, is_awaited) in [(999, true), (1000, false)] {
        world.state.services = (1..=count).map(|id| ((APP, ServiceId(id)), service(id, &[]))).collect();
        assert_eq!(awaits(&world, &only_service(service(5000, &["10.9.0.130"]))), is_awaited, "{count}");
    }
}

#[test]
fn a_second_service_of_a_name_gives_the_first_its_address_despite_a_recall() {
    let mut world = world_with(whole());
    for address in ["10.9.0.130", "10.9.0.131"].map(ip) {
        world.ok(Command::RecallAddress(RecallAddress { network: APP, address }));
    }

    world.ok(report(&world, CREATOR, only_service(service(2, &["10.9.0.130"]))));
    let first = &world.state.services[&(APP, ServiceId(1))];
    assert_eq!(Vec::from_iter(first.all_addresses().copied()), ["10.9.0.128", "10.9.0.130"].map(ip));
    assert_eq!(world.state.block(APP, CREATOR).recalled, BTreeSet::from([ip("10.9.0.131")]));
}

#[test]
fn a_new_link_takes_nothing_from_another_endpoint() {
    let mut world = world_with(Declaration { link: None, ..whole() });
    let other = world.endpoint(fixtures::container(APP, CREATOR, "c1"));
    let DraftLink { link, endpoint: own } = whole().link.unwrap();

    for (endpoint, is_awaited) in [
        (Endpoint { addresses: other.addresses, ..own.clone() }, false),
        (Endpoint { id: other.id, ..own.clone() }, false),
        (Endpoint { mac: other.mac, ..own.clone() }, false),
        (Endpoint { name: other.name, ..own.clone() }, false),
        (own, true),
    ] {
        let declaration = only_link(DraftLink { link: HostLink { endpoint: endpoint.id, ..link.clone() }, endpoint });
        assert_eq!(awaits(&world, &declaration), is_awaited, "{declaration:?}");
    }
}

#[test]
fn a_new_link_gets_a_free_number_and_no_exposure() {
    let mut world = world_with(whole());
    let mut second = link(PEER, *world.state.block(APP, PEER).addresses.first().unwrap());
    second.link.exposure = Some(Exposure::default());

    world.ok(report(&world, PEER, only_link(second)));
    let links = world.state.links_of(APP).map(|link| (link.number, link.exposure.clone()));
    assert_eq!(Vec::from_iter(links), [(7, None), (1, None)]);
}

#[test]
fn a_known_link_changes_only_its_ports() {
    let mut world = world_with(whole());
    let exposure = Some(Exposure::default());
    world.ok(Command::ExposeHost(ExposeHost { network: APP, node: CREATOR, ifname: "pth1".into(), exposure }));
    let known = world.state.host_links[&(APP, CREATOR)].clone();

    for ports in [["80", "90"], ["81", "90"], ["81", "91"]] {
        let [open, taken] = ports.map(|port| BTreeSet::from([port.parse().unwrap()]));
        let expected = HostLink { open, taken, ..known.clone() };
        let link = HostLink { number: 8, exposure: None, ..expected.clone() };

        world.ok(report(&world, CREATOR, only_link(DraftLink { link, ..whole().link.unwrap() })));
        assert_eq!(world.state.host_links[&(APP, CREATOR)], expected);
    }
}
