//! Tests of the filter for egress rules, with real packets.

#[path = "outbound/evasion.rs"]
mod evasion;
#[path = "outbound/interlock.rs"]
mod interlock;
#[path = "outbound/site.rs"]
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, UdpSocket};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use ipnet::IpNet;
use pontoon_node::kernel::watch::mark_scopes;
use pontoon_node::plan::features::egress::rights::{Destination, Permit, Rights};
use pontoon_node::plan::features::egress::table::{Openings, Refusals};
use pontoon_node::plan::features::policy::MAX_REFUSALS;
use pontoon_node::plan::reconcile::scope::Mark;
use pontoon_store::model::id::RuleId;
use pontoon_store::model::policy::PolicyMode::{Audit, Enforce};
use pontoon_store::model::policy::{Target, Traffic};
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::TaskBoard;
use pontoon_timing::bench_bound;
use rand::prelude::*;
use tokio_util::sync::CancellationToken;

use self::site::{FAR, FAR_PREFIXES, HOST, PATIENCE, PORTS, Site, connect, inside, ip, listen, reaches, rights};
use crate::lab::{Netns, enter, wait_for};

/// Names for which the containers of the seeded test receive addresses.
const NAMES: [&str; 3] = ["a.example.com", "b.example.com", "c.example.org"];

fn opening(address: IpAddr, ports: &str) -> Openings {
    Openings::from([(address, Traffic::parse_list(ports).unwrap().into_iter().collect())])
}

fn random_address(rng: &mut StdRng) -> IpAddr {
    if rng.random_ratio(1, 5) {
        return ip(HOST.choose(rng).unwrap());
    }
    FAR_PREFIXES.choose(rng).unwrap().parse::<IpNet>().unwrap().hosts().nth(rng.random_range(1..254)).unwrap()
}

fn random_rights(rng: &mut StdRng, addresses: &[IpAddr]) -> Rights {
    let mut rights = rights(Enforce, &[]);
    for _ in 0..rng.random_range(0..12) {
        let address = IpNet::from(*addresses.choose(rng).unwrap());
        let prefix =
            |host_bits| Target::Prefix(IpNet::new_assert(address.addr(), address.prefix_len() - host_bits).trunc());
        let target = match rng.random_range(0..4) {
            0 => prefix(rng.random_range(0..8)),
            1 => prefix(rng.random_range(0..=address.prefix_len())),
            _ => ["host", "internet", "*.example.com", NAMES[0], NAMES[2]].choose(rng).unwrap().parse().unwrap(),
        };

        let [a, b] = [(); 2].map(|()| *PORTS.choose(rng).unwrap());
        let range = format!("{}-{}", a.min(b), a.max(b));
        let ports = ["all", "icmp", &format!("{a},{b}/udp"), &range, &format!("{range}/udp")].map(Traffic::parse_list);
        let permit = Permit {
            rule: rng.random::<bool>().then_some(RuleId(1)),
            ports: ports.choose(rng).unwrap().clone().unwrap(),
        };
        rights.permits.entry(target).or_default().insert(permit);
    }
    rights
}

#[test]
fn the_kernel_follows_the_meaning_of_random_rules() {
    let seed = std::env::var("PONTOON_SEED").map_or(1, |text| text.parse().unwrap());

    Site::each(|mut site| {
        let rng = &mut StdRng::seed_from_u64(seed);
        let containers = [2, 3].map(|number| (number, site.container(number)));
        let addresses: Vec<IpAddr> = (0..24).map(|_| random_address(rng)).collect();
        let names: Vec<[String; 1]> = addresses.iter().map(|_| [(*NAMES.choose(rng).unwrap()).to_owned()]).collect();
        let mut destinations = BTreeMap::new();
        for (&address, names) in addresses.iter().zip(&names) {
            destinations.insert(address, Destination { address, zone: site.wanted.surroundings.zone(address), names });
        }

        let mut verdicts = [0, 0];
        for (number, container) in containers.iter().cycle().take(40) {
            let rights = random_rights(rng, &addresses);
            site.want(*number, rights.clone());
            site.apply();
            let opened =
                destinations.values().map(|to| (to.address, rights.opened_by(&to.names[0], to.zone))).collect();
            site.filter.open(&format!("port{number}"), &opened).unwrap();

            for to in destinations.values() {
                let port = PORTS.choose(rng).unwrap();
                for traffic in [port.to_string(), format!("{port}/udp"), "icmp".to_owned()] {
                    let is_allowed = rights.rule_for(*to, traffic.parse().unwrap()).is_some();
                    assert_eq!(reaches(container, to.address, &traffic), is_allowed, "{to:?} {traffic} {rights:?}");
                    verdicts[usize::from(is_allowed)] += 1;
                }
            }
        }
        assert!(verdicts.iter().all(|calls| *calls > 200), "{verdicts:?}");
        assert!(!site.filter.repair().unwrap(), "the changes have not led to the whole layout");
    });
}

#[test]
fn a_lost_right_ends_its_connections() {
    Site::each(|mut site| {
        let container = site.container(2);
        let server = listen(&site.far, 5000);

        for (far, is_learned) in FAR.map(ip).into_iter().flat_map(|far| [(far, false), (far, true)]) {
            site.bind(2, Enforce, &[("internet", if is_learned { "80" } else { "5000" })]);
            site.filter.open("port2", &opening(far, if is_learned { "1024-6000" } else { "80" })).unwrap();
            let mut stream = connect(&container, far, 5000).unwrap();
            let (mut accepted, _) = server.accept().unwrap();
            assert!(site.filter.flows().unwrap().iter().any(|(_, to)| *to == far));

            if is_learned {
                site.filter.open("port2", &Openings::from([(far, BTreeSet::new())])).unwrap();
            } else {
                site.bind(2, Enforce, &[]);
            }
            stream.write_all(b"?").unwrap();
            assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
            accepted.set_nonblocking(true).unwrap();
            assert_eq!(accepted.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        }
    });
}

#[test]
fn replies_need_no_rule_but_the_next_holder_cannot_reply() {
    Site::each(|mut site| {
        let [container, neighbour] = [2, 3].map(|number| site.container(number));
        let server = listen(&container, 80);
        let clients = [2, 3].map(|at| (connect(&site.far, ip(HOST[at]), 9000).unwrap(), server.accept().unwrap().0));

        site.bind(2, Enforce, &[]);
        site.bind(3, Enforce, &[("host", "9000")]);
        site.host.netns.run("ip neigh flush all");
        for at in [HOST[2], HOST[3]].map(ip) {
            assert!(reaches(&site.far, at, "9000") && reaches(&neighbour, at, "9000"), "{at}");
            assert!(!reaches(&container, at, "9000"));
        }
        for own in ["172.18.0.2", "fd00:18::2"].map(ip) {
            assert!(["80", "80/udp", "icmp"].iter().all(|traffic| reaches(&site.host.netns, own, traffic)));
        }
        for (mut client, mut accepted) in clients.iter().map(|(client, accepted)| (client, accepted)) {
            accepted.write_all(b"!").unwrap();
            client.read_exact(&mut [0]).unwrap();
        }

        site.wanted.bound.clear();
        site.apply();
        site.want(2, rights(Enforce, &[])).is_starting = true;
        site.apply();
        for (_client, mut accepted) in clients {
            accepted.set_read_timeout(Some(PATIENCE)).unwrap();
            accepted.write_all(b"!").unwrap();
            assert_eq!(accepted.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        }
    });
}

#[test]
fn refusals_are_recorded_and_a_full_set_still_rejects() {
    let mut site = Site::new("docker_gwbridge", true);
    let container = site.container(2);

    for (mode, far) in [Audit, Enforce].into_iter().flat_map(|mode| FAR.map(|far| (mode, ip(far)))) {
        site.bind(2, mode, &[("internet", "443")]);
        assert!(reaches(&container, far, "443"));
        for traffic in ["80/udp", "80/udp", "icmp"] {
            assert_eq!(reaches(&container, far, traffic), mode == Audit);
        }

        let now = wall_clock();
        let Refusals { refused, overflowed } = site.filter.take_refusals(now).unwrap();
        let seen: Vec<_> =
            refused.iter().map(|own| (own.destination, own.protocol, own.port, own.refusal.packets)).collect();
        assert_eq!(seen, [(far, 17, 80, 2), (far, if far.is_ipv4() { 1 } else { 58 }, 0, 1)]);
        assert!(site.wanted.bound["port2"].addresses.contains(&refused[0].source));
        assert!(!overflowed && now.0 - refused[0].refusal.last.0 < 60_000);
    }

    let scanner = inside(&container, || UdpSocket::bind("0.0.0.0:0").unwrap());
    for port in (1..).take(MAX_REFUSALS + 1000) {
        scanner.send_to(b"?", (FAR[0], port)).unwrap();
    }
    assert!(!reaches(&container, ip(FAR[0]), "80"));

    let full = site.filter.take_refusals(wall_clock()).unwrap();
    assert_eq!((full.refused.len(), full.overflowed), (MAX_REFUSALS, true));
    assert_eq!(site.filter.take_refusals(wall_clock()).unwrap(), Refusals::default());
}

#[test]
fn a_packet_between_the_tables_does_not_leak_when_its_port_closes() {
    Site::each(|mut site| {
        let container = site.container(2);
        let client = inside(&container, || UdpSocket::bind("[::]:0").unwrap());
        let server = inside(&site.far, || UdpSocket::bind("[::]:16").unwrap());
        server.set_read_timeout(Some(PATIENCE)).unwrap();
        let send = |text: &str| FAR.map(|far| client.send_to(text.as_bytes(), (ip(far), 16)).unwrap());

        site.bind(2, Enforce, &[("internet", "80")]);
        assert!(FAR.iter().all(|far| reaches(&container, ip(far), "80")));

        // Such a packet has met the old elements of the table for frames, and meets the new ones of the other table.
        let table = site.host.names.egress_table();
        site.host.netns.run(&format!("nft \"flush set inet {table} restricted4; flush set inet {table} restricted6\""));
        send("forbidden");

        site.bind(2, Enforce, &[("internet", "16/udp")]);
        site.filter.repair().unwrap();
        send("allowed");

        for _ in FAR {
            let mut text = [0; 16];
            let length = server.recv(&mut text).unwrap();
            assert_eq!(str::from_utf8(&text[..length]), Ok("allowed"));
        }
    });
}

#[test]
fn a_traffic_class_of_the_host_is_no_ticket() {
    let mut site = Site::new("pontoon_gw", false);
    let open = site.container(3);
    site.bind(2, Enforce, &[]);

    let chain = "chain early { type filter hook prerouting priority -300; meta priority set 1:10 accept; }";
    site.host.netns.run(&format!("nft \"table inet shaping {{ {chain}; }}\""));
    assert!(FAR.iter().all(|far| reaches(&open, ip(far), "80")));
}

#[test]
fn a_new_daemon_and_changes_of_rules_lose_and_leak_nothing() {
    let mut site = Site::new("docker_gwbridge", true);
    let container = site.container(2);
    site.bind(2, Enforce, &[(FAR[0], "80/udp")]);
    // Each call leaves a flow, and each change reads all flows. In an emulator, 30 s of flows make that take minutes.
    site.host.netns.run("sysctl -qw net.netfilter.nf_conntrack_udp_timeout=1");

    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for round in 0..60 {
                if round % 20 == 0 {
                    site.filter = Site::new_filter(&site.host);
                    assert!(site.filter.exists().unwrap());
                }
                site.bind(2, Enforce, &[(FAR[0], &format!("80/udp,{}", 1000 + round))]);
            }
        });
        while !changes.is_finished() {
            assert!(reaches(&container, ip(FAR[0]), "80/udp") && !reaches(&container, ip(FAR[0]), "16/udp"));
        }
    });

    site.filter.remove().unwrap();
    assert!(!site.filter.repair().unwrap() && !site.filter.exists().unwrap());
    assert!(reaches(&container, ip(FAR[0]), "16/udp"));
}

fn runtime_in(netns: &Netns) -> tokio::runtime::Runtime {
    let path = netns.path();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().on_thread_start(move || enter(&path)).build().unwrap()
}

#[test]
fn damage_raises_the_alarm_and_is_repaired() {
    let mut site = Site::new("pontoon_gw", false);
    let container = site.container(2);
    site.bind(2, Enforce, &[("internet", "443")]);

    let runtime = runtime_in(&site.host.netns);
    let _context = runtime.enter();
    let table = site.host.names.egress_table();

    for damage in [
        format!("delete table inet {table}"),
        format!("delete table bridge {table}"),
        format!("flush chain inet {table} entry"),
        format!("flush set inet {table} restricted4"),
        format!("add element inet {table} audited4 {{ 172.18.0.2 }}"),
    ] {
        let alarm = site.filter.alarm().unwrap();
        site.filter.open("port2", &opening(ip(FAR[0]), "all")).unwrap();
        site.apply();
        site.host.netns.run("nft add table ip other && nft delete table ip other");
        assert!(alarm.changed().now_or_never().is_none(), "false alarm");

        site.host.netns.run(&format!("nft {damage}"));
        runtime.block_on(tokio::time::timeout(PATIENCE, alarm.changed())).unwrap().unwrap();
        assert!(site.filter.repair().unwrap() && !site.filter.repair().unwrap(), "{damage}");
        assert!(reaches(&container, ip(FAR[0]), "443") && !reaches(&container, ip(FAR[0]), "80"), "{damage}");
    }

    // An administrator may save the host's rules, and load the file at a boot.
    site.host.netns.run("nft --stateless list ruleset | unshare --net nft -f -");
}

#[test]
fn a_learned_address_is_quick_beside_many_rules_and_causes_no_pass() {
    let mut site = Site::new("pontoon_gw", false);
    let mut many = rights(Enforce, &[]);
    for [high, low] in (0..10_000).map(u16::to_be_bytes) {
        let permit = Permit { rule: Some(RuleId(1)), ports: Traffic::parse_list("443").unwrap() };
        many.permits.insert(format!("192.{}.{low}.0/24", 150 + high).parse().unwrap(), [permit].into());
    }
    let learned = (0..4096).map(|last| IpAddr::from([0x2001, 0xdb8, 0x100, 0, 0, 0, 0, last]));
    site.want(2, many).opened = learned.flat_map(|address| opening(address, "80")).collect();
    site.apply();

    let runtime = runtime_in(&site.host.netns);
    let (report, marks) = mpsc::channel();
    let report = move |mark| report.send(mark).unwrap_or_default();
    let task = TaskBoard::new(wall_clock).task("watch");
    wait_for("settled addresses", || site.host.netns.run("ip addr show dev ens33 tentative").is_empty());
    runtime.spawn(mark_scopes(site.host.names.clone(), report, task, CancellationToken::new()));
    assert_eq!(marks.recv_timeout(PATIENCE), Ok(Mark::Everything));

    let started = Instant::now();
    for last in 1..=200 {
        site.filter.open("port2", &opening(IpAddr::from([198, 51, 100, last]), "1000-65535")).unwrap();
    }
    bench_bound(started.elapsed() / 200, Duration::from_millis(1));

    site.host.netns.run("nft add table ip other");
    assert_eq!(marks.recv_timeout(PATIENCE), Ok(Mark::Host));
    assert!(marks.try_iter().count() < 10);

    let container = site.container(2);
    for (to, port) in [("192.168.77.1", "443"), (FAR[0], "8080"), (FAR[1], "80")] {
        assert!(reaches(&container, ip(to), port) && !reaches(&container, ip(to), "16"));
    }
}
