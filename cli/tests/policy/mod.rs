//! Commands for policies, multicast and movable addresses.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::fake::Daemon;
use super::{Done, check_exchange, command, run};

#[test]
fn options_reach_the_daemon_and_warnings_go_to_standard_error() {
    let daemon = Daemon::start();
    let check = |line, printed, request| check_exchange(&daemon, line, printed, &request);
    check("policy mode a Audit", "audit\n", json!({"network": "a", "mode": "audit"}));
    check("policy mode a enforce", "", json!({"network": "a", "mode": "enforce"}));
    check("policy mode a off", "", json!({"network": "a", "mode": "off"}));
    check("policy mode a --stale", "audit\n", json!({"network": "a", "read": {"stale": true}}));
    let allow = json!({"network": "a", "from": ["web", "label=k=1,2"], "to": ["any"], "ports": ["1", "2", "icmp"]});
    check("policy allow a --from web --from label=k=1,2 --to any --port 1,2 --port icmp", "57\n", allow);
    check("policy mode out enforce --egress", "enforce\n", json!({"network": "out", "mode": "enforce"}));
    check("policy mode out --egress", "enforce\n", json!({"network": "out", "read": {"stale": false}}));
    let allow_out = json!({"network": "out", "from": ["web"], "out": "*.lan", "ports": ["443"]});
    check("policy allow out --from web --out *.lan --port 443", "58\n", allow_out);
    check("policy ls", "NETWORK ", json!({"network": "", "read": {"stale": false}}));
    check("policy rm a 57 58", "57\n", json!({"network": "a", "rules": [57, 58], "all": false}));
    check("policy rm a --all", "57\n", json!({"network": "a", "rules": [], "all": true}));
    check("policy drops a --suggest", "pontoon ", json!({"network": "a"}));
    let create = json!({"name": "DB", "network": "a", "selector": ["label=k"], "addresses": ["x", "y"]});
    check("address create DB --network a --select label=k --ip x --ip y", "db\n", create);
    check("address ls -q --network a", "db.a\ndb.b\n", json!({"network": "a", "read": {"stale": false}}));
    check("address rm db --network a --force", "db\n", json!({"address": "db.a", "force": true}));
    let done = run(&daemon, "address rm missing db");
    assert_eq!((done.code, done.stdout.as_str()), (Some(1), "db\n"));
}

#[test]
fn rules_drops_and_addresses_are_listed() {
    let daemon = Daemon::start();
    let lines = ["policy ls", "policy ls -q", "policy drops a", "policy drops a --suggest", "address ls"];
    let expected = "\
NETWORK   MODE      ID   FROM       TO        PORTS          CLIENTS   SERVERS   SOURCE
a         audit     57   name=web   name=db   53/udp, icmp   1         2         command
a         audit     -    name=web   db-1, …   53/udp, icmp   1         2         label
b         enforce   -    -          -         -              -         -         -
57
FROM      TO         PORT     PACKETS   LAST            ALLOWED NOW
outside   db on h2   53/udp   3         2 minutes ago   no
pontoon policy allow a --from name=web --to label=a --port 53/udp,icmp
ID   NAME   NETWORK   ADDRESS      SELECTOR                SELECTED   HOLDER
9    db     a         10.0.1.200   name=db                 2          db on h2
9    db     b         10.0.1.200   label pontoon.movable   2          db on h2
";
    assert_eq!(lines.map(|line| run(&daemon, line).stdout).concat(), expected);
}

#[test]
fn egress_rules_and_their_drops_have_their_own_tables() {
    let daemon = Daemon::start();
    let lines = ["policy ls out", "policy ls out -q", "policy drops out", "policy drops out --suggest"];
    let expected = "\
NETWORK   EGRESS    ID   FROM       OUT     PORTS          CLIENTS   SOURCE
out       enforce   58   name=web   host    53/udp, icmp   2         command
out       enforce   -    job-1, …   *.lan   53/udp, icmp   2         label
58
FROM      TO         PORT     PACKETS   LAST            ALLOWED NOW
outside   db on h2   53/udp   3         2 minutes ago   no

FROM       OUT     PORT     PACKETS   LAST            ALLOWED NOW
db on h2   a.lan   lookup   2         2 minutes ago   no
pontoon policy allow out --from name=web --to label=out --port 53/udp,icmp
pontoon policy allow out --from name=web --out '[fd00::1]' --port 53/udp,icmp
";
    assert_eq!(lines.map(|line| run(&daemon, line).stdout).concat(), expected);
}

#[test]
fn suggested_labels_stand_below_their_containers() {
    let expected = "\
# job-1, job-2
pontoon.allow-out=host:80; a.lan:443/tcp
# No label can hold these rules:
pontoon policy allow out --from name=web --out b.lan --port 53/udp,icmp
";
    assert_eq!(run(&Daemon::start(), "policy drops out --suggest --labels").stdout, expected);
}

#[test]
fn a_shell_sends_the_suggestions_unchanged_to_the_same_daemon() {
    let daemon = Daemon::start();
    let line = format!("--host {} policy drops --suggest --", daemon.socket().display());
    let folder = Path::new(env!("CARGO_BIN_EXE_pontoon")).parent().unwrap();
    for name in ["app", "--all", " app", "it's \"$(echo a)\" `echo b`; * \\ #", "~", "\u{4f60}"] {
        let suggested: Done = command(daemon.socket(), &line).arg(name).output().unwrap().into();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &suggested.stdout]).env("PATH", folder).env("PONTOON_HOST", "unix:///nonexistent");
        assert!(shell.output().unwrap().status.success(), "{suggested:?}");
        let to = format!("label={name}");
        let rule = json!({"network": name, "from": ["name=web"], "to": [to], "ports": ["53/udp", "icmp"]});
        assert_eq!(*daemon.seen.latest.lock().unwrap(), rule);
    }
}

#[test]
fn multicast_reaches_the_daemon() {
    let daemon = Daemon::start();
    let done = run(&daemon, "network create n --multicast");

    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(daemon.seen.create.lock().unwrap().take().unwrap().multicast);
}
