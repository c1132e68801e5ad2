//! Selection of the state that answers a read. An observer has only a part of the cluster's state, and requests the
//! full state from a member.

use std::ops::Deref;

use pontoon_proto::v1;
use pontoon_store::StateGuard;
use pontoon_store::model::state::State;

use crate::member::{Member, READ_DEADLINE};

/// Reason for incomplete answers on an observer.
const OBSERVER_REASON: &str = "this node is an observer, and knows only the objects on the networks of its containers";

/// State for a read, with its consistency guarantee.
#[derive(Debug)]
pub struct ReadBasis {
    linearizable: bool,
    reason: String,
    /// Full state from a member. Only on an observer.
    whole: Option<Box<State>>,
}

/// State that answers a read.
#[derive(Debug)]
pub enum ReadState<'a> {
    /// The local state.
    Own(StateGuard<'a>),
    /// The full state from a member.
    Whole(&'a State),
}

impl Deref for ReadState<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        match self {
            Self::Own(state) => state,
            Self::Whole(state) => state,
        }
    }
}

impl ReadBasis {
    /// Returns the state to answer from.
    pub fn look<'a>(&'a self, member: &'a Member) -> ReadState<'a> {
        self.whole.as_deref().map_or_else(|| ReadState::Own(member.store().state()), ReadState::Whole)
    }

    /// Returns the consistency guarantee for an answer from this state.
    pub fn of(&self, state: &State) -> v1::Freshness {
        v1::Freshness {
            linearizable: self.linearizable,
            applied_index: state.applied_index.0,
            applied_ms: state.clock.0,
            reason: self.reason.clone(),
        }
    }
}

impl Member {
    /// Prepares a read. If no leader answers, uses the local state, and the answer is marked as not linearizable.
    pub async fn read(&self, options: Option<v1::ReadOptions>) -> ReadBasis {
        let basis = self.read_own(options).await;
        if !self.store().observes() {
            return basis;
        }
        let whole = if basis.linearizable { self.store().whole(READ_DEADLINE).await.map(Box::new) } else { None };
        if whole.is_some() {
            return ReadBasis { whole, ..basis };
        }
        let why = match basis.linearizable {
            true => "no member sends the missing objects".to_owned(),
            false => basis.reason,
        };
        let reason = if why.is_empty() { OBSERVER_REASON.to_owned() } else { format!("{why}; {OBSERVER_REASON}") };
        ReadBasis { linearizable: false, reason, whole: None }
    }

    /// Prepares a read of settings, nodes or networks, which every node has in its local state.
    pub async fn read_own(&self, options: Option<v1::ReadOptions>) -> ReadBasis {
        let local = |reason: String| ReadBasis { linearizable: false, reason, whole: None };
        if options.is_some_and(|options| options.stale) {
            return local(String::new());
        }
        match self.store().read_barrier(READ_DEADLINE).await {
            Ok(()) => ReadBasis { linearizable: true, ..local(String::new()) },
            Err(error) => local(error.to_string()),
        }
    }
}
