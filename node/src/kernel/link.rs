//! Links: bridges, VXLAN devices and veth pairs.

use std::fmt;
use std::net::IpAddr;
use std::os::fd::RawFd;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, BridgePortState, In6AddrGenMode, InfoBridge, InfoBridgePort, InfoData, InfoKind,
    InfoPortData, InfoVeth, InfoVxlan, LinkAttribute, LinkExtentMask, LinkFlags, LinkInfo, LinkMessage, State,
};
use pontoon_rules::dataplane::object::{Bridge, Ipv6, Port, VethPeer, Vxlan};
use pontoon_store::model::encryption::Transport;
use pontoon_store::model::id::Mac;
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan, LinkWireguard};

use super::error::{KernelError, Refusal};
use super::socket::Netlink;

/// Maximum number of MACs that a bridge learns. A container can send from any number of MACs.
const MAX_LEARNED: u32 = 4096;

/// Seconds for which a VXLAN device keeps a learned entry. No frame uses such an entry, so the entry only takes memory.
const LEARNED_LIFE: u32 = 10;

/// Interface index that selects no particular interface in a request.
pub(super) const ANY_INDEX: u32 = 0;

/// Index of the bridge for a link on no bridge.
pub(super) const NO_MASTER: u32 = 0;

/// Link as reported by the kernel.
#[derive(Debug, Clone)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    /// Description. Empty if the link has none.
    pub(super) alias: String,
    pub(super) mac: Option<Mac>,
    pub(super) mtu: u32,
    pub(super) up: bool,
    pub(super) loopback: bool,
    /// Interface group. 0 is the default group.
    pub(super) group: u32,
    /// Index of the bridge.
    pub(super) master: Option<u32>,
    /// Index of the veth peer or of the macvlan's card, in that link's namespace.
    pub(super) peer_index: Option<u32>,
    /// Id of the namespace of the link's socket or veth peer. `None`: the link's own namespace.
    pub(super) peer_netns: Option<i32>,
    pub(super) kind: Option<InfoKind>,
    pub(super) data: Option<InfoData>,
    /// Options of the link as a bridge port.
    pub(super) port: Vec<InfoBridgePort>,
    /// True if the interface has no link-local address. Also true with an MTU below 1280, because the kernel then
    /// disables IPv6.
    pub(super) no_link_local: bool,
    /// IPv6 mode.
    pub(super) ipv6: Ipv6,
    /// True if the operational state of the link is up or unknown.
    pub(super) carrier: bool,
}

impl Link {
    pub(super) fn parse(message: LinkMessage) -> Self {
        let flags = message.header.flags;
        let mut link = Self {
            index: message.header.index,
            name: String::new(),
            alias: String::new(),
            mac: None,
            mtu: 0,
            up: flags.contains(LinkFlags::Up),
            loopback: flags.contains(LinkFlags::Loopback),
            group: 0,
            master: None,
            peer_index: None,
            peer_netns: None,
            kind: None,
            data: None,
            port: Vec::new(),
            no_link_local: true,
            ipv6: Ipv6::Off,
            carrier: false,
        };

        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::IfAlias(alias) => link.alias = alias,
                LinkAttribute::Address(bytes) => link.mac = bytes.try_into().ok().and_then(Mac::new),
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Controller(index) => link.master = (index != NO_MASTER).then_some(index),
                LinkAttribute::Link(index) => link.peer_index = Some(index),
                LinkAttribute::LinkNetNsId(id) => link.peer_netns = Some(id),
                LinkAttribute::Group(group) => link.group = group,
                LinkAttribute::LinkInfo(infos) => link.take_info(infos),
                LinkAttribute::AfSpecUnspec(families) => {
                    link.no_link_local = !families.iter().any(generates_link_local);
                    link.ipv6 = families.iter().find_map(ipv6_of).unwrap_or(Ipv6::Off);
                }
                // Devices without carrier detection, such as VXLAN devices, are in the unknown state.
                LinkAttribute::OperState(state) => link.carrier = matches!(state, State::Up | State::Unknown),
                _ => {}
            }
        }
        link
    }

    pub(super) fn is(&self, kind: &InfoKind) -> bool {
        self.kind.as_ref() == Some(kind)
    }

    /// Returns whether two links in different namespaces are the ends of one veth pair. An index is unique in its
    /// namespace only, so each link has to refer to the other.
    pub(super) fn is_pair(&self, other: &Self) -> bool {
        let refers_to = |from: &Self, to: &Self| from.is(&InfoKind::Veth) && from.peer_index == Some(to.index);
        refers_to(self, other) && refers_to(other, self)
    }

    /// Returns whether options of the bridge port differ from the defaults of a new port. Ignores learning and
    /// isolation. `unknown_unicast`: the port should get the frames to unknown MACs.
    pub(super) fn is_port_altered(&self, unknown_unicast: bool, hairpin: bool) -> bool {
        use InfoBridgePort::{
            BroadcastFlood, FastLeave, Guard, HairpinMode, Locked, Mab, MulticastFlood, MulticastToUnicast,
            NeighSupress, Protect, ProxyARP, ProxyARPWifi, State, UnicastFlood, VlanTunnel,
        };

        self.port.iter().any(|option| match option {
            HairpinMode(on) => *on != hairpin,
            Guard(on)
            | Protect(on)
            | FastLeave(on)
            | ProxyARP(on)
            | ProxyARPWifi(on)
            | MulticastToUnicast(on)
            | VlanTunnel(on)
            | NeighSupress(on)
            | Locked(on)
            | Mab(on) => *on,
            UnicastFlood(on) => *on != unknown_unicast,
            MulticastFlood(on) | BroadcastFlood(on) => !on,
            State(state) => self.carrier && *state != BridgePortState::Forwarding,
            _ => false,
        })
    }

    /// Returns whether the link is a bridge in this interface group, which marks the daemon's bridges.
    pub(super) fn is_bridge_of(&self, group: u32) -> bool {
        self.is(&InfoKind::Bridge) && self.group == group
    }

    /// Returns whether the link is an end of an outer port. The daemon's interface group marks both ends.
    pub(super) fn is_outer_port(&self, group: u32) -> bool {
        self.is(&InfoKind::Veth) && self.group == group
    }

    fn take_info(&mut self, infos: Vec<LinkInfo>) {
        for info in infos {
            match info {
                LinkInfo::Kind(kind) => self.kind = Some(kind),
                LinkInfo::Data(data) => self.data = Some(data),
                LinkInfo::PortData(InfoPortData::BridgePort(port)) => self.port = port,
                _ => {}
            }
        }
    }
}

/// Returns whether the settings of an address family give a link an IPv6 link-local address.
fn generates_link_local(family: &AfSpecUnspec) -> bool {
    let AfSpecUnspec::Inet6(attributes) = family else { return false };
    attributes
        .iter()
        .any(|attribute| matches!(attribute, AfSpecInet6::AddrGenMode(mode) if *mode != In6AddrGenMode::None))
}

/// Returns the IPv6 mode of a link, or `None` if the attribute is not about IPv6.
fn ipv6_of(family: &AfSpecUnspec) -> Option<Ipv6> {
    let AfSpecUnspec::Inet6(attributes) = family else { return None };
    attributes.iter().find_map(|attribute| match attribute {
        AfSpecInet6::DevConf(conf) if conf.disable_ipv6 != 0 => Some(Ipv6::Off),
        AfSpecInet6::DevConf(conf) if conf.accept_ra != 0 || conf.accept_redirects != 0 => Some(Ipv6::Obedient),
        AfSpecInet6::DevConf(_) => Some(Ipv6::Static),
        _ => None,
    })
}

/// Returns the default options of a new bridge port.
pub(super) fn new_port() -> Vec<InfoBridgePort> {
    vec![
        InfoBridgePort::HairpinMode(false),
        InfoBridgePort::Guard(false),
        InfoBridgePort::Protect(false),
        InfoBridgePort::FastLeave(false),
        InfoBridgePort::ProxyARP(false),
        InfoBridgePort::ProxyARPWifi(false),
        InfoBridgePort::MulticastToUnicast(false),
        InfoBridgePort::VlanTunnel(false),
        InfoBridgePort::NeighSupress(false),
        InfoBridgePort::Mab(false),
        InfoBridgePort::Locked(false),
        InfoBridgePort::UnicastFlood(true),
        InfoBridgePort::MulticastFlood(true),
        InfoBridgePort::BroadcastFlood(true),
        InfoBridgePort::State(BridgePortState::Forwarding),
    ]
}

/// Settings to change on a link. `None` and empty fields stay unchanged.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) alias: Option<String>,
    pub(super) mac: Option<Mac>,
    pub(super) mtu: Option<u32>,
    /// Index of the bridge. [`NO_MASTER`] removes the link from its bridge.
    pub(super) master: Option<u32>,
    pub(super) port: Vec<InfoBridgePort>,
    pub(super) bridge: Vec<InfoBridge>,
    /// Switches the learning of a VXLAN device.
    pub(super) learning: Option<bool>,
    /// Disables the link-local address, so that the interface sends no packets of its own.
    pub(super) no_link_local: bool,
    pub(super) up: Option<bool>,
}

/// Returns a request for links, without their statistics.
fn request(index: u32, filter: Option<LinkAttribute>) -> RouteNetlinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes.push(LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]));
    message.attributes.extend(filter);
    RouteNetlinkMessage::GetLink(message)
}

fn link_in(answer: RouteNetlinkMessage) -> Option<Link> {
    if let RouteNetlinkMessage::NewLink(link) = answer { Some(Link::parse(link)) } else { None }
}

/// Lists all links: `ip -d link show`.
pub(super) fn list(netlink: &mut Netlink) -> Result<Vec<Link>, Refusal> {
    Ok(netlink.dump(&request(ANY_INDEX, None))?.into_iter().filter_map(link_in).collect())
}

/// Lists the bridges: `ip -d link show type bridge`. A kernel without the module of bridges ignores the filter.
pub(super) fn bridges(netlink: &mut Netlink) -> Result<Vec<Link>, Refusal> {
    let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]);
    let links = netlink.dump(&request(ANY_INDEX, Some(kind)))?.into_iter().filter_map(link_in);
    Ok(links.filter(|link| link.is(&InfoKind::Bridge)).collect())
}

/// Lists the ports of a bridge: `ip -d link show master BRIDGE`.
pub(super) fn ports(netlink: &mut Netlink, bridge: u32) -> Result<Vec<Link>, Refusal> {
    let answers = netlink.dump(&request(ANY_INDEX, Some(LinkAttribute::Controller(bridge))))?;
    Ok(answers.into_iter().filter_map(link_in).collect())
}

/// Returns the link with this name, or `None` if no such link exists: `ip -d link show dev NAME`.
pub(super) fn find(netlink: &mut Netlink, name: &str) -> Result<Option<Link>, Refusal> {
    Ok(netlink.get(request(ANY_INDEX, Some(LinkAttribute::IfName(name.to_owned()))))?.and_then(link_in))
}

/// Returns the link with this index, or `None` if no such link exists.
pub(super) fn at(netlink: &mut Netlink, index: u32) -> Result<Option<Link>, Refusal> {
    Ok(netlink.get(request(index, None))?.and_then(link_in))
}

fn make(netlink: &mut Netlink, link: LinkMessage) -> Result<(), Refusal> {
    netlink.run(netlink.handle.link().add(link).execute())
}

/// `ip link add NAME group GROUP address MAC mtu N type bridge forward_delay 0 mcast_snooping 0 fdb_max_learned 4096`
pub(super) fn add_bridge(netlink: &mut Netlink, bridge: &Bridge, group: u32) -> Result<(), Refusal> {
    let link = LinkMessageBuilder::<LinkBridge>::new(&bridge.name).link_group(group);
    let link = link.address(bridge.mac.bytes().to_vec()).mtu(bridge.mtu);
    // Even without STP, the kernel reports each new port again after the delay, and each report would cost a pass.
    let link = link.forward_delay(0);
    // Linux before 6.7 ignores the limit.
    make(netlink, link.mcast_snooping(bridge.mcast_snooping).fdb_max_learned(MAX_LEARNED).build())
}

/// `ip link add NAME netns OURS address MAC mtu N type vxlan id VNI local VTEP dstport PORT nolearning proxy`. The
/// kernel creates the device in our namespace, and its UDP socket in the namespace of `netlink`.
pub(super) fn add_vxlan(netlink: &mut Netlink, overlay: RawFd, vxlan: &Vxlan, checksums: bool) -> Result<(), Refusal> {
    let tunnel = &vxlan.tunnel;
    let link = LinkVxlan::new(&vxlan.name, vxlan.vni.get())
        .setns_by_fd(overlay)
        .address(vxlan.mac.bytes().to_vec())
        .mtu(vxlan.mtu);
    let link = match tunnel.local {
        Some(IpAddr::V4(local)) => link.local(local),
        Some(IpAddr::V6(local)) => link.local6(local),
        None => link,
    };
    let link = link.udp_csum(sends_checksums(vxlan, checksums));
    make(netlink, link.port(tunnel.port).learning(false).proxy(tunnel.proxy).build())
}

/// Returns whether a device must send UDP checksums. The daemon's option concerns only plain VXLAN over IPv4.
pub(super) fn sends_checksums(vxlan: &Vxlan, option: bool) -> bool {
    option || vxlan.transport != Transport::Plain || !matches!(vxlan.tunnel.local, Some(IpAddr::V4(_)))
}

/// `ip link add NAME netns OURS type wireguard`. The device's UDP socket stays in the namespace of the request.
pub(super) fn add_wireguard(netlink: &mut Netlink, overlay: RawFd, name: &str) -> Result<(), Refusal> {
    make(netlink, LinkWireguard::new(name).setns_by_fd(overlay).build())
}

/// `ip link add PORT mtu N type veth peer name NAME netns SANDBOX address MAC mtu N`
pub(super) fn add_veth(netlink: &mut Netlink, port: &Port, peer: &VethPeer, sandbox: RawFd) -> Result<(), Refusal> {
    let other = LinkUnspec::new_with_name(&peer.ifname).setns_by_fd(sandbox);
    let other = InfoVeth::Peer(other.address(peer.mac.bytes().to_vec()).mtu(peer.mtu).build());
    let link = LinkVeth::new(&port.name, &peer.ifname).mtu(port.mtu);
    make(netlink, link.set_info_data(InfoData::Veth(other)).build())
}

/// `ip link add NAME group GROUP mtu N type veth peer name NAME netns OURS group GROUP address MAC mtu MAX`
pub(super) fn add_outer_port(
    host: &mut Netlink,
    inner: &VethPeer,
    mtu: u32,
    group: u32,
    overlay: RawFd,
) -> Result<(), Refusal> {
    let other = LinkUnspec::new_with_name(&inner.ifname).setns_by_fd(overlay).link_group(group);
    let other = InfoVeth::Peer(other.address(inner.mac.bytes().to_vec()).mtu(inner.mtu).build());
    let link = LinkVeth::new(&inner.ifname, &inner.ifname).link_group(group).mtu(mtu);
    make(host, link.set_info_data(InfoData::Veth(other)).build())
}

/// `ip link set dev OLD down; ip link set dev OLD name NEW`. Linux before 6.2 cannot rename an interface that is up.
pub(super) fn rename(netlink: &mut Netlink, index: u32, name: &str) -> Result<(), Refusal> {
    for link in [LinkUnspec::new_with_index(index).down(), LinkUnspec::new_with_index(index).name(name)] {
        netlink.run(netlink.handle.link().change(link.build()).execute())?;
    }
    Ok(())
}

/// `ip link del dev NAME`
pub(super) fn delete(netlink: &mut Netlink, index: u32) -> Result<(), Refusal> {
    netlink.run(netlink.handle.link().del(index).execute())
}

/// Setting that the kernel has refused.
pub(super) struct RefusedSetting {
    /// Name of the setting in messages.
    setting: &'static str,
    refusal: Refusal,
}

impl RefusedSetting {
    /// Returns the error for a link with this description.
    pub(super) fn into_error(self, link: fmt::Arguments<'_>) -> KernelError {
        KernelError::netlink(format!("set {} of {link}", self.setting))(self.refusal)
    }
}

/// `ip link set dev NAME [alias TEXT] [address MAC] [mtu N] [addrgenmode none] [master BRIDGE] [type bridge …] [type bridge_slave …]
/// [type vxlan …] [up|down]`. Sends a separate request for each setting, and continues after a refusal. rtnetlink's `set`
/// would silently ignore the options of a link kind.
pub(super) fn set(netlink: &mut Netlink, index: u32, settings: Settings) -> Vec<RefusedSetting> {
    let mut refused = Vec::new();
    for Change { setting, request } in changes(index, settings) {
        match netlink.run(netlink.handle.link().change(request).execute()) {
            Ok(()) => {}
            // An interface without IPv6 has no link-local address.
            Err(Refusal { errno: libc::EAFNOSUPPORT, .. }) if setting == ADDRGENMODE => {}
            Err(refusal) => refused.push(RefusedSetting { setting, refusal }),
        }
    }
    refused
}

/// Like [`set`], but returns the first refusal as an error.
pub(super) fn set_all(netlink: &mut Netlink, link: &Link, settings: Settings) -> Result<(), KernelError> {
    let first = set(netlink, link.index, settings).into_iter().next();
    first.map_or(Ok(()), |refused| Err(refused.into_error(format_args!("{}", link.name))))
}

const ADDRGENMODE: &str = "addrgenmode";

/// Request that changes one setting of a link.
struct Change {
    /// Name of the setting in messages.
    setting: &'static str,
    request: LinkMessage,
}

/// Returns one request for each changed setting, in the necessary order. The MTU comes before `addrgenmode`, because
/// the kernel has no IPv6 on an interface with an MTU below 1280. Port options come after the bridge, and `up` comes
/// last.
fn changes(index: u32, settings: Settings) -> Vec<Change> {
    let link = || LinkUnspec::new_with_index(index);
    let mut changes = Vec::new();
    let mut add = |setting, request| changes.push(Change { setting, request });

    if let Some(alias) = settings.alias {
        add("alias", link().append_extra_attribute(LinkAttribute::IfAlias(alias)).build());
    }
    if let Some(mac) = settings.mac {
        add("address", link().address(mac.bytes().to_vec()).build());
    }
    if let Some(mtu) = settings.mtu {
        add("mtu", link().mtu(mtu).build());
    }
    if settings.no_link_local {
        let none = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        add(ADDRGENMODE, link().append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![none])).build());
    }

    if let Some(master) = settings.master {
        add("master", link().controller(master).build());
    }
    for option in settings.bridge {
        let bridge = LinkMessageBuilder::<LinkBridge>::new_with_info_kind(InfoKind::Bridge).index(index);
        add("bridge options", bridge.append_info_data(option).build());
    }
    for option in settings.port {
        add("bridge port options", LinkBridgePort::new(index).append_info_data(option).build());
    }
    if let Some(learning) = settings.learning {
        let vxlan = LinkMessageBuilder::<LinkVxlan>::new_with_info_kind(InfoKind::Vxlan).index(index);
        add("learning", vxlan.append_info_data(InfoVxlan::Learning(learning)).ageing(LEARNED_LIFE).build());
    }

    match settings.up {
        Some(true) => add("up", link().up().build()),
        Some(false) => add("down", link().down().build()),
        None => {}
    }
    changes
}
