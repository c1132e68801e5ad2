//! Services, published ports, workloads and host links.

use super::*;
use crate::apply::Changing;
use crate::command::AdmitNode;
use crate::discovery::Listing;
use crate::fixtures::tunnel;
use crate::host_link::{ExposeHost, Exposure, ReportPorts};
use crate::id::{EndpointId, NetworkId, RuleId, ServiceId};
use crate::level::{BALANCING, PORT_MAPPINGS};
use crate::object::{EndpointState, Labels, LeaseState};
use crate::owner::Runtime;
use crate::port::Port;
use crate::selector::{Selector, Term};
use crate::service::*;
use crate::tests::limits::has_maximum;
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
    let mappings = Vec::from_iter(ports.iter().map(|text| text.parse().unwrap()));
    let ports = PublishedPort::of_mappings(&mappings, &Selector::default(), declared);
    Command::PublishPorts(PublishPorts { network: service.network, service: service.id, ports })
}

fn unpublish(service: &VirtualService, port: &str, declared: bool) -> Command {
    let ports = [port.parse().unwrap()].into();
    Command::UnpublishPorts(UnpublishPorts { network: service.network, service: service.id, ports, declared })
}

fn published(world: &World) -> Vec<String> {
    world.state.published().map(|(_, port)| port.to_string()).collect()
}

fn drain(service: &VirtualService, backend: &Endpoint, undo: bool) -> Command {
    let container = backend.container_key();
    Command::DrainBackend(DrainBackend { network: service.network, service: service.id, container, undo })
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
    world.state.nodes.values_mut().for_each(|node| node.tunnel = Some(tunnel(1)));
    for port in ["4789/udp", "7300", "51871/udp", "51872/udp"] {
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
fn a_workload_without_labels_is_stored_only_while_its_container_stops() {
    let (mut world, network) = world("10.9.0.0/24");
    let endpoint = world.endpoint(world.container(&network, 1, "c1"));

    for stopping in [true, false] {
        let command = Command::ReportWorkload(Workload::of(&endpoint, Labels::new(), stopping));
        assert_eq!(command.feature_level(), BALANCING);

        world.ok(command);
        assert_eq!(world.state.workload(&endpoint).is_some(), stopping);
    }
}

#[test]
fn a_node_outside_a_network_needs_its_services_and_links_and_the_listing_of_its_own_host() {
    let network = NetworkId(5);
    let node = NodeId(2);

    for (key, is_needed_outside) in [
        (ObjectKey::VirtualService(network, ServiceId(9)), true),
        (ObjectKey::HostLink(network, NodeId(9)), true),
        (ObjectKey::Listing(network, Listing::host_key(node)), true),
        (ObjectKey::Listing(network, EndpointId(9)), false),
        (ObjectKey::Workload(network, EndpointId(9)), false),
        (ObjectKey::PolicyRule(network, RuleId(9)), false),
    ] {
        let concerns = [network, NetworkId(6)].map(|own| State::empty().concerns(&key, node, &[own].into()));
        assert_eq!((key.network(), concerns), (Some(network), [true, is_needed_outside]), "{key:?}");
    }
}

#[test]
fn each_change_of_a_service_or_an_exposure_has_a_level_and_an_audit_text() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", false));
    let container_id = Some("0123456789abcdef".into());
    let backend = world.endpoint(CreateEndpoint { container_id, ..world.container(&network, 1, "c1") });
    let exposure = Exposure { allow_in: ["22".parse().unwrap()].into(), route_for: vec![on("192.0.2.0/24").cidr] };

    for (command, text) in [
        (Command::CreateService(wanted(&network, "db", false)), "created service db (network 3)"),
        (publish(&web, &["80:8080", "53/udp"], false), "published 80:8080/tcp, 53:53/udp of service web (network 3)"),
        (unpublish(&web, "80", false), "unpublished 80/tcp of service web (network 3)"),
        (drain(&web, &backend, false), "drained backend 0123456789ab of service web (network 3)"),
        (drain(&web, &backend, true), "resumed backend 0123456789ab of service web (network 3)"),
        (remove(&web, false), "removed service web (network 3)"),
        (
            expose(&world, &network, Some(exposure)),
            "exposed node 2 on network 3, allow-in 22/tcp, route-for 192.0.2.0/24",
        ),
        (expose(&world, &network, None), "ended the exposure of node 2 on network 3"),
    ] {
        let outcome = world.ok(command.clone());
        let audited = command.with_action(|action| action.audit(&outcome));
        assert_eq!((command.feature_level(), audited.as_deref()), (BALANCING, Some(text)));
    }

    assert_eq!(publish(&web, &["80", "127.0.0.1:81:81"], false).feature_level(), PORT_MAPPINGS);
}

#[test]
fn the_name_of_a_service_is_one_label_of_dns() {
    let (mut world, network) = world("10.9.0.0/24");

    for (name, why) in [("web.app", "'.' is not allowed"), ("-web", "does not begin")] {
        let command = Command::CreateService(wanted(&network, name, false));
        world.refused(command, Reason::InvalidName, &[why, "1 to 63 of a-z 0-9 _ -,"]);
    }
}

#[test]
fn ports_exposures_and_services_have_a_maximum_size() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", false));
    world.refused(publish(&web, &["1-1024", "2000"], false), Reason::TooLarge, &["1025 ports", "1024 at most"]);

    let mut world = world.at_level(BALANCING);
    has_maximum(64, |n| world.accepts(publish(&web, &[&format!("1-{n}")], false)));
    has_maximum(128, |n| {
        let allow_in = (1..n).map(|port| port.to_string().parse().unwrap()).collect();
        world.accepts(expose(&world, &network, Some(Exposure { allow_in, route_for: vec![on("192.0.2.0/24").cidr] })))
    });
    has_maximum(1000, |n| {
        world.state.services = (1..n as u64).map(|id| ((network.id, ServiceId(id)), web.clone())).collect();
        world.accepts(Command::CreateService(wanted(&network, "db", false)))
    });
}

#[test]
fn a_command_keeps_the_former_addresses_of_a_declared_service() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", true));
    let [chosen, other] = ["10.9.0.8", "10.9.0.9"].map(ip);

    let mut change = Changing::of(&mut world.state, LogIndex(world.index));
    for address in [chosen, other] {
        change.keep_for("service web", network.id, address);
    }
    change.put(VirtualService { former_addresses: vec![chosen, other], ..web });

    let moved = create(&mut world, CreateService { addresses: vec![chosen], ..wanted(&network, "web", false) });
    assert_eq!((moved.addresses, moved.former_addresses), (vec![chosen], vec![other]));
}

#[test]
fn a_backend_stays_drained_until_it_is_resumed_or_removed() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", false));
    let [kept, resumed, removed] = ["c1", "c2", "c3"].map(|name| world.endpoint(world.container(&network, 1, name)));
    for backend in [&kept, &kept, &resumed, &removed] {
        world.ok(drain(&web, backend, false));
    }

    world.remove(&removed);
    world.refused(drain(&web, &removed, false), Reason::EndpointNotFound, &["no container"]);
    world.ok(drain(&web, &resumed, true));
    assert_eq!(world.state.services[&(network.id, web.id)].drained, [kept.id.to_string()]);

    // Under CNI, the id of a container is not unique.
    let of_cni = Endpoint { container_id: Some("c1".into()), runtime: Some(Runtime::Cni), ..kept };
    assert_eq!(of_cni.container_key(), of_cni.id.to_string());
}

#[test]
fn only_a_command_changes_the_target_of_a_port_and_only_of_a_declared_port() {
    for (was_declared, mapping, declared, is_accepted) in [
        (true, "80:80", true, false),
        (true, "127.0.0.1:80:80", true, true),
        (true, "127.0.0.1:80:81", true, false),
        (true, "80:81", false, true),
        (false, "127.0.0.1:80:80", true, false),
        (false, "80:80", false, false),
        (false, "127.0.0.1:80:80", false, true),
        (false, "80:81", false, false),
    ] {
        let (mut world, network) = world("10.9.0.0/24");
        let web = create(&mut world, wanted(&network, "web", true));
        world.ok(publish(&web, &["80:80"], was_declared));

        let result = world.apply(publish(&web, &[mapping], declared)).result;
        let ports = result.map(|_| published(&world)).map_err(|refusal| refusal.reason);
        let expected = if is_accepted { Ok(vec![format!("{mapping}/tcp")]) } else { Err(Reason::PortTaken) };
        assert_eq!(ports, expected, "{was_declared} {mapping} {declared}");
    }
}

#[test]
fn labels_and_commands_unpublish_only_their_own_ports() {
    let (mut world, network) = world("10.9.0.0/24");
    let web = create(&mut world, wanted(&network, "web", true));
    world.ok(publish(&web, &["80"], true));
    world.ok(publish(&web, &["81", "127.0.0.1:82:82", "[::1]:82:82"], false));

    world.refused(unpublish(&web, "80", false), Reason::DeclaredByLabel, &["80/tcp", "inspect web.app"]);
    world.refused(unpublish(&web, "81", true), Reason::PortNotFound, &["81/tcp"]);
    world.refused(unpublish(&web, "83", false), Reason::PortNotFound, &["83/tcp"]);

    world.ok(unpublish(&web, "80", true));
    world.ok(unpublish(&web, "81", false));
    assert_eq!(published(&world), ["127.0.0.1:82:82/tcp,[::1]:82:82/tcp"]);
}

#[test]
fn a_published_port_needs_an_address_of_the_range_for_each_host() {
    let (mut world, _) = World::with_network();
    world.ok(Command::AdmitNode(AdmitNode { voter_only: true, ..admission(4) }));
    let subnets = vec![WantedSubnet { ip_range: Some(on("10.9.0.128/30").cidr), ..on("10.9.0.0/24") }];
    let network = world.network(CreateNetwork { subnets, ..named("app") });
    let [web, db] = ["web", "db"].map(|name| create(&mut world, wanted(&network, name, false)));

    world.refused(publish(&web, &["80"], false), Reason::NetworkFull, &["3 needed, 2 free"]);
    world.ok(remove(&db, false));
    world.ok(publish(&web, &["80"], false));
}

#[test]
fn each_host_writes_its_own_link_with_an_active_endpoint() {
    let (mut world, network) = World::with_network();
    let node = world.node(2).id;
    let [open, taken] = ["80", "81"].map(|port| [port.parse().unwrap()].into());
    let ports = ReportPorts { network: network.id, node, ifname: "pth1".into(), open, taken };

    for (command, n) in
        [(expose(&world, &network, Some(Exposure::default())), 1), (Command::ReportPorts(ports.clone()), 2)]
    {
        assert_eq!((command.author(), command.feature_level()), (Some(world.node(n).id), BALANCING));
        world.ok(command);
    }

    let [link] = Vec::from_iter(world.state.links_on(node))[..] else { panic!("not one link") };
    let endpoint = &world.state.endpoints[&link.endpoint];
    assert_eq!((link.number, &link.open, &link.taken), (2, &ports.open, &ports.taken));
    assert_eq!((&*endpoint.name, endpoint.state), ("n2.pontoon", EndpointState::Active));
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
