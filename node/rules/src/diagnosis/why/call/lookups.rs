//! The second lookup of an outside name. The first lookup opens no address, and does not tell a failed server from an
//! unknown name.

use std::net::IpAddr;

use pontoon_model::policy::PolicyMode;
use pontoon_proto::v1::{
    JudgeEgressResponse, Level, RepeatLookupRequest, RepeatLookupResponse, Resolution, StepKind, Upstream,
};

use crate::diagnosis::trace::Stage;
use crate::diagnosis::why::hosts::docker;
use crate::diagnosis::why::names::{DNS_PORT, HOST_NAMES, RESOLVER, RESOLVER_CURE, foreign_server};
use crate::diagnosis::why::probes::{self, Probing};
use crate::diagnosis::why::{ClusterFacts, End, Question, WalkStep};

/// Returns the first server behind Docker's resolver. Docker 26 and later list them in a comment of `/etc/resolv.conf`.
/// `of_host`: the servers that the host has now.
#[doc(hidden)]
pub fn first_upstream(resolv_conf: &str, of_host: &[IpAddr]) -> Option<Upstream> {
    let listed = resolv_conf.lines().find_map(|line| line.strip_prefix("# ExtServers: ["))?;
    let first = listed.split([' ', ']']).next()?;
    let by_host = first.strip_prefix("host(").and_then(|rest| rest.strip_suffix(')'));
    let address: IpAddr = by_host.unwrap_or(first).parse().ok()?;

    // Docker copies the host's servers only at a container's start, unless `--dns` overrides them.
    let overrides = resolv_conf.lines().find_map(|line| line.strip_prefix("# Overrides: "));
    let is_outdated = overrides.is_some_and(|list| !list.contains("nameservers")) && !of_host.contains(&address);
    let replacements = of_host.iter().filter(|_| is_outdated).map(IpAddr::to_string).collect();

    Some(Upstream { address: address.to_string(), is_asked_by_host: by_host.is_some(), replacements })
}

impl End {
    /// Returns the lookup that must open an address, if a rule allows the call, and the filter is still closed.
    #[doc(hidden)]
    pub fn opening_lookup(&self, found: &Resolution, judged: &JudgeEgressResponse) -> Option<RepeatLookupRequest> {
        let is_allowed = judged.step.as_ref()?.level() == Level::Ok;

        (is_allowed && !judged.unprobed.is_empty()).then(|| RepeatLookupRequest {
            endpoint: self.endpoint.id.0,
            name: found.answered.clone(),
            server: found.server.clone(),
            ipv6: judged.address.contains(':'),
        })
    }
}

impl ClusterFacts<'_> {
    /// Replaces the step of a rule whose address a real lookup has not opened.
    #[doc(hidden)]
    pub fn blame_lookup(&self, client: &End, found: &Resolution, judged: &mut JudgeEgressResponse) {
        let Resolution { answered: name, server, .. } = found;
        let address = &judged.address;

        let step = if foreign_server(client, found).is_some() {
            let evidence = format!(
                "/etc/resolv.conf of {client} has the name server {server}, whose answers open no address: the rule for \
                 {name} does not open {address}"
            );
            WalkStep::failure(StepKind::Egress, evidence, RESOLVER_CURE)
        } else {
            let evidence =
                format!("a rule allows {name}, but the answer of {server} to {client} has not opened {address}");
            let cure = "see pontoon status on that host, or add a rule for the address";
            WalkStep::failure(StepKind::Egress, evidence, cure)
        };
        judged.step = Some(step.tolerated(self.egress_mode(client) == PolicyMode::Audit).message);
    }

    /// Returns the lookup that tests the servers behind Docker's resolver, for an outside name without an address.
    #[doc(hidden)]
    pub fn upstream_lookup(
        &self,
        question: &Question,
        client: &End,
        found: &Resolution,
    ) -> Option<RepeatLookupRequest> {
        let name = question.called_name().filter(|name| !self.is_cluster_name(name) && !HOST_NAMES.contains(name))?;
        let server = RESOLVER.to_string();
        let has_asked_docker = found.server == server || found.silent.contains(&server);

        (has_asked_docker && !found.refused.contains(&server) && client.endpoint.is_of_docker())
            .then(|| RepeatLookupRequest { endpoint: client.endpoint.id.0, name: name.to_owned(), server, ipv6: false })
    }

    /// Returns the step for a name server that fails, with a trace of the way there. `None`: the server has answered.
    #[doc(hidden)]
    pub fn failed_upstream(&self, client: &End, name: &str, repeated: &RepeatLookupResponse) -> Option<WalkStep> {
        if !repeated.has_failed {
            return None;
        }
        if self.is_internal(client) {
            return Some(Self::confined(StepKind::Name, &format!("{client} gets no address for {name}")));
        }

        let upstream = repeated.upstream.as_ref()?;
        let server: IpAddr = upstream.address.parse().ok()?;
        let evidence = format!("the resolver of {client} passes {name} to the name server {server}, which fails");
        if !upstream.replacements.is_empty() {
            let evidence = format!(
                "{evidence}; the container has that server since its start, and its host now has {}",
                upstream.replacements.join(", ")
            );
            let step = WalkStep::failure(
                StepKind::Name,
                evidence,
                "restart the container, which then gets the host's servers",
            );
            return Some(docker(step, "restart", &client.endpoint, &client.node));
        }

        let own_subnet = self.interfaces(&client.endpoint).into_iter().find_map(|own| self.subnet_with(own, server));
        if let Some((network, subnet)) = own_subnet.filter(|_| !upstream.is_asked_by_host) {
            let evidence = format!("{evidence}; that address is in the subnet {subnet} of network {network}");
            let cure = format!(
                "if the name server is outside {network}, the network hides it: create the network with another subnet; \
                 otherwise repair the server's container"
            );
            return Some(WalkStep::failure(StepKind::Name, evidence, cure));
        }

        let cure = "repair that name server, or give the container another one with dns:";
        let step = WalkStep::failure(StepKind::Name, evidence, cure);
        if server.is_loopback() {
            return Some(step);
        }

        // Under egress rules, pontoond asks from the host.
        let container = client.waypoint();
        let (client, stages) = if upstream.is_asked_by_host || self.egress_mode(client) != PolicyMode::Off {
            (container.its_host(), Vec::new())
        } else {
            let host = Stage::plain([container.its_host()]);
            (container, vec![host])
        };
        let probe = probes::to(server, Some(DNS_PORT), false);
        let probing = Probing { client, probe, stages, server: server.to_string() };

        // A server on a network of the cluster is not behind the host.
        let mut subnets = self.state.networks.values().flat_map(|network| &network.subnets);
        let is_outside = !subnets.any(|subnet| subnet.cidr.contains(&server));
        Some(step.followed_by(is_outside.then(|| probing.trace_with_answers())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_comment_of_docker_tells_the_first_server_and_its_sender() {
        for (file, expected) in [
            ("nameserver 127.0.0.11\n# ExtServers: [host(127.0.0.53)]", Some(("127.0.0.53", true))),
            ("# ExtServers: [192.0.2.1 host(192.0.2.2)]", Some(("192.0.2.1", false))),
            ("# ExtServers: []", None),
            ("nameserver 192.0.2.1", None),
        ] {
            let found = first_upstream(file, &[]);
            assert_eq!(found.as_ref().map(|found| (&*found.address, found.is_asked_by_host)), expected);
        }
    }

    #[test]
    fn only_a_server_from_the_host_can_be_outdated() {
        for (server, overrides, is_outdated) in
            [("192.0.2.1", "", true), ("192.0.2.2", "", false), ("192.0.2.1", "nameservers", false)]
        {
            let file = format!("# ExtServers: [host({server})]\n# Overrides: [{overrides}]");
            let found = first_upstream(&file, &[[192, 0, 2, 2].into()]).unwrap();
            assert_eq!(found.replacements == ["192.0.2.2"], is_outdated, "{file}");
        }
    }
}
