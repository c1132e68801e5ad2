//! An address whose container no longer serves leads to the successor on another host.
//!
//! `PONTOON_ROUNDS` repeats each scenario with nginx, in a new cluster each time.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Netns, Project};
use pontoon_tests::{wait_closely, wait_for};
use pontoon_timing::bench_bound;
use serde_json::{Value, json};

use crate::docker::{NEWEST, SOON, arrives, on_engines, run_on};
use crate::services::engines::{serve, serve_on};
use crate::services::replacement::unpack_nginx;
use crate::services::traffic::{PORT, Protocol, Server};
use crate::services::{items, mentions, shows, wait_kernels};

const NETWORK: &str = "shop_default";
/// Time within which the proxy serves again.
const RECOVERY: Duration = Duration::from_secs(10);
/// The host of the proxy. It has no vote.
const PROXY: usize = 1;

/// Resolves the name of a container and that of a service once, at its start.
const PROXY_SERVER: &str = "upstream api { server api:8091; } upstream site { server site:8091; } \
    server { listen 8090; location /api { proxy_pass http://api; } location /site { proxy_pass http://site; } }";
const API_SERVER: &str = "server { listen 8091; listen [::]:8091; return 200 $hostname; }";

/// The form of the project.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `site` is an alias.
    Alias,
    /// `site` is a service.
    Service,
    /// `site` is a service, and the network has both families.
    DualStack,
}

/// Runs a scenario as often as `PONTOON_ROUNDS` says. The scenario returns the time until the proxy has served again.
fn rounds(scenario: impl Fn(&mut Cluster) -> Result<Duration>) -> Result<()> {
    let count = env::var("PONTOON_ROUNDS").map_or(Ok(1), |text| text.parse::<u32>()).context("PONTOON_ROUNDS")?;

    for round in 1..=count {
        on_engines(&[NEWEST; 2], |cluster| {
            unpack_nginx(cluster)?;
            let delay = scenario(cluster)?;

            println!("round {round} of {count}: nginx serves after {delay:?}");
            bench_bound(delay, RECOVERY);
            Ok(())
        })?;
    }
    Ok(())
}

/// Returns a Compose service that runs nginx with one server. nginx ends if its upstream has no address yet.
fn nginx(cluster: &Cluster, name: &str, server: &str) -> Result<Value> {
    let folder = cluster.file("nginx").display().to_string();
    let settings = "daemon off; pid /var/lib/nginx/pid; events {}";
    fs::write(format!("{folder}/{name}.conf"), format!("{settings} http {{ access_log off; {server} }}"))?;

    Ok(json!({
        "image": IMAGE,
        "user": "101",
        "command": ["sh", "-c", format!("until /opt/bin/nginx -e stderr -c /opt/{name}.conf; do sleep 0.2; done")],
        "stop_signal": "SIGKILL",
        "volumes": [format!("{folder}:/opt:ro"), format!("{folder}/lib64:/lib64:ro"), format!("{folder}/usr/lib:/usr/lib:ro")],
        // At a restart, Docker 20.10 drops the mode of a tmpfs, but keeps its owner.
        "tmpfs": ["/var/lib/nginx:uid=101"],
    }))
}

/// Writes a host's project. `api` answers with the name of its host.
fn shop(cluster: &Cluster, host: usize, form: Form) -> Result<Project> {
    let mut api = nginx(cluster, "api", API_SERVER)?;
    api["hostname"] = json!(format!("h{}", host + 1));
    api["restart"] = json!("always");
    if form == Form::Alias {
        api["networks"] = json!({ "default": { "aliases": ["site"] } });
    } else {
        api["labels"] = json!({ "pontoon.service": "site" });
    }

    // nginx rests a name with two addresses for 10 s after each has failed once, as they do during a reconnection.
    let has_ipv6 = form == Form::DualStack;
    let proxy = PROXY_SERVER.replace(":8091;", if has_ipv6 { ":8091 max_fails=0;" } else { ":8091;" });

    let services = json!({ "api": api, "web": nginx(cluster, "web", &proxy)? });
    let network = json!({ "driver": "pontoon", "ipam": { "driver": "pontoon" }, "enable_ipv6": has_ipv6 });
    let file = json!({ "services": services, "networks": { "default": network } });
    Project::with_file(ComposeVersion::Newest, cluster.engine(host), "shop", &file.to_string())
}

/// The running proxy. A restart would give its container another namespace.
struct Proxy(Netns);

impl Proxy {
    fn start(cluster: &Cluster, project: &Project, services: &str, upstream: &str) -> Result<Self> {
        project.run(&format!("up -d {services}"))?;
        let proxy = Self(cluster.engine(PROXY).netns("shop-web-1")?);

        proxy.serves_from(upstream)?;
        Ok(proxy)
    }

    fn get(&self, path: &str) -> Result<String> {
        let mut stream = self.0.enter(|| Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, 8090))?))?;
        stream.set_read_timeout(Some(Duration::from_millis(500)))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// Waits until both upstreams lead to the server of a host.
    fn serves_from(&self, host: &str) -> Result<()> {
        wait_closely(&format!("nginx to serve from {host}"), RECOVERY * 2, || {
            for path in ["/api", "/site"] {
                let answer = self.get(path).context(path)?;
                ensure!(answer.starts_with("HTTP/1.1 200") && answer.ends_with(host), "{path}: {answer}");
            }
            Ok(())
        })
    }
}

/// Checks that the proxy's host has noticed the new address, and that no command advises a restart.
fn no_restart_is_advised(cluster: &Cluster) -> Result<()> {
    shows(cluster, PROXY, "events -f container=shop-api-1 -f event=move", |answer| {
        mentions(&answer["events"], &["which still leads"])
    })?;

    for line in ["why shop-web-1 api:8091", "events", "status"] {
        let output = cluster.cli(PROXY).command(line)?.output()?;
        let answer = String::from_utf8(output.stdout)?;
        ensure!(answer.starts_with('{'), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        ensure!(!answer.contains("docker restart") && !answer.contains("restart the client"), "{line}: {answer}");
    }
    Ok(())
}

/// Starts the server on the first host, and the proxy on the second.
fn spread(cluster: &Cluster) -> Result<([Project; 2], Proxy)> {
    let projects = [shop(cluster, 0, Form::Alias)?, shop(cluster, PROXY, Form::Alias)?];
    projects[0].run("up -d api")?;
    arrives(cluster, PROXY, NETWORK)?;

    let proxy = Proxy::start(cluster, &projects[PROXY], "web", "h1")?;
    Ok((projects, proxy))
}

#[test]
fn nginx_follows_a_takeover_without_a_majority_and_the_way_back() -> Result<()> {
    rounds(|cluster| {
        let ([_, survivor], proxy) = spread(cluster)?;
        let old = serve_on(cluster, 0, NETWORK, "shop-api-1")?.addresses[0];

        cluster.cut_power(0)?;
        let begin = Instant::now();
        survivor.run("up -d")?;
        proxy.serves_from("h2")?;
        let delay = begin.elapsed();

        let explanation = format!("{old} is a former address of shop-api-1 on h2");
        shows(cluster, PROXY, &format!("why shop-web-1 {old}:8091"), |why| mentions(&why["steps"], &[&explanation]))?;

        cluster.boot(0)?;
        proxy.serves_from("h1")?;
        Ok(delay)
    })
}

#[test]
fn nginx_follows_a_move() -> Result<()> {
    rounds(|cluster| {
        let ([old, new], proxy) = spread(cluster)?;

        old.run("rm -sf api")?;
        let begin = Instant::now();
        new.run("up -d")?;
        proxy.serves_from("h2")?;
        let delay = begin.elapsed();

        no_restart_is_advised(cluster)?;
        Ok(delay)
    })
}

#[test]
fn nginx_follows_a_merge() -> Result<()> {
    follows_a_merge(Form::DualStack)
}

#[test]
fn nginx_with_its_defaults_follows_a_merge_before_release() -> Result<()> {
    follows_a_merge(Form::Service)
}

fn follows_a_merge(form: Form) -> Result<()> {
    rounds(|cluster| {
        cluster.drop_between(&[(0, 1), (1, 0)])?;
        let first = shop(cluster, 0, form)?;
        first.run("create api")?;
        let second = shop(cluster, PROXY, form)?;
        let proxy = Proxy::start(cluster, &second, "api web", "h2")?;

        let api = serve_on(cluster, PROXY, NETWORK, "shop-api-1")?;
        let draft = cluster.cli(PROXY).run(&format!("network inspect {NETWORK} --stale"))?["network"].take();
        ensure!(draft["draft"] == true, "{draft}");

        cluster.drop_between(&[])?;
        let begin = Instant::now();
        wait_for("both reconnections", SOON * 3, || {
            let answer = cluster.cli(PROXY).run("events -f event=reconnect")?;
            ensure!(items(&answer["events"]).count() == 2, "{answer}");
            Ok(())
        })?;
        proxy.serves_from("h2")?;
        let delay = begin.elapsed();

        // nginx would hide the failure of one family.
        let web = serve_on(cluster, PROXY, NETWORK, "shop-web-1")?;
        web.to(&api.addresses).seen_as(&web.addresses).leads_to(&["shop-api-1"])?;
        no_restart_is_advised(cluster)?;

        second.run("rm -sf api")?;
        first.run("up -d api")?;
        proxy.serves_from("h1")?;

        first.run("rm -sf api")?;
        wait_for("the end of the route", SOON, || {
            let routes = cluster.engine(PROXY).exec("shop-web-1", "ip route")?;
            ensure!(!routes.contains(&format!("{} ", api.addresses[0])), "{routes}");
            Ok(())
        })?;
        Ok(delay)
    })
}

#[test]
fn an_address_leads_to_a_replacement_and_never_to_a_container_that_ran_beside_it() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 1, "app", "client", "")?;
        let client = serve(cluster, 1, "client")?;

        run_on(cluster, 0, "app", "postgres", "")?;
        run_on(cluster, 0, "app", "api", "")?;
        let old = [serve(cluster, 0, "postgres")?.addresses, serve(cluster, 0, "api")?.addresses];

        // A restart does not turn the peer into a replacement.
        run_on(cluster, 1, "app", "postgres", "")?;
        cluster.engine(0).docker("kill postgres api")?;
        cluster.engine(1).docker("restart -t 0 postgres")?;
        run_on(cluster, 1, "app", "api", "")?;
        let peer = serve(cluster, 1, "postgres")?;
        let _replacement = serve(cluster, 1, "api")?;

        let check = || {
            client.to(&old[1]).leads_to(&["api"])?;
            client.to(&old[0]).is_closed(&peer.server)
        };
        check().context("after the stop")?;

        cluster.engine(0).docker("rm postgres api")?;
        shows(cluster, 1, "network inspect app", |answer| items(&answer["endpoints"]).count() == 3)?;
        wait_kernels(cluster)?;
        check().context("after the removal")
    })
}

#[test]
fn an_address_follows_the_role_of_a_database_without_its_rights() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --ipv6 --wait")?;
        cluster.cli(0).run("policy mode app enforce")?;
        run_on(cluster, 1, "app", "client", "")?;
        let client = serve(cluster, 1, "client")?;

        let options = format!("-l pontoon.single=true -l pontoon.allow=name=client:{PORT}/tcp");
        run_on(cluster, 0, "app", "db", &format!("{options},{PORT}/udp"))?;
        let old = serve(cluster, 0, "db")?;
        client.to(&old.addresses).leads_to(&["db"])?;

        run_on(cluster, 1, "app", "db", &options)?;
        let netns = cluster.engine(1).netns("db")?;
        let new = Server::start(&netns, "new", PORT)?;

        cluster.cli(1).run("choose db")?;
        client.to(&old.addresses).only(Protocol::Tcp).seen_as(&client.addresses).leads_to(&["new"])?;
        client.to(&old.addresses).only(Protocol::Udp).is_closed(&new)?;
        old.to(&old.addresses).leads_to(&["db"]).context("the waiting copy calls itself")?;

        cluster.cli(0).run("choose db")?;
        client.to(&old.addresses).leads_to(&["db"])
    })
}
