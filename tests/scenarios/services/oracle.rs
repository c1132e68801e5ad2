//! Docker's `-p` as the judge: one backend offers its servers through `-p` and through published ports.

pub(super) mod backends;
pub(crate) mod hosts;
mod pairs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Netns};
use pontoon_tests::wait_for;

use super::engines::{BACKEND, TWO, serve};
use super::traffic::{PORT, Protocol, Server, Target};
use super::{Member, OUTSIDER, PUBLISHED, SOON, from_outside, mentions, restart_all, shows};
use crate::docker::{on_engines, run_on};

/// Port of `-p` on the first host.
const OF_DOCKER: u16 = 8000;
/// A filter before Docker's rules. Its chain ends with a drop, but is not the end of `FORWARD`.
const ALLOWED_CLIENTS: &str = "iptables -N ALLOWED; iptables -A ALLOWED ! -s 198.51.100.0/24 -j RETURN
    iptables -A ALLOWED -j DROP; iptables -I FORWARD 2 -j ALLOWED";

/// Returns the port of `-p`, and then the published port of each host.
fn entries(cluster: &Cluster) -> [Target; 3] {
    [(0, OF_DOCKER), (0, PUBLISHED), (1, PUBLISHED)]
        .map(|(host, port)| from_outside(cluster, host, port).only_ipv4().seen_as(&OUTSIDER))
}

fn all_lead_to(cluster: &Cluster, server: &str) -> Result<()> {
    for entry in entries(cluster) {
        entry.leads_to(&[server])?;
        entry.only(Protocol::Tcp).carries_large_messages()?;
    }
    Ok(())
}

fn shell(netns: &Netns, script: &str) -> Result<()> {
    netns.run("sh", &["-ec", script]).map(drop)
}

fn on_all_hosts(cluster: &Cluster, script: &str) -> Result<()> {
    cluster.hosts().iter().try_for_each(|host| shell(&host.netns, script))
}

#[test]
fn a_published_port_answers_like_a_port_of_docker() -> Result<()> {
    on_engines(&TWO, |cluster| {
        on_all_hosts(cluster, ALLOWED_CLIENTS)?;
        // The cloud images of some providers begin with this rule.
        on_all_hosts(cluster, "iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited")?;
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "web", &format!("{BACKEND} -p {OF_DOCKER}:{PORT} -p {OF_DOCKER}:{PORT}/udp"))?;
        let backend = serve(cluster, 0, "web")?;
        all_lead_to(cluster, "web").context("behind a last reject")?;

        only_a_refusal_before_dockers_rules_closes_the_ports(cluster, &backend)?;
        restart_all(cluster, || Ok(()))?;
        a_udp_flow_follows_a_new_target_port(cluster, &backend)?;

        cluster.cli(0).run(&format!("publish add web {OF_DOCKER}:{PORT}"))?;
        shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["container web has the port", "ports:"]))
    })
}

fn only_a_refusal_before_dockers_rules_closes_the_ports(cluster: &Cluster, backend: &Member) -> Result<()> {
    // Earlier releases have left their rules behind the refusal, and users have saved that order.
    let drop_before_ours = r#"iptables-save -t filter |
        sed '0,/^-A FORWARD -i pt/s//-A FORWARD -m comment --comment last -j DROP\n&/' | iptables-restore
        iptables -C FORWARD -m comment --comment last -j DROP"#;
    on_all_hosts(cluster, drop_before_ours)?;
    all_lead_to(cluster, "web").context("behind a last drop")?;

    on_all_hosts(cluster, "iptables -I FORWARD 2 -j DROP")?;
    entries(cluster).iter().try_for_each(|entry| entry.is_closed(&backend.server))?;
    on_all_hosts(cluster, "iptables -D FORWARD -j DROP")
}

fn a_udp_flow_follows_a_new_target_port(cluster: &Cluster, backend: &Member) -> Result<()> {
    let _server = Server::start(&backend.netns, "moved", PORT + 1)?;
    let flow = from_outside(cluster, 1, PUBLISHED).only_ipv4().only(Protocol::Udp).open()?.remove(0);
    ensure!(flow.ask()?.server == "web");

    cluster.cli(0).run(&format!("publish add web {PUBLISHED}:{}/udp", PORT + 1))?;
    wait_for("the flow to move", SOON, || {
        ensure!(flow.ask()?.server == "moved");
        Ok(())
    })
}
