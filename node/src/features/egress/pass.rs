//! One pass of the egress filter: derive, read the ports, save, write. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::diagnosis::events::{LapseStart, of_lapse};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::egress::drops::{Client, RefusedPackets};
use pontoon_rules::features::egress::ports::{Editions, HostContainers, PortPlan, SeenPorts, has_restricted};
use pontoon_rules::features::egress::rights::{Destination, Rights};
use pontoon_rules::features::egress::surroundings::Surroundings;
use pontoon_rules::features::egress::table::{Binding, Openings, Refused, Wanted};
use pontoon_store::model::id::Mac;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::rt::wall_clock;
use tracing::{debug, warn};

use super::files::{AnswerFile, Answers, Predecessor, Saved};
use super::known::{DerivedRights, Disconnected, Known, KnownContainer, Problem};
use super::{Egress, Writer, drops, files, unloadable};
use crate::docker::reconnection::is_reconnecting;
use crate::error::{DaemonError, ErrorKind};
use crate::kernel::gateway_ports::HostAddresses;
use crate::kernel::{OutboundFilter, gateway_ports};
use crate::member::Member;

/// Time for which the tables outlast their last container, so that a series of short jobs loads the rules only once.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Extent of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// The view. The pass reads no ports if the containers and their rights are unchanged.
    View,
    /// The view, the refusals, and the expiry of addresses.
    Upkeep,
    /// The view and the ports.
    Ports,
    /// The view, the ports and the upkeep.
    Everything,
}

/// The part of the view that the filter follows.
#[derive(Debug, Default, PartialEq)]
struct Inputs {
    host: HostContainers,
    editions: Editions,
    rights: BTreeMap<String, Arc<DerivedRights>>,
    clients: BTreeMap<String, Client>,
    surroundings: Arc<Surroundings>,
}

/// State that the passes share.
#[derive(Debug, Default)]
pub(super) struct Progress {
    inputs: Inputs,
    saved: Saved,
    /// Content of the file. `None` until this daemon has written the file.
    on_disk: Option<Saved>,
    /// Answers of the previous daemon, until the first pass.
    inherited: Answers,
    /// `None` after the first pass.
    predecessor: Option<Predecessor>,
    addresses: Option<HostAddresses>,
    seen: SeenPorts,
    /// True if the latest pass has succeeded.
    is_current: bool,
    /// Number of upkeeps that must still read the containers' routes. An engine adds a route after its link.
    route_checks: u8,
    idle_since: Option<Instant>,
}

impl Progress {
    pub(super) fn after(saved: Saved, inherited: Answers, predecessor: Option<Predecessor>) -> Self {
        Self { saved, inherited, predecessor, ..Self::default() }
    }

    /// Returns whether the view has a container for a port of the daemon's bridge.
    pub(super) fn has_own_port(&self, name: &str) -> bool {
        self.inputs.host.own_ports.contains_key(name)
    }
}

/// The ports before a pass, and the containers that the pass has dropped. They own the refusals up to the pass.
#[derive(Default)]
struct Former {
    plan: PortPlan,
    containers: BTreeMap<String, KnownContainer>,
}

impl Egress {
    /// Makes a pass, and records its result for the status.
    pub(super) fn make_pass(&self, member: &Member, extent: Extent) -> Result<(), DaemonError> {
        let mut progress = self.progress.lock();
        // A late request must not bring the tables back after `pontoon leave`.
        if member.stop.is_cancelled() || self.facts.borrow().is_none() {
            let message = "the egress filter cannot change while pontoond starts or stops";
            return Err(DaemonError::new(ErrorKind::NotCaughtUp, message, "try again in a few seconds"));
        }
        if !self.is_active.swap(true, Ordering::Relaxed) {
            self.wake_task();
        }

        let began = Instant::now();
        let result = self.try_pass(&mut progress, member, extent);
        debug!(?extent, took = ?began.elapsed(), "pass of the egress filter");
        progress.is_current = result.is_ok();
        self.record_lapses(member);

        let earlier = mem::replace(&mut self.known.lock().failure, result.clone().err());
        if let (None, Err(error)) = (earlier, &result) {
            warn!(%error, "cannot update the egress filter");
        }
        result
    }

    fn record_lapses(&self, member: &Member) {
        let lapses = self.writer.lock().as_mut().map(|writer| writer.filter.take_lapses()).unwrap_or_default();

        for lapse in lapses {
            let node = member.replica().nodes.get(&member.node()).map(|node| node.name.clone()).unwrap_or_default();
            let event = of_lapse(&node, "the egress filter", lapse.start, lapse.end);
            warn!("{}", event.text);
            member.events.add([event]);
        }
    }

    fn try_pass(&self, progress: &mut Progress, member: &Member, extent: Extent) -> Result<(), DaemonError> {
        if mem::take(&mut self.inbox.lock().has_host_changed) || progress.addresses.is_none() || !progress.is_current {
            progress.addresses = Some(gateway_ports::host_addresses()?);
        }

        let has_upkeep = matches!(extent, Extent::Upkeep | Extent::Everything);
        // A port can be closed for a limited time.
        let is_due = has_upkeep && (self.expire() || !self.known.lock().plan.closed.is_empty());
        let (inputs, index) = self.derive(progress, member)?;
        let is_changed = inputs != progress.inputs || is_due || !progress.is_current;
        progress.inputs = inputs;

        if is_changed || has_upkeep {
            self.forget_ended(member);
        }
        if is_changed || matches!(extent, Extent::Ports | Extent::Everything) {
            let plan = self.plan_ports(progress, member)?;
            // A full disk refuses new containers, but must not keep a removed rule in the kernel.
            let saved = self.save(progress);
            self.write(progress, member, plan)?;
            saved?;
        }
        self.known.lock().index = index;

        if has_upkeep {
            self.hand_over_refusals(member, &Former::default());
            self.check_routes(progress);
            files::note_watching(&self.folder);
            self.rewrite_answers(self.writer.lock().as_mut());
        }
        Ok(())
    }

    /// Returns the inputs, and the index of their view.
    fn derive(&self, progress: &Progress, member: &Member) -> Result<(Inputs, LogIndex), DaemonError> {
        let facts = self.facts.borrow().clone().unwrap_or_default();
        let Saved { editions, bindings, .. } = &progress.saved;
        let details = member.local_endpoints.details();
        let view = member.view();

        let is_fit = member.store().is_known_in(&view) && !editions.is_ahead_of(&view);
        let Some(node) = view.nodes.get(&member.node()).filter(|_| is_fit) else {
            let message = "the egress filter stays as it is, because this node's copy of the state is older";
            return Err(DaemonError::new(
                ErrorKind::NotCaughtUp,
                message,
                "restore the node's contact with a majority",
            ));
        };

        let joined = member.local_endpoints.joined(&view);
        let netns =
            |own: &Endpoint| joined.get(&own.id).or_else(|| bindings.netns_of(own.engine_id.as_ref()?)).cloned();
        let host = HostContainers::of(&view, node, &self.names, &facts, netns);
        let networks = host.restricted.values().flat_map(|container| &container.endpoints).map(|own| own.network);
        let editions = editions.next(&view, networks);

        let before = &progress.inputs;
        let mut rights = BTreeMap::new();
        let mut clients = BTreeMap::new();
        for (key, container) in &host.restricted {
            let endpoints: Vec<&Endpoint> = container.endpoints.iter().collect();
            clients.insert(key.clone(), Client::of(&view, &details, &endpoints));

            let has_same_rules = endpoints.iter().all(|own| editions.agrees_on(&before.editions, own.network));
            let known = before.rights.get(key).filter(|known| has_same_rules && known.fit(&view, &endpoints));
            rights
                .insert(key.clone(), known.cloned().unwrap_or_else(|| Arc::new(DerivedRights::of(&view, &endpoints))));
        }

        let HostAddresses { own, on_link } = progress.addresses.clone().unwrap_or_default();
        let surroundings = Arc::new(Surroundings::new(&view, own, on_link));
        Ok((Inputs { host, editions, rights, clients, surroundings }, view.applied_index))
    }

    fn plan_ports(&self, progress: &mut Progress, member: &Member) -> Result<PortPlan, DaemonError> {
        let Progress { inputs, saved, seen, .. } = progress;
        seen.docker.append(&mut self.inbox.lock().announced);
        // In this order, a port is either still in the inbox, or already in the kernel.
        let creating = self.inbox.lock().creating.clone();
        *seen = gateway_ports::read(&self.names.gateway, &saved.bindings.sandboxes(&inputs.host), seen)?;
        let expected = SeenPorts { own: &seen.own | &creating, docker: seen.docker.clone() };

        let mut inbox = self.inbox.lock();
        saved.editions = inputs.editions.clone();
        // A reconnection writes its file before the disconnect, so the file is never older than the scan.
        let is_moving = |container: &str| is_reconnecting(&member.config.data_dir, container);
        saved.bindings.follow_with_moves(&inputs.host, &expected, &self.observed().seen, wall_clock(), is_moving);
        self.publish_confined(saved);
        saved.bindings.confirm(mem::take(&mut inbox.confirmed));
        Ok(saved.bindings.plan(&inputs.host, &expected))
    }

    /// Writes the file before the kernel, so that the next daemon knows the reason for each hold.
    fn save(&self, progress: &mut Progress) -> Result<(), DaemonError> {
        if progress.on_disk.as_ref() != Some(&progress.saved) {
            progress.saved.write(&self.folder)?;
            progress.on_disk = Some(progress.saved.clone());
        }
        Ok(())
    }

    /// Returns the writer, and opens it at the first call.
    pub(super) fn opened<'a>(&self, writer: &'a mut Option<Writer>) -> Result<&'a mut Writer, DaemonError> {
        match writer {
            Some(writer) => Ok(writer),
            None => {
                let filter = OutboundFilter::new(&self.names).map_err(unloadable)?;
                Ok(writer.insert(Writer { filter, answers: AnswerFile::new(&self.folder) }))
            }
        }
    }

    fn write(&self, progress: &mut Progress, member: &Member, plan: PortPlan) -> Result<(), DaemonError> {
        let is_idle = progress.inputs.host.restricted.is_empty() && plan == PortPlan::default();
        progress.idle_since = is_idle.then(|| progress.idle_since.unwrap_or_else(Instant::now));
        progress.route_checks = 2;

        // The writer stays locked, so that no answer falls between the copy of the addresses and the write.
        let mut guard = self.writer.lock();
        let writer = self.opened(&mut guard)?;
        let mut known = self.known.lock();
        let former = publish(&mut known, progress, plan);
        let has_freed_address = former.plan.bound.iter().any(|(name, port)| known.plan.bound.get(name) != Some(port));
        let wanted = wanted(&known, progress);
        drop(known);
        self.keep_answers(member, &former);

        // A boot ends the tables too, but also the ports.
        let has_survivor = wanted.bound.values().any(|binding| !binding.is_starting && !binding.addresses.is_empty());
        if let Some(Predecessor { last_seen, is_same_version }) = progress.predecessor.take().filter(|_| has_survivor) {
            writer.filter.inherit(LapseStart::WhileDown(last_seen), is_same_version);
        }

        let applied = writer.filter.apply(&wanted).map_err(unloadable);
        self.rewrite_answers(Some(writer));
        drop(guard);

        if has_freed_address {
            self.hand_over_refusals(member, &former);
        }
        let unconfirmed = progress.saved.bindings.unconfirmed(&progress.inputs.host);
        self.unconfirmed.send_if_modified(|ports| mem::replace(ports, unconfirmed) != *ports);
        applied
    }

    /// Keeps the answers of the dropped containers. After a switch to the mode `off`, the answers would become outdated.
    fn keep_answers(&self, member: &Member, former: &Former) {
        let is_up = |own: &Endpoint| member.view().endpoints.get(&own.id).is_some_and(Endpoint::is_up);

        for (key, container) in former.containers.iter().filter(|(_, own)| !own.facts.endpoints.iter().all(is_up)) {
            let records = container.records();
            if let Some(sandbox) = container.facts.sandbox().filter(|_| !records.is_empty()).cloned() {
                self.known.lock().disconnected.insert(key.clone(), Disconnected { sandbox, records });
            }
        }
    }

    /// Forgets the answers of the disconnected containers that have ended.
    fn forget_ended(&self, member: &Member) {
        let mut disconnected = mem::take(&mut self.known.lock().disconnected);

        disconnected.retain(|_, own| member.direct_kernel.open(&own.sandbox.netns).is_ok_and(|now| now == own.sandbox));
        self.known.lock().disconnected = disconnected;
    }

    fn rewrite_answers(&self, writer: Option<&mut Writer>) {
        if let Some(writer) = writer.filter(|writer| writer.answers.needs_rewrite()) {
            let answers = self.known.lock().answers();
            writer.answers.rewrite(&answers);
        }
    }

    /// Removes the expired addresses. Returns whether a review was due.
    fn expire(&self) -> bool {
        let now = wall_clock();
        if !self.known.lock().containers.values().any(|container| container.learned.needs_review(now)) {
            return false;
        }

        // Without the list of the flows, the addresses stay until the limit takes them.
        let flows = self.writer.lock().as_mut().and_then(|writer| writer.filter.flows().ok());
        let Known { containers, plan, .. } = &mut *self.known.lock();
        for (key, container) in containers {
            let sources = plan.sources(key);
            let is_used =
                |to| flows.as_ref().is_none_or(|flows| sources.iter().any(|from| flows.contains(&(*from, to))));
            container.learned.review(now, is_used);
        }
        true
    }

    /// Reads the ways out of the containers, after changes of the links.
    fn check_routes(&self, progress: &mut Progress) {
        let Some(left) = progress.route_checks.checked_sub(1) else { return };
        progress.route_checks = left;

        for (key, container) in &progress.inputs.host.restricted {
            // The reconcile loop reports a sandbox that cannot be read.
            let ways = container.sandbox().and_then(|sandbox| gateway_ports::ways_out(sandbox).ok());
            if let Some(known) = self.known.lock().containers.get_mut(key) {
                known.ways_out = ways.unwrap_or_default();
            }
        }
    }

    /// Moves the kernel's refusals into the log.
    fn hand_over_refusals(&self, member: &Member, former: &Former) {
        let taken = self.writer.lock().as_mut().map(|writer| writer.filter.take_refusals(wall_clock()));
        // After a failure, the refusals stay in the kernel.
        let Some(Ok(taken)) = taken else { return };
        if taken.overflowed {
            drops::note_overflow(member);
        }

        let mut by_source = BTreeMap::<IpAddr, Vec<Refused>>::new();
        for refused in taken.refused {
            by_source.entry(refused.source).or_default().push(refused);
        }

        for (source, refused) in by_source {
            let known = self.known.lock();
            let mut ports = former.plan.bound.values().chain(known.plan.bound.values());
            let key = ports.find(|port| port.sender.addresses.contains(&source)).map(|port| &port.container);
            let Some(sender) = key.and_then(|key| former.containers.get(key).or(known.containers.get(key))) else {
                continue;
            };

            let names: Vec<_> = refused.iter().map(|one| sender.learned.names_of(one.destination)).collect();
            let client = sender.client.clone();
            let surroundings = known.surroundings.clone();
            drop(known);

            let packets = refused.into_iter().zip(&names).map(|(one, names)| RefusedPackets {
                to: Destination { address: one.destination, zone: surroundings.zone(one.destination), names },
                protocol: one.protocol,
                port: one.port,
                refusal: one.refusal,
            });
            drops::add_packets(member, &client, &packets.collect::<Vec<_>>());
        }
    }

    /// Restores the tables after a change by another program.
    pub(super) fn repair(&self) -> Result<(), DaemonError> {
        self.opened(&mut self.writer.lock())?.filter.repair().map(drop).map_err(unloadable)
    }

    /// Removes the tables and the files if the host no longer needs them. Returns true after the removal.
    pub(super) fn retire(&self, member: &Member) -> Result<bool, DaemonError> {
        let mut progress = self.progress.lock();
        let Some(idle_since) = progress.idle_since else { return Ok(false) };

        let has_mode = member.view().networks.values().any(|network| network.egress_mode() != PolicyMode::Off);
        let may_be_used = has_mode && progress.is_current && idle_since.elapsed() < IDLE_TIME;
        let may_return = has_mode && !self.known.lock().disconnected.is_empty();
        if may_be_used || may_return || has_restricted(&member.view(), member.node()) {
            return Ok(false);
        }

        let mut writer = self.writer.lock();
        self.opened(&mut writer)?.filter.remove()?;
        files::remove(&self.folder)?;

        *writer = None;
        *progress = Progress::after(progress.saved.clone(), Answers::new(), None);
        *self.known.lock() = Known::default();
        self.is_active.store(false, Ordering::Relaxed);
        Ok(true)
    }
}

/// Gives the inputs and the plan to the readers.
fn publish(known: &mut Known, progress: &mut Progress, plan: PortPlan) -> Former {
    let Inputs { host, editions, rights, clients, surroundings } = &progress.inputs;
    let mut inherited = mem::take(&mut progress.inherited);
    let mut former = mem::take(&mut known.containers);
    known.keys.clear();
    known.unbound.clear();

    for (key, facts) in &host.restricted {
        let old = former.remove(key).unwrap_or_default();
        let mut container = KnownContainer { facts: facts.clone(), derived: rights[key].clone(), ..old };
        container.client.renew(clients[key].clone());

        container.learned.follow(&container.derived.rights, surroundings);
        let kept = known.disconnected.remove(key).map(|own| own.records);
        for record in inherited.remove(key).or(kept).unwrap_or_default() {
            container.add(&record, &mut Vec::new());
        }

        known.keys.extend(facts.endpoints.iter().map(|endpoint| (endpoint.id, key.clone())));
        let unbound = progress.saved.bindings.unbound_notice(key, facts, &plan);
        known.unbound.extend(unbound.map(|notice| Problem::of(facts, Code::EgressFilter, notice)));
        known.containers.insert(key.clone(), container);
    }

    known.editions = editions.clone();
    known.surroundings = surroundings.clone();
    Former { plan: mem::replace(&mut known.plan, plan), containers: former }
}

/// Returns the filter for the plan.
fn wanted(Known { plan, containers, surroundings, .. }: &Known, progress: &Progress) -> Wanted {
    let closed = Binding {
        mac: Mac::of_ipv4([0; 4].into()),
        addresses: Vec::new(),
        rights: Arc::new(Rights { mode: PolicyMode::Enforce, ..Rights::default() }),
        opened: Openings::new(),
        is_starting: false,
    };
    let mut bound: BTreeMap<_, _> = plan.closed.iter().map(|name| (name.clone(), closed.clone())).collect();

    for (name, port) in &plan.bound {
        let container = &containers[&port.container];
        let exists = progress.seen.own.contains(name) || progress.seen.docker.contains_key(name);
        let binding = Binding {
            mac: Mac::new(port.sender.mac).unwrap_or(closed.mac),
            addresses: port.sender.addresses.clone(),
            rights: container.derived.rights.clone(),
            opened: container.learned.opened(),
            // The container of a row without a sandbox may have run under the previous daemon.
            is_starting: !exists || (progress.is_current && container.facts.sandbox().is_none()),
        };
        bound.insert(name.clone(), binding);
    }

    let held: BTreeSet<String> = plan.released.iter().map(|_| DOCKER_GATEWAY.to_owned()).collect();
    Wanted { held, released: plan.released.clone().unwrap_or_default(), bound, surroundings: surroundings.clone() }
}
