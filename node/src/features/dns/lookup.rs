//! Finds the records for the queries of one container, with any engine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::RData;
use parking_lot::RwLock;
use pontoon_rules::dataplane::object::Scope;
use pontoon_rules::features::dns::{Directory, StoredNetwork, awaits_name, is_known};
use pontoon_rules::features::egress::rights::Rights;
use pontoon_store::model::id::{EndpointId, ServiceId};
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::state::State;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::answer::{Query, RoundRobin, find};
use super::{Dns, with_facts};
use crate::member::Member;
use crate::reconcile::DataPlaneStatus;

/// Maximum time to wait for the name of a starting container of another host. Clients repeat a query after 2 to 5 s.
const NAME_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum time to wait for the service tables of a container. Some clients keep their first answer for ever.
const TABLE_TIMEOUT: Duration = Duration::from_secs(2);

/// State of the lookups of one container.
#[derive(Debug)]
pub(super) struct Lookups {
    pub(super) member: Arc<Member>,
    pub(super) names: Arc<Dns>,
    /// Permit for a lookup. A single permit keeps one container from using more than one core.
    pub(super) permit: Semaphore,
    endpoints: RwLock<ClientEndpoints>,
    round_robin: RoundRobin,
}

/// Endpoints of a container.
#[derive(Debug, Clone)]
pub(super) struct ClientEndpoints {
    pub(super) ids: BTreeSet<EndpointId>,
    /// Time of the latest change of `ids`.
    pub(super) changed: Instant,
}

/// Result of the lookup of a query.
pub(super) struct NameLookup {
    /// Records of the response; `None` if the query must be forwarded.
    pub(super) records: Option<Vec<RData>>,
    /// Service whose address the query asks for.
    pub(super) service: Option<QueriedService>,
    /// True if the engine has reported the container with its present endpoints.
    pub(super) is_client_known: bool,
}

/// Service that a container asks for.
#[derive(Clone, Copy)]
pub(super) struct QueriedService {
    id: ServiceId,
    /// Endpoint of the container on the network of the service.
    client: EndpointId,
}

impl QueriedService {
    /// Returns whether the reconcile loop has written the service into the tables of the client.
    fn is_translated(self, status: &DataPlaneStatus) -> bool {
        // A drawn id tells no time. Such a service enters the tables before its first backend runs.
        let has_service = self.id.is_drawn() || status.reconciled_index >= self.id.index();
        has_service && status.clients.contains(&self.client)
    }
}

impl Lookups {
    pub(super) fn new(member: Arc<Member>, names: Arc<Dns>, endpoints: BTreeSet<EndpointId>) -> Self {
        let endpoints = RwLock::new(ClientEndpoints { ids: endpoints, changed: Instant::now() });
        Self { member, names, permit: Semaphore::new(1), endpoints, round_robin: RoundRobin::default() }
    }

    pub(super) fn endpoints(&self) -> ClientEndpoints {
        self.endpoints.read().clone()
    }

    /// Calls `read` with the view, and with the container's endpoints there.
    pub(super) fn with_endpoints<R>(&self, read: impl FnOnce(&State, &[&Endpoint]) -> R) -> R {
        let view = self.member.view();
        let own: Vec<_> = self.endpoints.read().ids.iter().filter_map(|id| view.endpoints.get(id)).collect();
        read(&view, &own)
    }

    /// Returns the egress rules of the container; `None` if the container is not restricted.
    pub(super) fn rights(&self) -> Option<Arc<Rights>> {
        self.with_endpoints(|view, own| self.names.egress.rights(view, own))
    }

    /// Replaces the endpoints of the container.
    pub(super) fn set_endpoints(&self, endpoints: &BTreeSet<EndpointId>) {
        if self.endpoints.read().ids != *endpoints {
            *self.endpoints.write() = ClientEndpoints { ids: endpoints.clone(), changed: Instant::now() };
        }
    }

    /// Returns the records of a lookup, once the client can use them; `None` if the query must be forwarded.
    pub(super) async fn usable_records(
        &self,
        lookup: NameLookup,
        query: &mut Query,
        endpoints: &BTreeSet<EndpointId>,
    ) -> Option<Vec<RData>> {
        // Without translation, the address of the service leads nowhere. Answer with the addresses of the backends.
        if let Some(service) = lookup.service
            && !self.wait_translated(service).await
        {
            query.redirect(format!("tasks.{}", query.name().unwrap_or_default()));
            return self.look_up(query, endpoints).records;
        }
        lookup.records
    }

    /// Waits for the name of a container that starts on another host. Its address arrives one report earlier, and a
    /// server may already have its first packet.
    pub(super) async fn wait_named(&self, query: &Query, endpoints: &BTreeSet<EndpointId>) {
        let Some(address) = query.address() else { return };
        let member = &self.member;
        let mut changes = member.changes();

        let is_named = changes.wait_for(|_| !awaits_name(&member.view(), member.node(), endpoints, address));
        let _ = timeout(NAME_TIMEOUT, is_named).await;
    }

    /// Waits until the container's kernel translates the address of a service. Returns false after a failure of the
    /// service tables, or after [`TABLE_TIMEOUT`].
    async fn wait_translated(&self, service: QueriedService) -> bool {
        let mut passes = self.member.reconciler.status();
        let decided =
            passes.wait_for(|status| service.is_translated(status) || status.failed_scopes.contains(&Scope::Services));
        timeout(TABLE_TIMEOUT, decided).await.is_ok() && service.is_translated(&passes.borrow())
    }

    /// Looks up a query in the present state, for the container with these endpoints.
    pub(super) fn look_up(&self, query: &Query, endpoints: &BTreeSet<EndpointId>) -> NameLookup {
        self.look_up_with(query, endpoints, &[])
    }

    /// As [`Self::look_up`]. `stored` counts until the engine has reported the container.
    pub(super) fn look_up_with(
        &self,
        query: &Query,
        endpoints: &BTreeSet<EndpointId>,
        stored: &[StoredNetwork],
    ) -> NameLookup {
        let services = self.member.container_facts();
        let details = self.member.local_endpoints.details();

        with_facts(&self.member, |own, ended| {
            let state = self.member.view();
            let is_client_known = is_known(&state, &details, endpoints);
            let directory = Directory::of_container(&state, endpoints, ended).with(own).with_services(&services);
            let directory =
                if is_client_known { directory.with_details(&details) } else { directory.with_stored(stored) };

            let service = match query.name().and_then(|name| directory.service(name)) {
                // `tasks.NAME` gives the addresses of the backends, which need no translation.
                Some((service, is_tasks)) if !is_tasks => endpoints
                    .iter()
                    .filter_map(|id| state.endpoints.get(id))
                    .find(|endpoint| endpoint.network == service.network)
                    .map(|endpoint| QueriedService { id: service.id, client: endpoint.id }),
                _ => None,
            };

            NameLookup { records: find(query, &directory, &self.round_robin), service, is_client_known }
        })
    }
}
