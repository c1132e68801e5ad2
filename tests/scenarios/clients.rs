//! Foreign programs: grpcurl and Python's grpcio run the examples of docs/api.md, promtool checks the metrics and the
//! alert rules, and the oldest nft loads the tables.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, DaemonOptions, OUTSIDE, Options, program, run_with, setup_path};

use crate::doctor::{finds, is_well};
use crate::policy::rules_hold;
use crate::services::every_rule_works;

const API: &str = include_str!("../../docs/api.md");

/// Runs a script on the first host, in the lab's folder, with the clients on the path. Returns all output.
fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    let clients = setup_path("../tools/clients");
    ensure!(clients.exists(), "no clients: run tests/setup.sh clients");
    let (programs, socket) = (program("pontoon")?.with_file_name(""), cluster.file("h1/pontoon.sock"));
    let path = format!("{}:{}/bin:{}", programs.display(), clients.display(), std::env::var("PATH")?);
    let mut command = cluster.hosts()[0].netns.command("bash");
    let script = script.replace("/run/pontoon/pontoon.sock", &socket.to_string_lossy());
    command.args(["-euo", "pipefail", "-c", &format!("exec 2>&1\n{script}")]).current_dir(cluster.dir()).env_clear();
    command.env("PATH", path).env("PYTHONPATH", clients).env("PONTOON_HOST", format!("unix://{}", socket.display()));
    let done = command.output()?;
    let output = String::from_utf8(done.stdout)?;
    ensure!(done.status.success(), "{script}\n{output}");
    Ok(output)
}

/// Returns the code blocks of the page in a language.
fn blocks(language: &str) -> impl Iterator<Item = &str> {
    API.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

fn on_one_host(scenario: impl FnOnce(&Cluster) -> Result<()>) -> Result<()> {
    let daemon = DaemonOptions { args: vec!["--metrics=127.0.0.1:7302".to_owned()], ..DaemonOptions::default() };
    run_with(Options { hosts: 1, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create my-overlay")?;
        scenario(cluster)
    })
}

#[test]
fn the_examples_work_on_the_socket_and_on_the_tls_port() -> Result<()> {
    on_one_host(|cluster| {
        std::os::unix::fs::symlink(
            Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("proto"),
            cluster.file("proto"),
        )?;
        let output = shell(cluster, &blocks("sh").collect::<String>())?;
        ensure!(output.matches(r#""name": "my-overlay""#).count() == 2 && output.contains("SERVING"), "{output}");
        ensure!(output.contains("pontoon.v1.WatchService") && !output.contains("pontoon.v1.Raft"), "{output}");
        let output = shell(cluster, &format!("python3 - <<'END'\n{}\nEND", blocks("python").collect::<String>()))?;
        ensure!(output == "['my-overlay']\n['my-overlay']\n", "{output}");

        let call = "grpcurl -plaintext -d '{\"network\": \"x\"}' unix:///run/pontoon/pontoon.sock";
        let error = shell(cluster, &format!("! {call} pontoon.v1.NetworkService/InspectNetwork"))?;
        ensure!(error.contains(r#""reason": "NETWORK_NOT_FOUND""#), "{error}");
        Ok(())
    })
}

#[test]
fn promtool_accepts_the_metrics() -> Result<()> {
    on_one_host(|cluster| {
        cluster.attached(0, "c1", "my-overlay")?;
        cluster.cli(0).run("service create c1 --network my-overlay")?;
        for accept in ["*/*", "text/plain;version=0.0.4"] {
            let request = format!("GET /metrics HTTP/1.1\r\nHost: h1\r\nAccept: {accept}");
            let answer = crate::page::send_request(&cluster.hosts()[0].netns, "127.0.0.1:7302", &request)?;
            let body = answer.split_once("\r\n\r\n").unwrap_or_default().1;
            ensure!(body.contains("\npontoon_leader_known 1\n"), "{answer}");
            fs::write(cluster.file("metrics"), body)?;
            shell(cluster, "promtool check metrics <metrics")?;
        }
        Ok(())
    })
}

#[test]
fn each_alert_fires_in_its_case_and_in_no_other() -> Result<()> {
    for arguments in ["check rules --lint-fatal ../docs/alerts.yml", "test rules scenarios/alerts.yml"] {
        let mut promtool = Command::new(setup_path("../tools/clients/bin/promtool"));
        let done = promtool.args(arguments.split(' ')).current_dir(env!("CARGO_MANIFEST_DIR")).output()?;
        ensure!(done.status.success(), "{}", String::from_utf8([done.stdout, done.stderr].concat())?);
    }
    for (_, alert) in include_str!("../../docs/alerts.yml").lines().filter_map(|line| line.split_once("- alert: ")) {
        ensure!(include_str!("alerts.yml").contains(&format!("{alert:?}")), "no case fires {alert}");
    }
    Ok(())
}

/// This nft has `port` as a keyword and no raw payloads in sets, as the nft 1.0.2 of Ubuntu 22.04.
#[test]
fn all_tables_load_with_the_oldest_nft() -> Result<()> {
    let path =
        format!("{}:{}", setup_path("../tools/oldest-nft/bin").canonicalize()?.display(), std::env::var("PATH")?);
    let daemon = DaemonOptions { env: vec![("PATH".to_owned(), path)], ..DaemonOptions::default() };
    run_with(Options { hosts: 2, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let (one, (_, second)) = (cluster.attached(0, "c1", "n")?.0, cluster.attached(1, "c2", "n")?);
        cluster.pinger(&one, &second)?.lost_nothing(0)?;
        one.netns.reaches(OUTSIDE.into(), 1)?;
        let tables = cluster.overlay(0).run("nft", &["list tables"])?;
        ensure!(tables.contains("table inet") && tables.contains("table bridge"), "{tables}");
        // A running daemon may restore the MAC before the ping.
        cluster.daemon(0).pause()?;
        one.netns.ip("link set eth0 address 02:00:00:00:00:99")?;
        one.netns.cannot_reach(second.addresses[0])?;
        cluster.daemon(0).resume()?;
        is_well(cluster, 1)?;
        ensure!(cluster.status(1)?["data_plane"]["last_drift"] == "");
        // Only the rules for neighbour advertisements are missing.
        cluster.cli(0).run("network create six --ipv6 --internal")?;
        cluster.attached(1, "c3", "six")?;
        finds(cluster, 1, "kernel", "warning", "guard", &["IPv6 neighbour advertisements"])?;
        every_rule_works(cluster, "")?;
        rules_hold(cluster, "--multicast")?;
        crate::why::each_rule_is_traced(cluster, "")
    })
}
