//! The texts about containers that wait or must not start, and about labels that let no container wait.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pontoon_model::id::NodeId;
use pontoon_model::object::Endpoint;
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_proto::ShellCommand;

use super::contest::Contest;
use super::history::{History, Served, Successor};
use super::own::OwnContainer;
use super::rival::{Phase, Rival, has_label, waits};
use super::roles::Roles;
use super::round::Round;
use crate::cluster::notice::Notice;
use crate::containers::labels::keys::{REPLICAS_LABEL, SINGLE_LABEL};

/// Cure for a container that lacks the answer of a host.
const OTHER_HOSTS_CURE: &str = "start the other hosts and their pontoond";

/// The reason why a container waits, with the cures.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitReason {
    /// The container and the reason, as a sentence.
    pub evidence: String,
    /// The cure that needs no choice.
    pub cure: String,
    /// Name of the container's node.
    pub node: String,
    /// Command that lets the container serve, for its node.
    pub choice: String,
}

impl WaitReason {
    /// Returns the reason of a container; `None` unless the container waits. `dead`: the hosts that answer nothing.
    pub fn of(state: &State, endpoint: &Endpoint, dead: &BTreeSet<NodeId>) -> Option<Self> {
        let own = Rival::of(state, endpoint).filter(|_| waits(state, endpoint))?;
        let node = node_name(state, own.node);

        let is_ahead = |rival: &Rival| match own.role.phase.holds() {
            true => rival.displaces(&own) || rival.ties_with(&own),
            false => rival.role.phase.holds() && rival.competes_with(&own),
        };
        let holder = Rival::all(state).filter(is_ahead).max_by(|a, b| a.rank().cmp(&b.rank()));
        let history = own.history(state).unwrap_or_default();
        let (why, cure) = match &holder {
            Some(holder) if holder.ties_with(&own) => (
                format!("{} on {} has served without knowing of it", holder.container, node_name(state, holder.node)),
                "neither copy serves until you choose one".to_owned(),
            ),
            Some(holder) => because_of(state, holder, &history, dead),
            None => without_holder(state, own.role.phase, &history),
        };

        let of_holder = holder.map(|holder| last_served(state, &holder, &history, dead));
        let of_rival = of_holder.or_else(|| Some(describe(state, history.successor.as_ref()?)));
        let of_own = format!("{} on {node} {}", own.container, history.served);
        let times = of_rival.map_or(of_own.clone(), |of_rival| format!("{of_own}, and {of_rival}"));

        let cause = if own.role.is_implied { "writable volume" } else { SINGLE_LABEL };
        Some(Self {
            evidence: format!("{} on {node} waits ({cause}), because {why} ({times})", own.container),
            cure,
            node: node.to_owned(),
            choice: ShellCommand::new("pontoon choose").arg(&own.container).to_string(),
        })
    }

    /// Returns both cures as one text.
    pub fn cures(&self) -> String {
        self.cure_or(&format!("run {} on {}", self.choice, self.node))
    }

    /// Returns the cure, and then the words for a choice with their condition.
    pub(crate) fn cure_or(&self, choice: &str) -> String {
        // Both copies can have one name, and the reader can be on either host.
        format!("{}; only if the waiting copy on {} has the right data, {choice}", self.cure, self.node)
    }
}

impl Roles {
    /// Returns the reason why a starting container must not start. With the label, a second copy starts, and waits.
    pub fn refusal(&self, name: &str, round: &Round<'_>) -> Option<Notice> {
        let own = self.containers.get(name)?;

        let incumbent = self.incumbent_against(name, round);
        if incumbent.is_none() && !(own.role.is_implied && own.role.phase == Phase::Waiting) {
            return None;
        }

        let contest = Contest::new(name, own, &self.known_holders(round.me), round);
        let holder = incumbent.as_ref().or(contest.holder());
        let other_copy = holder.map_or_else(|| past_of(&own.history, round.state), |holder| state_of(holder, round));

        let first_fix = match holder.is_some_and(|holder| holder.role.group != own.role.group) {
            true => "for an unrelated project, give the service another name, or a container_name",
            false => "start only the other copy, as with Compose profiles",
        };
        let choice = ShellCommand::new("pontoon choose").arg(name);
        let me = node_name(round.state, round.me);

        Some(Notice::new(
            format!("container {name} has a writable volume, and {other_copy}, so clients would get different data"),
            format!(
                "{first_fix}; if each copy may have data of its own, give each the label {REPLICAS_LABEL}=true; to cut \
                 the other copy off and use only the data on {me}, run {choice} there, and create the container again"
            ),
        ))
    }
}

/// Returns the clause about the other copy of a container that no present holder keeps from starting.
fn past_of(history: &History, state: &State) -> String {
    match &history.successor {
        Some(successor) if history.is_stale => format!("its other copy {}", describe(state, successor)),
        None if history.is_stale => "another copy has served since this one".to_owned(),
        _ => "another copy of it starts at the same time".to_owned(),
    }
}

/// Returns the clause about the holder that keeps a container from starting.
fn state_of(holder: &Rival, round: &Round<'_>) -> String {
    let copy = format!("its other copy {} on {}", holder.container, node_name(round.state, holder.node));

    match holder.endpoint(round.state) {
        _ if holder.node != round.me && !round.answered.contains(&holder.node) => {
            format!("{copy} has the data, although that host does not answer")
        }
        Some(endpoint) if endpoint.is_up() => format!("{copy} runs"),
        Some(_) => format!("{copy} is only stopped"),
        None => format!("{copy} was removed, but its data may still exist"),
    }
}

/// Returns the reason and the cure for a container whose rival holds the role.
fn because_of(state: &State, holder: &Rival, waiting: &History, dead: &BTreeSet<NodeId>) -> (String, String) {
    let node = node_name(state, holder.node);
    let rival = format!("{} on {node}", holder.container);

    if dead.contains(&holder.node) {
        (format!("{rival} has served last, and its host does not answer"), format!("start {node}"))
    } else if holder.serves(state) && waiting.is_stale {
        let cure =
            "this copy lacks the other one's writes, and may stay as it is: keep its volume while you need its data";
        (format!("{rival} serves"), cure.to_owned())
    } else if holder.serves(state) {
        (format!("{rival} serves"), "keep both copies until you know which one has the right data".to_owned())
    } else if holder.endpoint(state).is_some_and(Endpoint::is_up) {
        (format!("{rival} has the role, and waits for the answer of another host"), OTHER_HOSTS_CURE.to_owned())
    } else {
        (format!("{rival} has served last, and is only stopped"), format!("start {rival}"))
    }
}

/// Returns the reason and the cure for a container of which no row has a rival with the role.
fn without_holder(state: &State, phase: Phase, history: &History) -> (String, String) {
    match &history.successor {
        Some(Successor { node, container, .. }) if history.is_stale => {
            let rival = format!("{container} on {}", node_name(state, NodeId(*node)));
            let cure = format!("start {rival} again, or choose it if it waits too");
            (format!("it has lost its role to {rival}, and so has older data"), cure)
        }
        None if history.is_stale => (
            "it may have lost its role to another copy, and so may have older data".to_owned(),
            "start the copy that has served last".to_owned(),
        ),
        _ if phase == Phase::Waiting => {
            ("another copy has served, and its data may still exist".to_owned(), "start that copy again".to_owned())
        }
        _ => ("a host that may have taken over has not answered".to_owned(), OTHER_HOSTS_CURE.to_owned()),
    }
}

/// Returns the clause about the time at which a holder last served. `waiting`: the history of its rival.
fn last_served(state: &State, holder: &Rival, waiting: &History, dead: &BTreeSet<NodeId>) -> String {
    let served = holder.history(state).unwrap_or_default().served;
    let in_row = Successor { node: holder.node.0, container: holder.container.clone(), served };
    let Served::Since(begin) = served else { return describe(state, &in_row) };
    if !dead.contains(&holder.node) {
        return describe(state, &in_row);
    }

    // The row of a dead host lacks the end, but the waiting container's host may have seen it.
    let has_end = |seen: &&Successor| {
        let is_later = matches!(seen.served, Served::Until(end) if end >= begin);
        seen.node == in_row.node && seen.container == in_row.container && is_later
    };
    match waiting.successor.as_ref().filter(has_end) {
        Some(seen) => describe(state, seen),
        None => format!("{}, up to the end of its host's answers", describe(state, &in_row)),
    }
}

fn describe(state: &State, rival: &Successor) -> String {
    format!("{} on {} {}", rival.container, node_name(state, NodeId(rival.node)), rival.served)
}

/// Sorts the containers of one name by the value of their [`WaitReason`], the best first. A choice needs a living host,
/// and the holder has the newest data.
pub fn sort_by_reason(state: &State, endpoints: &mut [&Endpoint], dead: &BTreeSet<NodeId>) {
    endpoints.sort_by_cached_key(|endpoint| {
        let role = Rival::of(state, endpoint).filter(|_| waits(state, endpoint)).map(|own| own.role);
        let generation = role.as_ref().filter(|role| role.phase.holds()).map(|role| role.generation);

        (role.is_none(), role.is_some() && dead.contains(&endpoint.node), Reverse(generation))
    });
}

/// Returns the containers that have just learned that a rival has served beside them, each with a sentence.
pub(crate) fn overlaps(
    state: &State,
    me: NodeId,
    before: &Roles,
    after: &Roles,
    now: Timestamp,
) -> Vec<(String, String)> {
    let overlap = |(name, own): (&String, &OwnContainer)| {
        let learns_late = |earlier: &OwnContainer| earlier.may_have_overlapped && !own.may_have_overlapped;
        let earlier = before.containers.get(name).filter(|own| own.role.phase == Phase::Serving || learns_late(own))?;
        let successor = own.history.successor.as_ref().filter(|_| own.history.is_stale)?;

        let times = match (earlier.history.served, successor.served) {
            (Served::Since(own), Served::Since(begin)) => format!("from {} to {now}", Timestamp(begin.max(own))),
            (Served::Since(own), Served::Until(end)) if end > own => format!("until {}", Timestamp(end)),
            (Served::Until(end), Served::Since(begin)) if learns_late(earlier) && begin < end => {
                format!("from {} to {}", Timestamp(begin), Timestamp(end))
            }
            _ => return None,
        };
        let own = format!("container {name} on {}", node_name(state, me));
        let rival = format!("{} on {}", successor.container, node_name(state, NodeId(successor.node)));
        Some((
            name.clone(),
            format!("{own} and its other copy {rival} have both served {times}, each with its own data"),
        ))
    };
    after.containers.iter().filter_map(overlap).collect()
}

pub(super) fn node_name(state: &State, node: NodeId) -> &str {
    state.nodes.get(&node).map_or("?", |node| &node.name)
}

/// Returns a warning for each container that waits, and for each container whose label has no effect.
pub fn notices(state: &State, dead: &BTreeSet<NodeId>) -> BTreeSet<Notice> {
    let mut warnings = BTreeSet::new();

    for workload in state.workloads.values() {
        let Some(endpoint) = state.endpoints.get(&workload.endpoint) else { continue };
        if !endpoint.is_up() || dead.contains(&endpoint.node) {
            continue;
        }
        if let Some(reason) = WaitReason::of(state, endpoint, dead) {
            warnings.insert(Notice::new(format!("container {}", reason.evidence), reason.cures()));
        }
        if !has_label(&endpoint.aliases, &workload.labels) {
            continue;
        }

        let without_effect = |why: &str, cure: &str| {
            let node = node_name(state, endpoint.node);
            Notice::new(
                format!("label {SINGLE_LABEL} cannot make container {} on {node} wait: {why}", endpoint.name),
                cure,
            )
        };
        if endpoint.owner() != Owner::Engine {
            warnings.insert(without_effect("a container of pontoon attach cannot wait", "remove the label"));
        } else if Rival::of(state, endpoint).is_some_and(|own| own.role.is_unmanaged()) {
            warnings.insert(without_effect("a pontoond is too old", "see pontoon upgrade check"));
        }
    }
    warnings
}
