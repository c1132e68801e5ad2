//! `pontoon ping`: tests the path to a node or a container.

use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::doctor::{PathSizes, path_sizes};
use pontoon_rules::hosts::Outage;
use pontoon_rules::ping::{Sender, Target, TunnelWay, find_with, tunnel_to};
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::Node;

use super::micros;
use crate::daemon::Daemon;
use crate::diagnosis::blocking;
use crate::error::{DaemonError, ErrorKind};
use crate::kernel;
use crate::member::cluster_view::with_place;
use crate::member::monitors::{hosts, probe};
use crate::member::read::ReadExtent;
use crate::member::{Member, objects};

/// Number of packets whose round-trip time is measured.
const PACKETS: usize = 3;

/// Tests the path to a node or a container. Takes up to 4 s without an answer.
pub(super) async fn ping(daemon: &Daemon, request: v1::PingRequest) -> Result<v1::PingResponse, DaemonError> {
    let member = daemon.member()?;
    // The local state is enough, except on an observer.
    let read = member.read(Some(v1::ReadOptions { stale: !member.store().observes() }), ReadExtent::Endpoints).await;
    let (mut response, node, sender, tunnel) = daemon.names.with_facts(&member, |own, ended| {
        let state = read.look(&member);
        let network = (!request.network.is_empty()).then(|| objects::find_network(&state, &request.network));
        let target = find_with(&state, member.node(), &request.target, network.transpose()?, (Some(own), ended));
        let target = target.ok_or_else(|| unknown(&request))?;
        let tunnel = tunnel_to(&state, member.node(), &target);
        let vxlan_port = state.cluster.as_ref().map_or(0, |cluster| cluster.vxlan_port);
        let mut response = v1::PingResponse {
            from: state.nodes.get(&member.node()).map(|own| own.data_addr.to_string()).unwrap_or_default(),
            port: tunnel.map_or(vxlan_port, |tunnel| tunnel.port).into(),
            encrypted: tunnel.is_some(),
            ..v1::PingResponse::default()
        };
        let (id, sender) = match target {
            Target::Node(node) => (node.id, None),
            Target::Container(endpoint, network, sender) => {
                response.container = Some(objects::endpoint(&state, endpoint));
                response.vni = network.vni.get();
                // A policy would take the packets for those of the sender.
                (endpoint.node, sender.filter(|_| !network.is_policed()))
            }
        };
        let node = state.nodes.get(&id).cloned().ok_or_else(|| unknown(&request))?;
        Ok::<_, DaemonError>((response, node, sender, tunnel))
    })?;
    response.node_name = node.name.clone();
    response.to = node.data_addr.to_string();
    // Without a majority, the state has the old namespace of a restarted container.
    let is_there =
        |sender: &Sender| kernel::sandbox(&sender.sandbox.netns).is_ok_and(|now| now.key == sender.sandbox.key);
    match sender.filter(is_there) {
        Some(sender) => from_container(sender, &mut response).await?,
        None if node.id != member.node() => from_node(daemon, &member, &node, tunnel, &mut response).await?,
        None => return Ok(response),
    }
    if response.round_trips_us.is_empty() {
        hosts::test_new(&member, [node.id]).await;
        // Containers and tunnels need no daemon.
        let needs_daemon = response.sender.is_empty() && !response.encrypted && response.port != 0;
        let outage = member.outages().remove(&node.id).filter(|outage| needs_daemon || *outage == Outage::HostDown);
        response.cause =
            outage.map(|outage| format!("node {} is down: {}", node.name, outage.cause())).unwrap_or_default();
        response.container = objects::with_dead_hosts(&member, response.container.into_iter()).pop();
    }
    Ok(response)
}

fn unknown(request: &v1::PingRequest) -> DaemonError {
    let message = match request.network.as_str() {
        "" => format!("no node and no running container has the name {:?}", request.target),
        network => format!("no running container on network {network} has the name {:?}", request.target),
    };
    let hint = "pontoon node ls lists the nodes; pontoon network inspect lists the containers of a network";
    DaemonError::new(ErrorKind::NameNotFound, message, hint)
}

async fn from_container(sender: Sender, response: &mut v1::PingResponse) -> Result<(), DaemonError> {
    response.sender = sender.name;
    response.full = sender.sizes.last().copied().unwrap_or_default();
    let sizes = PathSizes::from([(sender.to, sender.sizes)]);
    let test = move || {
        let sent = kernel::in_sandbox(&sender.sandbox, || {
            let times = kernel::round_trips(sender.from, sender.to, PACKETS)?;
            // Without an answer, larger packets cannot tell more.
            let answered = if times.is_empty() { PathSizes::new() } else { kernel::answered(sender.from, &sizes)? };
            Ok((times, answered))
        });
        sent.map_err(|error| error.to_string())
    };
    let (times, answered) = blocking(test).await.map_err(|why| cannot_send(&why))?;
    response.round_trips_us = times.into_iter().map(micros).collect();
    response.largest = largest(&answered);
    Ok(())
}

/// Tests the path to a node, and the packet sizes of the underlay.
async fn from_node(
    daemon: &Daemon,
    member: &Member,
    node: &Node,
    tunnel: Option<TunnelWay>,
    response: &mut v1::PingResponse,
) -> Result<(), DaemonError> {
    let (own, has_vxlan) = {
        let state = member.state();
        let Some(own) = state.nodes.get(&member.node()) else { return Ok(()) };
        let only_votes = own.voter_only || node.voter_only;
        (own.data_addr, !only_votes && pontoon_rules::probe::vni(&state, member.node()).is_some())
    };
    let times = if let Some(TunnelWay { from, to, .. }) = tunnel {
        let names = daemon.config.names();
        let test = move || kernel::in_overlay(&names, || kernel::round_trips(from, to, PACKETS));
        blocking(move || test().map_err(|error| error.to_string())).await.map_err(|why| cannot_send(&why))?
    } else if has_vxlan {
        by_vxlan(daemon, member, node.id).await?
    } else {
        response.port = 0;
        let to = node.data_addr;
        let test = move || kernel::round_trips(own, to, PACKETS).map_err(|error| error.to_string());
        blocking(test).await.map_err(|why| cannot_send(&why))?
    };
    response.round_trips_us = times.into_iter().map(micros).collect();

    let mtu = member.reconciler.status().borrow().facts.underlay_mtu;
    let mut sizes = with_place(member, |place| path_sizes(place, mtu));
    sizes.retain(|address, _| *address == node.data_addr);
    response.full = largest(&sizes);
    let answered = blocking(move || kernel::answered(own, &sizes).map_err(|error| error.to_string())).await;
    response.largest = largest(&answered.map_err(|why| cannot_send(&why))?);
    Ok(())
}

/// Returns the round-trip times of VXLAN probes.
async fn by_vxlan(daemon: &Daemon, member: &Member, node: NodeId) -> Result<Vec<Duration>, DaemonError> {
    let names = daemon.config.names();
    let mut times = Vec::new();
    while times.len() < PACKETS {
        let answered = probe::one(member, &names, node).await;
        let Some(time) = answered.map_err(|error| cannot_send(&error.to_string()))? else { break };
        times.push(time);
    }
    Ok(times)
}

fn cannot_send(why: &str) -> DaemonError {
    let hint = "pontoon doctor looks for the cause on this host";
    DaemonError::new(ErrorKind::Kernel, format!("pontoond cannot test the path: {why}"), hint)
}

fn largest(sizes: &PathSizes) -> u32 {
    sizes.values().filter_map(|sizes| sizes.last().copied()).max().unwrap_or_default()
}
