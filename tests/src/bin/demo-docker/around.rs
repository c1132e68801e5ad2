//! Shells on the hosts for the user.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, IMAGE};

use super::screen::Screen;

/// Creates a script for each host that opens a shell there, and tells the user how to explore the hosts.
pub(super) fn show(screen: &Screen, cluster: &Cluster) -> Result<()> {
    let first = enter(cluster, 0)?;
    let second = enter(cluster, 1)?;
    let overlay = cluster.overlay(0).name();
    screen.print(&format!(
        "
The hosts stay until you press Ctrl-C here. Look around from another terminal, as root:
  {first}                              # a shell on h1, with its docker, pontoon and ip
  {second} docker ps                    # or one command, here on h2
Some commands to try on h1:
  docker exec -it centos1 sh               # in the container
  docker run -it --rm --net my-overlay {IMAGE} sh
  pontoon status
  pontoon lease ls
  pontoon service drain web web1 --undo
  nsenter --net=/run/netns/{overlay} ip -d link    # the overlay's own namespace
What they log: {dir}/h1/log (pontoond), {dir}/engine-h1/log (dockerd)",
        first = first.display(),
        second = second.display(),
        dir = cluster.dir().display(),
    ))
}

/// Creates a script that runs a command or a shell on a host.
fn enter(cluster: &Cluster, host: usize) -> Result<PathBuf> {
    let command = cluster.shell(host)?;
    let path = cluster.file(&format!("on-{}", cluster.hosts()[host].name));
    fs::write(&path, script(&command)).with_context(|| format!("cannot write {}", path.display()))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// Returns a shell script that runs its arguments as a command, in the environment of `command`. Without arguments, the
/// script opens a shell.
fn script(command: &Command) -> String {
    let mut words = vec!["exec".to_owned(), "env".to_owned()];
    for (name, value) in command.get_envs() {
        let name = name.to_string_lossy();
        match value {
            Some(value) => words.push(quoted(&format!("{name}={}", value.to_string_lossy()))),
            None => words.splice(2..2, ["-u".to_owned(), name.into_owned()]).for_each(drop),
        }
    }
    words.push(quoted(&command.get_program().to_string_lossy()));
    words.extend(command.get_args().map(|argument| quoted(&argument.to_string_lossy())));
    format!("#!/bin/sh\n[ $# -gt 0 ] || set -- sh\n{} -c 'exec \"$@\"' sh \"$@\"\n", words.join(" "))
}

/// Quotes a word for the shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_runs_its_arguments_in_the_same_shell() {
        let mut command = Command::new("env");
        command.args(["A=it's\n1", "sh"]).env("SET", "x y").env_remove("GONE");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("enter");
        fs::write(&path, script(&command)).unwrap();
        let run = |arguments: &[&str]| {
            let mut command = Command::new("sh");
            command.arg(&path).args(arguments).env("GONE", "1");
            String::from_utf8(command.output().unwrap().stdout).unwrap()
        };
        assert_eq!(run(&["printf", "%s|", "a b", "c"]), "a b|c|");
        let environment = run(&["env"]);
        assert!(environment.contains("A=it's\n1\n") && environment.contains("SET=x y\n"), "{environment}");
        assert!(!environment.contains("GONE"), "{environment}");
    }
}
