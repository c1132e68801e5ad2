//! Attaching and detaching containers, and the possible errors.

use std::fs::File;
use std::net::IpAddr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Container, Options, run, run_with};
use pontoon_tests::wait_for;

/// Runs a scenario in a cluster of one node with a small network: gateway .1, .2 to .6 free.
fn alone(scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create small --subnet 10.5.0.0/29")?;
        scenario(cluster)
    })
}

/// Checks that a refused attach has left neither an interface nor a lease.
fn untouched(cluster: &Cluster, container: &Container) -> Result<()> {
    for name in ["eth0", "eth1"] {
        ensure!(container.interface(name)?.is_none(), "{name} is left in {}", container.name);
    }
    let leases = cluster.cli(0).run("lease ls")?.to_string();
    ensure!(!leases.contains(&format!("\"{}\"", container.name)), "a lease is left: {leases}");
    Ok(())
}

#[test]
fn addresses() -> Result<()> {
    alone(|cluster| {
        cluster.attached(0, "first", "small")?;
        let container = cluster.container(0, "c")?;
        let table = [
            ("--ip 10.5.0.2", "ADDRESS_TAKEN", "first"),
            ("--ip 10.6.0.2", "INVALID_ADDRESS", "10.5.0.0/29"),
            ("--ip 10.5.0.0", "INVALID_ADDRESS", "10.5.0.0"),
            ("--ip 10.5.0.7", "INVALID_ADDRESS", "10.5.0.7"),
            ("--ip 10.5.0.1", "ADDRESS_RESERVED", "gateway"),
            ("--ip 10.5.0.3 --ip 10.5.0.4", "INVALID_ADDRESS", "10.5.0."),
            ("--mac 02:42:0a:05:00:02", "MAC_TAKEN", "first"),
            ("--ifname much-too-long-for-linux", "INVALID_IFNAME", "much-too-long-for-linux"),
        ];
        for (more, reason, word) in table {
            cluster.cli(0).refuses(&container.attach_line("small", more), reason, &[word])?;
            untouched(cluster, &container)?;
        }
        cluster.cli(0).refuses(&container.attach_line("nowhere", ""), "NETWORK_NOT_FOUND", &["nowhere"])?;
        let attached = cluster.attach(&container, "small", "--ip 10.5.0.5 --mac 02:42:00:00:00:99 --ifname net7")?;
        ensure!(attached.addresses == ["10.5.0.5".parse::<IpAddr>()?], "{attached:?}");
        let link = container.interface("net7")?.context("no net7")?;
        ensure!(link["address"] == "02:42:00:00:00:99", "{link}");
        let again = container.attach_line("small", "--name other");
        let error = cluster.cli(0).refused(&again)?;
        ensure!(["ALREADY_ATTACHED", ""].contains(&error.reason.as_str()), "{error}");
        Ok(())
    })
}

#[test]
fn leases_of_one_node_and_in_one_state() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n --reserve printer=10.0.0.9")?;
        cluster.attached(0, "one", "n")?;
        cluster.attached(1, "two", "n")?;
        cluster.attached(1, "gone", "n")?;
        cluster.cli(1).run("detach --name gone")?;
        let table: [(&str, &[&str]); 8] = [
            ("--state active", &["one", "two"]),
            ("--state cooling", &["gone"]),
            ("--state reserved", &["gateway", "printer"]),
            ("--state pending", &[]),
            ("--node h1", &["one"]),
            ("--node h2", &["gone", "two"]),
            ("--node h2 --state active", &["two"]),
            ("--node h3", &[]),
        ];
        for (filter, expected) in table {
            // Every node gives the same answer.
            let answer = cluster.cli(2).run(&format!("lease ls {filter}"))?;
            let leases = answer["leases"].as_array().context("no leases")?;
            let mut names: Vec<_> = leases.iter().map(|view| view["lease"]["name"].as_str().unwrap_or("?")).collect();
            names.sort_unstable();
            ensure!(names == expected, "`lease ls {filter}` lists {names:?}");
        }
        Ok(())
    })
}

#[test]
fn a_full_network_says_how_many_are_held() -> Result<()> {
    alone(|cluster| {
        for index in 0..5 {
            cluster.attached(0, &format!("c{index}"), "small")?;
        }
        let late = cluster.container(0, "late")?;
        // The gateway is reserved.
        cluster.cli(0).refuses(&late.attach_line("small", ""), "NETWORK_FULL", &["small", "5 active", "1 reserved"])?;
        untouched(cluster, &late)?;
        cluster.cli(0).run("detach --name c0")?;
        // A container gets the previous address back, even from a cooling lease.
        let again = Container { name: "c0".to_owned(), ..cluster.container(0, "c0-again")? };
        let attached = cluster.attach(&again, "small", "")?;
        ensure!(attached.addresses == ["10.5.0.2".parse::<IpAddr>()?], "{attached:?}");

        // Any other container waits for the end of the cooling.
        cluster.cli(0).run("detach --name c0")?;
        cluster.attach(&late, "small", "").map(drop)
    })
}

#[test]
fn a_network_in_use_is_not_removed() -> Result<()> {
    alone(|cluster| {
        let (container, attached) = cluster.attached(0, "user", "small")?;
        cluster.cli(0).refuses("network rm small", "NETWORK_IN_USE", &["small", "user"])?;
        ensure!(container.interface(&attached.ifname)?.is_some(), "it has lost its interface");
        cluster.cli(0).run("detach --name user")?;
        ensure!(container.interface("eth0")?.is_none() && container.interface("eth1")?.is_none(), "interfaces left");
        cluster.cli(0).run("network rm small")?;
        cluster.cli(0).refuses("network inspect small", "NETWORK_NOT_FOUND", &["small"]).map(drop)
    })
}

#[test]
fn a_namespace_that_is_none() -> Result<()> {
    alone(|cluster| {
        let file = cluster.file("plain");
        std::fs::write(&file, "")?;
        for path in ["/nowhere", &*file.to_string_lossy()] {
            cluster.cli(0).refuses(&format!("attach --network small --netns {path}"), "NETNS_NOT_FOUND", &[path])?;
        }
        cluster.cli(0).refuses("attach --network small --pid 4194303", "NETNS_NOT_FOUND", &["4194303"])?;
        let error = cluster.cli(0).refused("detach --name nobody")?;
        ensure!(error.reason == "ENDPOINT_NOT_FOUND", "{error}");
        let leases = cluster.cli(0).run("lease ls --state active")?;
        ensure!(leases["leases"].as_array().is_some_and(Vec::is_empty), "{leases}");
        Ok(())
    })
}

/// The namespace already has an interface eth0: an attach with this name is refused, and eth0 is unchanged.
#[test]
fn an_interface_that_is_there_already() -> Result<()> {
    alone(|cluster| {
        let container = cluster.container(0, "c")?;
        container.netns.ip("link add eth0 type bridge")?;
        let error = cluster.cli(0).refused(&container.attach_line("small", "--ifname eth0"))?;
        ensure!(error.text().contains("eth0"), "{error}");
        let leases = cluster.cli(0).run("lease ls --state active")?;
        ensure!(leases["leases"].as_array().is_some_and(Vec::is_empty), "a lease is left: {leases}");
        let eth0 = container.interface("eth0")?.context("the container's own eth0 is gone")?;
        ensure!(eth0["addr_info"].as_array().is_some_and(Vec::is_empty), "it was changed: {eth0}");
        Ok(())
    })
}

/// The namespace has an eth0 on another bridge of the host, like a container on one of Docker's own networks.
#[test]
fn a_foreign_interface_keeps_its_name_its_port_and_its_default_route() -> Result<()> {
    alone(|cluster| {
        let container = cluster.container(0, "c")?;
        let host = &cluster.hosts()[0].netns;
        host.ip("link add foreign up type bridge")?;
        host.ip(&format!("link add outside up master foreign type veth peer eth0 netns {}", container.netns.name()))?;
        for line in ["address add 192.0.2.2/24 dev eth0", "link set eth0 up", "route add default via 192.0.2.1"] {
            container.netns.ip(line)?;
        }

        for (more, ifname) in [("", "eth1"), ("--ifname net0", "net0")] {
            let answer = cluster.cli(0).run(&container.attach_line("small", more))?;
            ensure!(answer["endpoint"]["endpoint"]["ifname"] == ifname, "{answer}");
            let route = container.netns.run("ip", &["-4", "route", "show", "default"])?;
            ensure!(route.trim() == "default via 192.0.2.1 dev eth0", "{route}");

            cluster.cli(0).run("detach --name c")?;
            let port = host.run("ip", &["link", "show", "outside"])?;
            ensure!(port.contains("master foreign") && container.interface("eth0")?.is_some(), "{port}");
        }
        Ok(())
    })
}

#[test]
fn a_new_namespace_takes_the_name_of_a_vanished_one_at_once() -> Result<()> {
    alone(|cluster| {
        let (old, before) = cluster.attached(0, "web", "small")?;
        let new = cluster.container(0, "successor")?;
        old.netns.remove()?;

        let line = format!("attach --network small --netns {} --name web", new.netns.path().display());
        let answer = cluster.cli(0).run(&line)?;
        ensure!(answer["endpoint"]["endpoint"]["addresses"][0] == before.addresses[0].to_string(), "{answer}");
        Ok(())
    })
}

#[test]
fn a_new_namespace_waits_for_the_teardown_of_its_deleted_namesake() -> Result<()> {
    alone(|cluster| {
        let (old, before) = cluster.attached(0, "web", "small")?;
        let new = cluster.container(0, "successor")?;

        // The open file delays the teardown, as a busy kernel does.
        let last_user = File::open(old.netns.path())?;
        old.netns.remove()?;

        let cli = cluster.cli(0);
        let line = format!("attach --network small --netns {} --name web", new.netns.path().display());
        let attach = thread::spawn(move || cli.run(&line));
        wait_for("the daemon to miss the file", Duration::from_secs(20), || {
            let status = cluster.status(0)?.to_string();
            ensure!(status.contains("cannot open the network namespace of container web"), "{status}");
            Ok(())
        })?;
        drop(last_user);

        let answer = attach.join().expect("the thread only runs a command")?;
        ensure!(answer["endpoint"]["endpoint"]["addresses"][0] == before.addresses[0].to_string(), "{answer}");
        Ok(())
    })
}

#[test]
fn a_deleted_namespace_that_is_still_in_use_keeps_its_name() -> Result<()> {
    alone(|cluster| {
        let (old, _) = cluster.attached(0, "web", "small")?;
        let new = cluster.container(0, "successor")?;
        let _user = File::open(old.netns.path())?;
        old.netns.remove()?;

        let line = format!("attach --network small --netns {} --name web", new.netns.path().display());
        cluster.cli(0).refuses(&line, "ENDPOINT_NAME_TAKEN", &["detach"])?;

        cluster.cli(0).run("detach --name web")?;
        cluster.cli(0).run(&line).map(drop)
    })
}

#[test]
fn a_namespace_that_vanishes_gives_its_lease_back() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let (container, attached) = cluster.attached(1, "gone", "n")?;
        container.netns.remove()?;
        wait_for("the lease to be released", Duration::from_secs(40), || {
            let answer = cluster.cli(0).run(&format!("lease inspect {}", attached.addresses[0]))?;
            ensure!(answer["lease"]["lease"]["state"] == "cooling", "{answer}");
            Ok(())
        })?;
        wait_for("it to be counted", Duration::from_secs(5), || {
            let status = cluster.status(1)?;
            ensure!(status["data_plane"]["reclaimed"] == 1, "{}", status["data_plane"]);
            Ok(())
        })
    })
}

#[test]
fn a_process_is_attached_by_its_id() -> Result<()> {
    alone(|cluster| {
        let container = cluster.container(0, "c")?;
        let mut process = container.netns.command("sleep").arg("60").spawn()?;
        // The process starts as `nsenter`, in the machine's own namespace. Wait until the process is in the container's
        // namespace.
        let own = std::fs::read_link("/proc/self/ns/net")?;
        wait_for("the process to be in its namespace", Duration::from_secs(5), || {
            ensure!(std::fs::read_link(format!("/proc/{}/ns/net", process.id()))? != own, "not yet");
            Ok(())
        })?;
        let answer = cluster.cli(0).run(&format!("attach --network small --pid {}", process.id()))?;
        ensure!(container.interface("eth0")?.is_some(), "no eth0: {answer}");
        cluster.cli(0).run(&format!("detach --pid {}", process.id()))?;
        ensure!(container.interface("eth0")?.is_none(), "eth0 is left");
        process.kill()?;
        process.wait()?;
        Ok(())
    })
}

#[test]
fn reserved_addresses_wait_for_their_names() -> Result<()> {
    alone(|cluster| {
        cluster.cli(0).run("network create kept --subnet 10.7.0.0/24 --reserve db=10.7.0.2 --reserve web=10.7.0.9")?;
        let (_, other) = cluster.attached(0, "other", "kept")?;
        ensure!(other.addresses == ["10.7.0.3".parse::<IpAddr>()?], "{other:?}");
        let (_, web) = cluster.attached(0, "web", "kept")?;
        ensure!(web.addresses == ["10.7.0.9".parse::<IpAddr>()?], "{web:?}");
        let thief = cluster.container(0, "thief")?;
        cluster.cli(0).refuses(&thief.attach_line("kept", "--ip 10.7.0.2"), "ADDRESS_RESERVED", &["db"])?;
        let history = cluster.cli(0).run("lease inspect 10.7.0.9")?;
        if history["lease"]["lease"]["name"] != "web" {
            bail!("{history}");
        }
        Ok(())
    })
}

#[test]
fn an_attach_waits_for_a_released_address() -> Result<()> {
    alone(|cluster| {
        let first = cluster.container(0, "first")?;
        let second = cluster.container(0, "second")?;
        cluster.attach(&first, "small", "--ip 10.5.0.5")?;
        cluster.cli(0).run("detach --name first")?;

        // Without the early release, the address would cool for a minute.
        cluster.attach(&second, "small", "--ip 10.5.0.5").map(drop)
    })
}

#[test]
fn detach_looks_for_a_deleted_namespace_under_its_name() -> Result<()> {
    alone(|cluster| {
        cluster.cli(0).refuses("detach --netns deleted", "ENDPOINT_NOT_FOUND", &["/run/netns/deleted"])?;
        Ok(())
    })
}
