//! The habits of the programs, and the probes that tell if a habit works.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::call::get;
use pontoon_tests::wait_for;

use super::files::{APP_PORT, JUDGES_PORT, WEB_PORT};
use super::plan::Service;
use super::site::Site;
use super::survey::{Container, Survey, loopback};
use crate::one_interface::rows::Subject;

/// Time limit for a habit to work, once all programs listen. The calls at a start have no second try.
const SETTLE: Duration = Duration::from_secs(10);

/// A way in which real programs use the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Habit {
    /// nginx resolves its upstream at its start.
    StaticUpstream,
    /// A client resolves a name once in its life.
    ResolvesOnce,
    /// A member of a cluster keeps the addresses of all members, also its own, in a volume.
    StoresAddresses,
    /// A server listens only on the address of its host name.
    BindsOwnName,
    /// Such a server has a published port.
    PublishesOwnName,
    /// A server tells its clients the address of its host name.
    AdvertisesAddress,
    /// A server asks for the name of its caller, and for the address of that name.
    LooksUpCallers,
    /// PostgreSQL does so for `pg_hba.conf`.
    AdmitsByName,
    /// A new process calls a server that looks up its callers.
    CallsAtOnce,
    /// A new process logs in to PostgreSQL.
    LogsInAtOnce,
    /// A client calls two names in turn, and must reach all their replicas.
    CallsInTurn,
    /// A server has one address on `eth0` for everything, and its host is its gateway and its neighbour.
    HasOneInterface,
}

impl Habit {
    pub(super) const ALL: [Self; 12] = [
        Self::StaticUpstream,
        Self::ResolvesOnce,
        Self::StoresAddresses,
        Self::BindsOwnName,
        Self::PublishesOwnName,
        Self::AdvertisesAddress,
        Self::LooksUpCallers,
        Self::AdmitsByName,
        Self::CallsAtOnce,
        Self::LogsInAtOnce,
        Self::CallsInTurn,
        Self::HasOneInterface,
    ];

    /// Returns true if the client keeps the server's address.
    pub(super) fn keeps_address(self) -> bool {
        matches!(self, Self::StaticUpstream | Self::ResolvesOnce | Self::StoresAddresses)
    }

    /// Returns the habit of a call at the start of a process.
    pub(super) fn at_once(server: Service) -> Self {
        if server == Service::Db { Self::LogsInAtOnce } else { Self::CallsAtOnce }
    }
}

/// One use of a habit between two containers.
pub(super) struct Probe<'a> {
    pub(super) habit: Habit,
    pub(super) client: &'a Container,
    pub(super) server: &'a Container,
}

impl fmt::Display for Probe<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.client.name, self.server.name)
    }
}

/// Returns all probes after a step. `started` has the names of the containers that the step has started.
pub(super) fn probes<'a>(survey: &'a Survey, started: &BTreeSet<&str>) -> Vec<Probe<'a>> {
    let mut probes = Vec::new();
    for client in survey.values() {
        let project = || survey.values().filter(|other| other.project == client.project);
        for server in project() {
            let mut habits = habits_between(client, server);

            // A server that starts in the same step may not listen yet, also on a bridge.
            let mut replicas = project().filter(|other| other.service == server.service);
            let has_listened = replicas.all(|replica| !started.contains(&*replica.name));
            if client.is_peer() && started.contains(&*client.name) && server.service != Service::Web && has_listened {
                habits.extend((server.service != client.service).then(|| Habit::at_once(server.service)));
            }

            probes.extend(habits.into_iter().map(|habit| Probe { habit, client, server }));
        }
    }
    probes
}

fn habits_between(client: &Container, server: &Container) -> Vec<Habit> {
    use Habit::*;
    use Service::*;

    match (client.service, server.service) {
        (Web, App) => vec![StaticUpstream, PublishesOwnName, HasOneInterface],
        (Web | Db, _) | (_, Web) => Vec::new(),
        (_, Db) => vec![ResolvesOnce, AdmitsByName],
        _ if client.name == server.name => vec![StoresAddresses, CallsInTurn],
        _ => vec![ResolvesOnce, StoresAddresses, BindsOwnName, AdvertisesAddress, LooksUpCallers],
    }
}

/// Returns the answer of a server that has found the name of its caller.
pub(super) fn recognition(site: &Site, server: Service, client: &str, project: &str) -> String {
    if server == Service::Db { server.name().to_owned() } else { site.reverse_name(client, project) }
}

impl Probe<'_> {
    /// Returns true if the step has put the habit to the test. A client that starts has no address to keep.
    pub(super) fn is_challenge(&self, started: &BTreeSet<&str>) -> bool {
        let client_started = started.contains(&*self.client.name);
        let server_started = started.contains(&*self.server.name);
        match self.habit {
            Habit::StaticUpstream | Habit::ResolvesOnce => server_started && !client_started,
            Habit::StoresAddresses | Habit::PublishesOwnName | Habit::HasOneInterface => server_started,
            _ => server_started || client_started,
        }
    }

    /// Waits until the client gets the answer of the right server.
    pub(super) fn check(&self, site: &Site, survey: &Survey) -> Result<()> {
        let expected = self.expected(site, survey);
        let attempt = || {
            let answer = self.call(site)?;
            ensure!(answer == expected, "the answer is {answer:?} instead of {expected:?}");
            Ok(())
        };

        let is_at_once = [Habit::at_once(self.server.service), Habit::HasOneInterface].contains(&self.habit);
        if is_at_once { attempt() } else { wait_for("success", SETTLE, attempt) }
    }

    /// Makes the client drop the server's address, as an administrator would after a failure.
    pub(super) fn forget(&self, site: &Site) -> Result<()> {
        if self.habit != Habit::StaticUpstream {
            return self.client.ask(&format!("/forget/{}", self.server_name())).map(drop);
        }

        let reload = ["exec", &self.client.name, "sh", "-c", "kill -HUP $(cat /var/lib/nginx/pid)"];
        site.cluster.client(self.client.host).docker_args(&reload).map(drop)
    }

    /// Returns the name that leads to the server alone.
    fn server_name(&self) -> &str {
        if self.server.service == Service::Worker { &self.server.name } else { self.server.service.name() }
    }

    fn call(&self, site: &Site) -> Result<String> {
        let ask = |request: &str| self.client.ask(&format!("/{request}/{}", self.server_name()));
        match self.habit {
            Habit::StaticUpstream => call_published(site, self.client, WEB_PORT),
            Habit::PublishesOwnName => call_published(site, self.server, APP_PORT),
            Habit::ResolvesOnce => ask("resolved"),
            Habit::StoresAddresses => ask("stored"),
            Habit::BindsOwnName => ask("named"),
            Habit::AdvertisesAddress => ask("advertised"),
            Habit::LooksUpCallers | Habit::AdmitsByName => ask("introduce"),
            Habit::CallsAtOnce | Habit::LogsInAtOnce => {
                self.client.ask(&format!("/first/{}", self.server.service.name()))
            }
            Habit::CallsInTurn => self.client.ask("/turns/api/auth"),
            Habit::HasOneInterface => {
                let subject = Subject::new(site.cluster, self.server.host, self.server.netns.clone(), JUDGES_PORT);
                Ok(subject.is_as_on_a_bridge()?.address.to_string())
            }
        }
    }

    fn expected(&self, site: &Site, survey: &Survey) -> String {
        let Self { habit, client, server } = self;
        match habit {
            Habit::LooksUpCallers | Habit::CallsAtOnce => {
                recognition(site, server.service, &client.name, &client.project)
            }
            Habit::CallsInTurn => {
                let peers = survey.values().filter(|other| other.is_peer() && other.project == client.project);
                let instances: BTreeSet<&str> = peers.map(|peer| &*peer.instance).collect();
                let line = Vec::from_iter(instances).join(" ");
                format!("{line}\n{line}")
            }
            Habit::HasOneInterface => server.address.clone(),
            _ => server.instance.clone(),
        }
    }
}

/// Calls a container's published port from the LAN and from the host's loopback. Returns the common answer.
fn call_published(site: &Site, container: &Container, port: u16) -> Result<String> {
    let host = &site.cluster.hosts()[container.host];
    let from_lan = site.cluster.router().enter(|| get((host.address, port).into(), "/instance"));
    let from_lan = from_lan.context("from the LAN")?;
    let from_host = host.netns.enter(|| get(loopback(port), "/instance")).context("from the host")?;

    ensure!(from_lan == from_host, "the LAN gets {from_lan:?}, and the host {from_host:?}");
    Ok(from_lan)
}
