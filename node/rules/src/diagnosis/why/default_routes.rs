//! The steps for a call to the address on a container's default route.

use std::net::IpAddr;

use pontoon_proto::v1::{DefaultRouteUse, Level, StepKind, UnansweredCall};

use super::{CallSource, ClusterFacts, ContainerPair, PairFacts, Question, WalkStep};
use crate::diagnosis::advertised::{cure, describe, evidence, is_meant, servers};

/// Returns a warning if the client also calls the server at such an address. The first connection of a client often
/// works, and only fetches the address for the further connections.
pub(super) fn of_pair(pair: &ContainerPair, facts: PairFacts<'_>) -> Option<WalkStep> {
    let [client, server] = &pair.ends;
    let calls = &facts.client?.default_route.as_ref()?.calls;
    let at_server = facts.server?.default_route.as_ref().filter(|_| client.endpoint.id != server.endpoint.id)?;

    let call = calls.iter().find(|call| is_meant(at_server, call))?;
    let evidence = evidence(&client.to_string(), call, &server.to_string());
    Some(WalkStep::failure(StepKind::Network, evidence, cure(Some(&pair.network), &server.endpoint)).tolerated(true))
}

impl ClusterFacts<'_> {
    /// Returns the steps of a call, with the container that has the called address on its default route. `samples`: the
    /// answers of all hosts.
    pub fn with_default_routes(
        &self,
        question: &Question,
        (caller, address): (&CallSource, IpAddr),
        samples: &[DefaultRouteUse],
        mut steps: Vec<WalkStep>,
    ) -> Vec<WalkStep> {
        let CallSource::Container(client) = caller else { return steps };
        let Some(own) = samples.iter().find(|own| own.endpoints.contains(&client.endpoint.id.0)) else { return steps };

        let port = question.port.map(|port| port.to_string()).unwrap_or_default();
        let call = UnansweredCall { address: address.to_string(), port };
        let servers = servers(self.state, samples, own, &call);

        // An answer comes from a real neighbour, unless the client itself has the same address on its own host.
        let works = steps.last().is_some_and(|last| last.message.level() == Level::Ok);
        if servers.is_empty() || (works && !own.addresses.contains(&call.address)) {
            return steps;
        }

        let names: Vec<String> = servers.iter().map(|server| describe(self.state, server)).collect();
        let cures: Vec<String> =
            servers.iter().map(|server| cure(self.state.networks.get(&server.network), server)).collect();
        let evidence = evidence(&client.to_string(), &call, &names.join(" or "));

        // The first step has the name or the address.
        steps.truncate(1);
        let cure = format!(
            "if the client's settings have that address, call the server's name; otherwise {}",
            cures.join("; ")
        );
        steps.push(WalkStep::failure(StepKind::Network, evidence, cure));
        steps
    }
}
