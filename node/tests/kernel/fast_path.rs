//! Tests of the fast path with damaged devices and unusual containers.

use pontoon_node::kernel::Kernel;

use crate::guard::scene;
use crate::lab::{Cluster1, Host, Lan, Netns, wait_for};

/// Runs a test with the fast path on two hosts. The test gets the first host, and the containers 10.0.0.2 and 10.0.0.3.
fn with_fast_path(mtu: u32, test: impl FnOnce(&Host, &Cluster1, [&Netns; 2])) {
    let lan = Lan::new();
    let (one, two) = (Host::on(&lan, 1), Host::on(&lan, 2));
    for host in [&one, &two] {
        host.use_fast_path();
        host.netns.run(&format!("ip link set ens33 mtu {}", mtu + 50));
        lan.0.run(&format!("ip link set p{} mtu {}", host.id, mtu + 50));
    }
    let containers = [Netns::new("c"), Netns::new("c"), Netns::new("c")];
    let mut cluster = scene([&one, &two], containers.each_ref());
    cluster.state.networks.values_mut().for_each(|network| network.mtu = mtu);
    one.settle(&cluster.state);
    two.settle(&cluster.state);
    test(&one, &cluster, [&containers[0], &containers[1]]);
}

/// Checks that a ping with these options and its reply take the fast path, to each address of the other containers.
#[track_caller]
fn is_fast(host: &Host, from: &Netns, options: &str) {
    let forwarded = || host.with(|kernel| kernel.facts(None).unwrap().fast_frames);
    for address in ["10.0.0.3", "10.0.0.4", "fd00:10::3", "fd00:10::4"] {
        wait_for(address, || from.pings(address));
        let before = forwarded();
        assert!(from.pings(&format!("{options} {address}")), "{address}");
        assert!(forwarded() >= before + 2, "{address}");
    }
}

#[test]
fn one_pass_repairs_the_fast_path() {
    with_fast_path(1450, |host, cluster, [container, _]| {
        for damage in [
            "tc filter del dev v2 ingress",
            "tc qdisc del dev v2 clsact && tc qdisc add dev v2 ingress",
            "bridge fdb del 02:42:0a:00:00:02 dev v2 master",
            "ip link del v3",
            "ip link del vx65536",
            "ip link del br65536",
            "ip link set v3 down && ip link set v3 name other",
        ] {
            host.overlay(damage);
            assert!(!host.settle(&cluster.state).steps.is_empty(), "{damage}");
            is_fast(host, container, "");
        }
    });
}

/// A port drops its outgoing frames while the kernel adds a qdisc.
#[test]
fn ports_in_use_get_the_fast_path_without_a_new_qdisc() {
    let lan = Lan::new();
    let hosts = [Host::on(&lan, 1), Host::on(&lan, 2)];
    let containers = [Netns::new("c"), Netns::new("c"), Netns::new("c")];
    let cluster = scene(hosts.each_ref(), containers.each_ref());
    for host in &hosts {
        host.settle(&cluster.state);
        host.use_fast_path();
        host.settle(&cluster.state);
    }

    let host = &hosts[0];
    let version: Vec<u32> = host.overlay("uname -r").split('.').take(2).map(|part| part.parse().unwrap()).collect();
    let has_tcx = (version[0], version[1]) >= (6, 6);
    for damage in ["true", "bridge fdb del 02:42:0a:00:00:02 dev v2 master"] {
        host.overlay(damage);
        host.settle(&cluster.state);

        is_fast(host, &containers[0], "");
        assert_eq!(host.overlay("tc qdisc show").contains("clsact"), !has_tcx, "{damage}");
    }
}

#[test]
fn jumbo_frames_take_the_fast_path() {
    with_fast_path(8950, |host, _, [container, _]| is_fast(host, container, "-M do -s 8900"));
}

#[test]
fn broadcast_and_multicast_reach_the_containers_of_the_host() {
    with_fast_path(1450, |_, _, [sender, other]| {
        other.run("sysctl -qw net.ipv4.icmp_echo_ignore_broadcasts=0");
        for group in ["10.0.0.255", "224.0.0.1"] {
            assert!(sender.run(&format!("ping -b -I eth0 -c 1 -W 5 {group}")).contains("from 10.0.0.3"), "{group}");
        }
    });
}

#[test]
fn further_addresses_and_nested_namespaces_work() {
    with_fast_path(1450, |_, _, [router, other]| {
        router.run("ip addr add 10.0.0.200/24 dev eth0");
        wait_for("the second address", || other.pings("10.0.0.200"));
        let nested = Netns::new("c");
        router.run("ip link add inner type bridge && ip addr add 192.0.2.1/24 dev inner && ip link set inner up");
        router.run(&format!("ip link add down0 master inner up type veth peer name eth0 netns {}", nested.0));
        router.run("sysctl -qw net.ipv4.ip_forward=1");
        nested.run("ip addr add 192.0.2.2/24 dev eth0 && ip link set eth0 up && ip route add default via 192.0.2.1");
        other.run("ip route add 192.0.2.0/24 via 10.0.0.2");
        wait_for("the nested namespace", || nested.pings("10.0.0.3"));
    });
}

#[test]
fn bridges_stop_calling_iptables_in_any_pass() {
    with_fast_path(1450, |host, cluster, _| {
        host.overlay("test -d /proc/sys/net/bridge || modprobe br_netfilter");
        host.overlay("sysctl -w net.bridge.bridge-nf-call-ip6tables=1");
        assert_eq!(host.settle(&cluster.state).steps.len(), 1);
        assert_eq!(host.overlay("sysctl -n net.bridge.bridge-nf-call-ip6tables"), "0\n");
    });
}
