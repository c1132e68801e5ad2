//! A wrapper that saves the compiler from repeated proofs of `Send` and `Sync`.

use std::ops::Deref;

/// A value that is `Send` and `Sync`, with the proof at its construction.
///
/// Without this wrapper, the compiler proves both traits for every future that holds the value, through all nested types.
#[derive(Debug)]
pub struct ThreadSafe<T>(T);

impl<T: Send + Sync> ThreadSafe<T> {
    /// Wraps a value.
    pub fn new(value: T) -> Self {
        Self(value)
    }
}

#[expect(unsafe_code, reason = "a bound on `T` would bring the proofs back")]
// SAFETY: `new` is the only constructor, and requires `T: Send`.
unsafe impl<T> Send for ThreadSafe<T> {}

#[expect(unsafe_code, reason = "a bound on `T` would bring the proofs back")]
// SAFETY: `new` is the only constructor, and requires `T: Sync`.
unsafe impl<T> Sync for ThreadSafe<T> {}

impl<T> Deref for ThreadSafe<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
