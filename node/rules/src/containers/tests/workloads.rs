//! The labels that a node reports.

use super::*;
use crate::containers::workloads::{changes, first_labels, has_own_labels, labelled, on_all_networks, workload_of};

fn details_of(container: RunningContainer) -> Details {
    let mut details = Details::default();
    details.apply(started("net1", container));
    details
}

#[test]
fn a_node_reports_only_the_labels_that_the_cluster_needs() {
    let job = "com.docker.compose.oneoff=True, com.docker.compose.service=web";
    for (of_network, needed, private) in [
        ("", "tier=front", "secret=1, com.docker.compose.project=shop, com.docker.compose.service=web"),
        ("", "pontoon.service=web, com.docker.compose.project=shop", "secret=1"),
        ("", "", job),
        ("pontoon.egress=audit", job, "secret=1"),
    ] {
        let mut state = state_with_web();
        state.networks.get_mut(&NETWORK).unwrap().labels = labels(of_network);
        add_service(&mut state, "label=tier", Vec::new());
        let mut web = container("Web", needed);
        Arc::make_mut(&mut web.labels).effective.extend(labels(private));

        assert_eq!(first_labels(&state, NETWORK, &web), labels(needed));
    }
}

#[test]
fn a_workload_is_reported_only_if_it_differs_from_the_row() {
    let service = "pontoon.service=web";
    for (reported, present, differs) in
        [(None, "", false), (None, service, true), (Some(service), service, false), (Some(service), "", true)]
    {
        let mut state = state_with_web();
        if let Some(text) = reported {
            set_labels(&mut state, WEB, text);
        }

        let expected = Vec::from_iter(differs.then(|| Workload::of(&state.endpoints[&WEB], labels(present), false)));
        assert_eq!(changes(&state, ME, &details_of(container("Web", present))), (expected, BTreeSet::new()));
    }
}

#[test]
fn a_workload_names_its_container_and_has_the_stop_signal_only_for_a_backend() {
    let mut state = state_with_web();
    add_service(&mut state, "api", Vec::new());

    for (name, stopping, expected) in [("api", true, true), ("api", false, false), ("job", true, false)] {
        let new = RunningContainer { stopping, ..container(name, "") };
        let workload = workload_of(&state, &state.endpoints[&WEB], &new);
        assert_eq!((workload.container_id, workload.stopping), (Some(new.id), expected));
    }
}

#[test]
fn only_pontoon_s_labels_count_without_a_selector() {
    let given = ["pontoon.service=web", "pontoon.service=of-image", "data.pontoon=shop/web", "tier=front"];

    assert_eq!(given.map(|text| has_own_labels(&details_of(container("Web", text)))), [true, true, true, false]);
}

#[test]
fn the_labels_of_a_stopped_container_come_last() {
    let mut state = fixtures::small_state();
    for id in 11..=13 {
        set_labels(&mut state, EndpointId(id), "tier=front");
    }
    state.endpoints.get_mut(&EndpointId(11)).unwrap().state = EndpointState::Stopped;

    assert_eq!(Vec::from_iter(labelled(&state).iter().map(|(own, _)| own.id.0)), [12, 13, 11]);
}

#[test]
fn the_endpoints_of_a_container_begin_with_the_given_one() {
    let networks = [1, 2].map(|id| fixtures::network(id, false, false));
    let [first, second] = networks.each_ref().map(|network| fixtures::endpoint(network.id.0, network, 1, 1, None));
    let state = fixtures::state(networks.into(), vec![first.clone(), second.clone()]);

    assert_eq!(Vec::from_iter(on_all_networks(&state, &second)), [&second, &first]);
}
