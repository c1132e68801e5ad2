//! What the engines know of a container that the state lacks, or that does not run.

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{ContainerRun, Finding, StepKind, WhyStep};

use super::question::Called;
use super::{FollowUp, Missing, Question, WalkStep};
use crate::diagnosis::events::has_failed;
use crate::engine::named_networks;

/// Time after which Docker takes a start for a success, in milliseconds.
const STABLE_MS: u64 = 10_000;
/// Exit codes of a shell for a program that it cannot run or find.
const UNRUNNABLE: [i64; 2] = [126, 127];

impl Missing {
    /// Returns the question for the container with a called name.
    pub(super) fn called(called: &Called) -> FollowUp {
        FollowUp::Engines(Self { name: called.name.clone(), node: called.node.clone() })
    }

    /// Returns the question for a stopped or unhealthy container. `None`: the container is not Docker's.
    pub(super) fn stopped(endpoint: &Endpoint, node: &str) -> Option<FollowUp> {
        let missing = Self { name: endpoint.name.clone(), node: Some(node.to_owned()) };
        endpoint.is_of_docker().then_some(FollowUp::Engines(missing))
    }

    /// Returns the question for the container whose network a client uses.
    pub fn through_owner(&self, question: &Question, run: &ContainerRun, node: &str) -> Option<Question> {
        let from = Called { name: run.shares_with.to_ascii_lowercase(), address: None, node: Some(node.to_owned()) };
        let shares = run.status == "running" && !from.name.is_empty() && !run.has_old_namespace;
        let applies = shares && self.name == question.from.name;

        applies.then(|| Question { from, ..question.clone() })
    }

    /// Makes a step exact with the container that the engine of a node has.
    pub fn explain(&self, step: &mut WalkStep, state: &State, question: &Question, run: &ContainerRun, node: &str) {
        let is_backend = step.message.kind() == StepKind::Service && self.node.is_some();
        let mut exact = match run.status.as_str() {
            _ if is_in_loop(run) => restart_loop(run, node),
            "paused" if is_backend => WalkStep::failure(
                StepKind::Container,
                format!("{} on {node} is paused", run.name),
                "resume the container",
            )
            .run(node, ShellCommand::new("docker unpause").arg(&run.name)),
            "running" if is_backend => match failed_check(run, node) {
                Some(step) => step,
                None => return,
            },
            "running" | "paused" => running(state, question, run, node),
            _ => ended(run, node),
        };

        // Such a client may still reach its server in another way.
        if self.name == question.from.name && matches!(exact.message.kind(), StepKind::Network | StepKind::Host) {
            exact.message.evidence = format!("cannot test the connection: {}", exact.message.evidence);
        }
        if step.message.kind() == StepKind::Service {
            exact.message.set_kind(StepKind::Service);
            exact.message.evidence = format!("the service has no ready backend; {}", exact.message.evidence);
        }

        *step = exact;
    }

    /// Makes the step for a stopped container exact with the finding of `doctor` about the engine of its node.
    #[doc(hidden)]
    pub fn blame_engine(&self, step: &mut WalkStep, failure: &Finding, node: &str) {
        let evidence = format!("{}; on {node}, {}", step.message.evidence, failure.evidence);

        *step = WalkStep::failure(step.message.kind(), evidence, "start Docker, and then the container")
            .run(node, "systemctl start docker")
            .run(node, ShellCommand::new("docker start").arg(&self.name));
    }
}

impl WalkStep {
    /// Adds an engine that may have the container behind an unknown name, and does not answer.
    #[doc(hidden)]
    pub fn add_silent_engine(&mut self, failure: &Finding, node: &str) {
        self.message.evidence += &format!("; on {node}, {}", failure.evidence);
        self.message.cure =
            format!("if the container belongs on {node}: {}; otherwise {}", failure.cure, self.message.cure);
    }

    /// Adds a node that may have the container behind an unknown name. `silence`: the step about that node.
    #[doc(hidden)]
    pub fn add_silent_node(&mut self, silence: Self, node: &str) {
        let WhyStep { evidence, cure, mut commands, .. } = silence.message;
        let own = &mut self.message;

        own.evidence = format!("as far as this host knows, {}; but {evidence}", own.evidence);
        own.cure = format!("if the container belongs on {node}: {cure}; otherwise {}", own.cure);
        commands.append(&mut own.commands);
        own.commands = commands;
    }
}

/// Returns the step for a container whose latest health check has failed.
pub(super) fn failed_check(run: &ContainerRun, node: &str) -> Option<WalkStep> {
    let check = run.failed_check.as_ref()?;
    let output = if check.output.is_empty() { String::new() } else { format!(": {}", check.output) };
    let evidence = format!("the health check fails in {} on {node} (exit code {}{output})", run.name, check.exit_code);

    // Most checks end with `|| exit 1`, which hides the shell's code.
    let lacks_program = [": not found", "command not found", "executable file not found"];
    if UNRUNNABLE.contains(&check.exit_code) || lacks_program.iter().any(|words| check.output.contains(words)) {
        let cure =
            "the check cannot run its program: correct the healthcheck or the image, and create the container again";
        return Some(WalkStep::failure(StepKind::Container, evidence, cure));
    }

    let cure =
        "unless the server is still starting, mend it or restart it; if the server works, correct the healthcheck";
    Some(
        WalkStep::failure(StepKind::Container, evidence, cure)
            .run(node, ShellCommand::new("docker restart").arg(&run.name)),
    )
}

/// Returns whether a container is in a restart loop. Such a container also runs for moments.
pub(super) fn is_in_loop(run: &ContainerRun) -> bool {
    run.status == "restarting" || run.status == "running" && run.restarts >= 2 && run.age_ms < STABLE_MS
}

pub(super) fn restart_loop(run: &ContainerRun, node: &str) -> WalkStep {
    let last = if run.status == "restarting" { format!("; {}", ending(run)) } else { String::new() };
    let evidence = format!("{} on {node} is in a restart loop (restarts: {}{last})", run.name, run.restarts);

    WalkStep::failure(StepKind::Container, evidence, "find the cause in the container's log").run(node, logs(run))
}

fn logs(run: &ContainerRun) -> ShellCommand {
    ShellCommand::new("docker logs --tail 20").arg(&run.name)
}

/// Describes how the container has ended.
fn ending(run: &ContainerRun) -> String {
    match run.status.as_str() {
        _ if !run.error.is_empty() => format!("its start has failed: {}", run.error),
        _ if run.out_of_memory => "it has run out of memory".to_owned(),
        "created" => "it has never started".to_owned(),
        _ => format!("exit code {}", run.exit_code),
    }
}

/// Returns the step for a container that does not run.
fn ended(run: &ContainerRun, node: &str) -> WalkStep {
    let evidence = format!("{} on {node} does not run ({})", run.name, ending(run));
    let is_dropped = !run.dropped_network.is_empty();
    let first = if has_failed(run) { "mend the cause, and " } else { "" };
    let with = if is_dropped { " with its network, which Docker has dropped; repeat any --ip and --alias" } else { "" };

    let mut step = WalkStep::failure(StepKind::Container, evidence, format!("{first}start the container{with}"));
    if has_failed(run) {
        step = step.run(node, logs(run));
    }
    if is_dropped {
        step = step.run(node, ShellCommand::new("docker network connect").arg(&run.dropped_network).arg(&run.name));
    }
    step.run(node, ShellCommand::new("docker start").arg(&run.name))
}

/// Returns the step for a container that runs, although the state has no such name.
fn running(state: &State, question: &Question, run: &ContainerRun, node: &str) -> WalkStep {
    let ContainerRun { name, shares_with: owner, networks, .. } = run;

    if run.has_old_namespace {
        let evidence =
            format!("{name} on {node} has lost the network of {owner}, which has stopped since {name} started");
        return WalkStep::failure(StepKind::Container, evidence, format!("restart the container while {owner} runs"))
            .run(node, ShellCommand::new("docker restart").arg(name));
    }
    if !owner.is_empty() {
        let evidence = format!("{name} on {node} uses the network of {owner}, and has no name of its own");
        let corrected = Question { to: question.to.renamed(owner), ..question.clone() };
        return WalkStep::failure(StepKind::Name, evidence, format!("call {owner}, or give it the alias"))
            .run("", corrected.command());
    }

    if let Some(Network { name: network, .. }) =
        named_networks(state).find(|own| run.local_networks.contains(&own.name))
    {
        let evidence = format!("{name} on {node} is on a local network {network}, and not on the cluster's {network}");
        let cure = "remove the containers of the local network, and that network; give the network driver: pontoon in \
                    the compose file, and create the containers again";
        return WalkStep::failure(StepKind::Network, evidence, cure);
    }
    if state.networks.values().any(|network| networks.contains(&network.name)) {
        let evidence = format!("{name} runs on {node}, but this node has not learnt of it under that name");
        let cure = format!("ask again, or on {node}; pontoon status there shows whether the host is cut off");
        return WalkStep::failure(StepKind::Host, evidence, cure);
    }

    let others = if networks.is_empty() { "none".to_owned() } else { networks.join(", ") };
    let evidence = format!("{name} runs on {node}, but on no network of Pontoon (its networks: {others})");
    if ["host", "none"].iter().any(|mode| networks.iter().any(|network| network == mode)) {
        let cure = "create the container on a network, without network_mode";
        return WalkStep::failure(StepKind::Network, evidence, cure);
    }

    let step = WalkStep::failure(StepKind::Network, evidence, "connect the container, also in its compose file");
    let is_other_end =
        |endpoint: &&Endpoint| endpoint.called().any(|name| name == question.from.name || name == question.to.name);
    let other_end = state.endpoints.values().find(is_other_end);
    match other_end.and_then(|endpoint| state.networks.get(&endpoint.network)) {
        Some(network) => step.run(node, ShellCommand::new("docker network connect").arg(&network.name).arg(name)),
        None => step,
    }
}
