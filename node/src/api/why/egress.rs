//! Compares a call with the egress rules of a container on this host.

use std::net::IpAddr;

use pontoon_proto::v1;
use pontoon_rules::diagnosis::why::{CalledAddress, RestrictedClient};
use pontoon_store::model::id::EndpointId;

use crate::error::{DaemonError, ErrorKind};
use crate::features::diagnosis::{Running, blocking, running};
use crate::features::egress::Egress;
use crate::features::one_interface::OneInterface;
use crate::kernel::{self, connection};
use crate::member::Member;

/// Brings the filter up to date, and returns the step of the rules. Sends no packet.
pub(in crate::api) async fn judge(
    member: &Member,
    request: v1::JudgeEgressRequest,
) -> Result<v1::JudgeEgressResponse, DaemonError> {
    let id = EndpointId(request.endpoint);
    // A failure is among the problems of the filter.
    let filter = member.feature::<Egress>();
    let _ = filter.settle().await;
    let Some(Running { endpoint, sandbox }) = running(member, id) else {
        return Ok(v1::JudgeEgressResponse::default());
    };

    let surroundings = filter.surroundings();
    let mut addresses = Vec::new();
    for address in request.addresses.iter().filter_map(|text| Some(text.parse::<IpAddr>().ok()?.to_canonical())) {
        let names = filter.names_of(id, address);
        addresses.push(CalledAddress { address, zone: surroundings.zone(address), names, source: None });
    }

    let routed = |to: CalledAddress| CalledAddress { source: connection::source(to.address).ok(), ..to };
    let find_routes = move || Ok(Vec::from_iter(addresses.into_iter().map(routed)));
    let addresses =
        blocking(move || kernel::in_sandbox(&sandbox, find_routes).map_err(|error| error.to_string())).await;
    let addresses = addresses.map_err(|reason| DaemonError::new(ErrorKind::Kernel, reason, "ask again"))?;

    let mut sources = filter.sources(id);
    sources.extend(member.feature::<OneInterface>().own_addresses(&sources));

    let mut problems = filter.problems();
    problems.retain(|problem| problem.endpoints.is_empty() || problem.endpoints.contains(&id));
    let problems = Vec::from_iter(problems.into_iter().map(|problem| problem.warning));

    let view = member.view();
    let client = RestrictedClient::on(&view, &endpoint, &sources, &problems);
    Ok(client.map(|client| client.judge(&request, &addresses)).unwrap_or_default())
}
