//! Commands as the users of other tools type them.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::Cli;
use pontoon_tests::lab::linux::has_wireguard;
use pontoon_timing::bench_bound;
use serde_json::json;

use crate::site::{on_hosts, subnet};

/// Runs a command with bytes on its standard input, which stays open.
fn feed(mut command: Command, input: &[u8]) -> Result<()> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let mut stdin = child.stdin.take().context("no input")?;
    stdin.write_all(input)?;
    ensure!(child.wait()?.success(), "{command:?} failed");
    Ok(())
}

/// Returns a text as PowerShell saves it.
fn as_on_windows(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_token_and_a_context_survive_mail_and_windows() -> Result<()> {
    on_hosts(2, |cluster| {
        cluster.init()?;
        let token = cluster.token();
        let mail = format!("\n> pontoon join {}\n> {}\n", &token[..60], &token[60..]);
        feed(cluster.cli(1).command("join - --name h2")?, &as_on_windows(&mail))?;
        for name in ["alice@example.com", "José"] {
            let created = cluster.cli(0).run(&format!("admin cert create {name} --role Viewer --ttl 90d --out -"))?;
            let text = created["context"].as_str().context("no context")?.replace('\n', " \n  ");
            // The client turns to h2 if h1 is slow. A read brings the new admin into the replica of h2.
            cluster.cli(1).run("admin cert ls")?;
            let file = cluster.file("saved");
            std::fs::write(&file, as_on_windows(&text))?;
            let remote = Cli::remote(cluster.router(), &cluster.file(name));
            ensure!(remote.command(&format!("context add c {}", file.display()))?.status()?.success());
            ensure!(remote.run("node ls -q -f role=leader")?["nodes"][0]["node"]["name"] == "h1");
        }
        Ok(())
    })
}

#[test]
fn containers_and_nodes_are_found_without_further_options() -> Result<()> {
    on_hosts(2, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        subnet(cluster, "other")?;
        let created =
            &cli.run("network create edge --description shop --mtu AUTO --label foo --internal=true")?["network"];
        ensure!(created["description"] == "shop" && created["mtu_auto"] == true, "{created}");
        ensure!(created["labels"] == json!({ "foo": "" }) && created["internal"] == true, "{created}");
        let listed = cli.run("network ls -f name=edge")?;
        ensure!(listed["networks"].as_array().map(Vec::len) == Some(1), "{listed}");
        let web = cluster.container(1, "web")?;
        cluster.cli(1).run(&format!("attach --network edge --name web --netns {}", web.netns.name()))?;
        let listed = cli.run("ps")?;
        let row = json!({
            "name": "web", "node": "h2", "state": "active", "networks": { "edge": ["10.0.1.2"] },
            "health": "none", "services": [], "id": "", "image": "", "ports": [],
            "created_ms": listed["containers"][0]["created_ms"].as_u64(),
        });
        ensure!(listed == json!({ "containers": [row] }), "{listed}");
        ensure!(cli.run("dns query web")?["network_name"] == "edge");
        cli.refuses("dns query nobody", "NAME_NOT_FOUND", &["nobody"])?;
        ensure!(cli.run("ping 192.168.140.201")?["node_name"] == "h2");
        let mut padded = cli.command("network create padded --subnet")?;
        ensure!(padded.arg("10.52.0.0/24 ").output()?.status.success());
        Ok(())
    })
}

#[test]
fn a_network_that_cannot_work_is_refused_before_any_write() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        let labels =
            |count, bytes| (0..count).map(|n| format!(" --label k{n}={}", "x".repeat(bytes))).collect::<String>();
        let refused = [
            (format!("n{}", labels(70, 1000)), "bytes of labels"),
            (format!("n{}", labels(11, 100_000)), "1 MiB"),
            (format!("n --description {}", "x".repeat(1025)), "1024"),
        ];
        for (line, words) in refused {
            let start = Instant::now();
            let error = cli.refused(&format!("network create {line}"))?.text();
            ensure!(error.contains(words), "no {words:?} in {error:.500}");
            bench_bound(start.elapsed(), Duration::from_secs(5));
        }
        ensure!(cli.run("network ls")?["networks"] == json!([]));
        Ok(())
    })
}

#[test]
fn doubtful_commands_of_earlier_releases_work_with_a_warning() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.form()?;

        let mut commands = vec![
            ("create default --wait", "Docker reserves"),
            ("create --internal on", "is the network's name"),
            ("create n --label pontoon.allow-routers=maybe", "use on or off"),
            ("set n --label pontoon.allow-routers=", "use on or off"),
        ];
        commands.extend((!has_wireguard()).then_some(("create sec --encrypted", "no node has WireGuard")));
        for (line, words) in commands {
            let output = cluster.cli(0).command(&format!("network {line}"))?.output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success() && stderr.contains(words), "{line}: {}: {stderr}", output.status);
        }

        ensure!(cluster.cli(0).run("network inspect on")?["network"]["internal"] == true);
        cluster.attached(0, "web", "default").map(drop)
    })
}
