//! PolicyApi and egress rules in the admin API.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_proto::v1::policy_service_server::PolicyService;
use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::dataplane::fast_path::VERDICT_LIFE;
use pontoon_rules::features::egress::idle;
use pontoon_rules::features::multicast::hosts;
use pontoon_rules::features::policy::suggested::{add_labels, wide_warning};
use pontoon_rules::features::policy::{Policy, RuleKind, merge_drops, notices, suggestions};
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::id::{NetworkId, RuleId};
use pontoon_store::model::object::Network;
use pontoon_store::model::policy::{
    CreateRule, Peers, PolicyMode, PolicyRule, RemoveRules, SetPolicyMode, Target, Traffic,
};
use pontoon_store::model::rejection::Reason;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::features::egress::api;
use crate::member::Member;
use crate::member::objects::find_network;
use crate::requests;
use crate::requests::inquiry::{TOO_MANY_DROPS, ask, settle};
use crate::requests::origin;

type Answer = Result<Response<v1::PolicyResponse>, Status>;

/// Id of each rule that the state does not store, such as the rule of a label.
const DERIVED_RULE: RuleId = RuleId(0);

/// Policy service of the admin API.
#[derive(Debug)]
pub(crate) struct PolicyApi(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl PolicyService for PolicyApi {
    async fn set_policy_mode(&self, request: Request<v1::SetPolicyModeRequest>) -> Answer {
        self.set_mode(&request, RuleKind::Policy).await
    }

    async fn set_egress_mode(&self, request: Request<v1::SetPolicyModeRequest>) -> Answer {
        self.set_mode(&request, RuleKind::Egress).await
    }

    async fn create_rule(&self, request: Request<v1::CreateRuleRequest>) -> Answer {
        self.create(&request, &request.get_ref().network, parse_rule(request.get_ref())?).await
    }

    async fn create_egress_rule(&self, request: Request<v1::CreateEgressRuleRequest>) -> Answer {
        self.create(&request, &request.get_ref().network, parse_egress_rule(request.get_ref())?).await
    }

    async fn remove_rules(&self, request: Request<v1::RemoveRulesRequest>) -> Answer {
        let member = self.0.member()?;
        let v1::RemoveRulesRequest { network, rules: named, all } = request.get_ref();

        // The answer lists the removed rules, so the view comes before the write.
        let is_removed = |rule: &PolicyRule| rule.id != DERIVED_RULE && (*all || named.contains(&rule.id.0));
        let policy = view(&member, network, is_removed).await?.policy;

        // The command also gets the named ids without a rule, and refuses these ids.
        let views = policy.iter().flat_map(|policy| policy.rules.iter().chain(&policy.egress_rules));
        let found = views.flat_map(|view| &view.rule).map(|rule| &rule.id);
        let ids: BTreeSet<_> = found.chain(named).collect();
        let rules = ids.into_iter().copied().map(RuleId).collect();

        let command = |network| Command::RemoveRules(RemoveRules { network, rules });
        let written = self.write(&request, network, command).await?;

        // No connection of a removed rule may pass after the answer.
        sleep(VERDICT_LIFE).await;
        Ok(Response::new(v1::PolicyResponse { policy, warnings: written.host_warnings }))
    }

    async fn list_policies(
        &self,
        request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        let member = self.0.member()?;
        let v1::ListPoliciesRequest { network, read } = request.into_inner();

        let basis = member.read_services(read).await;
        let facts = member.container_facts();
        let state = basis.state(&member);
        let only = if network.is_empty() { None } else { Some(find_network(&state, &network)?) };
        let is_wanted = |network: &Network| only.is_none_or(|only| only.id == network.id);

        let mut policies = Vec::new();
        let mut warnings = Vec::from_iter(notices(&state, is_wanted).iter().map(ToString::to_string));
        warnings.extend(idle::notices(&state, is_wanted).iter().map(ToString::to_string));
        for network in state.networks.values().filter(|network| is_wanted(network)) {
            let policy = Policy::of(&state, network, &facts, &BTreeSet::new());
            let (view, unmatched) = policy.view(|_| true);
            if only.is_some() || policy.is_used() {
                policies.push(view);
            }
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

/// Result of a change of a policy.
struct Written {
    outcome: Outcome,
    /// Warnings about hosts that may lack the change.
    host_warnings: Vec<String>,
}

impl PolicyApi {
    async fn set_mode(&self, request: &Request<v1::SetPolicyModeRequest>, kind: RuleKind) -> Answer {
        let member = self.0.member()?;
        let v1::SetPolicyModeRequest { network, mode } = request.get_ref();
        let egress = kind == RuleKind::Egress;
        let unknown =
            |_| DaemonError::new(Reason::InvalidMode, format!("{mode} is no mode"), "use off, audit or enforce");
        // `write` supplies the id of the network.
        let wanted = SetPolicyMode::try_from(v1::SetPolicyMode { network: 0, mode: *mode, egress }).map_err(unknown)?;

        let command = |network| Command::SetPolicyMode(SetPolicyMode { network, ..wanted });
        let Written { outcome, host_warnings } = self.write(request, network, command).await?;

        let mut answer = view(&member, network, |_| true).await?;
        if let Outcome::Network(changed) = outcome
            && changed.engine.is_some()
            && wanted.mode == PolicyMode::Enforce
            && member.replica().rules_of(changed.id).count() == 0
        {
            let cure = format!("also give the network the label {}=enforce there", kind.mode_label());
            let warning = format!("after docker compose down, network {network} gets the mode of its file: {cure}");
            answer.warnings.push(warning);
        }
        if let Some((v1::PolicyMode::Enforce, [])) = mode_and_rules(&answer, kind) {
            let cure = format!("see {}", ShellCommand::new("pontoon policy drops").arg(network).words("--suggest"));
            let lack =
                if egress { "no egress rule, so no connection leaves" } else { "no rule, so no connection passes" };
            answer.warnings.push(format!("network {network} has {lack}: {cure}"));
        }
        answer.warnings.extend(host_warnings);
        Ok(Response::new(answer))
    }

    async fn create<R: Sync>(&self, request: &Request<R>, network: &str, wanted: CreateRule) -> Answer {
        let member = self.0.member()?;
        let kind = if wanted.out.is_some() { RuleKind::Egress } else { RuleKind::Policy };

        if requests::may_repeat(&member, request).await {
            let is_equal = |rule: &PolicyRule| {
                rule.id != DERIVED_RULE
                    && rule.from == wanted.from
                    && rule.to == wanted.to
                    && rule.out == wanted.out
                    && rule.ports == wanted.ports
            };
            let answer = view(&member, network, is_equal).await?;
            if mode_and_rules(&answer, kind).is_some_and(|(_, rules)| !rules.is_empty()) {
                return Ok(requests::unchanged(Response::new(answer)));
            }
        }

        let command = |network| Command::CreateRule(CreateRule { network, ..wanted });
        let Written { outcome, host_warnings } = self.write(request, network, command).await?;
        let Outcome::PolicyRule(created) = outcome else { return Err(DaemonError::unexpected(&outcome).into()) };

        let mut answer = view(&member, network, |rule| rule.id == created.id).await?;
        answer.warnings.extend(idle::of_command(&member.replica(), &created).map(|notice| notice.to_string()));
        if let Some((v1::PolicyMode::Off, _)) = mode_and_rules(&answer, kind) {
            let setting = kind.setting();
            let cure = format!("run {}", kind.mode_command(network, PolicyMode::Enforce));
            answer.warnings.push(format!("the {setting} of network {network} is off, so all connections pass: {cure}"));
        }
        answer.warnings.extend(host_warnings);
        Ok(Response::new(answer))
    }

    /// Proposes a command for a network, and waits for the kernels of its hosts.
    async fn write<R: Sync>(
        &self,
        request: &Request<R>,
        network: &str,
        command: impl FnOnce(NetworkId) -> Command,
    ) -> Result<Written, DaemonError> {
        let member = self.0.member()?;
        let _turn = member.wait_for_turn().await;

        member.refresh().await?;
        let network = find_network(&member.replica(), network)?.id;
        let outcome = member.propose(command(network), origin(request).as_ref()).await?;

        let needs_labels = match &outcome {
            Outcome::PolicyRule(rule) => rule.from.keys().chain(rule.to.keys()).count() > 0,
            _ => false,
        };
        let nodes = hosts(&member.read_services(None).await.state(&member), network);
        let host_warnings = settle(&self.0, &member, &nodes, needs_labels).await;
        Ok(Written { outcome, host_warnings })
    }
}

/// Parses a rule. The caller must set the id of the network.
fn parse_rule(request: &v1::CreateRuleRequest) -> Result<CreateRule, DaemonError> {
    let ports = parse_ports(&request.ports)?;
    let from = Peers::parse(&request.from)?;
    Ok(CreateRule { network: NetworkId(0), from, to: Peers::parse(&request.to)?, ports, out: None })
}

/// Parses an egress rule. The caller must set the id of the network.
fn parse_egress_rule(request: &v1::CreateEgressRuleRequest) -> Result<CreateRule, DaemonError> {
    let target = request.out.parse::<Target>().map_err(|mut wrong| {
        // The label has the ports behind the target.
        if request.out.rsplit_once(':').is_some_and(|(target, _)| target.parse::<Target>().is_ok()) {
            wrong.hint = "give the ports with --port".into();
        }
        wrong
    })?;

    let ports = parse_ports(&request.ports)?;
    let from = Peers::parse(&request.from)?;
    Ok(CreateRule { network: NetworkId(0), from, to: Peers::Outside, ports, out: Some(target) })
}

fn parse_ports(ports: &[String]) -> Result<Vec<Traffic>, DaemonError> {
    Ok(if ports.is_empty() { vec![Traffic::All] } else { Traffic::parse_list(&ports.join(","))? })
}

/// Returns the part of an answer about one kind of rules.
fn mode_and_rules(answer: &v1::PolicyResponse, kind: RuleKind) -> Option<(v1::PolicyMode, &[v1::RuleView])> {
    let view = answer.policy.as_ref()?;
    Some(match kind {
        RuleKind::Policy => (view.mode(), &view.rules[..]),
        RuleKind::Egress => (view.egress_mode(), &view.egress_rules[..]),
    })
}

/// Reads the policy of a network, with the wanted rules and the warnings about the policy.
async fn view(
    member: &Member,
    network: &str,
    is_wanted: impl Fn(&PolicyRule) -> bool,
) -> Result<v1::PolicyResponse, DaemonError> {
    let basis = member.read_services(None).await;
    let facts = member.container_facts();
    let state = basis.state(member);

    let policy = Policy::of(&state, find_network(&state, network)?, &facts, &BTreeSet::new());
    let (view, unmatched) = policy.view(is_wanted);
    Ok(v1::PolicyResponse { policy: Some(view), warnings: [policy.malformed(), unmatched].concat() })
}

/// Asks all hosts for their refusals on a network. A host keeps the refusals of containers that are gone.
pub(crate) async fn drops(daemon: &Daemon, network: &str) -> Result<v1::ListDropsResponse, DaemonError> {
    let member = daemon.member()?;
    let network = find_network(&member.view(), network)?.clone();

    let mut answer = policy_drops(daemon, &member, &network).await;
    api::add(daemon, &member, &network, &mut answer).await;
    answer.warnings.extend(wide_warning(&answer));
    Ok(answer)
}

/// Asks all hosts for their refusals within a network.
async fn policy_drops(daemon: &Daemon, member: &Arc<Member>, network: &Network) -> v1::ListDropsResponse {
    let nodes = member.replica().nodes.values().filter(|node| !node.voter_only).map(|node| node.id).collect();
    let request = v1::InquireRequest { drops_of: network.id.0, ..Default::default() };
    let answers = ask(daemon, member, &nodes, request, "its refusals are missing").await;
    let (drops, is_truncated) = merge_drops(answers.given.into_iter().flat_map(|answer| answer.drops));

    let mut warnings = answers.warnings;
    if is_truncated {
        warnings.push(TOO_MANY_DROPS.to_owned());
    }
    if !RuleKind::any_is_on(network) {
        let name = &network.name;
        let audit = RuleKind::Policy.mode_command(name, PolicyMode::Audit);
        warnings.push(format!("the policy of network {name} is off, and records nothing: run {audit}"));
    }

    // The refusals need no majority, so the suggestions wait for no missing leader.
    let read = v1::ReadOptions { stale: member.store().live_leader().is_none() };
    let basis = member.read_services(Some(read)).await;
    let facts = member.container_facts();
    let details = member.local_endpoints.details();
    let state = basis.state(member);

    let policy = Policy::of(&state, network, &facts, &BTreeSet::new()).with_all_labels(&details);
    let (suggestions, left_out) = suggestions(&policy, &drops);
    if left_out > 0 {
        let reason = "a container is unknown, or the protocol needs --port all";
        warnings.push(format!("no rule is suggested for {left_out} of the refusals: {reason}"));
    }

    let mode = v1::PolicyMode::from(network.policy()).into();
    let network_name = network.name.clone();
    let mut answer = v1::ListDropsResponse { network_name, mode, drops, suggestions, warnings, ..Default::default() };
    add_labels(&policy, &mut answer);
    answer
}
