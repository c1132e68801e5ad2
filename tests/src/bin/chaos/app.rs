//! The Compose application. Each container is a web server that answers with its own names. All containers are on an
//! open network, and some are also on the enforced network `vault`.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::Result;
use pontoon_tests::lab::{ComposeVersion, Docker, IMAGE, Project};

/// Name of the project on all hosts.
const PROJECT: &str = "shop";
/// Name of the open network.
pub(crate) const NETWORK: &str = "shop_default";
/// Name of the enforced network.
pub(crate) const VAULT: &str = "shop_vault";
/// First address of the enforced network's /24. No other subnet of the lab has the same first byte.
pub(crate) const VAULT_SUBNET: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);
/// Port of all rules, for TCP and UDP.
pub(crate) const VAULT_PORT: u16 = 7000;
/// Path of the answer in a container.
pub(crate) const PAGE: &str = "/tmp/index.html";
/// URL path of a script that answers with the page and the client's address.
pub(crate) const ECHO: &str = "/cgi-bin/echo";
/// Port of the servers.
pub(crate) const PORT: u16 = 80;

/// Services of each host. `web` has a replica on every host.
pub(crate) const SERVICES: [&[&str]; 3] = [&["web", "api", "queue"], &["web", "db", "cache"], &["web", "mail"]];

/// Client and server of each rule. Each service of the enforced network is the server of one rule. The containers of a
/// host have different rights, as clients and as servers. Backends stay out: their labels apply to each network.
pub(crate) const RULES: [(&str, &str); 4] = [("api", "cache"), ("cache", "queue"), ("queue", "api"), ("api", "mail")];

/// A service of Pontoon and its published port, as labels declare them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Declaration {
    pub(crate) name: &'static str,
    /// Compose service with the labels.
    pub(crate) backends: &'static str,
    /// Port of the hosts.
    pub(crate) port: u16,
}

/// `front` has a backend on every host. `store` has a single backend, so a deployment removes all its labels.
pub(crate) const DECLARATIONS: [Declaration; 2] = [
    Declaration { name: "front", backends: "web", port: 8080 },
    Declaration { name: "store", backends: "db", port: 8081 },
];

/// Returns the names of a service's containers on this number of hosts.
pub(crate) fn replicas(service: &str, hosts: usize) -> BTreeSet<String> {
    (0..hosts).filter(|&host| SERVICES[host].contains(&service)).map(|host| container(service, host)).collect()
}

/// Returns the name of a service's container on a host.
pub(crate) fn container(service: &str, host: usize) -> String {
    format!("{service}-h{}", host + 1)
}

/// Returns the service of a container.
pub(crate) fn service_of(container: &str) -> &str {
    container.split_once('-').map_or(container, |(service, _)| service)
}

/// Returns the names of all services on this number of hosts.
pub(crate) fn names(hosts: usize) -> Vec<&'static str> {
    let mut names = SERVICES[..hosts].concat();
    names.sort_unstable();
    names.dedup();
    names
}

/// Runs Compose on a host with the words of `line`, such as `up -d`.
pub(crate) fn compose(docker: &Docker, host: usize, line: &str) -> Result<()> {
    let file = docker.socket().with_file_name("vault.yaml");
    fs::write(&file, vault(host))?;
    project(docker, host)?.run(&format!("--file {} {line}", file.display()))
}

/// Replaces two containers of the first host. Each new container has the other's old address on the enforced network.
pub(crate) fn exchange(docker: &Docker) -> Result<()> {
    let mut services = String::new();
    for (service, other) in [("api", "queue"), ("queue", "api")] {
        let inspected = docker.get(&format!("/containers/{}/json", container(other, 0)))?;
        let address = &inspected["NetworkSettings"]["Networks"][VAULT]["IPAddress"];
        services += &format!("  {service}: {{networks: {{default: {{}}, vault: {{ipv4_address: {address}}}}}}}\n");
    }

    let file = docker.socket().with_file_name("exchange.yaml");
    fs::write(&file, format!("services:\n{services}"))?;
    compose(docker, 0, "rm --stop --force api queue")?;
    compose(docker, 0, &format!("--file {} up -d", file.display()))
}

/// Returns the Compose file that adds the enforced network and its rules to the project of a host.
fn vault(host: usize) -> String {
    let service = |(client, server): (&str, &str)| {
        let label = format!("pontoon.allow: 'name={client}:{VAULT_PORT}/tcp,{VAULT_PORT}/udp'");
        format!("  {server}: {{networks: [default, vault], labels: {{{label}}}}}\n")
    };
    let services: String =
        RULES.into_iter().filter(|(_, server)| SERVICES[host].contains(server)).map(service).collect();
    let ipam = format!("{{driver: pontoon, config: [{{subnet: {VAULT_SUBNET}/24}}]}}");
    let network = format!("{{driver: pontoon, ipam: {ipam}, labels: {{pontoon.policy: enforce}}}}");
    format!("services:\n{services}networks:\n  vault: {network}\n")
}

/// Returns the project of a host. A server answers with the names of its services and of its container.
fn project(docker: &Docker, host: usize) -> Result<Project> {
    let service = |service: &&str| {
        let container = container(service, host);
        let (mut names, mut labels) = ((*service).to_owned(), String::new());
        if let Some(Declaration { name, port, .. }) = DECLARATIONS.iter().find(|found| found.backends == *service) {
            names = format!("{service} {name}");
            labels = format!("pontoon.service: {name}, pontoon.publish: '{port}:{PORT}/tcp'");
        }
        // Compose turns `$$` into `$`.
        let answer = format!(r"Content-Type: text/plain\r\n\r\n{names} {container} \$$REMOTE_ADDR");
        let script = format!(r#"#!/bin/sh\necho \"{answer}\""#);
        let install = format!(r#"mkdir -p /tmp/cgi-bin; printf "{script}" >/tmp{ECHO}; chmod +x /tmp{ECHO}"#);
        let command = format!("[sh, -c, '{install}; echo {names} {container} >{PAGE}; exec httpd -f -h /tmp']");
        let settings = format!("image: {IMAGE}, container_name: {container}, restart: always, command: {command}");
        format!("  {service}: {{{settings}, labels: {{{labels}}}}}\n")
    };
    Project::new(ComposeVersion::Two, docker, PROJECT, &SERVICES[host].iter().map(service).collect::<String>())
}
