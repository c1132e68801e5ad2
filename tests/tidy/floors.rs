//! Layers of the crates `node`, `node/rules` and `store`, from top to bottom. A module may import only from its own layer or from
//! lower layers.

use crate::files::Tree;
use crate::imports::modules;
use crate::{expect_found, expect_none};

/// Modules above all layers, beside the root of the crate. No layer may import them.
const ROOF: [&str; 2] = ["main", "compat"];

/// Source folders with their layers, from top to bottom. A layer is a folder or a file.
const HOUSES: [(&str, &[&str]); 3] = [
    ("node/rules/src/", &["diagnosis", "reconcile", "engine", "features", "dataplane", "containers", "cluster"]),
    (
        "node/src/",
        &[
            "in_process",
            "http",
            "serve",
            "api",
            "lifecycle",
            "background",
            "features",
            "systemd",
            "podman",
            "cni",
            "docker",
            "runtime",
            "start",
            "revive",
            "requests",
            "daemon",
            "engine",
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
            "json_file",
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

    for (folder, rooms) in HOUSES {
        let floor_of = |room: &str| ROOF.iter().chain(rooms).position(|known| *known == room);

        for (path, module) in modules(tree, folder) {
            let file = module.file;
            let Some(room) = path.first() else { continue };
            if ROOF.contains(&room.as_str()) || file == SIMULATED_LINK {
                continue;
            }
            let Some(floor) = floor_of(room) else {
                offences.push(format!("{file}: {room} has no floor in tests/tidy/floors.rs"));
                continue;
            };

            for other in module.imports.iter().filter_map(|import| import.first()) {
                if floor_of(other).is_some_and(|other| other < floor) {
                    offences.push(format!("{file}: {other} is above {room}"));
                }
            }
        }
    }
    offences
}

/// The daemon's modules that speak the protocol of an engine.
const ENGINES: [&str; 4] = ["docker", "podman", "cni", "runtime"];

/// The daemon's modules that every engine and every feature builds on.
const CORE: [&str; 8] = ["start", "revive", "requests", "daemon", "engine", "member", "reconcile", "kernel"];

/// Returns the imports that break the boundaries of docs/decisions/features.md, whatever the order of the layers is.
fn across_boundaries(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();

    for (path, module) in modules(tree, "node/src/") {
        let Some(room) = path.first().map(String::as_str) else { continue };
        let is_core = CORE.contains(&room);

        for other in module.imports.iter().filter_map(|import| import.first()) {
            let is_forbidden = match other.as_str() {
                "features" => is_core || ENGINES.contains(&room),
                other => is_core && ENGINES.contains(&other),
            };
            if is_forbidden {
                offences.push(format!("{}: {room} must not import {other}", module.file));
            }
        }
    }
    offences
}

#[test]
fn the_core_imports_no_feature_and_no_engine_and_no_engine_imports_a_feature() {
    expect_none(&across_boundaries(&Tree::read()));

    let feature = "use crate::features::egress::Egress;";
    let engine = "use crate::docker::Api;";
    expect_found(across_boundaries, ("node/src/member/a.rs", feature), ("node/src/api/a.rs", feature));
    expect_found(across_boundaries, ("node/src/podman/a.rs", feature), ("node/src/podman/a.rs", engine));
    expect_found(across_boundaries, ("node/src/start/a.rs", engine), ("node/src/features/a.rs", engine));
}

#[test]
fn live_rules_do_not_import_compat() {
    let file = "node/rules/src/features/a.rs";
    expect_found(
        upward,
        (file, "use crate::compat::guard;"),
        ("node/rules/src/compat/a.rs", "use crate::compat::guard;"),
    );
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
