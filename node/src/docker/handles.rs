//! Pools for a network that Compose creates again without a majority.
//!
//! An engine requests a subnet first, and tells the network's name last. Without a majority, the engine gets a
//! *handle*: a subnet that no container uses. Once the name is known, the handle stands for the subnet of the cluster's
//! network.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Family;
use pontoon_store::model::rejection::Reason;
use tokio::time::timeout;

use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;

/// First address of the IPv4 handles. No host routes 240.0.0.0/5 (RFC 1112).
const FIRST_V4: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
/// First address of the IPv6 handles. No host routes 100::/64 (RFC 6666).
const FIRST_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);
/// Number of host bits of a handle.
const HOST_BITS: u8 = 8;
/// Number of possible handles of a family: the subnets with [`HOST_BITS`] in a /5 of IPv4.
const HANDLE_COUNT: u32 = 1 << 19;
/// Maximum time for the sync loop to find the network of a handle.
const NAME_TIMEOUT: Duration = Duration::from_secs(6);
/// Cure for a handle without a network. Compose would drop the aliases of containers that survive their network.
const CURE: &str = "run docker compose down, or docker network rm; then create the network with its old name and settings, \
                    or wait until pontoon status shows a leader";

/// Returns a new handle; `None` if the engine has all networks of the cluster, so that it creates a new network.
pub(super) fn create(daemon: &Daemon, member: &Member, family: Family) -> Option<IpNet> {
    let state = member.view();
    let mut named = state.networks.values().filter(|network| !network.provisional);
    if !member.table().exists()
        || named.all(|network| daemon.engine.networks.has_copy(&state, member.node(), network.id))
    {
        return None;
    }

    let offset = rand::random_range(0..HANDLE_COUNT) << HOST_BITS;
    let handle = match family {
        Family::V4 => IpNet::new_assert(Ipv4Addr::from_bits(FIRST_V4.to_bits() | offset).into(), 32 - HOST_BITS),
        Family::V6 => {
            IpNet::new_assert(Ipv6Addr::from_bits(FIRST_V6.to_bits() | u128::from(offset)).into(), 128 - HOST_BITS)
        }
    };

    daemon.engine.networks.handles.lock().insert(handle);
    Some(handle)
}

/// Returns whether a pool is a handle.
pub(super) fn contains(daemon: &Daemon, member: &Member, pool: IpNet) -> bool {
    network(member, pool).is_some() || daemon.engine.networks.handles.lock().contains(&pool)
}

/// Returns the network that a handle stands for.
pub(super) fn network(member: &Member, handle: IpNet) -> Option<NetworkId> {
    member.table().get()?.network_with_handle(handle.addr())
}

/// Returns the network that a handle stands for. The engine can start a container before it has told the name.
pub(super) async fn wait_network(daemon: &Daemon, member: &Member, handle: IpNet) -> Result<NetworkId, DaemonError> {
    let _ = timeout(NAME_TIMEOUT, member.changes().wait_for(|_| network(member, handle).is_some())).await;

    network(member, handle).ok_or_else(|| no_network(daemon, member, handle))
}

/// Returns the error for a handle without a network: the refusal of the engine's network, if the sync loop has one.
fn no_network(daemon: &Daemon, member: &Member, handle: IpNet) -> DaemonError {
    let requests = daemon.engine.networks.requests.lock().clone();
    if let Some((copy, _)) = requests.iter().find(|(_, request)| request.handles.contains(&handle.addr()))
        && let Some(refused) = member.local_endpoints.refused_networks.lock().get(copy)
    {
        return refused.error.clone();
    }

    let message = "Docker has created this network without a majority, which a new name or new settings need";
    DaemonError::new(Reason::NetworkNotFound, message, CURE)
}
