//! Checks and parsers that the calls of the network driver and of the IPAM driver share.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use pontoon_store::model::rejection::Reason;

use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;

/// Returns the socket of the engine's API, if the sync loop has a connection. An engine that is still starting answers
/// no request.
pub(super) fn connected_socket(daemon: &Daemon) -> Option<&Path> {
    let docker = daemon.config.docker.as_ref()?;
    if daemon.engine.version().is_empty() { None } else { Some(&docker.socket) }
}

/// Returns an error if the option names another cluster.
pub(super) fn check_cluster(member: &Member, option: Option<&str>) -> Result<(), DaemonError> {
    let own = member.cluster().to_string();
    let Some(other) = option.filter(|option| **option != own) else { return Ok(()) };

    let message = format!("this network belongs to cluster {other:?}, but this host is in {own}");
    let hint = "remove the network with docker network rm; to create a network of this cluster, omit the options \
                pontoon.*";
    Err(DaemonError::new(Reason::NetworkNotFound, message, hint))
}

/// Parses a subnet.
pub(super) fn parse_cidr(text: &str) -> Result<IpNet, DaemonError> {
    let hint = "use a prefix such as 10.0.0.0/24";
    text.parse().map_err(|_| DaemonError::new(Reason::InvalidSubnet, format!("{text:?} is not a subnet"), hint))
}

/// Parses an address, with or without a prefix length.
pub(super) fn parse_address(text: &str) -> Result<IpAddr, DaemonError> {
    let hint = "use an address such as 10.0.0.2";
    pontoon_proto::value::address(text)
        .ok_or_else(|| DaemonError::new(Reason::InvalidAddress, format!("{text:?} is not an address"), hint))
}
