//! Policies in the admin API.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_proto::v1::policy_service_server::PolicyService;
use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::multicast::hosts;
use pontoon_rules::policy::{Policy, merge_drops, suggestions, warnings};
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::id::{NetworkId, RuleId};
use pontoon_store::model::object::Network;
use pontoon_store::model::policy::{CreateRule, Peers, PolicyMode, PolicyRule, RemoveRules, SetPolicyMode, Traffic};
use pontoon_store::model::rejection::Reason;
use tonic::{Request, Response, Status};

use super::access::origin;
use super::inquiry::{TOO_MANY_DROPS, ask, settle};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::objects::find_network;

type Answer = Result<Response<v1::PolicyResponse>, Status>;

/// Policy service of the admin API.
#[derive(Debug)]
pub(crate) struct Policies(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl PolicyService for Policies {
    async fn set_policy_mode(&self, request: Request<v1::SetPolicyModeRequest>) -> Answer {
        let (member, v1::SetPolicyModeRequest { network, mode }) = (self.0.member()?, request.get_ref());
        let unknown =
            |_| DaemonError::new(Reason::InvalidMode, format!("{mode} is no mode"), "use off, audit or enforce");
        let wanted = SetPolicyMode::try_from(v1::SetPolicyMode { network: 0, mode: *mode }).map_err(unknown)?;
        let command = |network| Command::SetPolicyMode(SetPolicyMode { network, ..wanted });
        let (outcome, unsettled) = self.write(&request, network, command).await?;
        let mut answer = view(&member, network, |_| true).await?;
        if let Outcome::Network(set) = outcome
            && set.engine.is_some()
            && wanted.mode == PolicyMode::Enforce
            && member.store().state().rules_of(set.id).count() == 0
        {
            let cure = format!("also give the network the label {}=enforce there", PolicyMode::LABEL);
            answer
                .warnings
                .push(format!("after docker compose down, network {network} gets the mode of its file: {cure}"));
        }
        if answer.policy.iter().any(|policy| policy.mode() == v1::PolicyMode::Enforce && policy.rules.is_empty()) {
            let cure = format!("see {}", ShellCommand::new("pontoon policy drops").arg(network).words("--suggest"));
            answer.warnings.push(format!("network {network} has no rule, so no connection passes: {cure}"));
        }
        answer.warnings.extend(unsettled);
        Ok(Response::new(answer))
    }

    async fn create_rule(&self, request: Request<v1::CreateRuleRequest>) -> Answer {
        let (member, network, wanted) = (self.0.member()?, &request.get_ref().network, parse_rule(request.get_ref())?);
        let command = |network| Command::CreateRule(CreateRule { network, ..wanted });
        let (outcome, unsettled) = self.write(&request, network, command).await?;
        let Outcome::PolicyRule(created) = outcome else { return Err(DaemonError::unexpected(&outcome).into()) };
        let mut answer = view(&member, network, |rule| rule.id == created.id).await?;
        if answer.policy.iter().any(|policy| policy.mode() == v1::PolicyMode::Off) {
            let cure = format!("run {}", ShellCommand::new("pontoon policy mode").arg(network).arg("enforce"));
            answer.warnings.push(format!("the policy of network {network} is off, so all connections pass: {cure}"));
        }
        answer.warnings.extend(unsettled);
        Ok(Response::new(answer))
    }

    async fn remove_rules(&self, request: Request<v1::RemoveRulesRequest>) -> Answer {
        let (member, v1::RemoveRulesRequest { network, rules, all }) = (self.0.member()?, request.get_ref());
        let policy =
            view(&member, network, |rule| rule.id.0 != 0 && (*all || rules.contains(&rule.id.0))).await?.policy;
        let found = policy.iter().flat_map(|policy| &policy.rules).flat_map(|view| &view.rule).map(|rule| &rule.id);
        let rules = found.chain(rules).collect::<BTreeSet<_>>().into_iter().copied().map(RuleId).collect();
        let (_, warnings) =
            self.write(&request, network, |network| Command::RemoveRules(RemoveRules { network, rules })).await?;
        Ok(Response::new(v1::PolicyResponse { policy, warnings }))
    }

    async fn list_policies(
        &self,
        request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        let (member, v1::ListPoliciesRequest { network, read }) = (self.0.member()?, request.into_inner());
        let (basis, own) = (member.read_services(read).await, member.own.services.facts());
        let state = basis.look(&member);
        let only = (!network.is_empty()).then(|| find_network(&state, &network)).transpose()?;
        let is_wanted = |network: &Network| only.is_none_or(|only| only.id == network.id);
        let (mut policies, mut warnings) = (Vec::new(), warnings(&state, is_wanted));
        for network in state.networks.values().filter(|network| is_wanted(network)) {
            let policy = Policy::of(&state, network, &own, &BTreeSet::new());
            let (view, unmatched) = policy.view(|_| true);
            policies.extend((only.is_some() || policy.is_used()).then_some(view));
            warnings.extend(policy.malformed().into_iter().chain(unmatched));
        }
        policies.sort_by(|a, b| a.network_name.cmp(&b.network_name));
        Ok(Response::new(v1::ListPoliciesResponse { policies, freshness: Some(basis.of(&state)), warnings }))
    }

    async fn list_drops(
        &self,
        request: Request<v1::ListDropsRequest>,
    ) -> Result<Response<v1::ListDropsResponse>, Status> {
        Ok(Response::new(drops(&self.0, &request.into_inner().network).await?))
    }
}

impl Policies {
    /// Proposes a command for a network, and waits for the kernels of its hosts. Also returns warnings about the hosts.
    async fn write<R: Sync>(
        &self,
        request: &Request<R>,
        network: &str,
        command: impl FnOnce(NetworkId) -> Command,
    ) -> Result<(Outcome, Vec<String>), DaemonError> {
        let member = self.0.member()?;
        member.refresh().await?;
        let network = find_network(&member.store().state(), network)?.id;
        let outcome = member.propose(command(network), origin(request).as_ref()).await?;
        let needs_labels =
            matches!(&outcome, Outcome::PolicyRule(of) if of.from.keys().chain(of.to.keys()).count() > 0);
        let nodes = hosts(&member.read_services(None).await.look(&member), network);
        Ok((outcome, settle(&self.0, &member, &nodes, needs_labels).await))
    }
}

fn parse_rule(request: &v1::CreateRuleRequest) -> Result<CreateRule, DaemonError> {
    let ports =
        if request.ports.is_empty() { vec![Traffic::All] } else { Traffic::parse_list(&request.ports.join(","))? };
    Ok(CreateRule { network: NetworkId(0), from: Peers::parse(&request.from)?, to: Peers::parse(&request.to)?, ports })
}

async fn view(
    member: &Member,
    network: &str,
    is_wanted: impl Fn(&PolicyRule) -> bool,
) -> Result<v1::PolicyResponse, DaemonError> {
    let (basis, own) = (member.read_services(None).await, member.own.services.facts());
    let state = basis.look(member);
    let policy = Policy::of(&state, find_network(&state, network)?, &own, &BTreeSet::new());
    let (view, unmatched) = policy.view(is_wanted);
    Ok(v1::PolicyResponse { policy: Some(view), warnings: [policy.malformed(), unmatched].concat() })
}

/// Asks all hosts for their refusals on a network. A host keeps the refusals of containers that are gone.
pub(crate) async fn drops(daemon: &Daemon, network: &str) -> Result<v1::ListDropsResponse, DaemonError> {
    let member = daemon.member()?;
    let network = find_network(&member.store().state(), network)?.clone();
    let nodes = member.store().state().nodes.values().filter(|node| !node.voter_only).map(|node| node.id).collect();
    let request = v1::InquireRequest { drops_of: network.id.0, ..Default::default() };
    let answers = ask(daemon, &member, &nodes, request, "its refusals are missing").await;
    let (drops, is_cut) = merge_drops(answers.given.into_iter().flat_map(|answer| answer.drops));
    let (mut warnings, name) = (answers.warnings, &network.name);
    warnings.extend(is_cut.then(|| TOO_MANY_DROPS.to_owned()));
    if !network.is_policed() {
        let audit = ShellCommand::new("pontoon policy mode").arg(name).arg("audit");
        warnings.push(format!("the policy of network {name} is off, and records nothing: run {audit}"));
    }
    // The refusals need no majority, so the suggestions wait for no missing leader.
    let read = v1::ReadOptions { stale: member.store().live_leader().is_none() };
    let (basis, own) = (member.read_services(Some(read)).await, member.own.services.facts());
    let (suggestions, left_out) =
        suggestions(&Policy::of(&basis.look(&member), &network, &own, &BTreeSet::new()), &drops);
    if left_out > 0 {
        warnings.push(format!("no rule is suggested for {left_out} of the refusals: a container is unknown, or the protocol needs --port all"));
    }
    let mode = v1::PolicyMode::from(network.policy()).into();
    Ok(v1::ListDropsResponse { network_name: network.name, mode, drops, suggestions, warnings })
}
