//! `pontoon policy`. A write waits for the kernels of the hosts, and so has the long timeout.

use jiff::Timestamp;
use pontoon_proto::v1::{
    CreateEgressRuleRequest, CreateRuleRequest, ListDropsRequest, ListDropsResponse, ListPoliciesRequest,
    ListPoliciesResponse, Party, PolicyMode, PolicyResponse, PolicyView, RemoveRulesRequest, SetPolicyModeRequest,
};

use super::line;
use super::repeat::Creation;
use crate::args::{AllowArgs, ListOptions, PolicyCommand, ReadArgs, lists, port_facts};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session, Symbol};

/// An older daemon would ignore the labels of egress rules, and leave the containers open.
pub(super) const EGRESS_RULES: Symbol = Symbol("PolicyService.SetEgressMode");
const SUGGESTED_LABELS: Symbol = Symbol("ListDropsResponse.suggested_labels");

pub(super) async fn run(command: &PolicyCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        PolicyCommand::Mode { network, mode, egress, read } => {
            session.require(&[EGRESS_RULES.needed_by("--egress", *egress)]).await?;
            let mode_line = |policy: &PolicyView| {
                line(&render::policy::mode(if *egress { policy.egress_mode } else { policy.mode }))
            };

            let Some(mode) = mode else {
                let answer = list(network, *read, session, output).await?;
                return output.message(&answer, || answer.policies.iter().map(mode_line).collect());
            };

            let request = SetPolicyModeRequest { network: network.clone(), mode: PolicyMode::from(*mode).into() };
            let mut client = session.policies();
            let send = async {
                if *egress { client.set_egress_mode(request).await } else { client.set_policy_mode(request).await }
            };
            print(&session.call(Kind::WORK, "setting the mode", send).await?, output, mode_line)
        }
        PolicyCommand::Allow(args) => print(&allow(args, session, output).await?, output, id_lines),
        PolicyCommand::Ls { network, list: options, read } => {
            let mut answer = list(network.as_deref().unwrap_or_default(), *read, session, output).await?;
            select_rules(&mut answer.policies, options, output);
            output.list(options, &answer, || render::policy::list(&answer.policies))
        }
        PolicyCommand::Rm { network, rules, all } => {
            let request = RemoveRulesRequest { network: network.clone(), rules: rules.clone(), all: *all };
            let answer = session.call(Kind::WORK, "removing rules", session.policies().remove_rules(request)).await?;
            print(&answer, output, id_lines)
        }
        PolicyCommand::Drops { network, suggest, labels, list: options } => {
            session.require(&[SUGGESTED_LABELS.needed_by("--labels", *labels)]).await?;
            let mut answer = drops(network, session).await?;
            let daemon_option = session.daemon_option.as_deref();

            // The daemon of each release also warns about its suggestions, which only `--suggest` prints.
            let warnings = answer.warnings.iter().filter(|warning| *suggest || !warning.contains(" suggested "));
            output.warnings(&Vec::from_iter(warnings.cloned()));

            if *suggest {
                let text = if *labels { render::policy::labels } else { render::policy::suggestions };
                return output.message(&answer, || text(&answer, daemon_option));
            }
            select_drops(&mut answer, options, output);
            output.list(options, &answer, || render::policy::drops(&answer, Timestamp::now()))
        }
    }
}

/// Keeps the rules that pass the filters, and the networks with such a rule.
fn select_rules(policies: &mut Vec<PolicyView>, options: &ListOptions, output: &Output) {
    let mut sieve = lists::RULES.sieve(options);

    policies.retain_mut(|policy| {
        let network = ("network", policy.network_name.clone());
        for (kind, rules) in [("policy", &mut policy.rules), ("egress", &mut policy.egress_rules)] {
            rules.retain(|view| {
                let id = render::policy::id(view).unwrap_or_default();
                sieve.passes(vec![
                    network.clone(),
                    ("kind", kind.to_owned()),
                    ("id", id),
                    ("source", view.origin.clone()),
                ])
            });
        }

        // A network without rules has a row for its mode.
        !policy.rules.is_empty() || !policy.egress_rules.is_empty() || sieve.passes(vec![network])
    });
    output.unmatched(&sieve);
}

/// Keeps the drops that pass the filters.
fn select_drops(answer: &mut ListDropsResponse, options: &ListOptions, output: &Output) {
    let mut sieve = lists::DROPS.sieve(options);
    let name = |party: &Option<Party>| party.clone().unwrap_or_default().name;
    let facts = |kind: &str, from, to, port: &str| {
        [vec![("kind", kind.to_owned()), ("from", from), ("to", to)], port_facts(port)].concat()
    };

    answer.drops.retain(|drop| sieve.passes(facts("policy", name(&drop.from), name(&drop.to), &drop.port)));
    answer.egress_drops.retain(|drop| sieve.passes(facts("egress", name(&drop.from), drop.out.clone(), &drop.port)));
    output.unmatched(&sieve);
}

/// Creates a rule of either kind.
async fn allow(args: &AllowArgs, session: &Session, output: &Output) -> Result<PolicyResponse, Failure> {
    session.require(&[EGRESS_RULES.needed_by("--out", args.out.is_some())]).await?;

    let creation = Creation { session, output, option: args.repeat };
    let network = args.network.clone();
    let from = args.from.clone();
    let ports = args.ports.clone();

    if let Some(out) = args.out.clone() {
        let request = CreateEgressRuleRequest { network, from, out, ports };
        let send = async |request| session.policies().create_egress_rule(request).await;
        return creation.call(Kind::WORK, "creating the rule", request, send).await;
    }

    let request = CreateRuleRequest { network, from, to: args.to.clone(), ports };
    let send = async |request| session.policies().create_rule(request).await;
    creation.call(Kind::WORK, "creating the rule", request, send).await
}

/// Reads the policies, and prints the warnings of the answer.
async fn list(
    network: &str,
    read: ReadArgs,
    session: &Session,
    output: &Output,
) -> Result<ListPoliciesResponse, Failure> {
    let request = ListPoliciesRequest { network: network.to_owned(), read: Some(read.into()) };
    let mut answer = session.call(Kind::READ, "listing policies", session.policies().list_policies(request)).await?;

    // An older daemon has no egress rules, and so tells no mode.
    for policy in answer.policies.iter_mut().filter(|policy| policy.egress_mode == 0) {
        policy.set_egress_mode(PolicyMode::Off);
    }

    output.freshness(answer.freshness.as_ref());
    output.warnings(&answer.warnings);
    Ok(answer)
}

/// Reads the refusals, and prints the warnings of the answer.
async fn drops(network: &str, session: &Session) -> Result<ListDropsResponse, Failure> {
    let request = ListDropsRequest { network: network.to_owned() };
    let mut answer = session.call(Kind::READ, "asking the hosts", session.policies().list_drops(request)).await?;

    // As in `list`.
    if answer.egress_mode == 0 {
        answer.set_egress_mode(PolicyMode::Off);
    }
    Ok(answer)
}

/// Prints an answer and its warnings.
fn print(answer: &PolicyResponse, output: &Output, text: impl Fn(&PolicyView) -> String) -> Result<(), Failure> {
    output.warnings(&answer.warnings);
    output.message(answer, || answer.policy.iter().map(text).collect())
}

fn id_lines(policy: &PolicyView) -> String {
    policy.rules.iter().chain(&policy.egress_rules).filter_map(render::policy::id).map(|id| line(&id)).collect()
}
