//! The modules at their paths of earlier releases, each with the items that it had. New code uses the present paths.

#![allow(missing_docs, reason = "the items have their documentation at their present paths")]

pub use self::dns as names;
pub use crate::cluster::hosts;
pub use crate::dataplane::{egress, firewall, nft, observed, path_mtu, probe};
pub use crate::diagnosis::{events, paths, verdict};
pub use crate::features::switching;
#[cfg(any(test, feature = "memory-kernel"))]
pub use crate::reconcile::memory;
pub use crate::reconcile::{diff, drift, inputs, scope};

pub mod desired {
    pub use crate::dataplane::desired::*;
    pub use crate::dataplane::naming::{KernelNames as Names, *};
    pub use crate::reconcile::inputs::desired;
}

pub mod dns {
    pub use crate::containers::facts::Fence;
    pub use crate::containers::seen::{Inspected, NetworkKind, Observation};
    pub use crate::features::dns::*;
}

pub mod doctor {
    pub use crate::diagnosis::doctor::{
        ClusterView as ClusterPlace, EngineSurvey as EngineLook, HostSurvey as HostLook, PluginSurvey as PluginLook,
        Severity as Level, *,
    };
}

pub mod fast_path {
    pub use crate::dataplane::fast_path::*;
    pub use crate::dataplane::object::{Accelerator, Shortcut};
    pub use crate::dataplane::observed::Support;
}

pub mod guard {
    pub use crate::compat::guard;
    pub use crate::containers::labels::keys::ALLOW_ROUTERS;
    pub use crate::dataplane::guard::*;
    pub use crate::dataplane::object::{Guard, GuardSet as Set};
}

pub mod movable {
    pub use crate::containers::labels::keys::MOVABLE_LABEL;
    pub use crate::features::movable::*;
}

pub mod multicast {
    pub use crate::dataplane::object::Flood;
    pub use crate::features::multicast::*;
}

pub mod object {
    pub use crate::dataplane::object::{VethPeer as Peer, VxlanSettings as Tunnel, *};
}

pub mod ping {
    pub use crate::diagnosis::ping::{TunnelPath as TunnelWay, *};
}

pub mod policy {
    pub use crate::containers::labels::keys::ALLOW_LABEL;
    pub use crate::features::policy::*;
}

pub mod refusals {
    pub use crate::cluster::local::{MAX_PORTS, has_port};
    pub use crate::containers::ineffective::idle_labels;
    pub use crate::features::preflight::*;
}

pub mod services {
    pub use crate::compat::without_network;
    pub use crate::containers::candidates::{Backend, Candidates};
    pub use crate::containers::declarations::{Declarations, Warning};
    pub use crate::containers::facts::{
        BackendFacts, ContainerFacts as ServiceFacts, RunningContainer, running_containers,
    };
    pub use crate::containers::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
    pub use crate::containers::labels::meaning::check_labels;
    pub use crate::containers::labels::values::ContainerLabels;
    pub use crate::containers::workloads::reports;
    pub use crate::dataplane::object::ReturnPath;
    pub use crate::features::services::*;
}

pub mod why {
    pub use crate::diagnosis::why::{
        ClusterFacts as Knowledge, ContainerPair as Way, EndAnswer as Gathered, MAX_PAIRS as MAX_WAYS,
        NoAnswer as Silence, find_pairs as ways, *,
    };
}

pub mod wireguard {
    pub use crate::dataplane::object::{TunnelRoute, WireGuard, WireGuardPeer, device_name, slot_named};
    pub use crate::dataplane::wireguard::{TunnelTest as TunnelLook, *};
}
