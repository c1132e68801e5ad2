//! Support for earlier releases: their hash, their checks of names, and the names of their public items.

use pontoon_proto::v1;
use prost::Message;

use crate::apply::Changing;
use crate::command::ConfigureCluster;
use crate::encryption::Tunnel;
use crate::entry::RequestId;
use crate::level::{AS_WRITTEN, WORDED_FREELY};
use crate::name;
use crate::object::Labels;
use crate::rejection::Rejection;
use crate::state::State;
pub use crate::{
    container::{Health, HealthAndPorts, HealthAndPorts as Service},
    engine_spec::EngineSpec as Written,
    level::HEALTH as SERVICES,
    object::HostRoute as Route,
    port::Protocol,
    state::{ObjectKey as Change, WatchedObject as Observed},
};

/// Earlier name of [`crate::service`].
pub mod virtual_service {
    pub use crate::service::{
        CreateService, DrainBackend, PublishPorts, PublishedPort, RemoveService, UnpublishPorts, VirtualService,
    };
}

impl State {
    /// Returns whether the hash contains texts for people: see [`WORDED_FREELY`].
    pub fn hashes_texts(&self) -> bool {
        !self.has_level(WORDED_FREELY)
    }
}

/// Returns whether the hash of stored objects contains texts. `cluster`: the stored settings of the cluster.
pub fn stored_hash_has_texts(cluster: Option<&[u8]>) -> bool {
    let cluster = cluster.and_then(|bytes| v1::Cluster::decode(bytes).ok());
    cluster.is_none_or(|cluster| cluster.feature_level < WORDED_FREELY)
}

impl Changing<'_> {
    /// Checks the name of a network or a container. The names that engines allow are valid from feature level
    /// [`AS_WRITTEN`] on.
    pub(crate) fn check_name(&self, what: &str, name: &str, max: usize) -> Result<(), Rejection> {
        if self.state.has_level(AS_WRITTEN) { name::check_of_engine(what, name) } else { name::check(what, name, max) }
    }

    /// Checks the labels of a network.
    pub(crate) fn check_labels(&self, what: &str, labels: &Labels) -> Result<(), Rejection> {
        if self.state.has_level(AS_WRITTEN) {
            name::check_labels_of_engine(what, labels)
        } else {
            name::check_labels(what, labels)
        }
    }
}

macro_rules! by_value {
    ($($type:ident),*) => {$(
        impl From<$type> for v1::$type {
            fn from(value: $type) -> Self {
                Self::from(&value)
            }
        }
    )*};
}

by_value!(ConfigureCluster, RequestId, Tunnel);
