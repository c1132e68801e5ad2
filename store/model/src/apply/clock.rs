//! The way back for the log's time, after a leader whose clock was ahead.

use super::Changing;
use crate::codec::field::message;
use crate::command::{Action, Outcome, RewindClock};
use crate::level::REWIND;
use crate::object::{Claim, Lease, LeaseState, Network, PastHolder, Token};
use crate::rejection::Rejection;
use crate::state::WatchedObject;
use crate::time::Timestamp;
use pontoon_proto::v1;

message!(RewindClock = v1::RewindClock { to: to_ms });

impl Action for RewindClock {
    fn feature_level(&self) -> u32 {
        REWIND
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let rewind = Rewind { from: change.now, to: self.to };
        if rewind.to >= rewind.from {
            return Ok(Outcome::Done);
        }

        // Admins keep their dates, which each node compares with its own clock.
        let state = &change.state;
        let mut objects = changed(state.tokens.values(), |token| rewind.token(token));
        objects.extend(changed(state.leases.values(), |lease| rewind.lease(lease)));
        objects.extend(changed(state.claims.values(), |claim| Claim { until: rewind.time(claim.until), ..*claim }));
        objects.extend(changed(state.networks.values(), |network| rewind.network(network)));

        // The index of the leases depends on the clock, so the clock comes first.
        change.make(|state| state.clock = rewind.to);
        for object in objects {
            change.put(object);
        }
        Ok(Outcome::Done)
    }
}

/// Returns the objects that `rewound` changes, in their new form.
fn changed<'a, T>(objects: impl Iterator<Item = &'a T>, rewound: impl Fn(&T) -> T) -> Vec<WatchedObject>
where
    T: PartialEq + Into<WatchedObject> + 'a,
{
    objects.filter_map(|old| Some(rewound(old)).filter(|new| new != old)).map(Into::into).collect()
}

/// A step of the clock into the past.
#[derive(Clone, Copy)]
struct Rewind {
    from: Timestamp,
    to: Timestamp,
}

impl Rewind {
    /// Returns a time on the rewound clock. An ended period stays ended, and another period keeps its rest.
    fn time(self, time: Timestamp) -> Timestamp {
        if time > self.to { self.to + time.since(self.from) } else { time }
    }

    fn token(self, token: &Token) -> Token {
        let until = self.time(token.until);
        // A rotation gives the new token the life of the old token, so the life must stay.
        let created = until - token.until.since(token.created);

        Token { created, until, revoked: token.revoked.map(|revoked| self.time(revoked)), ..token.clone() }
    }

    fn lease(self, lease: &Lease) -> Lease {
        let state = match lease.state {
            LeaseState::Cooling { until } => LeaseState::Cooling { until: self.time(until) },
            other => other,
        };
        let past = |holder: &PastHolder| PastHolder {
            from: self.time(holder.from),
            to: self.time(holder.to),
            ..holder.clone()
        };

        Lease {
            state,
            since: self.time(lease.since),
            previous: lease.previous.iter().map(past).collect(),
            ..lease.clone()
        }
    }

    fn network(self, network: &Network) -> Network {
        Network { created: self.time(network.created), ..network.clone() }
    }
}
