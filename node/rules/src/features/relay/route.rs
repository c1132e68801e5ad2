//! The choice between the direct tunnel to one node and the relays.

use std::time::Duration;

use pontoon_model::id::NodeId;

/// Number of missed probes in a row after which a path counts as broken.
const MAX_MISSES: u32 = 2;
/// Time for which a direct path that has failed must answer again. An unsteady path then causes no flapping.
const HOLD_DOWN: Duration = Duration::from_secs(30);

/// Answers of one node in a round of probes.
#[derive(Debug, Clone, Default)]
pub(super) struct Replies {
    /// True if the node has answered in the direct tunnel.
    pub(super) direct: bool,
    /// Relays through which the node has answered, in the order of preference.
    pub(super) relays: Vec<NodeId>,
}

/// The chosen path to one node, with the history that the next choice needs.
#[derive(Debug, Clone, Default)]
pub(super) struct ChosenRoute {
    /// Relay. `None`: the direct tunnel.
    pub(super) relay: Option<NodeId>,
    /// True if this node waits one more probe than the other node. Two first handshakes that cross each other both fail,
    /// and WireGuard tries again only after 5 s.
    pub(super) goes_second: bool,
    /// True if the direct tunnel has carried the traffic before.
    was_direct: bool,
    /// Uptime of the daemon at the first of the direct answers without a gap.
    direct_since: Option<Duration>,
    /// Number of missed probes in a row on the chosen path.
    misses: u32,
}

impl ChosenRoute {
    /// Returns a route that an earlier daemon has chosen, perhaps because of an unsteady path.
    pub(super) fn adopted(relay: NodeId) -> Self {
        Self { relay: Some(relay), was_direct: true, ..Self::default() }
    }

    /// Returns whether the traffic takes a direct tunnel that has answered its latest probe.
    pub(super) fn is_healthy(&self) -> bool {
        self.relay.is_none() && self.direct_since.is_some()
    }

    /// Returns whether the chosen path has missed a probe, but does not count as broken yet.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.misses > 0 && !self.is_broken()
    }

    /// Returns whether the chosen path counts as broken.
    pub(super) fn is_broken(&self) -> bool {
        let is_unproven = self.relay.is_none() && !self.was_direct;
        let limit = if is_unproven { 1 } else { MAX_MISSES };
        self.misses >= limit + u32::from(self.goes_second)
    }

    /// Records a round, and chooses the path. The route changes only to a path that has just answered.
    pub(super) fn advance(&mut self, replies: &Replies, uptime: Duration) {
        self.direct_since = replies.direct.then(|| self.direct_since.unwrap_or(uptime));
        let has_answered = self.relay.map_or(replies.direct, |relay| replies.relays.contains(&relay));
        self.misses = if has_answered { 0 } else { self.misses.saturating_add(1) };

        let hold_down =
            if self.relay.is_some() && self.was_direct && !self.is_broken() { HOLD_DOWN } else { Duration::ZERO };
        if self.direct_since.is_some_and(|since| uptime >= since + hold_down) {
            *self = Self { relay: None, was_direct: true, misses: 0, ..*self };
        } else if let Some(relay) = replies.relays.first().filter(|_| self.is_broken()) {
            *self = Self { relay: Some(*relay), misses: 0, ..*self };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_direct_tunnel_does_not_inherit_the_misses_of_a_relay() {
        let mut route = ChosenRoute::adopted(NodeId(3));

        for second in [1, 2] {
            route.advance(&Replies { direct: true, relays: Vec::new() }, Duration::from_secs(second));
        }

        assert!(route.is_healthy() && !route.is_broken(), "{route:?}");
    }
}
