//! Greets the nodes at their peer ports, and probes their VXLAN paths. A busy daemon gets further tries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use pontoon_rules::cluster::hosts::Outage;
use pontoon_rules::diagnosis::doctor::Greeting;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::Node;
use pontoon_store::model::time::millis;

use crate::daemon::Daemon;
use crate::features::diagnosis::locate;
use crate::member::Member;
use crate::member::peers::{clock, hosts, probe};

/// Timeout for an answer of another node.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of further greetings and probes for a daemon that runs, and has missed a deadline.
const REPEATS: usize = 2;

/// The answer of each node at its peer port.
pub(super) type Greetings = BTreeMap<NodeId, Result<Greeting, String>>;

/// Returns the greetings, and the nodes that have answered VXLAN probes.
pub(super) async fn nodes(daemon: &Daemon, member: &Member) -> (Greetings, Result<BTreeSet<NodeId>, String>) {
    let start = Instant::now();
    let names = daemon.config.names();
    let addresses = peer_addresses(member);
    let (first, round) = tokio::join!(greet(member, &addresses), probe::round(member, &names));

    // The further probes of a running daemon do not wait for the greetings of another node.
    let silent = round.as_ref().map(probe::Round::silent).unwrap_or_default();
    let prompt = &silent & &greeted(&first);
    let (greetings, of_prompt) =
        tokio::join!(greet_again(member, &addresses, first, start), probe_again(daemon, member, &prompt));

    let slow = &(&silent & &greeted(&greetings)) - &prompt;
    let of_slow = probe_again(daemon, member, &slow).await;

    let answered = round.map(|round| round.answered.into_iter().chain(of_prompt).chain(of_slow).collect());
    (greetings, answered.map_err(|error| error.to_string()))
}

/// Returns the nodes that have answered a greeting.
fn greeted(greetings: &Greetings) -> BTreeSet<NodeId> {
    greetings.iter().filter(|(_, greeting)| greeting.is_ok()).map(|(node, _)| *node).collect()
}

/// Returns the addresses of all nodes, including this node. Omits other nodes behind NAT.
fn peer_addresses(member: &Member) -> Vec<(NodeId, SocketAddr)> {
    let is_reachable = |node: &&Node| !node.behind_nat || node.id == member.node();
    member.replica().nodes.values().filter(is_reachable).map(|node| (node.id, node.advertise)).collect()
}

/// Asks nodes for their identity.
async fn greet(member: &Member, nodes: &[(NodeId, SocketAddr)]) -> Greetings {
    let greet_one = async |node, address| {
        let greeting = clock::greet(member, address, GREETING_TIMEOUT).await;
        (node, greeting.map_err(|error| error.to_string()))
    };
    let requests = Vec::from_iter(nodes.iter().map(|&(node, address)| greet_one(node, address)));

    join_all(requests).await.into_iter().collect()
}

/// Tests the hosts of the silent nodes, and adds the late greetings. `start`: the time of the first greetings.
async fn greet_again(
    member: &Member,
    nodes: &[(NodeId, SocketAddr)],
    mut greetings: Greetings,
    start: Instant,
) -> Greetings {
    // The cure for a silent node depends on its outage.
    let is_expected =
        |id: NodeId, greeting: &Greeting| greeting.cluster == Some(member.cluster()) && greeting.node == id;
    let mut silent = Vec::new();
    for (id, greeting) in &greetings {
        if !greeting.as_ref().is_ok_and(|greeting| is_expected(*id, greeting)) {
            silent.push(*id);
        }
    }
    hosts::test_new(member, silent).await;

    // A host that accepts the connection may only be slow. The existing connection needs no handshake.
    let outages = member.paths().outages();
    let is_late = |id: &NodeId| greetings[id].is_err() && outages.get(id).is_none_or(|own| *own == Outage::DaemonHung);
    let mut late = Vec::from_iter(nodes.iter().copied().filter(|(id, _)| is_late(id)));

    for _ in 0..REPEATS {
        let answers =
            join_all(Vec::from_iter(late.iter().map(|(_, address)| clock::greet_member(member, *address)))).await;
        let took_ms = millis(start.elapsed());
        let answered = late.iter().zip(answers).filter_map(|((id, _), answer)| Some((*id, answer?)));
        greetings.extend(answered.map(|(id, greeting)| (id, Ok(Greeting { took_ms, ..greeting }))));
        late.retain(|(id, _)| greetings[id].is_err());
    }
    greetings
}

/// Returns the nodes that answer a further VXLAN probe, and traces the paths to the others. The daemon of a node
/// answers, and may have been busy.
async fn probe_again(daemon: &Daemon, member: &Member, silent: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut answered = BTreeSet::new();

    for _ in 0..REPEATS {
        let late = probe::times(member, &daemon.config.names(), &(silent - &answered)).await;
        answered.extend(late.unwrap_or_default().into_keys());
    }

    // A node that answers at the peer port but not over VXLAN has a broken path.
    locate::broken_paths(daemon, member, &(silent - &answered)).await;
    answered
}
