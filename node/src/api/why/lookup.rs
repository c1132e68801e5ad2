//! Repeats a lookup in a container on this host.

use std::net::IpAddr;

use pontoon_proto::v1;
use pontoon_rules::diagnosis::why::first_upstream;
use pontoon_store::model::id::EndpointId;

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::features::diagnosis::{Running, blocking, process, running, user_of};
use crate::features::dns::{repeated, servers};
use crate::kernel;
use crate::kernel::container_files::ContainerRoot;
use crate::member::Member;

/// Sends one query as the container's user, and finds the server behind Docker's resolver.
pub(in crate::api) async fn repeat(
    daemon: &Daemon,
    member: &Member,
    request: v1::RepeatLookupRequest,
) -> Result<v1::RepeatLookupResponse, DaemonError> {
    let failure = |reason: String| DaemonError::new(ErrorKind::Kernel, reason, "ask again");
    let Some(Running { endpoint, sandbox }) = running(member, EndpointId(request.endpoint)) else {
        return Err(failure("the container does not run".to_owned()));
    };
    let process = process(daemon, &endpoint).await;
    let user = user_of(process.as_ref(), &sandbox);

    let look_up = move || {
        let root = process.and_then(|process| ContainerRoot::open(process.pid, &sandbox).ok());
        let file = root.and_then(|root| root.read("/etc/resolv.conf").ok()).unwrap_or_default();

        let ask = || {
            user.own_new_sockets();
            Ok(repeated::ask(&request))
        };
        let answer = kernel::in_sandbox(&sandbox, ask).map_err(|error| error.to_string())?;
        Ok(v1::RepeatLookupResponse {
            has_failed: answer.is_err(),
            addresses: answer.unwrap_or_default().iter().map(IpAddr::to_string).collect(),
            upstream: first_upstream(&String::from_utf8_lossy(&file), &servers::in_host_files()),
        })
    };
    blocking(look_up).await.map_err(failure)
}
