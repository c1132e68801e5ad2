//! A captured conversation with Docker 29.7.2 and its firewall backend nftables. No Debian release has this engine.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::overlay::{nothing_is_left, wait_block, with_plugins};

/// One line for each command of the user, and for each request with its answer. `NETWORK` stands for the id of the
/// network `dual`, and `OFFER` for the name of an interface.
const CONVERSATION: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/plugin/docker-29.jsonl");

#[test]
fn docker_29_gets_the_answers_that_it_has_accepted() -> Result<()> {
    with_plugins(1, |cluster, plugin| {
        let created = cluster.cli(0).run("network create dual --ipv6 --subnet 10.7.0.0/24 --subnet fd07::/64")?;
        let conversation = fs::read_to_string(CONVERSATION)?.replace("NETWORK", &created["network"]["id"].to_string());
        // The daemon's choice of an address is not the engine's concern. Today, this address comes from the host's block.
        let conversation = conversation.replace("fd07::3", "fd07::80");
        for line in conversation.lines().filter(|line| !line.starts_with(r#"{"docker""#)) {
            let call: Value = serde_json::from_str(line)?;
            let mut answer = plugin.call(call["method"].as_str().context("no method")?, &call["request"])?;
            if let Some(name) = answer.body.pointer_mut("/InterfaceName/SrcName") {
                cluster.hosts()[0].netns.ip(&format!("link show {}", name.as_str().context("no name")?))?;
                *name = "OFFER".into();
            }
            ensure!(call["status"] == answer.status && call["answer"] == answer.body, "{line}: {answer:?}");
            if call["method"] == "NetworkDriver.CreateNetwork" && line.contains("pontoon.network") {
                wait_block(cluster, "dual")?;
            }
        }
        nothing_is_left(cluster)
    })
}
