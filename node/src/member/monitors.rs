//! Periodic checks of this host, of the other hosts, and of the paths between them.

pub(crate) mod clock;
pub(crate) mod drops;
pub(crate) mod hosts;
pub(crate) mod path_mtu;
pub(crate) mod probe;
pub(crate) mod report;
pub(crate) mod switching;
pub(crate) mod tunnels;

use parking_lot::Mutex;

/// Latest results of the checks.
#[derive(Default)]
pub(crate) struct Monitors {
    pub(super) clocks: Mutex<clock::ClockComparison>,
    /// Frames that the guard table has refused or limited.
    pub(crate) drops: Mutex<drops::Drops>,
    /// Outages of the other hosts.
    hosts: hosts::Hosts,
    /// Nodes without a reply to VXLAN probes.
    pub(crate) silent: probe::SilentNodes,
    /// Time and round-trip times of the latest VXLAN probes.
    pub(crate) probes: probe::LatestRound,
    /// Results of the tests of the tunnels.
    pub(crate) tunnels: tunnels::TunnelHealth,
}
