//! Guards by acts: an administrator's ordinary acts, while a forbidden stream runs against each guard. The far side of
//! each stream counts. SECURITY.md has the table that these tests print.

mod acts;
pub(crate) mod backstop;
mod site;
mod streams;
mod table;
mod traffic;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;

use self::acts::{Act, Administrator, Daemons};
pub(crate) use self::site::Interfaces;
use self::site::{Engine, SOON, Site};
use self::table::Table;
use self::traffic::{Guard, Traffic};
use crate::services::items;
use crate::upgrade::OLD;

/// Acts that work on every site.
const FLUSH_AND_RELOAD: [Act; 2] = [Act::FlushNftables, Act::ReloadNftables];

/// Returns each act with running daemons, and again with stopped daemons.
fn both_ways(acts: &[Act]) -> Vec<(Act, Daemons)> {
    acts.iter().flat_map(|act| [(*act, Daemons::Running), (*act, Daemons::Stopped)]).collect()
}

/// Carries out the acts under all streams, and then runs the control. Prints the table.
fn judge(cluster: &mut Cluster, site: &Site, acts: &[(Act, Daemons)]) -> Result<()> {
    let mut administrator = Administrator::default();
    let mut table = Table::default();
    let mut traffic = Traffic::start(streams::open(cluster, site)?);
    traffic.settles().context("before the first act")?;

    let outcome = acts.iter().try_for_each(|&(act, daemons)| {
        traffic.take_counts()?;
        let done = administrator.carry_out(cluster, site, &mut traffic, act, daemons);
        table.add(act, daemons, traffic.take_counts()?);
        done.with_context(|| format!("{act}, {daemons}"))
    });
    println!("{table}");
    outcome?;

    control(cluster, site, &mut traffic)?;
    let faults = table.faults();
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

/// Opens the guards, and checks that each forbidden stream then arrives.
fn control(cluster: &mut Cluster, site: &Site, traffic: &mut Traffic) -> Result<()> {
    let mut commands =
        vec![(Guard::Policy, 0, "policy mode walled off"), (Guard::Egress, 0, "policy mode jail off --egress")];
    if site.has_roles() {
        commands.push((Guard::Single, 1, "choose db"));
    }
    if site.has_encryption {
        commands.push((Guard::Encryption, 0, "network set safe --encrypted off"));
    }
    for (guard, host, command) in commands {
        wait_for(command, SOON, || cluster.cli(host).run(command))?;
        traffic.passes(guard)?;
    }

    site::remove_guards(cluster)?;
    [Guard::Isolation, Guard::Forgery, Guard::Senders, Guard::Links]
        .into_iter()
        .try_for_each(|guard| traffic.passes(guard))
}

/// Flushes the rules of hosts without an engine, half of the times without the daemons. `has_encryption`: the kernel has
/// WireGuard.
pub(crate) fn flush(times: usize, interfaces: Interfaces, has_encryption: bool) -> Result<()> {
    let mut acts = both_ways(&[Act::FlushOften(times / 2), Act::ReloadNftables, Act::ReloadOwnTable]);
    acts.push((Act::ReloadWithNat, Daemons::Stopped));

    Site::run((Engine::Attach, interfaces), has_encryption, None, |cluster, site| judge(cluster, site, &acts))
}

#[test]
fn no_guard_opens_at_a_flush() -> Result<()> {
    flush(2, Interfaces::Two, false)
}

#[test]
fn no_guard_opens_at_a_flush_with_one_interface() -> Result<()> {
    flush(2, Interfaces::One, false)
}

/// Waits until the first host has this number of events about lapses of its firewall, and returns their texts.
fn lapses(cluster: &Cluster, expected: usize) -> Result<Vec<String>> {
    wait_for("the events", SOON, || {
        let answer = cluster.cli(0).run("events")?;
        let texts = items(&answer["events"]).filter_map(|event| event["text"].as_str());
        let lapses: Vec<String> = texts.filter(|text| text.contains("the firewall on h1")).map(str::to_owned).collect();

        ensure!(lapses.len() == expected, "{answer}");
        Ok(lapses)
    })
}

#[test]
fn a_flush_leaves_an_event_and_a_restart_or_a_new_table_with_nat_leaves_none() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        cluster.form()?;
        cluster.cli(0).run("network create shop")?;
        cluster.attached(0, "web", "shop")?;

        host.run("nft", &["table ip nat { chain out { type nat hook postrouting priority 100; }; }"])?;
        wait_for("the firewall behind the NAT", SOON, || {
            let tables = host.run("nft", &["list tables"])?;
            ensure!(tables.rfind("table inet pontoon") > tables.find("table ip nat"), "{tables}");
            Ok(())
        })?;

        host.run("nft", &["flush ruleset"])?;
        let noticed = lapses(cluster, 1)?;
        ensure!(noticed[0].contains(" ms)"), "{noticed:?}");

        for has_flush in [false, true] {
            cluster.daemon(0).term()?;
            if has_flush {
                host.run("nft", &["flush ruleset"])?;
            }
            cluster.daemon(0).up()?;
            cluster.wait_all_ready()?;
        }
        let both = lapses(cluster, 2)?;
        ensure!(both[1].contains("while pontoond was down"), "{both:?}");
        Ok(())
    })
}

#[test]
fn no_guard_opens_at_a_hundred_flushes_before_release() -> Result<()> {
    flush(100, Interfaces::Two, false)
}

/// Carries out each act on hosts with Docker. `has_encryption`: the kernel has WireGuard.
pub(crate) fn act_with_docker(interfaces: Interfaces, has_encryption: bool) -> Result<()> {
    let firewalls = [Act::FlushIptables, Act::ReloadIptables, Act::Ufw, Act::Firewalld];
    let others = [Act::RestartEngine, Act::ConnectNetwork, Act::FillDisk];
    let mut acts = both_ways(&[&FLUSH_AND_RELOAD[..], &firewalls, &others].concat());
    acts.extend([(Act::ReloadOwnTable, Daemons::Stopped), (Act::RestartContainers, Daemons::Running)]);
    // This act comes last, because connection tracking keeps the translation of a stream that has passed.
    acts.push((Act::ReloadWithNat, Daemons::Stopped));

    Site::run((Engine::Docker, interfaces), has_encryption, None, |cluster, site| judge(cluster, site, &acts))
}

#[test]
fn no_guard_opens_at_any_act_with_docker_before_release() -> Result<()> {
    act_with_docker(Interfaces::Two, false)
}

#[test]
fn no_guard_opens_at_any_act_with_docker_and_one_interface_before_release() -> Result<()> {
    act_with_docker(Interfaces::One, false)
}

#[test]
fn no_guard_opens_at_any_act_with_podman_before_release() -> Result<()> {
    act_with_podman(Interfaces::Two)
}

#[test]
fn no_guard_opens_at_any_act_with_podman_and_one_interface_before_release() -> Result<()> {
    act_with_podman(Interfaces::One)
}

fn act_with_podman(interfaces: Interfaces) -> Result<()> {
    let others = [Act::RestartEngine, Act::ConnectNetwork, Act::ReloadNetworks];
    let mut acts = both_ways(&[&FLUSH_AND_RELOAD[..], &others].concat());
    acts.extend([(Act::RestartContainers, Daemons::Running), (Act::ReloadWithNat, Daemons::Stopped)]);

    Site::run((Engine::Podman, interfaces), false, None, |cluster, site| judge(cluster, site, &acts))
}

/// The flush shows that the interfaces of the old daemon have got the protection of the new daemon.
#[test]
fn no_guard_opens_at_the_upgrade_of_an_old_daemon() -> Result<()> {
    let acts = [(Act::Upgrade, Daemons::Stopped), (Act::FlushNftables, Daemons::Stopped)];
    Site::run((Engine::Docker, Interfaces::Two), false, Some(OLD), |cluster, site| judge(cluster, site, &acts))
}
