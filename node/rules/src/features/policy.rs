//! Policies: the rules of a network from all their origins, and their effect (docs/decisions/policy.md).
//!
//! - `classes`: groups of endpoints with equal rights, and the ports between two groups
//! - `permits`: the ports of the grants, split as the kernel needs them
//! - `table`: rules and elements in the guard table
//! - `drops`: refused connections by name, and the rules that would allow them
//! - `suggested`: these rules as labels, and the warning about rules for all containers
//! - `kind`: the differences between a policy and egress rules
//! - `view`: the rules of both kinds and their problems, for people

pub(crate) mod classes;
pub(super) mod drops;
mod kind;
pub(crate) mod permits;
#[doc(hidden)]
pub mod suggested;
pub(crate) mod table;
mod view;

use std::borrow::Cow;
use std::collections::BTreeSet;

use pontoon_model::id::EndpointId;
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::state::State;

pub use self::drops::{DropLog, Refusal, RefusalKey, merge_drops, suggestions};
#[doc(hidden)]
pub use self::kind::RuleKind;
pub use self::table::{EXCUSED, MAX_REFUSALS, PROBE_DSCP, REFUSAL_LIFE, REFUSAL_SETS, REFUSED_COUNTER};
pub use self::view::{audit_notices, notices};
#[doc(hidden)]
pub use crate::compat::texts::{audited, policy_warnings as warnings};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::compose;
use crate::containers::details::Details;
use crate::containers::facts::ContainerFacts;
use crate::containers::generated::is_generated;
use crate::containers::labels::allow::{self, LabelRule};
use crate::containers::labels::keys::{ALLOW_LABEL, MOVABLE_LABEL, SERVICE_LABEL};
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

/// A rule of a network with its origin. Only the rules of commands are in the state; the others are derived.
#[derive(Debug)]
struct NetworkRule<'a> {
    origin: RuleOrigin,
    rule: Cow<'a, PolicyRule>,
}

/// Everything about one end of a connection that a rule can select.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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
    /// Returns whether this end is among the clients or the servers of a rule.
    pub(super) fn is_in(&self, peers: &Peers) -> bool {
        match (self, peers) {
            (Self::Container(name, aliases, labels), Peers::Selected(selector)) => {
                selector.matches(name, aliases, labels)
            }
            (Self::Container(..), Peers::Any) | (Self::Host, Peers::Host) | (Self::Outside, Peers::Outside) => true,
            (Self::Group, _) => true,
            _ => false,
        }
    }

    /// Returns the term for a new rule. The term also selects the container's next run, unless the container has only a
    /// generated name.
    pub fn selector(&self) -> String {
        match self {
            Self::Container(name, aliases, labels) => {
                lasting_term(name, aliases, labels).unwrap_or_else(|| format!("name={name}"))
            }
            Self::Host => Peers::Host.to_string(),
            Self::Outside => Peers::Outside.to_string(),
            Self::Group => Peers::Any.to_string(),
        }
    }

    /// Returns the term for a suggested rule, which must select the next run: `any` if no other term does.
    pub(crate) fn lasting_selector(&self) -> String {
        match self {
            Self::Container(name, aliases, labels) if lasting_term(name, aliases, labels).is_none() => {
                Peers::Any.to_string()
            }
            _ => self.selector(),
        }
    }

    /// Returns the value of a container's label with rules, or else an empty text. `None`: a label in a file may not
    /// reach this end. A hook gets the labels of its service only since Compose 5.6.
    pub(super) fn rules_label(&self, kind: RuleKind) -> Option<&str> {
        match self {
            Self::Container(.., labels) if !compose::is_hook(labels) => {
                Some(labels.get(kind.rules_label()).map_or("", String::as_str))
            }
            _ => None,
        }
    }
}

/// Returns a term that selects a container, its replicas and its next run.
fn lasting_term(name: &str, aliases: &[String], labels: &Labels) -> Option<String> {
    let by_name = |name: &str| format!("name={name}");
    let by_label = |key: &str| labels.get(key).map(|value| format!("label={key}={value}"));

    // `compose run` gives a random name, and no alias.
    if let Some(term) = by_label(compose::SERVICE).filter(|_| compose::is_one_off(labels)) {
        return Some(term);
    }

    // An alias within the name is the service of a compose file.
    let others = || aliases.iter().filter(|alias| *alias != name);
    if let Some(alias) = others().filter(|alias| name.contains(alias.as_str())).max_by_key(|alias| alias.len()) {
        return Some(by_name(alias));
    }
    if !is_generated(name) && !compose::is_hook(labels) {
        return Some(by_name(name));
    }

    let service = others().find(|alias| Some(*alias) == labels.get(compose::SERVICE));
    let alias = service.or_else(|| others().find(|alias| !is_generated(alias)));
    alias.map(|alias| by_name(alias)).or_else(|| by_label(compose::SERVICE)).or_else(|| by_label(SERVICE_LABEL))
}

/// All rules of a network, with its containers.
#[derive(Debug)]
pub struct Policy<'a> {
    state: &'a State,
    network: &'a Network,
    containers: Candidates<'a>,
    rules: Vec<NetworkRule<'a>>,
}

impl<'a> Policy<'a> {
    /// Collects the rules. `ended`: see [`Candidates::of`].
    pub fn of(state: &'a State, network: &'a Network, own: &'a ContainerFacts, ended: &BTreeSet<EndpointId>) -> Self {
        let containers = Candidates::of(state, network.id, own, ended);

        let stored = |rule| NetworkRule { origin: RuleOrigin::Command, rule: Cow::Borrowed(rule) };
        let mut rules: Vec<_> = state.rules_of(network.id).filter(|rule| rule.out.is_none()).map(stored).collect();
        let mut add = |origin, from, to, ports| {
            let rule = PolicyRule::derived(network.id, from, to, ports);
            rules.push(NetworkRule { origin, rule: Cow::Owned(rule) });
        };

        // All containers with the same value of the label share its rules.
        for text in containers.values_of(ALLOW_LABEL) {
            for LabelRule { clients, ports } in allow::parse(text).flatten() {
                let servers = Peers::Selected(label_selector(ALLOW_LABEL, Some(text.to_owned())));
                add(RuleOrigin::Label, clients, servers, ports);
            }
        }

        for service in state.services_of(network.id).filter(|service| !service.published.is_empty()) {
            let targets = service
                .published
                .iter()
                .map(|published| Traffic::Ports(published.port.protocol, published.target, published.target));

            // A process of a host has the address of the host link if the process calls the port at that address.
            for clients in [Peers::Outside, Peers::Host] {
                let servers = Peers::Selected(service.selector.clone());
                add(RuleOrigin::PublishedPort, clients, servers, targets.clone().collect());
            }
        }

        // The containers of a movable address agree on its holder by VRRP.
        let holders = state.movables_of(network.id).map(|movable| match movable.declared {
            true => Peers::Selected(label_selector(MOVABLE_LABEL, None)),
            false => Peers::Selected(movable.selector.clone()),
        });
        for peers in holders.collect::<BTreeSet<_>>() {
            add(RuleOrigin::MovableAddress, peers.clone(), peers, vec![Traffic::Vrrp]);
        }

        Self { state, network, containers, rules }
    }

    /// Gives this host's containers all their labels, so that their refusals can lead to new rules.
    pub fn with_all_labels(self, details: &'a Details) -> Self {
        Self { containers: self.containers.with_all_labels(details), ..self }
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
        let own_term = server.selector();
        let Identity::Container(name, aliases, labels) = server else { return vec![own_term] };

        let same_label = label_selector(MOVABLE_LABEL, labels.get(MOVABLE_LABEL).cloned());
        let of_services = self.state.services_of(self.network.id).map(|service| &service.selector);
        let movables = self.state.movables_of(self.network.id);
        let of_movables = movables.map(|movable| if movable.declared { &same_label } else { &movable.selector });

        let smallest_group = of_services
            .chain(of_movables)
            .filter(|selector| selector.matches(name, aliases, labels))
            .map(|selector| (selector, self.containers.matching(selector)))
            .min_by_key(|(_, members)| members.len());
        let Some((Selector(group_terms), members)) = smallest_group else { return vec![own_term] };

        // The service of a compose file is the better name for the same containers.
        let is_shared = own_term != format!("name={name}")
            && members.iter().all(|member| Identity::from(member).selector() == own_term);
        if is_shared { vec![own_term] } else { group_terms.iter().map(Term::to_string).collect() }
    }

    /// Returns the first rule that allows a connection, whatever the mode is.
    pub fn rule_for(&self, from: &Identity, to: &Identity, traffic: Traffic) -> Option<&PolicyRule> {
        self.all_rules().find(|rule| {
            rule.ports.iter().any(|ports| ports.covers(traffic)) && from.is_in(&rule.from) && to.is_in(&rule.to)
        })
    }

    fn all_rules(&self) -> impl Iterator<Item = &PolicyRule> {
        self.rules.iter().map(|listed| &*listed.rule)
    }
}

/// Returns the selector of the containers with a label. Without a value, any value matches.
fn label_selector(key: &str, value: Option<String>) -> Selector {
    Selector(vec![Term::Label(key.to_owned(), value)])
}

/// Returns whether a network needs the guard table's rules for policies and multicast.
pub fn needs_rules(network: &Network) -> bool {
    network.multicast || network.is_policed()
}

/// Refuses the label of a policy or of an egress mode while a node would ignore the label.
///
/// # Errors
/// When a node does not know such rules.
pub fn check_level(state: &State, labels: &Labels) -> Result<(), Rejection> {
    for kind in RuleKind::ALL {
        let label = kind.mode_label();
        let is_on = labels.get(label).is_some_and(|text| PolicyMode::named(text) != Some(PolicyMode::Off));

        if is_on && let Some(nodes) = kind.older_nodes(state) {
            let message = format!("pontoond on {nodes} would ignore the label {label}");
            return Err(Rejection::new(Reason::FeatureLevelTooLow, message, format!("upgrade pontoond on {nodes}")));
        }
    }
    Ok(())
}

/// Refuses a new container on an enforced network that would be open.
///
/// # Errors
/// When this host cannot load the rules of a policy, or another node does not know the enforced kind of rules.
pub fn check_enforceable(state: &State, network: &Network, facts: &HostFacts) -> Result<(), Rejection> {
    for kind in RuleKind::ALL.into_iter().filter(|kind| kind.mode(network) == PolicyMode::Enforce) {
        // The filter of the egress rules has its own tables, and reports its own failures.
        let unloadable = facts.unpoliced.as_ref().filter(|_| kind == RuleKind::Policy);
        let (why, hint) = match (unloadable, kind.older_nodes(state)) {
            (Some(reason), _) => (format!("this host cannot load the rules: {reason}"), CURE.to_owned()),
            (None, Some(nodes)) => (format!("pontoond on {nodes} is too old"), format!("upgrade pontoond on {nodes}")),
            (None, None) => continue,
        };

        let message = format!("cannot enforce the {} of network {}: {why}", kind.setting(), network.name);
        return Err(Rejection::new(Reason::PolicyUnenforceable, message, hint));
    }
    Ok(())
}
