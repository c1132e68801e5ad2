//! Facts about one end of a connection on this host.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::doctor::{PathSizes, sizes_up_to};
use pontoon_rules::ping::{Target, TunnelWay, tunnel_to};
use pontoon_rules::policy::check_enforceable;
use pontoon_rules::{probe, wireguard};
use pontoon_store::model::id::{EndpointId, Mac, Vni};
use pontoon_store::model::object::{Endpoint, Family, Network, Sandbox};
use pontoon_store::model::port::Port;
use tokio::time::timeout;

use crate::api::doctor::blocking;
use crate::api::ping::micros;
use crate::daemon::Daemon;
use crate::dns::client::resolve;
use crate::docker::is_paused;
use crate::error::DaemonError;
use crate::kernel::{self, connection};
use crate::member::Member;

/// Maximum time to catch up with the cluster. Without a majority, the node answers from its own state.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

/// Repairs the objects of both endpoints, and then tests the container and the path.
pub(in crate::api) async fn facts(
    daemon: &Daemon,
    member: &Member,
    question: v1::EndQuestion,
) -> Result<v1::EndFacts, DaemonError> {
    let (id, peer) = (EndpointId(question.endpoint), EndpointId(question.peer));
    let _ = timeout(REFRESH_TIMEOUT, member.refresh()).await;
    let report = member.reconciler.pass_for([id, peer]).await?;
    let Some((endpoint, network, sandbox)) = running(daemon, member, id).filter(|_| !report.vanished.contains_key(&id))
    else {
        return Ok(v1::EndFacts::default());
    };
    let (knows_peer, failure) = {
        let (state, status) = (member.state(), member.reconciler.status());
        let host = &status.borrow().facts;
        let closed = host.unpoliced.as_ref().and_then(|_| check_enforceable(&state, &network, host).err());
        let failure = report.problem_of(id, network.vni, false).or_else(|| report.tunnel_problem(&state, &endpoint));
        (state.endpoints.contains_key(&peer), failure.or(closed.map(|refused| refused.message)))
    };
    let (plan, names) = (PathPlan::of(member, &network, peer), daemon.config.names());
    let (paused, inside, path) = tokio::join!(
        is_paused(daemon, endpoint.engine_id.as_ref()),
        blocking(move || kernel::in_sandbox(&sandbox, || in_container(&question)).map_err(|error| error.to_string())),
        blocking(move || Ok(plan.and_then(|plan| plan.test(&names)))),
    );
    let (failure, path) = (failure.or(inside.clone().err()).unwrap_or_default(), path.ok().flatten());
    Ok(v1::EndFacts {
        runs: true,
        paused,
        knows_peer,
        repairs: report.steps as u32,
        failure,
        path,
        ..inside.unwrap_or_default()
    })
}

/// Without a majority, only the engine knows the namespace of a container that has started.
fn running(daemon: &Daemon, member: &Member, id: EndpointId) -> Option<(Endpoint, Network, Sandbox)> {
    let (observed, view) = (daemon.names.observations().borrow().clone(), member.view());
    let endpoint =
        view.endpoints.get(&id).filter(|of| of.node == member.node() && of.is_up() && !view.ended().contains(&id))?;
    let of_engine = || kernel::sandbox(&observed?.inspected.get(endpoint.engine_id.as_ref()?)?.netns).ok();
    Some((
        endpoint.clone(),
        view.networks.get(&endpoint.network)?.clone(),
        endpoint.sandbox().cloned().or_else(of_engine)?,
    ))
}

/// Runs in the container's namespace.
fn in_container(question: &v1::EndQuestion) -> io::Result<v1::EndFacts> {
    let (peer, port): (IpAddr, Option<Port>) =
        (question.peer_address.parse().map_err(io::Error::other)?, question.port.parse().ok());
    let mut facts = v1::EndFacts {
        source: connection::source(peer).map(|at| at.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    if let Some(port) = port {
        facts.listeners = kernel::listeners(port)?.iter().map(ToString::to_string).collect();
    }
    if !question.name.is_empty() {
        let addresses = resolve(&question.name, Family::of(peer)).unwrap_or_default();
        facts.resolution = Some(v1::Resolution { addresses: addresses.iter().map(ToString::to_string).collect() });
    }
    for to in question.probed.iter().flat_map(|text| text.parse()) {
        facts.probes.push(match connection::probe(to, port) {
            Ok(time) => v1::ProbeResult { round_trip_us: time.map(micros), error: String::new() },
            Err(error) => v1::ProbeResult { round_trip_us: None, error: error.kind().to_string() },
        });
    }
    Ok(facts)
}

/// Probes for the path to another host.
struct PathPlan {
    carrier: Carrier,
    /// Sizes of the containers' packets.
    sizes: BTreeSet<u32>,
    port: u16,
    underlay: Family,
}

enum Carrier {
    /// The probe network, with the MACs of this node and of the other node.
    Vxlan(Vni, Mac, Mac),
    Tunnel(TunnelWay),
}

impl PathPlan {
    fn of(member: &Member, network: &Network, peer: EndpointId) -> Option<Self> {
        let (state, me) = (member.state(), member.node());
        let (peer, cluster) = (state.endpoints.get(&peer).filter(|peer| peer.node != me)?, state.cluster.as_ref()?);
        let (carrier, port) = match tunnel_to(&state, me, &Target::Container(peer, network, None)) {
            Some(way) => (Carrier::Tunnel(way), wireguard::own(&state, me)?.port_of(cluster.rotations.slots().sending)),
            None => {
                (Carrier::Vxlan(probe::vni(&state, me)?, probe::mac(me), probe::mac(peer.node)), cluster.vxlan_port)
            }
        };
        let overhead = state.overhead_of(network);
        let sizes = sizes_up_to(network.mtu + overhead, &[]).into_iter().map(|size| size - overhead).collect();
        Some(Self { carrier, sizes, port, underlay: cluster.underlay })
    }

    fn test(&self, names: &KernelNames) -> Option<v1::PathTest> {
        let (largest, hears) = match self.carrier {
            Carrier::Vxlan(vni, me, other) => kernel::probe_both_ways(names, vni, (me, other), &self.sizes).ok()?,
            Carrier::Tunnel(TunnelWay { from, to, .. }) => {
                let vxlan = Family::of(to).vxlan_overhead();
                let sizes = PathSizes::from([(to, self.sizes.iter().map(|size| size + vxlan).collect())]);
                let largest =
                    kernel::in_overlay(names, || kernel::answered(from, &sizes)).ok()?.remove(&to)?.pop_last();
                (largest.map_or(0, |size| size - vxlan), largest.is_some())
            }
        };
        let opening = if hears { String::new() } else { kernel::host_firewall().open_udp(self.port, self.underlay) };
        Some(v1::PathTest { largest, hears, port: self.port.into(), opening })
    }
}
