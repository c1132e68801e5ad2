//! `pontoon why`: gathers the facts about a connection from the nodes of its ends.

pub(super) mod end;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_proto::v1::why_service_server::WhyService;
use pontoon_rules::why::{Gathered, Knowledge, Question, Silence, WalkStep, Way, of_families, verdict, walk, ways};
use pontoon_store::model::id::NodeId;
use pontoon_store::model::movable::MovableAddress;
use tonic::{Code, Request, Response, Status};

use super::address::holders;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::monitors::hosts;
use crate::member::objects::find_node;
use crate::member::read::ReadExtent;

/// Maximum time for the facts of one end. Its tests take up to three seconds.
const FACTS_TIMEOUT: Duration = Duration::from_secs(6);

/// Why service of the admin API.
#[derive(Debug)]
pub(crate) struct Explanations(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl WhyService for Explanations {
    async fn why(&self, request: Request<v1::WhyRequest>) -> Result<Response<v1::WhyResponse>, Status> {
        Ok(Response::new(why(&self.0, request.get_ref()).await?))
    }
}

async fn why(daemon: &Daemon, request: &v1::WhyRequest) -> Result<v1::WhyResponse, DaemonError> {
    let (member, question) = (daemon.member()?, Question::parse(&request.from, &request.to)?);
    let read = Some(v1::ReadOptions { stale: member.store().live_leader().is_none() });
    let (basis, services) = (member.read(read, ReadExtent::Everything).await, member.own.services.facts());
    question.nodes().try_for_each(|node| find_node(&basis.look(&member), node).map(drop))?;
    let freshness = basis.of(&basis.look(&member));
    let is_called =
        |movable: &&MovableAddress| question.addresses().any(|address| movable.addresses.contains(&address));
    let movables: Vec<_> = basis.look(&member).movables.values().filter(is_called).cloned().collect();
    let (holders, mut warnings) = holders(daemon, &member, &basis, &movables).await;
    let own = (!freshness.linearizable).then(|| daemon.names.own_state(&member));
    let found = daemon.names.with_facts(&member, |names, ended| {
        let state = basis.look(&member);
        let state = own.as_ref().unwrap_or(&state);
        ways(&Knowledge { state, names, services: &services, ended, holders: &holders }, &question)
    });
    warnings.extend((!freshness.linearizable).then(|| {
        "could not ask a majority, so the names, health and rules of other hosts may be outdated; see pontoon status".to_owned()
    }));
    let walks = match found {
        Err(step) => vec![vec![step]],
        Ok((ways, all)) => {
            warnings.extend(
                (all > ways.len())
                    .then(|| format!("tested {} of {all} pairs: use NAME@NODE for the others", ways.len())),
            );
            join_all(Vec::from_iter(ways.iter().map(|families| test_pair(daemon, &member, &question, families)))).await
        }
    };
    Ok(v1::WhyResponse { warnings, ..verdict(&question, walks) })
}

async fn test_pair(daemon: &Daemon, member: &Member, question: &Question, families: &[Way]) -> Vec<WalkStep> {
    let gathered = join_all(Vec::from_iter(families.iter().map(|way| gather(daemon, member, question, way)))).await;
    of_families(families.iter().zip(&gathered).map(|(way, gathered)| walk(question, way, gathered)).collect())
}

async fn gather(daemon: &Daemon, member: &Member, question: &Question, way: &Way) -> [Gathered; 2] {
    let ([client, server], [sender, receiver]) =
        (way.ends.each_ref().map(|end| end.endpoint.node), way.questions(question));
    tokio::join!(ask(daemon, member, client, sender), ask(daemon, member, server, receiver)).into()
}

async fn ask(daemon: &Daemon, member: &Member, node: NodeId, end: v1::EndQuestion) -> Gathered {
    let outage = || member.outages().remove(&node).map(Silence::Outage);
    if outage().is_some() {
        // The user may have repaired the node a moment ago.
        hosts::test_all(member, vec![node]).await;
        outage().map_or(Ok(()), Err)?;
    }
    match daemon.slot.inquire(node, v1::InquireRequest { end: Some(end), ..Default::default() }, FACTS_TIMEOUT).await {
        Ok(answer) => answer.end.ok_or(Silence::Older),
        Err(status) if status.code() == Code::Unimplemented => Err(Silence::Older),
        Err(_) => {
            hosts::test_new(member, [node]).await;
            Err(outage().unwrap_or(Silence::Unexplained))
        }
    }
}
