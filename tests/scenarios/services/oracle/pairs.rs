//! Under each firewall, seeded cases cover all pairs of backend, server, client, family and state of the host.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, EnginesStart, Netns, Options, run_with};
use pontoon_tests::wait_for;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::backends::{Backend, KINDS, Kind, Program};
use super::hosts::{Admin, Firewall};
use crate::docker::{knows_the_engines, run_on};
use crate::services::collisions::one_port_reaches_all;
use crate::services::{OUTSIDER, SOON, from_outside, items, shows, wait_kernels};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Fresh,
    Reloaded,
    Restored,
    DaemonsDead,
}

const PHASES: [Phase; 4] = [Phase::Fresh, Phase::Reloaded, Phase::Restored, Phase::DaemonsDead];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Client {
    Outside,
    Host(usize),
    Container(usize),
}

const CLIENTS: [Client; 5] =
    [Client::Outside, Client::Host(0), Client::Host(1), Client::Container(0), Client::Container(1)];

#[derive(Debug, Clone, Copy)]
struct Case {
    phase: Phase,
    backend: Kind,
    program: Program,
    client: Client,
    ipv6: bool,
}

/// Returns cases that have each pair of values at least once.
fn cases(seed: u64) -> Vec<Case> {
    let sizes = [PHASES.len(), KINDS.len(), Program::ALL.len(), CLIENTS.len(), 2];
    let digits = |mut number: usize| {
        sizes.map(|size| {
            let digit = number % size;
            number /= size;
            digit
        })
    };
    let mut all: Vec<[usize; 5]> = (0..sizes.iter().product()).map(digits).collect();
    all.shuffle(&mut StdRng::seed_from_u64(seed));

    let mut covered = BTreeSet::new();
    let mut chosen = Vec::new();
    // The cases with the most new pairs come first.
    for least in (1..=10).rev() {
        for values in &all {
            let pairs = (0..5).flat_map(|a| (0..a).map(move |b| [a, values[a], b, values[b]]));
            if pairs.clone().filter(|pair| !covered.contains(pair)).count() >= least {
                covered.extend(pairs);
                chosen.push(*values);
            }
        }
    }

    let case = |[phase, backend, program, client, family]: [usize; 5]| Case {
        phase: PHASES[phase],
        backend: KINDS[backend],
        program: Program::ALL[program],
        client: CLIENTS[client],
        ipv6: family == 1,
    };
    chosen.into_iter().map(case).collect()
}

/// Two hosts with a firewall. The first host has the backends.
struct Site {
    admins: [Admin; 2],
    backends: Vec<Backend>,
    containers: Vec<Netns>,
}

impl Site {
    fn build(cluster: &mut Cluster, firewall: Firewall) -> Result<Self> {
        let admins = [Admin::set_up(cluster, 0, firewall)?, Admin::set_up(cluster, 1, firewall)?];
        cluster.start_engines()?;
        cluster.form()?;
        knows_the_engines(cluster)?;
        cluster.cli(0).run("network create app --ipv6 --wait")?;

        let backends = KINDS.iter().map(|kind| Backend::start(cluster, &admins[0].programs, *kind));
        let backends = backends.collect::<Result<Vec<_>>>()?;
        let mut containers = Vec::new();
        for host in [0, 1] {
            run_on(cluster, host, "app", "client", "")?;
            containers.push(cluster.engine(host).netns("client")?);
            shows(cluster, host, "publish ls", |answer| {
                let ports = items(&answer["services"]).flat_map(|service| items(&service["ports"]));
                ports.filter(|port| items(&port["open_on"]).count() == 2).count() == 10 * KINDS.len()
            })?;
        }

        wait_kernels(cluster)?;
        backends.iter().try_for_each(|backend| backend.add_own_rules(&admins[0].programs))?;
        let site = Self { admins, backends, containers };

        // docs/firewalls.md names the firewalls that need a command. ufw needs one for IPv6 only.
        if !matches!(firewall, Firewall::Legacy | Firewall::OwnChain) {
            site.settles(cluster)?;
        }
        for admin in &site.admins {
            admin.follow_advice(cluster)?;
            admin.open_way_out(cluster)?;
        }
        Ok(site)
    }

    /// Waits until the engines and the daemons have followed a change of rules.
    fn settles(&self, cluster: &Cluster) -> Result<()> {
        for Backend { kind, .. } in &self.backends {
            for (host, port) in entries(*kind, Program::Wildcard) {
                let target = from_outside(cluster, host, port).only_ipv4();
                wait_for(&format!("{kind:?} at {port}"), SOON * 3, || target.sample())?;
            }
        }
        Ok(())
    }

    /// Returns whether `-p` has answered.
    fn judge(&self, cluster: &Cluster, case: Case) -> Result<bool> {
        let client = match case.client {
            Client::Outside => cluster.outside(),
            Client::Host(host) => &cluster.hosts()[host].netns,
            Client::Container(host) => &self.containers[host],
        };
        let backend = &self.backends[case.backend as usize];
        let at = |host: usize, port| SocketAddr::new(cluster.hosts()[host].address_of(case.ipv6), port);

        // On a bridge, `-p` would lead to the address of the container's name.
        let reference = if case.program == Program::OwnName { Program::Wildcard } else { case.program };
        let of_docker = backend.call(reference, client, at(0, case.backend.port_of_docker(reference)), &[]);
        if let Err(error) = &of_docker {
            // The intended difference: no proxy and no `INPUT` stand before a published port.
            ensure!(case.ipv6 || case.client == Client::Container(0), "-p fails without its proxy: {error:#}");
            println!("-p fails for {case:?}: {error:#}");
            return Ok(false);
        }

        let sources = if case.client == Client::Outside { &OUTSIDER[..] } else { &[] };
        for host in [0, 1] {
            let to = at(host, case.backend.published_port(case.program));
            backend.call(case.program, client, to, sources).with_context(|| format!("-p works, but not {to}"))?;
        }
        Ok(true)
    }

    fn a_filter_closes_both(&self, cluster: &Cluster, phase: Phase) -> Result<()> {
        let backend = &self.backends[phase as usize];

        // After a reload of firewalld, the rule no longer closes `-p` of Docker 26.1. It must still close a published port.
        let without_docker = self.admins[0].firewall == Firewall::Firewalld && phase != Phase::Fresh;
        for (host, port) in entries(backend.kind, Program::Wildcard).into_iter().skip(without_docker.into()) {
            self.admins[host].refuse(port)?;
            from_outside(cluster, host, port).only_ipv4().is_closed(&backend.server)?;
            self.admins[host].undo_refusal()?;
        }
        Ok(())
    }

    fn enter(&self, cluster: &mut Cluster, phase: Phase) -> Result<()> {
        match phase {
            Phase::Fresh => {}
            Phase::Reloaded => self.admins.iter().try_for_each(Admin::reload)?,
            Phase::Restored => self.admins.iter().try_for_each(|admin| admin.save_and_restore(cluster))?,
            Phase::DaemonsDead => cluster.daemons().iter_mut().try_for_each(|daemon| daemon.kill9())?,
        }
        self.settles(cluster)
    }
}

/// Returns the host and the port of `-p`, and then those of the published port.
fn entries(kind: Kind, program: Program) -> [(usize, u16); 3] {
    [(0, kind.port_of_docker(program)), (0, kind.published_port(program)), (1, kind.published_port(program))]
}

/// `PONTOON_SEED` chooses other cases.
fn judge_all(firewall: Firewall, engine: EngineKind) -> Result<()> {
    let seed = std::env::var("PONTOON_SEED").map_or(Ok(1), |seed| seed.parse::<u64>())?;
    let cases = cases(seed.wrapping_add(firewall as u64));
    let options =
        Options { hosts: 2, engines: vec![engine; 2], engines_start: EnginesStart::ByHand, ..Options::default() };

    run_with(options, |cluster| {
        let site = Site::build(cluster, firewall)?;
        let mut differences = Vec::new();
        let mut compared = 0;

        for phase in PHASES {
            site.enter(cluster, phase).with_context(|| format!("{phase:?}"))?;
            for case in cases.iter().filter(|case| case.phase == phase) {
                match site.judge(cluster, *case) {
                    Ok(has_answered) => compared += usize::from(has_answered),
                    Err(error) => differences.push(format!("{case:?}: {error:#}")),
                }
            }
            for kind in KINDS {
                let shared = one_port_reaches_all(cluster, kind.published_port(Program::Wildcard));
                differences.extend(shared.err().map(|error| format!("{phase:?}, {kind:?}: {error:#}")));
            }
            site.a_filter_closes_both(cluster, phase).with_context(|| format!("{phase:?}"))?;
        }

        println!("seed {seed}: -p has answered in {compared} of {} cases", cases.len());
        ensure!(differences.is_empty(), "seed {seed}: {differences:#?}");
        ensure!(compared * 2 > cases.len(), "-p answers too rarely to be a judge");
        Ok(())
    })
}

macro_rules! judges {
    ($($firewall:ident: $newest:ident, $older:ident;)*) => {$(
        #[test]
        fn $newest() -> Result<()> {
            judge_all(Firewall::$firewall, EngineKind::NEWEST)
        }

        #[test]
        fn $older() -> Result<()> {
            judge_all(Firewall::$firewall, EngineKind::Suite("trixie"))
        }
    )*};
}

judges! {
    RejectingUfw: under_a_rejecting_ufw, under_a_rejecting_ufw_with_26_1_before_release;
    Ufw: under_ufw_before_release, under_ufw_with_26_1_before_release;
    Firewalld: under_firewalld_before_release, under_firewalld_with_26_1_before_release;
    Legacy: under_legacy_before_release, under_legacy_with_26_1_before_release;
    LastReject: under_a_last_reject_before_release, under_a_last_reject_with_26_1_before_release;
    OwnChain: under_an_own_chain_before_release, under_an_own_chain_with_26_1_before_release;
    Resolved: beside_resolved_before_release, beside_resolved_with_26_1_before_release;
}
