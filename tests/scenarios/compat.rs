//! Interfaces of running daemons: JSON, metrics, routes, Docker's options and the served descriptors. Every recorded
//! fact in `tests/compat` must still hold.
//!
//! `make test-upgrade FROM=COMMIT RECORD=NAME` records all interfaces of a release, also for `tests/compat.rs`.

mod json;
mod plugin;
#[path = "../compat/programs.rs"]
mod programs;
#[path = "../compat/proto.rs"]
mod proto;
#[path = "../compat/record.rs"]
mod record;
#[path = "../compat/source.rs"]
mod source;

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, DaemonOptions, Options, run_with};
use pontoon_tests::{socket, wait_for};
use prost::Message;
use prost_types::FileDescriptorProto;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::page::send_request;
use record::{Facts, Interface};

/// Default address of the status page.
const PAGE: &str = "127.0.0.1:7301";
/// Address of the metrics.
const METRICS: &str = "127.0.0.1:7302";

#[test]
fn recorded_interfaces_stay() -> Result<()> {
    record::check(&served("pontoon", "pontoond")?)
}

#[test]
fn interfaces_of_an_old_daemon_stay() -> Result<()> {
    let read = |cli, daemon| {
        let mut interfaces = served(cli, daemon)?;
        interfaces.push(("commands", programs::commands(cli, daemon)?));
        interfaces.push(("configuration", programs::configuration(daemon)?));
        anyhow::Ok(interfaces)
    };
    let old = read("pontoon-old", "pontoond-old")?;
    if let Ok(release) = env::var("RECORD") {
        let commit = env::var("FROM").context("RECORD needs FROM, the commit of the old programs")?;
        let folder = Path::new(record::RECORDED).join(release);
        fs::create_dir_all(&folder)?;
        for (name, facts) in old.iter().chain(&source::interfaces(Some(&commit))?) {
            let lines: String = facts.iter().flat_map(|fact| [fact, "\n"]).collect();
            fs::write(folder.join(format!("{name}.txt")), lines)?;
        }
    }
    let mut missing = Vec::new();
    for ((name, old), (_, new)) in old.iter().zip(&read("pontoon", "pontoond")?) {
        ensure!(!old.is_empty(), "the old programs show no {name}");
        missing.extend(record::missing(name, old, new).iter().map(|fact| format!("{name}: {fact}")));
    }
    ensure!(missing.is_empty(), "these facts of the old programs no longer hold:\n{}", missing.join("\n"));
    Ok(())
}

/// Returns the interfaces of a cluster with these programs.
fn served(cli: &str, daemon: &'static str) -> Result<Vec<Interface>> {
    let args = vec!["--metrics".to_owned(), METRICS.to_owned()];
    let daemon = DaemonOptions { args, plugin: true, program: Some(daemon), ..DaemonOptions::default() };
    let mut interfaces = Vec::new();
    run_with(Options { hosts: 2, daemon, ..Options::default() }, |cluster| {
        let (socket, driver) = (cluster.daemon(0).socket(), cluster.daemon(0).plugin());
        let mut session = json::Session::new(cluster, cli)?;
        session.run(json::FORMING)?;
        cluster.wait_all_ready()?;
        wait_probed(cluster)?;
        session.run(json::USING)?;
        interfaces.push(("docker", plugin::options(cluster, &driver)?));
        let mut routes = pages(cluster)?;
        routes.extend(plugin::methods(&driver)?);
        interfaces.extend([("routes", routes), ("metrics", metrics(cluster)?), ("proto", reflected(&socket)?)]);
        session.watch()?;
        session.run(json::ENDING)?;
        interfaces.push(("json", session.facts));
        Ok(())
    })?;
    Ok(interfaces)
}

/// Waits until the first host has probed the second host. Some fields exist only afterwards.
fn wait_probed(cluster: &Cluster) -> Result<()> {
    wait_for("the first probe", Duration::from_secs(30), || {
        let answer = cluster.cli(0).run("node ls")?;
        let nodes = answer["nodes"].as_array().context("no nodes")?;

        ensure!(nodes.iter().any(|node| node["round_trip_us"].is_number()), "{answer}");
        Ok(())
    })
}

/// Returns the head and the body of an answer of the first host.
fn get(cluster: &Cluster, address: &str, path: &str) -> Result<(String, String)> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}");
    let answer = send_request(&cluster.hosts()[0].netns, address, &request)?;
    let (head, body) = answer.split_once("\r\n\r\n").with_context(|| answer.clone())?;
    Ok((head.to_owned(), body.to_owned()))
}

fn pages(cluster: &Cluster) -> Result<Facts> {
    let facts = [("page", PAGE, "/"), ("metrics", METRICS, "/metrics")].map(|(server, address, path)| {
        let (head, _) = get(cluster, address, path)?;
        let status = head.split(' ').nth(1).unwrap_or_default();
        let media_type = head.lines().find_map(|line| line.strip_prefix("content-type: ")?.split(';').next());
        Ok(format!("{server} GET {path} answers {status} {}", media_type.unwrap_or_default()))
    });
    facts.into_iter().collect()
}

/// Returns the types of the leader's metrics, and the names and labels of the samples.
fn metrics(cluster: &Cluster) -> Result<Facts> {
    let mut facts = Facts::new();
    for line in get(cluster, METRICS, "/metrics")?.1.lines() {
        if let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            facts.insert(format!("{family} has the type {kind}"));
        } else if !line.starts_with('#') {
            let (name, rest) = line.split_once(['{', ' ']).with_context(|| format!("no value in {line:?}"))?;
            let labels = rest.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            facts.extend(labels.map(|label| format!("{name} has the label {label}")));
            facts.insert(name.to_owned());
        }
    }
    Ok(facts)
}

/// Returns the facts of the descriptors from the daemon's reflection service.
fn reflected(path: &Path) -> Result<Facts> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut client = ServerReflectionClient::new(socket::connect(path).await?);
        let mut files = Vec::new();
        for file in proto::PUBLIC {
            let message_request = Some(MessageRequest::FileByFilename(file.to_owned()));
            let requests = futures::stream::iter([ServerReflectionRequest { host: String::new(), message_request }]);
            let call = async { client.server_reflection_info(requests).await?.into_inner().message().await };
            let answer = match call.await {
                // An old release lacks the later files.
                Err(status) if status.code() == tonic::Code::NotFound => continue,
                answer => answer?.context("no answer")?.message_response,
            };
            let Some(MessageResponse::FileDescriptorResponse(found)) = answer else { bail!("{answer:?}") };
            for encoded in found.file_descriptor_proto {
                files.push(FileDescriptorProto::decode(encoded.as_slice())?);
            }
        }
        Ok(proto::facts(&files))
    })
}
