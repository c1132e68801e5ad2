//! A database with the label `pontoon.single` on every host. Only the copy that the user has chosen last may
//! get a write.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use pontoon_tests::lab::{Cluster, Ledger};
use pontoon_tests::{elapse, time_limit};

use crate::record::{Kind, Record};

/// The copies of the database.
#[derive(Debug)]
pub(crate) struct Databases {
    ledgers: Vec<Ledger>,
    /// Host of the copy that must get the writes.
    current: Mutex<usize>,
    /// Final size of each old copy. `None`: the copy may get writes.
    closed: Mutex<Vec<Option<usize>>>,
}

impl Databases {
    /// Starts the copy of the first host, and then the other copies, which must wait.
    pub(crate) fn deploy(cluster: &Cluster, deadline: Duration) -> Result<Self> {
        let hosts = 0..cluster.hosts().len();
        let ledgers = hosts.clone().map(|host| Ledger::new(cluster, host)).collect::<Result<Vec<_>>>()?;
        for ledger in &ledgers {
            ledger.compose(cluster, "up -d")?;
        }

        let closed = hosts.map(|host| (host > 0).then_some(0)).collect();
        let databases = Self { ledgers, current: Mutex::new(0), closed: Mutex::new(closed) };
        databases.serves_all(deadline)?;
        Ok(databases)
    }

    /// Returns the host of the copy that must get the writes.
    pub(crate) fn current(&self) -> usize {
        *self.current.lock()
    }

    /// Runs Compose for the database of a host.
    pub(crate) fn compose(&self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        self.ledgers[host].compose(cluster, &format!("{line} db"))
    }

    /// Takes over as docs/outages.md says: starts the copy of a host, and chooses it.
    pub(crate) fn take_over(&self, cluster: &Cluster, host: usize, deadline: Duration) -> Result<()> {
        self.closed.lock()[host] = None;
        *self.current.lock() = host;

        self.compose(cluster, host, "up -d")?;
        cluster.cli(host).run("choose db")?;
        self.ledgers[host].serves(&[host], deadline)
    }

    /// Forbids further writes to the copy of a host.
    pub(crate) fn close(&self, host: usize) -> Result<()> {
        self.closed.lock()[host] = Some(self.ledgers[host].size()?);
        Ok(())
    }

    /// Ends a cut with `heal`. The old host's own application may write until the news has crossed the link.
    pub(crate) fn close_after_cut(
        &self,
        host: usize,
        record: &Record,
        heal: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let ledger = &self.ledgers[host];
        let before = ledger.size()?;
        heal()?;

        let healed = SystemTime::now();
        elapse(time_limit(Ledger::HEALING));
        self.close(host)?;
        let delay = ledger.last_write()?.duration_since(healed).unwrap_or_default();
        record.note(format!("  the old database got its last write {delay:.2?} after the cut"));

        let only_own = || {
            let own = format!("h{} ", host + 1);
            let writes = ledger.since(before)?;
            ensure!(writes.lines().all(|line| line.starts_with(&own)), "the old database has got {writes:?}");
            Ok(())
        };
        record.judge(Kind::StaleWrite, only_own());
        Ok(())
    }

    /// Checks that no old copy has got a write.
    pub(crate) fn check(&self, record: &Record) {
        for (ledger, closed) in self.ledgers.iter().zip(self.closed.lock().iter_mut()) {
            let Some(size) = *closed else { continue };

            // The next check reports only newer writes.
            if record.judge(Kind::StaleWrite, ledger.is_untouched_since(size)).is_none() {
                *closed = ledger.size().ok();
            }
        }
    }

    /// Waits until the current copy gets writes from every host.
    pub(crate) fn serves_all(&self, deadline: Duration) -> Result<()> {
        self.ledgers[self.current()].serves(&Vec::from_iter(0..self.ledgers.len()), deadline)
    }
}
