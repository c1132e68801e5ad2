//! Simulation of the roles, with and without the label `pontoon.single`, without Raft and without tasks. The daemon's own roles make every decision.
//! Each copy of the database has data, and a client on each host reads and writes.
//!
//! - `host`: a host's container, its daemon, and its view
//! - `world`: the links between the hosts, and the daemons' calls
//! - `user`: deployments, choices and faults
//! - `judge`: the clients, and the user's word on which copy may serve

mod host;
mod judge;
#[cfg(test)]
mod tests;
mod user;
mod world;

use std::time::Duration;

use self::world::World;
use crate::bug::Bug;
use crate::record::Record;

/// Number of steps with faults.
const STEPS: usize = 150;
/// Maximum time between two steps, in milliseconds.
const MAX_STEP_MILLIS: u64 = 1_000;
/// Maximum length of a pause, in seconds.
const MAX_PAUSE_SECONDS: u64 = 90;

/// Runs the simulation until its first violation. With `aloud`, events are printed.
pub(crate) fn run(seed: u64, bug: Option<Bug>, aloud: bool) -> Record {
    let mut world = World::new(seed, bug, Record::new("roles", aloud));

    for _ in 0..STEPS {
        step(&mut world);
        if world.record.violation.is_some() {
            return world.record;
        }
    }

    world.end_faults();
    world.check_recovery();
    world.record
}

fn step(world: &mut World) {
    world.now += Duration::from_millis(world.rng.below(MAX_STEP_MILLIS));
    let host = world.pick_host();
    let pause = Duration::from_secs(world.rng.below(MAX_PAUSE_SECONDS));

    match world.rng.below(44) {
        0..4 => world.up(host),
        4 => world.down(host),
        5..7 => world.deploy(host, pause),
        7 => world.stop(host),
        8 => world.choose(host),
        9..11 => world.toggle_link(host),
        11 => world.cut_power(host),
        12..16 => world.boot(host),
        16 => world.toggle_disk(host),
        17 => world.restart_daemon(host),
        18..20 => world.merge(host),
        20 => world.settle(pause),
        21..23 => world.take_over(host),
        23..28 => drop(world.play_round(host)),
        28..34 => world.share_rows(host),
        34..36 => world.call_absent_hosts(host),
        _ => world.call_database(host),
    }
    world.note_services();
}
