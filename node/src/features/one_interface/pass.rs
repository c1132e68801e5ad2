//! One pass: derive the containers, converge those that need it, write the host's objects. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::features::one_interface::{self, Container, Obstacle, Wishes, is_wanted};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::state::State;

use super::container::{Known, Surroundings};
use super::{OneInterface, Outcome, unloadable};
use crate::error::DaemonError;
use crate::kernel::host_access::HostWriter;
use crate::kernel::one_interface::{OneInterfaceKernel, outer_ports};
use crate::member::Member;

/// The containers that a pass looks at, besides those that have changed in the view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Extent {
    /// No others.
    View,
    /// No others. Another program has changed the host's table.
    HostRules,
    /// The containers of the host's links with these names.
    Links(BTreeSet<String>),
    /// The container of this endpoint, which is about to send. Only its failure fails the pass.
    Start(EndpointId),
    /// All. Docker's resting interfaces have their addresses until the next pass of the kind [`Self::EngineRuns`].
    EngineStarts,
    /// All.
    EngineRuns,
    /// All, and also the outer ports and the routes that no known container has.
    Everything,
}

/// State that the passes share.
#[derive(Default)]
pub(super) struct Progress {
    kernel: Option<OneInterfaceKernel>,
    host: Option<HostWriter>,
    /// Containers by the file of their sandbox.
    known: BTreeMap<String, Known>,
    /// False until a pass has looked at everything that an earlier daemon has left.
    is_complete: bool,
    pub(super) lends_addresses: bool,
}

impl Progress {
    /// Returns the kernel, and loads the programs at the first call.
    pub(super) fn kernel(&mut self, names: &KernelNames) -> Result<&mut OneInterfaceKernel, DaemonError> {
        let kernel = self.kernel.take().map_or_else(|| OneInterfaceKernel::new(names), Ok).map_err(unloadable)?;
        Ok(self.kernel.insert(kernel))
    }

    pub(super) fn host(&mut self, names: &KernelNames) -> Result<&mut HostWriter, DaemonError> {
        let host = self.host.take().map_or_else(|| HostWriter::open(names), Ok)?;
        Ok(self.host.insert(host))
    }

    /// Returns whether a container waits for something that no event tells.
    pub(super) fn is_unsettled(&self) -> bool {
        self.known.values().any(Known::is_unsettled)
    }

    fn outcome(&self) -> Outcome {
        let known = || self.known.values();

        Outcome {
            swaps: known().flat_map(|own| &own.swaps).map(|(_, swap)| swap.clone()).collect(),
            obstacles: known().filter_map(|own| Some((own.container.clone(), own.obstacle.clone()?))).collect(),
        }
    }

    /// Ends the swaps of the known containers that are not `present`. Returns whether there was one.
    fn end_missing(&mut self, present: &BTreeMap<String, Container>) -> Result<bool, DaemonError> {
        let Some(kernel) = &mut self.kernel else { return Ok(false) };

        let mut has_ended = false;
        for (netns, known) in self.known.extract_if(.., |netns, _| !present.contains_key(netns)) {
            known.end(kernel, &netns)?;
            has_ended = true;
        }
        Ok(has_ended)
    }

    /// Takes the present containers. Returns the files of those that the pass must converge.
    fn select(&mut self, mut present: BTreeMap<String, Container>, extent: &Extent, takes_all: bool) -> Vec<String> {
        let mut due = Vec::new();

        for (netns, known) in &mut self.known {
            let Some(container) = present.remove(netns) else { continue };

            let is_named = match extent {
                Extent::View | Extent::HostRules => false,
                Extent::Links(names) => names.iter().any(|name| known.depends_on(name)),
                Extent::Start(endpoint) => has_endpoint(&container, *endpoint),
                Extent::EngineStarts | Extent::EngineRuns | Extent::Everything => true,
            };
            if is_named || known.is_unsettled() || container != known.container {
                due.push(netns.clone());
            }
            known.container = container;
        }

        for (netns, container) in present.into_iter().filter(|(_, own)| takes_all || own.wants_one_interface()) {
            self.known.entry(netns.clone()).or_default().container = container;
            due.push(netns);
        }
        due
    }

    /// Deletes the outer ports that have lost Docker's port. Returns whether one of the others has no known container.
    fn sweep(&mut self, names: &KernelNames) -> Result<bool, DaemonError> {
        let used: BTreeSet<String> =
            self.known.values().flat_map(|known| &known.swaps).map(|(port, _)| port.clone()).collect();

        let mut has_unknown = false;
        for name in outer_ports(names)?.into_iter().filter(|name| !used.contains(name)) {
            has_unknown |= self.kernel(names)?.delete_if_orphan(&name)?;
        }
        Ok(has_unknown)
    }
}

fn has_endpoint(container: &Container, endpoint: EndpointId) -> bool {
    container.interfaces.iter().any(|interface| interface.endpoint == endpoint)
}

fn has_option(view: &State) -> bool {
    view.networks.values().any(is_wanted)
}

impl OneInterface {
    /// Returns whether the host runs a container that has a swap, or should have one.
    pub(super) fn is_needed(&self, member: &Member) -> bool {
        // A pass that holds the lock has such a container.
        if self.progress.try_lock().is_none_or(|progress| !progress.known.is_empty()) {
            return true;
        }

        let view = member.view();
        let running = view.endpoints_of_node(member.node()).filter(|endpoint| endpoint.is_up());
        has_option(&view) && running.filter_map(|endpoint| view.networks.get(&endpoint.network)).any(is_wanted)
    }

    /// Returns whether an earlier daemon has left an outer port or the table.
    pub(super) fn has_remains(&self) -> Result<bool, DaemonError> {
        Ok(!outer_ports(&self.names)?.is_empty() || HostWriter::open(&self.names)?.has_table()?)
    }

    /// Returns the containers of this host. `None`: the view is not fit to change the kernel.
    fn derive(&self, member: &Member) -> Option<BTreeMap<String, Container>> {
        let status = member.reconciler.status();
        let facts = Some(status.borrow()).filter(|status| status.first_pass_done)?.facts.clone();

        let view = member.view();
        let node = view.nodes.get(&member.node()).filter(|_| member.store().is_known_in(&view))?;
        Some(one_interface::containers(&view, node, &self.names, &facts, &member.local_endpoints.joined(&view)))
    }

    pub(super) fn make_pass(&self, member: &Member, extent: &Extent) -> Result<(), DaemonError> {
        let progress = &mut *self.progress.lock();
        // A late request must not bring the objects back after `pontoon leave`.
        let Some(present) = self.derive(member).filter(|_| !member.stop.is_cancelled()) else { return Ok(()) };

        match extent {
            Extent::EngineStarts => progress.lends_addresses = true,
            Extent::EngineRuns => progress.lends_addresses = false,
            _ => {}
        }

        // Docker gives the address of an ended container to the next one. During a rejoin, a missing container returns.
        let is_rejoining = member.local_endpoints.is_rejoining.load(Ordering::Relaxed);
        let has_ended = !is_rejoining && progress.end_missing(&present)?;

        // A container keeps its swap after its network has lost the option. Only the kernel knows such a container.
        let is_thorough = *extent == Extent::Everything || !progress.is_complete;
        let takes_all = is_thorough && progress.sweep(&self.names)?;
        let due = progress.select(present, extent, takes_all);

        let converged = self.converge(progress, member, &due, extent);
        progress.known.retain(|_, known| known.is_of_interest());
        let outcome = progress.outcome();
        let swaps = outcome.swaps.clone();
        *self.outcome.lock() = outcome;

        if is_thorough {
            progress.host(&self.names)?.doubt_routes();
        }
        if is_thorough || has_ended || !due.is_empty() || *extent == Extent::HostRules {
            progress.host(&self.names)?.write(&swaps)?;
        }
        progress.is_complete = true;
        converged
    }

    /// Converges the containers in these sandboxes. Returns the failure of a starting container.
    fn converge(
        &self,
        progress: &mut Progress,
        member: &Member,
        due: &[String],
        extent: &Extent,
    ) -> Result<(), DaemonError> {
        if due.is_empty() {
            return Ok(());
        }
        progress.kernel(&self.names)?;
        let Progress { kernel: Some(kernel), known, lends_addresses, .. } = progress else { return Ok(()) };

        let filter_ports = |container: &Container| {
            self.egress.filter_new_port(member, container.interfaces.iter().map(|interface| interface.endpoint))
        };
        let surroundings = Surroundings { lends_addresses: *lends_addresses, filter_ports: &filter_ports };

        let mut result = Ok(());
        for (netns, known) in known.iter_mut().filter(|(netns, _)| due.contains(netns)) {
            let is_starting = matches!(extent, Extent::Start(endpoint) if has_endpoint(&known.container, *endpoint));
            let is_new = is_starting && known.container.is_of_docker && !self.runs_already(member, &known.container);
            known.may_replace |= is_new;

            if known.wishes.is_none() {
                known.wishes = self.wishes_of(member, &known.container);
            }
            // A later move of the default route would end the container's connections.
            let deciding = known.wishes.as_ref().filter(|_| is_new);
            known.favourite = deciding.and_then(|wishes| wishes.favourite(&member.view(), &known.container));

            let had_failed = matches!(known.obstacle, Some(Obstacle::Refused(_)));
            match known.converge(kernel, netns, &surroundings) {
                Err(error) if is_starting => result = Err(error),
                Err(error) if !had_failed => {
                    tracing::warn!(container = known.container.name, %error, "cannot set up one interface");
                }
                _ => {}
            }
        }
        result
    }

    /// Reads the settings of a container of Docker.
    fn wishes_of(&self, member: &Member, container: &Container) -> Option<Wishes> {
        let first = container.interfaces.first().filter(|_| container.is_of_docker)?;
        let endpoint = member.view().endpoints.get(&first.endpoint)?.clone();
        let id = endpoint.container_id.as_ref()?;

        let files = self.engine.files.lock().clone()?;
        let priorities = files.gateway_priorities(id)?;
        let is_admin = files.is_network_admin(id)?;
        Some(Wishes::new(&member.view(), &endpoint, priorities, is_admin))
    }

    fn runs_already(&self, member: &Member, container: &Container) -> bool {
        let observed = self.engine.observed.borrow().clone().unwrap_or_default();
        one_interface::is_running(&member.view(), container, &observed.seen)
    }

    /// Removes the host's objects if no network has the option, and no container has a swap. Returns true afterwards.
    pub(super) fn retire(&self, member: &Member) -> Result<bool, DaemonError> {
        let progress = &mut *self.progress.lock();
        if !progress.is_complete || !progress.known.is_empty() || has_option(&member.view()) {
            return Ok(false);
        }

        progress.host(&self.names)?.remove()?;
        *progress = Progress::default();
        Ok(true)
    }

    /// Gives Docker's containers their gateway interfaces back, and removes the host's objects.
    pub(super) fn remove(&self) -> Result<(), DaemonError> {
        let mut progress = std::mem::take(&mut *self.progress.lock());
        *self.outcome.lock() = Outcome::default();

        progress.end_missing(&BTreeMap::new())?;
        Ok(progress.host(&self.names)?.remove()?)
    }
}
