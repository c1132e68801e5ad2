//! Plants the faults of the catalogue in one cluster. A real client judges each answer of `why`, and each cure.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, FarSide, IMAGE};
use pontoon_tests::{time_limit, wait_for};
use serde_json::Value;

use crate::docker::on_engines;
use crate::services::engines::TWO;
use crate::services::{items, mentions};
use crate::why::faults::doctor_finds;
use crate::why::{ask, type_line};

/// Time limit for the effect of a fault or of a cure, which may include a boot.
const LATER: Duration = Duration::from_secs(60);
/// Time limit of the real client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The site before each fault.
const SITE: &str = "
    h1# pontoon network create app --subnet 10.9.0.0/24 --wait
    h1# docker run -d --restart always --net app --name web IMAGE
    h2# docker run -d --restart always --net app --name db -p 8080:80 SERVER";

/// A fault with its right answer.
///
/// A script has a command in each line: `h1# COMMAND` for a host, and `h1/web# COMMAND` for the network namespace of a
/// container, `router# COMMAND` for the router, and `lan# COMMAND` for the switch. `until COMMAND` repeats the command. `CLI`, `SRV` and `NET` are new names for each fault.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Fault {
    pub(super) name: &'static str,
    pub(super) plant: &'static str,
    pub(super) question: &'static str,
    /// Words in the summary. Empty: the fault must not harm the client.
    pub(super) cause: &'static str,
    /// True if no probe can show the failure. The answer is then a warning.
    pub(super) is_doubt: bool,
    /// Script of the client. Empty: it fetches a small file.
    pub(super) fetch: &'static str,
    /// Words in the cure, and the script of a user who follows them. Empty: the user types the printed commands.
    pub(super) by_hand: (&'static str, &'static str),
    /// Script that restores the site after the cure.
    pub(super) undo: &'static str,
    /// Host of the client.
    pub(super) client: usize,
    /// Host that gets the question. `None`: any host.
    pub(super) asked: Option<usize>,
    /// Words in a finding of `doctor` on the first host.
    pub(super) doctor: &'static str,
    /// Words in a problem of `status` on the first host.
    pub(super) status: &'static str,
}

/// A fault in a cluster.
struct Trial<'a> {
    cluster: &'a mut Cluster,
    fault: Fault,
    /// Makes the names unique.
    number: usize,
    asked: usize,
}

impl Trial<'_> {
    fn fill(&self, text: &str) -> String {
        let text = text.replace("SERVER", "IMAGE httpd -f -p 80 -h /etc").replace("IMAGE", IMAGE);
        let text = text.replace("HOST_NAMESPACE", self.cluster.hosts()[0].netns.name());
        let named = |text: String, word: &str| text.replace(word, &format!("{}{}", word.to_lowercase(), self.number));
        ["CLI", "SRV", "NET"].into_iter().fold(text, named)
    }

    /// Replaces `VETH` with the first host's end of the interface `eth1` of `CLI`.
    fn with_client_port(&self, command: &str) -> Result<String> {
        if !command.contains("VETH") {
            return Ok(command.to_owned());
        }

        let index = self.cluster.engine(0).exec(&self.fill("CLI"), "cat /sys/class/net/eth1/iflink")?;
        let links = self.cluster.hosts()[0].netns.run("ip", &["-o", "link"])?;
        let link = links.lines().find_map(|line| line.strip_prefix(&format!("{}: ", index.trim()))?.split('@').next());
        Ok(command.replace("VETH", link.context("no port")?))
    }

    fn run(&mut self, script: &str) -> Result<()> {
        for line in self.fill(script).lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (place, command) = line.split_once("# ").with_context(|| format!("no place in {line}"))?;
            let host = usize::from(place.starts_with("h2"));
            let command = &*self.with_client_port(command)?;

            match (place.split_once('/'), command.strip_prefix("until ")) {
                _ if place == "router" => drop(self.cluster.router().run("sh", &["-ec", command])?),
                _ if place == "lan" => drop(self.cluster.lan().run("sh", &["-ec", command])?),
                (Some((_, name)), _) => drop(self.cluster.engine(host).netns(name)?.run("sh", &["-ec", command])?),
                (None, Some(command)) => wait_for(command, LATER, || type_line(self.cluster, &[], host, command))?,
                (None, None) => type_line(self.cluster, &[], host, command)?,
            }
        }
        Ok(())
    }

    /// Lets the real client of a question fetch a file.
    fn fetch(&self, question: &str) -> Result<()> {
        let (client, server) = question.split_once(' ').context("no server")?;
        let timeout = time_limit(CLIENT_TIMEOUT);
        if client != "outside" {
            let wget = format!("wget -qO- http://{server}/hostname");
            let script = if self.fault.fetch.is_empty() { wget } else { self.fill(self.fault.fetch) };
            let arguments = ["exec", client, "timeout", &timeout.as_secs().to_string(), "sh", "-c", &script];
            return self.cluster.engine(self.fault.client).docker_args(&arguments).map(drop);
        }

        let (host, port) = server.split_once(':').context("no port")?;
        let address = (self.cluster.hosts()[usize::from(host == "h2")].address, port.parse()?).into();
        let mut stream = self.cluster.outside().enter(|| Ok(TcpStream::connect_timeout(&address, timeout)?))?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;
        Ok(stream.read_exact(&mut [0])?)
    }

    /// Waits until the client succeeds, and until `why` has seen its own probe pass.
    fn works(&self, question: &str) -> Result<()> {
        wait_for(&format!("the client of {question}"), LATER, || self.fetch(question))?;
        wait_for(&format!("a success for {question}"), LATER, || {
            let answer = ask(self.cluster, self.asked, question)?;
            let is_probed = items(&answer["steps"]).any(|step| step["kind"] == "probe" && step["level"] == "ok");
            ensure!(answer["works"] == true && is_probed, "{answer}");
            Ok(())
        })
    }

    /// Returns the failed step with the cause. The cause may need a moment to show, but no answer may be a success.
    fn diagnosis(&self, question: &str) -> Result<Value> {
        wait_for("the client's failure", LATER, || self.fetch(question).err().context("the client succeeds"))?;

        let cause = self.fill(self.fault.cause);
        let has_cause = |answer: &Value| answer["summary"].as_str().is_some_and(|summary| summary.contains(&cause));
        let answer = wait_for(&format!("the cause {cause:?}"), LATER, || {
            let answer = ask(self.cluster, self.asked, question)?;
            ensure!(has_cause(&answer) || answer["works"] == true, "{answer}");
            Ok(answer)
        })?;
        let step = items(&answer["steps"]).last().context("no step")?;
        let level = if self.fault.is_doubt { "warning" } else { "failure" };
        ensure!(step["level"] == level && has_cause(&answer), "the client fails: {answer}");
        Ok(step.clone())
    }

    fn others_agree(&self) -> Result<()> {
        let Fault { doctor, status, .. } = self.fault;
        if !doctor.is_empty() {
            doctor_finds(self.cluster, 0, &[doctor])?;
        }
        self.status_has(status, true)
    }

    fn status_has(&self, words: &str, is_expected: bool) -> Result<()> {
        if words.is_empty() {
            return Ok(());
        }
        wait_for(&format!("a status with {words:?}: {is_expected}"), LATER, || {
            let problems = &self.cluster.status(0)?["problems"];
            ensure!(mentions(problems, &[words]) == is_expected, "{problems}");
            Ok(())
        })
    }

    /// Follows the cure of a step. Returns the question, which the cure may have corrected.
    fn cure(&mut self, step: &Value, mut question: String) -> Result<String> {
        let (words, script) = self.fault.by_hand;
        if !words.is_empty() {
            ensure!(step["cure"].to_string().contains(words), "no {words:?} in the cure of {step}");
            return self.run(script).map(|()| question);
        }

        ensure!(items(&step["commands"]).count() > 0, "no command in {step}");
        for command in items(&step["commands"]) {
            let line = command["line"].as_str().context("no line")?;
            match line.strip_prefix("pontoon why ") {
                Some(corrected) => corrected.clone_into(&mut question),
                None => type_line(self.cluster, &[], usize::from(command["node_name"] == "h2"), line)?,
            }
        }
        Ok(question)
    }

    fn judge(&mut self) -> Result<()> {
        let mut question = self.fill(self.fault.question);
        self.run(self.fault.plant)?;

        if !self.fault.cause.is_empty() {
            let step = self.diagnosis(&question)?;
            println!("  {}\n  {} {}", step["evidence"], step["cure"], step["commands"]);
            self.others_agree()?;
            question = self.cure(&step, question)?;
        }
        self.works(&question)?;
        self.status_has(self.fault.status, false)
    }

    fn restore(&mut self) -> Result<()> {
        self.run(self.fault.undo)?;
        self.run("h1# docker rm -f CLI SRV || true\nh2# docker rm -f CLI SRV || true")?;

        self.fault = Fault::default();
        self.is_sound()
    }

    fn is_sound(&self) -> Result<()> {
        for question in ["web db:80", "web pay.example.com:80"] {
            wait_for(&format!("a sound site for {question}"), LATER, || self.fetch(question))?;
        }
        self.cluster.wait_all_ready()
    }
}

/// Judges each fault, with the host that gets the question unless the fault needs a certain host.
pub(super) fn judge_all(faults: Vec<(Fault, usize)>) -> Result<()> {
    on_engines(&TWO, |cluster| {
        let own_name = format!("--host-record=own.example.com,{}", cluster.hosts()[0].address);
        let _far = FarSide::start_with(cluster, &[&own_name])?;
        let mut site = Trial { cluster, fault: Fault::default(), number: 0, asked: 0 };
        site.run(SITE)?;
        site.is_sound()?;

        let mut wrong = Vec::new();
        for (number, (fault, host)) in (1..).zip(faults) {
            println!("{}", fault.name);
            let mut trial = Trial { cluster: &mut *site.cluster, fault, number, asked: fault.asked.unwrap_or(host) };

            if let Err(error) = trial.judge() {
                println!("  WRONG: {error:#}");
                wrong.push(fault.name);
            }
            trial.restore().with_context(|| format!("after {:?}; wrong so far: {wrong:?}", fault.name))?;
        }
        if !wrong.is_empty() {
            bail!("wrong answers or cures: {wrong:?}");
        }
        Ok(())
    })
}
