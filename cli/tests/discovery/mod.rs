//! The option `--discover`, and the secrecy of listings.

use pontoon_proto::v1::{ObjectKind, StatusResponse};

use super::fake::Daemon;
use super::{command, run};

/// The canned daemon ignores the field `discover`.
#[test]
fn prefixes_reach_the_daemon_and_a_daemon_that_ignores_them_is_named() {
    let daemon = Daemon::start();

    for verb in ["create", "set"] {
        let done = run(&daemon, &format!("network {verb} n --discover traefik.,caddy --discover homepage."));
        assert!(done.code == Some(1) && done.stderr.contains("network n exists, but has no discovery"), "{done:?}");
    }

    let created = daemon.seen.create.lock().unwrap().take().unwrap();
    let changed = daemon.seen.configure_network.lock().unwrap().take().unwrap();
    assert_eq!(created.discover, ["traefik.", "caddy", "homepage."]);
    assert_eq!(changed.discover.unwrap().prefixes, created.discover);
}

#[test]
fn only_the_option_changes_the_discovery() {
    let daemon = Daemon::start();

    for (option, sent) in [("--discover off", Some("off")), ("--discover None", Some("None")), ("--mtu 1400", None)] {
        let done = run(&daemon, &format!("network set n {option}"));
        assert_eq!(done.code, Some(0), "{done:?}");

        let request = daemon.seen.configure_network.lock().unwrap().take().unwrap();
        assert_eq!(request.discover.map(|list| list.prefixes.concat()).as_deref(), sent);
    }
}

#[test]
fn a_daemon_of_an_older_release_gets_no_request() {
    let daemon = Daemon::start();
    *daemon.seen.status.lock().unwrap() = vec![StatusResponse { version: "0.2.0".into(), ..Default::default() }];

    for line in ["network create n --discover a.", "network set n --discover a.", "watch --kind listing"] {
        let done = run(&daemon, line);
        assert!(done.code == Some(1) && done.stderr.contains("needs pontoond 0.3, and 0.2.0 runs"), "{done:?}");
    }
    assert_eq!(*daemon.seen.create.lock().unwrap(), None);
    assert_eq!(*daemon.seen.configure_network.lock().unwrap(), None);
}

#[test]
fn a_support_bundle_asks_for_no_listings() {
    let daemon = Daemon::start();

    // Without a path, the bundle runs no program of the host.
    let output = command(daemon.socket(), "support bundle -").env("PATH", "/nonexistent").output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let kinds = daemon.seen.watch.lock().unwrap().take().unwrap().kinds;
    assert!(kinds.contains(&ObjectKind::Workload.into()) && !kinds.contains(&ObjectKind::Listing.into()), "{kinds:?}");
}
