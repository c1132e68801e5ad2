//! Facts about one end of a connection on this host.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::doctor::{HostAddress, PathSizes, sizes_up_to};
use pontoon_rules::ping::{Target, TunnelWay, tunnel_to};
use pontoon_rules::policy::check_enforceable;
use pontoon_rules::{probe, wireguard};
use pontoon_store::model::id::{EndpointId, Mac, Vni};
use pontoon_store::model::object::{Endpoint, Family, Network, Sandbox};
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use tokio::time::{sleep, timeout};

use crate::daemon::Daemon;
use crate::diagnosis::{Running, advice, blocking, running};
use crate::dns::client::ResolverFiles;
use crate::docker::runs;
use crate::error::DaemonError;
use crate::kernel::container_files::ContainerRoot;
use crate::kernel::{self, connection};
use crate::member::Member;

/// Maximum time to catch up with the cluster. Without a majority, the node answers from its own state.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of looks at a server's queue that stays, and the pause before each look.
const QUEUE_LOOKS: u32 = 15;
const QUEUE_PAUSE: Duration = Duration::from_millis(50);

/// Repairs the objects of both endpoints, and then tests the container and the path.
pub(in crate::api) async fn facts(
    daemon: &Daemon,
    member: &Member,
    question: v1::EndQuestion,
) -> Result<v1::EndFacts, DaemonError> {
    let (id, peer) = (EndpointId(question.endpoint), EndpointId(question.peer));
    let _ = timeout(REFRESH_TIMEOUT, member.refresh()).await;
    let report = member.reconciler.pass_for([id, peer]).await?;
    let found = running(daemon, member, id).filter(|_| !report.vanished.contains_key(&id));
    let network = found.as_ref().and_then(|found| member.view().networks.get(&found.endpoint.network).cloned());
    let Some((Running { endpoint, sandbox }, network)) = found.zip(network) else { return Ok(v1::EndFacts::default()) };

    let (knows_peer, failure) = {
        let (state, status) = (member.state(), member.reconciler.status());
        let host = &status.borrow().facts;
        let closed = host.unpoliced.as_ref().and_then(|_| check_enforceable(&state, &network, host).err());
        let failure = report.problem_of(id, network.vni, false).or_else(|| report.tunnel_problem(&state, &endpoint));
        (state.endpoints.contains_key(&peer), failure.or(closed.map(|refused| refused.message)))
    };
    let (plan, names) = (PathPlan::of(member, &network, peer), daemon.config.names());
    let of_process = of_process(daemon, &endpoint, sandbox.clone(), question.name.clone());
    let (of_process, unaccepted, inside, path) = tokio::join!(
        of_process,
        unaccepted(sandbox.clone(), question.port.parse().ok().filter(|_| question.probed.is_empty())),
        blocking(move || kernel::in_sandbox(&sandbox, || in_container(&question, &sandbox))
            .map_err(|error| error.to_string())),
        blocking(move || Ok(plan.and_then(|plan| plan.test(&names)))),
    );
    let (failure, path) = (failure.or(inside.clone().err()).unwrap_or_default(), path.ok().flatten());
    Ok(v1::EndFacts {
        runs: true,
        paused: of_process.run.as_ref().is_some_and(|run| run.status == "paused"),
        unaccepted: unaccepted.unwrap_or_default(),
        run: of_process.run,
        resolution: of_process.resolution,
        knows_peer,
        repairs: report.steps as u32,
        failure,
        path,
        ..inside.unwrap_or_default()
    })
}

/// Returns the facts that need the engine: the container's run, and a lookup with the container's own files.
async fn of_process(daemon: &Daemon, endpoint: &Endpoint, sandbox: Sandbox, name: String) -> v1::EndFacts {
    let local = || {
        Some(
            daemon
                .try_member()?
                .own
                .services
                .facts()
                .containers
                .as_ref()?
                .get(endpoint.engine_id.as_ref()?)?
                .id
                .clone(),
        )
    };
    let process = match local().or(endpoint.container_id.clone()) {
        Some(id) => runs::process(daemon, &id).await,
        None => None,
    };

    let pid = process.as_ref().map(|process| process.pid).ok_or_else(|| io::Error::other("the engine does not answer"));
    let needs_lookup = !name.is_empty();
    let lookup = move || {
        let files = pid.and_then(|pid| ResolverFiles::read(&ContainerRoot::open(pid, &sandbox)?));
        let unread = files.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let files = files.unwrap_or_else(|_| ResolverFiles::usual());

        let found = kernel::in_sandbox(&sandbox, || Ok(files.resolve(&name))).map_err(|error| error.to_string())?;
        Ok(v1::Resolution { unread, ..found })
    };

    let failed = |unread| v1::Resolution { unread, ..Default::default() };
    let resolution = if needs_lookup { Some(blocking(lookup).await.unwrap_or_else(failed)) } else { None };
    v1::EndFacts { run: process.map(|process| process.run), resolution, ..Default::default() }
}

/// Returns the length of a server's queue, if the queue does not shrink. The kernel also answers for a program that hangs.
async fn unaccepted(sandbox: Sandbox, port: Option<Port>) -> Option<u32> {
    let number = port.filter(|port| port.protocol == Protocol::Tcp)?.number;
    let mut length = 1;

    for _ in 0..QUEUE_LOOKS {
        // In the first pause, the probe arrives.
        sleep(QUEUE_PAUSE).await;
        let sandbox = sandbox.clone();
        let look =
            move || kernel::in_sandbox(&sandbox, || kernel::unaccepted(number)).map_err(|error| error.to_string());
        length = blocking(look).await.ok().filter(|now| *now >= length)?;
    }
    Some(length)
}

/// Runs in the container's namespace.
fn in_container(question: &v1::EndQuestion, sandbox: &Sandbox) -> io::Result<v1::EndFacts> {
    let peer: IpAddr = question.peer_address.parse().map_err(io::Error::other)?;
    let mut facts = v1::EndFacts {
        source: connection::source(peer).map(|at| at.to_string()).unwrap_or_default(),
        static_mac: kernel::static_mac(sandbox, peer).map(|mac| mac.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    if let Ok(port) = question.port.parse() {
        facts.listeners = kernel::listeners(port)?.iter().map(ToString::to_string).collect();
    }

    for (nth, address) in question.probed.iter().enumerate() {
        // After a server's failure, its service would only add to the wait.
        if facts.probes.iter().any(|result| result.lost > 0 || result.stalls) {
            break;
        }
        facts.probes.push(connection::probe(&v1::ProbeQuestion {
            address: address.clone(),
            port: question.port.clone(),
            connects: true,
            samples: if nth == 0 { question.samples } else { 0 },
            excused: question.excused,
            ..Default::default()
        })?);
    }
    Ok(facts)
}

/// Probes for the path to another host.
struct PathPlan {
    carrier: Carrier,
    /// Sizes of the containers' packets.
    sizes: BTreeSet<u32>,
    port: u16,
    underlay: HostAddress,
}

enum Carrier {
    /// The probe network, with the MACs of this node and of the other node.
    Vxlan(Vni, Mac, Mac),
    Tunnel(TunnelWay),
}

impl PathPlan {
    fn of(member: &Member, network: &Network, peer: EndpointId) -> Option<Self> {
        let underlay = advice::underlay(member)?;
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
        Some(Self { carrier, sizes, port, underlay })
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
        let port = Port { number: self.port, protocol: Protocol::Udp };
        let opening = if hears { String::new() } else { kernel::filters().open(port, &self.underlay) };
        Some(v1::PathTest { largest, hears, port: self.port.into(), opening })
    }
}
