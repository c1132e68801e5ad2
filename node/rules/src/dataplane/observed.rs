//! Objects that the kernel has.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use pontoon_model::object::{Family, HostRoute, Sandbox};

use super::object::{Key, Object};

/// Device under which a node reports the subnets of its engine's other networks. The space makes the route advisory,
/// also for earlier versions.
pub const ENGINE_NETWORK: &str = "Docker network";

/// State of a sandbox's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SandboxState {
    /// The sandbox's file refers to the namespace that was attached.
    Present,
    /// The sandbox's file no longer refers to the namespace, but the namespace exists: the daemon's end of the veth
    /// pair is still there. The sandbox is left alone. The text says why the file does not lead to the namespace.
    Hidden(String),
    /// The namespace is gone, with all its interfaces. The text gives the evidence.
    Vanished(String),
    /// The namespace could not be inspected. The sandbox is left alone. The text gives the reason.
    Unreachable(String),
}

/// Objects that the kernel has: all objects in the daemon's own namespace, and marked objects in other namespaces.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// Objects.
    pub objects: BTreeMap<Key, Object>,
    /// State of each requested sandbox.
    pub sandboxes: BTreeMap<Sandbox, SandboxState>,
    /// True if another program has changed a table, and so perhaps elements outside of the extent.
    pub disturbed: bool,
}

impl Observed {
    /// Adds an object.
    pub fn insert(&mut self, object: Object) {
        self.objects.insert(object.key(), object);
    }
}

/// IPv6 forwarding of the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Forwarding6 {
    /// On for every interface (`net.ipv6.conf.all.forwarding`).
    On,
    /// Off, but single interfaces can forward (`force_forwarding`, Linux 6.17).
    PerInterface,
    /// Off, and the kernel can switch forwarding on only for the whole host. The daemon never does so.
    #[default]
    Off,
}

/// Ability of a host to use the fast path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Support {
    /// The daemon's options switch the fast path off.
    #[default]
    Off,
    /// The kernel has refused the programs, for this reason.
    Refused(String),
    /// The programs are loaded.
    Loaded,
}

/// Facts about the host that the daemon does not control.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// Routes of all tables, except default routes and routes of the gateway bridge, and the name servers: see
    /// [`HostRoute::is_advisory`].
    pub routes: Vec<HostRoute>,
    /// Addresses of the host's interfaces, except the gateway bridge.
    pub addresses: Vec<IpNet>,
    /// MTU of the interface with the VTEP's address. 0: no interface has the address.
    pub underlay_mtu: u32,
    /// Smallest MTU of the default routes. `None`: the host has no default route.
    pub uplink_mtu: Option<u32>,
    /// Subnets of the gateway bridge.
    pub gateway_subnets: Vec<IpNet>,
    /// True if a foreign interface has the name of the gateway bridge.
    pub gateway_taken: bool,
    /// True if the host forwards IPv4 (`net.ipv4.ip_forward`).
    pub forwarding4: bool,
    /// IPv6 forwarding.
    pub forwarding6: Forwarding6,
    /// Interfaces that have a route, and on which forwarding is off or was switched on by the daemon.
    pub openable: BTreeSet<(Family, String)>,
    /// Interfaces on which the daemon switched forwarding on, as recorded in the firewall table.
    pub opened: BTreeSet<(Family, String)>,
    /// Bridges of the host that connect containers or virtual machines, except the gateway bridge.
    pub inside: BTreeSet<String>,
    /// Reason why this host cannot have the guard table. `None`: the table can be created.
    pub unguarded: Option<String>,
    /// Reason why the guard table cannot check neighbour advertisements.
    pub guard_gap: Option<String>,
    /// Reason why the guard table cannot have the rules of policies and of multicast.
    pub unpoliced: Option<String>,
    /// Number of frames that the guard table and the fast path have dropped, by kind.
    pub forged: BTreeMap<String, u64>,
    /// True if Docker's chain `DOCKER-USER` exists, for IPv4 or for IPv6.
    pub docker_user: bool,
    /// True if the daemon works with Docker, and the host's service table is missing or still waits for Docker.
    pub awaits_engine: bool,
    /// Ability to use the fast path.
    pub fast_path: Support,
    /// Number of frames that the fast path has forwarded.
    pub fast_frames: u64,
}

impl HostFacts {
    /// Returns whether the daemon must enable forwarding on single interfaces.
    pub fn forwards_per_interface(&self, family: Family) -> bool {
        match family {
            Family::V4 => !self.forwarding4,
            Family::V6 => self.forwarding6 == Forwarding6::PerInterface,
        }
    }
}
