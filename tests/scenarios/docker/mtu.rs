//! MTU and encryption of networks with Docker's containers.

use pontoon_tests::lab::linux::has_wireguard;
use pontoon_tests::refusal::fails_with;

use super::*;

/// The kernel of the test machine decides which half runs.
#[test]
fn swarms_option_encrypts_a_network_or_refuses_its_containers() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} -o encrypted n"))?;
        match run_on(cluster, 0, "n", "c1", "") {
            Ok(_) => cluster.overlay(0).ip("link show vxe65536")?,
            Err(error) => ensure!(!has_wireguard() && format!("{error:#}").contains("no WireGuard"), "{error:#}"),
        }
        let network = &cluster.cli(0).run("network inspect n")?["network"];
        ensure!(network["encrypted"] == true && network["mtu"] == 1390, "{network}");
        fails_with(cluster.overlay(0).ip("link show vx65536"), "does not exist")?;

        // docs/known-issues.md: the end of the encryption does not raise the MTU.
        cluster.cli(0).run("network set n --encrypted off")?;
        ensure!(cluster.cli(0).run("network inspect n")?["network"]["mtu"] == 1390, "the MTU has changed");
        wait_for("the end of the switch", SOON, || cluster.cli(0).run("network set n --mtu 1450"))?;
        run_on(cluster, 0, "n", "c2", "")?;
        ensure!(interface(cluster, 0, "c2", "eth0")?.contains("mtu 1450"), "c2 has another MTU");
        Ok(())
    })
}

#[test]
fn running_containers_follow_their_network() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        let (engine, probing) = (cluster.engine(0), "net.ipv4.tcp_mtu_probing");
        engine.docker(&format!("{CREATE} -o mtu=1400 --label old=1 n"))?;
        run_on(cluster, 0, "n", "c1", "")?;
        run_on(cluster, 0, "n", "c2", &format!("--sysctl {probing}=0"))?;
        cluster.cli(0).run("network set n --mtu 1300 --label new=2 --label old- --description shop")?;
        run_on(cluster, 0, "n", "c3", "")?;
        for (container, expected) in [("c1", "1"), ("c2", "0"), ("c3", "1")] {
            wait_for(container, SOON, || {
                ensure!(interface(cluster, 0, container, "eth0")?.contains("mtu 1300"), "another MTU");
                ensure!(engine.exec(container, &format!("sysctl -n {probing}"))? == expected, "another {probing}");
                Ok(())
            })?;
        }
        engine.exec("c1", "ping -c 1 -s 3000 c2")?;
        let answer = cluster.cli(0).run("network inspect n")?;
        ensure!(answer["network"]["labels"] == serde_json::json!({ "new": "2" }), "{answer}");
        ensure!(answer["network"]["description"] == "shop" && answer["data_path"]["fast"] == true, "{answer}");
        Ok(())
    })
}
