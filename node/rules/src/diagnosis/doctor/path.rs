//! Checks of the path MTU to the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::NodeId;
use pontoon_model::object::{Network, Node, NodeState};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::cluster::{ClusterView, Greeting};
use super::network::lower_mtus;
use super::{Check, Finding};
use crate::engine::named_networks;

/// Sizes of IP packets, in bytes, by the data address of the destination node.
pub type PathSizes = BTreeMap<IpAddr, BTreeSet<u32>>;

/// Packet sizes to try below the full size, in bytes: usual MTUs of Ethernet, PPPoE and tunnels, and the minimum for
/// every host (RFC 791, RFC 8200).
const USUAL_SIZES: [u32; 13] = [8950, 1500, 1492, 1480, 1476, 1460, 1450, 1440, 1420, 1400, 1380, 1280, 576];

/// Bytes of the IPv4 and ICMP headers, which the size in `ping -s` does not include.
const PING_HEADERS_V4: u32 = 28;
/// Bytes of the IPv6 and ICMPv6 headers.
const PING_HEADERS_V6: u32 = 48;

/// Returns the packet sizes to try for every ready node: the full size of the underlay, the sizes of the networks'
/// packets, and smaller sizes to find the limit. `mtu`: MTU of this node's underlay, or 0 if there is none.
pub fn path_sizes(view: &ClusterView<'_>, mtu: u32) -> PathSizes {
    if mtu == 0 {
        return BTreeMap::new();
    }

    let needed: Vec<u32> = named_networks(view.state).map(|network| packet_size(view.state, network)).collect();
    // The smaller MTU is the largest packet size that both ends support.
    ready(view).map(|(node, underlay)| (node.data_addr, sizes_up_to(mtu.min(underlay), &needed))).collect()
}

/// Returns the packet sizes to try on a path: the full size, and smaller sizes to find the limit.
pub fn sizes_up_to(full: u32, more: &[u32]) -> BTreeSet<u32> {
    let smaller = USUAL_SIZES.iter().chain(more).copied().filter(|size| *size < full);
    smaller.chain([full]).collect()
}

/// Returns the other ready nodes with their underlay MTUs. Omits the paths across NAT.
fn ready<'a>(view: &ClusterView<'a>) -> impl Iterator<Item = (&'a Node, u32)> + use<'a> {
    let direct = view.state.nodes.get(&view.me).is_none_or(Node::is_direct);
    let ready = view.others().filter(move |node| node.state == NodeState::Ready && direct && node.is_direct());
    ready.filter_map(|node| Some((node, node.underlay_mtu?)))
}

/// Returns the size of a network's largest packets in the underlay.
fn packet_size(state: &State, network: &Network) -> u32 {
    network.mtu + state.overhead_of(network)
}

/// Checks whether packets of full size reach the other ready nodes. `tested`: sent sizes. `answered`: answered sizes.
/// `reached`: nodes that answer by VXLAN. [`super::vxlan()`] reports the nodes without any answer.
pub fn paths(
    view: &ClusterView<'_>,
    tested: &PathSizes,
    answered: &Result<PathSizes, String>,
    reached: &Result<BTreeSet<NodeId>, String>,
    greetings: &BTreeMap<NodeId, Result<Greeting, String>>,
) -> Vec<Finding> {
    if tested.is_empty() {
        return Vec::new();
    }
    let answered = match answered {
        Ok(answered) => answered,
        Err(why) => {
            let evidence = format!("pontoond could not test which packet sizes reach the other nodes: {why}");
            let cure = "give pontoond the capability CAP_NET_RAW, as in its systemd unit";
            return vec![Finding::warning(Check::Mtu, evidence, cure)];
        }
    };

    let mut found = Vec::new();
    for (node, _) in ready(view) {
        let Some(full) = tested.get(&node.data_addr).and_then(BTreeSet::last) else { continue };
        let Some(sizes) = answered.get(&node.data_addr) else { continue };
        if sizes.is_empty() && reached.as_ref().is_ok_and(|reached| !reached.contains(&node.id)) {
            continue;
        }

        let greeted = view.greeted(greetings, node.id);
        found.extend(path(view, node, *full, sizes, greeted).map(|finding| finding.about(&node.name)));
    }
    found
}

/// Checks the path to one node. `greeted`: true if the node's daemon answers.
fn path(view: &ClusterView<'_>, node: &Node, full: u32, answered: &BTreeSet<u32>, greeted: bool) -> Option<Finding> {
    let name = &node.name;
    let address = node.data_addr;

    let Some(largest) = answered.last().copied() else {
        // Report the missing answer only if the node's daemon runs: another check reports a daemon that does not
        // answer.
        let header = if address.is_ipv4() { PING_HEADERS_V4 } else { PING_HEADERS_V6 };
        let evidence = format!(
            "node {name} does not answer echo requests at {address}: the largest packet size on the path is unknown"
        );
        let ping = ShellCommand::new("ping -M do").option("-s", full - header).arg(address);
        let cure = format!("allow ICMP between the hosts, and check whether they reach each other: {ping}");
        return greeted.then(|| Finding::warning(Check::Mtu, evidence, cure));
    };

    if largest == full {
        let evidence = format!("packets of {full} bytes reach node {name} ({address})");
        return Some(Finding::ok(Check::Mtu, evidence));
    }

    let evidence = format!(
        "packets of {largest} bytes reach node {name} ({address}), but packets of {full} bytes do not, although both \
         hosts have this underlay MTU"
    );
    let cure = format!(
        "raise the MTU of the routers and switches on the path to {name} to {full}, or lower the underlay MTU of both \
         hosts"
    );

    let is_lost = |network: &&Network| (largest + 1..=full).contains(&packet_size(view.state, network));
    let lost: Vec<&Network> = named_networks(view.state).filter(is_lost).collect();
    if lost.is_empty() {
        return Some(Finding::warning(Check::Mtu, evidence, cure));
    }

    let evidence = format!("{evidence}: large packets of {} are lost on the path", names(&lost));
    let cure = format!("{cure}; or {}", lower_mtus(view.state, &lost, largest));
    Some(Finding::failure(Check::Mtu, evidence, cure))
}

/// Returns a failure for each network that is too large for a reported path between two of its nodes.
pub fn narrow_paths(state: &State) -> Vec<Finding> {
    // The narrowest path comes first, so that the cure for a network fits all its paths.
    let mut paths: Vec<_> = state.narrow_paths().collect();
    paths.sort_by_key(|(.., mtu)| *mtu);

    let mut found = Vec::new();
    for network in named_networks(state) {
        let is_on = |node: &Node| state.endpoints_of_node(node.id).any(|endpoint| endpoint.network == network.id);
        let mut too_narrow = paths.iter().take_while(|(.., mtu)| *mtu < packet_size(state, network));
        let Some((from, to, mtu)) = too_narrow.find(|(from, to, _)| is_on(from) && is_on(to)) else { continue };

        let evidence = format!(
            "the path from node {} to node {} has MTU {mtu}: large packets of {} are fragmented or lost",
            from.name, to.name, network.name
        );
        let cure = lower_mtus(state, &[network], *mtu);
        found.push(Finding::failure(Check::Mtu, evidence, cure).about(&network.name));
    }
    found
}

fn names(networks: &[&Network]) -> String {
    networks.iter().map(|network| network.name.as_str()).collect::<Vec<_>>().join(", ")
}
