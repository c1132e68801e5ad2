//! The daemon under a supervisor: readiness, log lines and exit.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{DaemonOptions, Options, run, run_with, with_unit_capabilities};
use pontoon_tests::{elapse, socket, wait_for};
use pontoon_timing::bench_bound;
use serde_json::Value;
use tokio::runtime::Runtime;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

#[test]
fn a_json_log_is_one_object_a_line() -> Result<()> {
    let args = ["--log-format", "json"].map(str::to_owned).to_vec();
    let daemon = DaemonOptions { args, ..DaemonOptions::default() };
    run_with(Options { hosts: 1, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        // Causes a warning that has the error text in a separate field.
        cluster.hosts()[0].netns.ip("link add other type vxlan id 65536 dstport 4789 local 192.168.140.200")?;
        let container = cluster.container(0, "c1")?;
        let error = cluster.cli(0).refused(&container.attach_line("n", ""))?;
        ensure!(error.text().contains("VNI 65536"), "{error}");
        cluster.daemon(0).term()?;
        let log = fs::read_to_string(cluster.daemon(0).log())?;
        let mut levels = Vec::new();
        for line in log.lines() {
            let object: Value = serde_json::from_str(line).with_context(|| format!("not JSON: {line:?}"))?;
            for field in ["timestamp", "level", "message", "target"] {
                ensure!(object[field].as_str().is_some_and(|text| !text.is_empty()), "no {field}: {line}");
            }
            levels.push(object["level"].clone());
        }
        ensure!(levels.contains(&"INFO".into()) && levels.contains(&"WARN".into()), "{log}");
        ensure!(log.lines().any(|line| line.contains("SIGTERM: stopping")), "{log}");
        Ok(())
    })
}

#[test]
fn systemd_is_told_when_it_is_ready_and_when_it_stops() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.daemon(0).term()?;
        let path = cluster.file("notify");
        let supervisor = UnixDatagram::bind(&path)?;
        supervisor.set_read_timeout(Some(Duration::from_secs(20)))?;
        let notification = || -> Result<String> {
            let mut buffer = [0; 512];
            let length = supervisor.recv(&mut buffer).context("nothing was told")?;
            Ok(String::from_utf8_lossy(&buffer[..length]).trim().to_owned())
        };
        cluster.daemon(0).options_mut().env = vec![("NOTIFY_SOCKET".to_owned(), path.display().to_string())];
        cluster.daemon(0).start()?;
        ensure!(notification()? == "READY=1", "the first word was not that it is ready");
        // The daemon must answer at once.
        cluster.status(0)?;
        ensure!(cluster.daemon(0).term()?.success(), "it did not end well");
        ensure!(notification()? == "STOPPING=1", "it did not say that it stops");
        Ok(())
    })
}

/// A waiting request does not delay the exit, and receives an answer.
#[test]
fn sigterm_while_a_request_waits() -> Result<()> {
    run(|cluster| {
        wait_for("three voters", Duration::from_secs(20), || {
            let status = cluster.status(0)?;
            ensure!(status["quorum"] == 2, "{status}");
            Ok(())
        })?;
        // From now on, a write waits for the other voters until the request times out.
        cluster.daemon(1).kill9()?;
        cluster.daemon(2).kill9()?;
        let mut command = cluster.cli(0).command("network create n")?;
        let mut client = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let socket = cluster.daemon(0).socket().display().to_string();
        wait_for("the client's connection", Duration::from_secs(20), || {
            // The state 03 is "connected".
            let sockets = fs::read_to_string(format!("/proc/{}/net/unix", client.id()))?;
            ensure!(sockets.lines().any(|line| line.contains(" 03 ") && line.ends_with(&socket)), "{sockets}");
            Ok(())
        })?;

        elapse(Duration::from_millis(500));
        ensure!(client.try_wait()?.is_none(), "the write did not wait");
        let start = Instant::now();
        let status = cluster.daemon(0).term()?;
        let took = start.elapsed();
        ensure!(status.code() == Some(0), "it ended with {status}");
        bench_bound(took, Duration::from_secs(10));
        let exit = wait_for("an answer", Duration::from_secs(5), || client.try_wait()?.context("it still waits"))?;
        ensure!(exit.code() == Some(1), "the write ended with {exit}");
        Ok(())
    })
}

/// Returns the text of a unit file.
fn unit(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging").join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Checks that the capabilities in the unit file are enough for everything that the daemon runs.
#[test]
fn the_unit_files_capabilities_are_enough() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.daemon(0).term()?;
        cluster.daemon(0).start_through(&with_unit_capabilities().each_ref().map(String::as_str));
        cluster.daemon(0).up()?;
        cluster.form()?;
        cluster.cli(0).run("network create my-overlay")?;
        let (container, _) = cluster.attached(0, "c1", "my-overlay")?;
        // The kernel reports this change, so the repair does not wait for the next pass in half a minute.
        container.netns.ip("link set eth0 down")?;
        wait_for("the interface to be up again", Duration::from_secs(5), || {
            let shown = container.netns.run("ip", &["link", "show", "dev", "eth0"])?;
            ensure!(shown.contains(",UP"), "{shown}");
            Ok(())
        })?;
        for task in cluster.status(0)?["tasks"].as_array().context("no tasks")? {
            ensure!(task["failures"].as_u64().unwrap_or_default() == 0, "{task}");
        }
        let log = fs::read_to_string(cluster.daemon(0).log())?;
        ensure!(!log.contains("WARN"), "{log}");
        Ok(())
    })
}

#[test]
fn the_unit_file_allows_the_sockets_in_the_overlays_namespace() -> Result<()> {
    let unit = unit("pontoond.service")?;
    let allowed =
        unit.lines().find_map(|line| line.strip_prefix("RestrictAddressFamilies=")).context("all are allowed")?;
    let allowed: Vec<&str> = allowed.split(' ').collect();
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        for (table, family) in [("packet", "AF_PACKET"), ("netlink", "AF_NETLINK")] {
            wait_for(&format!("a socket of {family}"), Duration::from_secs(10), || {
                let sockets = cluster.overlay(0).run("cat", &[&format!("/proc/net/{table}")])?;
                // The first line is the heading.
                ensure!(sockets.lines().count() > 1, "{sockets}");
                Ok(())
            })?;
            ensure!(allowed.contains(&family), "{family} is not in {allowed:?}");
        }
        Ok(())
    })
}

#[test]
fn the_unit_files_are_understood() -> Result<()> {
    let units = ["pontoond.service", "pontoond-docker.socket", "pontoond-discovery.socket", "pontoond-standby.service"];
    let dir = tempfile::tempdir()?;
    for name in units {
        // `systemd-analyze` requires that the program exists, but the daemon may not be installed.
        fs::write(dir.path().join(name), unit(name)?.replace("/usr/local/bin/pontoond", "/bin/true"))?;
    }
    let mut command = Command::new("systemd-analyze");
    command.args(["verify", "--man=no"]).args(units.map(|name| dir.path().join(name)));
    let output = command.output().context("cannot run systemd-analyze: run tests/setup.sh")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    // `systemd-analyze` also succeeds if a setting is unknown, and only prints a warning.
    ensure!(output.status.success() && stderr.is_empty(), "{}: {stderr}", output.status);
    Ok(())
}

/// Checks the health service for orchestrators, and reflection for clients without the proto files.
#[test]
fn health_and_reflection_are_served() -> Result<()> {
    let runtime = Runtime::new()?;
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let socket = cluster.daemon(0).socket();
        let health = |service: &str| {
            let request = HealthCheckRequest { service: service.to_owned() };
            runtime.block_on(async {
                let mut client = HealthClient::new(socket::connect(&socket).await?);
                Ok::<_, anyhow::Error>(client.check(request).await?.into_inner().status())
            })
        };
        ensure!(health("")? == ServingStatus::Serving, "the daemon answers");
        let writing = "pontoon.v1.NetworkService";
        wait_for("nothing to be written", Duration::from_secs(10), || {
            ensure!(health(writing)? == ServingStatus::NotServing, "it is in no cluster");
            Ok(())
        })?;
        cluster.form()?;
        wait_for("something to be written", Duration::from_secs(10), || {
            ensure!(health(writing)? == ServingStatus::Serving, "it leads");
            Ok(())
        })?;
        let names = runtime.block_on(async {
            let mut client = ServerReflectionClient::new(socket::connect(&socket).await?);
            let message_request = Some(MessageRequest::ListServices(String::new()));
            let requests = futures::stream::iter([ServerReflectionRequest { host: String::new(), message_request }]);
            let mut answers = client.server_reflection_info(requests).await?.into_inner();
            let answer = answers.message().await?.context("no answer")?.message_response;
            let Some(MessageResponse::ListServicesResponse(listed)) = answer else { bail!("{answer:?}") };
            Ok::<_, anyhow::Error>(listed.service.into_iter().map(|service| service.name).collect::<Vec<_>>())
        })?;
        for service in ["pontoon.v1.ClusterService", "pontoon.v1.TokenService", "grpc.health.v1.Health"] {
            ensure!(names.iter().any(|name| name == service), "{service} is not among {names:?}");
        }
        Ok(())
    })
}
