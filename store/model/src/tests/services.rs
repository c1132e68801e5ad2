//! Services, published ports, workloads and host links.

use super::*;
use crate::host_link::{ExposeHost, Exposure, ReportPorts};
use crate::object::{Labels, LeaseState};
use crate::port::Port;
use crate::selector::{Selector, Term};
use crate::service::*;
use crate::workload::Workload;

fn world(cidr: &str) -> (World, Network) {
    let mut world = World::founded();
    let network = world.network(with_subnets("app", &[cidr]));
    (world, network)
}

fn wanted(network: &Network, name: &str, declared: bool) -> CreateService {
    let selector = Selector(vec![Term::Name(name.to_lowercase())]);
    CreateService { network: network.id, name: name.into(), selector, addresses: Vec::new(), sticky: false, declared }
}

fn create(world: &mut World, wanted: CreateService) -> VirtualService {
    let Outcome::VirtualService(service) = world.ok(Command::CreateService(wanted)) else { panic!("no service") };
    service
}

fn publish(service: &VirtualService, ports: &[&str], declared: bool) -> Command {
    let port = |(port, target)| PublishedPort {
        port,
        target,
        nodes: Selector::default(),
        declared,
        addresses: Default::default(),
    };
    let ports = ports.iter().map(|text| port(Port::with_target(text).unwrap())).collect();
    Command::PublishPorts(PublishPorts { network: service.network, service: service.id, ports })
}

fn remove(service: &VirtualService, declared: bool) -> Command {
    Command::RemoveService(RemoveService { network: service.network, service: service.id, declared })
}

fn expose(world: &World, network: &Network, exposure: Option<Exposure>) -> Command {
    Command::ExposeHost(ExposeHost { network: network.id, node: world.node(1).id, ifname: "pth1".into(), exposure })
}

#[test]
fn the_address_of_a_service_goes_to_no_container_and_returns_to_its_name() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "Web", false));
    assert_eq!((&*web.name, &*web.addresses), ("web", &[ip("10.9.0.128")][..]));
    let thief = CreateEndpoint { addresses: web.addresses.clone(), ..world.container(&network, 1, "service web") };
    world.refused(Command::CreateEndpoint(thief.clone()), Reason::AddressReserved, &["kept for service web"]);
    let at = |name| CreateService { addresses: web.addresses.clone(), ..wanted(&network, name, false) };
    world.refused(Command::CreateService(at("db")), Reason::AddressReserved, &["service db cannot have"]);
    world.ok(remove(&web, false));
    world.refused(Command::CreateEndpoint(thief), Reason::AddressTaken, &["service web released it"]);
    assert_eq!(create(&mut world, at("web")).addresses, web.addresses);
}

#[test]
fn a_full_network_refuses_services_and_hosts() {
    let (mut world, network) = world("10.9.0.0/30");
    let last = create(&mut world, wanted(&network, "last", false));
    world.refused(publish(&last, &["80"], false), Reason::NetworkFull, &["0 free"]);
    world.refused(Command::CreateService(wanted(&network, "web", false)), Reason::NetworkFull, &["for service web"]);
    world.refused(expose(&world, &network, Some(Exposure::default())), Reason::NetworkFull, &[]);
}

#[test]
fn a_command_takes_over_what_a_label_has_declared() {
    let (mut world, network) = world("10.9.0.0/24");
    let [web, db] = ["web", "db"].map(|name| create(&mut world, wanted(&network, name, true)));
    world.ok(publish(&web, &["80", "81"], true));
    world.refused(publish(&db, &["80"], true), Reason::PortTaken, &["web.app publishes 80:80/tcp"]);
    world.refused(publish(&db, &["80"], false), Reason::PortTaken, &["web.app publishes"]);
    world.ok(publish(&web, &["80:8080"], false));
    world.ok(publish(&db, &["82"], false));
    let moved = create(&mut world, CreateService { addresses: vec![ip("10.9.0.9")], ..wanted(&network, "web", false) });
    assert_eq!((moved.id, moved.published.len(), moved.declared), (web.id, 2, false));
    assert!(matches!(world.state.leases[&(network.id, web.addresses[0])].state, LeaseState::Cooling { .. }));
    world.refused(Command::CreateService(wanted(&network, "WEB", false)), Reason::ServiceNameTaken, &[]);
    // The leader's removals come too late.
    world.ok(remove(&web, true));
    world.ok(remove(&db, true));
    assert_eq!(world.state.services.len(), 2);
}

#[test]
fn the_ports_of_the_daemons_cannot_be_published() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", false));
    for port in ["4789/udp", "7300"] {
        world.refused(publish(&web, &["80", port], false), Reason::PortTaken, &["pontoond needs"]);
    }
    world.refused(publish(&web, &["80", "80:81"], false), Reason::InvalidPort, &["twice"]);
    world.ok(publish(&web, &["4789", "7300/udp"], false));
}

#[test]
fn only_the_results_of_commands_keep_a_network() {
    let (mut world, network) = world("10.9.0.0/24");
    let removal = Command::RemoveNetwork { network: network.id };
    create(&mut world, wanted(&network, "web", true));
    let db = create(&mut world, wanted(&network, "db", false));
    world.ok(expose(&world, &network, Some(Exposure::default())));
    world.refused(removal.clone(), Reason::NetworkInUse, &["service db"]);
    world.ok(remove(&db, false));
    world.refused(removal.clone(), Reason::NetworkInUse, &["is exposed"]);
    world.ok(expose(&world, &network, None));
    world.refused(expose(&world, &network, None), Reason::NotExposed, &[]);
    world.ok(removal);
    assert!(world.state.services.is_empty() && world.state.host_links.is_empty() && world.state.leases.is_empty());
}

#[test]
fn a_host_link_does_not_keep_its_node() {
    let (mut world, network) = World::with_network();
    let (node, open) = (world.node(2).id, ["80".parse().unwrap()].into());
    world.ok(Command::ReportPorts(ReportPorts {
        network: network.id,
        node,
        ifname: "pth1".into(),
        open,
        taken: [].into(),
    }));
    assert_eq!((world.state.endpoints.len(), world.state.containers_of_node(node).count()), (1, 0));
    world.ok(Command::RemoveNode { node, force: false });
    assert!(world.state.host_links.is_empty());
}

#[test]
fn labels_stay_with_their_container() {
    let (mut world, network) = world("10.9.0.0/24");
    let endpoint = world.endpoint(world.container(&network, 1, "c1"));
    let successor = Endpoint { container_id: Some("other".into()), ..endpoint.clone() };
    let report = |of| Command::ReportWorkload(Workload::of(of, [("tier".into(), "db".into())].into(), false));
    world.ok(report(&endpoint));
    world.refused(report(&successor), Reason::EpochMismatch, &[]);
    assert!(world.state.workload(&endpoint).is_some() && world.state.workload(&successor).is_none());
    world.remove(&endpoint);
    assert!(world.state.workloads.is_empty());
}

#[test]
fn a_selector_needs_one_name_and_all_labels() {
    let labels: Labels = [("tier".into(), "a=b".into()), ("zone".into(), String::new())].into();
    for (terms, matches) in [
        ("WEB-1", true),
        ("name=web", true),
        ("alias=web-1", false),
        ("name=db alias=web", true),
        ("label=tier=a=b label=zone", true),
        ("label=tier= name=web", false),
        ("label=zone= name=db", false),
        ("label=tier label=other", false),
    ] {
        let selector = Selector::parse(&terms.split(' ').map(String::from).collect::<Vec<_>>()).unwrap();
        assert_eq!(selector.matches("Web-1", &["web".into()], &labels), matches, "{terms}");
    }
    for wrong in ["", "name=", "label==x", "tier=db", "name=a,name=b", "name=a\nb"] {
        assert_eq!(wrong.parse::<Term>().unwrap_err().reason, Reason::InvalidSelector, "{wrong}");
    }
}

#[test]
fn a_port_has_no_address_and_no_range() {
    assert_eq!(
        Port::with_target(" 443:8443/UDP\r").map(|(port, target)| (port.to_string(), target)),
        Ok(("443/udp".into(), 8443))
    );
    for wrong in ["", "0", "80:0", "65536", "80-90", "127.0.0.1:80:80", "80/sctp", "80:"] {
        assert_eq!(Port::with_target(wrong).unwrap_err().reason, Reason::InvalidPort, "{wrong}");
    }
}

proptest::proptest! {
    /// The log has terms and ports as text, and every member must read what the leader has written.
    #[test]
    fn terms_and_ports_survive_their_text(text in "(name=|label=|alias=)?[aZ=, :/.1-9é\u{feff}]{0,6}(/udp)?") {
        if let Ok(term) = text.parse::<Term>() {
            assert_eq!(term.to_string().parse(), Ok(term));
        }
        let pairs = text.parse().map(|mapping: crate::port::PortMapping| mapping.pairs().collect::<Vec<_>>());
        if let Ok((port, target)) = Port::with_target(&text) {
            assert_eq!(pairs, Ok(vec![(port, target)]));
            assert_eq!(port.to_string().parse(), Ok(port));
        }
    }
}
