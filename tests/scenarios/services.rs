//! Services, published ports, and hosts on networks. Related checks share a cluster, to save processor time.

mod balancing;
pub(crate) mod collisions;
mod commands;
pub(crate) mod engines;
mod exposed;
mod mappings;
mod masses;
pub(crate) mod oracle;
mod outages;
mod projects;
mod published;
pub(crate) mod replacement;
mod targets;
pub(crate) mod traffic;

use std::net::IpAddr;
use std::panic::Location;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Netns, OUTSIDE, OUTSIDE6};
use pontoon_tests::wait_for;
use serde_json::Value;

use traffic::{PORT, Server, Target};

/// Time limit for a change to take effect on all hosts.
pub(crate) const SOON: Duration = Duration::from_secs(15);
/// Port of the hosts that leads to [`PORT`].
pub(crate) const PUBLISHED: u16 = 443;
/// [`PUBLISHED`] for both protocols, as arguments of `pontoon publish`.
pub(crate) const BOTH_PORTS: &str = "443:8080/tcp 443:8080/udp";
/// Addresses of the outside host.
const OUTSIDER: [IpAddr; 2] = [IpAddr::V4(OUTSIDE), IpAddr::V6(OUTSIDE6)];

/// A container with a server on [`PORT`].
pub(crate) struct Member {
    pub(crate) netns: Netns,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) server: Server,
}

impl Member {
    /// Attaches a new container to a network. `more` are options of `pontoon attach`.
    pub(crate) fn attach(cluster: &Cluster, host: usize, name: &str, network: &str, more: &str) -> Result<Self> {
        let container = cluster.container(host, name)?;
        // Many distributions have this setting, and a new namespace inherits the setting.
        sysctl(&container.netns, "net.ipv4.conf.all.rp_filter=1")?;
        let server = Server::start(&container.netns, name, PORT)?;
        let addresses = cluster.attach(&container, network, more)?.addresses;
        Ok(Self { netns: container.netns, addresses, server })
    }

    /// Returns [`PORT`] of some addresses as a target for this container.
    pub(crate) fn to(&self, addresses: &[IpAddr]) -> Target {
        Target::new(&self.netns, addresses, PORT)
    }
}

pub(crate) fn sysctl(netns: &Netns, setting: &str) -> Result<()> {
    netns.run("sysctl", &["-qw", setting]).map(drop)
}

/// Returns a port of a host, in both families, as a target for the outside host.
pub(crate) fn from_outside(cluster: &Cluster, host: usize, port: u16) -> Target {
    Target::new(cluster.outside(), &[false, true].map(|v6| cluster.hosts()[host].address_of(v6)), port)
}

/// Returns the addresses of an object in an answer.
pub(crate) fn addresses(object: &Value) -> Result<Vec<IpAddr>> {
    serde_json::from_value(object["addresses"].clone()).with_context(|| format!("no addresses in {object}"))
}

/// Runs `pontoon service create` on the first host, and returns the service's addresses.
pub(crate) fn create(cluster: &Cluster, arguments: &str) -> Result<Vec<IpAddr>> {
    addresses(&cluster.cli(0).run(&format!("service create {arguments}"))?["service"]["service"])
}

/// Waits until a service exists, and returns the addresses.
fn declared(cluster: &Cluster, service: &str) -> Result<Vec<IpAddr>> {
    let answer = wait_for("the service", SOON, || cluster.cli(0).run(&format!("service inspect {service}")))?;
    addresses(&answer["service"]["service"])
}

/// Waits until the answer to a command meets a condition.
#[track_caller]
pub(crate) fn shows(cluster: &Cluster, host: usize, command: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    wait_for(&format!("`{command}` at {}", Location::caller()), SOON, || {
        let answer = cluster.cli(host).run(command)?;
        ensure!(holds(&answer), "{answer}");
        Ok(())
    })
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns whether an item of a list contains all words.
pub(crate) fn mentions(list: &Value, words: &[&str]) -> bool {
    items(list).any(|item| words.iter().all(|word| item.to_string().contains(word)))
}

/// Waits until a host shows a backend of the service `web` in a state, with a reason.
#[track_caller]
fn has_state(cluster: &Cluster, host: usize, name: &str, state: &str) -> Result<()> {
    shows(cluster, host, "service inspect web", |answer| {
        items(&answer["service"]["backends"])
            .any(|backend| backend["name"] == name && backend["state"] == state && backend["reason"] != "")
    })
}

/// Waits until a host has neither an interface on a network nor the tables for such an interface.
#[track_caller]
fn has_no_link(cluster: &Cluster, host: usize) -> Result<()> {
    let netns = &cluster.hosts()[host].netns;
    wait_for(&format!("the end of the host's link at {}", Location::caller()), SOON, || {
        let (addresses, tables) = (netns.run("ip", &["-4", "-o", "addr"])?, netns.run("nft", &["list tables"])?);
        ensure!(!addresses.contains("inet 10."), "{addresses}");
        ensure!(!tables.contains("ip pontoon") && !tables.contains("ip6 pontoon"), "{tables}");
        Ok(())
    })
}

/// Uses every kind of rule on two hosts, for tests with other kernels and another nft. Creates the network `app`;
/// `flags` are options of `pontoon network create`.
pub(crate) fn every_rule_works(cluster: &mut Cluster, flags: &str) -> Result<()> {
    cluster.cli(0).run(&format!("network create app --ipv6 {flags}"))?;
    let client = Member::attach(cluster, 0, "client", "app", "")?;
    let web = create(cluster, "web --network app")?;
    client.to(&web).is_refused()?;
    let first = Member::attach(cluster, 1, "w1", "app", "--alias web")?;
    let _second = Member::attach(cluster, 1, "w2", "app", "--alias web")?;
    client.to(&web).seen_as(&client.addresses).leads_to(&["w1", "w2"])?;
    first.to(&web).leads_to(&["w1", "w2"])?;
    client.to(&create(cluster, "cart --network app --select name=w1 --sticky")?).leads_to(&["w1"])?;
    balancing::udp_flows_leave_a_drained_backend(cluster, &client.to(&web), &["w1", "w2"])?;

    cluster.cli(0).run(&format!("publish add web {BOTH_PORTS}"))?;
    let outside = from_outside(cluster, 0, PUBLISHED).seen_as(&OUTSIDER);
    outside.leads_to(&["w1", "w2"])?;
    outside.carries_large_messages()?;
    collisions::one_backend_tells_the_hosts_apart(cluster, &first)?;
    cluster.cli(0).run(&format!("expose app --allow-in 9100 --route-for {OUTSIDE}"))?;
    Target::new(&cluster.hosts()[0].netns, &web, PORT).leads_to(&["w1", "w2"])?;
    restart_all(cluster, || outside.leads_to(&["w1", "w2"]))
}

/// Waits until the kernels of all hosts have the present state.
pub(crate) fn wait_kernels(cluster: &Cluster) -> Result<()> {
    cluster.wait_same_state()?;
    let is_reconciled = |status: &Value| status["data_plane"]["reconciled_index"] == status["applied_index"];
    (0..cluster.hosts().len()).try_for_each(|host| shows(cluster, host, "status", is_reconciled))
}

/// Kills all daemons, runs `meanwhile`, and starts the daemons. No daemon may find anything to repair.
pub(crate) fn restart_all(cluster: &mut Cluster, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    wait_kernels(cluster)?;
    cluster.daemons().iter_mut().try_for_each(|daemon| daemon.kill9())?;
    meanwhile()?;
    cluster.daemons().iter_mut().try_for_each(|daemon| daemon.start())?;
    cluster.daemons().iter_mut().try_for_each(|daemon| daemon.wait_ready())?;
    (0..cluster.hosts().len()).try_for_each(|host| crate::restart::nothing_to_mend(cluster, host))?;
    cluster.leader()?;
    cluster.wait_all_ready()
}
