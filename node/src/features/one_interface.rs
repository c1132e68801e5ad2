//! Networks whose containers have one interface (docs/decisions/one-interface.md).
//! `pontoon_rules::features::one_interface` decides.
//!
//! The feature has its own passes, because Docker makes its gateway ports without the reconcile loop. It keeps no file:
//! the kernel has all that the next daemon needs.
//!
//! - `container`: brings the swaps of one container in order
//! - `pass`: chooses the containers of a pass, and writes the host's objects
//! - `task`: makes passes after events, while the host has such containers
//!
//! The order of the locks: `progress`, the view, `outcome`. A pass can also make a pass of the egress filter.

mod container;
mod pass;
mod task;

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::one_interface::{self, Container, Obstacle, Swap, is_wanted};
use pontoon_store::model::object::Network;
use tokio::sync::Notify;
use tracing::warn;

use self::pass::{Extent, Progress};
use super::egress::Egress;
use crate::config::Config;
use crate::engine::EngineFacts;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::member::feature::{Concern, Feature, Start, on_thread};
use crate::member::tasks::Tasks;
use crate::member::warnings::coded;

/// The feature.
pub(crate) struct OneInterface {
    names: KernelNames,
    engine: Arc<EngineFacts>,
    egress: Arc<Egress>,
    member: Mutex<Weak<Member>>,
    progress: Mutex<Progress>,
    outcome: Mutex<Outcome>,
    /// Wakes the task after a pass of a request.
    wake: Notify,
}

/// The result of the latest pass, for readers that must not wait for a pass.
#[derive(Default)]
struct Outcome {
    swaps: Vec<Swap>,
    /// Containers that lack a swap.
    obstacles: Vec<(Container, Obstacle)>,
}

#[tonic::async_trait]
impl Feature for OneInterface {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        *self.member.lock() = Arc::downgrade(member);
        tasks.spawn(task::run(self, member.clone(), tasks.board.clone()));
    }

    /// Gives a starting container its swaps. Docker's `Join` comes too early for that, and only tests the kernel: Docker
    /// ignores an error of its later call.
    async fn admit(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let has_option = |network: &Network| !network.internal && is_wanted(network);
        if !member.view().networks.get(&start.endpoint.network).is_some_and(has_option) {
            return Ok(());
        }

        if start.joining.is_some() {
            return on_thread(&self, |this| this.progress.lock().kernel(&this.names).map(drop)).await;
        }
        let admitted = self.pass(Extent::Start(start.endpoint.id)).await;
        self.wake.notify_one();
        admitted
    }

    /// After a live restore, Docker finds its gateway interfaces by their addresses.
    async fn before_engine_starts(self: Arc<Self>, member: &Member) {
        if !self.is_needed(member) {
            return;
        }

        if let Err(error) = self.pass(Extent::EngineStarts).await {
            warn!(%error, "docker stats may miss the containers with one interface");
        }
        self.wake.notify_one();
    }

    fn warnings(&self, _member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        let notices = match concern {
            Concern::Cluster => one_interface::old_node_notices(reach.place.state),
            Concern::Host => {
                let obstacles = &self.outcome.lock().obstacles;
                one_interface::host_notices(obstacles.iter().map(|(own, why)| (own, why)), &self.engine.version())
            }
        };
        coded(Code::TwoInterfaces, notices).collect()
    }

    async fn leave(self: Arc<Self>) -> Vec<String> {
        let failure = on_thread(&self, Self::remove).await.err();
        Vec::from_iter(failure.map(|error| format!("could not remove the routes to this host's containers: {error}")))
    }
}

impl OneInterface {
    pub(super) fn new(config: &Config, engine: Arc<EngineFacts>, egress: Arc<Egress>) -> Self {
        Self {
            names: config.names(),
            engine,
            egress,
            member: Mutex::default(),
            progress: Mutex::default(),
            outcome: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Returns the own addresses of the containers that have one of these addresses on a gateway bridge.
    pub(crate) fn own_addresses(&self, outer: &[IpAddr]) -> Vec<IpAddr> {
        self.outcome.lock().swaps.iter().filter(|swap| outer.contains(&swap.outer)).map(|swap| swap.own).collect()
    }

    async fn pass(self: &Arc<Self>, extent: Extent) -> Result<(), DaemonError> {
        let Some(member) = self.member.lock().upgrade() else { return Ok(()) };
        on_thread(self, move |this| this.make_pass(&member, &extent)).await
    }
}

fn unloadable(error: impl std::fmt::Display) -> DaemonError {
    let hint = "use a kernel with BPF programs for tc, or remove the option one-interface from the network";
    DaemonError::new(ErrorKind::Kernel, error.to_string(), hint)
}
