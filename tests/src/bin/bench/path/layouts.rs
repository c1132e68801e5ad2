//! Paths that `ip` lays out, as other systems do. Their daemons take no part in a packet's path.

use std::net::Ipv4Addr;

use anyhow::Result;
use pontoon_tests::lab::{LAN_INTERFACE, Lab, Netns};

use super::{Path, only_switch};

/// Range of the subnets of all layouts.
const RANGE: &str = "10.99.0.0/16";

/// Lets the layouts through Docker's chain `FORWARD`, and gives them a way out, as flannel does.
pub(super) fn admit(lab: &Lab) -> Result<()> {
    let rules = format!(
        "iptables -A FORWARD -s {RANGE} -j ACCEPT
         iptables -A FORWARD -d {RANGE} -j ACCEPT
         iptables -t nat -A POSTROUTING -s {RANGE} ! -d {RANGE} -j MASQUERADE"
    );
    lab.hosts().iter().try_for_each(|host| host.netns.run("sh", &["-ec", &rules]).map(drop))
}

/// Returns the path between the hosts themselves. No container's path can be cheaper.
pub(super) fn bare_hosts(lab: &Lab) -> Result<Path> {
    let hosts = lab.hosts();
    Path::new("bare hosts", [0, 1].map(|host| hosts[host].netns.clone()), hosts[1].address.into())
}

pub(super) fn veth_pair(lab: &Lab) -> Result<Path> {
    let ends = namespaces(lab, "veth")?;
    ends[0].ip(&format!("link add eth0 mtu 1450 type veth peer name eth0 mtu 1450 netns {}", ends[1].name()))?;
    on_one_subnet("veth pair", ends)
}

/// Creates a VXLAN device and a bridge on two hosts, with a namespace behind each bridge.
pub(super) fn vxlan(lab: &Lab) -> Result<Path> {
    let ends = namespaces(lab, "by-hand")?;

    for (index, host) in lab.hosts().iter().enumerate() {
        let peer = lab.hosts()[1 - index].address;
        let vxlan = format!("type vxlan id 100 local {} remote {peer} dev {LAN_INTERFACE} dstport 4789", host.address);
        let veth = format!("type veth peer name eth0 mtu 1450 netns {}", ends[index].name());

        add_bridge(&host.netns, "br0")?;
        host.netns.ip(&format!("link add vx0 mtu 1450 master br0 up {vxlan}"))?;
        host.netns.ip(&format!("link add port0 mtu 1450 master br0 up {veth}"))?;
    }
    on_one_subnet("VXLAN by hand", ends)
}

/// Creates flannel's host-gw layout: a bridge with a subnet on each host, and a route to the other host.
pub(super) fn host_gw(lab: &Lab) -> Result<Path> {
    let ends = namespaces(lab, "host-gw")?;

    for (host, end) in lab.hosts().iter().zip(&ends) {
        add_bridge(&host.netns, "cni0")?;
        host.netns.ip(&format!("link add port1 master cni0 up type veth peer name eth0 netns {}", end.name()))?;
    }

    let address = route_between(lab, &ends, "cni0", [1, 2])?;
    Path::new("flannel's host-gw layout", ends, address.into())
}

/// Creates Calico's layout, without its rules: the hosts route to each container's veth pair.
pub(super) fn routed_veth(lab: &Lab) -> Result<Path> {
    let ends = namespaces(lab, "routed")?;

    for (host, end) in lab.hosts().iter().zip(&ends) {
        host.netns.ip(&format!("link add cali0 up type veth peer name eth0 netns {}", end.name()))?;
    }

    let address = route_between(lab, &ends, "cali0", [3, 4])?;
    Path::new("routed veth", ends, address.into())
}

fn namespaces(lab: &Lab, name: &str) -> Result<[Netns; 2]> {
    Ok([lab.netns(&format!("{name}-0"))?, lab.netns(&format!("{name}-1"))?])
}

fn add_bridge(host: &Netns, name: &str) -> Result<()> {
    host.ip(&format!("link add {name} up type bridge"))?;

    // Pontoon has the same setting in its namespace. Without the setting, only a peer's bridge would pay for iptables.
    only_switch(host)
}

fn on_one_subnet(name: &str, ends: [Netns; 2]) -> Result<Path> {
    for (number, end) in (1..).zip(&ends) {
        end.ip(&format!("addr add 10.99.0.{number}/24 dev eth0"))?;
        end.ip("link set eth0 up")?;
    }
    Path::new(name, ends, [10, 99, 0, 2].into())
}

/// Gives each end the subnet with its number, behind the interface `gateway` of its host. Returns the address of the
/// second end.
fn route_between(lab: &Lab, ends: &[Netns; 2], gateway: &str, subnets: [u8; 2]) -> Result<Ipv4Addr> {
    for (index, host) in lab.hosts().iter().enumerate() {
        let own = subnets[index];
        let peer = lab.hosts()[1 - index].address;

        host.netns.ip(&format!("addr add 10.99.{own}.1/24 dev {gateway}"))?;
        host.netns.ip(&format!("route add 10.99.{}.0/24 via {peer}", subnets[1 - index]))?;

        ends[index].ip(&format!("addr add 10.99.{own}.2/24 dev eth0"))?;
        ends[index].ip("link set eth0 up")?;
        ends[index].ip(&format!("route add default via 10.99.{own}.1"))?;
    }
    Ok(Ipv4Addr::new(10, 99, subnets[1], 2))
}
