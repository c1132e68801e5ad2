//! Fields and types in the output of `pontoon -o json`.
//!
//! A line of a script has a host and a command. `!` marks a command that must fail. The facts contain the command, so a
//! script can only grow. A command that an old release lacks has no facts in that release.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, program};
use pontoon_tests::wait_for;
use serde_json::Value;

use super::record::Facts;

/// Time limit for a command to succeed.
const SOON: Duration = Duration::from_secs(20);

/// Script that forms the cluster.
pub(super) const FORMING: &str = "
    h1 init --advertise $H1 --name h1 --pool 10.0.0.0/8
    h2 join $TOKEN --advertise $H2 --name h2";

/// Script that creates and shows objects of every kind.
pub(super) const USING: &str = "
    h1 cluster set voters=3 replace-after=10m
    h1 cluster set fast-path=on encryption=off rotate-keys=off
    h1 node label h1 rack=7
    h1 network create n --subnet 10.9.0.0/24 --ipv6 --reserve db=10.9.0.77 --label a=b
    h1 !network create n
    h1 network set n --mtu auto --description text
    h1 attach --network n --netns $NETNS --name c --ip 10.9.0.9
    h1 detach --name c
    h1 attach --network n --netns $NETNS --name c --ip 10.9.0.9 --alias web
    h1 network ls
    h1 network ls --filter label=a=b
    h1 network inspect n
    h1 node ls
    h1 node ls --filter state=ready --filter label=rack
    h1 node inspect h1
    h1 lease ls
    h1 lease ls --filter network=n --filter node=h1 --filter state=active
    h1 lease inspect 10.9.0.9
    h1 dns query web --network n
    h1 ps --all
    h1 ping h2
    h1 why c nobody:80
    h1 connections
    h1 service create front --network n --select alias=web --ip 10.9.0.80 --sticky
    h1 !service create front --network n
    h1 publish add front 443:8443/tcp --nodes name=h1
    h1 service drain front c --node h1
    h1 service drain front c --undo
    h1 service ls --network n
    h1 service inspect front
    h1 publish ls
    h1 expose n --allow-in 9100 --route-for 203.0.113.0/24
    h1 expose
    h1 policy mode n audit
    h1 policy allow n --from host --to alias=web --port 80
    h1 policy mode n off --egress
    h1 policy allow n --from alias=web --out example.com --port 443
    h1 policy ls n
    h1 policy drops n
    h1 network create ha --subnet 10.8.0.0/24 --multicast
    h1 address create primary --network ha --ip 10.8.0.200 --select label=role=db
    h1 address ls
    h1 network create proxy --subnet 10.7.0.0/24 --discover traefik.
    h1 network set n --discover traefik.,prometheus.
    h1 network set n --discover off
    h1 token create
    h1 token rotate $TOKEN_ID
    h1 token ls
    h1 token ls --filter state=valid
    h1 token rm $TOKEN_ID
    h1 admin cert create anna --role viewer --out $DIR/anna
    h1 admin cert ls
    h1 admin cert ls --filter state=valid
    h1 context add remote $DIR/anna
    h1 context ls
    h1 audit
    h1 events --since 1h --filter type=node
    h1 ps
    h1 status
    h1 version
    h1 upgrade check
    h1 doctor
    h1 support bundle $DIR/bundle
    h1 backup $DIR/backup";

/// Script that removes the objects and the nodes, and restores the backup.
pub(super) const ENDING: &str = "
    h1 admin cert rm anna
    h1 address rm primary
    h1 policy rm n --all
    h1 expose n --undo
    h1 publish rm front 443
    h1 service rm front
    h1 detach --network n --netns $NETNS
    h1 network rm n
    h1 node promote h1
    h1 node auto h1
    h1 node demote h2
    h1 node drain h2
    h1 cluster rotate-authority
    h1 cluster lock
    h1 cluster lock --off
    h1 node rm h2 --force
    h1 leave --force
    h1 restore $DIR/backup --advertise $H1 --name h1";

/// Fields whose keys are data, and differ between runs.
const MAPS: [&str; 4] = ["drift", "forged", "path_mtus", "previous_nodes"];

/// Runs scripts with a program, and collects the facts.
pub(super) struct Session<'a> {
    cluster: &'a Cluster,
    cli: &'a str,
    variables: BTreeMap<&'static str, String>,
    pub(super) facts: Facts,
}

impl<'a> Session<'a> {
    pub(super) fn new(cluster: &'a Cluster, cli: &'a str) -> Result<Self> {
        let variables = BTreeMap::from([
            ("$H1", cluster.advertise(0)),
            ("$H2", cluster.advertise(1)),
            ("$DIR", cluster.dir().display().to_string()),
            ("$NETNS", cluster.container(0, "c")?.netns.path().display().to_string()),
        ]);
        Ok(Self { cluster, cli, variables, facts: Facts::new() })
    }

    pub(super) fn run(&mut self, script: &str) -> Result<()> {
        for (host, line) in script.lines().filter_map(|line| line.trim().split_once(' ')) {
            let must_fail = line.starts_with('!');
            let output = wait_for(line, SOON, || {
                let output = self.command(host, line.trim_start_matches('!'))?.output()?;
                // The daemon may still be busy with the previous line. An unknown command has the exit code 2.
                let is_refused = output.status.code() == Some(1) && output.stdout.is_empty();
                ensure!(must_fail || !is_refused, "{}", String::from_utf8_lossy(&output.stderr));
                Ok(output)
            })?;
            let printed = if must_fail { &output.stderr } else { &output.stdout };
            let Ok(answer) = serde_json::from_slice::<Value>(printed) else {
                eprintln!("`{} {line}` printed no JSON: {}", self.cli, String::from_utf8_lossy(&output.stderr));
                continue;
            };
            if must_fail {
                self.facts.insert(format!("{line}: {}, reason {}", output.status, answer["error"]["reason"]));
            }
            for (name, value) in [("$TOKEN", &answer["join_token"]), ("$TOKEN_ID", &answer["token"]["id"])] {
                self.variables.extend(value.as_str().map(|value| (name, value.to_owned())));
            }
            shape(&format!("{line}: $"), &answer, &mut self.facts);
        }
        Ok(())
    }

    /// Adds the facts of the first message of `pontoon watch`: a snapshot.
    pub(super) fn watch(&mut self) -> Result<()> {
        let line = "watch --network n";
        let mut child = self.command("h1", line)?.stdout(Stdio::piped()).spawn()?;
        let first = child.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next());
        child.kill()?;
        child.wait()?;
        let message = serde_json::from_str(&first.context("pontoon watch printed nothing")??)?;
        shape(&format!("{line}: $"), &message, &mut self.facts);
        Ok(())
    }

    fn command(&self, host: &str, line: &str) -> Result<Command> {
        let mut command = Command::new(program(self.cli)?);
        command.env("PONTOON_HOST", format!("unix://{}", self.cluster.file(host).join("pontoon.sock").display()));
        command.env("XDG_CONFIG_HOME", self.cluster.dir()).env_remove("PONTOON_CONTEXT");
        // `support bundle` must not run the machine's own programs, such as `docker`.
        command.env("PATH", self.cluster.dir());
        for word in line.split(' ') {
            let (name, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
            command.arg(self.variables.get(name).map_or_else(|| word.to_owned(), |value| format!("{value}{rest}")));
        }
        command.args(["-o", "json"]);
        Ok(command)
    }
}

/// Adds a fact with the path and the type of each value. Omits `null`, and lists' items without fields: such values
/// depend on the moment.
pub(super) fn shape(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().filter(|item| item.is_object()).for_each(|item| shape(&format!("{path}[]"), item, facts));
            "array"
        }
        Value::Object(fields) => {
            if !MAPS.iter().any(|name| path.ends_with(name)) {
                fields.iter().for_each(|(name, field)| shape(&format!("{path}.{name}"), field, facts));
            }
            "object"
        }
    };
    facts.insert(format!("{path} {kind}"));
}
