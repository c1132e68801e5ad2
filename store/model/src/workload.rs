//! Workloads: the facts about a container that selectors and services need. Most containers have none.

use pontoon_proto::v1;

use crate::apply::Changing;
use crate::codec::field::message;
use crate::command::{Action, Outcome};
use crate::id::{EndpointId, NetworkId};
use crate::kind::{Interest, Kind};
use crate::level::{BALANCING, EGRESS_RULES};
use crate::name;
use crate::object::{Endpoint, Labels};
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};

/// Maximum length of [`Workload::ALLOW_OUT_LABEL`], in bytes: enough for about 150 names.
const MAX_ALLOW_OUT: usize = 4096;

/// Facts about the container of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// Network.
    pub network: NetworkId,
    /// Endpoint.
    pub endpoint: EndpointId,
    /// The engine's id of the container. An endpoint can pass to another container, which has other labels.
    pub container_id: Option<String>,
    /// Labels. Of an engine's labels, only `pontoon.*` and the keys that a selector uses.
    pub labels: Labels,
    /// True if the engine has sent the container's stop signal.
    pub stopping: bool,
}

message!(Workload = v1::Workload { network, endpoint, container_id, labels, stopping });

impl Workload {
    /// Label with the egress rules of a container. Its value may be longer than that of other labels.
    pub const ALLOW_OUT_LABEL: &str = "pontoon.allow-out";

    /// Returns the workload of an endpoint's present container.
    pub fn of(endpoint: &Endpoint, labels: Labels, stopping: bool) -> Self {
        let container_id = endpoint.container_id.clone();
        Self { network: endpoint.network, endpoint: endpoint.id, container_id, labels, stopping }
    }

    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && !self.stopping
    }

    /// Checks the labels of a container.
    ///
    /// # Errors
    /// When the labels are too many or too long, or have control characters.
    pub fn check_labels(container: &str, labels: &Labels) -> Result<(), Rejection> {
        let max_value = |key: &str| if key == Self::ALLOW_OUT_LABEL { MAX_ALLOW_OUT } else { name::MAX_LABEL_VALUE };
        name::check_labels_up_to(&format!("container {container}"), labels, max_value)
    }
}

impl Kind for Workload {
    type Key = (NetworkId, EndpointId);

    fn key(&self) -> Self::Key {
        (self.network, self.endpoint)
    }

    fn concerns((network, _): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        interest.networks.contains(&network)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Checks the labels of a container as the oldest member does, because all members must agree on a refusal.
    ///
    /// # Errors
    /// See [`Workload::check_labels`].
    pub fn check_workload_labels(&self, container: &str, labels: &Labels) -> Result<(), Rejection> {
        if self.has_level(EGRESS_RULES) {
            Workload::check_labels(container, labels)
        } else {
            name::check_labels(&format!("container {container}"), labels)
        }
    }

    /// Returns the workload of an endpoint's present container.
    pub fn workload(&self, endpoint: &Endpoint) -> Option<&Workload> {
        let known = self.workloads.get(&(endpoint.network, endpoint.id));
        known.filter(|workload| workload.container_id == endpoint.container_id)
    }
}

/// [`crate::command::Command::ReportWorkload`].
impl Action for Workload {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let endpoint = change.endpoint(self.endpoint)?;
        if endpoint.network != self.network || endpoint.container_id != self.container_id {
            let message = format!("endpoint {} has another container now", endpoint.id);
            return Err(Rejection::new(Reason::EpochMismatch, message, "look at the container again"));
        }
        change.state.check_workload_labels(&endpoint.name, &self.labels)?;

        if self.is_empty() {
            change.drop_workload(self.network, self.endpoint);
        } else {
            change.put(self.clone());
        }
        Ok(Outcome::Done)
    }
}

impl Changing<'_> {
    /// Removes the workload of an endpoint. Records no change if the endpoint has no workload.
    pub(crate) fn drop_workload(&mut self, network: NetworkId, endpoint: EndpointId) {
        if self.state.workloads.contains_key(&(network, endpoint)) {
            self.delete(ObjectKey::Workload(network, endpoint));
        }
    }
}
