//! Checks that hold some time after the last fault.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use pontoon_rules::containers::labels::keys::SERVICE_LABEL;
use pontoon_rules::features::services::wanted_ports;
use pontoon_store::model::state::State;

use super::engine::Container;
use super::host::Host;
use super::world::World;

/// Checks that the log has everything that the hosts have created.
pub(super) fn check(world: &World) -> Result<()> {
    let log = world.log();
    let mut names = BTreeSet::new();
    for network in log.networks.values() {
        ensure!(!network.draft, "the log has the draft {}", network.name);
        ensure!(names.insert(&network.name), "the log has two networks {}", network.name);
    }

    for host in &world.hosts {
        host.engine.containers.iter().try_for_each(|container| check_container(&log, host, container))?;
        check_reported(&log, host)?;
    }
    Ok(())
}

fn check_reported(log: &State, Host { node, table, replica, .. }: &Host) -> Result<()> {
    for (network, holding) in &table.holdings {
        ensure!(holding.declaration().is_empty(), "host {node} keeps a declaration on network {network}");
    }
    for (network, ports) in wanted_ports(log, *node) {
        let is_served = log.host_links.get(&(network, *node)).is_some_and(|link| link.open == ports);
        ensure!(is_served, "host {node} lacks ports of network {network}");
    }

    ensure!(table.unreported(log, *node).is_empty(), "the log lacks a report of host {node}");
    ensure!(replica.applied_index == log.applied_index, "the writes do not end");
    Ok(())
}

fn check_container(
    log: &State,
    host: &Host,
    Container { id, labels, network, connection, .. }: &Container,
) -> Result<()> {
    let name = &network.name;
    let endpoint = log.endpoint_of_engine(host.node, &connection.id).filter(|endpoint| endpoint.is_up());
    let endpoint = endpoint.with_context(|| format!("container {id} of {name} has no endpoint in the log"))?;

    ensure!(log.networks[&endpoint.network].name == *name, "container {id} is not on network {name}");
    ensure!(endpoint.addresses == [connection.address], "container {id} has another address in the log");

    let has_service = labels.get(SERVICE_LABEL).is_none_or(|own| log.service_named(endpoint.network, own).is_some());
    ensure!(has_service, "the log lacks the service of container {id}");
    Ok(())
}
