//! Reads how a container uses the address on its default route. `pontoon_rules::diagnosis::advertised` interprets the
//! samples.

use std::net::IpAddr;

use pontoon_proto::v1::DefaultRouteUse;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::diagnosis::advertised::{self, RouteFacts};
use pontoon_rules::diagnosis::connections::OwnSocket;
use pontoon_store::model::object::{Endpoint, Sandbox};

use crate::kernel::ways::FAR_AWAY;
use crate::kernel::{self, connection};
use crate::member::Member;

/// A running container of this host.
pub(crate) struct SampledContainer<'a> {
    pub(crate) sandbox: &'a Sandbox,
    pub(crate) endpoints: &'a [Endpoint],
    pub(crate) sockets: &'a [OwnSocket],
}

impl SampledContainer<'_> {
    /// Returns the container's sample. `None`: the container has ended. Blocks.
    pub(crate) fn sample(&self, member: &Member, host: &HostFacts) -> Option<DefaultRouteUse> {
        let read = || {
            let sources: Vec<IpAddr> = FAR_AWAY.into_iter().flat_map(connection::source).collect();

            // A program that binds its own name calls from its address on the network.
            let own = self.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
            let callers: Vec<IpAddr> = own.chain(&sources).copied().collect();
            // A kernel without connection tracking still has the addresses.
            Ok((sources, kernel::unanswered_flows(&callers).unwrap_or_default()))
        };
        let (sources, unanswered) = kernel::in_sandbox(self.sandbox, read).ok()?;

        let facts = RouteFacts { sources: &sources, sockets: self.sockets, unanswered: &unanswered };
        Some(advertised::sample(&member.replica(), host, self.endpoints, facts))
    }
}
