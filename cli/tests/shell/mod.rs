//! The program in a shell: completion, terminals, colours, formats and closed pipes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use pontoon_proto::v1::StatusResponse;

use super::fake::Daemon;
use super::{Done, command, run};

/// Runs the program on a terminal that is 40 columns wide. Terminals end lines with `\r\n`.
fn run_on_terminal(daemon: &Daemon, line: &str, variable: (&str, &str)) -> String {
    let line = format!("stty cols 40 rows 20; {} {line}", env!("CARGO_BIN_EXE_pontoon"));
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).stdin(Stdio::null());
    // Several variables switch colours on, among them `CI`.
    terminal.env_clear().env("PATH", std::env::var("PATH").unwrap());
    terminal.env("PONTOON_HOST", format!("unix://{}", daemon.socket().display())).env("TERM", "xterm");
    terminal.env(variable.0, variable.1);
    let done: Done = terminal.output().unwrap().into();
    done.stdout.replace("\r\n", "\n")
}

#[test]
fn only_terminals_get_colours() {
    let daemon = Daemon::start();
    let red = "\x1b[1m\x1b[31merror:\x1b[0m there is no network missing";
    assert!(run_on_terminal(&daemon, "network rm missing", ("X", "")).contains(red));
    for variable in [("NO_COLOR", "1"), ("CLICOLOR", "0"), ("TERM", "dumb")] {
        let shown = run_on_terminal(&daemon, "network rm missing", variable);
        assert!(shown.starts_with("error: there is no network"), "{variable:?}: {shown:?}");
    }
    assert!(run(&daemon, "network rm missing").stderr.starts_with("error:"));
    let mut forced = command(daemon.socket(), "node ls");
    let done: Done = forced.env_remove("NO_COLOR").env("CLICOLOR_FORCE", "1").output().unwrap().into();
    assert!(done.stdout.contains("   \x1b[1m\x1b[31mdown\x1b[0m "), "{}", done.stdout);
    let mut data = command(daemon.socket(), "node ls -o json");
    let done: Done = data.env_remove("NO_COLOR").env("CLICOLOR_FORCE", "1").output().unwrap().into();
    assert!(!done.stdout.contains('\x1b'), "{}", done.stdout);
}

#[test]
fn a_narrow_terminal_shows_help_and_progress() {
    let daemon = Daemon::start();
    let help = run_on_terminal(&daemon, "network ls --help", ("NO_COLOR", "1"));
    // A long word has a line of its own.
    let too_long = help.lines().find(|line| line.chars().count() > 40 && line.split_whitespace().count() > 1);
    assert!(help.contains("--filter") && too_long.is_none(), "{too_long:?}\n{help}");
    let line = "network create slow --timeout 4s";
    let shown = run_on_terminal(&daemon, line, ("NO_COLOR", "1"));
    assert!(shown.contains("creating network slow"), "{shown:?}");
}

#[test]
fn a_closed_standard_output_is_handled() {
    let daemon = Daemon::start();
    // The watch never ends by itself.
    for line in ["network ls", "network ls -o yaml", "watch", "--help"] {
        let mut line = command(daemon.socket(), line);
        let mut child = line.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let done: Done = child.wait_with_output().unwrap().into();
        assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""), "{line:?}");
    }
}

#[test]
fn answers_and_errors_come_as_yaml() {
    let daemon = Daemon::start();
    let done = run(&daemon, "node label no rack=a -o yaml");
    assert!(done.stdout.starts_with("---\nnode:\n  id: 0\n"), "{}", done.stdout);
    // In older YAML, a bare `no` is false.
    assert!(
        done.stdout.contains("\n  name: \"no\"\n") && done.stdout.contains("\n  state: ready\n"),
        "{}",
        done.stdout
    );
    let done = run(&daemon, "network rm missing -o yaml");
    let error = "---\nerror:\n  reason: NETWORK_NOT_FOUND\n  message: there is no network missing\n  hint: see `pontoon \
                 network ls`\n";
    assert_eq!((done.code, done.stderr.as_str()), (Some(1), error));
}

/// Returns the completions of the last word of a line, as bash asks for them.
fn complete(daemon: &Daemon, line: &str) -> Vec<String> {
    let script = run(daemon, "completion bash").stdout;
    // bash calls the function of the script with the word to complete, and reads COMPREPLY.
    let ask = format!(
        "{script}\nCOMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); COMP_TYPE=9\n\
         _clap_complete_pontoon pontoon \"${{COMP_WORDS[COMP_CWORD]}}\"\nprintf '%s\\n' \"${{COMPREPLY[@]}}\""
    );
    let folder = Path::new(env!("CARGO_BIN_EXE_pontoon")).parent().unwrap();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    let mut bash = Command::new("bash");
    bash.args(["-c", &ask]).env("PATH", path);
    let done: Done = bash.env("PONTOON_HOST", format!("unix://{}", daemon.socket().display())).output().unwrap().into();
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    done.stdout.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn names_are_completed() {
    let daemon = Daemon::start();
    assert_eq!(complete(&daemon, "pontoon network rm ''"), ["a", "b"]);
    assert_eq!(complete(&daemon, "pontoon network inspect a b"), ["b"]);
    assert_eq!(complete(&daemon, "pontoon lease ls --network ''"), ["a", "b"]);
    // A shell would take the other names as a command and as an option.
    assert_eq!(complete(&daemon, "pontoon node inspect h"), ["host1", "host2"]);
    assert_eq!(complete(&daemon, "pontoon node inspect '$'"), Vec::<String>::new());
    assert_eq!(complete(&daemon, "pontoon token rm ''"), ["0011", "0022"]);
    assert_eq!(complete(&daemon, "pontoon publish add ''"), ["db", "web.a", "web.b"]);
    assert_eq!(complete(&daemon, "pontoon expose ''"), ["a", "b"]);
    assert_eq!(complete(&daemon, "pontoon policy drops ''"), ["a", "b"]);
    assert_eq!(complete(&daemon, "pontoon policy mode a ''"), ["off", "audit", "enforce"]);
    assert_eq!(complete(&daemon, "pontoon address rm ''"), ["db.a", "db.b"]);
    assert_eq!(complete(&daemon, "pontoon netw"), ["network"]);
    assert_eq!(complete(&daemon, "pontoon token r"), ["rm", "rotate"]);
    assert_eq!(complete(&daemon, "pontoon network remove a"), ["a"]);
    assert_eq!(complete(&daemon, "pontoon network rm --he"), ["--help"]);
    drop(daemon);
}

#[test]
fn every_shell_has_a_script() {
    let nowhere = Path::new("/nonexistent/pontoon.sock");
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let done: Done = command(nowhere, &format!("completion {shell}")).output().unwrap().into();
        assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""));
        assert!(done.stdout.contains("PONTOON_COMPLETE"), "{shell}: {}", done.stdout);
    }
}

/// The daemon's log may quote a command line with a token.
#[test]
fn a_bundle_has_no_tokens() {
    let daemon = Daemon::start();
    *daemon.seen.status.lock().unwrap() = vec![StatusResponse::default()];
    let folder = tempfile::tempdir().unwrap();
    let programs = folder.path().join("bin");
    fs::create_dir(&programs).unwrap();
    fs::write(programs.join("journalctl"), "#!/bin/sh\necho joining with PTN1-ABCDEFGHIJKLMNOP, $*\n").unwrap();
    fs::set_permissions(programs.join("journalctl"), Permissions::from_mode(0o755)).unwrap();
    let file = folder.path().join("bundle");
    let mut bundle = command(daemon.socket(), "support bundle");
    // All other programs are missing.
    bundle.arg(&file).env("PATH", &programs);
    let done: Done = bundle.output().unwrap().into();
    assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""));
    assert!(done.stdout.starts_with(&format!("{}: ", file.display())), "{}", done.stdout);
    let text = fs::read_to_string(&file).unwrap();
    for part in
        ["joining with PTN1-…, --unit=pontoond", "this host is in no cluster", "===== nft list ruleset =====\nNo such"]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let done: Done = bundle.output().unwrap().into();
    assert_eq!(done.code, Some(1), "the file exists already: {}", done.stderr);
}

#[test]
fn a_bundle_needs_no_daemon() {
    let done: Done = command(Path::new("/nonexistent/pontoon.sock"), "support bundle -").output().unwrap().into();
    assert_eq!(done.code, Some(0));
    assert!(done.stdout.contains("error: cannot reach pontoond") && done.stdout.contains("===== uname -a ====="));
}
