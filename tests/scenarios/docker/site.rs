//! Engines as sites have them: with own pools, small MTUs, near name servers, or from the snap.

use std::net::TcpStream;

use pontoon_tests::lab::{LAN_INTERFACE, dns};

use super::restarts::placed_on;
use super::*;
use crate::doctor::{finds, is_well};
use crate::services::{mentions, shows};
use crate::site::subnet;

/// Gives a host and its link the MTU 1400. The link drops larger frames in silence.
pub(super) fn narrow(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.narrow(host, 1400)?;
    cluster.hosts()[host].netns.ip(&format!("link set {LAN_INTERFACE} mtu 1400"))
}

#[test]
fn subnets_and_the_way_out_fit_the_host() -> Result<()> {
    let prepare = |cluster: &mut Cluster, host| {
        let resolved = cluster.engine(host).namespaces().path("/run/systemd/resolve");
        fs::create_dir_all(&resolved)?;
        fs::write(resolved.join("resolv.conf"), "nameserver 10.0.0.2\n")?;
        cluster.engine_mut(host).args_mut().push("--default-address-pool=base=10.0.1.0/24,size=26".to_owned());
        narrow(cluster, host)
    };
    on_site(&[EngineKind::NEWEST], prepare, |cluster| {
        ensure!(subnet(cluster, "n --wait")? == "10.0.2.0/24");
        run_on(cluster, 0, "n", "c1", "")?;
        let way_out = interface(cluster, 0, "c1", "eth1")?;
        ensure!(way_out.contains("mtu 1400") && way_out.contains("10.0.1.66/26"), "{way_out}");
        is_well(cluster, 0)?;
        cluster.hosts()[0].netns.ip(&format!("route replace default via {ROUTER} mtu 1300"))?;
        finds(cluster, 0, "mtu", "warning", "docker_gwbridge", &["1400", "1300"])?;
        cluster.hosts()[0].netns.ip(&format!("route replace default via {ROUTER}"))?;
        subnet(cluster, "chosen --subnet 10.0.0.0/24")?;
        finds(cluster, 0, "routes", "warning", "chosen", &["name server", "10.0.0.2"])
    })
}

/// The snap runs the engine in a mount namespace whose mounts do not reach the host.
#[test]
fn containers_of_docker_from_the_snap_have_names() -> Result<()> {
    let confine = |cluster: &mut Cluster, host| {
        ensure!(cluster.engine(host).command("mount").args(["--make-rslave", "/run"]).status()?.success());
        Ok(())
    };
    on_site(&[EngineKind::NEWEST; 2], confine, |cluster| {
        subnet(cluster, "n --wait")?;
        run_on(cluster, 0, "n", "c1", "")?;
        run_on(cluster, 1, "n", "c2", "")?;
        wait_for("the name", SOON, || cluster.engine(0).exec("c1", "ping -c 1 -W 1 c2"))?;
        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        wait_for("the name", SOON, || cluster.engine(1).exec("c2", "ping -c 1 -W 1 c1"))?;
        is_well(cluster, 1).map(drop)
    })
}

/// docs/docker.md: without the proxy, a container does not reach the `-p` of its neighbour.
#[test]
fn a_neighbour_answers_at_its_name_without_the_userland_proxy_before_release() -> Result<()> {
    let harden = |cluster: &mut Cluster, host| {
        cluster.engine_mut(host).args_mut().push("--userland-proxy=false".to_owned());
        Ok(())
    };
    on_site(&[EngineKind::NEWEST], harden, |cluster| {
        subnet(cluster, "n --wait")?;
        run_on(cluster, 0, "n", "server", "-p 8001:8080")?;
        pontoon_tests::lab::far_side::serve(&cluster.engine(0).netns("server")?, &[8080])?;

        cluster.engine(0).docker(&format!("run --rm --net n {IMAGE} wget -qO- server:8080")).map(drop)
    })
}

/// New kernels refuse some of pontoond's rules in such containers.
#[test]
fn containers_in_a_user_namespace_have_services_and_ports() -> Result<()> {
    let remap = |cluster: &mut Cluster, host| {
        let ranges = "echo nobody:200000:65536 >/etc/subuid; printf '%s:200000:65536\\n' nobody nogroup >/etc/subgid";
        ensure!(cluster.engine(host).command("sh").args(["-ec", ranges]).status()?.success());
        cluster.engine_mut(host).args_mut().push("--userns-remap=nobody:nogroup".to_owned());
        Ok(())
    };
    on_site(&[EngineKind::NEWEST], remap, |cluster| {
        let engine = cluster.engine(0);
        subnet(cluster, "n --wait")?;
        let backend = "-l pontoon.service=web -l pontoon.publish=8081:80,8053:53/udp";
        engine.docker(&format!("run -d --net n --name backend {backend} {IMAGE} httpd -f -h /etc"))?;
        let server = ["run", "-d", "--net", "n", "--name", "own", "-p", "8080:80", IMAGE, "sh", "-c"];
        engine.docker_args(&[&server[..], &["exec httpd -f -h /etc -p $(hostname -i):80"]].concat())?;

        let host = cluster.hosts()[0].address;
        for port in [8080, 8081] {
            let connect = || Ok(TcpStream::connect_timeout(&(host, port).into(), Duration::from_secs(1))?);
            wait_for(&format!("port {port}"), SOON, || cluster.router().enter(connect))?;
        }
        wait_for("the service", SOON, || engine.exec("own", "timeout 2 wget -qO- http://web/hostname"))?;
        shows(cluster, 0, "status", |status| status["data_plane"]["failures"] == serde_json::json!([]))?;

        let write = "table ip test { chain test { ip saddr set 192.0.2.1; }; }";
        let is_refused = !engine.netns("backend")?.command("nft").arg(write).status()?.success();
        shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["--userns host"]) == is_refused)?;

        engine.docker("rm -f backend")?;
        engine.docker(&format!("run -d --net n --name backend --userns host {backend} {IMAGE} httpd -f"))?;
        engine.netns("backend")?.run("nft", &[write])?;
        shows(cluster, 0, "status", |status| !mentions(&status["warnings"], &["--userns host"]))
    })
}

#[test]
fn refusals_speak_of_the_users_own_things() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let (engine, cli) = (cluster.engine(0), cluster.cli(0));
        engine.refuses("network create -d pontoon half", &["ipam: {driver: pontoon}"])?;
        engine.docker("network create --ipam-driver pontoon half")?;
        engine.refuses(&format!("run --rm --net half {IMAGE} true"), &["-d pontoon", "driver: pontoon"])?;
        finds(cluster, 0, "driver", "failure", "half", &["another network driver"])?;

        let id = engine.docker(&format!("{CREATE} -o MTU=1400 -o encrypted=No n"))?;
        run_on(cluster, 0, "name=n,driver-opt=com.docker.network.endpoint.ifname=eth7", "w1", "")?;
        engine.docker("restart w1")?;
        ensure!(cluster.status(0)?["warnings"].to_string().contains("eth7"));
        ensure!(cli.run(&format!("network inspect {}", &id[..12]))?["network"]["name"] == "n");

        wait_for("spares", SOON, || cli.run("lease ls --state spare")?["leases"].get(0).cloned().context("none"))?;
        let leases = cli.run("lease ls")?;
        ensure!(!leases.to_string().contains("spare"), "{leases}");
        placed_on(cluster, "n", 1)?;
        let mac = &engine.get("/containers/w1/json")?["NetworkSettings"]["Networks"]["n"]["MacAddress"];
        let error = engine.refuses(
            &format!("run --net n --mac-address {} {IMAGE} true", mac.as_str().context("no MAC")?),
            &["w1", "h1"],
        )?;
        ensure!(!error.to_string().contains("spare"), "{error}");
        Ok(())
    })
}

/// Gives the router the address of a cloud's name server, and starts the server.
pub(super) fn name_server(cluster: &Cluster) -> Result<dns::Resolver> {
    cluster.router().ip("address add 10.0.0.2/32 dev lo")?;
    dns::Resolver::start(cluster.router(), [10, 0, 0, 2].into())
}
