//! Closes Docker's resolver in the containers under enforced egress rules. That resolver can forward any name from the
//! host's namespace, where no filter sees the query.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::dns::restricted::enforcing;
use pontoon_store::model::id::{EndpointId, NetworkId};

use super::{Dns, in_namespace};
use crate::kernel::{Detour, Seal};
use crate::member::Member;

/// Remedy for a namespace without its seal.
pub(super) const CURE: &str = "make /run/pontoon-bpf writable, and run pontoon doctor to check the kernel";
/// Cure for a missing [`Detour`].
const DETOUR_CURE: &str = "restart the container, and run pontoon doctor to check the kernel";
/// Evidence for a kernel that supports no [`Detour`].
const OLD_KERNEL: &str =
    "on this kernel, a container of Docker with NET_ADMIN can look up names without an egress rule";

/// The seals of a member. They stay in the kernel when the value is dropped.
#[derive(Default)]
pub(super) struct Seals {
    /// Networks that enforce egress rules.
    pub(super) networks: BTreeSet<NetworkId>,
    /// Paths of the namespaces that need a seal, by their endpoints on these networks.
    wanted: BTreeMap<EndpointId, String>,
    /// Paths of the namespaces that have lost these endpoints, and that the egress filter keeps closed, as during a
    /// reconnection.
    closed: BTreeSet<String>,
    /// True if `wanted` has all running containers. A starting container may have the seal of the previous daemon.
    is_complete: bool,
    /// Seals by the path of their namespace.
    present: BTreeMap<String, Seal>,
    has_swept: bool,
    /// True if a starting container has no namespace yet. Before Docker 28, no call of the driver follows its creation.
    pub(super) awaits_namespace: bool,
}

impl Seals {
    /// Follows the view, and lifts the unwanted seals. `clients`: the endpoints with their namespaces, sorted.
    pub(super) fn follow(&mut self, member: &Member, clients: &[(EndpointId, String)], names: &Dns) {
        // During a rejoin, the view lacks running containers.
        let is_rejoining = member.local_endpoints.is_rejoining.load(Ordering::Relaxed);
        let (view, ended) = member.view_with_ended();
        self.networks = enforcing(&view);
        self.wanted.clear();
        self.is_complete = !is_rejoining;

        if !self.networks.is_empty() {
            let enforced = view.endpoints_of_node(member.node()).filter(|own| self.networks.contains(&own.network));
            for endpoint in enforced.filter(|own| own.is_up() && own.is_of_docker() && !ended.contains(&own.id)) {
                match clients.binary_search_by_key(&endpoint.id, |(id, _)| *id) {
                    Ok(position) => drop(self.wanted.insert(endpoint.id, clients[position].1.clone())),
                    Err(_) => self.is_complete = false,
                }
            }
        }

        let is_up = |id: &String| {
            view.endpoint_of_engine(member.node(), id).is_some_and(|own| own.is_up() && !ended.contains(&own.id))
        };
        let confined = names.egress.confined.borrow();
        let closed = confined.iter().filter(|(_, enforced)| !enforced.iter().any(is_up));
        self.closed = closed.map(|(netns, _)| netns.clone()).collect();
        drop((confined, view, ended));
        names.own_servers.set_enforced(&self.wanted);

        let wanted: BTreeSet<_> = self.wanted.values().chain(&self.closed).collect();
        self.present
            .extract_if(.., |netns, _| !is_rejoining && !wanted.contains(netns))
            .for_each(|(_, seal)| seal.lift());
    }

    /// Seals the wanted namespaces that exist, and records the failures.
    pub(super) async fn add_missing(&mut self, member: &Member, names: &Dns) {
        let mut missing: BTreeSet<String> = self.wanted.values().chain(&self.closed).cloned().collect();
        missing.retain(|netns| !self.present.contains_key(netns));
        let attempts: Vec<_> = missing.iter().map(|netns| in_namespace(netns.clone(), Seal::begin)).collect();
        let attempts = join_all(attempts).await;

        let mut failures = BTreeMap::new();
        self.awaits_namespace = false;
        for (netns, attempt) in missing.into_iter().zip(attempts) {
            let view = member.view();
            let ids = self.wanted.iter().filter(|(_, own)| **own == netns).map(|(id, _)| id);
            let mut endpoints = ids.filter_map(|id| view.endpoints.get(id));

            match attempt {
                Ok(Some(seal)) => drop(self.present.insert(netns.clone(), seal)),
                Ok(None) => {
                    self.awaits_namespace |= endpoints.any(|own| own.sandbox().is_none_or(|at| at.netns != netns))
                }
                Err(error) => failures.extend(
                    endpoints
                        .map(|own| (own.id, format!("cannot filter the names of container {}: {error}", own.name))),
                ),
            }
        }

        *names.unsealed.lock() = failures;
    }

    /// Shows the missing seals and detours in the status. `detour_error` takes the path of a namespace.
    pub(super) fn report<'a>(
        &self,
        member: &Member,
        names: &Dns,
        detour_error: impl Fn(&str) -> Option<&'a io::Error>,
    ) {
        let mut failures: BTreeSet<_> = names.unsealed.lock().values().map(|why| (why.clone(), CURE)).collect();
        let mut is_kernel_old = false;

        for (id, error) in self.wanted.iter().filter_map(|(id, netns)| Some((id, detour_error(netns)?))) {
            if Detour::is_unsupported(error) {
                is_kernel_old = true;
            } else if let Some(endpoint) = member.view().endpoints.get(id) {
                let evidence = format!(
                    "with NET_ADMIN, container {} can look up names without a rule, because pontoond cannot add the table \
                     inet pontoon_names there: {error}",
                    endpoint.name
                );
                failures.insert((evidence, DETOUR_CURE));
            }
        }

        let warnings = failures.into_iter().map(|(evidence, cure)| Code::EgressNames.with(evidence, cure));
        member.warnings.set(Code::EgressNames, warnings);

        let old_kernel = is_kernel_old.then(|| Code::EgressOldKernel.with(OLD_KERNEL, "use Linux 5.12 or later"));
        member.warnings.set(Code::EgressOldKernel, old_kernel);
    }

    /// Returns whether this member has sealed a namespace.
    pub(super) fn has(&self, netns: &str) -> bool {
        self.present.contains_key(netns)
    }

    /// Returns whether a seal waits for the egress filter to open its container.
    pub(super) fn has_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Returns whether [`Self::sweep`] is possible, and has not happened.
    pub(super) fn needs_sweep(&self) -> bool {
        self.is_complete && !self.has_swept
    }

    /// Lifts the unwanted seals of earlier daemons. Call this after [`Self::follow`] with an up-to-date view.
    pub(super) fn sweep(&mut self) {
        if self.needs_sweep() {
            Seal::lift_others(self.wanted.values().chain(&self.closed).map(Path::new));
            self.has_swept = true;
        }
    }
}
