//! Pools of subnets, and the prefixes of a site that automatic subnets avoid.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use super::alloc::{free_subnet, last_free_subnet};
pub use super::apply::cluster::ConfigurePools;
use super::object::{HostRoute, Pool};

/// Ranges for the pool of a new cluster, best first. Docker's own default pools begin behind the second range. The last
/// range is reserved for benchmarks (RFC 2544), and is not routed in the Internet.
const CANDIDATES: [Ipv4Net; 5] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

/// Number of free subnets that the pool of a new cluster should have.
const ROOM: usize = 128;

impl HostRoute {
    /// Device of the address of a host's name server.
    pub const NAME_SERVER: &str = "name server";
    /// Device of a range from which the host's engine takes the subnets of its own networks.
    pub const ENGINE_POOL: &str = "Docker pool";

    /// Returns the device of the routes in a table other than the main table.
    pub fn table(number: u32) -> String {
        format!("table {number}")
    }

    /// Returns whether only automatic subnets avoid the prefix: a name server, an engine's pool, or a route of another
    /// table. The name of a real interface has no space.
    pub fn is_advisory(&self) -> bool {
        self.device.contains(' ')
    }
}

impl Pool {
    /// Default pool: 10.0.0.0/8 in /24s.
    pub const DEFAULT: Self = Self { cidr: CANDIDATES[0], prefix: 24 };

    /// Returns the first usual pool with room beside the obstacles.
    pub fn with_room(obstacles: &[IpNet]) -> Option<Self> {
        let mut pools = CANDIDATES.into_iter().map(|cidr| Self { cidr, ..Self::DEFAULT });
        pools.find(|pool| pool.has_free(ROOM, obstacles))
    }

    /// Returns whether this number of subnets overlaps no obstacle.
    pub fn has_free(self, count: usize, obstacles: &[IpNet]) -> bool {
        let mut obstacles = obstacles.to_vec();
        for _ in 0..count {
            let Some(subnet) = free_subnet(self.cidr.into(), self.prefix, &obstacles) else { return false };
            obstacles.push(subnet);
        }
        true
    }
}

/// Returns whether a prefix only asks for a size, as `0.0.0.0/26` does since Docker 29.
pub fn is_size(cidr: IpNet) -> bool {
    cidr.addr().is_unspecified() && (8..cidr.max_prefix_len()).contains(&cidr.prefix_len())
}

/// Returns the lowest prefix of the pools that overlaps neither an obstacle nor an advisory prefix. Without such a
/// prefix, the engines' pools stop counting, then the other tables, and then the name servers. The result is then the
/// highest free prefix, because engines and people take their subnets from the bottom.
pub(super) fn choose(pools: &[(IpNet, u8)], obstacles: &[IpNet], advisory: &[&HostRoute]) -> Option<IpNet> {
    // Each round tells by its device whether an advisory prefix still counts.
    let rounds: [fn(&str) -> bool; 4] =
        [|_| true, |device| device != HostRoute::ENGINE_POOL, |device| device == HostRoute::NAME_SERVER, |_| false];

    for (round, counts) in rounds.into_iter().enumerate() {
        let avoided = advisory.iter().filter(|route| counts(&route.device)).map(|route| route.destination);
        let obstacles: Vec<IpNet> = avoided.chain(obstacles.iter().copied()).collect();

        let find_free = if round == 0 { free_subnet } else { last_free_subnet };
        if let Some(subnet) = pools.iter().find_map(|&(pool, prefix)| find_free(pool, prefix, &obstacles)) {
            return Some(subnet);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(texts: &str) -> Vec<IpNet> {
        texts.split_whitespace().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn an_automatic_subnet_gives_way_to_the_site() {
        let (server, engine, table) = (HostRoute::NAME_SERVER, HostRoute::ENGINE_POOL, "table 52");
        assert_eq!(HostRoute::table(52), table);

        for (advisory, expected) in [
            (&[][..], "10.0.0.0/24"),
            (&[("10.0.0.2/32", server), ("10.0.1.0/24", table), ("10.0.2.0/23", engine)], "10.0.4.0/24"),
            (&[("10.0.0.0/8", engine), ("10.255.255.0/24", table)], "10.255.254.0/24"),
            (&[("10.0.0.0/8", table), ("10.255.255.53/32", server)], "10.255.254.0/24"),
        ] {
            let route =
                |&(cidr, device): &(&str, &str)| HostRoute { destination: prefixes(cidr)[0], device: device.into() };
            let routes: Vec<HostRoute> = advisory.iter().map(route).collect();
            let chosen = choose(&[(Pool::DEFAULT.cidr.into(), 24)], &[], &routes.iter().collect::<Vec<_>>());
            assert_eq!(chosen, Some(prefixes(expected)[0]), "{advisory:?}");
            assert!(routes.iter().all(HostRoute::is_advisory));
        }
        assert_eq!(choose(&[(Pool::DEFAULT.cidr.into(), 24)], &prefixes("10.0.0.0/8"), &[]), None);
    }

    #[test]
    fn a_new_cluster_gets_a_pool_with_room() {
        for (obstacles, expected) in [
            ("10.0.0.0/16 172.17.0.0/16", Some("10.0.0.0/8")),
            ("10.0.0.0/8 172.17.0.0/16", Some("172.16.0.0/16")),
            ("10.0.0.0/8 172.16.0.0/16", Some("172.16.0.0/12")),
            ("10.0.0.0/8 172.16.0.0/12 192.168.0.0/17 192.168.140.0/24", Some("198.18.0.0/15")),
            ("0.0.0.0/0", None),
        ] {
            let pool = Pool::with_room(&prefixes(obstacles));
            assert_eq!(pool.map(|pool| pool.cidr.to_string()).as_deref(), expected, "{obstacles}");
        }
    }
}
