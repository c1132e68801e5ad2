//! The Compose application. Each container is a web server that answers with its own names.

use anyhow::Result;
use pontoon_tests::lab::{ComposeVersion, Docker, IMAGE, Project};

/// Name of the project on all hosts.
const PROJECT: &str = "shop";
/// Name of the project's network.
pub(crate) const NETWORK: &str = "shop_default";
/// Path of the answer in a container.
pub(crate) const PAGE: &str = "/tmp/index.html";

/// Services of each host. `web` has a replica on every host.
pub(crate) const SERVICES: [&[&str]; 3] = [&["web", "api", "queue"], &["web", "db", "cache"], &["web", "mail"]];

/// Returns the name of a service's container on a host.
pub(crate) fn container(service: &str, host: usize) -> String {
    format!("{service}-h{}", host + 1)
}

/// Returns the names of all services on this number of hosts.
pub(crate) fn names(hosts: usize) -> Vec<&'static str> {
    let mut names = SERVICES[..hosts].concat();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the project of a host. A server answers with the names of its service and of its container.
pub(crate) fn project(docker: &Docker, host: usize) -> Result<Project> {
    let service = |service: &&str| {
        let container = container(service, host);
        let command = format!("[sh, -c, 'echo {service} {container} >{PAGE}; exec httpd -f -h /tmp']");
        let settings = format!("image: {IMAGE}, container_name: {container}, restart: always, command: {command}");
        format!("  {service}: {{{settings}}}\n")
    };
    Project::new(ComposeVersion::Two, docker, PROJECT, &SERVICES[host].iter().map(service).collect::<String>())
}
