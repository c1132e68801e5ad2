//! Keeps the transactions of the egress filter out of the generation that the reconcile loop sees. A namespace has one
//! generation for all tables, so each DNS answer would otherwise outdate the loop's listings.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use pontoon_rules::dataplane::naming::KernelNames;

use super::socket::Netfilter;

/// Number of the filter's transactions in the host's namespace.
#[derive(Clone, Default)]
pub(super) struct FilterTransactions(Arc<Mutex<u64>>);

impl FilterTransactions {
    /// Returns the number that all parts of a daemon share.
    pub(super) fn of(names: &KernelNames) -> Self {
        /// A test runs several daemons in one process.
        static DAEMONS: Mutex<BTreeMap<String, FilterTransactions>> = Mutex::new(BTreeMap::new());

        DAEMONS.lock().unwrap_or_else(PoisonError::into_inner).entry(names.netns.clone()).or_default().clone()
    }

    /// Runs and counts a transaction of the filter.
    pub(super) fn count(
        &self,
        socket: &mut Netfilter,
        commit: impl FnOnce(&mut Netfilter) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut count = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = socket.generation()?;
        commit(socket)?;

        // A transaction without an effect keeps the generation.
        *count += u64::from(socket.generation()? != before);
        Ok(())
    }

    /// Returns the generation of the rules, less the filter's transactions.
    pub(super) fn other_generation(&self, socket: &mut Netfilter) -> io::Result<u64> {
        let count = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(socket.generation()?.wrapping_sub(*count))
    }
}
