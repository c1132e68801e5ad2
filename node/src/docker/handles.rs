//! Pools for a network that Compose creates again without a majority.
//!
//! An engine requests a subnet first, and tells the network's name last. Without a majority, the engine gets a
//! *handle*: a subnet that no container uses. Once the name is known, the handle stands for the subnet of the cluster's
//! network.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use pontoon_rules::engine::named_networks;
use pontoon_rules::engine::networks::{NetworkEvent, PoolSource};
use pontoon_store::model::object::Family;
use pontoon_store::model::rejection::Reason;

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
/// Cure for a handle without a network. Compose would drop the aliases of containers that survive their network.
const CURE: &str = "run docker compose down, or docker network rm; then create the network with its old name and settings, \
                    or wait until pontoon status shows a leader";

/// Returns a new handle; `None` if the engine has all networks of the cluster, so that it creates a new network.
pub(super) async fn create(member: &Member, family: Family) -> Option<IpNet> {
    let has_all_networks = member
        .table()
        .networks(|rows, context| named_networks(context.view).all(|network| rows.has_copy(context, network.id)));
    if has_all_networks || !member.table().exists() {
        return None;
    }

    let offset = rand::random_range(0..HANDLE_COUNT) << HOST_BITS;
    let handle = match family {
        Family::V4 => IpNet::new_assert(Ipv4Addr::from_bits(FIRST_V4.to_bits() | offset).into(), 32 - HOST_BITS),
        Family::V6 => {
            IpNet::new_assert(Ipv6Addr::from_bits(FIRST_V6.to_bits() | u128::from(offset)).into(), 128 - HOST_BITS)
        }
    };

    member.table().record_network(NetworkEvent::Offered(handle, PoolSource::Handle)).await;
    Some(handle)
}

/// Returns whether a pool is a handle.
pub(super) fn is_handle(pool: IpNet) -> bool {
    let range = match pool {
        IpNet::V4(_) => IpNet::new_assert(FIRST_V4.into(), 5),
        IpNet::V6(_) => IpNet::new_assert(FIRST_V6.into(), 64),
    };
    range.contains(&pool)
}

/// Returns the error for a handle without a network.
pub(super) fn no_network() -> DaemonError {
    let message = "Docker has created this network without a majority, which a new name or new settings need";
    DaemonError::new(Reason::NetworkNotFound, message, CURE)
}
