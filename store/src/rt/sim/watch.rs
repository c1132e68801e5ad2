//! Simulation of `tokio::sync::watch`, limited to the functions that the store and the daemon use. tokio's own version wakes
//! receivers in an order that the seed does not determine. So tokio keeps the value, and a `Notify` wakes the receivers.

use std::ops::Deref;
use std::sync::Arc;

use futures::FutureExt;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use tokio::sync::{Notify, watch};

/// Sender of values.
pub struct Sender<T> {
    value: watch::Sender<T>,
    changed: Arc<Notify>,
}

/// Receiver of the latest value.
pub struct Receiver<T> {
    value: watch::Receiver<T>,
    changed: Arc<Notify>,
}

/// Creates a sender and a receiver. The first value counts as seen.
pub fn channel<T: Send + Sync>(first: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(first);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T: Send + Sync> Sender<T> {
    /// Creates a sender without a receiver.
    pub fn new(first: T) -> Self {
        Self { value: watch::Sender::new(first), changed: Arc::default() }
    }

    /// Returns the value.
    pub fn borrow(&self) -> impl Deref<Target = T> + '_ {
        self.value.borrow()
    }

    /// Changes the value, and wakes the receivers if `modify` returns true.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.changed.notify_waiters();
        }
        is_modified
    }

    /// Creates another receiver.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), changed: Arc::clone(&self.changed) }
    }

    /// Changes the value, and wakes the receivers.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Replaces the value, and wakes the receivers.
    pub fn send_replace(&self, value: T) {
        self.send_modify(|old| *old = value);
    }
}

impl<T: Send + Sync> Receiver<T> {
    /// Returns the value.
    pub fn borrow(&self) -> impl Deref<Target = T> + '_ {
        self.value.borrow()
    }

    /// Returns the value, and marks the value as seen.
    pub fn borrow_and_update(&mut self) -> impl Deref<Target = T> + '_ {
        self.value.borrow_and_update()
    }

    /// Waits for an unseen value.
    ///
    /// # Errors
    ///
    /// All senders were dropped.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            if let Some(result) = self.value.changed().now_or_never() {
                return result.map_err(|_| RecvError(()));
            }
            self.changed.notified().await;
        }
    }

    /// Waits for a value that satisfies the condition.
    ///
    /// # Errors
    ///
    /// All senders were dropped.
    pub async fn wait_for(&mut self, mut is_it: impl FnMut(&T) -> bool) -> Result<(), RecvError> {
        while !is_it(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

impl<T: Default + Send + Sync> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changed: Arc::clone(&self.changed) }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changed: Arc::clone(&self.changed) }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.value.sender_count() == 1 {
            self.changed.notify_waiters();
        }
    }
}

impl<T> std::fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sender")
    }
}

impl<T> std::fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Receiver")
    }
}

/// These channels, for openraft.
#[derive(Debug)]
#[non_exhaustive]
pub struct Channels;

impl Watch for Channels {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(first: T) -> (Sender<T>, Receiver<T>) {
        channel(first)
    }
}

impl<T: Send + Sync> WatchSender<Channels, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|refused| SendError(refused.0))?;
        self.changed.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        Self::send_if_modified(self, modify)
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Self::subscribe(self)
    }
}

impl<T: Send + Sync> WatchReceiver<Channels, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        Self::changed(self).await
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}
