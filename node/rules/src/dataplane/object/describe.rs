//! Text form of objects, for logs and `pontoon status`.

use std::fmt;

use pontoon_model::object::Family;

use crate::dataplane::object::{
    Address, Bridge, BridgeUse, DockerUser, Fdb, Firewall, Forwarding, Ipv6, Neighbour, Object, OurNamespace, Place,
    Route, Station, SubnetRoute, Veth, VethPeer, Vxlan,
};

fn updown(up: bool) -> &'static str {
    if up { "up" } else { "down" }
}

fn or_none<T: fmt::Display>(value: Option<&T>) -> String {
    value.map_or_else(|| "none".to_owned(), ToString::to_string)
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("on the host"),
            Self::Overlay => f.write_str("in our namespace"),
            Self::Sandbox(sandbox) if sandbox.is_host() => Self::Host.fmt(f),
            Self::Sandbox(sandbox) => write!(f, "in {}", sandbox.netns),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespace(object) => object.fmt(f),
            Self::Firewall(object) => object.fmt(f),
            Self::DockerUser(object) => object.fmt(f),
            Self::DockerForward(DockerUser { gateway, complete }) => {
                write!(f, "rules for {gateway} in FORWARD{}", if *complete { "" } else { " (incomplete)" })
            }
            Self::Flood(object) => object.fmt(f),
            Self::LinkRoute(route) => {
                let ifname = route.interface.as_ref().map_or("incomplete", |interface| &interface.ifname);
                write!(f, "route of published ports to {} ({ifname})", route.subnet)
            }
            Self::ReturnPath(object) => object.fmt(f),
            Self::Table(table) if table.place != Place::Overlay => {
                write!(f, "{} {table} {}", table.family, table.place)
            }
            Self::Guard(object) => object.fmt(f),
            Self::Table(object) => object.fmt(f),
            Self::Bridge(object) => object.fmt(f),
            Self::Vxlan(object) => object.fmt(f),
            Self::Forwarding(object) => object.fmt(f),
            Self::Veth(object) => object.fmt(f),
            Self::Address(object) => object.fmt(f),
            Self::SubnetRoute(object) => object.fmt(f),
            Self::Route(object) => object.fmt(f),
            Self::Fdb(object) => object.fmt(f),
            Self::Neighbour(object) => object.fmt(f),
            Self::Station(object) => object.fmt(f),
            Self::Accelerator(object) => object.fmt(f),
            Self::Shortcut(object) => object.fmt(f),
            Self::WireGuard(object) => object.fmt(f),
            Self::WireGuardPeer(object) => object.fmt(f),
            Self::TunnelRoute(object) => object.fmt(f),
        }
    }
}

impl fmt::Display for OurNamespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.mounted { "our namespace" } else { "our namespace without its file" })?;
        f.write_str(if self.bridge_netfilter { " (bridges call iptables)" } else { "" })
    }
}

impl fmt::Display for Firewall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(altered) = &self.altered {
            return write!(f, "firewall table ({altered})");
        }
        let (vnis, members) = (self.vnis.len(), self.members.len());
        write!(f, "firewall table (port {}, {vnis} VNIs, {members} members", self.vxlan_port)?;
        for subnet in &self.egress {
            write!(f, ", NAT for {subnet}")?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for DockerUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.complete { "" } else { " (incomplete)" };
        write!(f, "rules for {} in FORWARD{state}", self.gateway)
    }
}

impl fmt::Display for Bridge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bridge {} ({}, mtu {}, {}", self.name, self.mac, self.mtu, updown(self.up))?;
        let audible = self.purpose != BridgeUse::Gateway && !self.silent;
        f.write_str(if self.mcast_snooping { ", multicast snooping" } else { "" })?;
        f.write_str(if self.obedient { ", accepting router advertisements" } else { "" })?;
        f.write_str(if self.deaf { ", without an FDB entry for its MAC" } else { "" })?;
        f.write_str(if audible { ", with a link-local address)" } else { ")" })
    }
}

impl fmt::Display for Vxlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let t = &self.tunnel;
        write!(
            f,
            "VXLAN device {} (VNI {}, local {}, port {}",
            self.name,
            self.vni,
            or_none(t.local.as_ref()),
            t.port
        )?;
        for (odd, name) in [(t.learning, "learning"), (!t.proxy, "no proxy"), (t.misses, "reports misses")] {
            if odd {
                write!(f, ", {name}")?;
            }
        }
        let learning = if self.port_learning { ", port learning" } else { "" };
        let altered = if self.port_altered { ", altered port" } else { "" };
        let audible = if self.silent { "" } else { ", with a link-local address" };
        let bridge = or_none(self.bridge.as_ref());
        write!(f, ", {}, mtu {}, bridge {bridge}, {}{learning}{altered}{audible})", self.mac, self.mtu, updown(self.up))
    }
}

impl fmt::Display for Forwarding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.family == Family::V4 { "IPv4" } else { "IPv6" };
        write!(f, "{family} forwarding of {}", self.ifname)
    }
}

impl fmt::Display for Veth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = &self.port;
        let bridge = or_none(port.bridge.as_ref());
        write!(f, "veth {} of endpoint {} (bridge {bridge}, mtu {}", port.name, self.endpoint, port.mtu)?;
        write!(f, ", {}{}", updown(port.up), if port.isolated { ", isolated" } else { "" })?;
        write!(f, "{}", if port.altered { ", altered" } else { "" })?;
        write!(f, "{}, peer ", if port.silent { "" } else { ", with a link-local address" })?;
        if let Some(p) = &self.offer {
            return write!(f, "{} {} mtu {} {} left to an engine)", p.ifname, p.mac, p.mtu, updown(p.up));
        }
        match &self.peer {
            None => f.write_str("missing)"),
            Some(p) => {
                let sandbox = self.sandbox.as_ref().map_or("an unknown sandbox", |s| s.netns.as_str());
                write!(f, "{} in {sandbox} {} mtu {} {}{})", p.ifname, p.mac, p.mtu, updown(p.up), ipv6(p))
            }
        }
    }
}

/// Returns a note if the interface accepts router advertisements, which the daemon never permits.
fn ipv6(peer: &VethPeer) -> &'static str {
    if peer.ipv6 == Ipv6::Obedient { ", accepting router advertisements" } else { "" }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "address {} of {} {}", self.address, self.ifname, self.place)?;
        self.broadcast.map_or(Ok(()), |broadcast| write!(f, " (broadcast {broadcast})"))
    }
}

impl fmt::Display for SubnetRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "route to {} dev {} {}", self.subnet, self.ifname, self.place)?;
        self.source.map_or(Ok(()), |source| write!(f, " (source {source})"))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gateway = or_none(self.gateway.as_ref());
        write!(f, "default route via {gateway} dev {} in {}", self.ifname, self.sandbox.netns)?;
        match self.metric {
            metric if metric == Route::metric_of(self.family) => Ok(()),
            metric => write!(f, " (metric {metric})"),
        }
    }
}

impl fmt::Display for Fdb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bridge = if self.on_bridge { "" } else { ", not on the bridge" };
        write!(f, "fdb {} of VNI {} (VTEP {}{bridge})", self.mac, self.vni, or_none(self.vtep.as_ref()))
    }
}

impl fmt::Display for Neighbour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "neighbour {} of VNI {} ({})", self.address, self.vni, self.mac)
    }
}

impl fmt::Display for Station {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        write!(f, "station {} of port {} ({})", or_none(self.mac.as_ref()), self.port, addresses.join(", "))
    }
}
