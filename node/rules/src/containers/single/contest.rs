//! The decision on one container of this host.
//!
//! ```text
//!        no known holder                  boot
//!   New ─────────────────► Serving ◄───────────────► Confirming ◄── choice
//!   │ ▲                       │      enough answers      │
//!   │ │ next start,           │ a later holder           │ a later holder
//!   │ │ unless stale          ▼                          │
//!   │ └───────────────────  Waiting ◄────────────────────┘
//!   └─────────────────────►
//!        a known holder
//! ```

use std::collections::BTreeSet;

use pontoon_model::id::NodeId;

use super::own::{FIRST_GENERATION, OwnContainer};
use super::rival::{Phase, Rival, Role};
use super::round::Round;

// Steps of the generation. If two hosts take a role without hearing each other, a choice wins against a start.
/// Step of a container that has found no holder.
const STEP_OF_START: u64 = 1;
/// Step of a container that the user has chosen. A start on a host with 0.5.0 can have the step 2.
const STEP_OF_CHOICE: u64 = 3;

/// The holders that a host knows without a round.
pub(super) struct KnownHolders {
    /// The holders on this host.
    pub(super) local: Vec<Rival>,
    /// The holders on other hosts, as of the latest contact.
    pub(super) remote: Vec<Rival>,
}

impl KnownHolders {
    /// Returns the holders on the other hosts that have not answered in a round.
    pub(super) fn unconfirmed(&self, round: &Round<'_>) -> impl Iterator<Item = &Rival> {
        self.remote.iter().filter(|holder| !round.answered.contains(&holder.node))
    }
}

/// A container of this host with its rivals, after a round.
pub(super) struct Contest<'a> {
    own: &'a OwnContainer,
    round: &'a Round<'a>,
    /// The container itself, on each of its networks.
    entries: Vec<Rival>,
    rivals: Vec<Rival>,
    /// Highest generation of the rivals.
    generation: u64,
    /// True if some host has another copy of the container, in any phase.
    has_copy: bool,
}

impl<'a> Contest<'a> {
    pub(super) fn new(name: &str, own: &'a OwnContainer, known: &KnownHolders, round: &'a Round<'a>) -> Self {
        let entries: Vec<Rival> = own.as_rivals(name, round.me).collect();
        let competes = |rival: &&Rival| entries.iter().any(|entry| entry.competes_with(rival));

        // The rows of this host can be older than its roles.
        let others = round.rivals.iter().filter(|rival| rival.node != round.me || rival.role.phase == Phase::New);
        // A remembered holder may have ended since, so it only keeps a container from taking the role.
        let remembered = known.unconfirmed(round).filter(|_| !own.role.phase.holds());

        let mut rivals: Vec<Rival> = others.chain(&known.local).chain(remembered).filter(competes).cloned().collect();
        // A removed node has ended its containers.
        rivals.retain(|rival| round.state.nodes.contains_key(&rival.node));

        let seen = round.ever_seen.iter().chain(&known.remote).filter(competes).chain(&rivals);
        let generation = seen.map(|rival| rival.role.generation).max();
        let has_copy = generation.is_some();

        Self { own, round, entries, rivals, generation: generation.unwrap_or_default(), has_copy }
    }

    /// Gives the role to the container. The container serves once the answering rivals have stopped serving.
    pub(super) fn choose(&self) -> OwnContainer {
        let phase = if self.own.role.phase == Phase::Serving { Phase::Serving } else { Phase::Confirming };

        let mut chosen = self.take(phase, self.highest().saturating_add(STEP_OF_CHOICE));
        chosen.history.is_stale = false;
        chosen
    }

    /// Returns the rival that has the best right to the role.
    pub(super) fn holder(&self) -> Option<&Rival> {
        self.rivals.iter().filter(|rival| rival.role.phase.holds()).max_by_key(|rival| rival.rank())
    }

    pub(super) fn decide(&self) -> OwnContainer {
        match self.own.role.phase {
            Phase::Serving | Phase::Confirming => self.of_holder(),
            Phase::New => self.of_new(),
            Phase::Waiting => self.wait(),
        }
    }

    fn of_holder(&self) -> OwnContainer {
        if self.rivals.iter().any(|rival| self.entries.iter().any(|own| rival.displaces(own))) {
            let mut displaced = self.wait();
            displaced.make_stale();

            let is_known = self.holder().is_some_and(|holder| holder.serves(self.round.state));
            displaced.may_have_overlapped = self.own.role.phase == Phase::Serving && !is_known;
            return displaced;
        }

        let mut own = self.own.clone();
        if self.rivals.iter().any(|rival| self.entries.iter().any(|entry| rival.ties_with(entry))) {
            own.suspend();
            return own;
        }

        // An earlier holder stops serving when the row of this container arrives.
        let still_serves = |rival: &Rival| rival.role.phase == Phase::Serving && !rival.role.is_unmanaged();
        let is_contested = self.rivals.iter().any(|rival| self.has_answered(rival.node) && still_serves(rival));

        if is_contested || own.role.phase == Phase::Serving && own.excused.is_empty() {
            return own;
        }

        let silent = self.silent();
        own.excused.retain(|node| silent.contains(&NodeId(*node)));

        // A late answer is no outage.
        let is_away = |node: &NodeId| !self.needs_all_answers() && self.round.outages.contains_key(node);
        if silent.iter().all(|node| own.excused.contains(&node.0) || is_away(node)) {
            own.role.phase = Phase::Serving;
        }
        own
    }

    /// Returns whether a booting holder waits for the hosts that are away, which may have a chosen copy by now.
    /// Most containers with a volume never get a copy, and must not depend on another host after a power cut.
    fn needs_all_answers(&self) -> bool {
        let role = &self.own.role;
        !role.is_implied || role.generation > FIRST_GENERATION || self.has_copy && !role.is_unmanaged()
    }

    /// A start takes the role from no holder, whether its host answers or not.
    fn of_new(&self) -> OwnContainer {
        // The container can have been chosen before its removal.
        let (uninformed, others): (Vec<&Rival>, Vec<&Rival>) =
            self.rivals.iter().partition(|rival| self.own.has_overruled(rival));

        let mut endpoints = self.round.state.endpoints_of_node(self.round.me);
        let runs = endpoints.any(|endpoint| endpoint.container_id == self.own.id && endpoint.is_up());
        if !runs || others.iter().any(|rival| self.comes_first(rival)) {
            return self.wait();
        }
        if !others.is_empty() {
            return self.own.clone();
        }

        // Deployments during an outage must not add up, or they would outrank a later choice on the other host.
        let generation = self.generation.saturating_add(STEP_OF_START).max(self.own.role.generation);

        let mut holder = self.take(Phase::Serving, generation);
        holder.excused.extend(uninformed.iter().map(|rival| rival.node.0));
        holder
    }

    /// Returns whether a rival holds the role, or gets the role in a race with this container. The loser of a race
    /// waits, and the winner serves once it has seen that. A silent host may have ended the race already.
    fn comes_first(&self, rival: &Rival) -> bool {
        let is_ahead = |own: &Rival| (rival.node, &rival.container) < (own.node, &own.container);
        rival.role.phase.holds() || !self.has_answered(rival.node) || self.entries.iter().any(is_ahead)
    }

    fn has_answered(&self, node: NodeId) -> bool {
        node == self.round.me || self.round.answered.contains(&node)
    }

    /// Returns the hosts that could run a rival, and have not answered.
    fn silent(&self) -> BTreeSet<NodeId> {
        self.round.silent(&self.own.networks())
    }

    fn with_role(&self, phase: Phase, generation: u64) -> OwnContainer {
        OwnContainer { role: Role { phase, generation, ..self.own.role.clone() }, ..self.own.clone() }
    }

    /// Returns the highest generation of the container and its rivals.
    fn highest(&self) -> u64 {
        self.generation.max(self.own.role.generation)
    }

    fn wait(&self) -> OwnContainer {
        let mut waiting = OwnContainer { excused: BTreeSet::new(), ..self.with_role(Phase::Waiting, self.highest()) };

        // The data of an earlier holder lacks the writes that the present holder gets.
        if waiting.history.may_have_served() && self.holder().is_some_and(|holder| holder.serves(self.round.state)) {
            waiting.make_stale();
        }
        waiting
    }

    fn take(&self, phase: Phase, generation: u64) -> OwnContainer {
        let excused: BTreeSet<u64> = self.silent().iter().map(|node| node.0).collect();

        let mut holder = self.with_role(phase, generation);
        holder.history.successor = None;
        holder.untold.extend(excused.iter().map(|node| (*node, generation)));
        OwnContainer { excused, ..holder }
    }
}
