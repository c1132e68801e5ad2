//! Rules and their problems, for people.

use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule};
use pontoon_model::state::State;
use pontoon_proto::{ShellCommand, v1};

use super::{NetworkRule, Policy, RuleOrigin, older_nodes};
use crate::containers::labels::allow;
use crate::containers::labels::keys::ALLOW_LABEL;
use crate::containers::workloads::{describe, labelled, on_all_networks};

/// Maximum number of servers that a view names.
const MAX_NAMES: usize = 3;

impl RuleOrigin {
    fn as_str(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Label => "label",
            Self::PublishedPort => "published port",
            Self::MovableAddress => "movable address",
        }
    }
}

impl Policy<'_> {
    /// Returns whether a user has given the network a mode or a rule.
    pub fn is_used(&self) -> bool {
        let is_from_user = |listed: &NetworkRule<'_>| matches!(listed.origin, RuleOrigin::Command | RuleOrigin::Label);
        self.network.is_policed() || self.rules.iter().any(is_from_user)
    }

    /// Returns the mode with the wanted rules, and a warning for each of their selectors that matches nothing.
    pub fn view(&self, is_wanted: impl Fn(&PolicyRule) -> bool) -> (v1::PolicyView, Vec<String>) {
        let mut rules = Vec::new();
        let mut warnings = Vec::new();

        for NetworkRule { origin, rule } in self.rules.iter().filter(|listed| is_wanted(&listed.rule)) {
            let clients = self.selected(&rule.from);
            let servers = self.selected(&rule.to);

            if let Some(place) = self.place_for_warnings(*origin, rule, &servers) {
                if clients.is_empty() {
                    warnings.push(format!("{place}: {}", self.unmatched(&rule.from)));
                }
                if servers.is_empty() {
                    warnings.push(format!("{place}: {}", self.unmatched(&rule.to)));
                }
            }

            let server_names: BTreeSet<&String> = servers.iter().map(|server| &server.name).collect();
            rules.push(v1::RuleView {
                rule: Some((&**rule).into()),
                origin: origin.as_str().to_owned(),
                clients: count_running(&clients),
                servers: count_running(&servers),
                server_names: server_names.into_iter().take(MAX_NAMES).cloned().collect(),
            });
        }
        warnings.dedup();

        let mode = v1::PolicyMode::from(self.network.policy()).into();
        (v1::PolicyView { network_name: self.network.name.clone(), mode, rules }, warnings)
    }

    /// Describes where a user has written a rule. `None`: the rule gets no warnings.
    fn place_for_warnings(&self, origin: RuleOrigin, rule: &PolicyRule, servers: &[&Endpoint]) -> Option<String> {
        match origin {
            RuleOrigin::Command => Some(format!("rule {}", rule.id)),
            RuleOrigin::Label => {
                // A label counts on all networks of its container, and needs clients on one network only.
                let server = servers.first().filter(|server| !self.matches_on_other_network(server, &rule.from))?;
                Some(format!("label {ALLOW_LABEL} of {}", describe(self.state, server)))
            }
            RuleOrigin::PublishedPort | RuleOrigin::MovableAddress => None,
        }
    }

    /// Returns the endpoints that one side of a rule selects, running or stopped.
    fn selected(&self, peers: &Peers) -> Vec<&Endpoint> {
        match peers {
            Peers::Any => Endpoint::oldest_first(self.state.containers_of_network(self.network.id)),
            Peers::Host | Peers::Outside => {
                self.state.endpoints_of_network(self.network.id).filter(|endpoint| endpoint.is_host()).collect()
            }
            Peers::Selected(selector) => {
                self.containers.matching(selector).iter().map(|container| container.endpoint).collect()
            }
        }
    }

    /// Returns whether the clients of a label are on another network of its container.
    fn matches_on_other_network(&self, server: &Endpoint, clients: &Peers) -> bool {
        let other_endpoints = on_all_networks(self.state, server).filter(|other| other.network != self.network.id);
        let mut neighbours = other_endpoints.flat_map(|other| self.state.endpoints_of_network(other.network));

        neighbours.any(|client| match clients {
            Peers::Selected(selector) => {
                let labels = self.state.workload(client).map(|workload| workload.labels.clone());
                selector.matches(&client.name, &client.aliases, &labels.unwrap_or_default())
            }
            _ => client.is_host(),
        })
    }

    /// Returns the warning about a side of a rule that selects nothing.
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
        let mut warnings = Vec::new();

        for container in self.containers.all().iter().filter(|container| container.endpoint.is_up()) {
            let Some(text) = container.labels.get(ALLOW_LABEL) else { continue };

            for wrong in allow::parse(text).filter_map(Result::err) {
                let place = describe(self.state, container.endpoint);
                warnings.push(format!("{place}: label {ALLOW_LABEL}: {wrong}; {}", wrong.hint));
            }
        }
        warnings
    }
}

fn count_running(endpoints: &[&Endpoint]) -> u32 {
    endpoints.iter().filter(|endpoint| endpoint.is_up()).count() as u32
}

/// Returns warnings about the wanted networks whose policies do not have the effect that their user expects.
pub fn warnings(state: &State, is_wanted: impl Fn(&Network) -> bool) -> Vec<String> {
    let label = PolicyMode::LABEL;
    let mut found = BTreeSet::new();

    for network in state.networks.values().filter(|network| network.is_policed() && is_wanted(network)) {
        let name = &network.name;

        if let Some(text) = network.labels.get(label)
            && PolicyMode::named(text).is_none()
        {
            let set_off = ShellCommand::new("pontoon policy mode").arg(name).arg("off");
            found.insert(format!(
                "label {label}={text} of network {name} counts as enforce; run {set_off}, audit or enforce"
            ));
        }

        if let Some(nodes) = older_nodes(state) {
            found.insert(format!(
                "the policy of network {name} is incomplete while a node ignores policies; upgrade pontoond on {nodes}"
            ));
        }
    }

    for (endpoint, labels) in labelled(state) {
        if !endpoint.is_placed() || !labels.contains_key(ALLOW_LABEL) {
            continue;
        }

        // A mode on any network of the container, even `off`, shows that the user has not forgotten the mode.
        let networks: Vec<_> =
            on_all_networks(state, endpoint).filter_map(|own| state.networks.get(&own.network)).collect();
        if networks.iter().any(|network| network.labels.contains_key(label)) {
            continue;
        }

        if let Some(network) = networks.iter().find(|network| is_wanted(network)) {
            let enforce = ShellCommand::new("pontoon policy mode").arg(&network.name).arg("enforce");
            found.insert(format!(
                "network {0} has no policy, so the label {ALLOW_LABEL} of its containers has no effect; run {enforce}, \
                 or give the network the label {label}=enforce",
                network.name
            ));
        }
    }

    found.into_iter().collect()
}

/// Returns a warning for each audited network. Compose keeps an existing network, whatever mode its file has by now.
pub fn audited(state: &State) -> impl Iterator<Item = String> {
    state.networks.values().filter(|network| network.policy() == PolicyMode::Audit).map(|network| {
        let enforce = ShellCommand::new("pontoon policy mode").arg(&network.name).arg("enforce");
        format!("network {0} is only audited, so all connections pass; end with {enforce}", network.name)
    })
}
