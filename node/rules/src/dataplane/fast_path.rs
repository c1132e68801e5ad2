//! Objects of the fast path, which forwards frames between the ports of a bridge without the bridge. The objects only
//! repeat the forwarding entries and the endpoints, so the bridge can take over at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use pontoon_model::id::{Mac, NodeId, Vni};
use pontoon_model::object::Network;
use pontoon_model::state::State;

use crate::cluster::local::local_networks;
use crate::dataplane::observed::HostFacts;
pub use crate::dataplane::observed::Support;

/// Maximum number of shortcuts on a node: the size of the map in `node/bpf/forward.c`.
pub const MAX_SHORTCUTS: usize = 32_768;

/// The program of the fast path on one port of an overlay bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accelerator {
    /// Network.
    pub vni: Vni,
    /// Name of the port.
    pub port: String,
    /// MAC of the container behind the port. `None`: the port is the VXLAN device.
    pub mac: Option<Mac>,
    /// Addresses of the container, at most one per family. Frames from other addresses take the bridge.
    pub addresses: BTreeSet<IpAddr>,
    /// True if the network has a policy. Only the flows that the guard has just passed then take the fast path.
    pub policed: bool,
    /// Netmask of the IPv4 subnet, if the port belongs to a host link. Its frames may have any source outside the subnets.
    pub link_mask: Option<Ipv4Addr>,
    /// True if the port has the tc filter, and the bridge has a static entry for `mac`. The bridge sees too few frames
    /// to learn the MAC, and would flood without the entry.
    pub attached: bool,
}

/// Outgoing port for the frames to one MAC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortcut {
    /// Network.
    pub vni: Vni,
    /// MAC of the receiver.
    pub mac: Mac,
    /// Name of the port.
    pub port: String,
    /// True if the port leads to a container, false for the VXLAN device.
    pub local: bool,
}

/// Reason why the frames of a network take the bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// The cluster's setting is off.
    OffInCluster,
    /// The daemon's option is off.
    OffOnHost,
    /// The host lacks a feature, or a step has failed.
    Refused(&'a str),
}

/// Returns the reason why no network of this node takes the fast path.
fn obstacle<'a>(state: &State, facts: &'a HostFacts) -> Option<Obstacle<'a>> {
    match &facts.fast_path {
        _ if state.cluster.as_ref().is_some_and(|cluster| !cluster.fast_path) => Some(Obstacle::OffInCluster),
        Support::Off => Some(Obstacle::OffOnHost),
        Support::Refused(reason) => Some(Obstacle::Refused(reason)),
        Support::Loaded => None,
    }
}

/// Returns the networks with a container on node `me`, each with its obstacle. A network without an obstacle takes the
/// fast path. `failed` has the errors of the fast path's steps.
pub fn data_paths<'a>(
    state: &'a State,
    me: NodeId,
    facts: &'a HostFacts,
    failed: &'a BTreeMap<Vni, String>,
) -> impl Iterator<Item = (&'a Network, Option<Obstacle<'a>>)> {
    local_networks(state, me).map(|network| {
        let failure = failed.get(&network.vni).map(|error| Obstacle::Refused(error));
        (network, obstacle(state, facts).or(failure))
    })
}

pub(crate) fn is_possible(state: &State, facts: &HostFacts) -> bool {
    obstacle(state, facts).is_none()
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OffInCluster => "the cluster has the setting fast-path=off",
            Self::OffOnHost => "pontoond runs with --fast-path off",
            Self::Refused(reason) => reason,
        })
    }
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fast path from {} (VNI {}", self.port, self.vni)?;
        self.mac.iter().try_for_each(|mac| write!(f, ", {mac}"))?;
        self.addresses.iter().try_for_each(|address| write!(f, ", {address}"))?;
        f.write_str(if self.policed { ", policed" } else { "" })?;
        f.write_str(if self.attached { ")" } else { ", detached)" })
    }
}

impl fmt::Display for Shortcut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fast path to {} of VNI {} ({})", self.mac, self.vni, self.port)
    }
}
