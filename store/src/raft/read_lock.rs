//! Read access to the state, limited to one guard for each thread.

use std::ops::Deref;

use parking_lot::{RwLock, RwLockReadGuard};

use crate::model::state::State;

/// Read access to the state. No entry is applied while the guard exists. A second guard in the same thread can deadlock
/// with a waiting write, so debug builds and the simulation always panic on a second guard.
#[derive(Debug)]
pub struct StateGuard<'a> {
    state: RwLockReadGuard<'a, State>,
    #[cfg(any(debug_assertions, feature = "sim"))]
    _only: once::Only,
}

/// Panics in debug builds if this thread holds a guard for the state. Called before a write.
pub(super) fn check_not_looking(_state: &RwLock<State>) {
    #[cfg(any(debug_assertions, feature = "sim"))]
    drop(once::Only::begin(std::ptr::from_ref(_state).addr()));
}

impl<'a> StateGuard<'a> {
    pub(super) fn new(state: &'a RwLock<State>) -> Self {
        Self {
            #[cfg(any(debug_assertions, feature = "sim"))]
            _only: once::Only::begin(std::ptr::from_ref(state).addr()),
            state: state.read(),
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

#[cfg(any(debug_assertions, feature = "sim"))]
mod once {
    use std::cell::RefCell;

    thread_local! {
        /// Memory addresses of the states for which this thread has a guard. A process may have several stores.
        static LOOKS: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
    }

    /// Registration of this thread as a reader of a state.
    #[derive(Debug)]
    pub(super) struct Only(usize);

    impl Only {
        pub(super) fn begin(state: usize) -> Self {
            let again = LOOKS.with_borrow(|looks| looks.contains(&state));
            assert!(!again, "this thread looks at the state already: it would wait for itself");
            LOOKS.with_borrow_mut(|looks| looks.push(state));
            Self(state)
        }
    }

    impl Drop for Only {
        fn drop(&mut self) {
            LOOKS.with_borrow_mut(|looks| looks.retain(|state| *state != self.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a thread holds two guards at once, a write that begins between the two guards causes a deadlock.
    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "it would wait for itself")]
    fn a_thread_that_looks_twice_is_stopped() {
        let state = RwLock::new(State::default());
        let first = StateGuard::new(&state);
        let second = StateGuard::new(&state);
        drop((first, second));
    }

    #[test]
    fn a_thread_may_look_again_and_at_another_state() {
        let (state, other) = (RwLock::new(State::default()), RwLock::new(State::default()));
        for _ in 0..2 {
            let (one, two) = (StateGuard::new(&state), StateGuard::new(&other));
            assert_eq!(*one, *two);
        }
    }
}
