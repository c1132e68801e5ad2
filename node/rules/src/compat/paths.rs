//! The modules at their paths of earlier releases.

pub use crate::cluster::{hosts, rejoin};
pub use crate::containers::{compose, labels, table};
pub use crate::dataplane::{
    desired, egress, fast_path, firewall, guard, nft, object, observed, path_mtu, probe, wireguard,
};
pub use crate::diagnosis::{connections, doctor, events, paths, ping, trace, verdict, why};
pub use crate::features::{admission as refusals, dns, dns as names, movable, multicast, policy, services, switching};
#[cfg(any(test, feature = "memory-kernel"))]
pub use crate::reconcile::memory;
pub use crate::reconcile::{announcement, diff, drift, inputs, scope};
