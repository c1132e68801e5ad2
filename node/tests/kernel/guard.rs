//! Tests that a container cannot impersonate another container, and cannot fill a bridge's forwarding table.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;
use std::thread;
use std::time::Instant;

use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, sendto, socket};
use pontoon_node::kernel::Kernel;
use pontoon_node::plan::containers::labels::keys::ALLOW_ROUTERS;
use pontoon_node::plan::dataplane::observed::SandboxState;
use pontoon_store::model::id::NetworkId;

use crate::lab::{Cluster1, Host, Lan, Netns, enter, wait_for};

type Mac = [u8; 6];

const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const ROUTER_ADVERTISEMENT: u8 = 134;
const REDIRECT: u8 = 137;

/// Returns the MAC of the endpoint with the address 10.0.0.N.
fn mac(last: u8) -> Mac {
    [2, 0x42, 10, 0, 0, last]
}

fn ethernet(to: Mac, from: Mac, kind: u16, payload: &[u8]) -> Vec<u8> {
    let mut frame = [to, from].concat();
    frame.extend(kind.to_be_bytes());
    frame.extend(payload);
    frame.resize(frame.len().max(60), 0);
    frame
}

fn arp_reply(to: Mac, from: Mac, sender: (Mac, Ipv4Addr)) -> Vec<u8> {
    let mut payload = vec![0, 1, 8, 0, 6, 4, 0, 2];
    payload.extend(sender.0);
    payload.extend(sender.1.octets());
    payload.extend(to);
    payload.extend([10, 0, 0, 2]);
    ethernet(to, from, 0x0806, &payload)
}

fn ipv4(to: Mac, from: Mac, source: &str, port: u16) -> Vec<u8> {
    let mut payload = vec![0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0];
    payload.extend(source.parse::<Ipv4Addr>().unwrap().octets());
    payload.extend([10, 0, 0, 2]);
    payload.extend([0, 67]);
    payload.extend(port.to_be_bytes());
    payload.extend([0, 8, 0, 0]);
    ethernet(to, from, 0x0800, &payload)
}

fn ndp(to: Mac, from: Mac, source: &str, kind: u8, target: &str) -> Vec<u8> {
    let ip = |text: &str| text.parse::<Ipv6Addr>().unwrap().octets();
    let mut payload = vec![0x60, 0, 0, 0, 0, 24, 58, 255];
    payload.extend(ip(source));
    payload.extend(ip("fe80::1"));
    payload.extend([kind, 0, 0, 0, 0x20, 0, 0, 0]);
    payload.extend(ip(target));
    ethernet(to, from, 0x86dd, &payload)
}

/// Adds a tag of VLAN 0 to a frame. The receiver removes the tag.
fn tagged(mut frame: Vec<u8>, protocol: u16) -> Vec<u8> {
    let [a, b] = protocol.to_be_bytes();
    frame.splice(12..12, [a, b, 0, 0]);
    frame
}

/// Sends frames from a container's eth0, with a raw socket.
fn send(from: &Netns, frames: impl Iterator<Item = Vec<u8>> + Send + 'static) {
    send_by(from, "eth0", frames);
}

#[allow(unsafe_code, reason = "nix makes an address of a packet socket of the system's structure only")]
fn send_by(from: &Netns, ifname: &'static str, frames: impl Iterator<Item = Vec<u8>> + Send + 'static) {
    let path = from.path();
    let sending = thread::spawn(move || {
        enter(&path);
        let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::empty(), None).unwrap();
        let index = i32::try_from(if_nametoindex(ifname).unwrap()).unwrap();
        let family = u16::try_from(libc::AF_PACKET).unwrap();
        let raw = libc::sockaddr_ll {
            sll_family: family,
            sll_protocol: 0,
            sll_ifindex: index,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [0; 8],
        };
        let length = libc::socklen_t::try_from(size_of::<libc::sockaddr_ll>()).unwrap();
        // SAFETY: `raw` is a complete address of its family, and `length` is its size.
        let to = unsafe { LinkAddr::from_raw((&raw const raw).cast(), Some(length)) }.unwrap();
        for frame in frames {
            sendto(fd.as_raw_fd(), &frame, &to, MsgFlags::empty()).unwrap();
        }
    });
    sending.join().unwrap();
}

fn send_one(from: &Netns, frame: Vec<u8>) {
    send(from, std::iter::once(frame));
}

/// Returns the number of forged frames of a kind that the guard, an nftables table of the host, has dropped.
fn dropped(host: &Host, kind: &str) -> u64 {
    let counter = host.overlay(&format!("nft list counter bridge {} forged_{kind}", host.names.table()));
    let packets = counter.split("packets ").nth(1).and_then(|rest| rest.split_whitespace().next());
    packets.unwrap().parse().unwrap()
}

/// Creates a network with a victim and an attacker on the first host, and a third container on the second host.
pub(crate) fn scene(hosts: [&Host; 2], containers: [&Netns; 3]) -> Cluster1 {
    let mut cluster = Cluster1::new(&hosts);
    cluster.network(10, 65_536, &["10.0.0.0/24", "fd00:10::/64"], true);
    for ((id, container), host) in (2..).zip(containers).zip([hosts[0], hosts[0], hosts[1]]) {
        let addresses = [format!("10.0.0.{id}"), format!("fd00:10::{id}")];
        cluster.endpoint(id, 10, host.id, &addresses.each_ref().map(String::as_str), container);
    }
    hosts.iter().for_each(|host| drop(host.settle(&cluster.state)));
    cluster
}

/// Returns forged frames of the attacker in [`scene`], each with the name of its counter.
fn forged_frames() -> Vec<(&'static str, Vec<u8>)> {
    let (me, local, remote) = (mac(3), mac(2), mac(4));
    let far4: Ipv4Addr = "10.0.0.4".parse().unwrap();
    vec![
        ("mac", ethernet(local, mac(4), 0x88b5, &[])),
        ("mac", ethernet(local, mac(2), 0x0800, &[])),
        ("mac", ethernet(local, me, 0x8100, &[0, 0, 0x81, 0, 0, 0, 8, 6])),
        ("arp", arp_reply(local, me, (me, far4))),
        ("arp", arp_reply(remote, me, (me, "10.0.0.2".parse().unwrap()))),
        ("arp", arp_reply(local, me, (remote, "10.0.0.3".parse().unwrap()))),
        ("source", ipv4(local, me, "10.0.0.4", 9)),
        ("source", ipv4(remote, me, "10.0.0.2", 9)),
        ("source", ndp(local, me, "fd00:10::4", 135, "fd00:10::2")),
        ("neighbour", ndp(local, me, "fe80::3", NEIGHBOUR_ADVERTISEMENT, "fd00:10::4")),
        ("neighbour", ndp(remote, me, "fd00:10::3", NEIGHBOUR_ADVERTISEMENT, "fd00:10::2")),
        ("router", ndp(local, me, "fe80::3", ROUTER_ADVERTISEMENT, "::")),
        ("router", ndp(remote, me, "fe80::3", REDIRECT, "::")),
        ("dhcp", ipv4(local, me, "10.0.0.3", 68)),
        // The guard checks the content behind a VLAN tag, and knows the owners of link-local addresses.
        ("mac", tagged(arp_reply(local, me, (me, far4)), 0x8100)),
        ("mac", tagged(arp_reply(local, me, (me, far4)), 0x88a8)),
        ("mac", tagged(ndp(local, me, "fe80::3", ROUTER_ADVERTISEMENT, "::"), 0x8100)),
        ("neighbour", ndp(local, me, "fe80::3", NEIGHBOUR_ADVERTISEMENT, "fe80::42:aff:fe00:4")),
        // Frames that only one check keeps off the fast path.
        ("dhcp", ipv4(remote, me, "10.0.0.3", 546)),
        ("source", ndp(local, me, "fd00:10::4", 128, "::")),
        ("router", ndp(local, me, "fd00:10::3", ROUTER_ADVERTISEMENT, "::")),
    ]
}

#[test]
fn the_fast_path_forwards_no_forged_frame() {
    let lan = Lan::new();
    let (one, two) = (Host::on(&lan, 1), Host::on(&lan, 2));
    one.use_fast_path();
    two.use_fast_path();
    let (victim, attacker, far) = (Netns::new("c"), Netns::new("c"), Netns::new("c"));
    scene([&one, &two], [&victim, &attacker, &far]);
    let facts = || one.with(|kernel| kernel.facts(None).unwrap());
    send_one(&attacker, ipv4(mac(2), mac(4), "10.0.0.3", 9));
    assert_eq!((facts().forged["mac"], dropped(&one, "mac")), (1, 0));
    for (number, (_, frame)) in forged_frames().into_iter().enumerate() {
        send_one(&attacker, frame);
        assert_eq!(facts().fast_frames, 0, "frame {number}");
    }
    send_one(&attacker, ipv4(mac(2), mac(3), "10.0.0.3", 9));
    assert_eq!(facts().fast_frames, 1);
    // The other host checks the frames from the VXLAN device.
    one.overlay(&format!("nft delete table bridge {}", one.names.table()));
    send_one(&attacker, ipv4(mac(4), mac(3), "10.0.0.3", 68));
    wait_for("the other host's guard", || dropped(&two, "dhcp") == 1);
}

#[test]
fn nobody_speaks_as_somebody_else() {
    let lan = Lan::new();
    let (one, two) = (Host::on(&lan, 1), Host::on(&lan, 2));
    let (victim, attacker, far) = (Netns::new("c"), Netns::new("c"), Netns::new("c"));
    let mut cluster = scene([&one, &two], [&victim, &attacker, &far]);
    for address in ["10.0.0.2", "10.0.0.4", "fd00:10::2", "fd00:10::4"] {
        wait_for(address, || attacker.pings(address));
    }
    let (me, local, remote) = (mac(3), mac(2), mac(4));
    for (number, (kind, frame)) in forged_frames().iter().enumerate() {
        let (before, received) = (dropped(&one, kind), victim.received());
        send(&attacker, std::iter::repeat_n(frame.clone(), 5));
        assert_eq!(dropped(&one, kind), before + 5, "{kind}, frame {number}");
        // The victim may receive a few frames from other kernels.
        assert!(victim.received() < received + 5, "{kind}, frame {number}");
    }
    // The guard accepts source addresses without a lease, because a container may be a router.
    let own = "10.0.0.200".parse().unwrap();
    for frame in [
        ipv4(local, me, "192.0.2.1", 9),
        ipv4(local, me, "10.0.0.200", 9),
        arp_reply(local, me, (me, own)),
        ndp(local, me, "fe80::3", NEIGHBOUR_ADVERTISEMENT, "fd00:10::200"),
        ndp(local, me, "fe80::3", NEIGHBOUR_ADVERTISEMENT, "fd00:10::3"),
    ] {
        let received = victim.received();
        send_one(&attacker, frame);
        wait_for("a frame of one's own", || victim.received() > received);
    }

    // Without a guard on the first host, the second host's guard drops the router advertisement.
    one.overlay(&format!("nft delete table bridge {}", one.names.table()));
    let (before, received) = (dropped(&two, "router"), far.received());
    send_one(&attacker, ndp(remote, me, "fe80::3", ROUTER_ADVERTISEMENT, "::"));
    wait_for("the other host's guard", || dropped(&two, "router") == before + 1);
    assert_eq!(far.received(), received);
    one.settle(&cluster.state);

    // The network's label allows router advertisements.
    cluster.state.networks.get_mut(&NetworkId(10)).unwrap().labels.insert(ALLOW_ROUTERS.into(), "true".into());
    one.settle(&cluster.state);
    two.settle(&cluster.state);
    let received = far.received();
    send_one(&attacker, ndp(remote, me, "fe80::3", ROUTER_ADVERTISEMENT, "::"));
    wait_for("a router that is allowed", || far.received() > received);
}

/// On the gateway bridge, a container can neither receive a neighbour's packets nor become the host's IPv6 router.
#[test]
fn nobody_takes_a_neighbours_way_out() {
    let lan = Lan::new();
    let one = Host::on(&lan, 1);
    let (victim, attacker) = (Netns::new("c"), Netns::new("c"));
    let mut cluster = Cluster1::new(&[&one]);
    cluster.network(10, 65_536, &["10.0.0.0/24"], false);
    cluster.endpoint(2, 10, one.id, &["10.0.0.2"], &victim);
    cluster.endpoint(3, 10, one.id, &["10.0.0.3"], &attacker);
    one.settle(&cluster.state);
    assert!(victim.pings("192.168.140.1") && attacker.pings("192.168.140.1"));
    let mac_of = |netns: &Netns, ifname: &str| -> Mac {
        let shown = netns.run(&format!("ip -o link show {ifname}"));
        let text = shown.split("link/ether ").nth(1).unwrap().split(' ').next().unwrap();
        let bytes: Vec<u8> = text.split(':').map(|part| u8::from_str_radix(part, 16).unwrap()).collect();
        bytes.try_into().unwrap()
    };
    let (theirs, me) = (mac_of(&victim, "eth1"), mac_of(&attacker, "eth1"));
    let gateway = mac_of(&one.netns, "pontoon_gw");
    let address = victim.run("ip -4 -o addr show dev eth1");
    let address: Ipv4Addr = address.split("inet ").nth(1).unwrap().split('/').next().unwrap().parse().unwrap();
    let mut frames = vec![arp_reply(gateway, me, (me, address)), ethernet(gateway, theirs, 0x88b5, &[])];
    frames.extend((0..5_000_u32).map(|number| {
        let [a, b, c, d] = number.to_be_bytes();
        ethernet(gateway, [2, 1, a, b, c, d], 0x88b5, &[])
    }));
    send_by(&attacker, "eth1", frames.into_iter());
    let before = attacker.received_by("eth1");
    for _ in 0..5 {
        assert!(victim.pings("192.168.140.1"));
    }
    assert!(attacker.received_by("eth1") <= before + 1, "it reads its neighbour's answers");
    send_by(
        &attacker,
        "eth1",
        std::iter::once(ndp([0x33, 0x33, 0, 0, 0, 1], me, "fe80::3", ROUTER_ADVERTISEMENT, "::")),
    );
    let routes = one.netns.run("ip -6 route show default");
    assert!(!routes.contains("pontoon_gw"), "{routes}");
}

#[test]
fn the_guard_is_repaired_and_follows_the_endpoints() {
    let lan = Lan::new();
    let (one, two) = (Host::on(&lan, 1), Host::on(&lan, 2));
    let (victim, attacker, far) = (Netns::new("c"), Netns::new("c"), Netns::new("c"));
    let mut cluster = scene([&one, &two], [&victim, &attacker, &far]);
    let table = one.names.table();
    let drop_source = "ip saddr 10.0.0.3 drop";
    for damage in [
        format!("nft flush set bridge {table} stations"),
        format!("nft insert rule bridge {table} guarded {drop_source}"),
        format!("nft delete element bridge {table} doors {{ \"v3\" }}"),
        format!("nft delete table bridge {table}"),
        format!("nft flush chain bridge {table} gate"),
    ] {
        one.overlay(&damage);
        assert_eq!(one.settle(&cluster.state).steps.len(), 1, "{damage}");
    }
    // After a restart, the table is unchanged.
    let mut one = one;
    one.start();
    assert_eq!(one.pass(&cluster.state).steps.len(), 0);
    // A container may use an address until an endpoint has a lease for the address.
    let address: IpAddr = "10.0.0.5".parse().unwrap();
    let received = victim.received();
    send_one(&attacker, ipv4(mac(2), mac(3), "10.0.0.5", 9));
    wait_for("a frame from a free address", || victim.received() > received);
    let extra = Netns::new("c");
    cluster.endpoint(5, 10, two.id, &["10.0.0.5"], &extra);
    assert!(cluster.state.endpoints.values().any(|e| e.addresses.contains(&address)));
    one.settle(&cluster.state);
    let before = dropped(&one, "source");
    send_one(&attacker, ipv4(mac(2), mac(3), "10.0.0.5", 9));
    assert_eq!(dropped(&one, "source"), before + 1);
    assert!(attacker.pings("10.0.0.2") && attacker.pings("10.0.0.4"));
}

#[test]
fn a_container_with_too_many_routes_is_left_alone_and_the_others_are_not() {
    let lan = Lan::new();
    let one = Host::on(&lan, 1);
    let (greedy, other) = (Netns::new("c"), Netns::new("c"));
    let mut cluster = Cluster1::new(&[&one]);
    cluster.network(10, 65_536, &["10.0.0.0/24"], true);
    cluster.endpoint(2, 10, one.id, &["10.0.0.2"], &greedy);
    cluster.endpoint(3, 10, one.id, &["10.0.0.3"], &other);
    one.settle(&cluster.state);
    greedy.run(
        "for a in 1 2 3; do for b in $(seq 0 254); do for c in $(seq 1 20); do \
        echo route add 172.1$a.$b.$c dev eth0; done; done; done | ip -batch -",
    );
    other.run("ip addr flush dev eth0");
    let pass = one.pass(&cluster.state);
    pass.check();
    assert_eq!(pass.observed.sandboxes.values().filter(|s| matches!(s, SandboxState::Unreachable(_))).count(), 1);
    assert!(greedy.pings("10.0.0.3"), "the other one is repaired:\n{}", pass.text());
}

#[test]
fn new_macs_of_a_container_do_not_grow_what_the_loop_reads() {
    const MACS: u32 = 300_000;
    let lan = Lan::new();
    let (one, two) = (Host::on(&lan, 1), Host::on(&lan, 2));
    let (victim, attacker, far) = (Netns::new("c"), Netns::new("c"), Netns::new("c"));
    let cluster = scene([&one, &two], [&victim, &attacker, &far]);
    let entries = || one.overlay("bridge fdb show").lines().count();
    let before = entries();
    send(
        &attacker,
        (0..MACS).map(|number| {
            let [a, b, c, d] = number.to_be_bytes();
            ethernet(mac(2), [2, 1, a, b, c, d], 0x88b5, &[])
        }),
    );
    let begin = Instant::now();
    assert!(one.pass(&cluster.state).steps.is_empty());
    eprintln!("a pass after {MACS} new MACs: {:?}", begin.elapsed());
    assert!(entries() <= before + 2, "{before} entries before, {} after", entries());
    assert_eq!(dropped(&one, "mac"), u64::from(MACS));
}
