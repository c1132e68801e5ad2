//! Scenarios with real daemons: an administrator's tasks, and failures.
//!
//! The core scenarios (`reach`, `leader_kill`, `restart`) run in several [`environment`]s.

mod activation;
mod admins;
mod application;
mod burst;
mod certificates;
mod clients;
mod commits;
mod compat;
mod connections;
mod crash;
mod crowd;
mod daemon;
mod demo;
mod disaster;
mod discovery;
mod docker;
mod doctor;
mod drift;
mod durability;
mod egress;
mod endpoints;
mod engine;
mod environment;
mod events;
mod fast_path;
mod growth;
mod guards;
mod habits;
mod harm;
mod hosts;
mod joining;
mod journal;
mod kernels;
mod lab;
mod lagging;
mod leader_kill;
mod members;
mod metrics;
mod multicast;
mod nat;
mod observers;
mod one_interface;
mod packages;
mod page;
mod path_mtu;
mod places;
mod plugin;
mod policy;
mod quorum;
mod reach;
mod refusals;
mod repeats;
mod restart;
mod rewound;
mod rolling;
mod room;
mod runtimes;
mod service;
mod services;
mod setup;
mod site;
mod strace;
mod strangers;
mod support;
mod tokens;
mod tunnels;
mod upgrade;
mod upgrade_steps;
mod verdict;
mod voters;
mod watch;
mod why;

use std::ops::RangeInclusive;

use anyhow::{Context, Result};

/// Returns the seeds of `PONTOON_SEEDS`, or else `default`.
fn seeds(default: RangeInclusive<u64>) -> Result<RangeInclusive<u64>> {
    let Ok(text) = std::env::var("PONTOON_SEEDS") else { return Ok(default) };
    let (first, last) = text.split_once('-').context("PONTOON_SEEDS is not FIRST-LAST")?;
    Ok(first.parse()?..=last.parse()?)
}

/// Returns the environment for a program whose clock is ahead (`+1h`) or behind (`-2d`).
fn clock(library: &str, offset: &str) -> Vec<(String, String)> {
    let env = [("LD_PRELOAD", library), ("FAKETIME", offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
}
