//! The pods of `podman kube play`, whose infra container lacks the pod's labels.

use std::fs;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Software};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::podman::{has_state, is_forgotten, is_quiet, warns};
use super::{SOON, answers, create_network, on_hosts, server};

/// Returns a container of a pod.
fn container(name: &str, command: &str) -> Value {
    json!({"name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": Vec::from_iter(command.split(' '))})
}

/// Returns the pod `shop`, a backend of the service `web`. With `calls_first`, the pod starts only if its first packet
/// reaches `db`: podman answers no inspection of the pod until the init container has ended.
fn shop(calls_first: bool) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "shop", "labels": {"role": "friend", "pontoon.service": "web"}},
        "spec": {
            "initContainers": Vec::from_iter(calls_first.then(|| container("first", "nc -w 5 db 80"))),
            "containers": [container("front", &server("web"))],
            "terminationGracePeriodSeconds": 0,
        },
    })
}

/// Runs `podman kube play`, in place of an earlier pod. `options` are podman's own.
fn play(cluster: &Cluster, options: &str, network: &str, pod: &Value) -> Result<()> {
    cluster.booted(0).write("/srv/pod.yaml", &pod.to_string())?;
    cluster.podman(0).docker(&format!("{options} kube play --replace --network {network} /srv/pod.yaml")).map(drop)
}

/// Runs a scenario beside a server `db` that admits only the label `role=friend`.
fn beside_a_strict_server(scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "--label pontoon.policy=enforce")?;
        let options = "--net app --name db -l pontoon.allow=label=role=friend:80";
        cluster.podman(0).docker(&format!("run -d {options} {IMAGE} {}", server("db")))?;

        scenario(cluster)
    })
}

#[test]
fn the_labels_of_a_played_pod_count_and_an_annotation_is_named() -> Result<()> {
    beside_a_strict_server(|cluster| {
        let mut pod = shop(false);
        pod["metadata"]["annotations"] = json!({"pontoon.publish": "8080:80"});
        play(cluster, "", "app", &pod)?;
        warns(cluster, &["podman_annotation", "pontoon.publish", "shop"])?;

        play(cluster, "", "app", &shop(false))?;
        has_state(cluster, "shop", "ready")?;
        answers("db", |line| cluster.podman(0).exec("shop-front", line))?;
        wait_for("the end of the warning", SOON, || is_quiet(cluster))
    })
}

#[test]
fn only_the_labels_of_the_pod_count_from_the_first_packet_before_release() -> Result<()> {
    beside_a_strict_server(|cluster| {
        let log = cluster.daemon(0).log();
        let host = cluster.booted(0);
        let podman = host.podman();
        play(cluster, "", "app", &shop(true))?;
        podman.docker("kube down /srv/pod.yaml")?;

        let template = json!({"metadata": shop(true)["metadata"], "spec": shop(true)["spec"]});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": {"template": template}});
        host.write("/srv/pod.yaml", &deployment.to_string())?;
        host.write("/etc/containers/systemd/shop.kube", "[Kube]\nYaml=/srv/pod.yaml\nNetwork=app\n")?;
        host.run("systemctl daemon-reload; systemctl start shop")?;
        has_state(cluster, "shop-pod", "ready")?;
        is_quiet(cluster)?;
        host.run("systemctl stop shop")?;
        is_forgotten(cluster, "shop-pod")?;

        // The only member of another pod has such a label itself.
        podman.docker("pod create --network app plain")?;
        podman.docker(&format!("create --pod plain --init-ctr always -l role=friend {IMAGE} nc -w 1 db 80"))?;
        podman.refuses("pod start plain", &["init container"])?;
        podman.docker("pod rm -f -t 0 plain")?;
        ensure!(
            !fs::read_to_string(log)?.contains("only after its start"),
            "a request has waited for a lock of podman"
        );

        play(cluster, "--events-backend none", "app", &shop(false))?;
        has_state(cluster, "shop", "ready")?;

        play(cluster, "", "podman", &shop(false))?;
        warns(cluster, &["pontoon.service", "driver pontoon"])
    })
}
