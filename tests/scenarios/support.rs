//! Tools for the search for a problem: `pontoon ping` and `pontoon support bundle`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use pontoon_proto::ContextFile;
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

fn two_hosts() -> Options {
    Options { hosts: 2, ..Options::default() }
}

#[test]
fn a_ping_tells_the_way_the_time_and_the_size() -> Result<()> {
    run_with(two_hosts(), |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n --mtu 1400")?;
        let (container, far) = cluster.attached(1, "far", "n")?;
        // `ping` looks for the name in the node's own replica.
        cluster.wait_same_state()?;
        let ping = |target: &str| cluster.cli(0).run(&format!("ping {target}"));
        let times = |answer: &Value| answer["round_trips_us"].as_array().map_or(0, Vec::len);

        // No container of this host is on the network yet.
        let alone = ping("far")?;
        ensure!(alone["node_name"] == "h2" && alone["sender"] == "" && times(&alone) == 3, "{alone}");
        let (near, _) = cluster.attached(0, "near", "n")?;
        wait_for("h2 to know the way back", Duration::from_secs(20), || near.netns.reaches(far.addresses[0], 1))?;
        for target in ["far", &far.addresses[0].to_string()] {
            let found = ping(target)?;
            ensure!(found["sender"] == "near" && times(&found) == 3, "{found}");
            ensure!(found["largest"] == 1400 && found["full"] == 1400, "{found}");
            ensure!(found["to"] == cluster.advertise(1) && found["vni"].as_u64() > Some(0), "{found}");
        }
        let node = ping("h2")?;
        ensure!(node["container"].is_null() && times(&node) == 3 && node["largest"] == node["full"], "{node}");

        cluster.cli(0).refuses("ping gone", "NAME_NOT_FOUND", &["gone", "pontoon node ls"])?;
        let quiet = "echo 1 > /proc/sys/net/ipv4/icmp_echo_ignore_all";
        container.netns.run("sh", &["-c", quiet])?;
        let silent = cluster.cli(0).command("ping far")?.output()?;
        ensure!(silent.status.code() == Some(1), "{silent:?}");
        Ok(())
    })
}

#[test]
fn a_bundle_has_everything_but_secrets() -> Result<()> {
    run_with(two_hosts(), |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        cluster.attached(0, "c1", "n")?;
        let text_of = |answer: &Value, field: &str| answer[field].as_str().map(str::to_owned).context("no text");
        let context = text_of(&cluster.cli(0).run("admin cert create alice --role admin --out -")?, "context")?;
        let admin_key = ContextFile::parse(&context).context("no context file")?.key_pem();
        let data = cluster.daemon(0).data_dir();
        let cluster_key = fs::read_to_string(data.join("cluster.key"))?;
        let unlock_key = text_of(&cluster.cli(0).run("cluster lock")?, "unlock_key")?;
        // In a PKCS #8 file, 16 bytes precede the private key of Ed25519 (RFC 8410, section 7).
        let node_key = fs::read(data.join("node.key"))?[16..48].to_vec();

        let text = bundle(cluster)?;
        let overlay = format!("/run/netns/{} bridge fdb", cluster.daemon(0).overlay().name());
        for part in ["pontoond starts", "\"name\":\"c1\"", "ok: both nodes are ready", &overlay] {
            ensure!(text.contains(part), "the bundle lacks {part:?}:\n{text}");
        }
        let text = text.to_lowercase();
        let secrets = [
            ("token", cluster.token()),
            ("unlock key", unlock_key),
            ("cluster key", cluster_key),
            ("node key", hex::encode(&node_key)),
            ("node key in base64", BASE64.encode(&node_key)),
            ("node key as a list", format!("{node_key:?}")),
            ("key of an admin", admin_key.lines().nth(1).context("no key")?.to_owned()),
        ];
        for (name, secret) in secrets {
            ensure!(!text.contains(&secret.trim().to_lowercase()), "the bundle contains the {name}");
        }
        Ok(())
    })
}

/// Returns the bundle of the first host. The log of a service is in the journal, but this daemon has its own file.
fn bundle(cluster: &mut Cluster) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let journal = folder.path().join("journalctl");
    fs::write(&journal, format!("#!/bin/sh\ncat {}\n", cluster.daemon(0).log().display()))?;
    fs::set_permissions(&journal, Permissions::from_mode(0o755))?;
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH")?);
    let output = cluster.cli(0).command("support bundle -")?.env("PATH", path).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
