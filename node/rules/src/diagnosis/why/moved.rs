//! The steps for a server whose address has changed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Family, Lease, LeaseState};
use pontoon_proto::v1::StepKind;

use super::hosts::docker;
use super::{CalledService, ClusterFacts, End, WalkStep};
use crate::containers::compose::{lasting_name, without_number};
use crate::containers::former::{self, Successors};

impl<'a> ClusterFacts<'a> {
    /// Returns the containers behind the former addresses of a network.
    pub(super) fn successors(&self, network: NetworkId) -> Successors<'a> {
        Successors::of(self.state, network, &self.absent_hosts())
    }

    fn absent_hosts(&self) -> BTreeSet<NodeId> {
        &former::absent_hosts(self.services) | self.names.dead
    }

    /// Returns the translation of a called address, if it is a former address of the server.
    pub(super) fn translation(&self, server: &End, called: IpAddr) -> Option<CalledService> {
        self.successors(server.endpoint.network).get(called).filter(|successor| successor.id == server.endpoint.id)?;

        let evidence = format!("{called} is a former address of {server}, and leads to {}", server.address);
        Some(CalledService { address: called, step: WalkStep::ok(StepKind::Service, evidence) })
    }

    /// Returns a warning if the called name has had an address during the client's run that leads there no more.
    pub(super) fn lost_address(&self, client: &End, server: &End, name: &str) -> Option<WalkStep> {
        let network = server.endpoint.network;
        let client_lease = self.state.leases.get(&(network, client.address))?;
        let server_lease = self.state.leases.get(&(network, server.address))?;
        // The clock of the log stands still without a majority, but a start that the log lacks has the latest epoch.
        if server_lease.since <= client_lease.since && server_lease.epoch <= client_lease.epoch {
            return None;
        }

        let called = CalledName { name, server: &server.endpoint };
        let absent = self.absent_hosts();
        let was_left = |lease: &Lease| match lease.endpoint.and_then(|id| self.state.endpoints.get(&id)) {
            Some(holder) if called.is_of(holder) && holder.is_up() => !former::serves(self.state, holder, &absent),
            Some(holder) if called.is_of(holder) => lease.since > client_lease.since,
            _ if lease.endpoint.is_some() && called.was_of(&lease.name) => {
                lease.state == LeaseState::Kept && lease.since > client_lease.since
            }
            _ => lease.previous.iter().any(|holder| called.was_of(&holder.name) && holder.to > client_lease.since),
        };

        let successors = self.successors(network);
        let is_lost = |lease: &&Lease| {
            Family::of(lease.address) == Family::of(server.address)
                && lease.address != server.address
                && was_left(lease)
                && successors.get(lease.address).is_none_or(|successor| !called.is_of(successor))
        };
        let lost = self.state.leases_of_network(network).find(is_lost)?;

        let subject = if called.is_namesake(&lost.name) { &server.endpoint.name } else { name };
        let evidence = format!(
            "{subject} has changed its address from {} to {} since the start of {client}",
            lost.address, server.address
        );
        let cure = "restart a client that resolves the name only once, such as nginx; or give the server a service, \
                    whose address stays";
        let step = WalkStep::failure(StepKind::Name, evidence, cure);
        Some(docker(step, "restart", &client.endpoint, &client.node).tolerated(true))
    }
}

/// The name that a client calls, and one container that has the name now.
struct CalledName<'a> {
    name: &'a str,
    server: &'a Endpoint,
}

impl CalledName<'_> {
    fn is_of(&self, endpoint: &Endpoint) -> bool {
        self.is_namesake(&endpoint.name) || endpoint.called().any(|own| own == self.name)
    }

    /// Returns whether a removed container has had the name. A lease keeps no aliases, but a name of Compose has the
    /// service between the project and the number.
    fn was_of(&self, container: &str) -> bool {
        let container = lasting_name(container);
        let service = without_number(container);
        let has_service = service.strip_suffix(self.name).is_some_and(|project| project.ends_with(['-', '_']));

        self.is_namesake(container) || (service != container && has_service) || self.is_generation(container)
    }

    /// Returns whether a name is the called name with the mark of a deployment: `app-2`, `app_v2` or `app-blue`.
    fn is_generation(&self, container: &str) -> bool {
        let mark = container.strip_prefix(self.name).and_then(|rest| rest.strip_prefix(['-', '_']));

        mark.is_some_and(|mark| {
            ["blue", "green", "old", "new"].contains(&mark) || mark.trim_start_matches('v').parse::<u64>().is_ok()
        })
    }

    /// The number in a name of Compose does not count: each rolling update raises it, and `down` resets it.
    fn is_namesake(&self, container: &str) -> bool {
        without_number(lasting_name(container)) == without_number(lasting_name(&self.server.name))
    }
}
