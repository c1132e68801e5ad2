//! The step of the client's resolver.

use std::net::{IpAddr, Ipv4Addr};

use pontoon_model::port::{Port, Protocol};
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{ProbeResult, Resolution, StepKind, WhyStep};

use super::probes::{self, Probing};
use super::{ContainerPair, End, PairFacts, Question, SharedName, WalkStep};
use crate::features::movable::RIVALS_CURE;

/// Address of the resolver in Docker's containers.
pub const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// Port of a name server.
pub(super) const DNS_PORT: Port = Port { number: 53, protocol: Protocol::Udp };

/// Cure for a container whose `/etc/resolv.conf` has a foreign name server.
pub(super) const RESOLVER_CURE: &str = "leave /etc/resolv.conf to Docker: remove its volume, or the program that writes it, and \
                             create the container again; dns: in the compose file sets your own servers";

/// Names that Docker Desktop and podman give to the container's host.
pub(super) const HOST_NAMES: [&str; 3] =
    ["host.docker.internal", "gateway.docker.internal", "host.containers.internal"];

/// Cure for a silent name server in a container of podman or CNI.
const SILENT_CURE: &str = "repair that name server, or create the container again with another one";

impl SharedName {
    /// Adds the name to the failure of one of its containers.
    pub(super) fn explain(&self, failure: &mut WhyStep) {
        failure.evidence += &format!("; {self}");
        failure.cure =
            format!("if that container is not meant, take the alias {} from it; otherwise {}", self.name, failure.cure);
        // Another question would hide the container, which the real client still gets.
        failure.commands.retain(|command| !command.line.starts_with("pontoon why "));
    }
}

impl std::fmt::Display for SharedName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "several containers share the name {}, and a client gets any of them: {}",
            self.name,
            self.containers.join(", ")
        )
    }
}

/// Compares the answer of the client's resolver with the state. A later step explains a name that is missing for a
/// reason.
pub(super) fn of_server(question: &Question, pair: &ContainerPair, facts: PairFacts<'_>) -> WalkStep {
    let [client, server] = &pair.ends;
    let name = &question.to.name;
    if !pair.rivals.is_empty() {
        let evidence = format!("several containers hold the movable address {name}: {}", pair.rivals.join(", "));
        return failure(evidence, RIVALS_CURE).tolerated(true);
    }

    let server_runs = facts.server.is_none_or(|server| server.runs);
    let comparable = facts.client.filter(|client| client.knows_peer && server_runs);
    let Some(found) = comparable.and_then(|client| client.resolution.as_ref()) else {
        return WalkStep::ok(StepKind::Name, format!("{client} calls {server}"));
    };

    let is_right = |address: &&String| address.parse().is_ok_and(|address| pair.expected.contains(&address));
    let right = found.addresses.iter().find(is_right);
    let wrong = found.addresses.iter().find(|address| !is_right(address));

    match (right, wrong) {
        (_, Some(wrong)) if found.from_hosts => {
            let evidence =
                format!("/etc/hosts of {client} leads {name} to {wrong}, but {server} has {}", server.address);
            let cure =
                "remove the name from the client's extra_hosts, --add-host or hostname, and create the container again";
            failure(evidence, cure).tolerated(right.is_some())
        }
        (Some(right), _) => resolved(client, name, &leading_to(pair, found, right), found),
        (None, _) if let Some(foreign) = foreign_server(client, found) => {
            let evidence =
                format!("/etc/resolv.conf of {client} has the name server {foreign}, which does not know {server}");
            failure(evidence, RESOLVER_CURE)
        }
        (None, Some(wrong)) => hidden(question, pair, found, wrong),
        (None, None) if !found.unread.is_empty() && found.server.is_empty() && found.silent.is_empty() => {
            WalkStep::untested(StepKind::Name, format!("could not look {name} up in {client}: {}", found.unread))
        }
        (None, None) => unresolved(client, name, found),
    }
}

/// Returns the step for a name that leads to another machine than the server.
fn hidden(question: &Question, pair: &ContainerPair, found: &Resolution, wrong: &str) -> WalkStep {
    let [client, server] = &pair.ends;
    let name = &question.to.name;
    let evidence = format!("{client} resolves {name} to {wrong}, and not to {server}");

    if let Some(domain) = found.answered.strip_prefix(&format!("{name}.")) {
        let evidence = format!("{evidence}: its search domain {domain} has the name too");
        let cure =
            format!("call the name with a final dot, as {name}., or start the client without that search domain");
        return failure(evidence, &cure);
    }

    let to = question.to.renamed(&format!("{name}.{}", pair.network.name));
    let cure = format!("another network of the client has the name too: call {}", to.name);
    failure(evidence, &cure).run("", Question { to, ..question.clone() }.command())
}

/// Describes the address in an answer that leads to the tested server. `first`: the first right address.
fn leading_to(pair: &ContainerPair, found: &Resolution, first: &str) -> String {
    let server = pair.server();
    let service = pair.service.iter().map(|service| &service.address);
    let mut own = server.endpoint.addresses.iter().chain(service).map(IpAddr::to_string);

    match own.find(|address| found.addresses.contains(address)) {
        Some(address) => format!("{address}, for {server}"),
        None => first.to_owned(),
    }
}

fn failure(evidence: String, cure: &str) -> WalkStep {
    WalkStep::failure(StepKind::Name, evidence, cure)
}

/// Returns the name server that has answered in place of Docker's resolver, or that is the only one.
pub(super) fn foreign_server<'a>(client: &End, found: &'a Resolution) -> Option<&'a String> {
    let mut asked = [&found.server].into_iter().chain(&found.silent).filter(|server| !server.is_empty());
    let has_docker = asked.clone().any(|server| server.parse() == Ok(RESOLVER));

    if has_docker || client.has_names_at_any_server() { None } else { asked.next() }
}

/// Returns the step for a name with a right address.
pub(super) fn resolved(client: &End, name: &str, address: &str, found: &Resolution) -> WalkStep {
    let source = if found.from_hosts { ", by its /etc/hosts" } else { "" };
    let evidence = format!("{client} resolves {name} to {address}{source}");

    match found.silent.first() {
        Some(silent) => {
            let evidence = format!("each lookup of {client} first waits for the silent name server {silent}");
            let cure = if client.has_names_at_any_server() { SILENT_CURE } else { RESOLVER_CURE };
            failure(evidence, cure).tolerated(true)
        }
        None if found.unread.is_empty() => WalkStep::ok(StepKind::Name, evidence),
        None => WalkStep::untested(StepKind::Name, format!("{evidence}, unless its files differ: {}", found.unread)),
    }
}

/// Returns the step for a name without an address.
pub(super) fn unresolved(client: &End, name: &str, found: &Resolution) -> WalkStep {
    let cure =
        format!("a guess: check the name and the host's name servers, and run pontoon doctor on {}", client.node);
    let Some(silent) = found.silent.iter().find_map(|server| server.parse::<IpAddr>().ok()) else {
        return failure(format!("the resolver of {client} has no address for {name}"), &cure);
    };

    let probe = probes::to(silent, Some(DNS_PORT), false);
    let probing = Probing { client: client.waypoint(), probe, stages: Vec::new(), server: silent.to_string() };
    let is_docker = silent == RESOLVER && !client.has_names_at_any_server();
    let step = if is_docker && found.refused.contains(&silent.to_string()) {
        without_resolver(client)
    } else if is_docker && !found.unanswered.is_empty() && !found.unanswered.eq_ignore_ascii_case(name) {
        return silent_search(client, name, found);
    } else if foreign_server(client, found).is_some() {
        let evidence = format!("/etc/resolv.conf of {client} has the name server {silent}, which does not answer");
        // Such a file is a fault on each network, so the cure of a trace would mend only a part.
        return failure(evidence, RESOLVER_CURE);
    } else {
        failure(format!("the name server {silent} of {client} does not answer for {name}"), &cure)
    };
    step.followed_by(probing.trace(&ProbeResult::default()))
}

/// Returns the step for an outside name without an address.
pub(super) fn unresolved_outside(client: &End, name: &str, found: &Resolution) -> WalkStep {
    let evidence = format!("the resolver of {client} has no address for {name}");

    if HOST_NAMES.contains(&name) {
        let cure = format!(
            "create the container again with --add-host {name}:host-gateway, or with extra_hosts: \
             [\"{name}:host-gateway\"] in its compose file; the host's server must listen on more than 127.0.0.1"
        );
        return failure(format!("{evidence}: Docker on Linux defines that name only on request"), &cure);
    }
    if !found.silent.is_empty() || found.server.is_empty() {
        return unresolved(client, name, found);
    }

    let unseen = if name.rsplit('.').next() == Some("local") { "mDNS" } else { "the host's /etc/hosts" };
    let cure = format!(
        "check the spelling; for a private name, give the container a name server that knows it with dns:, or the \
         address with extra_hosts, because a container does not see the names of {unseen}"
    );
    failure(format!("{evidence}: {} gives none", answering_server(found)), &cure)
}

/// Describes the name server that has given an answer.
fn answering_server(found: &Resolution) -> String {
    match found.upstream.as_str() {
        _ if found.server.parse() != Ok(RESOLVER) => format!("the name server {}", found.server),
        "" => "the name server behind Docker's resolver".to_owned(),
        upstream => format!("the name server {}", upstream.replace(", ", " or ")),
    }
}

/// Returns the step for an outside name whose address leads to no other machine.
pub(super) fn blocked(client: &End, name: &str, address: IpAddr, found: &Resolution) -> Option<WalkStep> {
    let is_own_name = !name.contains('.') || name.split('.').any(|label| label == "localhost");
    if !address.is_unspecified() && (is_own_name || !address.is_loopback()) {
        return None;
    }

    let effect = "which never leaves the container";
    Some(if found.from_hosts {
        let cure = "remove the name from the client's extra_hosts or --add-host, and create the container again; for \
                    a server on the host, use the address host-gateway";
        failure(format!("/etc/hosts of {client} leads {name} to {address}, {effect}"), cure)
    } else {
        let evidence = format!("{} gives {client} the address {address} for {name}, {effect}", answering_server(found));
        let cure = "blocklists such as Pi-hole's answer so: allow the name in that name server, correct its record or \
                    its /etc/hosts, or give the container another server with dns:";
        failure(evidence, cure)
    })
}

/// Returns the step for a lookup that hangs at a search domain, before the resolver asks for the name itself.
fn silent_search(client: &End, name: &str, found: &Resolution) -> WalkStep {
    let upstream = if found.upstream.is_empty() { "the name servers of the host or of dns:" } else { &found.upstream };
    let evidence = format!(
        "{client} asks for {} before {name}; Docker passes that name to {upstream}, and gets no answer",
        found.unanswered
    );

    failure(evidence, "repair that name server, or remove dns_search or ndots, and create the container again")
}

/// Returns the step for a container in which nothing receives the queries for Docker's resolver. The resolver listens
/// on a random port, and Docker writes the NAT rules for port 53 only when the container starts.
fn without_resolver(client: &End) -> WalkStep {
    let evidence = format!("nothing in {client} receives the queries to Docker's resolver {RESOLVER}");
    let cure = "a guess, if Docker runs: a firewall in the container has flushed Docker's NAT rules; let the firewall keep \
                the chains DOCKER_OUTPUT and DOCKER_POSTROUTING, and restart the container";

    let restart = ShellCommand::new("docker restart").arg(&client.endpoint.name);
    failure(evidence, cure).run(&client.node, restart.to_string())
}
