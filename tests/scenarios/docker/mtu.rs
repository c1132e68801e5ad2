//! Changes of a network while Docker's containers run.

use super::*;

#[test]
fn running_containers_follow_their_network() -> Result<()> {
    on_engines(&[EngineKind::Debian], |cluster| {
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
