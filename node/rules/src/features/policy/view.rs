//! The rules of both kinds and their problems, for people.

use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule};
use pontoon_model::state::State;
use pontoon_proto::{ShellCommand, v1};

use super::{NetworkRule, Policy, RuleKind, RuleOrigin, label_selector};
use crate::cluster::notice::Notice;
use crate::containers::labels::allow;
use crate::containers::labels::allow_out::{self, OutRule};
use crate::containers::labels::keys::{ALLOW_LABEL, ALLOW_OUT_LABEL};
use crate::containers::workloads::{describe, labelled, on_all_networks};

/// Maximum number of containers that the view of a rule names.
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
        RuleKind::any_is_on(self.network)
            || self.state.rules_of(self.network.id).next().is_some()
            || self.rules.iter().any(|listed| listed.origin == RuleOrigin::Label)
            || self.containers.values_of(ALLOW_OUT_LABEL).next().is_some()
    }

    /// Returns the modes with the wanted rules, and a warning for each of their selectors that matches nothing.
    pub fn view(&self, is_wanted: impl Fn(&PolicyRule) -> bool) -> (v1::PolicyView, Vec<String>) {
        let mut rules = Vec::new();
        let mut warnings = Vec::new();

        for NetworkRule { origin, rule } in self.rules.iter().filter(|listed| is_wanted(&listed.rule)) {
            let clients = self.selected(&rule.from);
            let servers = self.selected(&rule.to);

            if let Some(place) = self.place_for_warnings(*origin, rule, &servers) {
                warnings.extend(self.unmatched(&place, &rule.from, &clients));
                warnings.extend(self.unmatched(&place, &rule.to, &servers));
            }

            rules.push(v1::RuleView {
                rule: Some((&**rule).into()),
                origin: origin.as_str().to_owned(),
                clients: count_running(&clients),
                servers: count_running(&servers),
                server_names: first_names(&servers),
                client_names: Vec::new(),
            });
        }
        warnings.dedup();

        let view = v1::PolicyView {
            network_name: self.network.name.clone(),
            mode: v1::PolicyMode::from(self.network.policy()).into(),
            rules,
            egress_mode: v1::PolicyMode::from(self.network.egress_mode()).into(),
            egress_rules: self.egress_views(is_wanted, &mut warnings),
        };
        (view, warnings)
    }

    /// Returns the wanted egress rules, and adds a warning for each rule without a client.
    fn egress_views(&self, is_wanted: impl Fn(&PolicyRule) -> bool, warnings: &mut Vec<String>) -> Vec<v1::RuleView> {
        let view = |origin: RuleOrigin, rule: &PolicyRule, clients: &[&Endpoint]| v1::RuleView {
            rule: Some(rule.into()),
            origin: origin.as_str().to_owned(),
            clients: count_running(clients),
            client_names: first_names(clients),
            ..Default::default()
        };
        let mut views = Vec::new();

        for rule in self.state.rules_of(self.network.id).filter(|rule| rule.out.is_some() && is_wanted(rule)) {
            let clients = self.selected(&rule.from);
            warnings.extend(self.unmatched(&format!("rule {}", rule.id), &rule.from, &clients));
            views.push(view(RuleOrigin::Command, rule, &clients));
        }

        let with_label = |value| Peers::Selected(label_selector(ALLOW_OUT_LABEL, value));
        for text in self.containers.values_of(ALLOW_OUT_LABEL) {
            let clients = self.selected(&with_label(Some(text.to_owned())));

            for OutRule { target, ports } in allow_out::parse(text).flatten() {
                // With the value in its selector, each of a hundred rules would repeat the whole label.
                let mut rule = PolicyRule::derived(self.network.id, with_label(None), Peers::Outside, ports);
                rule.out = Some(target);
                views.extend(is_wanted(&rule).then(|| view(RuleOrigin::Label, &rule, &clients)));
            }
        }
        views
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

    /// Returns a warning if a side of a rule selects nothing. `any` cannot be mistyped, and is empty between two jobs.
    fn unmatched(&self, place: &str, peers: &Peers, selected: &[&Endpoint]) -> Option<String> {
        let name = &self.network.name;
        let expose = ShellCommand::new("pontoon expose").arg(name);
        let inspect = ShellCommand::new("pontoon network inspect").arg(name);

        match peers {
            _ if !selected.is_empty() => None,
            Peers::Any => None,
            Peers::Host | Peers::Outside => {
                Some(format!("{place}: {peers} matches nothing until a host runs {expose}"))
            }
            Peers::Selected(_) => {
                Some(format!("{place}: {peers} matches no container on network {name}; see {inspect}"))
            }
        }
    }

    /// Returns a warning for each malformed rule in a label.
    pub fn malformed(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        for container in self.containers.all().iter().filter(|container| container.endpoint.is_up()) {
            let text = |key: &str| container.labels.get(key).map_or("", String::as_str);
            let within = allow::parse(text(ALLOW_LABEL)).filter_map(|rule| Some((ALLOW_LABEL, rule.err()?)));
            let out = allow_out::parse(text(ALLOW_OUT_LABEL)).filter_map(|rule| Some((ALLOW_OUT_LABEL, rule.err()?)));

            for (key, wrong) in within.chain(out) {
                let place = describe(self.state, container.endpoint);
                warnings.push(format!("{place}: label {key}: {wrong}; {}", wrong.hint));
            }
        }
        warnings
    }
}

fn first_names(endpoints: &[&Endpoint]) -> Vec<String> {
    let names: BTreeSet<&String> = endpoints.iter().map(|endpoint| &endpoint.name).collect();
    names.into_iter().take(MAX_NAMES).cloned().collect()
}

fn count_running(endpoints: &[&Endpoint]) -> u32 {
    endpoints.iter().filter(|endpoint| endpoint.is_up()).count() as u32
}

/// Returns warnings about the wanted networks whose rules do not have the effect that their user expects.
#[doc(hidden)]
pub fn notices(state: &State, is_wanted: impl Fn(&Network) -> bool) -> Vec<Notice> {
    RuleKind::ALL.into_iter().flat_map(|kind| warnings_of_kind(kind, state, &is_wanted)).collect()
}

fn warnings_of_kind(kind: RuleKind, state: &State, is_wanted: impl Fn(&Network) -> bool) -> BTreeSet<Notice> {
    let label = kind.mode_label();
    let rules_label = kind.rules_label();
    let setting = kind.setting();
    let mut found = BTreeSet::new();

    for network in state.networks.values().filter(|network| kind.mode(network) != PolicyMode::Off && is_wanted(network))
    {
        let name = &network.name;

        if let Some(text) = network.labels.get(label)
            && PolicyMode::named(text).is_none()
        {
            let set_off = kind.mode_command(name, PolicyMode::Off);
            found.insert(Notice::new(
                format!("label {label}={text} of network {name} counts as enforce"),
                format!("run {set_off}, audit or enforce"),
            ));
        }

        if let Some(nodes) = kind.older_nodes(state) {
            found.insert(Notice::new(
                format!("the {setting} of network {name} is incomplete while a node ignores it"),
                format!("upgrade pontoond on {nodes}"),
            ));
        }
    }

    for (endpoint, labels) in labelled(state) {
        if !endpoint.is_placed() || !labels.contains_key(rules_label) {
            continue;
        }

        // A mode on any network of the container, even `off`, shows that the user has not forgotten the mode.
        let networks: Vec<_> =
            on_all_networks(state, endpoint).filter_map(|own| state.networks.get(&own.network)).collect();
        if networks.iter().any(|network| network.labels.contains_key(label)) {
            continue;
        }

        if let Some(network) = networks.iter().find(|network| is_wanted(network)) {
            let enforce = kind.mode_command(&network.name, PolicyMode::Enforce);
            found.insert(Notice::new(
                format!(
                    "network {} has no {setting}, so the label {rules_label} of its containers has no effect",
                    network.name
                ),
                format!("run {enforce}, or give the network the label {label}=enforce"),
            ));
        }
    }
    found
}

/// Returns a warning for each audit. Compose keeps an existing network, whatever mode its file has by now.
#[doc(hidden)]
pub fn audit_notices(state: &State) -> impl Iterator<Item = Notice> {
    let settings = state.networks.values().flat_map(|network| RuleKind::ALL.map(|kind| (network, kind)));

    settings.filter(|(network, kind)| kind.mode(network) == PolicyMode::Audit).map(|(network, kind)| {
        let name = &network.name;
        let enforce = kind.mode_command(name, PolicyMode::Enforce);
        let connections = if kind == RuleKind::Egress { "connections to the outside" } else { "connections" };
        Notice::new(format!("network {name} is only audited, so all {connections} pass"), format!("end with {enforce}"))
    })
}
