//! `pontoon why`: gathers the facts about a connection from the nodes of its ends.

mod call;
pub(super) mod end;
mod follow_up;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_proto::v1::why_service_server::WhyService;
use pontoon_rules::why::{Gathered, Knowledge, Question, Silence, WalkStep, Way, of_families, verdict, walk, ways};
use pontoon_store::model::admin::Role;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::movable::MovableAddress;
use pontoon_store::model::state::State;
use tonic::{Code, Request, Response, Status};

use super::address::holders;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::monitors::hosts;
use crate::member::objects::find_node;
use crate::member::read::{ReadBasis, ReadExtent};

/// Maximum time for the facts of one end. Its tests take up to six seconds.
const FACTS_TIMEOUT: Duration = Duration::from_secs(8);

/// Why service of the admin API.
#[derive(Debug)]
pub(crate) struct Explanations(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl WhyService for Explanations {
    async fn why(&self, request: Request<v1::WhyRequest>) -> Result<Response<v1::WhyResponse>, Status> {
        let may_leave = request.extensions().get::<Role>().is_some_and(|role| *role > Role::Viewer);
        let question = Question::parse(&request.get_ref().from, &request.get_ref().to).map_err(DaemonError::from)?;
        let mut inquiry = Inquiry::new(self.0.clone(), question.clone(), may_leave).await?;

        let mut walks = inquiry.walks().await;
        if inquiry.question != question {
            inquiry
                .warnings
                .push("the client uses the network of another container, which stands in for it".to_owned());
            walks = inquiry.walks().await;
        }
        Ok(Response::new(v1::WhyResponse { warnings: inquiry.warnings, ..verdict(&question, walks) }))
    }
}

/// The work on one question.
struct Inquiry {
    daemon: Arc<Daemon>,
    member: Arc<Member>,
    /// The question. It changes if the client turns out to use another container's network.
    question: Question,
    /// True if the user may probe addresses that are not the cluster's.
    may_leave: bool,
    basis: ReadBasis,
    /// The state with this node's own containers, if no majority has answered.
    own: Option<State>,
    holders: Vec<v1::MovableHolder>,
    warnings: Vec<String>,
}

impl Inquiry {
    async fn new(daemon: Arc<Daemon>, question: Question, may_leave: bool) -> Result<Self, DaemonError> {
        let member = daemon.member()?;
        let read = v1::ReadOptions { stale: member.store().live_leader().is_none() };
        let basis = member.read(Some(read), ReadExtent::Everything).await;
        question.nodes().try_for_each(|node| find_node(&basis.look(&member), node).map(drop))?;

        let is_called = |of: &&MovableAddress| question.addresses().any(|address| of.addresses.contains(&address));
        let movables: Vec<_> = basis.look(&member).movables.values().filter(is_called).cloned().collect();
        let (holders, mut warnings) = holders(&daemon, &member, &basis, &movables).await;

        let is_current = basis.of(&basis.look(&member)).linearizable;
        let own = (!is_current).then(|| daemon.names.own_state(&member));
        if !is_current {
            let effect = "so the names, health and rules of other hosts may be outdated";
            warnings.push(format!("could not ask a majority, {effect}; see pontoon status"));
        }
        Ok(Self { daemon, member, question, may_leave, basis, own, holders, warnings })
    }

    fn knowing<T>(&self, decide: impl FnOnce(&Knowledge<'_>) -> T) -> T {
        let services = self.member.own.services.facts();

        self.daemon.names.with_facts(&self.member, |names, ended| {
            let state = self.basis.look(&self.member);
            let state = self.own.as_ref().unwrap_or(&state);
            decide(&Knowledge { state, names, services: &services, ended, holders: &self.holders })
        })
    }

    /// Returns one walk for each tested pair.
    async fn walks(&mut self) -> Vec<Vec<WalkStep>> {
        let mut pairs = match self.knowing(|known| ways(known, &self.question)) {
            Err(absent) => vec![vec![self.call(absent).await.unwrap_or_else(|failed| vec![failed])]],
            Ok((ways, all)) => {
                if all > ways.len() {
                    self.warnings.push(format!("tested {} of {all} pairs: use NAME@NODE for the others", ways.len()));
                }
                let of_pair =
                    ways.iter().map(|families| join_all(Vec::from_iter(families.iter().map(|way| self.walk(way)))));
                join_all(Vec::from_iter(of_pair)).await
            }
        };

        self.follow_up(pairs.iter_mut().flatten().collect()).await;
        pairs.into_iter().map(of_families).collect()
    }

    async fn walk(&self, way: &Way) -> Vec<WalkStep> {
        walk(&self.question, way, &self.gather(way, way.questions(&self.question)).await)
    }

    async fn gather(&self, way: &Way, [sender, receiver]: [v1::EndQuestion; 2]) -> [Gathered; 2] {
        let [client, server] = way.ends.each_ref().map(|end| end.endpoint.node);

        if sender.excused {
            let excuse = || v1::InquireRequest { excused: sender.endpoint, ..Default::default() };
            // The next question reports a silent node.
            let _ = tokio::join!(self.ask(client, excuse()), self.ask(server, excuse()));
        }
        tokio::join!(self.ask_end(client, sender), self.ask_end(server, receiver)).into()
    }

    async fn ask_end(&self, node: NodeId, end: v1::EndQuestion) -> Gathered {
        self.ask(node, v1::InquireRequest { end: Some(end), ..Default::default() }).await?.end.ok_or(Silence::Older)
    }

    async fn ask(&self, node: NodeId, request: v1::InquireRequest) -> Result<v1::InquireResponse, Silence> {
        let outage = || self.member.outages().remove(&node).map(Silence::Outage);
        if outage().is_some() {
            // The user may have repaired the node a moment ago.
            hosts::test_all(&self.member, vec![node]).await;
            outage().map_or(Ok(()), Err)?;
        }

        match self.daemon.slot.inquire(node, request, FACTS_TIMEOUT).await {
            Ok(answer) => Ok(answer),
            Err(status) if status.code() == Code::Unimplemented => Err(Silence::Older),
            Err(_) => {
                hosts::test_new(&self.member, [node]).await;
                Err(outage().unwrap_or(Silence::Unexplained))
            }
        }
    }
}
