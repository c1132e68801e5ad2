//! Hole punching between two nodes behind NAT. Both nodes send to the other router, and each router then takes the
//! packets of the other node for replies.
//!
//! The nodes exchange no message. Both begin an attempt when they see the path change, and otherwise by the clock.

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_model::time::{Timestamp, millis};

/// First part of an attempt, in which a node only opens its own router. A packet that reaches the other router too early
/// can occupy the port there. The time covers a round of probes, by which the other node may be late.
const PRIMING: Duration = Duration::from_secs(6);
/// Length of an attempt. WireGuard repeats a handshake every 5 s.
const ATTEMPT: Duration = Duration::from_secs(25);
/// Interval of the attempts. In the pause, the routers forget the failed attempt: Linux needs 30 s.
const CYCLE: Duration = Duration::from_secs(120);

/// Time to live of a packet that passes one router, and expires at the next router.
const PAST_ONE_ROUTER: u8 = 2;

/// A point in time.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    /// Time since the start of the daemon, which never jumps.
    pub uptime: Duration,
    /// Time of day, which the other nodes share.
    pub wall: Timestamp,
}

/// Phase of the work on a hole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The direct tunnel answers.
    Open,
    /// The node sends packets that expire behind its own router.
    Priming,
    /// The tunnel sends to the other router.
    Punching,
    /// The tunnel sends to the other node's private address, which works behind the same router.
    Paused,
}

/// State of the hole to one node.
#[derive(Debug, Clone, Default)]
pub(super) struct Hole {
    /// Endpoint of the tunnel. `None`: the private address.
    pub(super) aimed: Option<SocketAddr>,
    /// Latest known endpoint of the other node at its router.
    pub(super) public: Option<SocketAddr>,
    /// Uptime at the latest change of the path. `None`: the hole is open.
    changed: Option<Duration>,
}

impl Hole {
    /// Returns a hole whose tunnel answers at this endpoint.
    pub(super) fn open(endpoint: Option<SocketAddr>) -> Self {
        Self { aimed: endpoint, public: endpoint, changed: None }
    }

    /// Begins an attempt.
    pub(super) fn restart(&mut self, now: Moment) {
        self.changed = Some(now.uptime);
    }

    /// Returns the phase of the present attempt.
    pub(super) fn phase(&self, now: Moment) -> Phase {
        let Some(changed) = self.changed else { return Phase::Open };
        let since_change = now.uptime.saturating_sub(changed);
        let age = if since_change < ATTEMPT { since_change } else { Duration::from_millis(now.wall.0 % millis(CYCLE)) };

        match age {
            age if age < PRIMING => Phase::Priming,
            age if age < ATTEMPT => Phase::Punching,
            _ => Phase::Paused,
        }
    }

    /// Returns the time to live of the packets that prime the routers. A host does not know how many routers hide it, so
    /// the attempts by the clock try one and two routers on each side, in all four pairings.
    pub(super) fn time_to_live(&self, goes_second: bool, now: Moment) -> u8 {
        let is_first = self.changed.is_some_and(|changed| now.uptime.saturating_sub(changed) < ATTEMPT);
        let attempt = now.wall.0 / millis(CYCLE);
        let turn = if goes_second { attempt / 2 } else { attempt };

        PAST_ONE_ROUTER + u8::from(!is_first && turn.is_multiple_of(2))
    }

    /// Records the endpoint of the other node, as a public node sees it. A carrier's router turns a packet around, so
    /// both nodes may have the same public address (RFC 4787, REQ-9).
    pub(super) fn learn(&mut self, other: SocketAddr, now: Moment) {
        if Some(other) != self.public {
            self.public = Some(other);
            self.restart(now);
        }
    }

    /// Records a round without a direct answer.
    pub(super) fn miss(&mut self, now: Moment) {
        match self.phase(now) {
            Phase::Open => self.restart(now),
            // The old endpoint stays, so that a short outage ends by itself.
            Phase::Priming => {}
            Phase::Punching => self.aimed = self.public,
            Phase::Paused => self.aimed = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn four_attempts_try_one_and_two_routers_on_each_side() {
        let at = |attempt: u32| Moment { uptime: CYCLE * attempt, wall: Timestamp(0) + CYCLE * attempt };
        let mut hole = Hole::default();
        hole.restart(at(0));
        let pairing = |attempt| [false, true].map(|goes_second| hole.time_to_live(goes_second, at(attempt)));

        assert_eq!(pairing(0), [2, 2]);
        assert_eq!(BTreeSet::from_iter((1..=4).map(pairing)), [[2, 2], [2, 3], [3, 2], [3, 3]].into());
    }

    #[test]
    fn the_clock_takes_over_25_seconds_after_a_change() {
        let at = |uptime, wall: u64| Moment { uptime: Duration::from_secs(uptime), wall: Timestamp(wall * 1000) };
        let mut hole = Hole::default();
        hole.restart(at(0, 215));

        for (now, phase, time_to_live) in [
            (at(24, 239), Phase::Punching, 2),
            (at(25, 240), Phase::Priming, 3),
            (at(49, 264), Phase::Punching, 3),
            (at(50, 265), Phase::Paused, 3),
        ] {
            assert_eq!((hole.phase(now), hole.time_to_live(false, now)), (phase, time_to_live), "{now:?}");
        }
    }
}
