//! Checks of the speed of the containers' traffic: the fast path, and the offloads of the underlay's interface.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_model::object::Network;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::{Check, Finding};
use crate::dataplane::card::{CardObstacle, CardReport};
use crate::dataplane::fast_path::Obstacle;

/// Offload that segments the TCP inside VXLAN.
const SEGMENTATION: &str = "tx-udp_tnl-segmentation";
/// As [`SEGMENTATION`], for packets with a UDP checksum.
const CHECKSUM_SEGMENTATION: &str = "tx-udp_tnl-csum-segmentation";
/// Offload that both others need. The kernel switches it off together with the offload of checksums.
const TCP_SEGMENTATION: &str = "tx-tcp-segmentation";

/// UDP checksums in the VXLAN packets of a host.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UdpChecksums {
    /// The packets have checksums, as by default.
    On,
    /// The daemon's option is off, or a fast card sends the packets.
    Off,
    /// The underlay has IPv6.
    Required,
}

/// An offload that VXLAN profits from.
struct UsefulOffload {
    /// The kernel's names of the offload. A card supports the offload under one of the names.
    names: &'static [&'static str],
    /// Cost of the offload's absence.
    cost: &'static str,
}

/// Cost of a card that cannot segment VXLAN. Measured on veth, for 64 KiB of TCP: 51.7 instead of 13.5 µs.
const SEGMENTATION_COST: &str = "TCP between hosts takes up to 3.8 times the processor time";

/// Further offloads that `pontoon doctor` reports.
const OFFLOADS: [UsefulOffload; 4] = [
    UsefulOffload { names: &[TCP_SEGMENTATION], cost: "the processor segments TCP itself, also inside VXLAN" },
    UsefulOffload {
        names: &["tx-checksum-ip-generic", "tx-checksum-ipv4"],
        cost: "the processor computes checksums and segments TCP itself",
    },
    UsefulOffload { names: &["rx-checksum"], cost: "the processor verifies the checksum of each packet" },
    UsefulOffload { names: &["rx-gro"], cost: "a network card's packets pass the kernel one by one" },
];

/// Feature of a network interface, as in `ethtool -k`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offload {
    /// The kernel's name of the feature.
    pub name: String,
    /// True if the feature is on.
    pub on: bool,
    /// True if the driver can switch the feature.
    pub changeable: bool,
}

/// Reports the path of a network's frames through this node.
pub fn data_path((network, obstacle): (&Network, Option<Obstacle<'_>>)) -> Finding {
    let name = &network.name;
    let Some(obstacle) = obstacle else {
        return Finding::ok(Check::Speed, format!("network {name} takes the fast path")).about(name);
    };

    let evidence = format!("network {name} takes the bridge, not the fast path: {obstacle}");
    let cure = "allow the system call bpf and the modules sch_ingress and cls_bpf, and restart pontoond; or start \
                pontoond with --fast-path off";
    match obstacle {
        Obstacle::Refused(_) => Finding::warning(Check::Speed, evidence, cure).about(name),
        Obstacle::OffInCluster | Obstacle::OffOnHost => Finding::ok(Check::Speed, evidence).about(name),
    }
}

/// Warns of a queue of this host, such as "tbf on eth0", that has held probes back.
pub fn limiting_queue(queue: &str) -> Finding {
    let evidence = format!("the queue {queue} has delayed or dropped packets: other checks may fail for that reason");
    Finding::warning(Check::Speed, evidence, "raise its limit, unless the limit is intended: tc -s qdisc shows it")
}

/// Reports the peers whose packets take the fast card, and the reasons of the other peers.
#[doc(hidden)]
pub fn fast_card(card: &str, report: &CardReport, state: &State) -> Vec<Finding> {
    let hops = match &report.peers {
        Ok(hops) => hops,
        Err(obstacle) => return vec![idle_card(card, obstacle).about(card)],
    };

    let mut groups = BTreeMap::<Option<String>, Vec<&str>>::new();
    for node in state.nodes.values() {
        if let IpAddr::V4(address) = node.data_addr
            && let Some(hop) = hops.get(&address)
        {
            groups.entry(hop.as_ref().err().map(ToString::to_string)).or_default().push(&node.name);
        }
    }

    let CardReport { sent, received, .. } = report;
    let evidence = groups.into_iter().map(|(obstacle, nodes)| match obstacle {
        Some(obstacle) => format!("the fast card {card} is not in use for {}: {obstacle}", nodes.join(", ")),
        None => format!(
            "the fast card {card} is in use for {}: this host's firewall does not see these VXLAN packets \
             ({sent} sent, {received} received)",
            nodes.join(", ")
        ),
    });
    evidence.map(|evidence| Finding::ok(Check::Speed, evidence).about(card)).collect()
}

fn idle_card(card: &str, obstacle: &CardObstacle) -> Finding {
    let evidence = format!("the fast card {card} is not in use: {obstacle}");
    let cure = match obstacle {
        CardObstacle::Unused => return Finding::ok(Check::Speed, evidence),
        CardObstacle::Missing => {
            "name the card that has the data address in the option fast_card, and restart pontoond"
        }
        _ => "remove that cause; or remove the option fast_card, and restart pontoond",
    };
    Finding::warning(Check::Speed, evidence, cure)
}

/// Reports the offloads of the underlay's interface, for a host with the default options.
pub fn offloads(interface: &str, features: &[Offload]) -> Vec<Finding> {
    offloads_for(interface, features, UdpChecksums::On)
}

/// Reports the offloads of the underlay's interface. A missing offload is a warning only if an option of the daemon
/// avoids its cost: administrators switch offloads off on cards that damage VXLAN packets.
#[doc(hidden)]
pub fn offloads_for(interface: &str, features: &[Offload], checksums: UdpChecksums) -> Vec<Finding> {
    let is_on = |name: &str| features.iter().find(|feature| feature.name == name).map(|feature| feature.on);
    let names: &[&str] = if checksums == UdpChecksums::Off { &[SEGMENTATION] } else { &[CHECKSUM_SEGMENTATION] };
    let mut found = describe(interface, features, UsefulOffload { names, cost: SEGMENTATION_COST });

    let segments_plain = is_on(SEGMENTATION) == Some(true) && is_on(TCP_SEGMENTATION) != Some(false);
    if checksums == UdpChecksums::On && segments_plain && is_on(CHECKSUM_SEGMENTATION) == Some(false) {
        let evidence = format!("{interface} segments VXLAN only without UDP checksums: {SEGMENTATION_COST}");
        let cure = "set vxlan_checksums = \"off\" in /etc/pontoon/pontoon.toml, and restart pontoond";
        found.push(Finding::warning(Check::Speed, evidence, cure).about(interface));
    }
    found
}

/// Lists the offloads that are on, and the cost of each other offload.
fn describe(interface: &str, features: &[Offload], segmentation: UsefulOffload) -> Vec<Finding> {
    let mut on = Vec::new();
    let mut missing = Vec::new();

    for UsefulOffload { names, cost } in [segmentation].into_iter().chain(OFFLOADS) {
        let known = features.iter().filter(|feature| names.contains(&feature.name.as_str()));
        match known.max_by_key(|feature| (feature.on, feature.changeable)) {
            Some(Offload { name, on: true, .. }) => on.push(name.as_str()),
            Some(Offload { name, changeable: true, .. }) => {
                let enable = ShellCommand::new("ethtool -K").value(interface).value(name).words("on");
                let caution = if name.starts_with("tx-") { ", unless the card damages VXLAN packets" } else { "" };
                missing.push(format!("{interface} has {name} off: {cost}; to switch on{caution}: {enable}"));
            }
            Some(Offload { name, .. }) => missing.push(format!("the driver of {interface} lacks {name}: {cost}")),
            None => {}
        }
    }

    let mut evidence = Vec::new();
    if !on.is_empty() {
        evidence.push(format!("{interface} has these offloads on: {}", on.join(", ")));
    }
    evidence.extend(missing);
    evidence.into_iter().map(|evidence| Finding::ok(Check::Speed, evidence).about(interface)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_offload_has_its_cost_and_its_command() {
        let features = [
            ("tx-udp_tnl-csum-segmentation", false, true),
            ("tx-checksum-ipv4", true, true),
            ("tx-checksum-ip-generic", false, false),
            ("rx-checksum", false, false),
            ("highdma", true, false),
        ];
        let features = features.map(|(name, on, changeable)| Offload { name: name.to_owned(), on, changeable });
        let found: Vec<String> = offloads("eth0", &features).into_iter().map(|finding| finding.evidence).collect();
        let expected = [
            "eth0 has these offloads on: tx-checksum-ipv4",
            "eth0 has tx-udp_tnl-csum-segmentation off: TCP between hosts takes up to 3.8 times the processor time; to \
             switch on, unless the card damages VXLAN packets: ethtool -K eth0 tx-udp_tnl-csum-segmentation on",
            "the driver of eth0 lacks rx-checksum: the processor verifies the checksum of each packet",
        ];
        assert_eq!(found, expected);
        assert_eq!(offloads("eth0", &[]), []);
    }

    #[test]
    fn the_option_is_the_cure_only_where_it_helps() {
        let has_cure = |plain: bool, with_checksum: bool, checksums| {
            let features = [(SEGMENTATION, plain), (CHECKSUM_SEGMENTATION, with_checksum)];
            let features = features.map(|(name, on)| Offload { name: name.to_owned(), on, changeable: false });
            offloads_for("eth0", &features, checksums).iter().any(|finding| finding.cure.contains("vxlan_checksums"))
        };

        assert!(has_cure(true, false, UdpChecksums::On));
        assert!(!has_cure(true, true, UdpChecksums::On) && !has_cure(false, false, UdpChecksums::On));
        assert!(!has_cure(true, false, UdpChecksums::Off) && !has_cure(true, false, UdpChecksums::Required));
    }

    #[test]
    fn the_option_is_no_cure_for_a_card_that_segments_no_tcp() {
        let features = [(SEGMENTATION, true), (CHECKSUM_SEGMENTATION, false), (TCP_SEGMENTATION, false)];
        let found =
            offloads("eth0", &features.map(|(name, on)| Offload { name: name.to_owned(), on, changeable: true }));

        assert!(found.iter().all(|finding| finding.cure.is_empty()), "{found:?}");
        assert!(found.iter().any(|finding| finding.evidence.ends_with("ethtool -K eth0 tx-tcp-segmentation on")));
    }

    #[test]
    fn the_cure_for_an_idle_fast_card_fits_the_obstacle() {
        let narrow = [([192, 168, 140, 202].into(), Err(CardObstacle::Narrow(1400)))].into();

        for (peers, evidence, cure) in [
            (Ok(narrow), "not in use for node2: the route has only MTU 1400", ""),
            (Err(CardObstacle::Unused), "not in use: no network", ""),
            (Err(CardObstacle::Missing), "no such interface", "name the card"),
            (Err(CardObstacle::Ipsec), "IPsec", "remove that cause"),
        ] {
            let report = CardReport { peers, sent: 0, received: 0 };
            let [found]: [Finding; 1] = fast_card("eth0", &report, &crate::fixtures::small_state()).try_into().unwrap();

            assert!(found.evidence.contains(evidence) && found.cure.starts_with(cure), "{found:?}");
            assert_eq!(found.cure.is_empty(), cure.is_empty(), "{found:?}");
        }
    }
}
