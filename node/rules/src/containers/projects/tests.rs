//! The projects that may use a network.

use pontoon_model::id::EndpointId;
use pontoon_model::workload::Workload;

use super::*;
use crate::fixtures::{self, ME};

const OTHER: NodeId = NodeId(ME.0 + 1);

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn network(name: &str, project: &str) -> Network {
    let labels = labels(&[(compose::PROJECT, project), (NETWORK_KEY, "default")]);
    Network { name: name.to_owned(), labels, ..fixtures::network(1, false, false) }
}

fn container(project: &str, folder: &str) -> Labels {
    labels(&[(compose::PROJECT, project), (WORKING_DIR, folder)])
}

/// Returns a state with a container of the project `docker` for each node and folder.
fn state_with(network: &Network, containers: &[(NodeId, &str)]) -> State {
    let numbered = || (2..).zip(containers);
    let endpoints = numbered().map(|(id, (node, _))| fixtures::endpoint(id, network, node.0, id, None));
    let mut state = fixtures::state(vec![network.clone()], endpoints.collect());

    for (id, (_, folder)) in numbered() {
        let id = EndpointId(id);
        let digest = folder_digest(&container("docker", folder), network);
        let marks = Labels::from_iter(digest.map(|digest| (FOLDER_LABEL.to_owned(), digest)));
        state.workloads.insert((network.id, id), Workload::of(&state.endpoints[&id], marks, false));
    }
    state
}

#[test]
fn a_generated_name_consists_of_the_project_and_the_key() {
    let of_podman = |name: &str| Network {
        labels: labels(&[(compose::PROJECT, "shop"), (PODMAN_PROJECT, "shop")]),
        ..network(name, "shop")
    };

    assert!([network("shop_default", "shop"), of_podman("shop_back")].iter().all(has_generated_name));
    assert!(
        ![network("shop", "shop"), network("shop_proxy", "shop"), of_podman("proxy")].iter().any(has_generated_name)
    );
}

#[test]
fn only_a_name_from_the_folder_makes_the_folder_count() {
    for (project, folder, counts) in [
        ("docker", "/srv/shop/docker", true),
        ("myshop_2", "/srv/_My Shop_2./", true),
        ("shop", r"C:\Users\ann\Shop", true),
        ("shop", "/srv/shop/docker", false),
        ("my-shop", "/srv/myshop", false),
    ] {
        assert_eq!(naming_folder(&container(project, folder)).is_some(), counts, "{folder}");
    }
}

#[test]
fn the_digest_of_a_folder_never_changes() {
    let digest = folder_digest(&container("a", "a"), &network("a_default", "a"));
    assert_eq!(digest.as_deref(), Some("af63dc4c8601ec8c"));
}

#[test]
fn another_path_is_refused_only_beside_another_host() {
    let generated = network("docker_default", "docker");
    let chosen = network("backend", "docker");

    for (network, present, folder, is_accepted) in [
        (&generated, &[(OTHER, "/a/docker")][..], "/b/docker", false),
        (&generated, &[(OTHER, "/a/docker")], "/a/docker", true),
        (&generated, &[(OTHER, "/a/docker")], "/b/renamed", true),
        (&generated, &[(OTHER, "/a/renamed")], "/b/docker", true),
        (&generated, &[(ME, "/a/docker")], "/b/docker", true),
        (&generated, &[(OTHER, "/a/docker"), (ME, "/b/docker")], "/b/docker", true),
        (&chosen, &[(OTHER, "/a/docker")], "/b/docker", true),
    ] {
        let verdict = check_folder(&state_with(network, present), ME, network, &container("docker", folder));
        assert_eq!(verdict.is_ok(), is_accepted, "{folder} beside {present:?} on {}", network.name);
    }
}

#[test]
fn a_draft_merges_only_with_the_network_of_its_folder() {
    let logged = network("docker_default", "docker");
    let draft = Network { id: NetworkId(2), ..logged.clone() };

    for (folder, may_merge) in [("/a/docker", true), ("/b/docker", false)] {
        let mut state = state_with(&logged, &[(OTHER, "/a/docker")]);
        let own = fixtures::endpoint(9, &draft, ME.0, 9, None);
        let marks = labels(&[(FOLDER_LABEL, &folder_digest(&container("docker", folder), &draft).unwrap())]);
        state.workloads.insert((draft.id, own.id), Workload::of(&own, marks, false));

        let workloads = state.workloads;
        let endpoints = state.endpoints.into_values().chain([own]).collect();
        let mut state = fixtures::state(vec![logged.clone(), draft.clone()], endpoints);
        state.workloads = workloads;
        assert_eq!(check_merge(&state, ME, draft.id, &logged).is_ok(), may_merge);
    }
}

#[test]
fn hosts_without_a_common_folder_cause_a_warning() {
    let network = network("docker_default", "docker");
    let count = |present: &[(NodeId, &str)]| notices(&state_with(&network, present)).len();

    assert_eq!(count(&[(ME, "/a/docker"), (OTHER, "/b/docker")]), 1);
    assert_eq!(count(&[(ME, "/a/docker"), (OTHER, "/a/docker")]), 0);
    assert_eq!(count(&[(ME, "/a/docker"), (ME, "/b/docker")]), 0);
}

#[test]
fn a_copy_needs_a_hash_and_a_compose_that_compares_it() {
    let hashed = labels(&[(HASH, "1f")]);

    for (version, compares) in [
        ("1.29.2", false),
        ("2.30.3", false),
        ("2.4.1", false),
        ("x", false),
        ("", true),
        ("2.31.0", true),
        ("5.5.1", true),
    ] {
        let container = labels(&[(VERSION, version)]);
        assert_eq!(check_compared("app", &hashed, &container, "").is_ok(), compares, "{version}");
        assert!(check_compared("app", &Labels::new(), &container, "").is_err());
    }
}

#[test]
fn the_labels_of_an_image_make_no_container_of_compose() {
    let network = network("shop_default", "shop");

    assert!(is_of_project(&container("shop", "/srv"), &network));
    assert!(!is_of_project(&container("blog", "/srv"), &network));
    assert!(!is_of_project(&labels(&[(compose::PROJECT, "shop"), (VERSION, "2.26.1")]), &network));
}
