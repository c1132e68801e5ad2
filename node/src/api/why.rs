//! `pontoon why`: gathers the facts about a connection from the nodes of its ends. `pontoon_rules::diagnosis::why` interprets the
//! facts.
//!
//! - `call`: connections that enter or leave the cluster's networks
//! - `follow_up`: further questions after a step
//! - `end`, `egress`, `lookup`: the answers of an asked node

mod call;
pub(super) mod egress;
pub(super) mod end;
mod follow_up;
pub(super) mod lookup;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use pontoon_proto::v1;
use pontoon_proto::v1::why_service_server::WhyService;
use pontoon_rules::cluster::hosts::Outage;
use pontoon_rules::diagnosis::why::{
    ClusterFacts, ContainerPair, EndAnswer, NoAnswer, Question, WalkStep, find_pairs, of_families, verdict, walk,
};
use pontoon_store::model::admin::Role;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::movable::MovableAddress;
use pontoon_store::model::object::NodeState;
use pontoon_store::model::state::State;
use tonic::{Code, Request, Response, Status};

use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::features::dns;
use crate::features::movable::api::{Holders, ask_holders};
use crate::member::Member;
use crate::member::objects::find_node;
use crate::member::peers::hosts;
use crate::member::read::{ReadBasis, ReadExtent};

/// Maximum time for the facts of one end. Its tests take up to six seconds.
const FACTS_TIMEOUT: Duration = Duration::from_secs(8);

/// Why service of the admin API.
#[derive(Debug)]
pub(crate) struct Explanations(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl WhyService for Explanations {
    async fn why(&self, request: Request<v1::WhyRequest>) -> Result<Response<v1::WhyResponse>, Status> {
        let may_probe_outside = request.extensions().get::<Role>().is_some_and(|role| *role > Role::Viewer);
        let request = request.get_ref();
        let question = Question::parse(&request.from, &request.to).map_err(DaemonError::from)?;

        let mut investigation = Investigation::new(self.0.clone(), question.clone(), may_probe_outside).await?;
        let mut walks = investigation.walks().await;

        // A follow-up has replaced the client, so the first walks have tested the wrong container.
        if investigation.question != question {
            let warning = "the client uses the network of another container, which stands in for it";
            investigation.warnings.push(warning.to_owned());
            walks = investigation.walks().await;
        }

        let mut answer = verdict(&question, walks);
        answer.warnings.extend(investigation.warnings);
        Ok(Response::new(answer))
    }
}

/// The work on one question.
struct Investigation {
    daemon: Arc<Daemon>,
    member: Arc<Member>,
    /// The question. It changes if the client turns out to use another container's network.
    question: Question,
    /// True if the user may probe addresses that are not the cluster's.
    may_probe_outside: bool,
    /// Source of the cluster's state.
    basis: ReadBasis,
    /// Holders of the movable addresses in the question.
    holders: Vec<v1::MovableHolder>,
    /// Limits of the answer, such as nodes that could not be asked.
    warnings: Vec<String>,
}

impl Investigation {
    /// Reads the state, and asks for the holders of movable addresses. Fails if the question names an unknown node.
    async fn new(daemon: Arc<Daemon>, question: Question, may_probe_outside: bool) -> Result<Self, DaemonError> {
        let member = daemon.member()?;

        // A diagnosis must work without a majority, so the read waits for no missing leader.
        let read = v1::ReadOptions { stale: member.store().live_leader().is_none() };
        let basis = member.read(Some(read), ReadExtent::Everything).await;
        for node in question.nodes() {
            find_node(&basis.state(&member), node)?;
        }

        let movables = movables_in(&basis.state(&member), &question);
        let Holders { holders, mut warnings } = ask_holders(&daemon, &member, &basis, &movables).await;

        let is_current = basis.of(&basis.state(&member)).linearizable;
        if !is_current {
            let effect = "so the names, health and rules of other hosts may be outdated";
            warnings.push(format!("could not ask a majority, {effect}; see pontoon status"));
        }

        Ok(Self { daemon, member, question, may_probe_outside, basis, holders, warnings })
    }

    /// Calls a function with the facts that need no probe. The state is locked only during the call.
    fn with_facts<T>(&self, decide: impl FnOnce(&ClusterFacts<'_>) -> T) -> T {
        let services = self.member.container_facts();

        dns::with_facts(&self.member, |names, ended| {
            let state = &*self.basis.state(&self.member);
            decide(&ClusterFacts { state, names, services: &services, ended, holders: &self.holders })
        })
    }

    /// Returns one walk for each tested pair of client and server. A walk is the list of steps up to the first failure.
    async fn walks(&mut self) -> Vec<Vec<WalkStep>> {
        // A pair first gets a walk for each address family. `of_families` joins these walks.
        let mut walks_by_pair = match self.with_facts(|facts| find_pairs(facts, &self.question)) {
            Ok((pairs, total)) => {
                if total > pairs.len() {
                    self.warnings
                        .push(format!("tested {} of {total} pairs: use NAME@NODE for the others", pairs.len()));
                }

                let mut tests = Vec::new();
                for families in &pairs {
                    let walks = Vec::from_iter(families.iter().map(|pair| self.walk(pair)));
                    tests.push(join_all(walks));
                }
                join_all(tests).await
            }
            // The state has no such pair of containers, but an end may be outside the networks.
            Err(absent) => {
                let steps = self.walk_call(absent).await.unwrap_or_else(|failed| vec![failed]);
                vec![vec![steps]]
            }
        };

        self.follow_up(walks_by_pair.iter_mut().flatten().collect()).await;
        Box::pin(self.confirm_all(walks_by_pair.iter_mut().flatten().collect())).await;
        walks_by_pair.into_iter().map(of_families).collect()
    }

    /// Tests a pair in one address family.
    async fn walk(&self, pair: &ContainerPair) -> Vec<WalkStep> {
        let mut facts = self.gather(pair, pair.questions(&self.question)).await;
        self.check_queue(pair, pair.questions(&self.question), &mut facts).await;
        walk(&self.question, pair, &facts)
    }

    /// Asks the server's node again for the connections that wait. Its first answer can precede the probe.
    async fn check_queue(
        &self,
        pair: &ContainerPair,
        [_, question]: [v1::EndQuestion; 2],
        answers: &mut [EndAnswer; 2],
    ) {
        let [_, Ok(facts)] = answers else { return };
        if facts.unaccepted > 0 || facts.listeners.is_empty() {
            return;
        }

        // A question without another end tests no path.
        let question = v1::EndQuestion { peer: question.endpoint, ..question };
        if let Ok(again) = self.ask_end(pair.ends[1].endpoint.node, question).await {
            facts.unaccepted = again.unaccepted;
            facts.stopped_process = again.stopped_process;
        }
    }

    /// Asks the nodes of client and server at the same time. In both arrays, the client comes first.
    async fn gather(&self, pair: &ContainerPair, questions: [v1::EndQuestion; 2]) -> [EndAnswer; 2] {
        let [client_node, server_node] = pair.ends.each_ref().map(|end| end.endpoint.node);
        let [client_question, server_question] = questions;

        // Both hosts check the policy, so both must know before the first probe that the audit skips the probes.
        if client_question.excused {
            let excuse = || v1::InquireRequest { excused: client_question.endpoint, ..Default::default() };
            // The next question reports a silent node.
            let _ = tokio::join!(self.ask(client_node, excuse()), self.ask(server_node, excuse()));
        }

        let (client, server) =
            tokio::join!(self.ask_end(client_node, client_question), self.ask_end(server_node, server_question));
        [client, server]
    }

    /// Asks a node for the facts about one end.
    async fn ask_end(&self, node: NodeId, question: v1::EndQuestion) -> EndAnswer {
        let answer = self.ask(node, v1::InquireRequest { end: Some(question), ..Default::default() }).await?;
        // An older daemon ignores the unknown field of the request.
        let mut facts = answer.end.ok_or(NoAnswer::Older)?;
        self.hide_output(facts.run.as_mut());
        Ok(facts)
    }

    /// Keeps the output of health checks from a viewer, because a program may print a secret there.
    fn hide_output<'a>(&self, runs: impl IntoIterator<Item = &'a mut v1::ContainerRun>) {
        let checks = runs.into_iter().filter_map(|run| run.failed_check.as_mut());
        checks.filter(|_| !self.may_probe_outside).for_each(|check| check.output.clear());
    }

    /// Asks a node. The error is the reason for a missing answer.
    async fn ask(&self, node: NodeId, request: v1::InquireRequest) -> Result<v1::InquireResponse, NoAnswer> {
        self.await_node(node, self.daemon.slot.inquire(node, request, FACTS_TIMEOUT)).await
    }

    /// Sends a question to a node, unless the node is down.
    async fn await_node<T>(&self, node: NodeId, answer: BoxFuture<'static, Result<T, Status>>) -> Result<T, NoAnswer> {
        if self.outage(node).is_some() {
            // The user may have repaired the node a moment ago.
            hosts::test_all(&self.member, vec![node]).await;
            if let Some(outage) = self.outage(node).filter(|outage| !self.is_slow(node, *outage)) {
                return Err(outage);
            }
        }

        match answer.await {
            Ok(answer) => Ok(answer),
            Err(status) if status.code() == Code::Unimplemented => Err(NoAnswer::Older),
            Err(_) => {
                // The node may have failed since its latest test.
                hosts::test_new(&self.member, [node]).await;
                Err(self.outage(node).unwrap_or(NoAnswer::Unexplained))
            }
        }
    }

    /// Returns whether the leader still hears a daemon that has missed the deadline of a test.
    fn is_slow(&self, node: NodeId, outage: NoAnswer) -> bool {
        let is_ready = self.member.replica().nodes.get(&node).is_some_and(|node| node.state == NodeState::Ready);
        outage == NoAnswer::Outage(Outage::DaemonHung) && is_ready && self.member.store().live_leader().is_some()
    }

    /// Returns the outage of a node, according to the latest test.
    fn outage(&self, node: NodeId) -> Option<NoAnswer> {
        self.member.paths().outages().remove(&node).map(NoAnswer::Outage)
    }
}

/// Returns the movable addresses that a question names.
fn movables_in(state: &State, question: &Question) -> Vec<MovableAddress> {
    let is_named = |movable: &&MovableAddress| question.addresses().any(|address| movable.addresses.contains(&address));
    state.movables.values().filter(is_named).cloned().collect()
}
