//! Names for the containers of podman, CNI and `pontoon attach`. The daemon catches their queries to port 53
//! (docs/decisions/names.md).
//!
//! - `listeners`: answers or forwards the queries of one container
//! - `fallback`: the host's name server, for a container without a real one

mod fallback;
mod listeners;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, mem};

use futures::future::join_all;
use parking_lot::Mutex;
use pontoon_rules::features::dns::{CaughtClient, caught_clients, gets_names};
use pontoon_store::Cadence;
use pontoon_store::model::id::EndpointId;
use pontoon_store::rt::sleep_until;
use pontoon_store::tasks::Task;
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use self::listeners::OpenCatch;
use super::lookup::Lookups;
use super::{CHECK_INTERVAL, RETRY_DELAY, Resolver, START_TIMEOUT, after_changes, redirect_error};
use crate::kernel::KernelError;
use crate::member::Member;

/// Time for which queries wait for the next member of this process, as after a change of the node's role.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The part of the task's state that outlasts a member.
#[derive(Debug, Default)]
pub(super) struct Catches {
    /// Callers that wait for the next round.
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    /// Wakes the task for these callers.
    requested: Notify,
    /// Catches of the previous member, by the key of their namespace.
    handed_over: Mutex<BTreeMap<String, Weak<OpenCatch>>>,
}

impl Catches {
    /// Waits for a round that has seen the present view. Returns false after [`START_TIMEOUT`].
    pub(super) async fn wait_round(&self) -> bool {
        let round = async {
            loop {
                let (sender, done) = oneshot::channel();
                self.waiting.lock().push(sender);
                self.requested.notify_one();

                // A member that stops drops the senders of its last round.
                if done.await.is_ok() {
                    return;
                }
            }
        };
        timeout(START_TIMEOUT, round).await.is_ok()
    }
}

/// Returns whether this host has a container for [`run`].
pub(crate) fn is_wanted(member: &Member) -> bool {
    !wanted(member).is_empty()
}

fn wanted(member: &Member) -> BTreeMap<String, CaughtClient> {
    let (view, ended) = member.view_with_ended();
    caught_clients(&view, member.node(), &ended)
}

/// Waits for the names of a container of `pontoon attach`, if its label asks for names.
pub(crate) async fn serve_attached(member: &Member, names: &Resolver, endpoint: EndpointId) {
    let has_asked = {
        let view = member.view();
        view.endpoints.get(&endpoint).is_some_and(|endpoint| gets_names(&view, endpoint))
    };

    if has_asked {
        member.containers.note_runtime();
        // The container is attached. After a timeout, its names only come later.
        names.catches.wait_round().await;
    }
}

/// Answers the caught queries, until the member is stopped. The answers need [`super::run`].
pub(crate) async fn run(member: Arc<Member>, names: Arc<Resolver>, task: Task) {
    let mut caught = CaughtContainers {
        member: member.clone(),
        names: names.clone(),
        served: BTreeMap::new(),
        failures: BTreeMap::new(),
    };
    member.unless_stopped(caught.keep_up(task)).await;

    let kept: Vec<_> = caught.served.into_iter().map(|(key, container)| (key, container.open)).collect();
    *names.catches.handed_over.lock() = kept.iter().map(|(key, open)| (key.clone(), Arc::downgrade(open))).collect();
    tokio::spawn(async move {
        sleep(HANDOVER_TIMEOUT).await;
        drop(kept);
    });
}

/// Error for a container whose queries the daemon cannot catch.
#[derive(Debug, thiserror::Error)]
#[error(
    "container {name} does not get the names of other containers: {cause}; load the kernel modules nft_ct, nft_nat, \
     nft_chain_nat and nf_conntrack_netlink, and end any other owner of the container's nftables table pontoon_names"
)]
struct Uncaught {
    name: String,
    cause: KernelError,
}

/// DNS service of one container. Dropping the value ends the catch.
struct CaughtContainer {
    client: CaughtClient,
    open: Arc<OpenCatch>,
    lookups: Arc<Lookups>,
    _listeners: JoinSet<()>,
}

/// The containers of a member, by the key of their namespace.
struct CaughtContainers {
    member: Arc<Member>,
    names: Arc<Resolver>,
    served: BTreeMap<String, CaughtContainer>,
    /// Containers that wait for another attempt at the next check.
    failures: BTreeMap<String, Uncaught>,
}

impl CaughtContainers {
    /// Follows the view.
    async fn keep_up(&mut self, task: Task) {
        let names = self.names.clone();
        let mut changes = self.member.changes();
        let mut check_due = Cadence::default().after(CHECK_INTERVAL);
        let mut is_check = false;

        loop {
            let waiting = mem::take(&mut *names.catches.waiting.lock());
            changes.borrow_and_update();

            // A running task shows no failure.
            if self.failures.is_empty() {
                task.begin();
            }
            self.follow(is_check).await;
            task.end(self.failures.values().next().map_or(Ok(()), Err));
            for caller in waiting {
                // The caller may have given up.
                let _ = caller.send(());
            }

            is_check = tokio::select! {
                () = after_changes(changes.clone()) => false,
                () = names.catches.requested.notified() => false,
                () = sleep_until(check_due), if !self.served.is_empty() || !self.failures.is_empty() => true,
            };
            if is_check {
                self.release_vanished().await;
                check_due = Cadence::default().after(CHECK_INTERVAL);
            }
        }
    }

    /// Ends the catches of containers that have died without a call of the plugin. A socket keeps its namespace alive.
    async fn release_vanished(&mut self) {
        let mut all: Vec<_> = self.served.values().map(|own| (own.client.sandbox.clone(), own.open.clone())).collect();
        let vanished = spawn_blocking(move || {
            all.retain(|(sandbox, open)| !open.catch().is_in(sandbox));
            all
        });

        for (sandbox, _) in vanished.await.unwrap_or_default() {
            self.served.remove(&sandbox.key);
        }
    }

    /// Begins, changes and ends the catches. `retries`: also the catches that have failed.
    async fn follow(&mut self, retries: bool) {
        let mut wanted = wanted(&self.member);
        self.served.retain(|key, _| wanted.contains_key(key));
        self.failures.retain(|key, _| wanted.contains_key(key));

        wanted.retain(|key, client| self.served.get(key).is_none_or(|own| own.client != *client));
        wanted.retain(|key, _| retries || !self.failures.contains_key(key));
        let attempts: Vec<_> = wanted.iter().map(|(key, client)| prepare(client.clone(), self.existing(key))).collect();
        let attempts = join_all(attempts).await;

        for ((key, client), attempt) in wanted.into_iter().zip(attempts) {
            let has_failed_before = self.failures.remove(&key).is_some();
            match attempt {
                Ok(Some(open)) => self.serve(client, open),
                Ok(None) => {}
                Err(cause) => {
                    if !has_failed_before {
                        warn!(container = client.name, error = %cause, "cannot answer the names of containers");
                    }
                    self.failures.insert(key, Uncaught { name: client.name, cause });
                }
            }
        }
    }

    /// Returns the catch that this process has in a namespace.
    fn existing(&self, key: &str) -> Option<Arc<OpenCatch>> {
        let own = self.served.get(key).map(|container| container.open.clone());
        own.or_else(|| self.names.catches.handed_over.lock().remove(key)?.upgrade())
    }

    fn serve(&mut self, client: CaughtClient, open: Arc<OpenCatch>) {
        let key = client.sandbox.key.clone();
        if let Some(container) = self.served.get_mut(&key) {
            container.lookups.set_endpoints(&client.endpoints);
            container.client = client;
            return;
        }

        info!(netns = client.sandbox.netns, "answering DNS queries");
        let lookups = Arc::new(Lookups::new(self.member.clone(), self.names.clone(), client.endpoints.clone()));
        let listeners = listeners::spawn(&open, &lookups);
        self.served.insert(key, CaughtContainer { client, open, lookups, _listeners: listeners });
    }
}

/// Begins or adapts the catch of a container. Returns `None` if the namespace is gone.
async fn prepare(
    client: CaughtClient,
    existing: Option<Arc<OpenCatch>>,
) -> Result<Option<Arc<OpenCatch>>, KernelError> {
    if let Ok(prepared) = try_prepare(client.clone(), existing.clone()).await {
        return Ok(prepared);
    }

    // After `podman network reload`, the previous catch can own the table for another moment.
    sleep(RETRY_DELAY).await;
    try_prepare(client, existing).await
}

async fn try_prepare(
    client: CaughtClient,
    existing: Option<Arc<OpenCatch>>,
) -> Result<Option<Arc<OpenCatch>>, KernelError> {
    let netns = client.sandbox.netns.clone();
    let prepared = spawn_blocking(move || {
        let open = if existing.is_some() { existing } else { OpenCatch::begin(&client.sandbox)?.map(Arc::new) };
        if let Some(open) = &open {
            open.catch().set_fallback(client.is_internal)?;
        }
        Ok(open)
    });

    prepared.await.unwrap_or_else(|error| Err(redirect_error(&netns, io::Error::other(error))))
}
