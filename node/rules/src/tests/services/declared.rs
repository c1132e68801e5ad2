//! Labels of containers on several networks, on several hosts, and in several Compose projects.

use pontoon_model::command::Command;
use pontoon_model::object::{EngineContainer, Labels};
use pontoon_model::port::Port;

use super::*;
use crate::containers::compose::PROJECT;
use crate::containers::labels::keys::PUBLISH_NETWORK_LABEL;
use crate::containers::labels::meaning::selector_of_service;
use crate::containers::published::{lost_ports, with_lost_ports};
use crate::features::services::{check_ports, declarations, declarer, port_losses};

/// Returns a state with the declared services `web` and `api`: ids 1 and 2 on `net1`, 3 and 4 on `shop_back`.
fn two_networks() -> State {
    let back = Network { name: "shop_back".into(), ..network(2, false, false) };
    let mut state = state(vec![network(1, false, false), back], Vec::new());
    let model = add_service(&mut state, 1, &[]).clone();

    for (id, network, name) in [(1, 1, "web"), (2, 1, "api"), (3, 2, "web"), (4, 2, "api")] {
        let service = VirtualService {
            id: ServiceId(id),
            network: NetworkId(network),
            name: name.into(),
            selector: selector_of_service(name),
            declared: true,
            ..model.clone()
        };
        state.services.insert((service.network, service.id), service);
    }
    state
}

fn service(state: &mut State, id: u64) -> &mut VirtualService {
    state.services.get_mut(&(NET, ServiceId(id))).unwrap()
}

/// Returns the labels of a container of the project `shop`.
fn labels(service: &str, ports: &str) -> Labels {
    [(SERVICE_LABEL, service), (PUBLISH_LABEL, ports), (PROJECT, "shop")]
        .map(|(key, value)| (key.into(), value.into()))
        .into()
}

/// Connects the running container with a number to a network.
fn connect(state: &mut State, container: u64, network: u64, labels: Labels) -> &mut Endpoint {
    let new = endpoint(container * 10 + network * 2, &state.networks[&NetworkId(network)], 1, container, None);
    let new = Endpoint { name: format!("c{container}"), container_id: Some(format!("id{container}")), ..new };

    state.workloads.insert((new.network, new.id), Workload::of(&new, labels, false));
    state.endpoints.insert(new.id, new.clone());
    state.reindex();
    state.endpoints.get_mut(&new.id).unwrap()
}

/// Returns the leader's commands for ports, and then the warnings.
fn decisions(state: &State) -> Vec<String> {
    let found = declarations(state);
    let commands = found.commands.iter().filter_map(|(command, delay)| {
        let (verb, key, ports): (_, _, Vec<String>) = match command {
            Command::PublishPorts(new) => {
                ("opens", (new.network, new.service), new.ports.iter().map(ToString::to_string).collect())
            }
            Command::UnpublishPorts(old) => {
                ("closes", (old.network, old.service), old.ports.iter().map(ToString::to_string).collect())
            }
            _ => return None,
        };
        Some(format!("{} {verb} {} in {} s", state.full_name(&state.services[&key]), ports.join(" "), delay.as_secs()))
    });
    commands.chain(found.warnings.into_iter().map(|warning| warning.text)).collect()
}

#[test]
fn the_declarer_has_the_name_and_the_network_of_its_service() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80"));

    let declarers = Vec::from_iter(state.services.values().map(|service| declarer(&state, service)));
    assert_eq!(declarers, [Some("container c1 on node node1".into()), None, None, None]);
}

#[test]
fn a_label_opens_no_port_of_a_service_that_selects_other_containers() {
    let mut state = two_networks();
    service(&mut state, 1).selector = named("db");
    connect(&mut state, 1, 1, labels("web", "80"));

    assert_only(&decisions(&state), "selects name=db; change the label, or run pontoon service rm web.net1");
}

#[test]
fn a_label_names_the_network_of_the_ports_as_docker_or_the_compose_file_does() {
    for (name, expected) in [
        ("net1", "web.net1 opens 80:80/tcp in 0 s"),
        ("shop_back", "web.shop_back opens 80:80/tcp in 0 s"),
        ("back", "web.shop_back opens 80:80/tcp in 0 s"),
        ("typo", "names none of its Pontoon networks"),
    ] {
        let mut state = two_networks();
        let mut given = labels("web", "80");
        given.insert(PUBLISH_NETWORK_LABEL.into(), name.into());
        connect(&mut state, 1, 1, given.clone());
        connect(&mut state, 1, 2, given);

        assert_only(&decisions(&state), expected);
    }
}

#[test]
fn a_port_prefers_a_network_outside_its_project() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80"));
    connect(&mut state, 1, 2, labels("web", "80"));

    for (project, expected) in [("blog", "web.net1 opens"), ("shop", "web.shop_back opens")] {
        state.networks.get_mut(&NET).unwrap().labels.insert(PROJECT.into(), project.into());
        assert_only(&decisions(&state), expected);
    }
}

#[test]
fn a_port_waits_for_a_better_network_on_which_the_engine_lists_its_oldest_container() {
    let mut state = two_networks();
    connect(&mut state, 1, 2, labels("web", "80"));
    connect(&mut state, 2, 1, labels("api", "80"));

    for (listed, seconds) in [("id1", 10), ("id2", 0)] {
        let containers = vec![EngineContainer { id: listed.into(), name: String::new(), fixed: false }];
        state.engine_networks.insert((NET, ME), EngineNetwork { network: NET, node: ME, id: "n".into(), containers });
        assert_eq!(decisions(&state), [format!("web.shop_back opens 80:80/tcp in {seconds} s")]);
    }
}

#[test]
fn the_cure_for_a_taken_port_depends_on_the_name_of_the_service() {
    for (name, cure) in
        [("web", "connect the container to the network of web.net1"), ("api", "change the label of container c1")]
    {
        let mut state = two_networks();
        service(&mut state, 1).published = vec![PublishedPort { declared: true, ..published("80") }];
        connect(&mut state, 1, 1, labels("web", "80"));
        connect(&mut state, 2, 2, labels(name, "80"));

        assert_only(&decisions(&state), cure);
    }
}

#[test]
fn a_label_leaves_the_addresses_of_a_manual_port_alone() {
    let mut state = two_networks();
    service(&mut state, 1).published = vec![published("80")];
    connect(&mut state, 1, 1, labels("web", "127.0.0.1:80:80"));

    assert_only(&decisions(&state), "publishes 80:80/tcp; run pontoon publish rm web.net1 80/tcp");
}

#[test]
fn a_stopped_container_on_another_host_keeps_only_a_named_address() {
    for (wish, open) in [("192.0.2.2:80:80", "192.0.2.1:80:80/tcp,192.0.2.2:80:80/tcp"), ("80", "192.0.2.1:80:80/tcp")]
    {
        let mut state = two_networks();
        let stopped = connect(&mut state, 2, 1, labels("web", wish));
        stopped.node = NodeId(2);
        stopped.state = EndpointState::Stopped;
        connect(&mut state, 1, 1, labels("web", "192.0.2.1:80:80"));

        assert_eq!(decisions(&state), [format!("web.net1 opens {open} in 0 s")]);
    }
}

#[test]
fn only_adjacent_ports_of_one_service_share_a_command() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80-81, 83"));
    connect(&mut state, 2, 1, labels("api", "84"));
    service(&mut state, 1).published = vec![PublishedPort { declared: true, ..published("70") }];
    service(&mut state, 2).published = vec![PublishedPort { declared: true, ..published("71") }];

    assert_eq!(
        decisions(&state),
        [
            "web.net1 closes 70/tcp in 5 s",
            "api.net1 closes 71/tcp in 5 s",
            "web.net1 opens 80:80/tcp 81:81/tcp in 0 s",
            "web.net1 opens 83:83/tcp in 0 s",
            "api.net1 opens 84:84/tcp in 0 s",
        ]
    );
}

#[test]
fn only_a_manual_port_leads_to_a_project_that_has_not_asked_for_the_port() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80"));
    let facts = ContainerFacts::default();
    let candidates = Candidates::of(&state, NET, &facts, &BTreeSet::new());

    let count = |declared| behind_port(&PublishedPort { declared, ..published("443") }, candidates.all()).len();
    assert_eq!([false, true].map(count), [1, 0]);
}

#[test]
fn a_mixture_of_projects_is_a_warning_until_a_user_creates_the_service() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80"));
    assert_eq!(problems(&state), [""; 0]);

    connect(&mut state, 2, 1, [(SERVICE_LABEL.into(), "web".into()), (PROJECT.into(), "blog".into())].into());
    assert_only(&problems(&state), r#"service web.net1 mixes the Compose projects "blog", "shop";"#);

    service(&mut state, 1).declared = false;
    assert_eq!(problems(&state), [""; 0]);
}

/// Returns a state in which container 1 of the project `shop` has port 80 for the service `web` on `net1`.
fn with_holder() -> State {
    let mut state = two_networks();
    service(&mut state, 1).published = vec![PublishedPort { declared: true, ..published("80") }];
    connect(&mut state, 1, 1, labels("web", "80"));
    state
}

fn of_project(project: &str, service: &str, ports: &str) -> Labels {
    let mut given = labels(service, ports);
    given.insert(PROJECT.into(), project.into());
    given.retain(|_, value| !value.is_empty());
    given
}

/// Returns the refusal of a start; empty if the container may start.
fn refusal(state: &State, endpoint: &Endpoint) -> String {
    check_ports(state, endpoint, false).refusal.map(|notice| notice.to_string()).unwrap_or_default()
}

#[test]
fn a_start_fails_on_the_port_of_another_service_or_project() {
    for (network, given, expected) in [
        (1, labels("web", "80"), None),
        (1, labels("web", "80:81"), None),
        (1, of_project("", "web", "80"), None),
        (1, labels("api", "80/udp, 81"), None),
        (1, labels("api", "79-81"), Some("port 80/tcp is already allocated: container c1 on node node1 has it")),
        (2, labels("web", "80"), Some("for service web.net1; use another port")),
        (2, of_project("staging", "web", "80"), Some("or remove the containers that have the port")),
        (1, of_project("staging", "web", "80"), Some("`pontoon service create web --network net1 --select")),
    ] {
        let mut state = with_holder();
        let new = connect(&mut state, 2, network, given).clone();

        let found = refusal(&state, &new);
        assert!(expected.map_or(found.is_empty(), |words| found.contains(words)), "{expected:?}: {found}");
    }
}

#[test]
fn two_projects_share_a_port_in_the_service_of_a_command() {
    let mut state = with_holder();
    service(&mut state, 1).declared = false;
    let new = connect(&mut state, 2, 1, of_project("green", "web", "80")).clone();

    assert_eq!(refusal(&state, &new), "");
}

#[test]
fn projects_that_share_a_port_already_keep_it_while_they_run() {
    let mut state = with_holder();
    connect(&mut state, 2, 1, of_project("green", "web", "80"));

    assert_eq!(port_losses(&state, ME), []);
}

#[test]
fn a_stopped_container_keeps_its_port_and_starts_beside_a_label_without_effect() {
    let mut state = with_holder();
    let holder = state.endpoints.values_mut().next().unwrap();
    holder.state = EndpointState::Stopped;
    let holder = holder.clone();
    let new = connect(&mut state, 2, 2, of_project("staging", "web", "80")).clone();

    assert!(refusal(&state, &new).contains("the stopped container c1"));
    assert!(check_ports(&state, &new, false).is_provisional, "the engine may just have removed the holder");
    assert_eq!(refusal(&state, &holder), "");
}

#[test]
fn a_stopped_container_gets_no_free_port() {
    let mut state = two_networks();
    connect(&mut state, 1, 1, labels("web", "80")).state = EndpointState::Stopped;

    assert_eq!(decisions(&state), [""; 0]);
}

#[test]
fn of_two_starts_at_once_only_the_one_that_the_leader_chooses_passes() {
    let mut state = two_networks();
    let starts = [(1, "web"), (2, "api")].map(|(id, name)| connect(&mut state, id, 1, labels(name, "80")).clone());
    assert!(starts.iter().all(|start| check_ports(&state, start, false).is_provisional));

    service(&mut state, 2).published = vec![PublishedPort { declared: true, ..published("80") }];
    let checks = starts.map(|start| check_ports(&state, &start, false));
    assert_eq!(checks.map(|check| (check.refusal.is_some(), check.is_provisional)), [(true, false), (false, false)]);
}

#[test]
fn a_port_without_known_holders_is_taken_for_a_command_and_on_an_observer() {
    for (declared, is_partial, is_taken) in [(false, false, true), (true, true, true), (true, false, false)] {
        let mut state = two_networks();
        service(&mut state, 1).published = vec![PublishedPort { declared, ..published("80") }];
        let new = connect(&mut state, 2, 2, labels("web", "80")).clone();

        assert_eq!(check_ports(&state, &new, is_partial).refusal.is_some(), is_taken, "{declared} {is_partial}");
    }
}

#[test]
fn a_container_loses_only_the_taken_ports_unless_their_list_is_too_long() {
    let mut state = two_networks();
    let own = connect(&mut state, 1, 1, labels("web", "1000-1400, 1000-1400/udp")).clone();
    let ports = |list: &str| lost_ports(&[("lost-ports.pontoon".into(), list.into())].into());
    let recorded = |lost: &BTreeSet<Port>| lost_ports(&with_lost_ports(&state, &own, lost).unwrap().labels);

    let some = ports("1000-1300, 1302, 1001-1300/udp");
    assert_eq!(recorded(&some), some);

    let scattered = some.into_iter().filter(|port| port.number % 2 == 0).collect();
    assert_eq!(recorded(&scattered).len(), 802);
}
