//! Our nftables table and our rules in Docker's chain, managed with `nft -j`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};

use ipnet::IpNet;
use pontoon_rules::desired::Names;
use pontoon_rules::doctor::{Chain, HostFirewall};
use pontoon_rules::object::Firewall;
use pontoon_store::model::object::Family;
use serde_json::{Value, json};
use tracing::info;

use super::error::KernelError;
use super::render::{meta, render};

/// Runs nft with `input` on its standard input. Returns `None` if the requested object does not exist.
pub(super) fn nft(operation: &str, arguments: &[&str], input: Option<&str>) -> Result<Option<Value>, KernelError> {
    let mut command = Command::new("nft");
    command.args(arguments).env("LC_ALL", "C").stdout(Stdio::piped()).stderr(Stdio::piped());
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    let mut child = command.spawn().map_err(KernelError::NoNft)?;
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        // If nft exits before reading all input, standard error has the reason.
        match stdin.write_all(input.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(KernelError::NoNft(error)),
            _ => {}
        }
    }
    let output = child.wait_with_output().map_err(KernelError::NoNft)?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        return Ok(Some(serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)));
    }
    if stderr.contains("No such file or directory") {
        return Ok(None);
    }
    let stderr = stderr.lines().take(3).collect::<Vec<_>>().join(" ");
    // nft 1.0.6 crashes without a message on some sets that a newer nft has written.
    let stderr = if stderr.is_empty() { format!("nft has ended with {}", output.status) } else { stderr };
    Err(KernelError::Nft { operation: operation.to_owned(), stderr })
}

fn run(operation: &str, commands: Vec<Value>) -> Result<(), KernelError> {
    match nft(operation, &["-j", "-f", "-"], Some(&json!({ "nftables": commands }).to_string()))? {
        Some(_) => Ok(()),
        None => Err(KernelError::Nft {
            operation: operation.to_owned(),
            stderr: "No such file or directory: an object in the rules does not exist, or this kernel lacks a module"
                .to_owned(),
        }),
    }
}

/// Normalizes output or input of nft for comparison: removes handles and sorts sets.
pub(super) fn normal(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            // Packets fill a set with a timeout, and the versions of nft list different flags for such a set. An element
            // that root adds to such a set is therefore no drift.
            let ignored: &[&str] = if map.contains_key("timeout") { &["handle", "elem", "flags"] } else { &["handle"] };
            let entries = map.iter().filter(|(key, _)| !ignored.contains(&key.as_str()));
            let entries = entries.map(|(key, value)| {
                let mut value = normal(value);
                if let (true, Value::Array(items)) = (matches!(key.as_str(), "elem" | "set" | "right"), &mut value) {
                    items.sort_by_key(Value::to_string);
                }
                (key.clone(), value)
            });
            Value::Object(entries.collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(normal).collect()),
        other => other.clone(),
    }
}

/// Normalizes the objects of a table: sorts all objects except rules, and keeps the order of the rules in each chain.
fn normal_table(objects: &[Value]) -> Vec<Value> {
    let mut objects: Vec<Value> = objects.iter().filter(|o| o.get("metainfo").is_none()).map(normal).collect();
    objects.sort_by_key(|object| match object.get("rule") {
        Some(rule) => (1, rule["chain"].to_string()),
        None => (0, object.to_string()),
    });
    objects
}

/// Our nftables table, with the form in which this host's nft lists the table.
pub(super) struct Table {
    name: String,
    /// Last written table, and the output of nft after the write. Some versions of nft list a rule in another form than
    /// written.
    written: Option<(Firewall, Vec<Value>)>,
    /// Last table that nft listed in exactly the written form.
    plain: Option<Firewall>,
}

impl Table {
    pub(super) fn new(name: String) -> Self {
        Self { name, written: None, plain: None }
    }

    /// Returns the normalized objects of the table, or `None` if the table does not exist: `nft -j -s list table inet
    /// NAME`.
    pub(super) fn list(&self) -> Result<Option<Vec<Value>>, KernelError> {
        let arguments = ["-j", "-s", "list", "table", "inet", &self.name];
        let Some(answer) = nft("list our table", &arguments, None)? else { return Ok(None) };
        Ok(answer["nftables"].as_array().map(|objects| normal_table(objects)))
    }

    /// Compares the listed table with `wanted`. Returns `wanted` if they are equal, else a summary of the differing
    /// table.
    pub(super) fn compare(&mut self, listed: &[Value], wanted: Option<&Firewall>) -> Firewall {
        if let Some(wanted) = wanted {
            let written = self.written.as_ref().filter(|(written, _)| written == wanted);
            let same = normal_table(&render(&self.name, wanted)) == listed;
            if same || written.is_some_and(|(_, shown)| shown == listed) {
                return wanted.clone();
            }
            if written.is_some() {
                // The format of nft may have changed. The next write lists the table again.
                self.plain = None;
            }
        }
        let rules = listed.iter().filter(|o| o.get("rule").is_some()).count();
        let elements = |set: &str| elements(listed, set).len();
        let text = format!(
            "{rules} rules, {} members, {} opened interfaces",
            elements("members4") + elements("members6"),
            elements("opened4") + elements("opened6")
        );
        Firewall {
            vxlan_port: 0,
            vnis: BTreeSet::new(),
            cluster_vnis: BTreeSet::new(),
            encrypted_vnis: BTreeSet::new(),
            members: BTreeSet::new(),
            inside: BTreeSet::new(),
            peer_port: 0,
            peers: BTreeSet::new(),
            gateway: String::new(),
            egress: BTreeSet::<IpNet>::new(),
            opened: BTreeSet::new(),
            altered: Some(text),
        }
    }

    /// Replaces the table in one transaction (`nft -j -f -`), and returns the table as nft lists it. Does not run nft
    /// again if nft listed the previous table exactly as written and only the networks differ.
    pub(super) fn write(&mut self, firewall: &Firewall) -> Result<Option<Vec<Value>>, KernelError> {
        let table = json!({ "table": { "family": "inet", "name": self.name } });
        let rendered = render(&self.name, firewall);
        let as_written = normal_table(&rendered);
        let mut commands = vec![json!({ "add": table }), json!({ "delete": table })];
        commands.extend(rendered.into_iter().map(|object| json!({ "add": object })));
        let before = self.written.take();
        run("write our table", commands)?;
        let is_alike = |plain: &Firewall| {
            // The JSON for a single VNI differs from the JSON for several.
            let words = |firewall: &Firewall| firewall.vnis.len().min(2);
            plain.differs_in_networks_only(firewall) && words(plain) == words(firewall)
        };
        if self.plain.as_ref().is_some_and(is_alike) {
            self.written = Some((firewall.clone(), as_written.clone()));
            return Ok(Some(as_written));
        }
        let Some(listed) = self.list()? else { return Ok(None) };
        self.plain = (listed == as_written).then(|| firewall.clone());
        if before.is_none() && self.plain.is_none() {
            info!(table = self.name, "nft shows our table in another form than written: using the shown form");
        }
        self.written = Some((firewall.clone(), listed.clone()));
        Ok(Some(listed))
    }

    /// Discards the output of nft after the last write. Another program may have changed the table between the write
    /// and the listing.
    pub(super) fn forget(&mut self) {
        self.written = None;
    }

    /// `nft delete table inet NAME`
    pub(super) fn remove(&mut self) -> Result<(), KernelError> {
        self.written = None;
        let table = json!({ "table": { "family": "inet", "name": self.name } });
        run("delete our table", vec![json!({ "add": table }), json!({ "delete": table })])
    }
}

/// Counters of the dropped plain packets of encrypted networks.
#[derive(Debug, Default)]
pub struct ClearPackets {
    /// Handle of the table. Each write creates a table with a new handle, and with counters at 0.
    pub table: u64,
    /// Number of packets, by the data address of the other node. `None`: strangers.
    pub counts: BTreeMap<Option<IpAddr>, u64>,
}

/// Reads the counters of our table: `nft -j list table inet NAME`.
///
/// # Errors
/// When nft fails.
pub fn clear_packets(names: &Names) -> Result<ClearPackets, KernelError> {
    let answer = nft("list our counters", &["-j", "list", "table", "inet", &names.table()], None)?.unwrap_or_default();
    let mut clear = ClearPackets::default();
    for object in answer["nftables"].as_array().into_iter().flatten() {
        clear.table = object["table"]["handle"].as_u64().unwrap_or(clear.table);
        let parts = &object["rule"]["expr"];
        if let Some(packets) =
            parts.as_array().into_iter().flatten().find_map(|part| part["counter"]["packets"].as_u64())
        {
            let member = parts[0]["match"]["right"].as_str().and_then(|address| address.parse().ok());
            *clear.counts.entry(member).or_default() += packets;
        }
    }
    Ok(clear)
}

/// Returns the interfaces on which we enabled forwarding, as recorded in the table.
pub(super) fn opened(listed: &[Value]) -> BTreeSet<(Family, String)> {
    let of = |family, set| elements(listed, set).into_iter().map(move |name| (family, name));
    of(Family::V4, "opened4").chain(of(Family::V6, "opened6")).collect()
}

fn elements(listed: &[Value], set: &str) -> Vec<String> {
    let found = listed.iter().filter_map(|o| o.get("set")).find(|s| s["name"] == set);
    let elements = found.and_then(|s| s["elem"].as_array()).into_iter().flatten();
    elements.filter_map(|e| e.as_str().map(str::to_owned)).collect()
}

/// Our rules in Docker's chains for user rules, by the family of the chain: `ip` or `ip6`.
pub(super) type DockerRules = BTreeMap<&'static str, Vec<Value>>;

/// Returns our rules in Docker's chains. A missing chain has no entry. Most hosts have no rule of ours for IPv4, and then
/// the chain for IPv6 is not listed: each listing starts a process.
pub(super) fn docker_rules(mark: &str) -> Result<DockerRules, KernelError> {
    let mut chains = DockerRules::from_iter(docker_chain("ip", mark)?);
    if chains.values().any(|rules| !rules.is_empty()) {
        chains.extend(docker_chain("ip6", mark)?);
    }
    Ok(chains)
}

fn docker_chain(family: &'static str, mark: &str) -> Result<Option<(&'static str, Vec<Value>)>, KernelError> {
    let arguments = ["-j", "list", "chain", family, "filter", "DOCKER-USER"];
    let Some(answer) = nft("list Docker's chain", &arguments, None)? else { return Ok(None) };
    let objects = answer["nftables"].as_array().into_iter().flatten();
    let rules = objects.filter_map(|o| o.get("rule")).filter(|r| r["comment"] == mark);
    Ok(Some((family, rules.cloned().collect())))
}

fn wanted_docker_rules(gateway: &str) -> [Vec<Value>; 2] {
    ["iifname", "oifname"].map(|key| vec![meta(key, "==", gateway), json!({ "accept": null })])
}

/// Returns the normalized expressions of the rules.
pub(super) fn expressions(rules: &[Value]) -> Vec<Value> {
    rules.iter().map(|rule| normal(&rule["expr"])).collect()
}

/// Returns whether the chain has exactly our rules, either as we write them or as nft listed them after our last write.
pub(super) fn docker_rules_complete(rules: &[Value], gateway: &str, shown: Option<&[Value]>) -> bool {
    if shown.is_some_and(|shown| expressions(rules) == shown) {
        return true;
    }
    let wanted = wanted_docker_rules(gateway);
    let is = |rule: &Value, wanted: &[Value]| normal(&rule["expr"]) == Value::Array(wanted.to_vec());
    rules.len() == wanted.len() && wanted.iter().all(|w| rules.iter().any(|r| is(r, w)))
}

/// Replaces our rules at the beginning of Docker's chains: `nft insert rule ip filter DOCKER-USER iifname GW accept
/// comment MARK`, and likewise with `oifname`. An accept here ends only Docker's chain. Our own table still filters
/// packets to the gateway bridge.
pub(super) fn write_docker_rules(mark: &str, gateway: Option<&str>) -> Result<(), KernelError> {
    let mut commands = Vec::new();
    for (family, old) in docker_chain("ip", mark)?.into_iter().chain(docker_chain("ip6", mark)?) {
        let at = |extra: Value| {
            let mut rule = json!({ "family": family, "table": "filter", "chain": "DOCKER-USER" });
            if let (Some(rule), Value::Object(extra)) = (rule.as_object_mut(), extra) {
                rule.extend(extra);
            }
            json!({ "rule": rule })
        };
        commands.extend(old.iter().map(|rule| json!({ "delete": at(json!({ "handle": rule["handle"] })) })));
        for expressions in gateway.map(wanted_docker_rules).into_iter().flatten() {
            commands.push(json!({ "insert": at(json!({ "expr": expressions, "comment": mark })) }));
        }
    }
    if commands.is_empty() { Ok(()) } else { run("write our rules in DOCKER-USER", commands) }
}

/// Returns foreign chains for forwarded packets with the policy `drop`, and whether Docker has chains of its own.
/// Each chain lists the gateway bridges that its table's rules name. Runs `nft -j list chains`, and `nft -j list table
/// …` for each chain.
pub(super) fn chains(own: &str, gateways: &[&str]) -> Result<(Vec<Chain>, bool), KernelError> {
    let Some(answer) = nft("list chains", &["-j", "list", "chains"], None)? else { return Ok((Vec::new(), false)) };
    let objects = answer["nftables"].as_array().into_iter().flatten();
    let (mut found, mut docker) = (Vec::new(), false);
    for chain in objects.filter_map(|object| object.get("chain")) {
        let [family, table, name] = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        // Chains of Docker with iptables, and with the nftables backend of Docker 29.
        docker |= family == "ip" && matches!((table, name), ("nat", "DOCKER") | ("docker-bridges", _));
        let closed = chain["hook"] == "forward" && chain["policy"] == "drop" && ["ip", "ip6", "inet"].contains(&family);
        if !closed || table == own {
            continue;
        }
        // Skip a table that was deleted meanwhile, or that nft cannot list because of iptables rules without an nft
        // equivalent.
        let Ok(Some(rules)) = nft("list a table", &["-j", "list", "table", family, table], None) else { continue };
        let rules = rules.to_string();
        let named = gateways.iter().filter(|gateway| rules.contains(&format!("\"{gateway}\"")));
        found.push(Chain {
            name: format!("{family} {table} {name}"),
            gateways: named.map(|gateway| (*gateway).to_owned()).collect(),
        });
    }
    Ok((found, docker))
}

/// Returns the tool that manages the host's filter for incoming packets: `nft -j list chains`.
pub(crate) fn host_firewall() -> HostFirewall {
    let answer = nft("list chains", &["-j", "list", "chains"], None).ok().flatten().unwrap_or_default();
    let chains = answer["nftables"].as_array().into_iter().flatten().filter_map(|object| object.get("chain"));
    let described = chains.map(|chain| {
        let [family, table, name] = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        let is_input = chain["hook"] == "input" && chain["type"] == "filter" && ["ip", "ip6", "inet"].contains(&family);
        (format!("{family} {table} {name}"), is_input)
    });
    HostFirewall::of(&described.collect::<Vec<_>>())
}
