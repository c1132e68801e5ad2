//! Access to this host's kernel: namespaces, links, addresses, neighbours, forwarding entries and the firewall. No
//! other module uses netlink or nftables. This module makes no decisions. The module reports the kernel's state and
//! carries out steps.
//!
//! All functions block. The reconcile loop calls them on a thread that may block.

mod address;
mod arp_watch;
mod backstop;
mod bpf;
mod bridge_ports;
pub(crate) mod callers;
mod client;
pub(crate) mod connection;
pub(crate) mod container_files;
mod container_sockets;
mod direct;
mod dns_redirect;
mod drop_counters;
mod echo;
mod error;
mod examine;
mod facts;
mod fast_path;
pub(crate) mod gateway_ports;
mod hooks;
pub(crate) mod host_access;
mod interlock;
mod link;
mod link_route;
mod linux;
#[cfg(any(test, feature = "memory-kernel"))]
pub mod memory;
mod neighbour;
mod neighbour_limits;
mod netns;
mod nft;
mod observe;
mod offloads;
pub(crate) mod one_interface;
mod outer_port;
mod placed;
mod ports;
mod privileges;
mod probe;
pub(crate) mod processes;
pub(crate) mod queues;
pub(crate) mod relay;
mod resets;
pub(crate) mod resident;
mod return_path;
pub(crate) mod route_watch;
mod sock_diag;
mod socket;
mod swap;
mod sysctl;
pub(crate) mod transfer;
mod uapi;
pub(crate) mod user;
pub mod watch;
pub(crate) mod ways;
mod wireguard;

use std::net::IpAddr;

pub(crate) use client::{ClientNamespace, client_namespace, client_namespace_inode, is_host_process, namespace_inode};
pub(crate) use container_sockets::{MAX_SOCKETS, ipv6_only, listeners, sockets_in, unaccepted};
pub(crate) use direct::{DirectKernel, DirectLinux};
pub(crate) use dns_redirect::Seal;
pub(crate) use dns_redirect::catch::{Catch, CatchSockets, newest_process};
pub use dns_redirect::{Program, Redirection, ResolverAccess, answer_from_docker};
pub(crate) use echo::answer_times;
pub use echo::{answered, round_trips};
pub(crate) use error::VXLAN_PORT_TAKEN;
pub use error::{KernelError, Refusal};
pub(crate) use examine::{closed_ports, refused_guests, service_trial};
pub use examine::{look, trials};
pub use facts::facts_now;
pub(crate) use fast_path::card::CardSetting;
pub use linux::Linux;
pub(crate) use neighbour::macs_on_host;
pub(crate) use neighbour_limits::NeighbourLimits;
pub(crate) use netns::{boot_id, engine_process, set_engine_process};
pub use netns::{in_overlay, in_sandbox, sandbox};
pub(crate) use nft::dns_catch::{CatchListener, Detour, DnsProcess};
pub use nft::{ClearPackets, clear_packets};
pub(crate) use nft::{
    GuardReader, NatWatch, closed_inputs, filters, nft_crash, refuses_header_writes, table_use, trace, unanswered_flows,
};
#[doc(hidden)]
pub use nft::{OutboundAlarm, OutboundFilter};
pub(crate) use placed::{addresses_in, interfaces_in, static_mac};
pub use placed::{enable_mtu_probing, placed};
pub use privileges::check_privileges;
pub(crate) use privileges::is_in_user_namespace;
pub(crate) use probe::in_tcp::losing as losing_tcp;
pub(crate) use probe::probe_both_ways;
pub(crate) use probe::send_frames;
pub use probe::{ProbeRequest, answer_probes, probe};
pub(crate) use resets::reset_connections;
pub(crate) use sysctl::OpenSysctl;
pub use sysctl::release;
pub use wireguard::{has_wireguard, tunnel_sessions};

use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::observed::{HostFacts, Observed};
use pontoon_rules::features::services::Translations;
pub use pontoon_rules::reconcile::diff::Effect;
use pontoon_rules::reconcile::diff::Step;

/// Kernel that carries out the steps of a plan.
pub trait Kernel: Send + 'static {
    /// Returns facts about the host that Pontoon does not control. `vtep`: this node's data address.
    ///
    /// # Errors
    /// When the kernel cannot be read.
    fn facts(&mut self, vtep: Option<IpAddr>) -> Result<HostFacts, KernelError>;

    /// Returns Pontoon's objects in the kernel. `desired` has the extent and the direct to inspect, and the tables
    /// to compare with. The result may have more than the extent.
    ///
    /// # Errors
    /// When the kernel cannot be read.
    fn observe(&mut self, desired: &Desired) -> Result<Observed, KernelError>;

    /// Carries out the steps in order and returns the result of each step. Continues after a failed step.
    fn execute(&mut self, steps: &[Step]) -> Vec<Result<Effect, KernelError>>;

    /// Begins to delete the tracked flows that lead to former backends.
    fn move_flows(&mut self, _work: Translations) {}
}

/// The kernel of a member.
pub(crate) trait HostKernel: Kernel {
    /// Removes all of Pontoon's objects. Returns the failed steps.
    fn remove_all(&mut self) -> Result<Vec<KernelError>, KernelError>;
}

impl HostKernel for Linux {
    fn remove_all(&mut self) -> Result<Vec<KernelError>, KernelError> {
        Self::remove_all(self)
    }
}

impl Kernel for Box<dyn HostKernel> {
    fn facts(&mut self, vtep: Option<IpAddr>) -> Result<HostFacts, KernelError> {
        (**self).facts(vtep)
    }

    fn observe(&mut self, desired: &Desired) -> Result<Observed, KernelError> {
        (**self).observe(desired)
    }

    fn execute(&mut self, steps: &[Step]) -> Vec<Result<Effect, KernelError>> {
        (**self).execute(steps)
    }

    fn move_flows(&mut self, work: Translations) {
        (**self).move_flows(work);
    }
}
