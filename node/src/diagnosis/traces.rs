//! This host's part in a trace: it marks probes, sends probes, and reports what its namespaces have seen.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1::{NamespaceTrace, ProbeQuestion, ProbeResult, TraceRequest};
use pontoon_rules::desired::KernelNames;
use pontoon_rules::why::MAX_WAYS;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::object::Sandbox;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;

use super::{blocking, running};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::kernel::trace::{Site, Trace};
use crate::kernel::{self, GuardReader, connection};
use crate::member::Member;
use crate::member::monitors::{probe, tunnels};

/// Time after which a trace ends, although nobody has asked for its result.
const LIFE: Duration = Duration::from_secs(12);
/// Maximum number of traces at a time.
const MAX_TRACES: usize = 16;

/// Begins a trace. The result leaves out a namespace in which the trace cannot begin.
pub(crate) async fn start(daemon: &Daemon, member: &Member, request: TraceRequest) -> Result<(), DaemonError> {
    let (finish, finished) = oneshot::channel();
    {
        let mut traces = member.monitors.traces.lock();
        traces.retain(|_, trace| !trace.is_closed());
        if traces.len() >= MAX_TRACES || traces.contains_key(&request.tag) {
            return Err(DaemonError::new(ErrorKind::Kernel, "other traces are running", "ask again"));
        }
        traces.insert(request.tag, finish);
    }

    let begin = |(endpoint, site): (u64, Site)| {
        let names = daemon.config.names();
        let request = request.clone();
        blocking(move || Ok((endpoint, Trace::start(site, &names, &request).map_err(|error| error.to_string())?)))
    };
    let begun = join_all(Vec::from_iter(sites(daemon, member, &request).into_iter().map(begin))).await;
    let traces: Vec<_> =
        begun.into_iter().flat_map(|of| of.inspect_err(|error| debug!(error, "cannot trace"))).collect();

    tokio::spawn(async move {
        let asker = timeout(LIFE, finished).await;
        let results = results(traces).await;
        if let Ok(Ok(asker)) = asker {
            let _ = asker.send(results);
        }
    });
    Ok(())
}

/// Stands for the daemon's own namespace, in place of an endpoint.
const OVERLAY: u64 = u64::MAX;

fn sites(daemon: &Daemon, member: &Member, request: &TraceRequest) -> Vec<(u64, Site)> {
    let port = member.store().state().cluster.as_ref().map_or(daemon.config.vxlan_port, |cluster| cluster.vxlan_port);
    let mut sites = vec![(0, Site::Host(port))];
    sites.extend(request.tunnel.is_empty().then_some((OVERLAY, Site::Overlay)));

    for id in request.endpoints.iter().take(MAX_WAYS + 1) {
        sites.extend(running(daemon, member, EndpointId(*id)).map(|found| (*id, Site::Container(found.sandbox))));
    }
    sites
}

async fn results(traces: Vec<(u64, Trace)>) -> Vec<NamespaceTrace> {
    let finish = |(endpoint, trace): (u64, Trace)| {
        blocking(move || Ok(NamespaceTrace { endpoint, ..trace.finish().map_err(|error| error.to_string())? }))
    };
    let mut results: Vec<_> =
        join_all(Vec::from_iter(traces.into_iter().map(finish))).await.into_iter().flatten().collect();

    // Most frames skip the bridges, so only their drops tell anything.
    let of_bridges: Vec<_> =
        results.extract_if(.., |trace| trace.endpoint == OVERLAY).flat_map(|of| of.drops).collect();
    if let Some(host) = results.iter_mut().find(|trace| trace.endpoint == 0) {
        host.drops.extend(of_bridges);
    }
    results
}

/// Ends a trace, and returns its result when its tables are gone.
pub(crate) async fn finish(member: &Member, tag: u32) -> Option<Vec<NamespaceTrace>> {
    let (asker, result) = oneshot::channel();
    member.monitors.traces.lock().remove(&tag)?.send(asker).ok()?;
    result.await.ok()
}

/// Deletes the tables that a killed daemon has left.
pub(crate) async fn sweep(member: Arc<Member>, names: KernelNames) {
    let mut passes = member.reconciler.status();
    member.unless_stopped(async { passes.wait_for(|status| status.first_pass_done).await.is_ok() }).await;

    let mut sites = vec![Site::Host(0), Site::Overlay];
    sites.extend(
        member.view().containers_of_node(member.node()).filter_map(|own| own.sandbox().cloned()).map(Site::Container),
    );

    let sweep = move || {
        // A trace that has just begun needs its tables. A namespace that is gone has none.
        for site in sites.iter().filter(|_| member.monitors.traces.lock().is_empty()) {
            let _ = site.sweep(&names);
        }
    };
    let _ = spawn_blocking(sweep).await;
}

/// Sends probes from this host, or from one of its containers.
pub(crate) async fn send(daemon: &Daemon, member: &Member, question: ProbeQuestion) -> Result<ProbeResult, String> {
    let names = daemon.config.names();
    if question.tunnel_to > 0 {
        let sent = match question.encrypted {
            true => tunnels::test(member, &names).await.map(drop),
            false => probe::times(member, &names, &[NodeId(question.tunnel_to)].into())
                .await
                .map(drop)
                .map_err(DaemonError::from),
        };
        return sent.map(|()| ProbeResult::default()).map_err(|error| error.to_string());
    }

    let sandbox = match question.endpoint {
        0 => Sandbox::host(),
        id => running(daemon, member, EndpointId(id)).ok_or("the container does not run")?.sandbox,
    };
    blocking(move || kernel::in_sandbox(&sandbox, || connection::probe(&question)).map_err(|error| error.to_string()))
        .await
}

/// Keeps the next probes of a client out of the records of an audit.
pub(crate) async fn excuse(daemon: &Daemon, member: &Member, client: EndpointId) -> Result<(), String> {
    // The audit may have begun a moment ago.
    let _ = timeout(Duration::from_millis(300), member.refresh()).await;
    member.reconciler.pass_for([client]).await.map_err(|error| error.to_string())?;

    let mac = member.view().endpoints.get(&client).ok_or("the client is unknown")?.mac;
    let names = daemon.config.names();
    blocking(move || {
        GuardReader::open(&names).and_then(|mut guard| guard.excuse(mac)).map_err(|error| error.to_string())
    })
    .await
}
