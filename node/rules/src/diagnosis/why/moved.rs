//! The steps for a server whose address has changed.

use std::net::IpAddr;

use pontoon_model::object::{Endpoint, Family, Lease, LeaseState};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_proto::v1::StepKind;

use super::hosts::docker;
use super::{CalledService, End, WalkStep};
use crate::containers::compose::{lasting_name, without_number};
use crate::containers::former;

/// Returns the translation of a called address, if it is a former address of the server.
pub(super) fn translation(state: &State, server: &End, called: IpAddr) -> Option<CalledService> {
    former::successor(state, server.endpoint.network, called)?;

    let evidence = format!("{called} is a former address of {server}, and leads to {}", server.address);
    Some(CalledService { address: called, step: WalkStep::ok(StepKind::Service, evidence) })
}

/// Returns a warning if the server's name has had an address during the client's run that leads there no more.
pub(super) fn lost_address(state: &State, client: &End, server: &End) -> Option<WalkStep> {
    let network = server.endpoint.network;
    let start = |end: &End| Some(state.leases.get(&(network, end.address))?.since);
    let client_start = start(client)?;
    if start(server)? <= client_start {
        return None;
    }

    // This node's own names can be older than the former addresses.
    let current = state.endpoints.get(&server.endpoint.id)?;
    let is_lost = |lease: &&Lease| {
        Family::of(lease.address) == Family::of(server.address)
            && left_at(lease, current).is_some_and(|end| end > client_start)
            && former::leading_to(state, current).all(|former| former != lease.address)
    };
    let lost = state.leases_of_network(network).find(is_lost)?.address;

    let evidence = format!(
        "{} has changed its address from {lost} to {} since the start of {client}",
        server.endpoint.name, server.address
    );
    let cure = "restart a client that resolves the name only once, such as nginx; or give the server a service, whose \
                address stays";
    let step = WalkStep::failure(StepKind::Name, evidence, cure);
    Some(docker(step, "restart", &client.endpoint, &client.node).tolerated(true))
}

/// Returns the time at which a container with the server's name has left an address; `None` if one still runs there.
/// The number in a name of Compose does not count: each rolling update raises it, and `down` resets it.
fn left_at(lease: &Lease, server: &Endpoint) -> Option<Timestamp> {
    let is_namesake = |name: &str| without_number(lasting_name(name)) == without_number(lasting_name(&server.name));

    if lease.endpoint.is_some() && is_namesake(&lease.name) {
        return (lease.state == LeaseState::Kept).then_some(lease.since);
    }
    lease.previous.iter().find(|holder| is_namesake(&holder.name)).map(|holder| holder.to)
}
