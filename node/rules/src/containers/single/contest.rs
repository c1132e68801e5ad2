//! The decision on one container of this host.
//!
//! ```text
//!           no living holder                      boot
//!   New ─────────────────────────► Serving ◄───────────────► Confirming ◄── choice
//!    │                              ▲   │    enough answers      │
//!    │ a living holder     Candidate    │ a later holder         │ a later holder
//!    │                   not stale  ▲   ▼                        │
//!    └────────────────────────────► Waiting ◄────────────────────┘
//! ```

use std::collections::BTreeSet;

use pontoon_model::id::NodeId;

use super::own::OwnContainer;
use super::rival::{Phase, Rival, Role};
use super::round::Round;
use crate::cluster::hosts::Outage;

// Steps of the generation. If two hosts take a role without hearing each other, the greater step wins.
/// Step of a holder that has heard all hosts.
const STEP_OF_AGREEMENT: u64 = 1;
/// Step of a holder that has started while a host was away.
const STEP_OF_TAKEOVER: u64 = 2;
/// Step of a holder that the user has chosen.
const STEP_OF_CHOICE: u64 = 3;

/// A container of this host with its rivals, after a round.
pub(super) struct Contest<'a> {
    name: &'a str,
    own: &'a OwnContainer,
    round: &'a Round<'a>,
    /// The container itself, on each of its networks.
    entries: Vec<Rival>,
    rivals: Vec<Rival>,
    /// Hosts that could run a rival, and have not answered.
    silent: BTreeSet<NodeId>,
    /// Highest generation of the rivals.
    generation: u64,
    runs: bool,
}

impl<'a> Contest<'a> {
    /// `holders`: the containers of this host that hold a role.
    pub(super) fn new(name: &'a str, own: &'a OwnContainer, holders: Vec<Rival>, round: &'a Round<'a>) -> Self {
        let entries: Vec<Rival> = own.as_rivals(name, round.me).collect();
        let competes = |rival: &Rival| entries.iter().any(|entry| entry.competes_with(rival));

        // The rows of this host can be older than its roles, and a removed node has ended its containers.
        let others = round.rivals.iter().filter(|rival| rival.node != round.me || rival.role.phase.applies());
        let mut rivals: Vec<Rival> = others.cloned().chain(holders).filter(competes).collect();
        rivals.retain(|rival| round.state.nodes.contains_key(&rival.node));

        let seen = round.ever_seen.iter().filter(|rival| competes(rival)).chain(&rivals);
        let generation = seen.map(|rival| rival.role.generation).max().unwrap_or_default();
        let runs = round.state.endpoints_of_node(round.me).any(|endpoint| endpoint.name == name && endpoint.is_up());

        Self { name, own, round, silent: round.silent(&own.networks()), entries, rivals, generation, runs }
    }

    /// Gives the role to the container. The container serves once the answering rivals have stopped serving.
    pub(super) fn choose(&self) -> OwnContainer {
        let phase = if self.own.role.phase == Phase::Serving { Phase::Serving } else { Phase::Confirming };

        let mut chosen = self.take(phase, self.highest().saturating_add(STEP_OF_CHOICE), self.silent.clone());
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
            Phase::Waiting | Phase::Candidate => self.of_waiting(),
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

        // An earlier holder stops serving when the row of this container arrives.
        let still_serves = |rival: &Rival| rival.role.phase == Phase::Serving && !rival.is_unmanaged();
        let is_contested = self.rivals.iter().any(|rival| self.has_answered(rival.node) && still_serves(rival));

        let mut own = self.own.clone();
        if !is_contested {
            own.excused.retain(|node| self.silent.contains(&NodeId(*node)));
            if self.has_heard_enough() {
                own.role.phase = Phase::Serving;
            }
        }
        own
    }

    /// The user has started the container, so it takes the role from a dead host.
    fn of_new(&self) -> OwnContainer {
        let outage = |rival: &Rival| self.round.outages.get(&rival.node).filter(|_| !self.has_answered(rival.node));
        let is_living = |rival: &&Rival| outage(rival) != Some(&Outage::HostDown);

        // The container can have taken the role before its removal, from a host that has not heard of that yet.
        let has_lost = |rival: &&Rival| {
            let mut missed = self.own.as_missed_by(self.name, self.round.me, rival.node);
            missed.any(|own| own.rank() > rival.rank())
        };
        let (uninformed, living): (Vec<&Rival>, Vec<&Rival>) = self.rivals.iter().filter(is_living).partition(has_lost);

        let is_certain = |rival: &Rival| self.has_answered(rival.node) || outage(rival).is_some();
        if living.iter().any(|rival| is_certain(rival) && self.comes_first(rival)) {
            return self.wait();
        }
        if !self.runs || !living.is_empty() {
            return self.own.clone();
        }

        // Deployments during an outage must not add up, or they would outrank a later choice on the other host.
        let step = if self.silent.is_empty() { STEP_OF_AGREEMENT } else { STEP_OF_TAKEOVER };
        let generation = self.generation.saturating_add(step).max(self.own.role.generation);

        let excused = uninformed.iter().map(|rival| rival.node).chain(self.silent.iter().copied());
        self.take(Phase::Serving, generation, excused.collect())
    }

    /// A container that has waited may have old data, so the death of the holder is no reason to serve. A stale
    /// container has old data for certain, so the removal of the holder is no reason either.
    fn of_waiting(&self) -> OwnContainer {
        let is_holder_silent = self.own.holder.is_some_and(|node| self.silent.contains(&NodeId(node)));
        let is_vacant = !is_holder_silent && !self.rivals.iter().any(|rival| self.comes_first(rival));
        if self.own.history.is_stale || !self.runs || !is_vacant || !self.has_heard_enough() {
            return self.wait();
        }

        if self.own.role.phase == Phase::Candidate && self.rivals.is_empty() {
            return self.take(Phase::Serving, self.highest().saturating_add(STEP_OF_AGREEMENT), BTreeSet::new());
        }
        self.with_role(Phase::Candidate, self.highest())
    }

    /// Returns whether a rival holds the role, or gets the role in a race with this container. The loser of a race
    /// waits, and the winner serves once it has seen that.
    fn comes_first(&self, rival: &Rival) -> bool {
        let position = |rival: &Rival| (rival.role.phase != Phase::New, rival.node, rival.container.clone());
        rival.role.phase.holds() || self.entries.iter().any(|own| position(rival) < position(own))
    }

    fn has_answered(&self, node: NodeId) -> bool {
        node == self.round.me || self.round.answered.contains(&node)
    }

    /// Returns whether no silent host is likely to have taken the role. Most nodes together know of such a host.
    fn has_heard_enough(&self) -> bool {
        self.silent.iter().all(|node| self.own.excused.contains(&node.0))
            || self.round.has_most_nodes(&self.own.networks())
    }

    fn with_role(&self, phase: Phase, generation: u64) -> OwnContainer {
        OwnContainer { role: Role { phase, generation, group: self.own.role.group.clone() }, ..self.own.clone() }
    }

    /// Returns the highest generation of the container and its rivals.
    fn highest(&self) -> u64 {
        self.generation.max(self.own.role.generation)
    }

    fn wait(&self) -> OwnContainer {
        let holder = self.holder().map(|rival| rival.node.0).or(self.own.holder);
        let mut waiting =
            OwnContainer { holder, excused: BTreeSet::new(), ..self.with_role(Phase::Waiting, self.highest()) };

        // The data of an earlier holder lacks the writes that the present holder gets.
        if waiting.history.may_have_served() && self.holder().is_some_and(|holder| holder.serves(self.round.state)) {
            waiting.make_stale();
        }
        waiting
    }

    fn take(&self, phase: Phase, generation: u64, excused: BTreeSet<NodeId>) -> OwnContainer {
        let excused = excused.into_iter().map(|node| node.0).collect();

        let mut holder = OwnContainer { holder: None, excused, ..self.with_role(phase, generation) };
        holder.history.successor = None;
        holder.untold.extend(self.silent.iter().map(|node| (node.0, generation)));
        holder
    }
}
