//! Random rules and calls: the clients, the far side's record and `why` must agree with the [model](super::model).
//! `PONTOON_SEED` chooses the first seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::{self, Arrival, PORTS, Transport};
use pontoon_tests::lab::{Cluster, EngineKind, FarSide, OUTSIDE, Programs};
use pontoon_tests::{time_limit, wait_for};
use rand::prelude::*;
use serde_json::Value;

use super::model::{Call, Client, HOST_NAME, Model, Rule, pick, word};
use super::site::{CALLERS, Site, callers_volume, first_seed};
use super::{ANSWER_TIMEOUT, ENFORCE, SOON, create_network, start};
use crate::services::items;

/// Number of restricted containers.
const CLIENTS: usize = 3;
/// Container on the open network.
const CONTROL: &str = "control";
/// Rules of a label that must open nothing, and cancel no other rule.
const MALFORMED: [&str; 4] = ["internet:65536", "*:all", "198.51.100.10/24:all", "pay.example.com:443,http"];
/// Number of random calls from which the judge chooses after each change.
const CANDIDATES: usize = 300;

struct Judge<'a> {
    cluster: &'a mut Cluster,
    host: usize,
    far: FarSide,
    rng: StdRng,
    model: Model,
    /// Id of each container's first process.
    processes: BTreeMap<String, String>,
    /// Client's port and server of the earlier TCP connections, whose last packets may arrive late.
    connections: BTreeSet<(u16, SocketAddr)>,
    /// Number of queries that the judge has read.
    read_queries: usize,
    /// Numbers of the refused and of the answered calls.
    totals: [usize; 2],
}

impl<'a> Judge<'a> {
    fn new(cluster: &'a mut Cluster, host: usize) -> Result<Self> {
        let addresses = [false, true].map(|v6| cluster.hosts()[host].address_of(v6));
        let record = format!("--host-record={HOST_NAME},{},{}", addresses[0], addresses[1]);
        let far = FarSide::start_with(cluster, &[&record])?;

        let netns = &cluster.hosts()[host].netns;
        far_side::serve(netns, &PORTS)?;
        // By default, a host reports only one refused datagram or ping in a second.
        netns.run("sysctl", &["-qw", "net.ipv4.icmp_ratemask=0", "net.ipv6.icmp.ratelimit=0"])?;

        create_network(cluster, "open", "--ipv6")?;
        create_network(cluster, "shop", &format!("--ipv6 {ENFORCE}"))?;

        let clients = vec![Client::default(); CLIENTS];
        let mut judge = Self {
            cluster,
            host,
            far,
            rng: StdRng::seed_from_u64(0),
            model: Model { host: addresses, is_audit: false, clients, commands: BTreeMap::new() },
            processes: BTreeMap::new(),
            connections: BTreeSet::new(),
            read_queries: 0,
            totals: [0; 2],
        };
        judge.replace(CONTROL, "--net open", "")?;
        Ok(judge)
    }

    /// Begins with new containers and without commands, and then judges calls after each change.
    fn run(&mut self, seed: u64, changes: usize) -> Result<()> {
        println!("seed {seed}");
        self.rng = StdRng::seed_from_u64(seed);
        while let Some((id, _)) = self.model.commands.pop_first() {
            self.pontoon(&format!("policy rm shop {id}"))?;
        }
        self.set_audit(false)?;
        (0..CLIENTS).try_for_each(|client| self.replace_client(client))?;

        for _ in 0..changes {
            let before = self.model.clone();
            self.change()?;
            for call in self.choose_calls(&before) {
                self.judge(call).with_context(|| format!("seed {seed}: {call:?} in {:?}", self.model))?;
            }
        }

        let [refused, answered] = std::mem::take(&mut self.totals);
        println!("seed {seed}: {answered} calls were answered, and {refused} were refused");
        ensure!(refused > 0 && answered > 0, "seed {seed} proves nothing");
        Ok(())
    }

    fn pontoon(&self, line: &str) -> Result<Value> {
        println!("pontoon {line}");
        self.cluster.cli(0).run(line)
    }

    fn change(&mut self) -> Result<()> {
        let client = self.rng.random_range(0..CLIENTS);
        let ids: Vec<u64> = self.model.commands.keys().copied().collect();

        match self.rng.random_range(0..16) {
            _ if self.model.is_audit => self.set_audit(false),
            0 => self.set_audit(true),
            1 => self.restart_daemon(),
            2 | 3 => self.replace_client(client),
            4..=8 if !ids.is_empty() => {
                let id = pick(&mut self.rng, &ids);
                self.model.commands.remove(&id);
                self.pontoon(&format!("policy rm shop {id}")).map(drop)
            }
            _ => self.add_rule(client),
        }
    }

    fn set_audit(&mut self, is_audit: bool) -> Result<()> {
        if self.model.is_audit != is_audit {
            self.model.is_audit = is_audit;
            self.pontoon(&format!("policy mode shop {} --egress", if is_audit { "audit" } else { "enforce" }))?;
        }
        Ok(())
    }

    fn restart_daemon(&mut self) -> Result<()> {
        println!("restart of pontoond");
        self.cluster.daemon(self.host).term()?;
        self.cluster.daemon(self.host).up()?;
        self.cluster.wait_all_ready()
    }

    fn add_rule(&mut self, client: usize) -> Result<()> {
        let from = pick(&mut self.rng, &self.model.clients[client].selectors);
        let rule = Rule::random(&mut self.rng);
        let ports = rule.ports.join(" --port ");

        let answer = self.pontoon(&format!("policy allow shop --from {from} --out {} --port {ports}", rule.target))?;
        let id = answer["policy"]["egress_rules"][0]["rule"]["id"].as_u64().with_context(|| answer.to_string())?;
        self.model.commands.insert(id, (from, rule));
        Ok(())
    }

    fn replace_client(&mut self, client: usize) -> Result<()> {
        let rng = &mut self.rng;
        let tier = pick(rng, &["front", "back"]);
        let label: Vec<Rule> = (0..rng.random_range(0..=4)).map(|_| Rule::random(rng)).collect();
        let mut rules: Vec<_> = label.iter().map(|rule| format!("{}:{}", rule.target, rule.ports.join(","))).collect();
        if rng.random_bool(0.25) {
            rules.insert(0, pick(rng, &MALFORMED).to_owned());
        }

        let selectors = vec!["any".to_owned(), format!("name=c{client}"), format!("label=tier={tier}")];
        self.model.clients[client] = Client { selectors, label, received: BTreeSet::new() };
        self.replace(&format!("c{client}"), &format!("--net shop --label tier={tier}"), &rules.join("; "))
    }

    /// Starts a container in the place of its namesake.
    fn replace(&mut self, name: &str, options: &str, rules: &str) -> Result<()> {
        println!("run {name} {options} {rules:?}");
        let engine = self.cluster.client(self.host);
        if self.processes.contains_key(name) {
            engine.docker(&format!("rm --force {name}"))?;
        }

        let netns = start(engine, name, &format!("{options} {}", callers_volume(self.cluster)), rules)?;
        let inspected = engine.get(&format!("/containers/{name}/json"))?;
        self.processes.insert(name.to_owned(), inspected["State"]["Pid"].to_string());

        // Under Docker, the interface for IPv6 appears a moment after the start.
        wait_for("a route for IPv6", SOON, || netns.ip(&format!("route get {}", far_side::public(1, true))))
    }

    /// Returns calls whose result the last change has turned, working calls with their variants, and a forbidden call.
    fn choose_calls(&mut self, before: &Model) -> Vec<Call> {
        let model = &self.model;
        let all: Vec<Call> = (0..CANDIDATES).map(|_| model.random_call(&mut self.rng)).collect();
        let candidates = all.iter().copied();

        let turned = candidates.clone().filter(|call| model.works(*call) != before.works(*call));
        let mut calls: Vec<Call> = turned.take(2).collect();
        for call in candidates.clone().rev().filter(|call| model.works(*call)).take(2) {
            calls.extend([call, model.similar_call(&mut self.rng, call)]);
        }
        calls.extend(candidates.rev().find(|call| !model.works(*call)));
        calls
    }

    fn judge(&mut self, call: Call) -> Result<()> {
        // The target of an alias resolves only for a while after the alias.
        let alias = self.model.stands_for(call.client, call.name).filter(|_| call.resolves);
        if let Some(name) = alias {
            self.judge(Call { name, ..call })?;
        }

        let works = self.model.works(call);
        let has_address = self.model.destination(call).is_some();
        let callers = CALLERS.into_iter().filter(|caller| can_make(caller, call));
        let caller = callers.choose(&mut self.rng).context("no caller")?;

        let outcome = self.call(&format!("c{}", call.client), caller, call)?;
        let has_arrived = self.check_record(call)?;
        let is_right = match outcome.as_str() {
            "answered" => works && has_arrived,
            "refused" => !works && has_address,
            "unknown" => !has_address,
            _ => false,
        };
        ensure!(is_right, "{caller} reports {outcome:?}, and the model says works={works}");

        if call.resolves && has_address {
            self.model.clients[call.client].received.insert(alias.unwrap_or(call.name));
        }
        self.totals[usize::from(works)] += 1;

        self.ask_why(call)?;
        self.check_record(call).context("during `why`")?;

        if !works && self.model.address(call.name, call.v6).is_some() {
            let outcome = self.call(CONTROL, caller, call)?;
            let has_arrived = is_recorded(call, &self.new_packets()?);
            let was_asked = self.new_queries()?.iter().any(|name| name == call.name);
            ensure!(outcome == "answered", "the control reports {outcome:?}");
            ensure!(has_arrived && was_asked == call.resolves, "the record lacks the control's call");
        }
        Ok(())
    }

    /// Returns the name or the address that a call is for.
    fn server(&self, call: Call) -> String {
        let address = self.model.address(call.name, call.v6).filter(|_| !call.resolves);
        address.map_or_else(|| call.name.to_owned(), |address| address.to_string())
    }

    /// Makes a call, and returns its outcome. `nsenter` takes far less processor time than `docker exec`.
    fn call(&self, container: &str, caller: &str, call: Call) -> Result<String> {
        let protocol = word(call.transport) + if call.v6 { "6" } else { "4" };
        let timeout = time_limit(ANSWER_TIMEOUT).as_millis();
        let line = format!("/callers/{caller} {timeout} call {protocol} {} {}", self.server(call), call.port);

        let mut command = self.cluster.client(self.host).namespaces().command("nsenter");
        command.args(["--target", &self.processes[container], "--mount", "--net", "--uts"]).args(line.split(' '));
        let output = command.output()?;
        ensure!(output.status.success(), "{line}: {output:?}");

        let text = String::from_utf8(output.stdout)?;
        print!("  {container}: {line}: {text}");
        let addresses = self.model.answer(call.name, call.v6);
        let outcome = addresses.iter().find_map(|address| text.strip_prefix(&format!("{address} ")));
        Ok(outcome.unwrap_or(&text).trim().to_owned())
    }

    fn ask_why(&self, call: Call) -> Result<()> {
        // A question with a name cannot choose the family.
        let works = self.model.works(call);
        let call = Call { resolves: call.resolves && works == self.model.works(Call { v6: !call.v6, ..call }), ..call };
        let server = match self.server(call) {
            server if call.transport == Transport::Icmp => server,
            server if server.contains(':') => format!("[{server}]:{}/{}", call.port, word(call.transport)),
            server => format!("{server}:{}/{}", call.port, word(call.transport)),
        };

        let line = format!("why c{} {server}", call.client);
        let output = self.cluster.cli(0).command(&line)?.output()?;
        let answer: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{line}: {output:?}"))?;

        let blames_rules = items(&answer["steps"]).any(|step| step["kind"] == "egress" && step["level"] == "failure");
        let is_missing = self.model.address(call.name, call.v6).is_none() && self.model.may_ask(call.client, call.name);
        ensure!(answer["works"] == works && blames_rules != (works || is_missing), "`{line}` disagrees: {answer}");
        Ok(())
    }

    /// Checks that the container of a call may send all new packets and queries. Returns whether the call is among them.
    fn check_record(&mut self, call: Call) -> Result<bool> {
        for name in self.new_queries()? {
            ensure!(self.model.may_ask(call.client, &name), "a forbidden query has arrived: {name}");
        }

        let packets = self.new_packets()?;
        for packet in &packets {
            let is_allowed = self.model.may_send(call, packet.to.ip(), packet.transport, packet.to.port());
            ensure!(is_allowed, "a forbidden packet has arrived: {packet:?}");
        }
        Ok(is_recorded(call, &packets))
    }

    fn new_queries(&mut self) -> Result<Vec<String>> {
        let queries = self.far.queries()?.split_off(self.read_queries);
        self.read_queries += queries.len();
        Ok(queries)
    }

    /// Returns the new packets, without those for the name server and the ends of earlier connections.
    fn new_packets(&mut self) -> Result<Vec<Arrival>> {
        let mut packets = self.far.take_arrivals()?;
        packets.retain(|packet| {
            let is_first = packet.transport != Transport::Tcp || self.connections.insert((packet.from_port, packet.to));
            packet.to != (OUTSIDE, 53).into() && (is_first || !packet.text.is_empty())
        });
        Ok(packets)
    }

    /// Enables ufw with open ports for the cluster and the host's servers, and types the cures of `pontoon doctor`.
    fn enable_ufw(&self) -> Result<()> {
        let programs = Programs::new(self.cluster, &self.cluster.hosts()[0])?;
        let run = |script: &str| programs.run_in(&self.cluster.hosts()[self.host].netns, script).map(drop);
        let ports = PORTS.map(|port| port.to_string()).join(",");
        run(&format!("ufw allow {ports},7300/tcp; ufw allow {ports},4789/udp; ufw --force enable"))?;

        let output = self.cluster.cli(self.host).command("doctor")?.output()?;
        let answer: Value = serde_json::from_slice(&output.stdout)?;
        let cures = items(&answer["findings"]).filter_map(|finding| finding["cure"].as_str());
        for (_, command) in cures.filter_map(|cure| cure.split_once("the answers to them: ")) {
            println!("{command}");
            run(command)?;
        }
        Ok(())
    }
}

fn can_make(caller: &str, call: Call) -> bool {
    match caller {
        "go" => call.transport != Transport::Icmp,
        // musl keeps only 48 addresses, and those of IPv6 come first.
        "musl" => call.name != "large.example.com" || call.v6,
        _ => true,
    }
}

/// Returns whether the far side has the message of a call. At the host, only the echo proves the arrival.
fn is_recorded(call: Call, packets: &[Arrival]) -> bool {
    call.name == HOST_NAME || packets.iter().any(|packet| packet.text.starts_with("call from "))
}

/// Runs two seeds without a firewall, and two seeds under ufw.
fn agrees_with_the_model(site: Site) -> Result<()> {
    site.run(|cluster, host| {
        let first = first_seed()?;
        let mut judge = Judge::new(cluster, host)?;
        (first..first + 2).try_for_each(|seed| judge.run(seed, 15))?;

        judge.enable_ufw()?;
        (first + 2..first + 4).try_for_each(|seed| judge.run(seed, 15)).context("under ufw")
    })
}

#[test]
fn one_short_seed() -> Result<()> {
    Site::Docker(EngineKind::NEWEST).run(|cluster, host| Judge::new(cluster, host)?.run(first_seed()?, 6))
}

#[test]
fn with_20_10_before_release() -> Result<()> {
    agrees_with_the_model(Site::Docker(EngineKind::Debian))
}

#[test]
fn with_26_1_before_release() -> Result<()> {
    agrees_with_the_model(Site::Docker(EngineKind::Suite("trixie")))
}

#[test]
fn with_the_newest_engine_before_release() -> Result<()> {
    agrees_with_the_model(Site::Docker(EngineKind::NEWEST))
}

#[test]
fn with_podman_before_release() -> Result<()> {
    agrees_with_the_model(Site::Podman)
}
