//! The program nft, which compiles rules, and which lists the rules of other programs for a diagnosis.

use std::io::{self, Write};
use std::process::{Command, Stdio};

use pontoon_rules::doctor::{Chain, HostFirewall};
use serde_json::Value;

use crate::kernel::error::KernelError;

/// Runs nft with `input` on its standard input. Returns `None` if the requested object does not exist.
fn nft(operation: &str, arguments: &[&str], input: Option<&str>) -> Result<Option<Value>, KernelError> {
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

/// Returns the tool that manages the host's filter for incoming packets: `nft -j list chains`.
pub(crate) fn host_firewall() -> HostFirewall {
    let answer = nft("list chains", &["-j", "list", "chains"], None).ok().flatten().unwrap_or_default();
    let described = objects(&answer, "chain").map(|chain| {
        let [family, table, name] = ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        let is_input = chain["hook"] == "input" && chain["type"] == "filter" && ["ip", "ip6", "inet"].contains(&family);
        (format!("{family} {table} {name}"), is_input)
    });
    HostFirewall::of(&described.collect::<Vec<_>>())
}
