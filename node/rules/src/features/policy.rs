//! Policies: the rules of a network from all their origins, and their effect (docs/decisions/policy.md).
//!
//! - `label`: rules in the label of a container
//! - `classes`: groups of endpoints with equal rights, and the ports between two groups
//! - `table`: rules and elements in the guard table
//! - `drops`: refused connections by name, and the rules that would allow them
//! - `view`: rules and their problems, for people

pub(crate) mod classes;
mod drops;
pub(crate) mod table;
mod view;

use std::borrow::Cow;
use std::collections::BTreeSet;

use pontoon_model::id::EndpointId;
use pontoon_model::level::POLICIES;
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::state::State;

pub use self::drops::{DropLog, Refusal, RefusalKey, merge_drops, suggestions};
pub use self::table::{EXCUSED, MAX_REFUSALS, PROBE_DSCP, REFUSAL_LIFE, REFUSAL_SETS, REFUSED_COUNTER};
pub use self::view::{audited, warnings};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::compose;
use crate::containers::facts::ServiceFacts;
use crate::containers::labels::allow;
use crate::containers::labels::keys::{ALLOW_LABEL, MOVABLE_LABEL};
use crate::dataplane::observed::HostFacts;

/// Cure for a host that cannot load the rules of policies and of multicast.
pub(crate) const CURE: &str = "install nftables 0.9.8 or later, use a kernel with CONFIG_NF_TABLES_BRIDGE and \
                               CONFIG_NFT_LIMIT, and restart pontoond";

/// Origin of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuleOrigin {
    Command,
    Label,
    PublishedPort,
    MovableAddress,
}

/// Everything about one end of a connection that a rule can select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// A container with its name, aliases and labels.
    Container(String, Vec<String>, Labels),
    /// A process of a host.
    Host,
    /// A client that enters through a host.
    Outside,
    /// The receivers of multicast. The sender's host needs a rule for any of them.
    Group,
}

impl From<&Backend<'_>> for Identity {
    fn from(container: &Backend<'_>) -> Self {
        Self::Container(container.name.to_owned(), container.aliases.to_vec(), container.labels.clone())
    }
}

impl Identity {
    fn is_in(&self, peers: &Peers) -> bool {
        match (self, peers) {
            (Self::Container(name, aliases, labels), Peers::Selected(of)) => of.matches(name, aliases, labels),
            (Self::Container(..), Peers::Any) | (Self::Host, Peers::Host) | (Self::Outside, Peers::Outside) => true,
            _ => *self == Self::Group,
        }
    }

    /// Returns the term for a new rule. An alias within the container's name is the service of a compose file, and also
    /// selects the other replicas.
    pub fn selector(&self) -> String {
        match self {
            // `compose run` gives a random name, and no alias.
            Self::Container(.., labels)
                if let Some(service) = labels.get(compose::SERVICE)
                    && compose::is_one_off(labels) =>
            {
                format!("label={}={service}", compose::SERVICE)
            }
            Self::Container(name, aliases, _) => {
                let within = aliases.iter().filter(|alias| *alias != name && name.contains(alias.as_str()));
                format!("name={}", within.max_by_key(|alias| alias.len()).unwrap_or(name))
            }
            Self::Host => Peers::Host.to_string(),
            Self::Outside => Peers::Outside.to_string(),
            Self::Group => Peers::Any.to_string(),
        }
    }
}

/// All rules of a network, with its containers.
#[derive(Debug)]
pub struct Policy<'a> {
    state: &'a State,
    network: &'a Network,
    containers: Candidates<'a>,
    rules: Vec<(RuleOrigin, Cow<'a, PolicyRule>)>,
}

impl<'a> Policy<'a> {
    /// Collects the rules. `ended`: see [`Candidates::of`].
    pub fn of(state: &'a State, network: &'a Network, own: &'a ServiceFacts, ended: &BTreeSet<EndpointId>) -> Self {
        let (id, containers) = (network.id, Candidates::of(state, network.id, own, ended));
        let mut rules: Vec<_> = state.rules_of(id).map(|rule| (RuleOrigin::Command, Cow::Borrowed(rule))).collect();
        let mut add =
            |origin, from, to, ports| rules.push((origin, Cow::Owned(PolicyRule::derived(id, from, to, ports))));
        let labelled = |key: &str, value| Peers::Selected(Selector(vec![Term::Label(key.to_owned(), value)]));
        for text in containers.values_of(ALLOW_LABEL) {
            for (from, ports) in allow::parse(text).flatten() {
                add(RuleOrigin::Label, from, labelled(ALLOW_LABEL, Some(text.to_owned())), ports);
            }
        }
        for service in state.services_of(id).filter(|service| !service.published.is_empty()) {
            let targets = service.published.iter().map(|of| Traffic::Ports(of.port.protocol, of.target, of.target));
            // A process of a host has the address of the host link if the process calls the port at that address.
            for from in [Peers::Outside, Peers::Host] {
                add(
                    RuleOrigin::PublishedPort,
                    from,
                    Peers::Selected(service.selector.clone()),
                    targets.clone().collect(),
                );
            }
        }
        let holders = state.movables_of(id).map(|movable| match movable.declared {
            true => labelled(MOVABLE_LABEL, None),
            false => Peers::Selected(movable.selector.clone()),
        });
        for peers in holders.collect::<BTreeSet<_>>() {
            add(RuleOrigin::MovableAddress, peers.clone(), peers, vec![Traffic::Vrrp]);
        }
        Self { state, network, containers, rules }
    }

    /// Returns the identity of an endpoint. A container that is not known yet has no name.
    pub fn identity(&self, endpoint: &Endpoint) -> Identity {
        match self.containers.all().iter().find(|container| container.endpoint.id == endpoint.id) {
            Some(container) => container.into(),
            None if endpoint.is_host() => Identity::Host,
            None => Identity::Container(String::new(), Vec::new(), Labels::new()),
        }
    }

    /// Returns the terms for a new rule to a server. Its clients may have called a service or a movable address, and
    /// reach another of the containers next time.
    pub fn server_terms(&self, server: &Identity) -> Vec<String> {
        let own = server.selector();
        let Identity::Container(name, aliases, labels) = server else { return vec![own] };
        let declared = Selector(vec![Term::Label(MOVABLE_LABEL.to_owned(), labels.get(MOVABLE_LABEL).cloned())]);
        let movables =
            self.state.movables_of(self.network.id).map(|of| if of.declared { &declared } else { &of.selector });
        let groups = self.state.services_of(self.network.id).map(|service| &service.selector).chain(movables);
        let groups = groups.filter(|of| of.matches(name, aliases, labels)).map(|of| (of, self.containers.matching(of)));
        let Some((group, members)) = groups.min_by_key(|(_, members)| members.len()) else { return vec![own] };
        // The service of a compose file is the better name for the same containers.
        let is_shared = own != format!("name={name}") && members.iter().all(|of| Identity::from(of).selector() == own);
        if is_shared { vec![own] } else { group.0.iter().map(Term::to_string).collect() }
    }

    /// Returns the first rule that allows a connection, whatever the mode is.
    pub fn rule_for(&self, from: &Identity, to: &Identity, traffic: Traffic) -> Option<&PolicyRule> {
        let covers = |rule: &&PolicyRule| rule.ports.iter().any(|ports| ports.covers(traffic));
        self.rules.iter().map(|(_, rule)| &**rule).filter(covers).find(|of| from.is_in(&of.from) && to.is_in(&of.to))
    }
}

/// Returns whether a network needs the guard table's rules for policies and multicast.
pub fn needs_rules(network: &Network) -> bool {
    network.multicast || network.is_policed()
}

/// Returns the names of the nodes that would ignore a policy.
fn older_nodes(state: &State) -> Option<String> {
    let older = state.nodes.values().filter(|node| node.feature_level < POLICIES);
    let names: Vec<&str> = older.map(|node| node.name.as_str()).collect();
    (!state.has_level(POLICIES) && !names.is_empty()).then(|| names.join(", "))
}

/// Refuses the label of a policy while a node would ignore the label.
///
/// # Errors
/// When a node does not know policies.
pub fn check_level(state: &State, labels: &Labels) -> Result<(), Rejection> {
    let is_on = labels.get(PolicyMode::LABEL).is_some_and(|text| PolicyMode::named(text) != Some(PolicyMode::Off));
    older_nodes(state).filter(|_| is_on).map_or(Ok(()), |nodes| {
        let message = format!("pontoond on {nodes} would ignore the label {}", PolicyMode::LABEL);
        Err(Rejection::new(Reason::FeatureLevelTooLow, message, format!("upgrade pontoond on {nodes}")))
    })
}

/// Refuses a new container on an enforced network that would be open.
///
/// # Errors
/// When this host cannot load the rules, or another node does not know policies.
pub fn check_enforceable(state: &State, network: &Network, facts: &HostFacts) -> Result<(), Rejection> {
    let (why, hint) = match (&facts.unpoliced, older_nodes(state)) {
        _ if network.policy() != PolicyMode::Enforce => return Ok(()),
        (Some(reason), _) => (format!("this host cannot load the rules: {reason}"), CURE.to_owned()),
        (None, Some(nodes)) => (format!("pontoond on {nodes} is too old"), format!("upgrade pontoond on {nodes}")),
        (None, None) => return Ok(()),
    };
    let message = format!("cannot enforce the policy of network {}: {why}", network.name);
    Err(Rejection::new(Reason::PolicyUnenforceable, message, hint))
}
