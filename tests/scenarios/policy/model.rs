//! Random containers and rules: real connections must agree with a model. `PONTOON_SEEDS=FIRST-LAST` selects the seeds.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Attached, Cluster, Container, Options, run_with};
use pontoon_tests::refusal::{DROPPED, fails_as};
use rand::prelude::*;
use serde_json::Value;

use super::grants::while_connecting;
use super::in_parallel;
use crate::fast_path::has_forwarded;
use crate::services::traffic::{Flow, Protocol, Server, Target};
use crate::services::{SOON, items, restart_all, shows, wait_kernels};

/// Number of containers in a layout.
const CONTAINERS: usize = 6;
/// Number of rules in a layout.
const RULES: usize = 8;
/// Number of layouts that share a cluster.
const LAYOUTS: usize = 3;
/// Ports of each container's servers. Clients take their own ports from the range of the last port.
const PORTS: [u16; 4] = [53, 5000, 5001, 40000];
/// Ports of the rules, with their ends at and beside [`PORTS`].
const RANGES: [RangeInclusive<u16>; 9] =
    [53..=53, 5000..=5000, 5001..=5001, 40000..=40000, 1..=5000, 54..=4999, 5000..=5001, 5001..=39999, 5002..=65535];
/// Number of requests on each flow. The fast path carries only the later requests.
const REQUESTS: usize = 3;
/// Timeout of a forbidden connection.
const SILENCE: Duration = Duration::from_millis(500);

type Terms = Vec<String>;

/// Returns whether a container has all labels of a selector, and one of the names and aliases.
fn selects(selector: &Terms, container: &Terms) -> bool {
    let (labels, names): (Vec<_>, Vec<_>) = selector.iter().partition(|term| term.starts_with("label="));
    let has = |term: &&String| container.contains(term);
    labels.iter().all(has) && (names.is_empty() || names.iter().any(has))
}

struct Rule {
    /// Empty: `any`.
    from: Terms,
    to: Terms,
    /// Empty: `all`.
    ports: Vec<(RangeInclusive<u16>, &'static str)>,
}

impl Rule {
    /// The model. `client` and `server` are all terms that match the containers.
    fn allows(&self, client: &Terms, server: &Terms, port: u16, protocol: &str) -> bool {
        selects(&self.from, client)
            && selects(&self.to, server)
            && (self.ports.is_empty() || self.ports.iter().any(|own| own.0.contains(&port) && own.1 == protocol))
    }

    fn random(rng: &mut StdRng, containers: &[Terms]) -> Self {
        let count = |rng: &mut StdRng| [0, 1, 1, 1, 1, 2, 2, 2][rng.random_range(0..8)];
        let [from, to] = [(); 2].map(|()| {
            let mut terms = containers[rng.random_range(0..CONTAINERS)].clone();
            terms.shuffle(rng);
            terms.truncate(count(rng));
            terms
        });
        let ports = (0..count(rng))
            .map(|_| (RANGES[rng.random_range(0..RANGES.len())].clone(), if rng.random() { "tcp" } else { "udp" }));
        Self { from, to, ports: ports.collect() }
    }

    /// Returns the clients, the servers and the ports, as a user writes them.
    fn words(&self) -> [String; 3] {
        let ports = self.ports.iter().map(|(range, protocol)| match range.clone().into_inner() {
            (first, last) if first == last => format!("{first}/{protocol}"),
            (first, last) => format!("{first}-{last}/{protocol}"),
        });
        [(&self.from, "any"), (&self.to, "any"), (&ports.collect(), "all")]
            .map(|(list, word)| if list.is_empty() { word.to_owned() } else { list.join(",") })
    }
}

/// Returns options of `pontoon attach`, and the terms that match the container. The first term is the name.
fn random_container(rng: &mut StdRng, name: &str) -> (String, Terms) {
    let (alias, tier) = (rng.random_range(0..3), rng.random_range(0..3));
    let mut options = format!("--alias a{alias} --label tier=t{tier}");
    let mut terms = vec![format!("name={name}"), format!("alias=a{alias}"), format!("label=tier=t{tier}")];
    if rng.random() {
        options += &format!(" --label owner={name}");
        terms.push("label=owner".to_owned());
    }
    (options, terms)
}

struct Peer {
    container: Container,
    attached: Attached,
    terms: Terms,
    servers: Vec<Server>,
}

/// An enforced network with its containers.
struct Layout {
    seed: u64,
    rules: Vec<Rule>,
    peers: Vec<Peer>,
}

impl Layout {
    /// Creates rules and containers in turns, so that each can be the older.
    fn create(cluster: &Cluster, seed: u64) -> Result<Self> {
        let (mut rng, network) = (StdRng::seed_from_u64(seed), format!("n{seed}"));
        let names: Vec<String> = (0..CONTAINERS).map(|number| format!("s{seed}c{number}")).collect();
        let (mut options, terms): (Vec<_>, Vec<_>) = names.iter().map(|name| random_container(&mut rng, name)).unzip();
        let mut rules: Vec<Rule> = (0..RULES).map(|_| Rule::random(&mut rng, &terms)).collect();
        for (number, rule) in rules[CONTAINERS..].iter_mut().enumerate() {
            rule.to = terms[number][..1].to_vec();
            let [from, _, ports] = rule.words();
            options[number] += &format!(" --label pontoon.allow={from}:{ports}");
        }
        println!("seed {seed}: {options:#?} {:#?}", rules.iter().map(|rule| rule.words().join(" ")).collect::<Terms>());

        cluster.cli(0).run(&format!("network create {network} --ipv6 --internal --label pontoon.policy=enforce"))?;
        let mut peers = Vec::new();
        for (number, terms) in terms.into_iter().enumerate() {
            let container = cluster.container(number % 2, &names[number])?;
            let attached = cluster.attach(&container, &network, &options[number])?;
            let servers = PORTS.iter().map(|&port| Server::start(&container.netns, &container.name, port));
            peers.push(Peer { servers: servers.collect::<Result<_>>()?, container, attached, terms });
            let [from, to, ports] = rules[number].words();
            let (from, to) = (from.replace(',', " --from "), to.replace(',', " --to "));
            cluster.cli(0).run(&format!("policy allow {network} --from {from} --to {to} --port {ports}"))?;
        }
        Ok(Self { seed, rules, peers })
    }

    /// Connects all other containers to one port of a server. Also counts the datagrams, which could pass one way.
    fn check_port(&self, server: &Peer, index: usize) -> Result<()> {
        let mut probes = Vec::new();
        for client in self.peers.iter().filter(|client| client.terms != server.terms) {
            for (protocol, word) in [(Protocol::Tcp, "tcp"), (Protocol::Udp, "udp")] {
                let allowed =
                    self.rules.iter().any(|rule| rule.allows(&client.terms, &server.terms, PORTS[index], word));
                let targets = server.attached.addresses.iter().map(|&address| SocketAddr::new(address, PORTS[index]));
                probes.extend(targets.map(|to| (&client.container, protocol, to, allowed)));
            }
        }
        let (name, before) = (&server.container.name, server.servers[index].datagrams());
        in_parallel(&probes, |&(client, protocol, to, allowed)| {
            let result = client.netns.enter(|| if allowed { passes(protocol, to) } else { times_out(protocol, to) });
            result.with_context(|| format!("{protocol:?} from {} to {name} at {to}", client.name))
        })?;
        let expected = probes.iter().filter(|probe| matches!(probe, (_, Protocol::Udp, _, true))).count() * REQUESTS;
        let arrived = server.servers[index].datagrams() - before;
        ensure!(arrived == expected, "{name}:{} got {arrived} datagrams instead of {expected}", PORTS[index]);
        Ok(())
    }

    /// Returns the TCP connections that the model allows.
    fn allowed(&self) -> Vec<Target> {
        let mut targets = Vec::new();
        for client in &self.peers {
            for server in self.peers.iter().filter(|server| server.terms != client.terms) {
                let has_rule =
                    |port| self.rules.iter().any(|rule| rule.allows(&client.terms, &server.terms, port, "tcp"));
                let ports = PORTS.into_iter().filter(|port| has_rule(*port));
                targets
                    .extend(ports.map(|port| Target::new(&client.container.netns, &server.attached.addresses, port)));
            }
        }
        targets
    }

    fn check(&self) -> Result<()> {
        let ports: Vec<_> =
            self.peers.iter().flat_map(|peer| (0..PORTS.len()).map(move |index| (peer, index))).collect();
        let result = in_parallel(&ports, |&(server, index)| self.check_port(server, index));
        result.with_context(|| format!("PONTOON_SEEDS={0}-{0}", self.seed))
    }
}

fn passes(protocol: Protocol, to: SocketAddr) -> Result<()> {
    let flow = Flow::open(protocol, to, SOON / 3).context("an allowed connection fails")?;
    (0..REQUESTS).try_for_each(|_| flow.ask().map(drop)).context("an allowed request fails")
}

fn times_out(protocol: Protocol, to: SocketAddr) -> Result<()> {
    match Flow::open(protocol, to, SILENCE) {
        Ok(flow @ Flow::Udp(_)) => {
            (1..REQUESTS).try_for_each(|_| flow.send("forbidden"))?;
            fails_as(flow.ask(), DROPPED)?;
        }
        result => {
            ensure!(matches!(&result, Err(error) if error.kind() == ErrorKind::TimedOut), "forbidden: {result:?}")
        }
    }
    Ok(())
}

/// Sets the fast path, and waits until all networks of both hosts follow.
fn switch(cluster: &Cluster, fast: bool) -> Result<()> {
    cluster.cli(0).run(&format!("cluster set fast-path={}", if fast { "on" } else { "off" }))?;
    wait_kernels(cluster)?;
    let follows = |status: &Value| items(&status["data_plane"]["data_paths"]).all(|path| path["fast"] == fast);
    (0..2).try_for_each(|host| shows(cluster, host, "status", follows))
}

fn compare(cluster: &mut Cluster, seeds: &[u64]) -> Result<()> {
    cluster.form()?;
    let layouts = seeds.iter().map(|&seed| Layout::create(cluster, seed)).collect::<Result<Vec<_>>>()?;
    let check = |stage: &'static str| layouts.iter().try_for_each(Layout::check).context(stage);
    for layout in &layouts {
        while_connecting(&layout.allowed(), || layout.check()).context("with the fast path")?;
    }
    (0..2).try_for_each(|host| has_forwarded(cluster, host, 50))?;
    switch(cluster, false)?;
    check("without the fast path")?;
    switch(cluster, true)?;
    restart_all(cluster, || check("with dead daemons"))
}

#[test]
fn connections_agree_with_the_model_on_each_path_and_without_daemons() -> Result<()> {
    let seeds: Vec<u64> = crate::seeds(1..=3)?.collect();
    seeds
        .chunks(LAYOUTS)
        .try_for_each(|seeds| run_with(Options { hosts: 2, ..Options::default() }, |cluster| compare(cluster, seeds)))
}
