//! Subnet allocation for new networks.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{Changing, list};
use crate::command::{ClaimSubnet, CreateNetwork, WantedSubnet};
use crate::level::SITES;
use crate::object::{Claim, Family, HostRoute, Network, Node, NodeState, Subnet};
use crate::pools::{self, is_size};
use crate::rejection::{Reason, Rejection};
use crate::subnet::{checked, overlap};

/// Prefix length of IPv6 subnets (RFC 4291, section 2.5.4).
const V6_SUBNET: u8 = 64;

/// A prefix that a host routes outside the overlay networks.
struct OccupiedPrefix<'a> {
    cidr: IpNet,
    node: &'a Node,
    device: &'a str,
}

impl Changing<'_> {
    /// Chooses the subnets of a new network: one for each wanted family, IPv4 first.
    pub(super) fn choose_subnets(&self, wanted: &CreateNetwork) -> Result<Vec<Subnet>, Rejection> {
        let mut v4 = None;
        let mut v6 = None;
        for requested in &wanted.subnets {
            let subnet = checked(&self.with_claimed_range(wanted, &self.by_size(wanted, *requested)?))?;
            let (slot, family) = match Family::of(subnet.cidr.addr()) {
                Family::V4 => (&mut v4, "IPv4"),
                Family::V6 => (&mut v6, "IPv6"),
            };
            if let Some(Subnet { cidr, .. }) = slot.replace(subnet) {
                return Err(Rejection::new(
                    Reason::InvalidSubnet,
                    format!("{} cannot have two {family} subnets: {cidr} and {}", wanted.shown(), subnet.cidr),
                    "give one subnet of each family at most",
                ));
            }
        }

        if let Some(subnet) = v6
            && !wanted.ipv6
        {
            let message = format!("{} cannot have {}: IPv6 was not asked for", wanted.shown(), subnet.cidr);
            return Err(Rejection::new(Reason::InvalidSubnet, message, "add --ipv6"));
        }
        if wanted.no_ipv4 && (v4.is_some() || !wanted.ipv6) {
            let message = format!("{} has no IPv4, and so needs an IPv6 subnet and no other", wanted.shown());
            let hint = "omit --ipv4=false, or use --ipv6 without an IPv4 subnet";
            return Err(Rejection::new(Reason::InvalidSubnet, message, hint));
        }
        for subnet in [v4, v6].into_iter().flatten() {
            self.check_conflicts(wanted, subnet.cidr)?;
        }

        let mut subnets = Vec::new();
        if !wanted.no_ipv4 {
            subnets.push(v4.map_or_else(|| self.free_subnet(wanted, Family::V4), Ok)?);
        }
        if wanted.ipv6 {
            subnets.push(v6.map_or_else(|| self.free_subnet(wanted, Family::V6), Ok)?);
        }
        Ok(subnets)
    }

    /// Replaces a request for a size, such as 0.0.0.0/26, with a free subnet of this size.
    fn by_size(&self, wanted: &CreateNetwork, requested: WantedSubnet) -> Result<WantedSubnet, Rejection> {
        if !is_size(requested.cidr) || !self.state.has_level(SITES) {
            return Ok(requested);
        }
        let mut pools = self.pools(Family::of(requested.cidr.addr()));
        pools.iter_mut().for_each(|(_, prefix)| *prefix = requested.cidr.prefix_len());
        Ok(WantedSubnet { cidr: self.free_prefix(wanted, &pools, &[])?, ..requested })
    }

    /// Adds the address range from the claim. An engine sends the range with the claim only, not with the network.
    fn with_claimed_range(&self, wanted: &CreateNetwork, requested: &WantedSubnet) -> WantedSubnet {
        let claim = self.state.claims.get(&requested.cidr).filter(|claim| wanted.may_have(claim, requested.cidr));
        WantedSubnet { ip_range: requested.ip_range.or_else(|| claim?.ip_range), ..*requested }
    }

    /// Returns the subnet for a claim, with the same checks as for a new network.
    pub(super) fn claimable(&self, wanted: &ClaimSubnet) -> Result<Subnet, Rejection> {
        let network = CreateNetwork::default();
        let Some(cidr) = wanted.cidr else { return self.free_subnet(&network, wanted.family) };
        let subnet =
            checked(&self.by_size(&network, WantedSubnet { cidr, gateway: None, ip_range: wanted.ip_range })?)?;
        self.check_conflicts(&network, subnet.cidr)?;
        Ok(subnet)
    }

    pub(crate) fn check_conflicts(&self, wanted: &CreateNetwork, cidr: IpNet) -> Result<(), Rejection> {
        for other in self.state.networks.values() {
            if let Some(taken) = other.subnets.iter().find(|subnet| overlap(subnet.cidr, cidr)) {
                return Err(Rejection::new(
                    Reason::SubnetOverlap,
                    format!("{cidr} of {} overlaps {} of {}", wanted.shown(), taken.cidr, self.shown(other)),
                    "use another subnet, or none to have one chosen",
                ));
            }
        }
        let overlaps = |removed: &Network| removed.subnets.iter().any(|subnet| overlap(subnet.cidr, cidr));
        self.check_not_waiting(Reason::SubnetOverlap, &cidr.to_string(), overlaps)?;
        let in_the_way = |claim: &&Claim| overlap(claim.cidr, cidr) && !wanted.may_have(claim, cidr);
        if let Some(claim) = self.claims().find(in_the_way) {
            let node = self.state.nodes.get(&claim.node).map_or("?", |node| &node.name);
            return Err(Rejection::new(
                Reason::SubnetOverlap,
                format!(
                    "{cidr} of {} overlaps {}, which a network is being made with on node {node}",
                    wanted.shown(),
                    claim.cidr
                ),
                "use another subnet, or none to have one chosen",
            ));
        }
        for (node, address) in self.node_addresses() {
            if cidr.contains(&address) {
                return Err(Rejection::new(
                    Reason::InvalidSubnet,
                    format!("{cidr} of {} contains {address}, the address of node {}", wanted.shown(), node.name),
                    "use another subnet: the packets that carry the network go to this address",
                ));
            }
        }
        if wanted.force {
            return Ok(());
        }
        match self.occupied().find(|occupied| overlap(occupied.cidr, cidr)) {
            Some(OccupiedPrefix { cidr: route, node, device }) => Err(Rejection::new(
                Reason::RouteOverlap,
                format!("{cidr} of {} overlaps the route {route} by {device} of node {}", wanted.shown(), node.name),
                "use another subnet, or --force if no container needs what is behind that route",
            )),
            None => Ok(()),
        }
    }

    /// Returns the claims that have not expired.
    fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.state.claims.values().filter(|claim| claim.until > self.now)
    }

    fn node_addresses(&self) -> impl Iterator<Item = (&Node, IpAddr)> {
        let nodes = self.state.nodes.values();
        nodes.flat_map(|node| [(node, node.data_addr), (node, node.advertise.ip())])
    }

    fn ready_nodes(&self) -> impl Iterator<Item = &Node> {
        self.state.nodes.values().filter(|node| node.state == NodeState::Ready)
    }

    /// Returns the main routes and the gateway bridges of the ready nodes.
    fn occupied(&self) -> impl Iterator<Item = OccupiedPrefix<'_>> {
        self.ready_nodes().flat_map(|node| {
            let routes = node.routes.iter().filter(|route| !route.is_advisory());
            let routes = routes.map(move |r| OccupiedPrefix { cidr: r.destination, node, device: &r.device });
            let bridge = move |cidr: &IpNet| OccupiedPrefix { cidr: *cidr, node, device: "the gateway bridge" };
            routes.chain(node.egress_subnets.iter().map(bridge))
        })
    }

    /// Returns a free subnet of the family's pools.
    fn free_subnet(&self, wanted: &CreateNetwork, family: Family) -> Result<Subnet, Rejection> {
        let cidr = self.free_prefix(wanted, &self.pools(family), &[])?;
        checked(&WantedSubnet { cidr, gateway: None, ip_range: None })
    }

    /// Returns a free prefix of the pools. With `force`, the prefix may overlap a route if no other prefix is free.
    /// `obstacles`: used prefixes that the state lacks.
    pub(crate) fn free_prefix(
        &self,
        wanted: &CreateNetwork,
        pools: &[(IpNet, u8)],
        obstacles: &[IpNet],
    ) -> Result<IpNet, Rejection> {
        let networks = self.state.networks_on_hosts().flat_map(|network| network.subnets.iter().map(|s| s.cidr));
        let networks = networks.chain(self.claims().map(|claim| claim.cidr)).chain(obstacles.iter().copied());
        let taken: Vec<IpNet> = networks.chain(self.node_addresses().map(|(_, a)| IpNet::from(a))).collect();
        let routed: Vec<IpNet> = self.occupied().map(|occupied| occupied.cidr).chain(taken.clone()).collect();
        // A host that is off keeps its name servers and its engine.
        let routes = self.state.nodes.values().flat_map(|node| &node.routes);
        let advisory: Vec<&HostRoute> = routes.filter(|route| route.is_advisory()).collect();
        let forced = || wanted.force.then(|| pools::choose(pools, &taken, &advisory)).flatten();
        pools::choose(pools, &routed, &advisory).or_else(forced).ok_or_else(|| self.pool_exhausted(wanted, pools))
    }

    pub(crate) fn pools(&self, family: Family) -> Vec<(IpNet, u8)> {
        let Some(cluster) = &self.state.cluster else { return Vec::new() };
        match family {
            Family::V4 => cluster.pools.iter().map(|pool| (IpNet::V4(pool.cidr), pool.prefix)).collect(),
            Family::V6 => vec![(IpNet::V6(cluster.pool6), V6_SUBNET)],
        }
    }

    fn pool_exhausted(&self, wanted: &CreateNetwork, pools: &[(IpNet, u8)]) -> Rejection {
        let names = list(pools.iter().map(|(pool, prefix)| format!("{pool} in /{prefix}s")));
        let in_the_way = self.occupied().filter(|occupied| pools.iter().any(|(pool, _)| overlap(*pool, occupied.cidr)));
        let routes = list(in_the_way.map(|o| format!("{} by {} of node {}", o.cidr, o.device, o.node.name)));
        let because = if routes.is_empty() { String::new() } else { format!("; routes in the way: {routes}") };
        Rejection::new(
            Reason::PoolExhausted,
            format!("no free subnet for {} in {names}{because}", wanted.shown()),
            "add a free range with `pontoon cluster set add-pool=CIDR`, or give the network a subnet of its own \
             (--subnet)",
        )
    }
}
