//! This host's part in a trace: it marks probes, sends probes, and reports what its namespaces have seen.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1::{
    NamespaceTrace, ProbeQuestion, ProbeResult, TestTransferRequest, TestTransferResponse, TraceRequest,
};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::why::MAX_PAIRS;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::object::Sandbox;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;

use super::{Diagnosis, blocking, docker_gateway, process, running, user_of};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::features::encryption::tunnels;
use crate::kernel::trace::{Site, Trace};
use crate::kernel::user::User;
use crate::kernel::{self, GuardReader, connection};
use crate::member::Member;
use crate::member::peers::probe;

/// Time after which a trace ends, although nobody has asked for its result.
const TRACE_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of traces at a time.
const MAX_TRACES: usize = 16;
/// Maximum time to catch up with the cluster before the probes are excused.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

/// Stands for the host's namespace, in place of an endpoint.
const HOST: u64 = 0;
/// Stands for the daemon's own namespace, in place of an endpoint.
const OVERLAY: u64 = u64::MAX;

/// A namespace to trace.
struct TraceSite {
    /// Id of the container's endpoint, or [`HOST`], or [`OVERLAY`].
    endpoint: u64,
    site: Site,
}

/// A running trace in a namespace.
struct RunningTrace {
    /// As in [`TraceSite`].
    endpoint: u64,
    trace: Trace,
}

/// Begins a trace. The result leaves out a namespace in which the trace cannot begin.
pub(crate) async fn start(daemon: &Daemon, member: &Member, request: TraceRequest) -> Result<(), DaemonError> {
    let (finish, finished) = oneshot::channel();
    {
        let diagnosis = member.feature::<Diagnosis>();
        let mut traces = diagnosis.traces.lock();
        traces.retain(|_, trace| !trace.is_closed());
        if traces.len() >= MAX_TRACES || traces.contains_key(&request.tag) {
            return Err(DaemonError::new(ErrorKind::Kernel, "other traces are running", "ask again"));
        }
        traces.insert(request.tag, finish);
    }

    let mut starts = Vec::new();
    for TraceSite { endpoint, site } in sites(daemon, member, &request) {
        let names = daemon.config.names();
        let request = request.clone();
        starts.push(blocking(move || {
            let trace = Trace::start(site, &names, &request).map_err(|error| error.to_string())?;
            Ok(RunningTrace { endpoint, trace })
        }));
    }

    let mut traces = Vec::new();
    for result in join_all(starts).await {
        match result {
            Ok(trace) => traces.push(trace),
            Err(error) => debug!(error, "cannot trace"),
        }
    }

    // The task owns the traces, so that their tables go even if no node asks for the result.
    tokio::spawn(async move {
        let reply = timeout(TRACE_TIMEOUT, finished).await;
        let results = results(traces).await;
        if let Ok(Ok(reply)) = reply {
            let _ = reply.send(results);
        }
    });
    Ok(())
}

/// Returns the namespaces of this host that the probes of a request can pass.
fn sites(daemon: &Daemon, member: &Member, request: &TraceRequest) -> Vec<TraceSite> {
    let port = member.replica().cluster.as_ref().map_or(daemon.config.vxlan_port, |cluster| cluster.vxlan_port);
    let mut sites = vec![TraceSite { endpoint: HOST, site: Site::Host(port) }];
    if request.tunnel.is_empty() {
        sites.push(TraceSite { endpoint: OVERLAY, site: Site::Overlay });
    }

    for &endpoint in request.endpoints.iter().take(MAX_PAIRS + 1) {
        if let Some(container) = running(member, EndpointId(endpoint)) {
            sites.push(TraceSite { endpoint, site: Site::Container(container.sandbox) });
        }
    }
    sites
}

/// Ends the traces, and returns a result for the host and for each container.
async fn results(traces: Vec<RunningTrace>) -> Vec<NamespaceTrace> {
    let mut finishes = Vec::new();
    for RunningTrace { endpoint, trace } in traces {
        finishes.push(blocking(move || {
            let result = trace.finish().map_err(|error| error.to_string())?;
            Ok(NamespaceTrace { endpoint, ..result })
        }));
    }
    let mut results: Vec<_> = join_all(finishes).await.into_iter().flatten().collect();

    // Most frames skip the bridges, so only their drops tell anything.
    let bridge_drops: Vec<_> =
        results.extract_if(.., |trace| trace.endpoint == OVERLAY).flat_map(|trace| trace.drops).collect();
    if let Some(host) = results.iter_mut().find(|trace| trace.endpoint == HOST) {
        host.drops.extend(bridge_drops);
    }
    results
}

/// Ends a trace, and returns its result when its tables are gone.
pub(crate) async fn finish(member: &Member, tag: u32) -> Option<Vec<NamespaceTrace>> {
    let (reply, result) = oneshot::channel();
    member.feature::<Diagnosis>().traces.lock().remove(&tag)?.send(reply).ok()?;
    let mut traces = result.await.ok()?;

    if let Some(host) = traces.iter_mut().find(|trace| trace.endpoint == HOST) {
        host.docker_gateway = docker_gateway(&member.view(), member.node());
    }
    Some(traces)
}

/// Deletes the tables that a killed daemon has left.
pub(crate) async fn sweep(member: Arc<Member>, names: KernelNames) {
    let mut passes = member.reconciler.status();
    member.unless_stopped(async { passes.wait_for(|status| status.first_pass_done).await.is_ok() }).await;

    // A sweep does not use the port of VXLAN.
    let mut sites = vec![Site::Host(0), Site::Overlay];
    for endpoint in member.view().containers_of_node(member.node()) {
        sites.extend(endpoint.sandbox().cloned().map(Site::Container));
    }

    let sweep = move || {
        // A trace that has just begun needs its tables. A namespace that is gone has none.
        for site in sites.iter().filter(|_| member.feature::<Diagnosis>().traces.lock().is_empty()) {
            let _ = site.sweep(&names);
        }
    };
    let _ = spawn_blocking(sweep).await;
}

/// Sends probes from this host, or from one of its containers.
pub(crate) async fn send(daemon: &Daemon, member: &Member, question: ProbeQuestion) -> Result<ProbeResult, String> {
    let names = daemon.config.names();
    if question.tunnel_to > 0 {
        if question.encrypted {
            tunnels::test(member, &names).await.map_err(|error| error.to_string())?;
        } else {
            let nodes = [NodeId(question.tunnel_to)].into();
            probe::times(member, &names, &nodes).await.map_err(|error| DaemonError::from(error).to_string())?;
        }
        return Ok(ProbeResult::default());
    }

    let (sandbox, user) = match question.endpoint {
        HOST => (Sandbox::host(), User::default()),
        id => {
            let container = running(member, EndpointId(id)).ok_or("the container does not run")?;
            let user = user_of(process(daemon, &container.endpoint).await.as_ref(), &container.sandbox);
            (container.sandbox, user)
        }
    };

    let send = move || {
        kernel::in_sandbox(&sandbox, || probe_from(&sandbox, &question, user)).map_err(|error| error.to_string())
    };
    blocking(send).await
}

/// Sends packets of a transfer's size from this host, or from one of its containers.
pub(crate) async fn test_transfer(
    daemon: &Daemon,
    member: &Member,
    request: TestTransferRequest,
) -> Result<TestTransferResponse, String> {
    let (sandbox, process) = match request.endpoint {
        HOST => (Sandbox::host(), None),
        id => {
            let container = running(member, EndpointId(id)).ok_or("the container does not run")?;
            (container.sandbox, process(daemon, &container.endpoint).await)
        }
    };
    let user = user_of(process.as_ref(), &sandbox);

    let test = move || {
        let send = || {
            user.own_new_sockets();
            kernel::transfer::test(&request)
        };
        let sizes = kernel::in_sandbox(&sandbox, send).map_err(|error| error.to_string())?;

        let variables = process.iter().flat_map(|process| kernel::processes::proxy_variables(process.pid, &sandbox));
        Ok(TestTransferResponse { proxy_variables: variables.collect(), ..sizes })
    };
    blocking(test).await
}

/// Sends probes. Must run in the namespace of the sandbox.
pub(crate) fn probe_from(sandbox: &Sandbox, question: &ProbeQuestion, user: User) -> io::Result<ProbeResult> {
    let mut result = connection::probe(question, user)?;

    if let Some(way) = result.way.as_mut().filter(|_| !sandbox.is_host()) {
        way.netns.clone_from(&sandbox.netns);
    }
    Ok(result)
}

/// Keeps the next probes of a client out of the records of an audit.
pub(crate) async fn excuse(daemon: &Daemon, member: &Member, client: EndpointId) -> Result<(), String> {
    // The audit may have begun a moment ago.
    let _ = timeout(REFRESH_TIMEOUT, member.refresh()).await;
    member.reconciler.pass_for([client]).await.map_err(|error| error.to_string())?;

    let mac = member.view().endpoints.get(&client).ok_or("the client is unknown")?.mac;
    let names = daemon.config.names();
    blocking(move || {
        GuardReader::open(&names).and_then(|mut guard| guard.excuse(mac)).map_err(|error| error.to_string())
    })
    .await
}
