//! The program nft, which compiles rules, and which lists the rules of other programs for a diagnosis.

use std::io::{self, Write};
use std::process::{Command, Stdio};

use pontoon_rules::doctor::{Chain, Filters, HostFirewall, is_nft_identifier};
use serde_json::Value;

use crate::kernel::error::KernelError;

/// Runs nft, and parses its JSON.
fn nft(operation: &str, arguments: &[&str], input: Option<&str>) -> Result<Option<Value>, KernelError> {
    Ok(output(operation, arguments, input)?.map(|text| serde_json::from_str(&text).unwrap_or(Value::Null)))
}

/// Returns a table or a chain as text, without counters and elements. nft parses the names again, so an odd name gets
/// no listing.
fn listing(kind: &str, name: &str, options: &str) -> String {
    let arguments: Vec<&str> = [options, "list", kind].into_iter().chain(name.split(' ')).collect();
    let listed = name.split(' ').all(is_nft_identifier).then(|| output("list rules", &arguments, None));

    listed.and_then(Result::ok).flatten().unwrap_or_default()
}

/// Returns a rule as text.
pub(super) fn rule(chain: &str, handle: u64) -> Option<String> {
    let end = format!(" # handle {handle}");
    listing("chain", chain, "-as")
        .lines()
        .find_map(|line| Some(line.trim().strip_suffix(&end)?.replace("counter ", "")))
}

/// Runs nft with `input` on its standard input. Returns `None` if the requested object does not exist.
fn output(operation: &str, arguments: &[&str], input: Option<&str>) -> Result<Option<String>, KernelError> {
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
        return Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
    }
    if stderr.contains("No such file or directory") {
        return Ok(None);
    }
    let stderr = stderr.lines().take(3).collect::<Vec<_>>().join(" ");
    // nft 1.0.6 crashes without a message on some sets that a newer nft has written.
    let stderr = if stderr.is_empty() { format!("nft has ended with {}", output.status) } else { stderr };
    Err(KernelError::Nft { operation: operation.to_owned(), stderr })
}

/// Runs a script in the calling thread's namespace, as one transaction.
pub(super) fn run(operation: &str, script: &str) -> Result<(), KernelError> {
    nft(operation, &["-f", "-"], Some(script))?.map(drop).ok_or_else(|| KernelError::Nft {
        operation: operation.to_owned(),
        stderr: "No such file or directory: an object in the rules does not exist, or this kernel lacks a module"
            .to_owned(),
    })
}

/// Returns foreign chains for forwarded packets with the policy `drop`, and whether Docker has chains of its own.
/// Each chain lists the gateway bridges that its table's rules name. Runs `nft -j list chains`, and `nft -j list table
/// …` for each chain.
pub(in crate::kernel) fn chains(own: &str, gateways: &[&str]) -> Result<(Vec<Chain>, bool), KernelError> {
    let Some(answer) = nft("list chains", &["-j", "list", "chains"], None)? else { return Ok((Vec::new(), false)) };
    let (mut found, mut docker) = (Vec::new(), false);
    for chain in objects(&answer, "chain") {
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

/// Returns the chains for forwarded packets that refuse by default, and whose tables accept nothing for the host links.
/// `own`: the name of our tables. `links`: the pattern of the links' names.
pub(in crate::kernel) fn closed_to_links(own: &str, links: &str) -> Result<Vec<String>, KernelError> {
    let answer = nft("list chains", &["-j", "list", "chains"], None)?.unwrap_or_default();
    let mut closed = Vec::new();

    for chain in objects(&answer, "chain").filter(|chain| chain["hook"] == "forward") {
        let [family, table, name] = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());

        // Large tables that need no listing: firewalld accepts translated packets, and the daemon opens iptables itself.
        let drops = chain["policy"] == "drop";
        if table == own
            || !drops && (table == "firewalld" || table == "filter" && name == "FORWARD" && family != "inet")
        {
            continue;
        }
        let Ok(Some(listing)) = nft("list a table", &["-j", "-t", "list", "table", family, table], None) else {
            continue;
        };

        let last = objects(&listing, "rule").filter(|rule| rule["chain"] == name).last();
        if (drops || last.is_some_and(refuses_all)) && !objects(&listing, "rule").any(|rule| opens_links(rule, links)) {
            closed.push(format!("{family} {table} {name}"));
        }
    }
    Ok(closed)
}

fn objects<'a>(answer: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    answer["nftables"].as_array().into_iter().flatten().filter_map(move |object| object.get(kind))
}

fn refuses_all(rule: &Value) -> bool {
    let is_any = |statement: &Value, kinds: [&str; 2]| kinds.iter().any(|kind| statement.get(kind).is_some());
    let first = rule["expr"].as_array().into_iter().flatten().find(|statement| !is_any(statement, ["counter", "log"]));
    first.is_some_and(|statement| is_any(statement, ["drop", "reject"]))
}

/// Returns whether a rule accepts packets to a host link, or translated packets.
fn opens_links(rule: &Value, links: &str) -> bool {
    let statements = || rule["expr"].as_array().into_iter().flatten();
    let fits = |condition: &Value| {
        let values = condition["right"].to_string();
        condition["left"]["meta"]["key"] == "oifname" && values.contains(&format!("\"{}", links.trim_end_matches('*')))
            || condition["left"]["ct"]["key"] == "status" && values.contains("dnat")
    };

    statements().any(|statement| statement.get("accept").is_some())
        && statements().any(|statement| fits(&statement["match"]))
}

/// A chain for incoming packets that refuses by default.
pub(crate) struct ClosedInput {
    /// Family, table and name.
    pub(crate) chain: String,
    /// Rules of the whole table.
    rules: String,
}

impl ClosedInput {
    /// Returns whether a rule has a word, such as a port or an interface.
    pub(crate) fn names(&self, word: &str) -> bool {
        self.rules.split([' ', '"', ',', '\n']).any(|found| found == word)
    }
}

/// Returns the foreign chains that refuse the incoming packets of a family by default.
pub(crate) fn closed_inputs(is_ipv4: bool) -> Vec<ClosedInput> {
    let answer = nft("list chains", &["-j", "list", "chains"], None).ok().flatten().unwrap_or_default();
    let closed = |found: &Value| {
        let [family, table, name] = ["family", "table", "name"].map(|key| found[key].as_str().unwrap_or_default());
        if table.starts_with("pontoon") || !["inet", if is_ipv4 { "ip" } else { "ip6" }].contains(&family) {
            return None;
        }

        let chain = format!("{family} {table} {name}");
        let refuses = |rule: &str| {
            ["drop", "reject"].iter().any(|verdict| rule.trim().trim_start_matches("counter ").starts_with(verdict))
        };
        let is_closed = found["policy"] == "drop" || listing("chain", &chain, "-s").lines().any(refuses);
        is_closed.then(|| ClosedInput { chain, rules: listing("table", &format!("{family} {table}"), "-st") })
    };
    objects(&answer, "chain").filter(|chain| chain["hook"] == "input").filter_map(closed).collect()
}

/// Returns the firewall of the calling thread's namespace: `nft -j list chains`.
pub(crate) fn filters() -> Filters {
    let answer = nft("list chains", &["-j", "list", "chains"], None).ok().flatten().unwrap_or_default();
    let described = objects(&answer, "chain").map(|chain| {
        let [family, table, name] = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        let is_input = chain["hook"] == "input" && chain["type"] == "filter" && ["ip", "ip6", "inet"].contains(&family);
        (format!("{family} {table} {name}"), is_input)
    });
    let described: Vec<_> = described.collect();
    let tool = HostFirewall::of(&described);
    let chains: Vec<String> = described.into_iter().map(|(chain, _)| chain).collect();

    // firewalld 2 has renamed the chain.
    let choosers = ["inet firewalld filter_INPUT_ZONES", "inet firewalld filter_INPUT_POLICIES"];
    let zones =
        chains.iter().filter(|chain| choosers.contains(&chain.as_str())).map(|chain| listing("chain", chain, "-s"));
    Filters { tool, zones: zones.collect(), has_legacy: has_legacy(), chains }
}

/// Returns whether the calling thread's namespace has tables of iptables-legacy.
pub(super) fn has_legacy() -> bool {
    let names = ["ip", "ip6"].map(|ip| std::fs::read_to_string(format!("/proc/thread-self/net/{ip}_tables_names")));
    names.iter().flatten().any(|names| !names.is_empty())
}
