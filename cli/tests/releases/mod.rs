//! The command with the daemons of earlier releases, which ignore the fields that they do not know.

use std::process::Stdio;

use pontoon_proto::v1::ObjectKind;

use super::fake::Daemon;
use super::{Done, command};

/// Commit and version of the releases, oldest first, with the command lines that work from that release on.
const RELEASES: [(&str, &str, &[&str]); 3] = [
    ("089c671", "0.1.0", &["network create n --ipv6", "network create n --discover off", "watch --kind network"]),
    (
        "c5b1424",
        "0.2.0",
        &[
            "network create n --ipv6 --ipv4=false",
            "network create n --encrypted",
            "cluster set fast-path=off",
            "cluster set encryption=required",
            "cluster set rotate-keys=7",
        ],
    ),
    (
        "7469cc8",
        "0.3.0",
        &[
            "init",
            "network create n --description text",
            "network create n --multicast",
            "network create n --mtu auto",
            "network create n --subnet 0.0.0.0/26",
            "network create n --label pontoon.policy=enforce",
            "network create n --label pontoon.allow-routers=on",
            "network set n --label pontoon.policy=enforce",
            "network set n --label pontoon.allow-routers=on",
            "attach --network a --pid 1 --label k=v",
            "watch --kind service",
            "watch --kind rule",
        ],
    ),
];

/// Command lines that no release in [`RELEASES`] knows.
const LATER: [&str; 3] = ["network create n --discover a.", "network set n --discover a.", "watch --kind listing"];

/// Runs a command line without a reader of its output, so that `watch` ends too.
fn run(daemon: &Daemon, line: &str) -> Done {
    let mut child = command(daemon.socket(), line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    child.wait_with_output().unwrap().into()
}

/// Returns whether the daemon has got a request of the command lines above.
fn has_request(daemon: &Daemon) -> bool {
    let seen = &daemon.seen;
    seen.init.lock().unwrap().is_some()
        || seen.create.lock().unwrap().is_some()
        || seen.configure_network.lock().unwrap().is_some()
        || seen.configure.lock().unwrap().is_some()
        || seen.attach.lock().unwrap().is_some()
        || seen.watch.lock().unwrap().is_some()
}

#[test]
fn an_option_reaches_only_the_daemons_that_know_it() {
    let lines = RELEASES.iter().map(|(_, _, lines)| *lines).chain([LATER.as_slice()]);
    for (first, lines) in lines.enumerate() {
        for line in lines {
            for (release, (commit, version, _)) in RELEASES.iter().enumerate() {
                let daemon = Daemon::released(commit, version);
                let done = run(&daemon, line);

                let is_known = release >= first;
                let is_refused = done.stderr.contains("too old") && done.stderr.contains(version);
                assert_eq!(has_request(&daemon), is_known, "{line} with {commit}: {done:?}");
                assert_eq!(is_refused && done.code == Some(1), !is_known, "{line} with {commit}: {done:?}");
            }

            let current = Daemon::start();
            let done = run(&current, line);
            assert!(has_request(&current), "{line}: {done:?}");
        }
    }
}

#[test]
fn egress_rules_reach_no_daemon_that_would_ignore_them() {
    let daemon = Daemon::released("2dace9c0", "0.3.0");

    for line in [
        "network create n --label pontoon.egress=enforce",
        "network set n --label pontoon.egress=enforce",
        "policy mode n --egress",
        "policy mode n enforce --egress",
        "policy allow n --from any --out host",
    ] {
        let done = run(&daemon, line);
        assert!(done.code == Some(1) && done.stderr.contains("too old"), "{line}: {done:?}");
    }
    assert!(!has_request(&daemon) && daemon.seen.latest.lock().unwrap().is_null());
}

#[test]
fn a_support_bundle_asks_only_for_the_kinds_that_the_daemon_knows() {
    let daemon = Daemon::released("c5b1424", "0.2.0");

    // Without a path, the bundle runs no program of the host.
    let output = command(daemon.socket(), "support bundle -").env("PATH", "/nonexistent").output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let kinds = daemon.seen.watch.lock().unwrap().take().unwrap().kinds;
    assert!(kinds.contains(&ObjectKind::Lease.into()) && !kinds.contains(&ObjectKind::Workload.into()), "{kinds:?}");
}
