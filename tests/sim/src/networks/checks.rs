//! Checks that hold after every step.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use pontoon_rules::containers::labels::keys::SERVICE_LABEL;
use pontoon_store::model::object::Network;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;

use super::engine::Container;
use super::host::Host;
use super::world::World;

/// Checks the view of a host. The containers remember their protection and the addresses of their services.
pub(super) fn check_host(host: &mut Host) -> Result<()> {
    let view = host.view();
    check_distinct(&Vec::from_iter(view.networks.values()), "in one view")?;

    for container in &mut host.engine.containers {
        // A container without an endpoint has no traffic.
        if let Some(endpoint) = view.endpoint_of_engine(host.node, &container.connection.id) {
            check_protection(container, &view.networks[&endpoint.network])?;
            check_service(container, &view)?;
        }
    }
    Ok(())
}

/// Compares the hosts with each other and with the log.
pub(super) fn check_cluster(world: &mut World) -> Result<()> {
    let log = world.log();
    if world.checked != log.applied_index {
        let violations = log.check();
        ensure!(violations.is_empty(), "the log breaks its invariants: {violations:?}");
        world.checked = log.applied_index;
    }

    let mut networks = Vec::from_iter(log.networks.values());
    check_distinct(&networks, "in the log")?;

    // An old replica also has removed networks. They count if containers run on them.
    let views = Vec::from_iter(world.hosts.iter().map(Host::view));
    for (host, view) in world.hosts.iter().zip(&views) {
        networks.extend(view.networks.values().filter(|network| network.draft));
        networks.extend(host.engine.containers.iter().filter_map(|own| view.networks.get(&own.connection.network)));
    }

    networks.retain(|network| !world.explicit.contains(&network.name));
    check_distinct(&networks, "in the cluster")?;
    check_addresses(world)
}

fn check_distinct(networks: &[&Network], place: &str) -> Result<()> {
    for first in networks {
        for second in networks.iter().filter(|second| second.id != first.id) {
            let subnet = first.subnets[0].cidr;
            let both = || format!("serves two networks {place}: {} and {}", first.name, second.name);

            ensure!(!subnet.contains(&second.subnets[0].cidr), "subnet {subnet} {}", both());
            ensure!(first.vni != second.vni, "VNI {} {}", first.vni, both());
        }
    }
    Ok(())
}

/// Checks that containers, services and host links have different addresses.
fn check_addresses(world: &World) -> Result<()> {
    let log = world.log();
    let holdings = || world.hosts.iter().flat_map(|host| host.table.holdings.values());
    let mut uses = Vec::new();

    for container in world.hosts.iter().flat_map(|host| &host.engine.containers) {
        uses.push((container.connection.network, container.connection.address, &container.id));
    }
    for service in holdings().flat_map(|holding| &holding.declaration().services).chain(log.services.values()) {
        uses.extend(service.all_addresses().map(|address| (service.network, *address, &service.name)));
    }

    let declared_links = holdings().flat_map(|holding| &holding.declaration().link).map(|link| &link.endpoint);
    for link in declared_links.chain(log.endpoints.values().filter(|endpoint| endpoint.is_host())) {
        uses.push((link.network, link.addresses[0], &link.name));
    }

    let mut holders = BTreeMap::new();
    for (network, address, holder) in uses {
        let first = *holders.entry((network, address)).or_insert(holder);
        ensure!(first == holder, "{first} and {holder} both have {address} of network {network}");
    }
    Ok(())
}

fn check_protection(container: &mut Container, network: &Network) -> Result<()> {
    let enforces = network.policy() == PolicyMode::Enforce;
    ensure!(enforces || !container.is_protected, "container {} has lost the policy of {}", container.id, network.name);

    container.is_protected = enforces;
    Ok(())
}

/// Checks that a client can keep the address of a service, as long as the client's own label declares the service.
fn check_service(container: &mut Container, view: &State) -> Result<()> {
    let Some(name) = container.labels.get(SERVICE_LABEL) else { return Ok(()) };
    let service = view.service_named(container.connection.network, name);

    let Some(resolved) = container.connection.resolved else {
        container.connection.resolved = service.map(|service| service.addresses[0]);
        return Ok(());
    };

    let leads_there = service.is_some_and(|service| service.all_addresses().any(|address| *address == resolved));
    ensure!(leads_there, "{resolved} no longer leads container {} to its service", container.id);
    Ok(())
}
