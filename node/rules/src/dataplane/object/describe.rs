//! Text form of objects, for logs and `pontoon status`.

use std::fmt;

use pontoon_model::object::Family;

use super::{
    Address, Bridge, BridgeUse, DockerUser, Fdb, Firewall, Forwarding, Ipv6, Neighbour, Object, OurNamespace, Place,
    Route, Station, SubnetRoute, Veth, VethPeer, Vxlan,
};

fn up_or_down(up: bool) -> &'static str {
    if up { "up" } else { "down" }
}

/// Returns `text` if the condition holds, and otherwise an empty text.
fn text_if(condition: bool, text: &'static str) -> &'static str {
    if condition { text } else { "" }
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
            Self::DockerUser(object) | Self::DockerForward(object) => object.fmt(f),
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
        f.write_str(text_if(self.bridge_netfilter, " (bridges call iptables)"))
    }
}

impl fmt::Display for Firewall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(altered) = &self.altered {
            return write!(f, "firewall table ({altered})");
        }

        let vnis = self.vnis.len();
        let members = self.members.len();
        write!(f, "firewall table (port {}, {vnis} VNIs, {members} members", self.vxlan_port)?;
        for subnet in &self.egress {
            write!(f, ", NAT for {subnet}")?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for DockerUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = text_if(!self.complete, " (incomplete)");
        write!(f, "rules for {} in FORWARD{state}", self.gateway)
    }
}

impl fmt::Display for Bridge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bridge {} ({}, mtu {}, {}", self.name, self.mac, self.mtu, up_or_down(self.up))?;

        f.write_str(text_if(self.mcast_snooping, ", multicast snooping"))?;
        f.write_str(text_if(self.obedient, ", accepting router advertisements"))?;
        f.write_str(text_if(self.deaf, ", without an FDB entry for its MAC"))?;
        // A link-local address is normal on the gateway bridge.
        f.write_str(text_if(self.purpose != BridgeUse::Gateway && !self.silent, ", with a link-local address"))?;
        f.write_str(")")
    }
}

impl fmt::Display for Vxlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.tunnel;
        let local = or_none(settings.local.as_ref());
        write!(f, "VXLAN device {} (VNI {}, local {local}, port {}", self.name, self.vni, settings.port)?;
        f.write_str(text_if(settings.learning, ", learning"))?;
        f.write_str(text_if(!settings.proxy, ", no proxy"))?;
        f.write_str(text_if(settings.misses, ", reports misses"))?;

        let bridge = or_none(self.bridge.as_ref());
        write!(f, ", {}, mtu {}, bridge {bridge}, {}", self.mac, self.mtu, up_or_down(self.up))?;
        f.write_str(text_if(self.port_learning, ", port learning"))?;
        f.write_str(text_if(self.port_altered, ", altered port"))?;
        f.write_str(text_if(!self.silent, ", with a link-local address"))?;
        f.write_str(")")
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
        write!(f, ", {}", up_or_down(port.up))?;
        f.write_str(text_if(port.isolated, ", isolated"))?;
        f.write_str(text_if(port.altered, ", altered"))?;
        f.write_str(text_if(!port.silent, ", with a link-local address"))?;

        f.write_str(", peer ")?;
        if self.offer.is_some() && self.network.is_none() {
            return f.write_str("in our namespace)");
        }
        if let Some(VethPeer { ifname, mac, mtu, up, .. }) = &self.offer {
            return write!(f, "{ifname} {mac} mtu {mtu} {} left to an engine)", up_or_down(*up));
        }
        let Some(VethPeer { ifname, mac, mtu, up, ipv6 }) = &self.peer else { return f.write_str("missing)") };

        let sandbox = self.sandbox.as_ref().map_or("an unknown sandbox", |sandbox| sandbox.netns.as_str());
        write!(f, "{ifname} in {sandbox} {mac} mtu {mtu} {}", up_or_down(*up))?;
        f.write_str(text_if(*ipv6 == Ipv6::Obedient, ", accepting router advertisements"))?;
        f.write_str(")")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "address {} of {} {}", self.address, self.ifname, self.place)?;
        if let Some(broadcast) = self.broadcast {
            write!(f, " (broadcast {broadcast})")?;
        }
        Ok(())
    }
}

impl fmt::Display for SubnetRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "route to {} dev {} {}", self.subnet, self.ifname, self.place)?;
        if let Some(source) = self.source {
            write!(f, " (source {source})")?;
        }
        Ok(())
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gateway = or_none(self.gateway.as_ref());
        write!(f, "default route via {gateway} dev {} in {}", self.ifname, self.sandbox.netns)?;
        if self.metric != Route::metric_of(self.family) {
            write!(f, " (metric {})", self.metric)?;
        }
        Ok(())
    }
}

impl fmt::Display for Fdb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bridge = text_if(!self.on_bridge, ", not on the bridge");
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
