//! `pontoon node`.

use data_encoding::BASE64;
use indicatif::DecimalBytes;
use jiff::Timestamp;
use pontoon_proto::v1::{
    InspectNodeResponse, Member, Node, NodeState, Standing, TakeOverResponse, Tunnel, TunnelStatus, Voting,
};

use super::{Listing, ago, block, endpoint, labels, list as join, name, or_none, section, since, table};
use crate::args::lists;

/// Formats all nodes.
pub(crate) fn list(nodes: &[Member], now: Timestamp) -> Listing {
    let rows = nodes.iter().map(|member| {
        let Node { id, name: node_name, advertise, data_addr, version, joined_ms, .. } =
            member.node.clone().unwrap_or_default();
        let state = state_of(member);
        let joined = ago(joined_ms, now);
        [id.to_string(), node_name, state, member.role().to_owned(), advertise, data_addr, or_none(&version), joined]
    });
    Listing::new(lists::NODES, rows, nodes.iter().filter_map(|member| Some(member.node.as_ref()?.name.clone())))
}

/// Formats the addresses of a takeover.
pub(crate) fn takeover(TakeOverResponse { node, addresses, .. }: &TakeOverResponse) -> String {
    if addresses.is_empty() {
        return format!("This host knows no fixed address of {node}.\n");
    }

    let rows = addresses.iter().map(|taken| [taken.network.clone(), taken.address.clone(), or_none(&taken.container)]);
    table(&["NETWORK", "ADDRESS", "CONTAINER"], rows)
}

/// Returns the node's state.
pub(crate) fn state_name(member: &Member) -> String {
    match member.standing() {
        Standing::Unspecified => name::<NodeState>(member.node.as_ref().map_or(0, |node| node.state)),
        Standing::Waiting => "waiting".to_owned(),
        Standing::Older => "older disk".to_owned(),
    }
}

/// Returns the node's state, with the number of log entries that the node lacks.
pub(super) fn state_of(member: &Member) -> String {
    let state = state_name(member);
    match member.missing {
        0 => state,
        1 => format!("{state}, 1 entry behind"),
        missing => format!("{state}, {missing} entries behind"),
    }
}

/// Returns the settings for a node's vote.
fn voting(node: &Node) -> &'static str {
    match (node.voting(), node.voter_only) {
        (Voting::Auto, false) => "",
        (Voting::Auto, true) => ", only votes",
        (Voting::Promoted, false) => ", promoted",
        (Voting::Promoted, true) => ", promoted, only votes",
        (Voting::Demoted, false) => ", demoted",
        (Voting::Demoted, true) => ", demoted, only votes",
    }
}

/// Formats a node with its endpoints.
pub(crate) fn inspect(answer: &InspectNodeResponse, now: Timestamp) -> String {
    let member = answer.node.clone().unwrap_or_default();
    let role = member.role();
    let state = state_of(&member);
    let node = member.node.unwrap_or_default();
    let role = [role, voting(&node), if node.behind_nat { ", behind NAT" } else { "" }].concat();
    let key: String = node.public_key.iter().map(|byte| format!("{byte:02x}")).collect();
    let mtu = if node.underlay_mtu == 0 { "not reported yet".to_owned() } else { node.underlay_mtu.to_string() };
    let routes: Vec<_> =
        node.routes.iter().map(|route| format!("{} dev {}", route.destination, route.device)).collect();
    let text = block(&[
        ("Name", node.name),
        ("Id", node.id.to_string()),
        ("State", state),
        ("Role", role),
        ("Address", node.advertise),
        ("VTEP", node.data_addr),
        ("Underlay MTU", mtu),
        ("Egress subnets", join(&node.egress_subnets)),
        ("Labels", labels(&node.labels)),
        ("Engine", or_none(&node.engine)),
        ("Version", format!("{}, feature level {}", or_none(&node.version), node.feature_level)),
        ("Raft id", node.raft_id.to_string()),
        ("Public key", or_none(&key)),
        ("Tunnel", node.tunnel.as_ref().map_or_else(|| "no WireGuard".to_owned(), tunnel)),
        ("Joined", since(node.joined_ms, now)),
        ("Routes", or_none(&routes.join("\n"))),
    ]);
    text + &tunnels(&answer.tunnels, now) + &section("Containers", &endpoint::on_node(&answer.endpoints))
}

fn tunnel(Tunnel { key, port, public_addr, .. }: &Tunnel) -> String {
    let at = if public_addr.is_empty() { String::new() } else { format!(" at {public_addr}") };
    format!("public key {}, UDP ports {port} and {}{at}", BASE64.encode(key), port + 1)
}

fn tunnels(tunnels: &[TunnelStatus], now: Timestamp) -> String {
    if tunnels.is_empty() {
        return String::new();
    }
    let rows = tunnels.iter().map(|tunnel| {
        let state = if tunnel.answers { "answers" } else { "silent" }.to_owned();
        let [received, sent] = [tunnel.received_bytes, tunnel.sent_bytes].map(|bytes| DecimalBytes(bytes).to_string());
        let endpoint =
            if tunnel.relay.is_empty() { or_none(&tunnel.endpoint) } else { format!("through {}", tunnel.relay) };
        let handshake = ago(tunnel.handshake_ms, now);
        [tunnel.node.clone(), state, endpoint, handshake, received, sent, tunnel.clear_packets.to_string()]
    });
    let headings = ["TO", "STATE", "ENDPOINT", "HANDSHAKE", "RECEIVED", "SENT", "CLEAR PACKETS"];
    section("Tunnels from this host", &table(&headings, rows))
}
