//! The egress refusals of all hosts, for `pontoon policy drops`.

use std::sync::Arc;

use futures::future::OptionFuture;
use futures::{StreamExt, stream};
use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::features::egress::drops::{Suggestions, add_labels, merge, suggest};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Network;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::rt::wall_clock;

use super::Egress;
use crate::daemon::Daemon;
use crate::member::Member;
use crate::requests::inquiry::{ANSWER_TIMEOUT, MAX_CALLS};

/// Adds the egress mode, the refusals, their suggestions and their warnings to an answer.
pub(crate) async fn add(daemon: &Daemon, member: &Member, network: &Network, answer: &mut v1::ListDropsResponse) {
    answer.set_egress_mode(network.egress_mode().into());
    if !network.labels.contains_key(PolicyMode::EGRESS_LABEL) {
        return;
    }

    let refusals = of_all_hosts(daemon, member, network.id).await;
    let Suggestions { rules, left_out, unresolved } = suggest(network.id, &refusals);
    add_labels(network.id, &refusals, answer);
    answer.egress_drops = refusals.drops;
    answer.egress_suggestions = rules;
    answer.warnings.extend(refusals.problems);

    if left_out > 0 {
        let reason = "a container is unknown, a name is malformed, or the protocol needs --port all";
        answer.warnings.push(format!("no egress rule is suggested for {left_out} of the refusals: {reason}"));
    }
    if unresolved > 0 && network.egress_mode() == PolicyMode::Enforce {
        let audit = ShellCommand::new("pontoon policy mode").arg(&network.name).words("audit --egress");
        answer.warnings.push(format!(
            "a refused lookup shows no port, so no egress rule is suggested for {unresolved} of the names: {audit} lets \
             all calls pass and records them; while the container runs, pontoon why CONTAINER NAME:PORT prints the rule"
        ));
    }
}

async fn of_all_hosts(daemon: &Daemon, member: &Member, network: NetworkId) -> v1::ListEgressDropsResponse {
    let request = v1::ListEgressDropsRequest { network: network.0 };
    let dead = member.paths().dead_hosts();
    let nodes = Vec::from_iter(member.replica().nodes.values().filter(|node| !node.voter_only).cloned());

    let mut calls = Vec::new();
    for node in nodes {
        let call = (!dead.contains(&node.id)).then(|| daemon.slot.call(node.id, &request, ANSWER_TIMEOUT));
        let name = node.name;

        calls.push(async move {
            let Some(Ok(answer)) = OptionFuture::from(call).await else {
                let problem =
                    format!("node {name} does not answer, so its egress refusals are missing; see pontoon status");
                return v1::ListEgressDropsResponse { problems: vec![problem], ..Default::default() };
            };

            // An older daemon has no such refusals.
            let answer = answer.unwrap_or_default();
            let problems = answer.problems.iter().map(|problem| format!("on node {name}: {problem}")).collect();
            v1::ListEgressDropsResponse { problems, ..answer }
        });
    }
    merge(stream::iter(calls).buffered(MAX_CALLS).collect::<Vec<_>>().await)
}

/// Returns this host's refusals on a network, with the kernel's latest.
pub(super) async fn of_own_host(
    egress: &Arc<Egress>,
    member: &Member,
    request: v1::ListEgressDropsRequest,
) -> v1::ListEgressDropsResponse {
    let failure = egress.settle().await.err();
    let details = member.local_endpoints.details();
    let view = member.view();

    let mut log = egress.drops.log.lock();
    let mut answer = log.list(&view, &details, member.node(), NetworkId(request.network), wall_clock());
    answer.problems.extend(failure.map(|error| error.to_string()));
    answer
}
