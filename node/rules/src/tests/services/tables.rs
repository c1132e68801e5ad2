//! Rules and elements in the tables of hosts and of containers.

use pontoon_model::fixtures::world::ip;

use super::*;
use crate::containers::engine_ports::EnginePorts;
use crate::dataplane::nft::Table;
use crate::features::services::client::{Client, Interface, PoolKey, Pools};
use crate::features::services::host::{Host, Link};
use crate::features::services::inbound::{Inbound, Ingress};
use crate::features::services::own_address::OwnInterface;
use crate::features::services::table::Pool;
use crate::features::services::{has_header_writes, has_zones, sample_table, without_header_writes};

fn ips(list: &str) -> Vec<IpAddr> {
    list.split(' ').map(ip).collect()
}

/// Returns the rules of a chain, without its hook.
fn chain<'a>(table: &'a Table, name: &str) -> Vec<&'a str> {
    let (_, rest) = table.rules.split_once(&format!("chain {name} {{\n")).expect(name);
    let lines = rest.lines().map(str::trim).take_while(|line| *line != "}");
    lines.filter(|line| !line.is_empty() && !line.starts_with("type ")).collect()
}

/// Returns the elements of a set as nft gets them.
fn elements(table: &Table, set: &str) -> String {
    let script = table.additions("t");
    let list = script.lines().find_map(|line| line.split_once(&format!(" t {set} {{ "))?.1.strip_suffix(" }"));
    list.unwrap_or_default().to_owned()
}

/// Asserts that a table declares each set and each chain that its rules use. nft would refuse the whole table.
fn complete(table: Table) -> Table {
    let words: Vec<&str> = table.rules.split([' ', '\n', ';']).collect();
    for pair in words.windows(2).filter(|pair| ["goto", "jump"].contains(&pair[0])) {
        assert!(table.rules.contains(&format!("chain {} {{", pair[1])), "{pair:?}");
    }

    // A word such as `@ll,80,16` names a part of the packet.
    for name in words.iter().filter_map(|word| word.strip_prefix('@')).filter(|name| !name.contains(',')) {
        assert!(table.sets.iter().any(|set| set.name == name), "@{name}");
    }
    table
}

fn pool(sticky: bool) -> Pool {
    Pool { addresses: ips("10.0.1.100 fd00:1::100"), sticky, backends: ips("10.0.1.4 10.0.1.5 fd00:1::4") }
}

/// Returns the tables for IPv4 and IPv6 of a host with one link and one port. The network has the pool's families.
fn host_tables(port: &str, pool: &Pool, exposure: Option<&Exposure>) -> [Table; 2] {
    let families = pool.addresses.len();
    let network = network(1, families == 2, false);
    let addresses = ips("10.0.1.9 fd00:1::9");
    let port = published(port);

    let host = Host {
        pattern: "link*".into(),
        links: vec![Link { network: &network, ifname: "link1".into(), addresses: &addresses[..families], exposure }],
        pools: &Pools::new(),
        ports: vec![(&port, pool)],
        slots: 2,
        own_addresses: ips("192.0.2.1"),
        awaits_engine: false,
    };
    [Family::V4, Family::V6].map(|family| complete(host.table(family, true)))
}

#[test]
fn a_published_port_leads_to_the_backends_of_each_family() {
    let [v4, v6] = host_tables("80:8080", &pool(false), None);
    let maps = |table| ["tcp_ports", "tcp_backends", "tcp_targets"].map(|map| elements(table, map));
    assert_eq!(maps(&v4), ["80 : goto pick2", "80 . 0:0 : 10.0.1.4, 80 . 0:1 : 10.0.1.5", "80 : 8080"]);
    assert_eq!(maps(&v6), ["80 : goto pick1", "80 . 0:0 : fd00:1::4", "80 : 8080"]);

    let translation =
        "meta l4proto tcp dnat to tcp dport . meta priority map @tcp_backends : tcp dport map @tcp_targets";
    assert!(chain(&v4, "translate").contains(&translation));

    for (table, outside) in [(&v4, "ip daddr != 127.0.0.0/8"), (&v6, "ip6 daddr != ::1")] {
        assert_eq!(
            chain(table, "routed"),
            [r#"iifname "link*" accept"#, &format!("{outside} fib daddr type local goto published")]
        );
    }
}

#[test]
fn a_network_without_ipv6_takes_no_port_of_ipv6() {
    let [v4, v6] = host_tables("80", &Pool { addresses: ips("10.0.1.100"), ..pool(false) }, None);

    assert_eq!(v6.additions("t"), "");
    for (table, backends) in [(&v4, "ip saddr { 10.0.1.0/24 }"), (&v6, "ip6 saddr ::")] {
        assert_eq!(
            chain(table, "steer_own"),
            [format!("ct status dnat ct direction original ct reply {backends} goto steer")]
        );
    }
}

#[test]
fn a_port_with_an_address_leaves_the_other_addresses_to_the_host() {
    for (port, limited, named) in
        [("80", "", ""), ("192.0.2.1:80:80", "6 . 80", "192.0.2.1 . 6 . 80"), ("[::]:80:80", "6 . 80", "")]
    {
        let [v4, _] = host_tables(port, &pool(false), None);

        assert_eq!([elements(&v4, "limited"), elements(&v4, "named")], [limited, named], "{port}");
        assert_eq!(
            chain(&v4, "published")[0],
            "meta l4proto . th dport @limited ip daddr . meta l4proto . th dport != @named return"
        );
        assert!(!v4.rules.contains("chain loopback"), "{port}");
    }
}

#[test]
fn a_client_on_loopback_appears_with_an_address_of_the_host_or_else_of_the_link() {
    let [v4, _] = host_tables("127.0.0.1:80:80", &pool(false), None);
    let [_, v6] = host_tables("[::1]:80:80", &pool(false), None);

    assert_eq!(
        [chain(&v4, "loopback_requests"), chain(&v6, "loopback_requests")].concat(),
        [
            "ip saddr 127.0.0.1 ip daddr 127.0.0.0/8 ip daddr . meta l4proto . th dport @named ip saddr set 192.0.2.1",
            "ip6 saddr ::1 ip6 daddr ::1 ip6 daddr . meta l4proto . th dport @named ip6 saddr set fd00:1::9",
        ]
    );
}

#[test]
fn a_link_opens_only_as_far_as_its_exposure_says() {
    let route_for = ["198.51.100.7/24", "2001:db8::/32"].map(|prefix| prefix.parse().unwrap());
    let exposure = Exposure { allow_in: ["22".parse().unwrap()].into(), route_for: route_for.into() };
    let [closed, _] = host_tables("80", &pool(false), None);
    let [exposed, _] = host_tables("80", &pool(false), Some(&exposure));
    assert_eq!(chain(&closed, "transit"), ["ct state established,related accept", "ct status dnat accept", "drop"]);
    assert!(chain(&closed, "input").contains(&r#"ip daddr 10.0.1.9 iifname != "lo" drop"#));

    let added = |name| Vec::from_iter(chain(&exposed, name).into_iter().filter(|rule| !closed.rules.contains(rule)));
    assert_eq!(added("to_link"), [r#"oifname "link1" accept"#]);
    assert_eq!(added("transit"), [r#"ip saddr 198.51.100.0/24 oifname "link1" accept"#]);
    assert_eq!(added("routed"), ["ip saddr 198.51.100.0/24 ip daddr 10.0.1.0/24 ip daddr vmap @services"]);
    assert_eq!(
        added("from_link"),
        [r#"iifname "link1" ct original ip daddr 10.0.1.9 meta l4proto tcp ct original proto-dst 22 accept"#]
    );
}

fn interface(addresses: &str) -> Interface {
    Interface {
        endpoint: EndpointId(2),
        network: NET,
        addresses: ips(addresses),
        slots: 2,
        inbound: None,
        own: None,
        waits: false,
    }
}

fn client_tables(interface: Interface, pools: &Pools) -> Vec<Table> {
    let objects = Client(vec![interface]).objects(&sandbox(2), pools, true).into_iter();
    objects.filter_map(|object| if let Object::Table(table) = object { Some(complete(*table)) } else { None }).collect()
}

#[test]
fn a_sticky_service_is_hashed_on_a_host_and_has_one_backend_in_a_container() {
    let pools = [((NET, PoolKey::Service(ServiceId(1))), pool(true))].into();

    assert_eq!(elements(&host_tables("80", &pool(true), None)[0], "tcp_ports"), "80 : goto sticky");
    assert_eq!(elements(&client_tables(interface("10.0.1.7"), &pools)[0], "services"), "10.0.1.100 : goto pick1");
}

/// Returns the tables for IPv4 and IPv6 of a backend whose outside clients come through host link 3.
fn backend_tables(inbound: Inbound) -> Vec<Table> {
    let host = Ingress { number: 3, mac: Mac::of_ipv4([10, 0, 1, 9].into()), addresses: ips("10.0.1.9 fd00:1::9") };
    let inbound = Some(Inbound { hosts: [host].into(), mtu: 1450, ..inbound });
    client_tables(Interface { inbound, ..interface("10.0.1.4 fd00:1::4") }, &Pools::new())
}

#[test]
fn a_reply_gets_the_mark_of_its_host_and_fits_the_network() {
    let tables = backend_tables(Inbound::default());

    assert_eq!(elements(&tables[0], "ingresses"), format!("02:42:0a:00:01:09 . 10.0.1.4 : {}", 0x5054_0003));
    assert_eq!(chain(&tables[0], "back")[0], "ct mark & 0xffff0000 == 0x50540000 goto to_ingress");
    for (table, size) in [(&tables[0], 1410), (&tables[1], 1390)] {
        assert_eq!(
            chain(table, "to_ingress"),
            [format!("meta mark set ct mark tcp flags & syn == syn tcp option maxseg size set {size}")]
        );
    }
}

#[test]
fn a_backend_gets_zones_and_searches_sockets_only_if_the_kernel_can() {
    let [new, old] = [false, true]
        .map(|lacks_rules| backend_tables(Inbound { udp: true, lacks_rules, ..Inbound::default() }).remove(0));

    assert_eq!([has_zones(&new), has_zones(&old)], [true, false]);
    assert_eq!(elements(&new, "links"), "02:42:0a:00:01:09");
    assert!(new.declaration("t").contains("set zoned { type ether_addr . ipv4_addr . inet_service . inet_service;"));

    for (table, verdict) in [(&new, "goto deliver"), (&old, "accept")] {
        assert_eq!(
            chain(table, "note")[1],
            format!("ip daddr 10.0.1.4 update @asked0 {{ ip saddr . udp sport . udp dport }} {verdict}")
        );
    }
}

#[test]
fn a_udp_reply_gets_the_address_that_its_client_has_called() {
    let table = backend_tables(Inbound { udp: true, ..Inbound::default() }).remove(0);

    assert_eq!(chain(&table, "sources"), ["ip daddr . udp dport . udp sport @asked0 ip saddr set 10.0.1.4"]);
    assert_eq!(table.sets.iter().find(|set| set.name == "asked0").unwrap().size, Some(1_048_576));
}

#[test]
fn a_backend_is_multihomed_from_its_second_other_address() {
    for (addresses, expected) in [
        ("10.0.1.4 fd00:1::4", ["", "", ""]),
        ("10.0.1.4 172.18.0.2", ["10.0.1.4 : 172.18.0.2", "", ""]),
        ("172.18.0.2 10.0.1.4 10.0.2.4", ["10.0.1.4 : 172.18.0.2", "10.0.1.4 : 10.0.2.4", "10.0.1.4"]),
    ] {
        let tables = backend_tables(Inbound { addresses: ips(addresses), ..Inbound::default() });
        assert_eq!(["other0", "other1", "multihomed"].map(|set| elements(&tables[0], set)), expected);
    }
}

#[test]
fn the_ports_of_an_engine_lead_to_the_own_address_without_any_service() {
    let ports = ["0.0.0.0:8080-8081->80-81/tcp", "[::]:8080-8081->80-81/tcp", "0.0.0.0:5353->53/udp"];
    let ports = ports.map(|text| EnginePorts::parse(text).unwrap());
    let own = Some(OwnInterface { ifname: "eth1".into(), addresses: ips("10.0.1.4"), ports: ports.to_vec() });
    let interface = Interface { addresses: Vec::new(), own, ..interface("10.0.1.4") };
    assert_eq!(Client(vec![interface.clone()]).udp_engine_ports(), ports[2..]);

    let tables = client_tables(interface, &Pools::new());
    let [table] = &tables[..] else { panic!("{tables:?}") };
    let from_bridge = r#"meta iifkind "veth" iifname != @overlays fib daddr . iif type local"#;
    assert_eq!(elements(table, "overlays"), r#""eth1""#);
    assert_eq!(
        chain(table, "engine_ports"),
        [
            format!("tcp dport >= 80 tcp dport <= 81 {from_bridge} goto to_own"),
            format!("udp dport >= 53 udp dport <= 53 {from_bridge} goto to_own"),
        ]
    );
    assert_eq!(
        chain(table, "datagrams_of_engine"),
        [format!("udp dport >= 53 udp dport <= 53 ct status & confirmed == 0 {from_bridge} goto unheard")]
    );
}

#[test]
fn the_sample_for_the_kernel_has_every_kind_of_rule() {
    let table = complete(sample_table());

    for part in ["numgen random", "zone set", "maxseg size set 1410", "socket wildcard", "socket transparent"] {
        assert!(table.rules.contains(part), "{part}");
    }
}

#[test]
fn a_table_without_header_writes_keeps_its_translations() {
    let full = sample_table();
    let reduced = complete(without_header_writes(&full));

    assert_eq!([has_header_writes(&full), has_header_writes(&reduced)], [true, false]);
    assert_eq!(chain(&reduced, "to_own"), ["socket transparent <= 1 accept", "dnat to 203.0.113.1"]);
    assert_eq!(chain(&reduced, "translate"), chain(&full, "translate"));
}
