//! The suggestions of an audit admit the next run of a job, of a build and of a hook.

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, Docker, EngineKind, FarSide, IMAGE, Project, Software, far_side};
use pontoon_tests::refusal::fails_with;
use serde_json::json;

use super::{create_network, with_far_side};
use crate::runtimes::on_hosts;

/// Labels of a network that audits both kinds of rules.
const AUDIT: &str = "--label pontoon.egress=audit --label pontoon.policy=audit";
/// Work of each job: a call within the network, and a call to the outside.
const CALLS: &str = "wget -qO- db:8080 && wget -qO- pay.example.com";

/// Creates the audited network `ci`, with the server `db`.
fn prepare(cluster: &Cluster, engine: &Docker) -> Result<()> {
    create_network(cluster, "ci", AUDIT)?;
    start_server(engine, &[])
}

fn start_server(engine: &Docker, options: &[&str]) -> Result<()> {
    engine.docker_args(&[&["run", "-d", "--net", "ci", "--name", "db"], options, &[IMAGE]].concat())?;
    far_side::serve(&engine.netns("db")?, &[8080])
}

fn run_job(engine: &Docker, options: &[&str]) -> Result<String> {
    engine.docker_args(&[&["run", "--rm", "--net", "ci"], options, &[IMAGE, "sh", "-c", CALLS]].concat())
}

/// Runs a script, and returns its output and its messages.
fn sh(cluster: &Cluster, script: &str) -> Result<[String; 2]> {
    let output = cluster.shell(0)?.args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok([output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn enforce(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("policy mode ci enforce")?;
    cluster.cli(0).run("policy mode ci enforce --egress").map(drop)
}

/// Runs the suggested commands, and ends the audit. Returns the commands and the warnings.
fn follow_suggestions(cluster: &Cluster) -> Result<[String; 2]> {
    let [commands, warnings] = sh(cluster, "pontoon policy drops ci --suggest")?;
    sh(cluster, &commands)?;
    enforce(cluster)?;
    Ok([commands, warnings])
}

#[test]
fn the_suggestions_admit_the_next_job_without_a_name() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        let engine = cluster.engine(0);
        prepare(cluster, engine)?;
        run_job(engine, &["--label", "pontoon.allow-out=other.example.com:443"])?;

        let [labels, _] = sh(cluster, "pontoon policy drops ci --suggest --labels")?;
        let label = |key| labels.lines().find(|line| line.starts_with(key)).with_context(|| labels.clone());
        let of_job = label("pontoon.allow-out=")?;
        ensure!(of_job == "pontoon.allow-out=other.example.com:443; pay.example.com:80/tcp", "{labels}");

        let [commands, warnings] = follow_suggestions(cluster)?;
        ensure!(warnings.contains("select all containers") && warnings.contains("--labels"), "{warnings}");
        run_job(engine, &[]).context(commands)?;
        ensure!(cluster.cli(0).run("policy ls")?["warnings"] == json!([]));

        // The labels do the same without any command.
        cluster.cli(0).run("policy rm ci --all")?;
        engine.docker("rm --force db")?;
        start_server(engine, &["--label", label("pontoon.allow=")?])?;
        run_job(engine, &["--label", of_job])?;
        fails_with(run_job(engine, &[]), "bad address")
    })
}

/// docs/known-issues.md: the audit cannot name a container that has called and ended without the daemon.
#[test]
fn a_second_run_gets_the_suggestion_that_a_run_without_the_daemon_lacks_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        prepare(cluster, cluster.engine(0))?;
        cluster.engine(0).docker(&format!("run -d --net ci --name job {IMAGE}"))?;
        let server = cluster.engine(0).docker("inspect -f {{.NetworkSettings.Networks.ci.IPAddress}} db")?;
        let process = cluster.engine(0).docker("inspect -f {{.State.Pid}} job")?;

        cluster.daemon(0).kill9()?;
        cluster.engine(0).exec("job", &format!("wget -qO- {server}:8080"))?;
        sh(cluster, &format!("kill -KILL {process}"))?;
        cluster.daemon(0).up()?;
        cluster.engine(0).docker("rm --force job")?;

        run_job(cluster.engine(0), &["--name", "job"])?;
        let [commands, _] = follow_suggestions(cluster)?;
        run_job(cluster.engine(0), &["--name", "job"]).context(commands).map(drop)
    })
}

#[test]
fn the_suggestions_admit_the_next_hook_and_job_of_compose() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        prepare(cluster, cluster.engine(0))?;
        let command = json!(["sh", "-c", CALLS]);
        let api = json!({ "image": IMAGE, "stop_grace_period": "0s", "pre_start": [{ "command": command }] });
        let task = json!({ "image": IMAGE, "entrypoint": command, "profiles": ["tasks"] });
        let networks = json!({ "default": { "name": "ci", "external": true } });
        let file = json!({ "services": { "api": api, "task": task }, "networks": networks });

        let project = Project::with_file(ComposeVersion::Newest, cluster.engine(0), "shop", &file.to_string())?;
        let deploy = || ["up -d", "run --rm -T task", "down"].into_iter().try_for_each(|line| project.run(line));
        deploy()?;

        // A label would not reach the hook.
        let [labels, _] = sh(cluster, "pontoon policy drops ci --suggest --labels")?;
        ensure!(labels.contains("pontoon policy allow ci --from name=api --out pay.example.com"), "{labels}");

        let [commands, warnings] = follow_suggestions(cluster)?;
        ensure!(!commands.contains("any") && warnings.is_empty(), "{commands}{warnings}");
        deploy().context(commands)
    })
}

#[test]
fn the_suggestions_admit_the_next_build_and_job_of_podman_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let _far = FarSide::start(cluster)?;
        let podman = cluster.podman(0);
        prepare(cluster, podman)?;

        let folder = cluster.file("build");
        fs::create_dir(&folder)?;
        fs::write(folder.join("Containerfile"), format!("FROM {IMAGE}\nRUN {CALLS}\n"))?;
        let build = || podman.docker(&format!("build --no-cache --network ci {}", folder.display()));

        for run in [&build as &dyn Fn() -> Result<String>, &|| run_job(podman, &[])] {
            cluster.cli(0).run("policy rm ci --all")?;
            sh(cluster, "pontoon policy mode ci audit; pontoon policy mode ci audit --egress")?;
            run()?;

            let [commands, _] = follow_suggestions(cluster)?;
            run().context(commands)?;
        }
        Ok(())
    })
}
