//! Checks of `pontoon doctor`. Each check is a function that turns observations of this host and its cluster into
//! findings. The daemon's `api/doctor.rs` collects the observations, and calls the checks.
//!
//! - `host`, `gateway`, `guests`, `ports`, `firewall`: the kernel's features, forwarding, ports, and the commands for a firewall
//! - `site`, `network`, `address`: pools, routes and addresses, and the limits of the kernel
//! - `engine`, `podman`, `cni`, `discovery`: the engines and their plugins, and the discovery socket with its mounts
//! - `cluster`, `loops`: the quorum, the peers, the clocks, and the daemon's tasks
//! - `vxlan`, `encryption`, `path`, `speed`: the paths to the other hosts
//!
//! [`Overflows`](crate::features::services::Overflows) warns of full connection tracking.

mod address;
mod cluster;
mod cni;
mod discovery;
mod encryption;
mod engine;
mod firewall;
mod gateway;
mod guests;
mod host;
mod host_address;
mod loops;
mod network;
mod path;
mod podman;
mod ports;
mod site;
mod speed;
#[cfg(test)]
mod tests;
mod vxlan;

pub(super) use self::encryption::encrypt;
pub use address::addresses;
pub use cluster::{CLOCK_TOLERATED_MS, ClusterView, Greeting, MAX_SKEW_MS, clock, cluster, copy, peers, quorum};
pub use cni::{CniSurvey, cni};
pub use discovery::{DiscoverySurvey, Inode, SocketMount, discovery, mounts_without_view};
pub use encryption::{clear_packets, encryption, plain_across_nat, switch, tunnel, tunnel_keys, wireguard};
pub use engine::{EngineSurvey, PluginSurvey, docker_gateway, driver, engine};
pub use firewall::{Filters, HostFirewall};
#[doc(hidden)]
pub use gateway::{broken_gateway, needs_docker_gateway, unforwarded_gateway, untranslated_gateway};
pub use guests::refused_guests;
pub use host::{
    Chain, Feature, FeatureTest, HostSurvey, PortHolder, VxlanDevice, abandoned_chain, advise_in_user_namespace,
    crashing_nft, docker_rules, forwarding, kernel, peer_port, vxlan_port,
};
pub use host_address::HostAddress;
pub use loops::{reconcile, tasks};
pub use network::{mtu, routes};
pub use path::{PathSizes, narrow_paths, path_sizes, paths, sizes_up_to};
pub use podman::{PodmanSurvey, netavark, podman};
pub use ports::{LinkFilters, OwnPort, closed_ports, own_ports, port_families, refused_ports, untested_ports};
pub use site::{EngineSettings, NeighbourTable, guard, overflow, pools};
pub use speed::{Offload, UdpChecksums, data_path, fast_card, limiting_queue, offloads, offloads_for};
pub(crate) use vxlan::UNTRACKED;
pub use vxlan::{damaged_tcp, unreached, vxlan, with_losses};

/// A check of `pontoon doctor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// This daemon is in a cluster.
    Cluster,
    /// A majority of the voters answers.
    Quorum,
    /// Docker answers, and containers reach the discovery socket.
    Engine,
    /// Docker finds our drivers and has the cluster's networks.
    Driver,
    /// The kernel has all necessary features.
    Kernel,
    /// This daemon and the kernel's VXLAN devices can use their network ports.
    Ports,
    /// The other nodes answer.
    Peers,
    /// Packets fit through the underlay.
    Mtu,
    /// Containers can connect to the outside.
    Forwarding,
    /// No route overlaps a network.
    Routes,
    /// The clocks agree.
    Clock,
    /// The kernel has the desired objects.
    Reconcile,
    /// No background task has failed for long.
    Tasks,
    /// This node's copy of the state follows the cluster.
    Copy,
    /// Frames of containers reach the other nodes.
    Vxlan,
    /// The networks take the fast path, and the underlay's interface has its offloads.
    Speed,
    /// The kernel has WireGuard, and every tunnel answers.
    Encryption,
    /// The verdict of the status, and the warnings of the other nodes.
    Status,
}

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// No problem.
    Ok,
    /// A function is impaired, or may fail later.
    Warning,
    /// A function fails.
    Failure,
}

/// Result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The check.
    pub check: Check,
    /// Severity.
    pub level: Severity,
    /// Name of the affected object. Empty: this host or its cluster.
    pub subject: String,
    /// Observation on which the finding rests.
    pub evidence: String,
    /// Command or action that solves the problem. Empty if there is no problem.
    pub cure: String,
}

impl Finding {
    /// Creates a finding without a problem.
    pub fn ok(check: Check, evidence: impl Into<String>) -> Self {
        Self { check, level: Severity::Ok, subject: String::new(), evidence: evidence.into(), cure: String::new() }
    }

    /// Creates a warning.
    pub fn warning(check: Check, evidence: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { level: Severity::Warning, cure: cure.into(), ..Self::ok(check, evidence) }
    }

    /// Creates a failure.
    pub fn failure(check: Check, evidence: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { level: Severity::Failure, cure: cure.into(), ..Self::ok(check, evidence) }
    }

    /// Returns evidence and cure as one text.
    pub fn warning_text(self) -> String {
        format!("{}; {}", self.evidence, self.cure)
    }

    /// Sets the name of the affected object.
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }
}

/// Returns a number with its noun: `1 node`, `2 nodes`.
fn count(number: usize, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}
