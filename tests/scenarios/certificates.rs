//! Certificates over months and years. Only the clocks of the daemons are set ahead.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_proto::UnlockKey;
use pontoon_tests::lab::{CliError, Cluster, DaemonOptions, Options, run, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use crate::why::faults::{doctor, doctor_finds};

const SOON: Duration = Duration::from_secs(20);
const DAY_MS: u64 = 24 * 3_600_000;

/// Restarts daemons with clocks that are a number of days ahead.
fn later(cluster: &mut Cluster, hosts: &[usize], days: u64) -> Result<()> {
    let library = pontoon_tests::lab::faketime()?;
    for &host in hosts {
        let daemon = cluster.daemon(host);
        if daemon.pid().is_some() {
            daemon.term()?;
        }
        let env = super::clock(&library, &format!("+{days}d"));
        *daemon.options_mut() = DaemonOptions { env, ..DaemonOptions::default() };
    }
    hosts.iter().try_for_each(|&host| cluster.daemon(host).start())?;
    hosts.iter().try_for_each(|&host| cluster.daemon(host).wait_ready())
}

fn until_ms(cluster: &Cluster, host: usize) -> Result<u64> {
    cluster.status(host)?["certificate_until_ms"].as_u64().context("no certificate")
}

/// Returns the authorities that a node trusts, from its data folder.
fn trusted(cluster: &mut Cluster, host: usize) -> Result<Vec<Value>> {
    let identity: Value = serde_json::from_slice(&fs::read(cluster.daemon(host).data_dir().join("identity.json"))?)?;
    identity["authorities"].as_array().cloned().context("no authorities")
}

#[test]
fn a_certificate_is_renewed_before_it_ends() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let (c1, _) = cluster.attached(0, "c1", "n")?;
        let (_, second) = cluster.attached(1, "c2", "n")?;
        let pings = cluster.pinger(&c1, &second)?;
        let first = until_ms(cluster, 0)?;
        // Four fifths of the 91 days of validity have passed.
        later(cluster, &[0, 1, 2], 75)?;
        wait_for("new certificates", SOON, || {
            for host in 0..3 {
                let until = until_ms(cluster, host)?;
                ensure!(until > first + 70 * DAY_MS, "h{}: {until} after {first}", host + 1);
            }
            Ok(())
        })?;
        cluster.wait_all_ready()?;
        cluster.cli(1).run("network create later")?;
        ensure!(cluster.status(0)?["warnings"].to_string().find("certificate").is_none(), "it warns");
        pings.lost_nothing(0)?;
        cluster.wait_same_state()
    })
}

/// A daemon starts after a downtime longer than the validity of its certificate (compare moby#24132, moby#42660).
#[test]
fn nodes_that_were_off_for_a_year_come_back() -> Result<()> {
    run(|cluster| {
        // An observer has no authority key, and requests a certificate from a member.
        cluster.cli(0).run("cluster set voters=1")?;
        cluster.cli(0).run("node demote h3")?;
        wait_for("h3 to observe", SOON, || {
            let members = cluster.status(0)?["members"].clone();
            let observes = members.as_array().context("no members")?.iter().any(|m| m["observer"] == true);
            ensure!(observes, "{members}");
            Ok(())
        })?;
        let first = until_ms(cluster, 2)?;
        cluster.daemon(2).term()?;
        later(cluster, &[0, 1], 380)?;
        wait_for("a leader", SOON, || cluster.cli(0).run("network create first").map(drop))?;
        // The only voter needs no certificate for a write.
        wait_for("h1's certificate", SOON, || {
            ensure!(until_ms(cluster, 0)? > first + 370 * DAY_MS, "h1 has not renewed its own");
            Ok(())
        })?;
        later(cluster, &[2], 380)?;
        cluster.wait_all_ready()?;
        wait_for("h3's certificate", SOON, || {
            let until = until_ms(cluster, 2)?;
            ensure!(until > first + 370 * DAY_MS, "{until} after {first}");
            Ok(())
        })?;
        cluster.cli(2).run("network create second").map(drop)
    })
}

#[test]
fn a_clock_that_was_ahead_for_a_moment_leaves_no_damage() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let first = until_ms(cluster, 0)?;
        let log_ms = |cluster: &Cluster, host| cluster.status(host)?["applied_ms"].as_u64().context("no time");
        let right = log_ms(cluster, 0)?;

        later(cluster, &[0], 400)?;
        wait_for("a certificate and an entry of the future", SOON, || {
            ensure!(until_ms(cluster, 0)? > first + 390 * DAY_MS && log_ms(cluster, 0)? > right + 390 * DAY_MS);
            Ok(())
        })?;

        later(cluster, &[0], 0)?;
        wait_for("the present on both nodes", SOON * 2, || {
            for host in [0, 1] {
                ensure!(until_ms(cluster, host)? < first + DAY_MS, "the certificate of h{} is premature", host + 1);
                ensure!(log_ms(cluster, host)? < right + DAY_MS, "the log of h{} is ahead", host + 1);
            }
            Ok(())
        })?;
        cluster.wait_all_ready()?;
        cluster.cli(1).run("network create afterwards")?;
        cluster.wait_same_state()
    })
}

/// A host without a battery boots so.
#[test]
fn a_host_whose_clock_is_years_behind_is_told_to_set_it_and_not_to_recover() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let env = super::clock(&pontoon_tests::lab::faketime()?, "-5400d");
        let daemon = cluster.daemon(1);
        daemon.term()?;
        *daemon.options_mut() = DaemonOptions { env, ..DaemonOptions::default() };
        daemon.up()?;

        doctor_finds(cluster, 1, &["clocks of this host and of h1 differ", "set the wrong clock"])?;
        let findings = doctor(cluster, 1)?.to_string();
        ensure!(!findings.contains("pontoon recover") && !findings.contains("node rm"), "{findings}");
        Ok(())
    })
}

#[test]
fn keys_are_their_owners_alone() -> Result<()> {
    run(|cluster| {
        for host in 0..3 {
            let dir = cluster.daemon(host).data_dir();
            for secret in ["node.key", "cluster.key"] {
                let mode = fs::metadata(dir.join(secret))?.permissions().mode();
                ensure!(mode & 0o777 == 0o600, "{secret}: {mode:o}");
            }
        }
        let mut secrets = Vec::new();
        for host in 0..3 {
            let dir = cluster.daemon(host).data_dir();
            let document = fs::read(dir.join("node.key"))?;
            // `node.key` is a PKCS #8 document. The 32 bytes of the private key start at offset 16 (RFC 8410, section
            // 7).
            secrets.push(hex::encode(document.get(16..48).context("it is too short")?));
            secrets.push(fs::read_to_string(dir.join("cluster.key"))?.trim().to_owned());
        }
        cluster.cli(0).run(&format!("backup {}", cluster.file("backup").display()))?;
        let mut outputs = vec![hex::encode(fs::read(cluster.file("backup"))?)];
        for line in ["status", "node inspect h1 h2 h3", "token ls", "token create"] {
            outputs.push(String::from_utf8(cluster.cli(0).command(line)?.output()?.stdout)?);
        }
        for host in 0..3 {
            outputs.push(fs::read_to_string(cluster.daemon(host).log())?);
            outputs.push(fs::read_to_string(cluster.daemon(host).data_dir().join("identity.json"))?);
        }
        for secret in secrets {
            ensure!(secret.len() == 64, "{secret} is no secret");
            ensure!(!outputs.iter().any(|text| text.to_lowercase().contains(&secret)), "a secret is shown");
        }
        Ok(())
    })
}

/// The other nodes finish the rotation, and the stopped node can rejoin the cluster later (compare moby#45027).
#[test]
fn the_authority_is_exchanged_while_a_node_is_down() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let (c1, _) = cluster.attached(0, "c1", "n")?;
        let (_, second) = cluster.attached(1, "c2", "n")?;
        let pings = cluster.pinger(&c1, &second)?;
        let away = (cluster.leader()? + 1) % 3;
        let (stays, other) = ((away + 1) % 3, (away + 2) % 3);
        let old = cluster.daemon(stays).node_key()?;
        let old_authorities = trusted(cluster, stays)?;
        cluster.daemon(away).term()?;
        let token = cluster.token();
        let answer = cluster.cli(stays).run("cluster rotate-authority")?;
        ensure!(answer["cluster"]["authority"] == 2, "{answer}");
        wait_for("h3 to be down and the others to have new certificates", SOON, || {
            for host in [stays, other] {
                let authorities = trusted(cluster, host)?;
                ensure!(authorities != old_authorities, "h{} trusts only the old authority", host + 1);
                ensure!(authorities.len() == 1, "h{} trusts {} authorities", host + 1, authorities.len());
            }
            Ok(())
        })?;
        cluster.cli(other).run("network create meanwhile")?;
        // A certificate of the old authority is no longer trusted, and a token that names the old authority is revoked.
        let new = cluster.daemon(stays).node_key()?;
        ensure!(old.certificate() != new.certificate(), "it has the certificate that it had");
        let listed = cluster.cli(stays).run("token ls")?;
        ensure!(listed["tokens"][0]["revoked_ms"] != 0, "{listed}");
        ensure!(!listed.to_string().contains(&token), "{listed}");
        cluster.daemon(away).up()?;
        cluster.wait_all_ready()?;
        wait_for("its certificate", SOON, || {
            let status = cluster.status(stays)?;
            let members = status["members"].as_array().context("no members")?;
            ensure!(members.iter().all(|member| member["node"]["authority"] == 2), "{}", status["members"]);
            Ok(())
        })?;
        cluster.cli(away).run("network create after")?;
        cluster.wait_same_state()?;
        pings.lost_nothing(0)?;
        // Rotates the authority again, with all nodes up.
        cluster.cli(other).run("cluster rotate-authority")?;
        cluster.cli(other).run("network create again")?;
        wait_for("the one before to be given up", SOON, || {
            let refused = cluster.cli(other).try_run("cluster rotate-authority")?;
            ensure!(refused.is_ok(), "{refused:?}");
            Ok(())
        })
    })
}

/// No disk of a locked cluster contains the key that decrypts the authority's private key. The key from before the lock
/// decrypts nothing.
#[test]
fn a_locked_cluster_has_no_key_on_any_disk() -> Result<()> {
    run(|cluster| {
        let keys = |cluster: &mut Cluster| -> Vec<bool> {
            cluster.daemons().iter().map(|daemon| daemon.data_dir().join("cluster.key").exists()).collect()
        };
        ensure!(keys(cluster) == [true; 3], "a daemon has no key before");
        let locked = cluster.cli(0).run("cluster lock")?;
        let key = locked["unlock_key"].as_str().context("no key")?.to_owned();
        wait_for("the keys to be gone, and all nodes to have new certificates", SOON, || {
            ensure!(keys(cluster) == [false; 3], "{:?}", keys(cluster));
            let status = cluster.status(0)?;
            ensure!(status["cluster"]["locked"] == true, "{status}");
            let members = status["members"].as_array().context("no members")?;
            ensure!(members.iter().all(|member| member["node"]["authority"] == 2), "{status}");
            Ok(())
        })?;
        // The cure alone is no proof: for a moment, a node can show it in the failed renewal of another node.
        let lacks_key = |host: usize, cluster: &Cluster| -> Result<bool> {
            let warnings = cluster.status(host)?["warnings"].to_string();
            Ok(warnings.contains("this daemon has not received the unlock key") && warnings.contains("cluster unlock"))
        };
        ensure!(!lacks_key(0, cluster)? && lacks_key(1, cluster)?, "who was told the key?");
        // After a restart the node has lost the unlock key, and everything else continues.
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        wait_for("writes", SOON, || cluster.cli(0).run("node label h1 a=b").map(drop))?;
        ensure!(lacks_key(0, cluster)?, "it has the key still");
        cluster.cli(0).refuses("cluster rotate-authority", "NO_AUTHORITY_KEY", &["pontoon cluster unlock"])?;
        cluster.cli(0).refuses("admin cert create x --role viewer --out -", "NO_AUTHORITY_KEY", &["cluster unlock"])?;
        cluster.cli(0).refuses("cluster lock --off", "NO_AUTHORITY_KEY", &["cluster unlock"])?;
        let unlock = |host: usize, key: &str, cluster: &Cluster| -> Result<Result<Value, CliError>> {
            let cli = cluster.cli(host);
            let mut command = cli.command("cluster unlock")?;
            let file = cluster.file("key");
            fs::write(&file, key)?;
            command.stdin(fs::File::open(file)?);
            cli.finish("cluster unlock", command)
        };
        let other = UnlockKey::new([7; 32]).to_string();
        let refused = unlock(0, &other, cluster)?.err().context("another key was taken")?;
        ensure!(refused.reason == "WRONG_KEY" && refused.text().contains("pontoon cluster lock"), "{refused}");
        unlock(1, &key, cluster)??;
        ensure!(lacks_key(0, cluster)? && !lacks_key(1, cluster)?, "who was told the key?");
        // A single unlocked node is enough: a host joins through another node.
        let token = cluster.cli(0).run("token create")?;
        cluster.set_token(token["join_token"].as_str().context("no token")?);
        cluster.cli(2).run("leave")?;
        cluster.join(2, 0)?;
        cluster.wait_all_ready()?;
        ensure!(keys(cluster) == [false; 3], "the newcomer has it on its disk");
        cluster.cli(1).run("cluster lock --off")?;
        wait_for("the key to be on a disk", SOON, || {
            ensure!(keys(cluster) == [false, true, false], "{:?}", keys(cluster));
            Ok(())
        })
    })
}

/// `pontoon status` warns if `cluster.key` is missing or belongs to another cluster.
#[test]
fn a_node_without_the_clusters_key_says_so() -> Result<()> {
    run(|cluster| {
        let warns = |cluster: &Cluster, wanted: bool| {
            wait_for("what status says of the key", SOON, || {
                let warnings = cluster.status(1)?["warnings"].to_string();
                ensure!(warnings.contains("cluster.key") == wanted, "{warnings}");
                Ok(())
            })
        };
        let path = cluster.daemon(1).data_dir().join("cluster.key");
        let key = fs::read(&path)?;
        let mut other = key.clone();
        other.reverse();
        for damaged in [None, Some(other)] {
            cluster.daemon(1).term()?;
            match damaged {
                Some(other) => fs::write(&path, other)?,
                None => fs::remove_file(&path)?,
            }
            cluster.daemon(1).up()?;
            warns(cluster, true)?;
            // Follows the instructions in the warning.
            cluster.daemon(1).term()?;
            fs::copy(cluster.daemon(0).data_dir().join("cluster.key"), &path)?;
            cluster.daemon(1).up()?;
            warns(cluster, false)?;
        }
        cluster.wait_all_ready()
    })
}
