//! Pontoon's options for the network card, beside a routed layout, on several kinds of cards.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, DaemonOptions, LAN_INTERFACE, Options, run_with};
use pontoon_tests::{Section, wait_for};

use super::{
    Group, Path, READY, TCP_ROUNDS, Unit, add_columns, layouts, only_switch, peers, processor, processor_time, rows,
};
use crate::Scope;

/// MTU of a LAN with jumbo frames.
const JUMBO: u32 = 9000;
/// Bytes that VXLAN adds to a packet over IPv4.
const OVERHEAD: u32 = 50;

/// The hosts of the routed layout, and those of Pontoon's three rows.
type Clusters<'a> = [&'a Cluster; 4];

/// Runs the benchmark and returns the results.
pub(crate) fn measure(scope: Scope) -> Result<Vec<Section>> {
    let with = |option: &str| Options {
        daemon: DaemonOptions { args: vec![option.to_owned()], ..DaemonOptions::default() },
        ..peers::hosts()
    };

    let mut sections = Vec::new();
    run_with(peers::hosts(), |routed| {
        run_with(peers::hosts(), |usual| {
            run_with(with("--vxlan-checksums=off"), |unchecked| {
                run_with(with(&format!("--fast-card={LAN_INTERFACE}")), |fast| {
                    [&mut *usual, &mut *unchecked, &mut *fast].into_iter().try_for_each(Cluster::form)?;
                    sections = compare([routed, usual, unchecked, fast], scope)?;
                    Ok(())
                })
            })
        })
    })?;
    Ok(sections)
}

fn compare(clusters: Clusters<'_>, scope: Scope) -> Result<Vec<Section>> {
    let [routed, ours @ ..] = clusters;
    clusters.iter().try_for_each(|cluster| only_switch(cluster.lan()))?;
    peers::prepare_for_layouts(routed)?;

    let mut paths = vec![layouts::routed_veth(routed)?];
    for (name, cluster) in ["Pontoon, defaults", "Pontoon, no checksums", "Pontoon, fast card"].into_iter().zip(ours) {
        paths.push(Path { name: name.to_owned(), ..peers::attached(cluster)? });
    }
    let groups = [("Docker hosts", paths)];

    let packets = Section {
        title: "The fast card",
        how: "Processor time as for a packet. Both hosts of a row have its option: `--vxlan-checksums=off` or \
              `--fast-card`. A ratio is the row's time over that of the routed veth."
            .to_owned(),
        ..processor_time(&groups, scope)?
    };
    ensure!(ours[2].card_packets(0)?.iter().all(|packets| *packets > 1000), "the fast card is not in use");
    Ok(vec![packets, bulk(clusters, &groups, scope)?])
}

fn bulk(clusters: Clusters<'_>, groups: &[Group; 1], scope: Scope) -> Result<Section> {
    let measure = || rows(groups, &[(TCP_ROUNDS, Unit::Time, |path| Ok(vec![processor::tcp(path)?]))]);
    let set_offloads = |plain: &str, with_checksum: &str| {
        let words =
            ["-K", LAN_INTERFACE, "tx-udp_tnl-segmentation", plain, "tx-udp_tnl-csum-segmentation", with_checksum];
        let mut hosts = clusters.iter().flat_map(|cluster| cluster.hosts());
        hosts.try_for_each(|host| host.netns.run("ethtool", &words).map(drop))
    };

    clusters.iter().try_for_each(|cluster| peers::cut_packets(cluster))?;
    let mut table = measure()?;
    let mut add_column = || measure().map(|further| add_columns(&mut table, &further));

    let mut cards = vec!["all offloads"];
    if scope == Scope::Full {
        set_offloads("on", "off")?;
        add_column()?;
        set_offloads("off", "off")?;
        add_column()?;
        set_offloads("on", "on")?;
        use_jumbo_frames(clusters, &groups[0].1)?;
        add_column()?;
        cards.extend(["tunnels only without checksums", "no tunnel offloads", "jumbo frames"]);
    }

    Ok(Section {
        title: "Bulk TCP on other cards",
        how: format!(
            "Nanoseconds of processor time for 64 KiB of TCP in frames, medians of {TCP_ROUNDS} rounds in turn. The second \
             card lacks `tx-udp_tnl-csum-segmentation`, and the third also `tx-udp_tnl-segmentation`. Jumbo frames have \
             MTU {JUMBO}. The LAN's cutting counts in each row, so a real card's offload saves more. A ratio is the \
             row's time over that of the routed veth."
        ),
        header: ["", "path"].into_iter().chain(cards.into_iter().flat_map(|card| [card, "ratio"])).collect(),
        rows: table,
    })
}

fn use_jumbo_frames(clusters: Clusters<'_>, paths: &[Path]) -> Result<()> {
    let grow = |name: &str| format!("link set dev {name} mtu {JUMBO}");
    for cluster in clusters {
        peers::lan_ports(cluster)?.iter().try_for_each(|port| cluster.lan().ip(&grow(port)))?;
        cluster.hosts().iter().try_for_each(|host| host.netns.ip(&grow(LAN_INTERFACE)))?;
    }

    let [routed, ours @ ..] = clusters;
    routed.hosts().iter().try_for_each(|host| host.netns.ip(&grow("cali0")))?;
    [&paths[0].client, &paths[0].server].into_iter().try_for_each(|end| end.ip(&grow("eth0")))?;
    for cluster in ours {
        wait_for("the larger MTU", READY, || {
            cluster.cli(0).run(&format!("network set plain --mtu {}", JUMBO - OVERHEAD))
        })?;
    }

    for path in paths {
        let ping = ["-c1", "-W1", "-Mdo", "-s8900", &path.address.to_string()];
        wait_for("a jumbo frame", READY, || path.client.run("ping", &ping))?;
    }
    Ok(())
}
