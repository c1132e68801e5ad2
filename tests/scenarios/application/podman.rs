//! The administrator's commands on a host with podman. Docker Compose uses podman's socket.

use std::time::Duration;

use anyhow::Result;
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;

/// Time limit for the cluster to learn of the removed containers.
const REMOVAL: Duration = Duration::from_secs(10);

/// Returns true if the lab's hosts have podman instead of Docker.
pub(super) fn has_podman(cluster: &Cluster) -> bool {
    cluster.software(0).is_some()
}

/// Leaves the only host of a lab to podman, also after a boot.
pub(super) fn remove_pontoon(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(0);
    host.run("systemctl disable --now pontoond pontoond-docker.socket pontoond-discovery.socket")?;
    host.run("rm /usr/libexec/netavark/pontoon; systemctl enable --now podman.socket").map(drop)
}

/// Stops the API, and all containers with a restart policy. Podman has no daemon whose end would stop them.
pub(super) fn stop(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.booted(host).run("systemctl stop podman-restart podman.service").map(drop)
}

/// Starts the containers again, as at a boot.
pub(super) fn start(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.booted(host).run("systemctl start podman-restart").map(drop)
}

/// Removes a project's network from the cluster. Podman tells a plugin of no removal.
pub(super) fn remove_network(cluster: &Cluster, project: &str) -> Result<()> {
    let remove = || cluster.cli(0).run(&format!("network rm {project}_default"));
    wait_for("the removal of the network", REMOVAL, remove).map(drop)
}
