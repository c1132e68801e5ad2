//! The containers that a service selects, and why each is in or out.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NetworkId};
use pontoon_model::object::{Endpoint, EndpointState, Labels, NodeState};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_proto::v1::BackendState;

use super::details::Details;
use super::facts::ContainerFacts;
use super::{compose, single};
use crate::cluster::hosts::BROKEN_PATH;
use crate::cluster::notice::Notice;

/// Reason of a drained backend.
const DRAINED: &str = "pontoon service drain has taken the container out; --undo ends that";
/// Reason of a backend that waits for its rival.
const WAITING: &str = "the container waits because another copy may serve; see pontoon status";

/// Labels of a container without a workload.
pub(crate) static NO_LABELS: Labels = Labels::new();

/// A container that a service may select.
#[derive(Debug, Clone, Copy)]
pub struct Backend<'a> {
    /// Endpoint.
    pub endpoint: &'a Endpoint,
    /// Name of the container.
    pub name: &'a str,
    /// State.
    pub state: BackendState,
    pub(crate) aliases: &'a [String],
    pub(crate) labels: &'a Labels,
    pub(crate) health: Option<Health>,
    /// Reason why the container's host is the last choice.
    doubt: Option<&'static str>,
}

impl<'a> Backend<'a> {
    /// Returns the container of an endpoint. `None`: the endpoint may have passed to a container that is still unknown.
    pub(crate) fn of(
        state: &'a State,
        endpoint: &'a Endpoint,
        facts: &'a ContainerFacts,
        has_ended: bool,
    ) -> Option<Self> {
        if endpoint.is_up() && !endpoint.is_identified() {
            return None;
        }

        let workload = state.workload(endpoint);
        let health = endpoint.service.health;
        let is_own = facts.node == Some(endpoint.node);
        let is_daemon_down =
            !is_own && state.nodes.get(&endpoint.node).is_some_and(|node| node.state == NodeState::Down);
        let doubt = facts.doubts.about(state, endpoint);

        let state = match health {
            _ if !endpoint.is_up() || has_ended => BackendState::Stopped,
            _ if facts.dead.contains(&endpoint.node) => BackendState::HostDown,
            _ if single::waits(state, endpoint) => BackendState::Waiting,
            _ if workload.is_some_and(|workload| workload.stopping) => BackendState::Stopping,
            _ if endpoint.state == EndpointState::Pending => BackendState::Starting,
            Some(Health::Starting) => BackendState::Starting,
            Some(Health::Unhealthy) => BackendState::Unhealthy,
            _ if doubt.is_some() => BackendState::Unreachable,
            _ if is_daemon_down => BackendState::Standby,
            _ => BackendState::Ready,
        };

        let labels = workload.map_or(&NO_LABELS, |workload| &workload.labels);
        Some(Self { endpoint, name: &endpoint.name, state, aliases: &endpoint.aliases, labels, health, doubt })
    }

    /// Returns the container with its state in a service, which may have drained the container.
    pub(crate) fn in_service(self, service: &VirtualService) -> Self {
        // Most services have drained nothing, and the key costs an allocation.
        let is_drained = !service.drained.is_empty() && service.drained.contains(&self.key());
        if is_drained && self.state != BackendState::Stopped {
            Self { state: BackendState::Drained, ..self }
        } else {
            self
        }
    }

    /// Returns whether the backend gets new connections.
    pub fn is_ready(&self) -> bool {
        self.state == BackendState::Ready
    }

    /// Returns the container's key in [`VirtualService::drained`].
    pub fn key(&self) -> String {
        self.endpoint.container_key()
    }

    /// Returns the reason for the state, for people.
    pub fn reason(&self) -> &'static str {
        match self.state {
            BackendState::Ready if let Some(doubt) = self.doubt => doubt,
            BackendState::Ready | BackendState::Unspecified if self.health.is_some() => "the health check passes",
            BackendState::Ready | BackendState::Unspecified => "the container runs, and has no health check",
            BackendState::Starting => "the container starts, and has not passed a health check yet",
            BackendState::Unhealthy => "the health check fails, or the container is paused",
            BackendState::Drained => DRAINED,
            BackendState::Stopping => "the engine has sent the stop signal",
            BackendState::Stopped => "the container does not run",
            BackendState::Standby => "pontoond is down on the host, and other backends are ready",
            BackendState::HostDown => "the host does not answer",
            BackendState::Waiting => WAITING,
            BackendState::Unreachable => self.doubt.unwrap_or_default(),
        }
    }

    /// Returns the [reason](Self::reason), with its advice as the cure.
    pub(crate) fn notice(&self) -> Notice {
        notice_of(self.reason())
    }

    /// Returns whether a selector matches the container.
    pub(crate) fn is_in(&self, selector: &Selector) -> bool {
        selector.matches(self.name, self.aliases, self.labels)
    }

    /// Returns whether a service selects the container. Labels do not make a job of `compose run` a backend, and
    /// nothing makes a hook a backend.
    pub(crate) fn serves(&self, service: &VirtualService) -> bool {
        if compose::is_hook(self.labels) {
            return false;
        }

        let is_job = compose::is_job(self.aliases, self.labels);
        service.selector.matches(self.name, self.aliases, if is_job { &NO_LABELS } else { self.labels })
    }
}

/// The containers of a network, with lookup tables, so that the cost of a service depends on its own backends only.
#[derive(Debug, Default)]
pub struct Candidates<'a> {
    all: Vec<Backend<'a>>,
    /// Positions in `all`, by name or alias in lower case.
    names: BTreeMap<Cow<'a, str>, Vec<usize>>,
    /// Positions in `all`, by the key and the value of a label.
    labels: BTreeMap<&'a str, BTreeMap<&'a str, Vec<usize>>>,
}

impl<'a> Candidates<'a> {
    /// Collects the containers of a network. `ended`: endpoints of this node that have ended, although the state may
    /// not say so yet.
    pub fn of(state: &'a State, network: NetworkId, facts: &'a ContainerFacts, ended: &BTreeSet<EndpointId>) -> Self {
        Self::among(state, state.containers_of_network(network), facts, ended)
    }

    /// Collects the containers of some endpoints. `ended`: see [`Self::of`].
    pub(crate) fn among(
        state: &'a State,
        endpoints: impl Iterator<Item = &'a Endpoint>,
        facts: &'a ContainerFacts,
        ended: &BTreeSet<EndpointId>,
    ) -> Self {
        let mut found = Self::default();
        for endpoint in Endpoint::oldest_first(endpoints) {
            if let Some(backend) = Backend::of(state, endpoint, facts, ended.contains(&endpoint.id)) {
                found.push(backend);
            }
        }
        found
    }

    /// Gives this host's containers all their labels. A row has only the labels that a present selector needs.
    pub(crate) fn with_all_labels(self, details: &'a Details) -> Self {
        let mut found = Self::default();
        for backend in self.all {
            let labels = details.container_on(backend.endpoint).map_or(backend.labels, |own| &own.labels.effective);
            found.push(Backend { labels, ..backend });
        }
        found
    }

    /// Appends a container, and enters its position in the lookup tables.
    fn push(&mut self, backend: Backend<'a>) {
        let position = self.all.len();

        for name in backend.aliases.iter().map(String::as_str).chain([backend.name]) {
            let is_lower = !name.bytes().any(|byte| byte.is_ascii_uppercase());
            let name = if is_lower { Cow::Borrowed(name) } else { Cow::Owned(name.to_ascii_lowercase()) };
            self.names.entry(name).or_default().push(position);
        }
        for (key, value) in backend.labels {
            self.labels.entry(key).or_default().entry(value).or_default().push(position);
        }

        self.all.push(backend);
    }

    /// Returns all containers, the oldest first.
    pub fn all(&self) -> &[Backend<'a>] {
        &self.all
    }

    /// Returns the different values of a label.
    pub(crate) fn values_of(&self, key: &str) -> impl Iterator<Item = &'a str> {
        self.labels.get(key).into_iter().flat_map(|values| values.keys().copied())
    }

    /// Returns the containers that a selector finds, the oldest first.
    pub(crate) fn matching(&self, selector: &Selector) -> Vec<Backend<'a>> {
        let mut positions = BTreeSet::<usize>::new();
        for term in &selector.0 {
            match term {
                Term::Name(name) | Term::Alias(name) => positions.extend(self.names.get(&**name).into_iter().flatten()),
                Term::Label(key, value) => match (self.labels.get(&**key), value) {
                    (Some(values), Some(value)) => positions.extend(values.get(&**value).into_iter().flatten()),
                    (Some(values), None) => positions.extend(values.values().flatten()),
                    (None, _) => {}
                },
            }
        }

        // The tables have found the containers that match any term. The selector decides among these.
        positions.into_iter().map(|position| self.all[position]).filter(|backend| backend.is_in(selector)).collect()
    }

    /// Returns the backends of a service, the oldest first.
    pub fn backends(&self, service: &VirtualService) -> Vec<Backend<'a>> {
        let mut backends = self.matching(&service.selector);
        backends.retain(|backend| backend.serves(service));

        for backend in &mut backends {
            *backend = backend.in_service(service);
        }
        with_last_resort(backends)
    }
}

/// Makes the next best backends ready if no backend is ready. A host without its daemon cannot report a failed
/// container, so its backends serve only without a ready one. An unreachable backend comes last: the test of its path
/// can be wrong.
pub(crate) fn with_last_resort(mut backends: Vec<Backend<'_>>) -> Vec<Backend<'_>> {
    for next_best in [BackendState::Standby, BackendState::Unreachable] {
        if backends.iter().any(Backend::is_ready) {
            break;
        }

        for backend in backends.iter_mut().filter(|backend| backend.state == next_best) {
            backend.state = BackendState::Ready;
        }
    }
    backends
}

/// Returns the reason of a backend as evidence and cure. Only some reasons have an advice.
fn notice_of(reason: &str) -> Notice {
    match reason {
        DRAINED => Notice::new("pontoon service drain has taken the container out", "--undo ends that"),
        WAITING => Notice::new("the container waits because another copy may serve", "see pontoon status"),
        BROKEN_PATH => Notice::new("the path to the host is broken", "see pontoon status"),
        _ => Notice::without_cure(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_of_a_backend_has_the_words_of_its_reason() {
        for reason in [DRAINED, WAITING, BROKEN_PATH] {
            assert_eq!(notice_of(reason).to_string(), reason);
            assert!(reason.ends_with(&format!("; {}", notice_of(reason).cure)), "{reason}");
        }
    }

    #[test]
    fn a_reason_without_an_advice_is_only_evidence() {
        let state = crate::fixtures::small_state();
        let facts = ContainerFacts::default();
        let ended = Backend::of(&state, &state.endpoints[&EndpointId(12)], &facts, true).unwrap();

        assert_eq!(ended.notice(), Notice::without_cure("the container does not run"));
    }
}
