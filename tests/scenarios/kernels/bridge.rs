//! Policy, multicast and movable addresses, which depend on the kernel's bridge and on its nftables.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::refusal::{DROPPED, fails_as};
use pontoon_tests::{elapse, wait_for};

use crate::multicast::groups::{Member, PORTS, Sent, arrive_once, hear_each_other, send_all};
use crate::multicast::peer::{PORT, Peer};
use crate::multicast::{MOVABLE, SELECTED, form};
use crate::tunnels::{ON, SOON, VNI, count_vxlan, on_the_lan};

/// Pause between a member's six datagrams during the switch, which keeps the member below its rate limit.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum gap in multicast during the switch. The emulator's clock counts instructions, so the machine's load has no
/// effect on this time.
const MAX_GAP: Duration = Duration::from_millis(500);

#[test]
fn policy_multicast_and_a_movable_address_work_over_wireguard() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        count_vxlan(cluster)?;
        form(cluster)?;
        let attach = |host, name, more| Peer::attach(cluster, host, name, "n", more);
        let (near, far) = (attach(0, "db1", SELECTED)?, attach(1, "db2", SELECTED)?);
        let (client, other) = (attach(0, "client", "")?, attach(0, "other", "")?);
        let members = [&Member::of(&near)?, &Member::of(&far)?, &Member::of(&client)?];
        hear_each_other(&members, &[])?;
        a_switch_duplicates_no_datagram(cluster, &members)?;
        let in_clear = on_the_lan(cluster, VNI)?;
        hear_each_other(&members, &[])?;

        let (cli, [first, last]) = (cluster.cli(0), PORTS);
        cli.run(&format!("policy allow n --from name=client --to label=role=db --port {PORT},{PORT}/udp"))?;
        cli.run(&format!("policy allow n --from label=role=db --to label=role=db --port {first}-{last}/udp"))?;
        cli.run("policy mode n enforce")?;
        hear_each_other(&members[..2], &members[2..])?;
        for (name, server) in [("db1", &near), ("db2", &far)] {
            for &address in &server.addresses {
                client.connects(server, address)?;
                ensure!(client.delivers(server, address)?, "allowed UDP to {address} is lost");
                fails_as(other.connects(server, address), DROPPED)?;
                ensure!(!other.delivers(server, address)?, "forbidden UDP to {address} passes");
            }
            drops_are_listed(cluster, name)?;
        }
        wait_for("why to cross the tunnel", SOON, || {
            let answer = cli.run(&format!("why client db2:{PORT}"))?.to_string();
            ensure!(answer.contains("WireGuard works") && answer.contains("bytes arrive"), "{answer}");
            Ok(())
        })?;

        near.claim()?;
        client.is_served_by(&near)?;
        cluster.daemons().iter_mut().try_for_each(|daemon| daemon.kill9())?;
        near.release()?;
        far.claim()?;
        client.is_served_by(&far)?;
        other.claim()?;
        MOVABLE.into_iter().try_for_each(|address| client.connects(&far, address))?;
        ensure!(on_the_lan(cluster, VNI)? == in_clear, "the LAN has carried packets in clear");
        Ok(())
    })
}

/// A host removes its old flood entries before it adds the new ones: its datagrams may have one gap, but no duplicate.
fn a_switch_duplicates_no_datagram(cluster: &Cluster, members: &[&Member]) -> Result<()> {
    let (cli, mut streams) = (cluster.cli(0), vec![Vec::new(); members.len()]);
    let switch = thread::spawn(move || cli.run(ON));
    while !switch.is_finished() {
        for (member, stream) in members.iter().zip(&mut streams) {
            let at = Instant::now();
            stream.extend(member.send(0)?.into_iter().map(|text| Sent { text, at }));
        }
        elapse(PAUSE);
    }
    switch.join().map_err(|_| anyhow!("the switch has panicked"))??;
    arrive_once(&send_all(members, 0)?, members, &[])?;

    for member in members {
        for stream in &streams {
            let gap = member.only_gap(stream)?;
            println!("gap in multicast: {gap:?}");
            ensure!(gap < MAX_GAP, "multicast has paused for {gap:?}");
        }
    }
    Ok(())
}

fn drops_are_listed(cluster: &Cluster, server: &str) -> Result<()> {
    wait_for(&format!("the drops at {server}"), SOON, || {
        let answer = cluster.cli(0).run("policy drops n")?;
        let drops = answer["drops"].as_array().into_iter().flatten();
        let drops = drops.filter(|drop| drop["from"]["name"] == "other" && drop["to"]["name"] == server);
        let counted = drops.filter(|drop| drop["packets"].as_u64() > Some(0));
        let mut ports: Vec<_> = counted.filter_map(|drop| drop["port"].as_str()).collect();
        ports.sort_unstable();
        ensure!(ports == [format!("{PORT}/tcp"), format!("{PORT}/udp")], "{answer}");
        Ok(())
    })
}
