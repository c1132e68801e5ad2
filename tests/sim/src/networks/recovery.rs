//! Checks that hold some time after the last fault.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use pontoon_node::in_process::Container;
use pontoon_rules::containers::labels::keys::SERVICE_LABEL;
use pontoon_rules::features::services::wanted_ports;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::state::State;

use super::host::Snapshot;
use super::world::World;

/// Checks that the log has everything that the hosts have created.
pub(super) fn check(world: &World) -> Result<()> {
    let log = world.hosts[0].snapshot().context("the first daemon does not start")?.replica;
    let mut names = BTreeSet::new();
    for network in log.networks.values() {
        ensure!(!network.draft, "the log has the draft {}", network.name);
        ensure!(names.insert(&network.name), "the log has two networks {}", network.name);
    }

    for host in &world.hosts {
        let node = host.node;
        ensure!(!host.is_busy(), "a command on host {node} does not end");

        // A power cut can end a command before its container has run.
        let containers = host.docker.containers();
        containers.iter().filter(|own| own.has_run).try_for_each(|own| check_container(&log, node, own))?;
        check_reported(&log, node, &host.snapshot().context("a daemon does not start")?)?;
    }
    Ok(())
}

fn check_reported(log: &State, node: NodeId, Snapshot { table, replica, .. }: &Snapshot) -> Result<()> {
    for (network, holding) in &table.holdings {
        ensure!(holding.declaration().is_empty(), "host {node} keeps a declaration on network {network}");
    }
    for (network, ports) in wanted_ports(log, node) {
        let is_served = log.host_links.get(&(network, node)).is_some_and(|link| link.open == ports);
        ensure!(is_served, "host {node} lacks ports of network {network}");
    }

    ensure!(table.unreported(log, node).is_empty(), "the log lacks a report of host {node}");
    ensure!(replica.applied_index == log.applied_index, "the writes do not end");
    Ok(())
}

fn check_container(log: &State, node: NodeId, container: &Container) -> Result<()> {
    let Container { name, labels, endpoint, is_running, error, .. } = container;
    ensure!(*is_running, "container {name} does not run: {error}");

    // docs/known-issues.md: the majority's return completes a reconnection that its loss has interrupted.
    let own = endpoint.as_ref().with_context(|| format!("container {name} has no network"))?;
    let network = &own.network.name;
    let endpoint = log.endpoint_of_engine(node, &own.id).filter(|endpoint| endpoint.is_up());
    let endpoint = endpoint.with_context(|| format!("container {name} has no endpoint in the log"))?;

    ensure!(log.networks[&endpoint.network].name == *network, "container {name} is not on network {network}");
    ensure!(endpoint.addresses == Vec::from_iter(own.address), "container {name} has another address in the log");

    let has_service = labels.get(SERVICE_LABEL).is_none_or(|own| log.service_named(endpoint.network, own).is_some());
    ensure!(has_service, "the log lacks the service of container {name}");
    Ok(())
}
