//! Labels of containers on several networks, on several hosts, and in several Compose projects.

use pontoon_model::command::Command;
use pontoon_model::object::{EngineContainer, Labels};

use super::*;
use crate::containers::compose::PROJECT;
use crate::containers::labels::keys::PUBLISH_NETWORK_LABEL;
use crate::containers::labels::meaning::selector_of_service;
use crate::features::services::{declarations, declarer};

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
