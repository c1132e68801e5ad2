//! Rules and their problems, for people.

use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule};
use pontoon_model::state::State;
use pontoon_proto::{ShellCommand, v1};

use super::{Policy, RuleOrigin, older_nodes};
use crate::containers::labels::allow;
use crate::containers::labels::keys::ALLOW_LABEL;
use crate::containers::workloads::{describe, labelled, on_all_networks};

/// Maximum number of servers that a view names.
const MAX_NAMES: usize = 3;

impl Policy<'_> {
    /// Returns whether a user has given the network a mode or a rule.
    pub fn is_used(&self) -> bool {
        let is_given = |origin: &RuleOrigin| matches!(origin, RuleOrigin::Command | RuleOrigin::Label);
        self.network.is_policed() || self.rules.iter().any(|(origin, _)| is_given(origin))
    }

    /// Returns the mode with the wanted rules, and a warning for each of their selectors that matches nothing.
    pub fn view(&self, is_wanted: impl Fn(&PolicyRule) -> bool) -> (v1::PolicyView, Vec<String>) {
        let (network_name, mode) = (self.network.name.clone(), v1::PolicyMode::from(self.network.policy()).into());
        let (mut view, mut warnings) = (v1::PolicyView { network_name, mode, rules: Vec::new() }, Vec::new());
        for (origin, rule) in self.rules.iter().filter(|(_, rule)| is_wanted(rule)) {
            let (clients, servers) = (self.selected(&rule.from), self.selected(&rule.to));
            let names: BTreeSet<&String> = servers.iter().map(|server| &server.name).collect();
            let running = |all: &[&Endpoint]| all.iter().filter(|endpoint| endpoint.is_up()).count() as u32;
            let (origin, place) = match origin {
                RuleOrigin::Command => ("command", Some(format!("rule {}", rule.id))),
                RuleOrigin::Label => {
                    let server = servers.first().filter(|server| !self.matches_elsewhere(server, &rule.from));
                    ("label", server.map(|server| format!("label {ALLOW_LABEL} of {}", describe(self.state, server))))
                }
                RuleOrigin::PublishedPort => ("published port", None),
                RuleOrigin::MovableAddress => ("movable address", None),
            };
            for (peers, _) in [(&rule.from, &clients), (&rule.to, &servers)].iter().filter(|(_, all)| all.is_empty()) {
                warnings.extend(place.iter().map(|place| format!("{place}: {}", self.unmatched(peers))));
            }
            view.rules.push(v1::RuleView {
                rule: Some((&**rule).into()),
                origin: origin.to_owned(),
                clients: running(&clients),
                servers: running(&servers),
                server_names: names.into_iter().take(MAX_NAMES).cloned().collect(),
            });
        }
        warnings.dedup();
        (view, warnings)
    }

    fn selected(&self, peers: &Peers) -> Vec<&Endpoint> {
        let (state, id) = (self.state, self.network.id);
        match peers {
            Peers::Any => Endpoint::oldest_first(state.containers_of_network(id)),
            Peers::Host | Peers::Outside => state.endpoints_of_network(id).filter(|of| of.is_host()).collect(),
            Peers::Selected(selector) => self.containers.matching(selector).iter().map(|of| of.endpoint).collect(),
        }
    }

    /// Returns whether the clients of a label are on another network of its container.
    fn matches_elsewhere(&self, server: &Endpoint, clients: &Peers) -> bool {
        let others = on_all_networks(self.state, server).filter(|other| other.network != self.network.id);
        others.flat_map(|other| self.state.endpoints_of_network(other.network)).any(|client| match clients {
            Peers::Selected(selector) => {
                let labels = self.state.workload(client).map(|workload| workload.labels.clone());
                selector.matches(&client.name, &client.aliases, &labels.unwrap_or_default())
            }
            _ => client.is_host(),
        })
    }

    fn unmatched(&self, peers: &Peers) -> String {
        let name = &self.network.name;
        let expose = ShellCommand::new("pontoon expose").arg(name);
        let inspect = ShellCommand::new("pontoon network inspect").arg(name);
        match peers {
            Peers::Host | Peers::Outside => format!("{peers} matches nothing until a host runs {expose}"),
            _ => format!("{peers} matches no container on network {name}; see {inspect}"),
        }
    }

    /// Returns a warning for each malformed rule in a label.
    pub fn malformed(&self) -> Vec<String> {
        let running = self.containers.all().iter().filter(|container| container.endpoint.is_up());
        let labels = running.filter_map(|container| Some((container.endpoint, container.labels.get(ALLOW_LABEL)?)));
        let wrong = labels.flat_map(|(of, text)| allow::parse(text).filter_map(move |rule| Some((of, rule.err()?))));
        wrong
            .map(|(of, wrong)| format!("{}: label {ALLOW_LABEL}: {wrong}; {}", describe(self.state, of), wrong.hint))
            .collect()
    }
}

/// Returns warnings about the wanted networks whose policies do not have the effect that their user expects.
pub fn warnings(state: &State, is_wanted: impl Fn(&Network) -> bool) -> Vec<String> {
    let (mut found, label) = (BTreeSet::new(), PolicyMode::LABEL);
    for network in state.networks.values().filter(|network| network.is_policed() && is_wanted(network)) {
        let name = &network.name;
        found.extend(network.labels.get(label).filter(|text| PolicyMode::named(text).is_none()).map(|text| {
            let set_off = ShellCommand::new("pontoon policy mode").arg(name).arg("off");
            format!("label {label}={text} of network {name} counts as enforce: run {set_off}, audit or enforce")
        }));
        found.extend(older_nodes(state).map(|nodes| {
            format!(
                "the policy of network {name} is incomplete while a node ignores policies: upgrade pontoond on {nodes}"
            )
        }));
    }
    for (endpoint, _) in
        labelled(state).into_iter().filter(|(of, labels)| of.is_placed() && labels.contains_key(ALLOW_LABEL))
    {
        let networks: Vec<_> =
            on_all_networks(state, endpoint).filter_map(|of| state.networks.get(&of.network)).collect();
        let is_forgotten = networks.iter().all(|network| !network.labels.contains_key(label));
        found.extend(networks.iter().find(|network| is_forgotten && is_wanted(network)).map(|network| {
            let enforce = ShellCommand::new("pontoon policy mode").arg(&network.name).arg("enforce");
            format!(
                "network {0} has no policy, so the label {ALLOW_LABEL} of its containers has no effect: run {enforce}, \
                 or give the network the label {label}=enforce",
                network.name
            )
        }));
    }
    found.into_iter().collect()
}

/// Returns a warning for each audited network. Compose keeps an existing network, whatever mode its file has by now.
pub fn audited(state: &State) -> impl Iterator<Item = String> {
    state.networks.values().filter(|network| network.policy() == PolicyMode::Audit).map(|network| {
        let enforce = ShellCommand::new("pontoon policy mode").arg(&network.name).arg("enforce");
        format!("network {0} is only audited, so all connections pass: end with {enforce}", network.name)
    })
}
