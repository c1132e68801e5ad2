//! The further questions that make a failed step exact, or that confirm a success.

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::diagnosis::doctor::Severity;
use pontoon_rules::diagnosis::why::{FollowUp, Missing, NoAnswer, WalkStep};
use pontoon_store::model::object::Node;

use super::{FACTS_TIMEOUT, Investigation};
use crate::features::diagnosis::locate::ClusterTrace;
use crate::features::diagnosis::{locate, traces};
use crate::member::cluster_view::{address_findings, with_cluster_view};
use crate::requests::inquiry::MAX_CALLS;

/// Maximum number of walks with a further question.
const MAX_FOLLOW_UPS: usize = 4;

impl Investigation {
    /// Asks the further questions of the shortest walks, because the answer shows the earliest failure.
    pub(super) async fn follow_up(&mut self, mut walks: Vec<&mut Vec<WalkStep>>) {
        self.check_own_address(&mut walks);

        walks.sort_by_key(|steps| steps.len());
        let last_steps = walks.into_iter().filter_map(|steps| steps.last_mut());
        let (mut steps, others): (Vec<_>, Vec<_>) = last_steps.partition(|step| step.follow_up().is_some());
        steps.truncate(MAX_FOLLOW_UPS);
        join_all(Vec::from_iter(others.into_iter().take(MAX_FOLLOW_UPS).map(|step| self.call_daemon(step)))).await;

        // Traces run at the same time. A question to the engines can change `self`, so the other questions run in turn.
        join_all(Vec::from_iter(steps.iter_mut().map(|step| self.trace(step)))).await;
        join_all(Vec::from_iter(steps.iter_mut().map(|step| self.compare(step)))).await;

        for step in steps {
            match step.follow_up().cloned() {
                Some(FollowUp::Engines(missing)) => self.ask_engines(step, &missing).await,
                Some(FollowUp::History(address)) => {
                    if let Some(event) = self.member.events.history.lock().last_with(&address.to_string()) {
                        step.name_last_holder(address, &event);
                    }
                }
                Some(FollowUp::Trace(_)) | None => {}
            }
        }
    }

    /// Explains the failures between hosts, if this host has lost an address of its node.
    fn check_own_address(&self, walks: &mut [&mut Vec<WalkStep>]) {
        let last_steps = walks.iter_mut().filter_map(|steps| steps.last_mut());
        let mut failed = last_steps.filter(|step| step.fails_between_hosts()).peekable();
        if failed.peek().is_none() {
            return;
        }

        let (findings, node) = with_cluster_view(&self.member, |view| {
            (address_findings(view), view.state.nodes.get(&view.me).map(|node| node.name.clone()))
        });
        let lost = findings.into_iter().find(|finding| finding.level == Severity::Failure).map(v1::Finding::from);

        if let Some((lost, node)) = lost.zip(node) {
            failed.for_each(|step| step.blame_address(&lost, &node));
        }
    }

    /// Tests the first connections that have opened further.
    pub(super) async fn confirm_all(&self, walks: Vec<&mut Vec<WalkStep>>) {
        let last_steps = walks.into_iter().filter_map(|steps| steps.last_mut());
        let opened = last_steps.filter(|step| step.confirmation().is_some()).take(MAX_FOLLOW_UPS);
        join_all(Vec::from_iter(opened.map(|step| self.confirm(step)))).await;
    }

    /// Traces packets of a transfer's size, and adds the result to a step.
    async fn confirm(&self, step: &mut WalkStep) {
        let Some(confirmation) = step.confirmation() else { return };
        let trace = ClusterTrace::start(&self.daemon, &self.member, &confirmation.plan()).await;

        let (node, request) = confirmation.request(trace.tag);
        let test = self.daemon.slot.call(node, &request, FACTS_TIMEOUT).await;
        step.confirm(&test.ok().flatten().unwrap_or_default(), &trace.finish(&self.daemon).await);
    }

    /// Finds the place where the probes of a step are lost, if the step asks for a trace.
    async fn trace(&self, step: &mut WalkStep) {
        if let Some(FollowUp::Trace(plan)) = step.follow_up() {
            let located = locate::run(&self.daemon, &self.member, plan).await;
            step.locate(located);
        }
    }

    /// Repeats a failed call to the outside from several hosts, if the step asks for that.
    async fn compare(&self, step: &mut WalkStep) {
        let Some(comparison) = step.comparison() else { return };

        let mut tests = Vec::new();
        for (node, probe) in comparison.probes() {
            tests.push(self.ask(node, v1::InquireRequest { probe: Some(probe), ..Default::default() }));
        }
        let answers = join_all(tests).await;
        step.compare(&Vec::from_iter(answers.into_iter().map(|answer| answer.ok()?.probe)));
    }

    /// Tests the way from this host to the silent host of a step, if the step has one.
    async fn call_daemon(&self, step: &mut WalkStep) {
        let Some(call) = self.with_facts(|facts| facts.daemon_call(step, self.member.node())) else { return };
        let result = traces::send(&self.daemon, &self.member, call.probe()).await;

        if let Some(mut failed) = result.ok().and_then(|result| call.step(&result)) {
            self.trace(&mut failed).await;
            step.explain_silence(failed);
        }
    }

    /// Looks for a missing container in the engines. Explains the step with the latest run, or replaces the question.
    async fn ask_engines(&mut self, step: &mut WalkStep, missing: &Missing) {
        let request = v1::InquireRequest { container: missing.name.clone(), ..Default::default() };
        let mut answers = self.ask_all(missing.node.as_deref(), request).await;
        self.hide_output(answers.iter_mut().flat_map(|(_, answer)| &mut answer.containers));

        let runs = answers.iter().flat_map(|(node, answer)| answer.containers.iter().map(move |run| (&node.name, run)));
        let Some((node, run)) = runs.min_by_key(|(_, run)| run.age_ms) else {
            for (node, answer) in &answers {
                match &answer.engine_failure {
                    Some(failure) if missing.node.is_some() => missing.blame_engine(step, failure, &node.name),
                    Some(failure) => step.add_silent_engine(failure, &node.name),
                    None => {}
                }
            }
            if missing.node.is_none() {
                Box::pin(self.add_silent_node(step, &answers)).await;
            }
            return;
        };

        match missing.through_owner(&self.question, run, node) {
            Some(question) => self.question = question,
            None => self.with_facts(|facts| missing.explain(step, facts.state, &self.question, run, node)),
        }
    }

    /// Adds the first node that is down to the step for an unknown name. This host learns of no new container there.
    async fn add_silent_node(&self, step: &mut WalkStep, answers: &[(Node, v1::InquireResponse)]) {
        let has_answered = |node: &Node| answers.iter().any(|(other, _)| other.id == node.id);
        let outages = self.member.paths().outages();
        let silent = outages.into_iter().find_map(|(id, outage)| {
            let state = self.member.replica();
            let node = state.nodes.get(&id).filter(|node| !node.voter_only && !has_answered(node))?;
            Some((node.name.clone(), outage))
        });
        let Some((node, outage)) = silent else { return };

        let mut silence = WalkStep::of_silence(&node, NoAnswer::Outage(outage));
        self.call_daemon(&mut silence).await;
        step.add_silent_node(silence, &node);
    }

    /// Asks the nodes that can have containers, or only one. Warns of the nodes without an answer.
    pub(super) async fn ask_all(
        &mut self,
        only: Option<&str>,
        request: v1::InquireRequest,
    ) -> Vec<(Node, v1::InquireResponse)> {
        let is_meant = |node: &&Node| !node.voter_only && only.is_none_or(|name| node.name == name);
        let nodes: Vec<Node> = self.member.replica().nodes.values().filter(is_meant).cloned().collect();
        let outages = self.member.paths().outages();

        let asked = nodes.iter().filter(|node| !outages.contains_key(&node.id)).take(MAX_CALLS);
        let requests = asked.map(|node| (node.id, request.clone())).collect();
        let mut answers = locate::ask_each(&self.daemon, requests).await;

        if let Some(silent) = nodes.iter().find(|node| !answers.contains_key(&node.id)) {
            let more = match nodes.len() - answers.len() - 1 {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let warning = format!("could not ask node {}{more}, which may have what is missing here", silent.name);
            self.warnings.push(warning);
        }

        nodes.into_iter().filter_map(|node| answers.remove(&node.id).map(|answer| (node, answer))).collect()
    }
}
