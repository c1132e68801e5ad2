//! Checks for `pontoon doctor`: examines the host, the engine and the other nodes in parallel. `pontoon_rules::doctor`
//! interprets the results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use pontoon_proto::v1;
use pontoon_proto::v1::diagnosis_service_server::DiagnosisService;
use pontoon_rules::doctor::{
    self, Check, ClusterView, EngineLook, EngineSettings, FeatureTest, Finding, Greeting, HostLook, PathSizes,
    PluginLook, peer_port, vxlan_port,
};
use pontoon_rules::fast_path::data_paths;
use pontoon_rules::wireguard::TunnelLook;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::{Family, Node};
use pontoon_store::rt::wall_clock;
use tonic::{Request, Response, Status};

use super::ping::ping;
use super::status::{self, Answers};
use super::{LOG_HINT, warnings};
use crate::daemon::Daemon;
use crate::diagnosis::{advice, blocking, locate};
use crate::member::Member;
use crate::member::cluster_view::with_place;
use crate::member::monitors::{clock, hosts, probe, switching, tunnels};
use crate::{docker, host, kernel};

/// Diagnosis service of the admin API.
#[derive(Debug)]
pub struct Diagnosis(pub Arc<Daemon>);

#[tonic::async_trait]
impl DiagnosisService for Diagnosis {
    async fn examine(&self, _: Request<v1::ExamineRequest>) -> Result<Response<v1::ExamineResponse>, Status> {
        let findings = examine(&self.0).await.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ExamineResponse { findings }))
    }

    async fn ping(&self, request: Request<v1::PingRequest>) -> Result<Response<v1::PingResponse>, Status> {
        Ok(Response::new(ping(&self.0, request.into_inner()).await?))
    }
}

/// Timeout for an answer of another node.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// Results of all checks.
struct Seen {
    host: Result<HostLook, String>,
    trials: Result<Vec<FeatureTest>, String>,
    engine: Option<(EngineLook, PluginLook)>,
    settings: EngineSettings,
    greetings: BTreeMap<NodeId, Result<Greeting, String>>,
    /// Packet sizes sent to the other nodes, and packet sizes that were answered.
    paths: (PathSizes, Result<PathSizes, String>),
    /// Nodes that have answered VXLAN probes.
    probes: Result<BTreeSet<NodeId>, String>,
    /// True if the kernel has WireGuard.
    wireguard: bool,
    tunnels: Result<TunnelLook, String>,
    /// Answers of the leader.
    answers: Answers,
}

/// Examines everything that this daemon depends on, without changes.
pub(crate) async fn examine(daemon: &Daemon) -> Vec<Finding> {
    let member = daemon.try_member();
    let ports = OptionFuture::from(member.as_deref().map(|member| super::firewall::examine(daemon, member)));
    let (seen, ports) = tokio::join!(look(daemon, member.as_deref()), ports);
    let Some(member) = member else {
        let mut found = findings(daemon, None, &seen);
        if let Err(copy) = daemon.check_original() {
            found[0] = Finding::failure(Check::Cluster, copy.message, copy.hint);
        }
        found.extend(of_tasks(daemon, None, &seen));
        return found;
    };
    if let Ok(answered) = &seen.probes {
        let greeted = seen.greetings.iter().filter(|(_, greeting)| greeting.is_ok()).map(|(node, _)| *node).collect();
        locate::broken_paths(daemon, &member, &(&(&probe::targets(&member) - answered) & &greeted)).await;
    }
    let (mut found, tasks) =
        with_place(&member, |place| (findings(daemon, Some(place), &seen), of_tasks(daemon, Some(place), &seen)));
    found.iter_mut().for_each(|finding| member.monitors.losses.explain(finding));
    found.extend(ports.into_iter().flatten());
    let pass = member.reconciler.status().borrow().clone();
    if pass.first_pass_done {
        let state = member.store().state();
        found.extend(data_paths(&state, member.node(), &pass.facts, &pass.fast_path_failures).map(doctor::data_path));
    }
    found.extend(doctor::reconcile(pass.first_pass_done, pass.last_pass_steps, &pass.failures));
    found.extend(tasks);
    let answers = seen.answers;
    member.with_reach(&answers.contact, |reach, _| reach.advise(&mut found));
    advice::fit_to_firewall(&member, found.iter_mut().map(|finding| &mut finding.cure).collect()).await;
    let (status, verdict) = status::describe(daemon, Some(&member), &answers);
    found.push(verdict);
    found.extend(pontoon_rules::paths::finding(&member.store().state(), &status.paths));
    found.extend(answers.others.warnings.into_iter().map(|v1::NodeWarning { node, text }| {
        let (evidence, cure) = (format!("on node {node}: {text}"), format!("run pontoon doctor on {node}"));
        Finding::warning(Check::Status, evidence, cure).about(node)
    }));
    found
}

async fn look(daemon: &Daemon, member: Option<&Member>) -> Seen {
    let vtep = member.and_then(|member| Some(member.store().state().nodes.get(&member.node())?.data_addr));
    let (names, port) = (daemon.config.names(), port(daemon, member));
    let engine = async {
        let docker = daemon.config.docker.as_ref()?;
        Some(tokio::join!(docker::look_at_engine(&docker.socket), docker::look_at_plugin(&docker.plugin)))
    };
    let settings = async {
        let Some(docker) = &daemon.config.docker else { return EngineSettings::default() };
        docker::look_at_settings(&docker.socket).await
    };
    let answers = async {
        let Some(member) = member else { return Answers::default() };
        tokio::join!(status::ask(daemon, member), status::test_nodes(daemon, member)).0
    };
    let probes = async {
        let Some(member) = member else { return Ok(BTreeSet::new()) };
        let round = probe::round(member, &daemon.config.names()).await;
        round.map(|round| round.answered).map_err(|error| error.to_string())
    };
    let tunnels = async {
        let Some(member) = member else { return Ok(TunnelLook::default()) };
        tunnels::test(member, &daemon.config.names()).await.map_err(|error| error.to_string())
    };
    let balances = member.as_ref().is_some_and(|member| !member.store().state().services.is_empty());
    let policies = member.and_then(policy_trial);
    let (host, trials, engine, settings, greetings, paths, probes, wireguard, tunnels, answers) = tokio::join!(
        blocking(move || kernel::look(&names, vtep, port).map_err(|error| error.to_string())),
        blocking(move || Ok(kernel::trials()
            .into_iter()
            .chain(balances.then(kernel::service_trial))
            .chain(policies)
            .collect::<Vec<_>>())),
        engine,
        settings,
        greetings(member),
        paths(member, vtep),
        probes,
        switching::has_wireguard(),
        tunnels,
        answers,
    );
    Seen { host, trials, engine, settings, greetings, paths, probes, wireguard, tunnels, answers }
}

/// Returns the result of the reconcile loop's test of the rules, if the cluster needs these rules.
fn policy_trial(member: &Member) -> Option<FeatureTest> {
    let error = member.reconciler.status().borrow().facts.unpoliced.clone();
    let is_needed = member.store().state().networks.values().any(pontoon_rules::policy::needs_rules);
    is_needed.then_some(FeatureTest { feature: doctor::Feature::Policies, error })
}

/// Returns the UDP port for VXLAN: the cluster's port, or the configured port outside a cluster.
fn port(daemon: &Daemon, member: Option<&Member>) -> u16 {
    let port = member.and_then(|member| Some(member.store().state().cluster.as_ref()?.vxlan_port));
    port.unwrap_or(daemon.config.vxlan_port)
}

/// Asks all nodes for their identity, including this node. Omits other nodes behind NAT.
async fn greetings(member: Option<&Member>) -> BTreeMap<NodeId, Result<Greeting, String>> {
    let Some(member) = member else { return BTreeMap::new() };
    let is_reachable = |node: &&Node| !node.behind_nat || node.id == member.node();
    let nodes: Vec<(NodeId, SocketAddr)> =
        member.store().state().nodes.values().filter(is_reachable).map(|node| (node.id, node.advertise)).collect();
    let greet = async |node, address| {
        let greeting = clock::greet(member, address, GREETING_TIMEOUT).await;
        (node, greeting.map_err(|error| error.to_string()))
    };
    let requests = nodes.into_iter().map(|(node, address)| greet(node, address));
    let greetings: BTreeMap<_, _> = futures::future::join_all(requests).await.into_iter().collect();
    // The cure for a silent node depends on its outage.
    let is_own = |id: NodeId, greeting: &Greeting| greeting.cluster == Some(member.cluster()) && greeting.node == id;
    let silent = greetings.iter().filter(|(id, greeting)| !greeting.as_ref().is_ok_and(|answer| is_own(**id, answer)));
    let silent: Vec<NodeId> = silent.map(|(id, _)| *id).collect();
    hosts::test_new(member, silent).await;
    greetings
}

/// Tests which packet sizes reach the other nodes from this node's data address.
async fn paths(member: Option<&Member>, vtep: Option<IpAddr>) -> (PathSizes, Result<PathSizes, String>) {
    let (Some(member), Some(vtep)) = (member, vtep) else { return (PathSizes::new(), Ok(PathSizes::new())) };
    let mtu = member.reconciler.status().borrow().facts.underlay_mtu;
    let tested = with_place(member, |place| doctor::path_sizes(place, mtu));
    let sizes = tested.clone();
    let answered = blocking(move || kernel::answered(vtep, &sizes).map_err(|error| error.to_string())).await;
    (tested, answered)
}

fn findings(daemon: &Daemon, place: Option<&ClusterView<'_>>, seen: &Seen) -> Vec<Finding> {
    let mut found = vec![doctor::cluster(place)];
    found.extend(place.map(|place| doctor::quorum(place, seen.answers.contact.error.as_deref())));
    found.extend(of_engine(daemon, place, seen));
    found.extend(match &seen.trials {
        Ok(trials) => doctor::kernel(&kernel::release(), trials),
        Err(why) => {
            vec![Finding::failure(
                Check::Kernel,
                format!("pontoond could not test the features of the kernel: {why}"),
                LOG_HINT,
            )]
        }
    });
    found.extend(of_encryption(place, seen));
    found.push(of_peer_port(daemon, place, seen));
    match &seen.host {
        Ok(host) => found.extend(of_host(daemon, place, seen, host)),
        Err(why) => {
            let evidence = format!(
                "pontoond could not examine this host, and did not check ports, MTU, forwarding and routes: {why}"
            );
            found.push(Finding::failure(Check::Kernel, evidence, LOG_HINT));
        }
    }
    if let Some(place) = place {
        found.push(doctor::copy(place));
        found.extend(warnings::address_findings(place));
        found.extend(doctor::peers(place, &seen.greetings));
        found.extend(doctor::paths(place, &seen.paths.0, &seen.paths.1, &seen.probes, &seen.greetings));
        found.extend(doctor::narrow_paths(place.state));
        found.extend(doctor::clock(place, &seen.greetings));
        found.extend(doctor::vxlan(
            place,
            &seen.probes,
            &seen.greetings,
            &host::interface_addresses().unwrap_or_default(),
        ));
        found.retain(|finding| place.concerns(finding.check));
    }
    // The order of the output must not depend on the order of the checks above.
    found.sort_by_key(|finding| finding.check as u8);
    found
}

fn of_encryption(place: Option<&ClusterView<'_>>, seen: &Seen) -> Vec<Finding> {
    let needed = place.is_some_and(|place| place.state.uses_tunnels());
    let mut found = vec![doctor::wireguard(seen.wireguard, needed)];
    let Some(&ClusterView { state, me, .. }) = place else { return found };
    found.extend(doctor::encryption(state));
    match &seen.tunnels {
        Ok(look) => {
            found.extend(doctor::tunnel_keys(state, me, look));
            found.extend(state.nodes.keys().filter_map(|other| doctor::tunnel(state, me, *other, look)));
            found.extend(needed.then(|| doctor::clear_packets(look)));
        }
        Err(why) => found.push(Finding::failure(
            Check::Encryption,
            format!("pontoond could not test the tunnels: {why}"),
            LOG_HINT,
        )),
    }
    found
}

fn of_engine(daemon: &Daemon, place: Option<&ClusterView<'_>>, seen: &Seen) -> Vec<Finding> {
    let (Some(docker), Some((engine, plugin))) = (&daemon.config.docker, &seen.engine) else {
        return vec![doctor::engine("", None, false)];
    };
    let used = has_engine_networks(place);
    let mut found = vec![doctor::engine(&docker.socket.display().to_string(), Some(engine), used)];
    if engine.is_here(used) {
        let cluster = place.map(|place| (place.state, place.me));
        let tasks = daemon.tasks.reports();
        let trouble = tasks.iter().find(|task| task.name == "docker").and_then(|task| task.last_error.as_deref());
        found.push(doctor::driver(plugin, engine, cluster, trouble));
    }
    found
}

/// Returns findings about the background tasks. Ignores the engine's task if the engine is unused and absent.
fn of_tasks(daemon: &Daemon, place: Option<&ClusterView<'_>>, seen: &Seen) -> Vec<Finding> {
    let engine = seen.engine.as_ref().is_some_and(|(engine, _)| engine.is_here(has_engine_networks(place)));
    let mut tasks = daemon.tasks.reports();
    tasks.retain(|task| task.name != "docker" || engine);
    doctor::tasks(&tasks, wall_clock())
}

/// Returns whether this host's engine has networks of the cluster.
fn has_engine_networks(place: Option<&ClusterView<'_>>) -> bool {
    place.is_some_and(|place| place.state.engine_networks.keys().any(|(_, node)| *node == place.me))
}

fn of_peer_port(daemon: &Daemon, place: Option<&ClusterView<'_>>, seen: &Seen) -> Finding {
    let greeting = place.and_then(|place| {
        let node = place.state.nodes.get(&place.me)?;
        Some((seen.greetings.get(&place.me)?, host::require_local(node.advertise.ip()).is_ok()))
    });
    peer_port(daemon.config.listen, place, greeting)
}

fn of_host(daemon: &Daemon, place: Option<&ClusterView<'_>>, seen: &Seen, host: &HostLook) -> Vec<Finding> {
    let cluster = place.and_then(|place| place.state.cluster.as_ref());
    let port = cluster.map_or(daemon.config.vxlan_port, |cluster| cluster.vxlan_port);
    let underlay = cluster.map_or(Family::V4, |cluster| cluster.underlay);
    let docker = seen.engine.as_ref().is_some_and(|(engine, _)| engine.is_here(has_engine_networks(place)));
    let mut found = vxlan_port(port, underlay, place.map(|place| place.state), &host.holders, &host.devices);
    let runs = seen.engine.as_ref().is_some_and(|(engine, _)| matches!(engine, EngineLook::Answers { .. }));
    let gateway = seen.engine.as_ref().and_then(|(engine, _)| doctor::docker_gateway(engine, host.facts.forwarding4));
    match gateway.or_else(|| doctor::docker_rules(host).filter(|_| runs)) {
        Some(problem) => found.push(problem),
        None => found.extend(doctor::forwarding(host, &daemon.config.gateway_bridge, docker, place)),
    }
    found.extend(doctor::guard(place.map(|place| place.state), &host.facts, host.facts.guard_gap.as_deref()));
    found.extend(daemon.neighbours.tables().iter().filter_map(doctor::overflow));
    found.extend(seen.settings.findings(&host.facts));
    if let Some(place) = place {
        found.extend(doctor::mtu(place, &host.facts));
        found.extend(doctor::routes(place, &host.facts));
        found.extend(host.offloads.iter().flat_map(|(interface, features)| doctor::offloads(interface, features)));
    }
    found
}
