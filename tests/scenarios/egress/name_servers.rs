//! The sources of a restricted container's name servers. The chosen server answers [`ANSWERED`], and the host's [`PAY`].

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::dns::{ANSWERED, DnsClient, Resolver, question};
use pontoon_tests::lab::far_side::public;
use pontoon_tests::lab::{
    Cluster, Container, EngineKind, FarSide, IMAGE, LAN_INTERFACE, Netns, OUTSIDE, ROUTER, Software,
};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::wait_for;
use serde_json::json;

use super::{ENFORCE, REFUSED, SOON, create_network, start, tcp, udp, with_far_side};
use crate::docker::on_site;
use crate::runtimes::on_hosts;
use crate::services::{items, mentions, shows};

const NAME: &str = "pay.example.com";
const PAY: IpAddr = public(10, false);
const RULE: &str = "pay.example.com:443";
/// Code of the warning.
const CODE: &str = "own_name_server";

/// Checks the answer for [`NAME`] after a call to a server, and that the answer has opened its address.
fn opens(netns: &Netns, server: Ipv4Addr, expected: IpAddr) -> Result<()> {
    let found = DnsClient::of_server(netns.clone(), server.into(), SOON)?.addresses(NAME)?;
    ensure!(found == [expected], "{found:?} instead of {expected}");
    tcp(netns, expected, 443).map(drop)
}

fn docker_opens_the_chosen_answer(cluster: &Cluster) -> Result<()> {
    create_network(cluster, "shop", ENFORCE)?;
    opens(&start(cluster.engine(0), "api", "--net shop", RULE)?, Ipv4Addr::new(127, 0, 0, 11), ANSWERED.into())
}

fn warns(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    shows(cluster, host, "status", |status| mentions(&status["problems"], &[&[CODE], words].concat()))
}

fn is_quiet(cluster: &Cluster, host: usize) -> Result<()> {
    shows(cluster, host, "status", |status| !mentions(&status["problems"], &[CODE]))
}

#[test]
fn a_daemon_json_with_a_byte_order_mark_chooses_the_servers_of_the_newest_engine() -> Result<()> {
    let configure = |cluster: &mut Cluster, host: usize| {
        let file = cluster.engine(host).log().with_file_name("daemon.json");
        Ok(fs::write(file, format!("\u{feff}{}", json!({"dns": [ROUTER]})))?)
    };

    on_site(&[EngineKind::NEWEST], configure, |cluster| {
        let _far = FarSide::start(cluster)?;
        Resolver::start(cluster.router(), ROUTER.into())?;
        docker_opens_the_chosen_answer(cluster)
    })
}

#[test]
fn a_link_local_server_of_the_host_answers() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        let links = serde_json::from_str(&cluster.router().run("ip", &["-json", "address"])?)?;
        let lan = items(&links).find(|link| mentions(&link["addr_info"], &[&ROUTER.to_string()])).context("no LAN")?;
        let own =
            items(&lan["addr_info"]).find(|address| address["scope"] == "link").context("no link-local address")?;
        Resolver::start(cluster.router(), "::".parse()?)?;

        let server = format!("{}%{LAN_INTERFACE}", own["local"].as_str().unwrap_or_default());
        fs::write(cluster.engine(0).namespaces().path("/run/lab/resolv.conf"), format!("nameserver {server}\n"))?;
        docker_opens_the_chosen_answer(cluster)
    })
}

#[test]
fn the_cni_file_chooses_the_servers_and_the_status_names_a_replaced_one() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        Resolver::start(cluster.router(), ROUTER.into())?;
        for network in ["shop", "second"] {
            cluster.cli(0).run(&format!("network create {network} {ENFORCE}"))?;
        }
        let prepare = |name: &str| {
            let netns = start(cluster.engine(0), name, "--net none", "")?;
            let container = Container { name: name.to_owned(), netns, host: 0 };
            let call = cluster.cni(&container, "shop").with_args(&format!("pontoon.allow-out={RULE}"));
            anyhow::Ok((container.netns, call))
        };

        let (netns, mut call) = prepare("of-file")?;
        call.config["dns"] = json!({"nameservers": [ROUTER]});
        call.add()?;
        call.config = json!({"cniVersion": "1.0.0", "name": "second", "type": "pontoon"});
        call.env.insert("CNI_IFNAME", "eth1".to_owned());
        call.add()?;
        opens(&netns, ROUTER, ANSWERED.into())?;

        let (netns, mut call) = prepare("of-engine")?;
        call.config["dns"] = json!({"nameservers": [OUTSIDE], "domain": "lan"});
        let result = call.with_runtime_config(json!({"dns": {"Servers": [ROUTER], "Searches": ["a"]}})).run("ADD")?;
        ensure!(result["dns"] == json!({"nameservers": [ROUTER], "domain": "lan", "search": ["a"]}), "{result}");
        opens(&netns, ROUTER, ANSWERED.into())?;

        let (netns, call) = prepare("untold")?;
        call.add()?;
        opens(&netns, OUTSIDE, PAY)?;
        is_quiet(cluster, 0)?;
        opens(&netns, ROUTER, PAY)?;
        warns(cluster, 0, &["untold", &ROUTER.to_string(), &OUTSIDE.to_string(), "nameservers"])?;

        cluster.engine(0).docker("rm -f untold")?;
        call.run("DEL")?;
        is_quiet(cluster, 0)
    })
}

#[test]
fn a_nat_rule_for_port_53_holds_in_an_audit_and_is_named_under_enforce() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        Resolver::start(cluster.router(), ROUTER.into())?;
        cluster.cli(0).run("network create shop --label pontoon.egress=audit")?;
        let netns = start(cluster.engine(0), "api", "--net none", "")?;
        let container = Container { name: "api".to_owned(), netns: netns.clone(), host: 0 };
        let mut call = cluster.cni(&container, "shop").with_args(&format!("pontoon.allow-out={RULE}"));
        call.add()?;
        opens(&netns, OUTSIDE, PAY)?;

        let redirect = |to: &str| {
            let chain = format!("chain dns {{ type nat hook output priority -100; udp dport 53 dnat to {to}; }}");
            netns.run("nft", &[&format!("table ip own; delete table ip own; table ip own {{ {chain}; }}")])
        };
        redirect(&ROUTER.to_string())?;
        opens(&netns, OUTSIDE, ANSWERED.into()).context("in an audit")?;

        cluster.cli(0).run("policy mode shop enforce --egress")?;
        opens(&netns, OUTSIDE, PAY)?;
        warns(cluster, 0, &["NAT rule in container api", &format!("{ROUTER}:53"), "nameservers"])?;

        redirect("127.0.0.1:5353")?;
        opens(&netns, OUTSIDE, PAY)?;
        warns(cluster, 0, &["NAT rule in container api", "127.0.0.1:5353", "pontoon.dns=false"])?;

        netns.run("nft", &["delete table ip own"])?;
        opens(&netns, OUTSIDE, PAY)?;
        is_quiet(cluster, 0)?;

        // The cure of the first warning.
        call.run("DEL")?;
        redirect(&ROUTER.to_string())?;
        call.config["dns"] = json!({"nameservers": [ROUTER]});
        call.add()?;
        opens(&netns, ROUTER, ANSWERED.into())?;
        is_quiet(cluster, 0)
    })
}

#[test]
fn a_late_answer_causes_no_error_for_a_server_that_has_not_seen_the_query() -> Result<()> {
    // The raw fields are the source port of the quoted datagram.
    const COUNTERS: &str = "table inet errors { counter made {}; counter sent {};
        chain made { type filter hook output priority -400
            meta l4proto icmp @th,224,16 53 counter name made; meta l4proto icmpv6 @th,384,16 53 counter name made; }
        chain sent { type filter hook postrouting priority 0
            meta l4proto icmp @th,224,16 53 counter name sent; meta l4proto icmpv6 @th,384,16 53 counter name sent; }
    }";

    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        cluster.cli(0).run("network create shop --ipv6 --label pontoon.egress=audit")?;
        let netns = start(cluster.engine(0), "api", "--net none", "")?;
        cluster.cni(&Container { name: "api".to_owned(), netns: netns.clone(), host: 0 }, "shop").add()?;
        netns.run("nft", &[COUNTERS])?;
        let counts = |counter: &str, packets: usize| {
            let listed = netns.run("nft", &[&format!("list counter inet errors {counter}")])?;
            ensure!(listed.contains(&format!("packets {packets} ")), "{listed}");
            Ok(())
        };

        let query = question(NAME, RecordType::A)?.to_vec()?;
        let ends: [(IpAddr, IpAddr); 2] = [
            (Ipv4Addr::UNSPECIFIED.into(), OUTSIDE.into()),
            (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::LOCALHOST.into()),
        ];
        for (any, server) in ends {
            // A socket with another peer refuses the answer as a closed socket does, and without a race.
            let socket = netns.enter(|| Ok(UdpSocket::bind((any, 0))?))?;
            socket.connect((server, 9))?;
            socket.send_to(&query, (server, 53))?;
        }

        wait_for("an error for each answer", SOON, || counts("made", ends.len()))?;
        counts("sent", 0)
    })
}

/// Returns a query for [`NAME`] as it is, with a signature, as a zone transfer, and as an update.
fn messages() -> Result<[Vec<u8>; 4]> {
    let plain = question(NAME, RecordType::A)?.to_vec()?;
    let mut signed = [&plain[..], b"\x03key\0\0\xfa\0\xff\0\0\0\0\0\x01!"].concat();
    signed[11] = 1;
    let mut update = plain.clone();
    update[2] = 5 << 3;

    Ok([plain, signed, question(NAME, RecordType::AXFR)?.to_vec()?, update])
}

#[test]
fn signed_queries_transfers_and_updates_reach_only_a_server_with_a_rule() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        let server = cluster.router().enter(|| Ok(TcpListener::bind((ROUTER, 53))?))?;
        server.set_nonblocking(true)?;
        cluster.cli(0).run(&format!("network create shop {ENFORCE}"))?;

        // Returns the server's end of the connection, or else pontoond has answered.
        let send = |netns: &Netns, message: &[u8]| {
            let framed = [&u16::try_from(message.len())?.to_be_bytes()[..], message].concat();
            let mut client = DnsClient::of_server(netns.clone(), ROUTER.into(), SOON)?.connect()?;
            client.write_all(&framed)?;
            client.set_nonblocking(true)?;

            let called = wait_for("the server's connection, or an answer", SOON, || match server.accept() {
                Ok((called, _)) => Ok(Some(called)),
                Err(_) => Ok(client.peek(&mut [0]).map(|_| None)?),
            })?;
            let Some(mut called) = called else { return Ok(false) };

            let mut received = vec![0; framed.len()];
            called.set_read_timeout(Some(SOON))?;
            called.read_exact(&mut received)?;
            ensure!(received == framed, "the message has changed");
            Ok(true)
        };

        let with_server = format!("pontoon.allow-out={ROUTER}:53");
        for (name, labels, expected) in [
            ("allowed", with_server.clone(), [false, true, true, true]),
            ("forbidden", format!("pontoon.allow-out={RULE}"), [false; 4]),
            // The status advises this label for a container that redirects its own queries.
            ("uncaught", format!("{with_server};pontoon.dns=false"), [true; 4]),
        ] {
            let netns = start(cluster.engine(0), name, "--net none", "")?;
            let container = Container { name: name.to_owned(), netns, host: 0 };
            cluster.cni(&container, "shop").with_args(&labels).add()?;

            let arrived = messages()?.iter().map(|own| send(&container.netns, own)).collect::<Result<Vec<bool>>>()?;
            ensure!(arrived == expected, "{name}: {arrived:?}");
        }
        Ok(())
    })
}

#[test]
fn the_status_names_a_container_of_docker_that_asks_a_server_itself() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        create_network(cluster, "shop", ENFORCE)?;
        let engine = cluster.engine(0);

        let refused = start(engine, "refused", "--net shop", RULE)?;
        fails_as(udp(&refused, OUTSIDE.into(), 53), REFUSED)?;
        warns(cluster, 0, &["container refused", &OUTSIDE.to_string(), "127.0.0.11"])?;

        let api = start(engine, "api", "--net shop", &format!("{RULE};{OUTSIDE}:53/udp"))?;
        fails_as(opens(&api, OUTSIDE, PAY), REFUSED)?;
        warns(cluster, 0, &["container api", &OUTSIDE.to_string(), &PAY.to_string()])?;

        engine.docker("rm --force refused api")?;
        let api = start(engine, "api", &format!("--net shop --dns {OUTSIDE}"), &format!("{RULE};{OUTSIDE}:53/udp"))?;
        is_quiet(cluster, 0)?;
        opens(&api, Ipv4Addr::new(127, 0, 0, 11), PAY)
    })
}

#[test]
fn containers_conf_chooses_the_servers_of_podman_before_release() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        let _far = FarSide::start(cluster)?;
        Resolver::start(cluster.router(), ROUTER.into())?;
        create_network(cluster, "shop", ENFORCE)?;
        let podman = cluster.podman(1);

        // The server of a bridge only forwards, so its replacement changes nothing.
        podman.docker("network create --internal back")?;
        start(podman, "beside", "--net shop --net back", RULE)?;
        podman.exec("beside", &format!("nslookup -type=a {NAME}"))?;
        is_quiet(cluster, 1)?;

        // docs/known-issues.md: the daemon does not know the file of one command.
        let text = format!("[containers]\ndns_servers = [\"{ROUTER}\"]\n");
        let host = cluster.booted(1);
        host.write("/root/own.conf", &text)?;
        let run =
            format!("CONTAINERS_CONF_OVERRIDE=/root/own.conf podman run -d --net shop -l pontoon.allow-out={RULE}");
        host.run(&format!("{run} --name missed {IMAGE}"))?;
        opens(&podman.netns("missed")?, ROUTER, PAY)?;
        warns(cluster, 1, &["container missed", &format!("--dns {ROUTER}")])?;

        podman.docker("rm --force --time 0 missed")?;
        host.run(&format!("{run} --name told --dns {ROUTER} {IMAGE}"))?;
        opens(&podman.netns("told")?, ROUTER, ANSWERED.into())?;

        host.write("/etc/containers/containers.conf.d/dns.conf", &text)?;
        let job = format!("run --rm --net shop --label pontoon.allow-out={RULE} {IMAGE} nslookup -type=a {NAME}");
        let shown = podman.docker(&job)?;
        ensure!(shown.contains(&ANSWERED.to_string()), "{shown}");

        let api = start(podman, "api", "--net shop", RULE)?;
        opens(&api, ROUTER, ANSWERED.into())?;
        is_quiet(cluster, 1)?;
        opens(&api, OUTSIDE, ANSWERED.into())?;
        warns(cluster, 1, &["container api", &format!("--dns {OUTSIDE}")])
    })
}
