//! Spares: the addresses and the interface that a host keeps for its next containers.

use super::restarts::{TWO, address, placed, two_containers};
use super::*;

/// Waits until a host has this number of spares on the network `app`, and returns their addresses.
pub(crate) fn spares(cluster: &Cluster, host: usize, count: usize) -> Result<Vec<IpAddr>> {
    wait_for(&format!("{count} spares"), SOON, || {
        let answer = cluster.cli(host).run("lease ls --state spare")?;
        let own = answer["leases"].as_array().into_iter().flatten();
        let own = own.filter(|view| view["node_name"] == format!("h{}", host + 1));
        let own = own.map(|view| Ok(view["lease"]["address"].as_str().context("no address")?.parse()?));
        let own = own.collect::<Result<Vec<IpAddr>>>()?;
        ensure!(own.len() == count, "{answer}");
        Ok(own)
    })
}

/// Waits until the first host has the entries for these addresses.
fn are_programmed(cluster: &Cluster, addresses: &[IpAddr]) -> Result<()> {
    wait_for("the entries of the spares", SOON, || {
        let entries = cluster.overlay(0).run("ip", &["neigh", "show"])?;
        ensure!(addresses.iter().all(|address| entries.contains(&format!("{address} "))), "{entries}");
        Ok(())
    })
}

#[test]
fn new_containers_start_on_spares_without_a_majority() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let [first, _] = two_containers(cluster, "")?;
        let kept = spares(cluster, 1, 3)?;
        are_programmed(cluster, &kept)?;
        // The first host is the only voter, and its kernel learns nothing from now on.
        cluster.daemon(0).kill9()?;
        for (number, spare) in kept.iter().enumerate() {
            let name = format!("new{number}");
            run_on(cluster, 1, "app", &name, "")?;
            ensure!(address(cluster, 1, &name)? == *spare, "{name} has not {spare}");
            loses_nothing(cluster, 0, "c1", *spare)?;
        }
        cluster.engine(1).refuses(&format!("run --rm --net app {IMAGE}"), &["no answer from h1"])?;
        cluster.engine(1).docker("rm -f new0")?;
        run_on(cluster, 1, "app", "again", "")?;
        loses_nothing(cluster, 1, "again", first)?;

        cluster.daemon(0).up()?;
        placed(cluster, 5)?;
        reaches(cluster, 0, "c1", "again")?;
        ensure!(spares(cluster, 1, 3)?.iter().all(|spare| !kept.contains(spare)), "a used spare is spare again");
        Ok(())
    })
}

#[test]
fn a_container_gets_the_address_of_a_spare_on_request() -> Result<()> {
    on_engines(&TWO, |cluster| {
        // An engine allows `--ip` only on a network with `--subnet`.
        cluster.cli(0).run("network create app --subnet 10.0.0.0/24 --wait")?;
        run_on(cluster, 0, "app", "c1", "")?;
        run_on(cluster, 1, "app", "c2", "")?;
        let second = address(cluster, 1, "c2")?;
        let (own, other) = (spares(cluster, 0, 3)?, spares(cluster, 1, 3)?);
        for (name, wanted) in [("own", own[1]), ("other", other[0])] {
            run_on(cluster, 0, "app", name, &format!("--ip {wanted}"))?;
            ensure!(address(cluster, 0, name)? == wanted);
            reaches(cluster, 0, name, second)?;
        }
        spares(cluster, 1, 3)?;
        cluster.daemon(1).kill9()?;
        let line = format!("run --rm --net app --ip {} {IMAGE}", other[1]);
        cluster.engine(0).refuses(&line, &["h2 keeps it for its next container"]).map(drop)
    })
}

#[test]
fn the_next_interface_waits_and_ends_with_the_last_container() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let waiting = |count: usize, mtu: u32| {
            wait_for("the waiting interfaces", SOON, || {
                let links = cluster.hosts()[0].netns.run("ip", &["-o", "link", "show", "type", "veth"])?;
                let offers: Vec<&str> =
                    links.lines().filter(|line| line.contains(": pt") && line.contains("o@")).collect();
                ensure!(
                    offers.len() == count && offers.iter().all(|link| link.contains(&format!("mtu {mtu}"))),
                    "{links}"
                );
                Ok(())
            })
        };
        cluster.cli(0).run("network create app --subnet 10.0.0.0/24 --ipv6 --wait")?;
        run_on(cluster, 0, "app", "c1", "")?;
        waiting(1, 1450)?;
        cluster.cli(0).run("network set app --mtu 1300")?;
        waiting(1, 1300)?;
        run_on(cluster, 0, "app", "c2", "")?;
        has(cluster, 0, "c2", "eth0", &["mtu 1300", "10.0.0.128/24", "::80/64"])?;
        // Only one of the two addresses is a spare's.
        run_on(cluster, 0, "app", "c3", "--ip 10.0.0.9")?;
        reaches(cluster, 0, "c3", "c2")?;
        cluster.engine(0).docker("rm -f c1 c2 c3")?;
        waiting(0, 0)?;
        wait_for("the network to be unused", SOON, || cluster.cli(0).run("network rm app")).map(drop)
    })
}
