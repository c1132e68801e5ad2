//! Facts about one end of a connection on this host.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::{probe, wireguard};
use pontoon_rules::diagnosis::doctor::{HostAddress, PathSizes, sizes_up_to};
use pontoon_rules::diagnosis::ping::{Target, TunnelPath, tunnel_to};
use pontoon_rules::features::policy::check_enforceable;
use pontoon_store::model::id::{EndpointId, Mac, Vni};
use pontoon_store::model::object::{Endpoint, Family, Network, Sandbox};
use pontoon_store::model::port::{Port, Protocol};
use pontoon_store::model::state::State;
use tokio::time::{sleep, timeout};

use crate::daemon::Daemon;
use crate::docker::runs;
use crate::error::DaemonError;
use crate::features::diagnosis::default_routes::SampledContainer;
use crate::features::diagnosis::{Running, advice, blocking, process, running, traces, user_of};
use crate::features::dns::client::ResolverFiles;
use crate::features::relay::chooser;
use crate::kernel::container_files::ContainerRoot;
use crate::kernel::queues::QueueWatch;
use crate::kernel::user::User;
use crate::kernel::{self, connection};
use crate::member::Member;
use crate::reconcile::PassReport;

/// Maximum time to catch up with the cluster. Without a majority, the node answers from its own state.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of checks of a server's accept queue.
const QUEUE_CHECKS: u32 = 15;
/// Pause before each check of the queue.
const QUEUE_PAUSE: Duration = Duration::from_millis(50);

/// Repairs the objects of both endpoints, and then tests the container and the path.
pub(in crate::api) async fn facts(
    daemon: &Daemon,
    member: &Member,
    question: v1::EndQuestion,
) -> Result<v1::EndFacts, DaemonError> {
    let id = EndpointId(question.endpoint);
    let peer = EndpointId(question.peer);
    let _ = timeout(REFRESH_TIMEOUT, member.refresh()).await;
    let report = member.reconciler.pass_for([id, peer]).await?;

    // The default facts say that the container does not run.
    let container = running(member, id).filter(|_| !report.vanished.contains_key(&id));
    let Some(Running { endpoint, sandbox }) = container else { return Ok(v1::EndFacts::default()) };
    let Some(network) = member.view().networks.get(&endpoint.network).cloned() else {
        return Ok(v1::EndFacts::default());
    };

    let (knows_peer, problem) = {
        let state = member.view();
        let problem = kernel_problem(member, &state, &report, &endpoint, &network);
        (state.endpoints.contains_key(&peer), problem)
    };

    let path_plan = PathPlan::of(member, &network, peer);
    let names = daemon.config.names();
    // The client has addresses to probe. Only the server has a queue.
    let server_port = if question.probed.is_empty() { question.port.parse().ok() } else { None };
    let process = process(daemon, &endpoint).await;
    let without_engine = || if endpoint.is_of_docker() { None } else { kernel::newest_process(&sandbox) };
    let pid = process.as_ref().map(|process| process.pid).or_else(without_engine);
    let user = user_of(process.as_ref(), &sandbox);

    let namespace = sandbox.clone();
    let (resolution, unaccepted, default_route, inside, path) = tokio::join!(
        resolution(pid, user, sandbox.clone(), question.name.clone()),
        unaccepted(sandbox.clone(), server_port),
        default_route(daemon, endpoint.clone(), sandbox.clone()),
        blocking(move || {
            kernel::in_sandbox(&sandbox, || in_container(&question, &sandbox, user)).map_err(|error| error.to_string())
        }),
        blocking(move || Ok(path_plan.and_then(|plan| plan.test(&names)))),
    );

    let stopped = match unaccepted {
        Some(_) => blocking(move || Ok(kernel::processes::stopped(&namespace))).await.ok().flatten(),
        None => None,
    };

    let stranded = match server_port.zip(inside.as_ref().ok()) {
        Some((port, facts)) => stranded(daemon, &endpoint, port, facts).await,
        None => Vec::new(),
    };

    Ok(v1::EndFacts {
        runs: true,
        stranded,
        stopped_process: stopped.unwrap_or_default(),
        paused: process.as_ref().is_some_and(|process| process.run.status == "paused"),
        unaccepted: unaccepted.unwrap_or_default(),
        run: process.map(|process| process.run),
        resolution,
        default_route,
        knows_peer,
        repairs: report.steps as u32,
        failure: problem.or(inside.as_ref().err().cloned()).unwrap_or_default(),
        path: path.ok().flatten(),
        ..inside.unwrap_or_default()
    })
}

/// Returns the containers that have lost the network of a server, if nothing listens on the called port.
async fn stranded(daemon: &Daemon, server: &Endpoint, port: Port, facts: &v1::EndFacts) -> Vec<String> {
    let mut sockets = facts.listeners.iter().flat_map(|socket| socket.parse::<SocketAddr>());
    let is_served = sockets.any(|socket| socket.port() == port.number);

    match &server.container_id {
        Some(id) if server.is_of_docker() && !is_served => Box::pin(runs::stranded_by(daemon, id)).await,
        _ => Vec::new(),
    }
}

/// Returns the first reason why this host's kernel cannot serve an endpoint: a failed step of the pass, a problem of
/// the tunnel, or a policy that the host cannot enforce.
fn kernel_problem(
    member: &Member,
    state: &State,
    report: &PassReport,
    endpoint: &Endpoint,
    network: &Network,
) -> Option<String> {
    let status = member.reconciler.status();
    let host = &status.borrow().facts;
    let refusal = if host.unpoliced.is_some() { check_enforceable(state, network, host).err() } else { None };

    report
        .problem_of(endpoint.id, network.vni, false)
        .or_else(|| report.tunnel_problem(state, endpoint))
        .or(refusal.map(|refusal| refusal.message))
}

/// Looks a name up with the container's own files. An empty name needs no lookup.
async fn resolution(pid: Option<u32>, user: User, sandbox: Sandbox, name: String) -> Option<v1::Resolution> {
    if name.is_empty() {
        return None;
    }

    let result = blocking(move || resolve(pid, user, &sandbox, &name)).await;
    Some(result.unwrap_or_else(|unread| v1::Resolution { unread, ..Default::default() }))
}

/// Looks a name up in a container. If the container's files are unreadable, uses the usual settings and reports the
/// reason.
fn resolve(pid: Option<u32>, user: User, sandbox: &Sandbox, name: &str) -> Result<v1::Resolution, String> {
    let pid = pid.ok_or_else(|| io::Error::other("the engine does not answer"));
    let files = pid.and_then(|pid| ResolverFiles::read(&ContainerRoot::open(pid, sandbox)?));
    let unread = files.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let files = files.unwrap_or_else(|_| ResolverFiles::usual());

    let lookup = || {
        // The step of the probes reports a daemon that cannot act as the user.
        user.own_new_sockets();
        Ok(files.resolve(name))
    };
    let found = kernel::in_sandbox(sandbox, lookup).map_err(|error| error.to_string())?;
    Ok(v1::Resolution { unread, ..found })
}

/// Returns the container's use of the address on its default route.
async fn default_route(daemon: &Daemon, endpoint: Endpoint, sandbox: Sandbox) -> Option<v1::DefaultRouteUse> {
    let member = daemon.try_member().filter(|_| !sandbox.is_host())?;

    let read = move || {
        let host = member.reconciler.status().borrow().facts.clone();
        let sockets = kernel::sockets_in(&sandbox).unwrap_or_default();
        Ok(SampledContainer { sandbox: &sandbox, endpoints: &[endpoint], sockets: &sockets }.sample(&member, &host))
    };
    blocking(read).await.ok()?
}

/// Returns the length of a server's queue, if the queue does not shrink. The kernel also answers for a program that
/// hangs.
async fn unaccepted(sandbox: Sandbox, port: Option<Port>) -> Option<u32> {
    let port = port?;

    // The start value makes an empty queue end the checks.
    let mut previous = 1;
    for _ in 0..QUEUE_CHECKS {
        // In the first pause, the probe arrives.
        sleep(QUEUE_PAUSE).await;

        let sandbox = sandbox.clone();
        let measure =
            move || kernel::in_sandbox(&sandbox, || kernel::unaccepted(port)).map_err(|error| error.to_string());
        let length = blocking(measure).await.ok()?;
        if length < previous {
            return None;
        }
        previous = length;
    }
    Some(previous)
}

/// Reads the route and the listeners, and sends the probes. Must run in the container's namespace.
fn in_container(question: &v1::EndQuestion, sandbox: &Sandbox, user: User) -> io::Result<v1::EndFacts> {
    let peer: IpAddr = question.peer_address.parse().map_err(io::Error::other)?;
    let mut facts = v1::EndFacts {
        source: connection::source(peer).map(|source| source.to_string()).unwrap_or_default(),
        static_mac: kernel::static_mac(sandbox, peer).map(|mac| mac.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    if let Ok(port) = question.port.parse::<Port>() {
        facts.listeners = kernel::listeners(port)?.iter().map(ToString::to_string).collect();
        if port.protocol == Protocol::Tcp {
            facts.ipv6_only = kernel::ipv6_only().iter().map(ToString::to_string).collect();
        }
    }

    for (nth, address) in question.probed.iter().enumerate() {
        // After a server's failure, its service would only add to the wait.
        if facts.probes.iter().any(|result| result.lost > 0 || result.stalls) {
            break;
        }

        let probe = v1::ProbeQuestion {
            address: address.clone(),
            port: question.port.clone(),
            connects: true,
            samples: if nth == 0 { question.samples } else { 0 },
            excused: question.excused,
            ..Default::default()
        };
        facts.probes.push(traces::probe_from(sandbox, &probe, user)?);
    }
    Ok(facts)
}

/// Probes for the path to another host.
struct PathPlan {
    carrier: Carrier,
    /// Sizes of the containers' packets.
    sizes: BTreeSet<u32>,
    /// UDP port of the carrier.
    port: u16,
    /// Data address of this host.
    underlay: HostAddress,
    /// Name of the relay. Empty: the path is direct.
    relay: String,
}

/// Transport of the probes between two hosts.
enum Carrier {
    /// The probe network, with the MACs of this node and of the other node.
    Vxlan { vni: Vni, own_mac: Mac, peer_mac: Mac },
    /// The WireGuard tunnel.
    Tunnel(TunnelPath),
}

impl PathPlan {
    /// Returns `None` if the peer is on this host, or if this host cannot send probes.
    fn of(member: &Member, network: &Network, peer: EndpointId) -> Option<Self> {
        // This call locks the state itself, and so comes first.
        let underlay = advice::underlay(member)?;
        let state = member.view();
        let me = member.node();
        let peer = state.endpoints.get(&peer).filter(|peer| peer.node != me)?;
        let cluster = state.cluster.as_ref()?;

        let (carrier, port) = match tunnel_to(&state, me, &Target::Container(peer, network, None)) {
            Some(tunnel) => {
                let port = wireguard::own(&state, me)?.port_of(cluster.rotations.slots().sending);
                (Carrier::Tunnel(tunnel), port)
            }
            None => {
                let vni = probe::vni(&state, me)?;
                let carrier = Carrier::Vxlan { vni, own_mac: probe::mac(me), peer_mac: probe::mac(peer.node) };
                (carrier, cluster.vxlan_port)
            }
        };

        let overhead = state.overhead_of(network);
        let sizes = sizes_up_to(network.mtu + overhead, &[]).into_iter().map(|size| size - overhead).collect();

        let is_tunnel = matches!(carrier, Carrier::Tunnel(_));
        let relay = chooser::name(member, &state, peer.node).filter(|_| is_tunnel).unwrap_or_default();
        Some(Self { carrier, sizes, port, underlay, relay })
    }

    /// Sends the probes. If nothing arrives from the other host, the result has the command that opens the port.
    fn test(&self, names: &KernelNames) -> Option<v1::PathTest> {
        let queues = QueueWatch::begin(&self.underlay.interface);
        let (largest, hears) = match self.carrier {
            Carrier::Vxlan { vni, own_mac, peer_mac } => {
                kernel::probe_both_ways(names, vni, (own_mac, peer_mac), &self.sizes).ok()?
            }
            Carrier::Tunnel(TunnelPath { from, to, .. }) => {
                // In the tunnel, a container's packet has a VXLAN header. A probe has none, and must be as large.
                let overhead = Family::of(to).vxlan_overhead();
                let sizes = PathSizes::from([(to, self.sizes.iter().map(|size| size + overhead).collect())]);

                let mut answered = kernel::in_overlay(names, || kernel::answered(from, &sizes)).ok()?;
                let largest = answered.remove(&to)?.pop_last();
                (largest.map_or(0, |size| size - overhead), largest.is_some())
            }
        };

        let port = Port { number: self.port, protocol: Protocol::Udp };
        let opening = if hears { String::new() } else { kernel::filters().open(port, &self.underlay) };
        let limiting_queue = queues.limiting().unwrap_or_default();
        Some(v1::PathTest {
            largest,
            hears,
            port: self.port.into(),
            opening,
            relay: self.relay.clone(),
            limiting_queue,
        })
    }
}
