//! Projects with names that the cluster has never seen. Each host runs one such project, with a service and a port.
//!
//! A host with podman runs none: there, a new network needs a majority, and `down` leaves the network in the cluster.
//! That host must still serve the ports of the other hosts' projects, and forget their networks.

use std::collections::BTreeSet;
use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Netns, Project};
use pontoon_tests::wait_for;

use crate::app::{self, PORT};
use crate::record::{Kind, Record};
use crate::schedule::Launch;
use crate::{podman, servers};

/// Name of each project's service.
const SERVICE: &str = "site";
/// Lowest published port.
const FIRST_PORT: u16 = 10_000;
/// Number of ports that the projects use in turn. All are below the kernel's ephemeral ports.
const PORTS: u16 = 20_000;
/// Time after `compose up` within which a project must serve on its own host, also during a fault. The backend of a host
/// behind a new cut takes up to 10 s to leave the service.
const START: Duration = Duration::from_secs(15);
/// Maximum number of requests until each backend has answered. They miss one backend of three once in 10 million times.
const REQUESTS: usize = 40;

/// A project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Site {
    number: usize,
    port: u16,
}

impl Site {
    fn name(self) -> String {
        format!("site{}", self.number)
    }

    fn container(self, host: usize) -> String {
        app::container(&self.name(), host)
    }

    fn compose(self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        let container = self.container(host);
        // The page has another path than the application's page, by which the other checks find their servers.
        let command = format!("[sh, -c, 'echo {container} >/tmp/name; exec httpd -f -h /tmp']");
        let labels = format!("{{pontoon.service: {SERVICE}, pontoon.publish: '{}:{PORT}'}}", self.port);
        let settings = format!("image: {IMAGE}, container_name: {container}, restart: always");

        let services = format!("  web: {{{settings}, command: {command}, labels: {labels}}}\n");
        Project::new(ComposeVersion::Two, cluster.engine(host), &self.name(), &services)?.run(line)
    }

    /// Checks that the port of a host leads to the containers of the hosts `backends`.
    fn has_port(self, cluster: &Cluster, host: usize, backends: &[usize], record: &Record) -> Result<()> {
        self.reaches(cluster.outside(), (cluster.hosts()[host].address, self.port).into(), backends, record)
    }

    /// Checks that the service's name leads from the container of a host to the containers of the hosts `backends`.
    fn has_service(self, cluster: &Cluster, host: usize, backends: &[usize], record: &Record) -> Result<()> {
        let client = cluster.engine(host).netns(&self.container(host))?;
        let found = DnsClient::in_netns(client.clone(), servers::TIMEOUT)?.addresses(SERVICE)?;
        let [address] = found[..] else { bail!("{SERVICE} is {found:?} for {}", self.container(host)) };

        self.reaches(&client, (address, PORT).into(), backends, record)
    }

    /// Sends requests until each backend has answered. No request may fail.
    fn reaches(self, client: &Netns, target: SocketAddr, backends: &[usize], record: &Record) -> Result<()> {
        let call = format!("{} at {target} from {}", self.name(), client.name());
        let mut missing: BTreeSet<String> = backends.iter().map(|&host| self.container(host)).collect();

        for _ in 0..REQUESTS {
            let container = servers::get(client, target, "/name").with_context(|| call.clone())?.join(" ");
            if app::service_of(&container) != self.name() {
                record.fail(Kind::WrongBackend, format!("{call} leads to {container}"));
            }

            missing.remove(&container);
            if missing.is_empty() {
                return Ok(());
            }
        }
        bail!("{call} never leads to {missing:?}")
    }
}

/// The projects of all hosts.
#[derive(Debug)]
pub(crate) struct Projects {
    /// Project of each host.
    running: Vec<Option<Site>>,
    /// Number of the latest name.
    latest: usize,
    /// Number of the latest port, from [`FIRST_PORT`].
    port_offset: u16,
    /// Projects that have run on several hosts. Behind a cut, their ports may still seem to be in use.
    shared: Vec<Site>,
    /// Projects that a host has removed since the last recovery.
    removed: Vec<Site>,
    /// Hosts whose latest start has failed on a port. The user repeats that start after the faults.
    refused: BTreeSet<usize>,
}

impl Projects {
    pub(crate) fn new(hosts: usize) -> Self {
        Self {
            running: vec![None; hosts],
            latest: 0,
            port_offset: 0,
            shared: Vec::new(),
            removed: Vec::new(),
            refused: BTreeSet::new(),
        }
    }

    /// Replaces the project of a host. The daemon and the engine of this host run, so the project must serve at once.
    /// Only during a fault may the host miss that another host has freed the port, and refuse the start.
    pub(crate) fn launch(&mut self, cluster: &Cluster, host: usize, launch: Launch, has_fault: bool, record: &Record) {
        if podman::is_on(cluster, host) {
            return record.note("  omitted: the host has podman");
        }

        let site = self.choose(host, launch);
        record.note(format!("  the project is {}, with port {}", site.name(), site.port));

        let was_freed_elsewhere = matches!(launch, Launch::SameAs(_)) && self.has_inherited_port(site);

        let old = self.running[host].replace(site);
        self.removed.extend(old);
        let down = || old.map(|old| record.judge(Kind::Refusal, old.compose(cluster, host, "down")));

        if launch == Launch::Renamed {
            down();
        }

        let started = site.compose(cluster, host, "up -d");
        let is_taken = started.as_ref().is_err_and(|error| error.to_string().contains("is already allocated"));
        if is_taken && has_fault && was_freed_elsewhere {
            record.note("  the host has missed the end of the port's former project");
            self.refused.insert(host);
        } else if record.judge(Kind::Refusal, started).is_some() {
            let serves = || {
                site.has_service(cluster, host, &[host], record)?;
                site.has_port(cluster, host, &[host], record)
            };
            record.judge(Kind::DeadProject, wait_for("the new project", START, serves));
        }
        if launch != Launch::Renamed {
            down();
        }
    }

    /// Returns whether a project has taken the port of another project in this episode.
    fn has_inherited_port(&self, site: Site) -> bool {
        self.removed.iter().any(|old| old.port == site.port && old.number != site.number)
    }

    fn choose(&mut self, host: usize, launch: Launch) -> Site {
        if let Launch::SameAs(other) = launch
            && let Some(site) = self.running[other]
        {
            self.shared.push(site);
            return site;
        }

        self.latest += 1;
        self.port_offset = (self.port_offset + 1) % PORTS;
        let renamed = self.running[host].filter(|old| launch == Launch::Renamed && !self.shared.contains(old));
        Site { number: self.latest, port: renamed.map_or(FIRST_PORT + self.port_offset, |old| old.port) }
    }

    /// Checks that all hosts share the running projects, and that the networks of the removed projects are gone.
    pub(crate) fn recover(&mut self, cluster: &Cluster, deadline: Duration, record: &Record) {
        for host in mem::take(&mut self.refused) {
            let Some(site) = self.running[host] else { continue };
            let start = || site.compose(cluster, host, "up -d --force-recreate");
            record.judge(Kind::Refusal, wait_for("the refused project", deadline, start));
        }

        record.judge(Kind::DeadProject, wait_for("the projects", deadline, || self.all_serve(cluster, record)));
        record.judge(Kind::Leftover, wait_for("the end of the old projects", deadline, || self.none_is_left(cluster)));
        self.removed.clear();
    }

    fn all_serve(&self, cluster: &Cluster, record: &Record) -> Result<()> {
        let hosts = 0..self.running.len();

        for (host, site) in self.running.iter().enumerate().filter(|(host, _)| !podman::is_on(cluster, *host)) {
            let site = site.context("a host has no project")?;
            let backends: Vec<usize> = hosts.clone().filter(|&other| self.running[other] == Some(site)).collect();

            site.has_service(cluster, host, &backends, record)?;
            hosts.clone().try_for_each(|entry| site.has_port(cluster, entry, &backends, record))?;
        }
        Ok(())
    }

    fn none_is_left(&self, cluster: &Cluster) -> Result<()> {
        for host in 0..self.running.len() {
            let of_daemon = cluster.cli(host).run("network ls --stale")?["networks"].to_string();
            let of_engine = cluster.client(host).get("/networks")?.to_string();

            for site in self.removed.iter().filter(|&&site| !self.running.contains(&Some(site))) {
                let network = format!("{}_default", site.name());
                ensure!(!of_daemon.contains(&network), "h{} still lists {network}", host + 1);
                ensure!(!of_engine.contains(&network), "the engine of h{} still has {network}", host + 1);
            }
        }
        Ok(())
    }
}
