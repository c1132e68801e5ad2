//! Converts services to API messages, with the backends as this node sees them.

use std::collections::BTreeSet;

use pontoon_proto::v1;
use pontoon_rules::services::{Backend, Candidates, ServiceFacts, warnings};
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId, ServiceId};
use pontoon_store::model::state::State;
use pontoon_store::model::virtual_service::{PublishedPort, VirtualService};

use crate::member::Member;
use crate::member::read::{ReadBasis, ReadState};

/// A state with this node's own facts.
pub(crate) struct Viewer<'a> {
    pub(super) state: &'a State,
    facts: &'a ServiceFacts,
    ended: &'a BTreeSet<EndpointId>,
    /// True if the state has the containers of some networks only.
    is_partial: bool,
}

/// Calls `look` with the state of a read.
pub(super) fn with_viewer<R>(member: &Member, basis: &ReadBasis, look: impl FnOnce(&Viewer<'_>) -> R) -> R {
    if let ReadState::Fetched(state) = basis.look(member) {
        let facts = &member.own.services.facts();
        return look(&Viewer::of(state, facts, &BTreeSet::new()));
    }
    with_own_viewer(member, look)
}

/// Calls `look` with the state from which this node programs its kernel.
pub(crate) fn with_own_viewer<R>(member: &Member, look: impl FnOnce(&Viewer<'_>) -> R) -> R {
    let (facts, is_partial, view) = (&member.own.services.facts(), member.store().observes(), member.view());
    look(&Viewer { state: &view, facts, ended: &view.ended(), is_partial })
}

impl<'a> Viewer<'a> {
    /// Views a complete state.
    pub(crate) fn of(state: &'a State, facts: &'a ServiceFacts, ended: &'a BTreeSet<EndpointId>) -> Self {
        Self { state, facts, ended, is_partial: false }
    }

    pub(super) fn candidates(&self, network: NetworkId) -> Candidates<'a> {
        Candidates::of(self.state, network, self.facts, self.ended)
    }

    pub(super) fn node_name(&self, node: NodeId) -> String {
        self.state.nodes.get(&node).map(|node| node.name.clone()).unwrap_or_default()
    }

    /// Returns the services of one network or of all networks, sorted by name.
    pub(crate) fn all(&self, only: Option<NetworkId>) -> Vec<v1::ServiceView> {
        let networks: BTreeSet<NetworkId> = self.state.services.keys().map(|(network, _)| *network).collect();
        let mut views = Vec::new();
        for network in networks.into_iter().filter(|network| only.is_none_or(|only| only == *network)) {
            let candidates = self.candidates(network);
            views.extend(self.state.services_of(network).map(|service| self.view(&candidates, service)));
        }
        views.sort_by_cached_key(|view| view.service.as_ref().map(|service| service.name.clone()));
        views
    }

    pub(super) fn warnings(&self, is_wanted: impl Fn(Option<ServiceId>) -> bool) -> Vec<String> {
        let all = warnings(self.state, self.facts, self.is_partial).into_iter();
        all.filter(|warning| is_wanted(warning.service)).map(|warning| warning.text).collect()
    }

    pub(super) fn response(&self, service: &VirtualService) -> v1::ServiceResponse {
        let view = self.view(&self.candidates(service.network), service);
        let mut warnings = self.warnings(|of| of == Some(service.id));
        if self.state.services.contains_key(&(service.network, service.id)) {
            let missing = service.published.iter().zip(&view.ports).filter(|(_, view)| !view.missing_on.is_empty());
            warnings.extend(missing.map(|(published, view)| {
                format!(
                    "port {} is not open on {}: pontoon status shows the reason",
                    published.port,
                    view.missing_on.join(", ")
                )
            }));
        }
        v1::ServiceResponse { service: Some(view), warnings, freshness: None }
    }

    fn view(&self, candidates: &Candidates<'_>, service: &VirtualService) -> v1::ServiceView {
        let backends = candidates.backends(service);
        let convert = |backend: &Backend<'_>| v1::BackendView {
            endpoint: backend.endpoint.id.0,
            name: backend.name.to_owned(),
            node_name: self.node_name(backend.endpoint.node),
            addresses: backend.endpoint.addresses.iter().map(ToString::to_string).collect(),
            state: backend.state.into(),
            reason: backend.reason().to_owned(),
        };
        v1::ServiceView {
            service: Some(service.into()),
            network_name: self
                .state
                .networks
                .get(&service.network)
                .map(|network| network.name.clone())
                .unwrap_or_default(),
            ready: backends.iter().filter(|backend| backend.is_ready()).count() as u32,
            selected: backends.len() as u32,
            backends: backends.iter().map(convert).collect(),
            ports: service.published.iter().map(|published| self.port(service.network, published)).collect(),
        }
    }

    fn port(&self, network: NetworkId, published: &PublishedPort) -> v1::PortView {
        let mut view = v1::PortView { port: Some(published.into()), ..v1::PortView::default() };
        for node in published.selected(self.state).take(PublishedPort::MAX_HOSTS) {
            let list =
                match self.state.host_links.get(&(network, node.id)).filter(|_| !self.facts.dead.contains(&node.id)) {
                    _ if self.facts.node == Some(node.id) && self.facts.taken.contains(&published.port) => {
                        &mut view.taken_on
                    }
                    Some(link) if link.open.contains(&published.port) => &mut view.open_on,
                    Some(link) if link.taken.contains(&published.port) => &mut view.taken_on,
                    _ => &mut view.missing_on,
                };
            list.push(node.name.clone());
        }
        view
    }
}
