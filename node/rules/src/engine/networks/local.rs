//! Pools and new networks without a majority.
//!
//! The engine gets a subnet of the host's reserve. If the name turns out to be new, the subnet becomes that of a *draft*.
//! Otherwise it is a false pool. A host without a reserve gives a *handle*: a subnet that can only be a false pool.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use pontoon_model::command::{CreateNetwork, EngineRef, WantedSubnet};
use pontoon_model::declaration::DraftNetwork;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Family, Network};
use pontoon_model::state::State;

use super::row::RowPhase;
use super::{NetworkAnswer, NetworkContext, NetworkTable, PoolSource};
use crate::cluster::rejoin::check_protection;
use crate::containers::seen::SeenNetwork;
use crate::engine::named_networks;

/// First address of the IPv4 handles. No host routes 240.0.0.0/5 (RFC 1112).
const FIRST_V4: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
/// First address of the IPv6 handles. No host routes 100::/64 (RFC 6666).
const FIRST_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);
/// Number of host bits of a handle.
const HOST_BITS: u8 = 8;
/// Number of possible handles of a family: the subnets with [`HOST_BITS`] in a /5 of IPv4.
const HANDLE_COUNT: u32 = 1 << 19;

/// An engine's request for any subnet.
#[derive(Debug, Clone)]
pub struct PoolRequest {
    /// Family.
    pub family: Family,
    /// Prefix length that the user has chosen.
    pub prefix: Option<u8>,
    /// The present routes of the host, and the subnets of the engine's other networks.
    pub routes: Vec<IpNet>,
    /// A random number.
    pub random: u32,
}

impl NetworkTable {
    /// Gives the engine a pool without the log, if possible.
    pub(super) fn offer_local(&mut self, context: NetworkContext<'_>, request: &PoolRequest) -> NetworkAnswer {
        let NetworkContext { view, me, now } = context;
        let obstacles = [self.used_pools(), request.routes.clone()].concat();
        let reserved = view.reserve_subnet(me, request.family, request.prefix, &obstacles);

        // An engine with all networks of the cluster creates a new one, and must learn of the failure now.
        let may_be_copy = || named_networks(view).any(|network| !self.has_copy(context, network.id));
        let Some(pool) = reserved.or_else(|| may_be_copy().then(|| handle(request))) else {
            return NetworkAnswer::Done;
        };

        self.offer(pool, PoolSource::Local, now);
        NetworkAnswer::Pool(pool)
    }

    /// Returns whether the host has all that a new network of the engine needs.
    pub fn may_become_draft(&self, context: NetworkContext<'_>, id: &str) -> bool {
        self.settings_of_draft(context, id).is_some()
    }

    /// Returns the draft for a listed network that the host must declare itself.
    pub(super) fn draft(&self, context: NetworkContext<'_>, listed: &SeenNetwork) -> Option<DraftNetwork> {
        if !self.new_network(&listed.id)?.is_local || context.view.network_named(&listed.name).is_some() {
            return None;
        }

        let settings = self.settings_of_draft(context, &listed.id)?;
        let request = CreateNetwork { name: listed.name.clone(), labels: self.wanted_labels(listed), ..settings };
        Some(DraftNetwork { request, written: listed.written.clone() })
    }

    /// Returns the user's settings for a new network, with subnets and a VNI of the reserve.
    fn settings_of_draft(&self, context: NetworkContext<'_>, id: &str) -> Option<CreateNetwork> {
        let row = self.rows.get(id)?;
        let request = row.new_network()?.request().filter(|request| request.is_automatic())?;

        Some(CreateNetwork {
            subnets: row.pools.iter().map(|pool| self.subnet_for(context, *pool)).collect::<Option<_>>()?,
            vni: Some(context.view.reserve_vni(context.me)?),
            // A later route of another host must not take the network from its containers.
            force: true,
            engine: Some(EngineRef { node: context.me, id: id.to_owned() }),
            ..request.into()
        })
    }

    /// Returns the subnet of a draft. The pool is false if it has come from the log, or if the log has given it away.
    fn subnet_for(&self, NetworkContext { view, me, .. }: NetworkContext<'_>, pool: IpNet) -> Option<WantedSubnet> {
        // A handle does not tell the size that the user wants.
        if is_handle(pool) {
            return None;
        }

        let cidr = if view.is_free_in_reserve(me, pool) {
            pool
        } else {
            view.reserve_subnet(me, Family::of(pool.addr()), Some(pool.prefix_len()), &self.used_pools())?
        };
        Some(WantedSubnet { cidr, gateway: None, ip_range: None })
    }

    /// Returns the pools that the engine has, also for networks that it is about to create.
    fn used_pools(&self) -> Vec<IpNet> {
        let rows = self.rows.values().filter(|row| !matches!(row.phase, RowPhase::Removed { .. }));
        rows.flat_map(|row| row.pools.iter().copied()).collect()
    }
}

/// Returns whether the containers of a draft would lose no protection on the log's network with its name.
pub fn can_move(view: &State, draft: &Network, namesake: NetworkId) -> bool {
    view.networks.get(&namesake).is_some_and(|namesake| {
        let is_encrypted = namesake.transports().sending == Transport::Encrypted;
        check_protection(draft, namesake).is_ok() && (is_encrypted || !draft.encrypted)
    })
}

/// Returns whether a running container without an endpoint needs a new address: its network has other subnets now, or
/// this host has given the address away since the loss.
pub fn must_move(view: &State, me: NodeId, network: &Network, address: IpAddr) -> bool {
    let holder = view.endpoint_with_address(network.id, address);
    let is_reused = holder.is_some_and(|holder| holder.node == me && holder.is_up());
    let is_of_service = view.services_of(network.id).any(|service| service.all_addresses().any(|own| *own == address));

    is_reused || is_of_service || network.subnets.iter().all(|subnet| !subnet.cidr.contains(&address))
}

fn handle(request: &PoolRequest) -> IpNet {
    let offset = (request.random % HANDLE_COUNT) << HOST_BITS;

    match request.family {
        Family::V4 => IpNet::new_assert(Ipv4Addr::from_bits(FIRST_V4.to_bits() | offset).into(), 32 - HOST_BITS),
        Family::V6 => {
            IpNet::new_assert(Ipv6Addr::from_bits(FIRST_V6.to_bits() | u128::from(offset)).into(), 128 - HOST_BITS)
        }
    }
}

/// Returns whether a pool is a handle.
pub fn is_handle(pool: IpNet) -> bool {
    let range = match pool {
        IpNet::V4(_) => IpNet::new_assert(FIRST_V4.into(), 5),
        IpNet::V6(_) => IpNet::new_assert(FIRST_V6.into(), 64),
    };
    range.contains(&pool)
}
