//! Conditions of the fast card, which wraps and unwraps VXLAN past the host's stack. The stack keeps each packet that it
//! might treat in another way (docs/decisions/fast-path.md).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;

/// The interface that `--fast-card` names, and the settings of its host that concern all peers.
#[derive(Debug, Clone, Default)]
pub struct CardFacts {
    /// Index of the interface.
    pub index: u32,
    /// MTU of the interface.
    pub mtu: u32,
    /// True for Ethernet that is neither a bridge, a bond, a VLAN or a tunnel, nor a port of such an interface.
    pub is_plain: bool,
    /// True if a tc filter reads the incoming packets. Such filters run after all programs of TCX.
    pub has_filter: bool,
    /// True if the host has a policy of IPsec.
    pub has_ipsec: bool,
    /// True if a routing rule selects packets by protocol, port or type of service.
    pub routes_by_header: bool,
    /// Marks that routing rules name. The host's firewall could give each of them to a VXLAN packet.
    pub marks: BTreeSet<u32>,
}

/// The host's route from its data address to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerRoute {
    /// Index of the outgoing interface.
    pub interface: Option<u32>,
    /// `None`: the peer is on the link.
    pub gateway: Option<Ipv4Addr>,
    /// MTU of the route, or the path MTU that the kernel has learned.
    pub mtu: Option<u32>,
    /// True if the route is in the main table.
    pub is_in_main_table: bool,
    /// True if the route has several next hops, a next hop with IPv6, a hop limit, or an encapsulation.
    pub is_unusual: bool,
}

/// Reason why VXLAN packets take the host's stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CardObstacle {
    /// The fast path is off, or no container of this host is on a plain network.
    Unused,
    /// The data address is no IPv4 address.
    Ipv6,
    /// No interface has the card's name.
    Missing,
    /// See [`CardFacts::is_plain`].
    Stacked,
    /// See [`CardFacts::has_filter`].
    Filter,
    /// See [`CardFacts::has_ipsec`].
    Ipsec,
    /// The kernel lacks TCX.
    OldKernel,
    /// A step has failed with this error.
    Failed(String),
    /// A routing rule takes part in the choice of the route.
    PolicyRouting,
    /// The route is missing, or leaves through another interface.
    OtherInterface,
    /// See [`PeerRoute::is_unusual`].
    UnusualRoute,
    /// The route has this MTU, which is below the card's.
    Narrow(u32),
}

/// Next hop to each peer, by the peer's data address.
pub type NextHops = BTreeMap<Ipv4Addr, Result<Ipv4Addr, CardObstacle>>;

/// State of the fast card.
#[derive(Debug, Clone)]
pub struct CardReport {
    /// The peers, or the obstacle for all of them.
    pub peers: Result<NextHops, CardObstacle>,
    /// Number of wrapped packets.
    pub sent: u64,
    /// Number of unwrapped packets.
    pub received: u64,
}

impl Default for CardReport {
    fn default() -> Self {
        Self { peers: Err(CardObstacle::Unused), sent: 0, received: 0 }
    }
}

impl CardReport {
    /// Returns whether the card carries the packets of each peer.
    pub fn serves_all_peers(&self) -> bool {
        self.peers.as_ref().is_ok_and(|hops| hops.values().all(Result::is_ok))
    }
}

impl CardFacts {
    /// Returns the obstacle for all peers.
    pub fn obstacle(&self) -> Option<CardObstacle> {
        let obstacles = [
            (!self.is_plain, CardObstacle::Stacked),
            (self.has_filter, CardObstacle::Filter),
            (self.has_ipsec, CardObstacle::Ipsec),
            (self.routes_by_header, CardObstacle::PolicyRouting),
        ];
        obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
    }

    /// Returns the neighbour that gets the packets to a peer. The card then also takes the packets from that peer: they
    /// arrive by the route to their source, as the firewall's table demands. `route_for` gives the route for a mark.
    pub fn next_hop(
        &self,
        peer: Ipv4Addr,
        mut route_for: impl FnMut(u32) -> PeerRoute,
    ) -> Result<Ipv4Addr, CardObstacle> {
        let route = route_for(0);

        match route.mtu {
            _ if route.is_unusual => Err(CardObstacle::UnusualRoute),
            _ if route.interface != Some(self.index) => Err(CardObstacle::OtherInterface),
            _ if !route.is_in_main_table => Err(CardObstacle::PolicyRouting),
            Some(mtu) if mtu < self.mtu => Err(CardObstacle::Narrow(mtu)),
            _ if self.marks.iter().any(|mark| route_for(*mark) != route) => Err(CardObstacle::PolicyRouting),
            _ => Ok(route.gateway.unwrap_or(peer)),
        }
    }
}

impl fmt::Display for CardObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unused => "no network without encryption takes the fast path on this host",
            Self::Ipv6 => "the hosts use IPv6 for VXLAN",
            Self::Missing => "this host has no such interface",
            Self::Stacked => "the interface is no plain Ethernet card, or belongs to a bridge or a bond",
            Self::Filter => "a tc filter at the ingress of the card would miss the packets",
            Self::Ipsec => "this host has IPsec policies",
            Self::OldKernel => "the kernel lacks TCX, which came with Linux 6.6",
            Self::Failed(error) => error,
            Self::PolicyRouting => "a routing rule chooses the route",
            Self::OtherInterface => "the route does not lead through the card",
            Self::UnusualRoute => {
                "the route has several next hops, a next hop with IPv6, a hop limit, or an encapsulation"
            }
            Self::Narrow(mtu) => return write!(f, "the route has only MTU {mtu}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_route_through_the_card_has_a_next_hop() {
        let card = CardFacts { index: 2, mtu: 1500, is_plain: true, marks: [9].into(), ..CardFacts::default() };
        let [peer, router] = [7, 1].map(|host| Ipv4Addr::new(192, 0, 2, host));
        let plain = PeerRoute { interface: Some(2), is_in_main_table: true, ..PeerRoute::default() };

        for (route, expected) in [
            (PeerRoute { mtu: Some(1500), ..plain }, Ok(peer)),
            (PeerRoute { gateway: Some(router), ..plain }, Ok(router)),
            (PeerRoute { mtu: Some(1499), ..plain }, Err(CardObstacle::Narrow(1499))),
            (PeerRoute { interface: Some(3), ..plain }, Err(CardObstacle::OtherInterface)),
            (PeerRoute { is_in_main_table: false, ..plain }, Err(CardObstacle::PolicyRouting)),
            (PeerRoute { is_unusual: true, ..plain }, Err(CardObstacle::UnusualRoute)),
        ] {
            assert_eq!(card.next_hop(peer, |_| route.clone()), expected, "{route:?}");
        }

        let by_mark = |mark| PeerRoute { gateway: (mark == 9).then_some(router), ..plain };
        assert_eq!(card.next_hop(peer, by_mark), Err(CardObstacle::PolicyRouting));
        assert_eq!(card.obstacle(), None);
        assert_eq!(CardFacts { is_plain: false, ..card }.obstacle(), Some(CardObstacle::Stacked));
    }

    #[test]
    fn a_card_serves_all_peers_only_with_a_next_hop_for_each() {
        let [near, peer] = [6, 7].map(|host| Ipv4Addr::new(192, 0, 2, host));
        let with = |hop| CardReport { peers: Ok([(near, Ok(near)), (peer, hop)].into()), ..CardReport::default() };

        assert!(with(Ok(peer)).serves_all_peers());
        assert!(!with(Err(CardObstacle::OtherInterface)).serves_all_peers());
    }

    #[test]
    fn an_obstacle_names_its_mtu_or_its_error() {
        assert_eq!(CardObstacle::Narrow(1400).to_string(), "the route has only MTU 1400");
        assert_eq!(CardObstacle::Failed("no memory".into()).to_string(), "no memory");
    }
}
