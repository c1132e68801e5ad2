//! A row of the table of networks. The names of the fields and of the variants are on disk.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_model::id::NetworkId;
use pontoon_model::object::Network;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{NetworkRequest, Protection};
use crate::engine::Removal;

/// Every period that a row depends on.
#[derive(Debug, Clone, Copy)]
enum RowTimer {
    /// From the engine's request for a pool until the engine has given the network up.
    Pooled,
    /// From the end of a network until its last call to the driver, and the last list that has the network.
    Ended,
    /// From a user's creation of a network until the deployment has created its first container.
    Deploying,
}

impl RowTimer {
    fn is_over(self, since: u64, now: Timestamp) -> bool {
        let period = match self {
            Self::Pooled => Duration::from_secs(60),
            Self::Ended | Self::Deploying => Duration::from_secs(20),
        };
        age(since, now) >= period
    }
}

/// Returns the time since a moment. A clock that was set back at most doubles a period.
pub(super) fn age(since: u64, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.abs_diff(since))
}

/// A network of the engine, or a pool for one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRow {
    /// Subnets that the engine has for the network. They can differ from those of the cluster's network.
    pub(super) pools: Vec<IpNet>,
    /// Pools that the engine has released. It can do so before it announces the removal of the network.
    pub(super) released: Vec<IpNet>,
    pub(super) phase: RowPhase,
    /// Time of the first list without the network.
    pub(super) unlisted_since: Option<u64>,
    /// True once the network has been the copy of a network of Compose. Another host's `down` can remove that network
    /// just before this host's `up`.
    #[serde(default)]
    pub(super) may_return: bool,
    /// Protection of the network whose copy this was last. The engine knows only the settings of the creation.
    #[serde(default)]
    pub(super) protection: Protection,
    /// Time of a user's creation, until the network has a container.
    #[serde(default)]
    pub(super) unused_since: Option<u64>,
    /// True if the network's project has asked for a start with a Compose that compares no networks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_older_compose: bool,
}

/// The progress of a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RowPhase {
    /// The engine has a pool, and is about to create a network.
    Pooled { source: PoolSource, since: u64 },
    /// The engine has created the network, and the cluster has not accepted it.
    New(Box<NewNetwork>),
    /// The view alone tells which network of the cluster this is, if any.
    Settled,
    /// The engine has announced the removal. `is_answered`: the driver has handled the removal.
    Removed { since: u64, is_answered: bool, vacancy: Option<Vacancy> },
}

/// The origin of a pool's subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolSource {
    /// The engine has named the subnet.
    Given,
    /// The cluster has chosen the subnet.
    Chosen,
    /// The host has chosen the subnet, because the cluster had no majority.
    #[serde(alias = "Handle")]
    Local,
}

/// A network of the engine that the cluster has not accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNetwork {
    /// `None`: the request is unknown, or has invalid options.
    pub(super) request: Option<NetworkRequest>,
    /// Network of the cluster that has a requested subnet or the requested VNI. The new network must have its name.
    pub(super) original: Option<u64>,
    /// Network of the cluster whose copy the new network is to become.
    pub(super) namesake: Option<u64>,
    /// True if the log has not answered during the creation. The host then decides by the name.
    #[serde(alias = "has_handles")]
    pub(super) is_local: bool,
    pub(super) refusal: Option<NetworkRefusal>,
}

impl NewNetwork {
    /// Returns a new network with a user's settings.
    pub fn requested(request: NetworkRequest, is_local: bool) -> Self {
        Self { request: Some(request), is_local, ..Self::default() }
    }

    /// Records the network of the cluster that has a requested subnet or the requested VNI.
    #[must_use]
    pub fn with_original(self, original: Option<NetworkId>) -> Self {
        Self { original: original.map(|network| network.0), ..self }
    }

    /// Makes the network a copy of its original, if the names turn out to be equal.
    #[must_use]
    pub fn as_copy(self) -> Self {
        Self { namesake: self.original, ..self }
    }

    /// Returns the user's settings.
    pub fn request(&self) -> Option<&NetworkRequest> {
        self.request.as_ref()
    }

    /// Returns the network of the cluster whose name the new network must have.
    pub fn original(&self) -> Option<NetworkId> {
        self.original.map(NetworkId)
    }

    /// Returns whether the log has not answered during the creation.
    pub fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns the network whose copy this network with the name `name` is to become.
    pub fn meant_for(&self, view: &State, name: &str) -> Option<NetworkId> {
        let in_log = view.networks.values().find(|network| network.name == name && !network.draft);
        let by_name = in_log.filter(|_| self.is_local).map(|network| network.id);
        by_name.or(self.namesake.map(NetworkId))
    }

    /// Returns the refusal, as long as the cluster has the network that has caused it.
    pub(super) fn refusal(&self, view: &State) -> Option<&NetworkRefusal> {
        self.refusal.as_ref().filter(|refusal| view.networks.contains_key(&refusal.existing()))
    }
}

/// The conflict of a new network with a network of the cluster. Containers start only if the new network is a draft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRefusal {
    existing: u64,
    /// The network and the reason.
    pub message: String,
    /// The cure.
    pub hint: String,
}

impl NetworkRefusal {
    /// Returns the refusal of the engine's network `name` because of the network `existing`.
    pub fn new(name: &str, existing: NetworkId, reason: &str, hint: String) -> Self {
        Self {
            existing: existing.0,
            message: format!("Docker's new network {name} starts no container: {reason}"),
            hint,
        }
    }

    /// Returns the refusal of a draft that cannot become the copy of `existing`. Its containers keep running.
    pub fn of_draft(name: &str, existing: NetworkId, reason: &str, hint: String) -> Self {
        let message = format!("the containers on network {name} reach no other host: {reason}");
        Self { existing: existing.0, message, hint }
    }

    /// Returns the refusal of a network that has the subnet or the VNI of `original`.
    pub(super) fn misnamed(name: &str, original: &Network) -> Self {
        let other = &original.name;
        let hint = format!("run docker compose down here; then use other values, or first remove {other} on all hosts");
        Self::new(name, original.id, &format!("network {other} has its subnet or its VNI"), hint)
    }

    pub(super) fn existing(&self) -> NetworkId {
        NetworkId(self.existing)
    }
}

impl From<&NetworkRefusal> for Rejection {
    fn from(refusal: &NetworkRefusal) -> Self {
        Self::new(Reason::NetworkInUse, &refusal.message, &refusal.hint)
    }
}

/// The absence of a network whose copy a user has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vacancy {
    network: u64,
    is_pruned: bool,
    pub(super) since: u64,
    /// True if no creation follows the removal, so that the copy may return at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_final: bool,
}

impl Vacancy {
    pub(super) fn new(network: NetworkId, removal: Removal, now: Timestamp) -> Self {
        Self { network: network.0, is_pruned: removal == Removal::Pruned, since: now.0, is_final: false }
    }

    pub(super) fn network(&self) -> NetworkId {
        NetworkId(self.network)
    }

    pub(super) fn removal(&self) -> Removal {
        if self.is_pruned { Removal::Pruned } else { Removal::Named }
    }
}

impl NetworkRow {
    pub(super) fn new(pools: &[IpNet], phase: RowPhase) -> Arc<Self> {
        Arc::new(Self {
            pools: pools.to_vec(),
            released: Vec::new(),
            phase,
            unlisted_since: None,
            may_return: false,
            protection: Protection::default(),
            unused_since: None,
            has_older_compose: false,
        })
    }

    /// Returns whether the engine has created the network, and has announced no removal.
    pub(super) fn is_live(&self) -> bool {
        matches!(self.phase, RowPhase::New(_) | RowPhase::Settled)
    }

    pub(super) fn new_network(&self) -> Option<&NewNetwork> {
        if let RowPhase::New(new) = &self.phase { Some(new) } else { None }
    }

    /// Returns whether a deployment has created the network, and is about to create a container there.
    pub(super) fn expects_container(&self, now: Timestamp) -> bool {
        self.is_live() && self.unused_since.is_some_and(|since| !RowTimer::Deploying.is_over(since, now))
    }

    pub(super) fn vacancy(&self) -> Option<&Vacancy> {
        if let RowPhase::Removed { vacancy, .. } = &self.phase { vacancy.as_ref() } else { None }
    }

    /// Returns whether the engine's next release of a pool can belong to this network.
    pub(super) fn has_to_release(&self, pool: IpNet) -> bool {
        let is_network = !matches!(self.phase, RowPhase::Pooled { .. });
        is_network && self.pools.contains(&pool) && !self.released.contains(&pool)
    }

    /// Returns whether no decision needs the row any more.
    pub(super) fn is_over(&self, now: Timestamp) -> bool {
        match self.phase {
            RowPhase::Pooled { since, .. } => RowTimer::Pooled.is_over(since, now),
            RowPhase::New(_) | RowPhase::Settled => {
                self.unlisted_since.is_some_and(|since| RowTimer::Ended.is_over(since, now))
            }
            RowPhase::Removed { since, vacancy, .. } => vacancy.is_none() && RowTimer::Ended.is_over(since, now),
        }
    }
}
