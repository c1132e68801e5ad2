//! Suggested rules as labels, and the warning about the rules that select all containers.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::policy::Peers;
use pontoon_model::workload::Workload;
use pontoon_proto::{ShellCommand, v1};

use super::{Identity, Policy, RuleKind, suggestions};

/// Maximum number of containers that a warning names.
const MAX_NAMES: usize = 3;

/// The refusals of containers that can share a label.
pub(crate) struct LabelGroup<'a, D> {
    pub(crate) names: BTreeSet<&'a str>,
    pub(crate) drops: Vec<D>,
}

impl<D> Default for LabelGroup<'_, D> {
    fn default() -> Self {
        Self { names: BTreeSet::new(), drops: Vec::new() }
    }
}

/// Adds the label with some rules beside its `present` value. Returns false if the label would be too long.
pub(crate) fn add_label(
    labels: &mut Vec<v1::SuggestedLabel>,
    kind: RuleKind,
    (names, present): (&BTreeSet<&str>, &str),
    rules: &[v1::PolicyRule],
) -> bool {
    let text = |rule: &v1::PolicyRule| {
        let head = if kind == RuleKind::Egress { rule.out.clone() } else { rule.from.join(",") };
        format!("{head}:{}", rule.ports.join(","))
    };
    let present = present.split(';').map(str::trim).filter(|rule| !rule.is_empty()).map(str::to_owned);
    let value = Vec::from_iter(present.chain(rules.iter().map(text))).join("; ");

    let key = kind.rules_label().to_owned();
    let fits = Workload::check_labels("", &[(key.clone(), value.clone())].into()).is_ok();
    if fits && !rules.is_empty() {
        labels.push(v1::SuggestedLabel { containers: names.iter().map(ToString::to_string).collect(), key, value });
    }
    fits
}

/// Adds the labels that the servers of the refused connections need, and the rules that no label can hold.
pub fn add_labels(policy: &Policy<'_>, answer: &mut v1::ListDropsResponse) {
    let mut present = BTreeMap::new();
    for container in policy.containers.all() {
        let node_name = policy.state.nodes.get(&container.endpoint.node).map_or("", |node| node.name.as_str());
        present.insert((container.name, node_name), Identity::from(container));
    }

    let mut groups = BTreeMap::<_, LabelGroup<'_, _>>::new();
    let mut others = Vec::new();
    for drop in answer.drops.iter().filter(|drop| !drop.allowed) {
        let Some(to) = &drop.to else { continue };
        let label = present.get(&(&*to.name, &*to.node_name)).and_then(|server| server.rules_label(RuleKind::Policy));

        if let Some(label) = label {
            let group = groups.entry((&to.selector, label)).or_default();
            group.names.insert(&to.name);
            group.drops.push(drop.clone());
        } else {
            others.push(drop.clone());
        }
    }

    for ((_, label), LabelGroup { names, drops }) in groups {
        let (rules, _) = suggestions(policy, &drops);
        if !add_label(&mut answer.suggested_labels, RuleKind::Policy, (&names, label), &rules) {
            others.extend(drops);
        }
    }
    answer.suggestions_beside_labels.extend(suggestions(policy, &others).0);
}

/// Returns the warning about the suggested rules that select all containers in the place of one.
pub fn wide_warning(answer: &v1::ListDropsResponse) -> Option<String> {
    let any = [Peers::Any.to_string()];
    let network = &answer.network_name;
    answer.suggestions.iter().chain(&answer.egress_suggestions).find(|rule| rule.from == any || rule.to == any)?;

    let within = answer.drops.iter().filter(|drop| !drop.allowed).flat_map(|drop| [&drop.from, &drop.to]);
    let outside = answer.egress_drops.iter().filter(|drop| !drop.allowed).map(|drop| &drop.from);
    // The receivers of multicast have that selector too, and no node.
    let unnamed = within.chain(outside).flatten().filter(|end| end.selector == any[0] && !end.node_name.is_empty());
    let names = BTreeSet::from_iter(unnamed.map(|end| end.name.as_str()));
    names.first()?;

    let mut cure = "give such a container --name or --network-alias, and run it again".to_owned();
    if answer.egress_suggestions.iter().any(|rule| rule.from == any) {
        let labels = ShellCommand::new("pontoon policy drops").arg(network).words("--suggest --labels");
        cure = format!("{cure}; or give it the label that {labels} prints");
    }

    let names = Vec::from_iter(names.into_iter().take(MAX_NAMES)).join(", ");
    Some(format!(
        "the next run will lack a generated name such as {names}, so the suggested rules with \"any\" select all \
         containers of network {network}: {cure}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::compose;

    #[test]
    fn no_label_is_suggested_for_the_container_of_a_hook() {
        let hook = Identity::Container("job".into(), Vec::new(), [(compose::HOOK.into(), "pre_start".into())].into());

        assert_eq!(hook.rules_label(RuleKind::Egress), None);
    }

    #[test]
    fn the_warning_about_a_wide_egress_rule_names_only_the_refused_containers_without_a_lasting_name() {
        let drop = |name: &str, selector: &str, allowed| {
            let from = Some(v1::Party { name: name.into(), node_name: "node1".into(), selector: selector.into() });
            v1::EgressDrop { from, allowed, ..v1::EgressDrop::default() }
        };
        let answer = v1::ListDropsResponse {
            egress_drops: vec![drop("job", "any", false), drop("allowed", "any", true), drop("web", "name=web", false)],
            egress_suggestions: vec![v1::PolicyRule { from: vec!["any".into()], ..v1::PolicyRule::default() }],
            ..v1::ListDropsResponse::default()
        };

        let warning = wide_warning(&answer).unwrap();
        assert!(warning.contains("such as job, so") && warning.ends_with("--suggest --labels prints"), "{warning}");
    }
}
