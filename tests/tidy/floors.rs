//! Layers of the crates `node` and `store`, from top to bottom. A module may import only from its own layer or from
//! lower layers.

use crate::files::{Tree, code};
use crate::{expect_found, expect_none};

/// Files above all layers.
const ROOF: [&str; 3] = ["lib", "main", "compat"];

/// Source folders with their layers, from top to bottom. A layer is a folder or a file.
const HOUSES: [(&str, &[&str]); 2] = [
    (
        "node/src/",
        &[
            "http",
            "serve",
            "api",
            "lifecycle",
            "background",
            "diagnosis",
            "systemd",
            "docker",
            "daemon",
            "engine",
            "services",
            "dns",
            "member",
            "reconcile",
            "host",
            "periodic",
            "backoff",
            "error",
            "kernel",
            "log",
            "config",
            "identity",
        ],
    ),
    (
        "store/src/",
        &[
            "peer_server",
            "watch",
            "join",
            "store",
            "raft",
            "tls",
            "disk",
            "status",
            "cadence",
            "change_log",
            "tasks",
            "repeats",
            "thread_safe",
            "rt",
        ],
    ),
];

/// File that may import from higher layers: in the simulation, this file replaces `store/src/raft/link.rs`.
const SIMULATED_LINK: &str = "store/src/rt/sim/link.rs";

fn upward(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| *path != SIMULATED_LINK) {
        let inside = |(folder, rooms): &(&str, &'static [&str])| Some((path.strip_prefix(folder)?, *rooms));
        let Some((inside, rooms)) = HOUSES.iter().find_map(inside) else { continue };
        let room = inside.split(['/', '.']).next().unwrap_or_default();
        if ROOF.contains(&room) || inside.contains("tests") {
            continue;
        }
        let floor_of = |room: &str| rooms.iter().position(|known| *known == room);
        let Some(floor) = floor_of(room) else {
            offences.push(format!("{path}: {room} has no floor in tests/tidy/floors.rs"));
            continue;
        };
        let code = code(text);
        let program = code.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let higher = imports(program).into_iter().filter(|other| floor_of(other).is_some_and(|other| other < floor));
        offences.extend(higher.map(|other| format!("{path}: {other} is above {room}")));
    }
    offences
}

/// Returns the modules that a file refers to with `crate::`.
fn imports(code: &str) -> Vec<&str> {
    let is_end = |c: char| !c.is_alphanumeric() && c != '_';
    let mut rooms = Vec::new();
    for (at, found) in code.match_indices("crate::") {
        let rest = &code[at + found.len()..];
        let names = rest.strip_prefix('{').map_or(rest, |list| list.split('}').next().unwrap_or_default());
        let listed = if rest.starts_with('{') { usize::MAX } else { 1 };
        rooms.extend(names.split(',').take(listed).filter_map(|name| name.trim().split(is_end).next()));
    }
    rooms.retain(|room| !room.is_empty());
    rooms
}

#[test]
fn imports_run_downward() {
    let tree = Tree::read();
    for (folder, rooms) in HOUSES {
        for room in rooms {
            let is_there = tree.has(&format!("{folder}{room}")) || tree.has(&format!("{folder}{room}.rs"));
            assert!(is_there, "there is no {folder}{room}: it needs no floor");
        }
    }
    expect_none(&upward(&tree));
}

#[test]
fn an_import_that_runs_upward_is_found() {
    for line in ["use crate::member::Member;", "use crate::{config, member::Member};", "fn f() { crate::member::f() }"]
    {
        expect_found(upward, ("node/src/kernel/a.rs", line), ("node/src/api/a.rs", line));
    }
    let line = "use crate::store::Store;";
    expect_found(upward, ("store/src/disk/a.rs", line), ("store/src/peer_server/a.rs", line));
    expect_found(upward, ("node/src/attic.rs", ""), ("node/src/kernel/tests.rs", "use crate::member::Member;"));
}
