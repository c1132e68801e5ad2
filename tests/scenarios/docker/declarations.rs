//! The second of two hosts has no majority, and deploys projects that the cluster has never seen.
//!
//! `make test-engines` gives that host Docker 26.1, so only 20.10 needs tests of its own.

mod shop;

use std::fs;
use std::net::IpAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Plugin, Project};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;
use serde_json::{Value, json};

use super::restarts::{TWO, address, two_containers};
use super::sync::deploy;
use super::{CREATE, SOON, appears, arrives, disappears, on_engines, reaches, run_on};
use crate::services::engines::{resolves, serve, serve_on};
use crate::services::traffic::{Connections, PORT, Server};
use crate::services::{Member, PUBLISHED, addresses, items, mentions, shows, wait_kernels};
use shop::{ENFORCE, Members, Shop, entry};

const OLDEST: [EngineKind; 2] = [EngineKind::Debian; 2];
/// Network of the project `shop`.
const NETWORK: &str = "shop_default";
/// Part of the default pool from which the hosts take subnets without a majority.
pub(super) const HOSTS_PART: &str = "10.192.0.0/11";
/// Time after the return of the majority within which both hosts share a project.
const SHARING: Duration = Duration::from_secs(10);
/// Both directions between the hosts. The outside client still reaches each host.
const CUT: [(usize, usize); 2] = [(0, 1), (1, 0)];

/// Returns whether a subnet contains an address, or the first address of another subnet.
pub(super) fn contains(subnet: &str, address: &str) -> bool {
    let bits = |text: &str| match text.split('/').next()?.parse().ok()? {
        IpAddr::V4(address) => Some(u128::from(address.to_bits()) << 96),
        IpAddr::V6(address) => Some(address.to_bits()),
    };
    let prefix = subnet.split_once('/').and_then(|(_, prefix)| prefix.parse::<u32>().ok());

    bits(subnet).zip(bits(address)).zip(prefix).is_some_and(|((a, b), prefix)| (a ^ b).leading_zeros() >= prefix)
}

/// Returns a network as a host knows the network.
fn inspect(cluster: &Cluster, host: usize, network: &str) -> Result<Value> {
    Ok(cluster.cli(host).run(&format!("network inspect {network} --stale"))?["network"].take())
}

/// Returns the subnets in a field of each item, IPv4 first.
fn subnets_in(list: &Value, field: &str) -> Result<Vec<String>> {
    let parse = |item: &Value| Ok(item[field].as_str().context("no subnet")?.to_owned());
    let mut subnets = items(list).map(parse).collect::<Result<Vec<String>>>()?;
    ensure!(!subnets.is_empty(), "no subnet in {list}");

    subnets.sort();
    Ok(subnets)
}

fn subnets(cluster: &Cluster, host: usize, network: &str) -> Result<Vec<String>> {
    subnets_in(&inspect(cluster, host, network)?["subnets"], "cidr")
}

/// Checks that each container has one address of each subnet.
fn are_in(members: &Members, subnets: &[String]) -> Result<()> {
    for addresses in [&members.web.addresses, &members.app.addresses] {
        let fit = subnets.iter().zip(addresses).all(|(subnet, address)| contains(subnet, &address.to_string()));
        ensure!(fit && addresses.len() == subnets.len(), "{addresses:?} are not in {subnets:?}");
    }
    Ok(())
}

/// Checks that the second host has a draft, and that Docker shows the real subnets. Returns the subnets.
fn is_draft(cluster: &Cluster, members: &Members) -> Result<Vec<String>> {
    let network = inspect(cluster, 1, NETWORK)?;
    ensure!(network["draft"] == true, "{network}");

    let real = subnets_in(&network["subnets"], "cidr")?;
    let shown = subnets_in(&cluster.engine(1).get(&format!("/networks/{NETWORK}"))?["IPAM"]["Config"], "Subnet")?;
    ensure!(shown == real, "Docker shows {shown:?} for {real:?}");
    ensure!(contains(HOSTS_PART, &real[0]), "{real:?} is outside {HOSTS_PART}");

    are_in(members, &real)?;
    Ok(real)
}

/// Waits until both hosts list exactly these networks, none as a draft, and neither host reports a failure.
fn agree_on(cluster: &Cluster, names: &[&str]) -> Result<()> {
    for host in [0, 1] {
        shows(cluster, host, "network ls", |answer| items(&answer["networks"]).count() == names.len())?;
        for name in names {
            shows(cluster, host, &format!("network inspect {name}"), |answer| answer["network"]["draft"] != true)?;
        }
        shows(cluster, host, "status", |status| status["verdict"]["level"] != "failure")?;
    }
    wait_kernels(cluster)
}

/// Waits until a host has one event `reconnect` for each of these sorted containers, and for no others.
fn have_moved(cluster: &Cluster, host: usize, containers: &[&str]) -> Result<()> {
    wait_for(&format!("the moves of {containers:?}"), SOON * 3, || {
        let answer = cluster.cli(host).run("events -f type=container")?;
        let moves = items(&answer["events"]).filter(|event| event["action"] == "reconnect");

        let mut moved: Vec<&str> = moves.filter_map(|event| event["container"].as_str()).collect();
        moved.sort_unstable();
        ensure!(moved == containers, "{answer}");
        Ok(())
    })
}

/// Checks that neither the second host nor its engine lists a network.
fn lacks(cluster: &Cluster, network: &str) -> Result<()> {
    cluster.engine(1).refuses(&format!("network inspect {network}"), &[network])?;

    let answer = cluster.cli(1).run("network ls --stale")?;
    ensure!(!mentions(&answer["networks"], &[network]), "{answer}");
    Ok(())
}

fn is_shared_in_time(since: Instant) {
    println!("both hosts share the project after {:?}", since.elapsed());
    bench_bound(since.elapsed(), SHARING);
}

fn new_project(cluster: &mut Cluster) -> Result<()> {
    let settings = format!("{ENFORCE}, enable_ipv6: true");
    cluster.cut_power(0)?;
    let shop = Shop::up(cluster, 1, "shop", &settings)?;
    let members = shop.serve(cluster)?;
    shop.works_alone(cluster, &members)?;

    let drafted = is_draft(cluster, &members)?;
    ensure!(drafted.len() == 2, "the network has only {drafted:?}");
    let service = shop.service(cluster)?;
    let open = [Connections::open(&entry(cluster, 1))?, Connections::open(&members.app.to(&service))?];

    cluster.daemon(1).kill9()?;
    cluster.daemon(1).up()?;
    shop.works_alone(cluster, &members).context("after the daemon's restart")?;
    open.iter().try_for_each(Connections::go_on)?;

    cluster.boot(0)?;
    let returned = Instant::now();
    arrives(cluster, 0, NETWORK)?;
    entry(cluster, 0).leads_to(&["web2"])?;
    is_shared_in_time(returned);

    let other = Shop::up(cluster, 0, "shop", &settings)?;
    let others = other.serve(cluster)?;
    agree_on(cluster, &[NETWORK])?;
    ensure!(subnets(cluster, 0, NETWORK)? == drafted, "the network has lost {drafted:?}");
    for (shop, clients, servers) in [(&shop, &members, &others), (&other, &others, &members)] {
        ensure!(shop.service(cluster)? == service, "the service has lost {service:?}");
        shop.leads_to(cluster, clients, &["web1", "web2"])?;
        clients.obey_the_rule_towards(servers)?;
    }

    open.iter().try_for_each(Connections::go_on)?;
    have_moved(cluster, 1, &[])
}

#[test]
fn a_new_project_starts_without_the_voter_and_is_shared_later() -> Result<()> {
    on_engines(&TWO, new_project)
}

#[test]
fn a_new_project_on_20_10_before_release() -> Result<()> {
    on_engines(&OLDEST, new_project)
}

/// Only the file of the host `strict` asks for a policy.
fn one_name_on_both_sides(cluster: &Cluster, strict: usize) -> Result<()> {
    cluster.drop_between(&CUT)?;
    let up = |host| Shop::up(cluster, host, "shop", if host == strict { ENFORCE } else { "" });
    let shops = [up(0)?, up(1)?];
    run_on(cluster, 1, NETWORK, "stopped", "--network-alias app")?;
    cluster.engine(1).docker("stop stopped")?;

    let winners = shops[0].serve(cluster)?;
    let losers = shops[1].serve(cluster)?;
    shops[0].leads_to(cluster, &winners, &["web1"])?;
    shops[1].leads_to(cluster, &losers, &["web2"])?;
    is_draft(cluster, &losers)?;
    let logged = subnets(cluster, 0, NETWORK)?;

    cluster.drop_between(&[])?;
    let healed = Instant::now();
    have_moved(cluster, 1, &["app2", "web2"])?;
    winners.find("web2", "web2")?;
    losers.find("web1", "web1")?;
    is_shared_in_time(healed);
    losers.app.to(&losers.web.addresses).leads_to(&["web2"]).context("the address on the draft")?;

    drop(losers);
    agree_on(cluster, &[NETWORK])?;
    let moved = shops[1].serve(cluster)?;
    are_in(&moved, &logged)?;
    for (shop, clients, servers) in [(&shops[0], &winners, &moved), (&shops[1], &moved, &winners)] {
        shop.leads_to(cluster, clients, &["web1", "web2"])?;
        clients.obey_the_rule_towards(servers)?;
        resolves(&clients.web, "alias2", &moved.app.addresses)?;
    }

    cluster.engine(1).docker("start stopped")?;
    serve_on(cluster, 1, NETWORK, "stopped")?.to(&winners.web.addresses).leads_to(&["web1"])?;
    have_moved(cluster, 0, &["app2", "web2"])
}

#[test]
fn one_new_name_on_both_sides_of_a_cut_becomes_one_network() -> Result<()> {
    on_engines(&TWO, |cluster| one_name_on_both_sides(cluster, 1))
}

#[test]
fn one_new_name_on_20_10_before_release() -> Result<()> {
    on_engines(&OLDEST, |cluster| one_name_on_both_sides(cluster, 1))
}

#[test]
fn one_new_name_keeps_the_policy_of_the_log_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| one_name_on_both_sides(cluster, 0))
}

#[test]
fn the_warning_about_a_moved_container_ends_with_its_restart_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.drop_between(&CUT)?;
        Shop::up(cluster, 0, "shop", "")?;
        let Members { web, app } = Shop::up(cluster, 1, "shop", ENFORCE)?.serve(cluster)?;

        // Only a server that has bound its old address needs a restart.
        let bind = |own: &Member| Server::at(&own.netns, "bound", (own.addresses[0], PORT + 1).into());
        let bound = [bind(&web)?, bind(&app)?];
        cluster.drop_between(&[])?;
        have_moved(cluster, 1, &["app2", "web2"])?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["docker restart web2"]))?;

        drop((bound, web, app));
        cluster.engine(1).docker("restart -t 0 web2")?;
        let web = serve_on(cluster, 1, NETWORK, "web2")?;
        serve_on(cluster, 0, NETWORK, "app1")?.to(&web.addresses).leads_to(&["web2"])?;
        shows(cluster, 1, "status", |status| {
            let warnings = &status["warnings"];
            !mentions(warnings, &["docker restart web2"]) && mentions(warnings, &["docker restart app2"])
        })
    })
}

/// The first name is in the log, and the second name is only a draft.
fn renamed_project(cluster: &mut Cluster) -> Result<()> {
    let first = Shop::up(cluster, 1, "first", ENFORCE)?;
    let members = first.serve(cluster)?;
    entry(cluster, 0).leads_to(&["web2"])?;
    drop(members);

    cluster.daemon(0).kill9()?;
    first.project.run("down")?;
    let second = Shop::up(cluster, 1, "second", ENFORCE)?;
    second.works_alone(cluster, &second.serve(cluster)?).context("the second name")?;
    second.project.run("down")?;
    lacks(cluster, &second.network)?;

    let shop = Shop::up(cluster, 1, "shop", ENFORCE)?;
    let members = shop.serve(cluster)?;
    shop.works_alone(cluster, &members).context("the third name")?;
    let open = Connections::open(&entry(cluster, 1))?;

    cluster.daemon(0).up()?;
    entry(cluster, 0).leads_to(&["web2"])?;
    agree_on(cluster, &[NETWORK])?;
    open.go_on()
}

#[test]
fn a_renamed_project_takes_its_port_along_before_release() -> Result<()> {
    on_engines(&TWO, renamed_project)
}

#[test]
fn a_renamed_project_on_20_10_before_release() -> Result<()> {
    on_engines(&OLDEST, renamed_project)
}

#[test]
fn only_a_takeover_gives_the_port_of_a_dead_host_to_another_project() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let first = Shop::up(cluster, 0, "first", "")?;
        let members = first.serve(cluster)?;
        entry(cluster, 1).leads_to(&["web1"])?;
        drop(members);

        cluster.cut_power(0)?;
        let shop = Shop::write(cluster, 1, "shop", "")?;
        shop.is_refused_for("pontoon node takeover h1")?;

        cluster.cli(1).run("node takeover h1")?;
        shop.project.run("up -d --force-recreate")?;
        let _members = shop.serve(cluster)?;
        entry(cluster, 1).leads_to(&["web2"])?;
        let open = Connections::open(&entry(cluster, 1))?;

        cluster.boot(0)?;
        arrives(cluster, 0, NETWORK)?;
        (0..2).try_for_each(|host| entry(cluster, host).leads_to(&["web2"]))?;

        first.project.run("down")?;
        first.is_refused_for("web2")?;
        open.go_on()
    })
}

#[test]
fn with_a_majority_a_port_and_an_address_leave_a_dead_host_for_a_third_host_too_before_release() -> Result<()> {
    on_engines(&[TWO[0]; 3], |cluster| {
        let first = Shop::up(cluster, 0, "first", "")?;
        let old = first.serve(cluster)?.app.addresses;
        (1..3).try_for_each(|host| appears(cluster, host, &first.network))?;
        run_on(cluster, 2, &first.network, "client", "")?;
        let client = serve_on(cluster, 2, &first.network, "client")?;

        cluster.cut_power(0)?;
        run_on(cluster, 1, &first.network, "app1", "")?;
        let _successor = serve_on(cluster, 1, &first.network, "app1")?;
        client.to(&old).leads_to(&["app1"])?;

        cluster.cli(1).run("node takeover h1")?;
        let _members = Shop::up(cluster, 1, "shop", "")?.serve(cluster)?;
        (1..3).try_for_each(|host| entry(cluster, host).leads_to(&["web2"]))?;

        cluster.boot(0)?;
        (0..3).try_for_each(|host| entry(cluster, host).leads_to(&["web2"]))
    })
}

#[test]
fn a_new_project_takes_no_port_from_a_container_of_another_host_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let _holders = Shop::up(cluster, 0, "first", "")?.serve(cluster)?;
        entry(cluster, 1).leads_to(&["web1"])?;

        cluster.daemon(0).kill9()?;
        Shop::write(cluster, 1, "shop", "")?.is_refused_for("web1")?;
        entry(cluster, 1).leads_to(&["web1"])?;

        cluster.daemon(0).up()?;
        arrives(cluster, 0, NETWORK)?;
        wait_kernels(cluster)?;
        (0..2).try_for_each(|host| entry(cluster, host).leads_to(&["web1"]))
    })
}

/// Returns the creation time of the second host's network, in milliseconds since 1970.
fn created_at(cluster: &Cluster) -> Result<u128> {
    Ok(inspect(cluster, 1, NETWORK)?["created_ms"].to_string().trim_matches('"').parse()?)
}

#[test]
fn a_draft_survives_a_boot_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cut_power(0)?;
        let began = UNIX_EPOCH.elapsed()?.as_millis();
        let shop = Shop::up(cluster, 1, "shop", ENFORCE)?;
        let drafted = is_draft(cluster, &shop.serve(cluster)?)?;
        let service = shop.service(cluster)?;

        let created = created_at(cluster)?;
        ensure!(created >= began, "the draft is from {created}, and its deployment from {began}");

        cluster.cut_power(1)?;
        cluster.boot(1)?;
        let members = shop.serve(cluster)?;
        shop.works_alone(cluster, &members)?;
        ensure!(is_draft(cluster, &members)? == drafted, "the network has lost {drafted:?}");
        ensure!(shop.service(cluster)? == service, "the service has lost {service:?}");
        ensure!(created_at(cluster)? == created, "the draft has lost its age");

        cluster.boot(0)?;
        entry(cluster, 0).leads_to(&["web2"])?;
        agree_on(cluster, &[NETWORK])?;

        drop(members);
        shop.project.run("down")?;
        disappears(cluster, 0, NETWORK)?;
        agree_on(cluster, &[])
    })
}

#[test]
fn an_existing_network_gets_a_new_service_and_port_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        two_containers(cluster, "")?;
        let clients = [serve(cluster, 0, "c1")?, serve(cluster, 1, "c2")?];

        cluster.drop_between(&CUT)?;
        run_on(cluster, 1, "app", "web2", &format!("-l pontoon.service=site -l pontoon.publish={PUBLISHED}:{PORT}"))?;
        let _backend = serve(cluster, 1, "web2")?;
        entry(cluster, 1).leads_to(&["web2"])?;
        entry(cluster, 0).is_refused()?;

        let service = addresses(&cluster.cli(1).run("service inspect site --stale")?["service"]["service"])?;
        let is_served = |host: usize| {
            resolves(&clients[host], "site", &service)?;
            clients[host].to(&service).leads_to(&["web2"])
        };
        is_served(1)?;
        let open = Connections::open(&entry(cluster, 1))?;

        cluster.drop_between(&[])?;
        entry(cluster, 0).leads_to(&["web2"])?;
        agree_on(cluster, &["app"])?;
        (0..2).try_for_each(is_served)?;
        open.go_on()
    })
}

#[test]
fn an_explicit_subnet_or_vni_is_refused_and_leaves_nothing_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let options = ["--subnet 10.7.0.0/24", "-o vni=70000", "--ipv6 --subnet fd00:7::/64"];
        cluster.daemon(0).kill9()?;
        for option in options {
            cluster.engine(1).refuses(&format!("{CREATE} {option} explicit"), &["majority"])?;
            lacks(cluster, "explicit")?;
        }
        cluster.engine(1).docker(&format!("{CREATE} plain"))?;

        cluster.daemon(0).up()?;
        agree_on(cluster, &["plain"])?;
        cluster.engine(1).docker(&format!("{CREATE} {} explicit", options.join(" ")))?;
        appears(cluster, 0, "explicit")
    })
}

#[test]
fn the_refusal_of_an_address_on_a_draft_names_a_cure_that_works_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cut_power(0)?;
        cluster.engine(1).docker(&format!("{CREATE} app"))?;
        run_on(cluster, 1, "app", "first", "")?;
        let pool = subnets(cluster, 1, "app")?.remove(0);

        // Before version 29, Docker itself refuses `--ip` on a network without an explicit subnet.
        let plugin = Plugin::new(&cluster.engine(1).namespaces().path("/run/docker/plugins/pontoon.sock"));
        let request = |address: &str| json!({ "PoolID": pool, "Address": address });
        let cure = "lease ls --state spare --stale";
        plugin.refuses("IpamDriver.RequestAddress", &request(&pool.replace(".0/24", ".10")), &[cure])?;

        let spare = cluster.cli(1).run(cure)?;
        let address = spare["leases"][0]["lease"]["address"].as_str().with_context(|| spare.to_string())?;
        plugin.request("IpamDriver.RequestAddress", &request(address)).map(drop)
    })
}

#[test]
fn one_name_with_different_fixed_settings_stays_apart_until_down_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.drop_between(&CUT)?;
        let winners = Shop::up(cluster, 0, "shop", "")?.serve(cluster)?;
        let internal = Shop::up(cluster, 1, "shop", "internal: true")?;
        let losers = internal.serve(cluster)?;

        cluster.drop_between(&[])?;
        shows(cluster, 1, "status", |status| {
            let texts = json!([status["verdict"], status["warnings"]]);
            status["leader"] != 0
                && status["verdict"]["level"] == "failure"
                && mentions(&texts, &[NETWORK, "docker compose down"])
        })?;
        for (members, own, others) in [(&winners, "web1", &losers), (&losers, "web2", &winners)] {
            members.find("web", own)?;
            members.find("site", own)?;
            members.app.to(&others.web.addresses).is_closed(&others.web.server)?;
        }
        have_moved(cluster, 1, &[])?;

        drop(losers);
        internal.project.run("down")?;
        let shop = Shop::up(cluster, 1, "shop", "")?;
        shop.leads_to(cluster, &shop.serve(cluster)?, &["web1", "web2"])?;
        agree_on(cluster, &[NETWORK])
    })
}

#[test]
fn a_draft_whose_subnet_was_given_away_moves_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.drop_between(&CUT)?;
        let shop = Shop::up(cluster, 1, "shop", ENFORCE)?;
        let old = shop.serve(cluster)?;
        let drafted = is_draft(cluster, &old)?;
        cluster.cli(0).run(&format!("network create other --subnet {}", drafted[0]))?;

        cluster.drop_between(&[])?;
        have_moved(cluster, 1, &["app2", "web2"])?;
        arrives(cluster, 0, NETWORK)?;
        let new = subnets(cluster, 0, NETWORK)?;
        ensure!(new != drafted && subnets(cluster, 0, "other")? == drafted, "the project has {new:?}");

        old.app.to(&old.web.addresses).leads_to(&["web2"]).context("the address on the draft")?;
        drop(old);

        let members = shop.serve(cluster)?;
        are_in(&members, &new)?;
        shop.works_alone(cluster, &members)?;
        resolves(&members.web, "alias2", &members.app.addresses)?;
        entry(cluster, 0).leads_to(&["web2"])
    })
}

#[test]
fn a_draft_outlasts_the_loss_of_the_table_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.daemon(0).kill9()?;
        cluster.engine(1).docker(&format!("{CREATE} --internal -o mtu=1400 app"))?;
        run_on(cluster, 1, "app", "app1", "")?;
        let before = address(cluster, 1, "app1")?;

        cluster.daemon(1).kill9()?;
        fs::remove_dir_all(cluster.daemon(1).data_dir().join("table"))?;
        cluster.daemon(0).up()?;
        cluster.daemon(1).up()?;

        appears(cluster, 0, "app")?;
        run_on(cluster, 0, "app", "app0", "")?;
        reaches(cluster, 0, "app0", before)?;

        let network = inspect(cluster, 0, "app")?;
        ensure!(network["internal"] == true && network["mtu"] == 1400, "{network}");
        Ok(())
    })
}

#[test]
fn an_unreported_container_brings_a_removed_network_back_with_its_policy_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy(cluster, 0, "app", &json!([]))?;
        appears(cluster, 1, "app")?;
        cluster.engine(0).docker("rm -f app0")?;
        cluster.cli(0).run("policy mode app enforce")?;

        cluster.cut(1)?;
        run_on(cluster, 1, "app", "app1", "-l pontoon.allow=any:icmp")?;
        let before = address(cluster, 1, "app1")?;
        wait_for("the removal", SOON, || cluster.cli(0).run("network rm app"))?;
        disappears(cluster, 0, "app")?;

        cluster.heal(1)?;
        shows(cluster, 0, "network inspect app", |answer| answer["network"]["labels"]["pontoon.policy"] == "enforce")?;
        appears(cluster, 0, "app")?;
        run_on(cluster, 0, "app", "app0", "")?;
        reaches(cluster, 0, "app0", before)
    })
}

#[test]
fn a_project_with_many_drafts_starts_again_after_down_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let names = Vec::from_iter((0..14).map(|number| format!("n{number}")));
        let network = json!({ "driver": "pontoon", "ipam": { "driver": "pontoon" } });
        let networks = Value::from_iter(names.iter().map(|name| (name, network.clone())));
        let file = json!({ "services": { "web": { "image": IMAGE, "networks": names } }, "networks": networks });

        cluster.drop_between(&CUT)?;
        let project = Project::with_file(ComposeVersion::Newest, cluster.engine(1), "many", &file.to_string())?;
        ["up -d", "down", "up -d"].iter().try_for_each(|line| project.run(line).map(drop))
    })
}

#[test]
fn a_draft_that_docker_has_lost_frees_its_name_at_once_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.drop_between(&CUT)?;
        let shop = Shop::up(cluster, 1, "shop", ENFORCE)?;
        shop.project.run("stop")?;

        let info = cluster.engine(1).get("/info")?;
        let root = info["DockerRootDir"].as_str().context("no folder")?;
        let database = cluster.engine(1).namespaces().path(format!("{root}/network/files/local-kv.db"));
        cluster.engine_mut(1).stop()?;
        fs::remove_file(database)?;
        cluster.engine_mut(1).start()?;

        shop.project.run("up -d --force-recreate")?;
        shop.works_alone(cluster, &shop.serve(cluster)?)
    })
}

#[test]
fn a_down_during_a_cut_outlasts_the_removed_containers_of_an_older_table_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let first = Shop::up(cluster, 0, "shop", "")?;
        arrives(cluster, 1, NETWORK)?;
        let second = Shop::up(cluster, 1, "shop", "")?;

        let mut older_table = Vec::new();
        for entry in fs::read_dir(cluster.daemon(0).data_dir().join("table"))? {
            let path = entry?.path();
            older_table.push((fs::read(&path)?, path));
        }
        first.project.run("down")?;

        cluster.drop_between(&CUT)?;
        cluster.daemon(0).kill9()?;
        older_table.iter().try_for_each(|(bytes, path)| fs::write(path, bytes))?;
        second.project.run("down")?;

        cluster.daemon(0).up()?;
        cluster.drop_between(&[])?;
        wait_for("the end of the network", Duration::from_secs(60), || agree_on(cluster, &[]))
    })
}
