//! The interface through which the core calls the features (docs/decisions/features.md).

use std::any::{Any, type_name};
use std::fmt;
use std::sync::Arc;

use pontoon_proto::v1::CallRequest;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::Warning;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::Endpoint;
use pontoon_store::rt::spawn_blocking;

use super::Member;
use super::tasks::Tasks;
use crate::error::DaemonError;
use crate::kernel::HostKernel;

/// A feature of the daemon. It lives as long as the daemon, and so serves one member after the other.
#[tonic::async_trait]
pub(crate) trait Feature: Any + Send + Sync {
    /// Starts the tasks for a new member, before the member's first pass. The feature still has its state from the previous
    /// member, and resets what must begin anew.
    fn start(self: Arc<Self>, _member: &Arc<Member>, _tasks: &mut Tasks) {}

    /// Returns the kernel that the reconcile loop gets in place of this one.
    fn wrap_kernel(self: Arc<Self>, kernel: Box<dyn HostKernel>) -> Box<dyn HostKernel> {
        kernel
    }

    /// Takes control of the new interfaces of a container. An error fails the start. Docker calls twice for a start.
    async fn admit(self: Arc<Self>, _member: &Member, _start: &Start<'_>) -> Result<(), DaemonError> {
        Ok(())
    }

    /// The gate: holds a start on one network until the container may send. An error fails the start. With `pontoon attach`
    /// and `network connect`, the container's process already runs.
    async fn before_first_packet(self: Arc<Self>, _member: &Member, _start: &Start<'_>) -> Result<(), DaemonError> {
        Ok(())
    }

    /// Follows the end of endpoints, whose interfaces are gone. The engine may reuse their addresses afterwards.
    async fn after_stop(self: Arc<Self>, _member: &Member, _endpoints: &[EndpointId]) {}

    /// Holds a new process of Docker before it restores the containers that have outlasted the previous process.
    async fn before_engine_starts(self: Arc<Self>, _member: &Member) {}

    /// Derives the present warnings. `reach.place.state` is the view, which is locked during the call.
    fn warnings(&self, _member: &Member, _reach: &Reach<'_>, _concern: Concern) -> Vec<Warning> {
        Vec::new()
    }

    /// Returns the encoded response to the call of a node; `None` for the method of another feature.
    async fn answer(self: Arc<Self>, _member: &Member, _call: &CallRequest) -> Result<Option<Vec<u8>>, DaemonError> {
        Ok(None)
    }

    /// Removes the feature from a host that has left its cluster. Returns a text for each object that stays.
    async fn leave(self: Arc<Self>) -> Vec<String> {
        Vec::new()
    }
}

/// A container that starts on one network.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start<'a> {
    /// Lacks the names if Docker has not told them in time, or if the node has no table. The view has the labels.
    pub(crate) endpoint: &'a Endpoint,
    /// Set during Docker's `Join`. Each other engine has its namespace in the endpoint.
    pub(crate) joining: Option<Joining<'a>>,
}

impl<'a> Start<'a> {
    pub(crate) fn of(endpoint: &'a Endpoint) -> Self {
        Self { endpoint, joining: None }
    }
}

/// The namespace into which an engine is about to move an interface itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Joining<'a> {
    /// Path of the namespace. The file may not exist yet.
    pub(crate) netns: &'a str,
    /// Id of the engine's process.
    pub(crate) engine_process: Option<i32>,
}

/// The subject of a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Concern {
    /// The cluster. Each node finds such a warning itself.
    Cluster,
    /// This host. The node posts such a warning, so that the status of each node shows it.
    Host,
}

/// The features of a daemon, in the order in which the core calls them.
#[derive(Clone)]
pub(crate) struct Features(pub(crate) Arc<[Arc<dyn Feature>]>);

impl Features {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<dyn Feature>> {
        self.0.iter().cloned()
    }

    /// Returns the feature of a type.
    ///
    /// # Panics
    /// If the list lacks the feature.
    pub(crate) fn get<F: Feature>(&self) -> Arc<F> {
        let found = self.0.iter().find(|feature| (feature.as_ref() as &dyn Any).is::<F>());
        let typed = found.and_then(|feature| (feature.clone() as Arc<dyn Any + Send + Sync>).downcast().ok());

        typed.unwrap_or_else(|| panic!("the list in features.rs lacks {}", type_name::<F>()))
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Features").finish_non_exhaustive()
    }
}

/// Does blocking work of a feature on a thread.
pub(crate) async fn on_thread<F: Send + Sync + 'static, T: Send + 'static>(
    feature: &Arc<F>,
    work: impl FnOnce(&F) -> Result<T, DaemonError> + Send + 'static,
) -> Result<T, DaemonError> {
    let feature = feature.clone();
    spawn_blocking(move || work(&feature)).await.map_err(|error| DaemonError::bug(error.to_string()))?
}
