//! The ports of the gateway bridges that the filter binds, closes or holds.
//!
//! The daemon makes the ports of its own bridge, and binds them before they exist. Docker makes a port after the driver's
//! `Join`, and never names the port. So while an enforced container lacks its port, all unknown ports are held. For a
//! container with one interface, an [outer port](crate::dataplane::outer) takes the binding of Docker's port.
//!
//! - `containers`: the restricted containers in the view
//! - `editions`: tells a replica that is older than the filter
//! - `problems`: ways out that are unfiltered, or closed by mistake

mod containers;
mod editions;
mod problems;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::policy::PolicyMode;
use pontoon_model::time::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::containers::{HostContainers, Restricted, has_restricted};
pub use self::editions::Editions;
pub use self::problems::WayOut;
#[doc(hidden)]
pub use crate::compat::egress_problems::{Problem, ProblemKind};
use crate::containers::seen::SeenEngine;
use crate::dataplane::outer;

/// Beginning of the names of Docker's ports. Other ports on Docker's bridge are never held.
const DOCKER_PREFIX: &str = "veth";
/// Time for which the daemon's port of a container stays closed after its last enforced network. An engine takes a
/// stopping container off its networks one by one, and tells no plugin whether the next one follows.
const LEAVING_TIME: Duration = Duration::from_secs(2);

/// The MAC and the addresses from which a container may send through a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// MAC.
    pub mac: [u8; 6],
    /// At most one address of each family.
    pub addresses: Vec<IpAddr>,
    /// False if the values come from the container's interface, which a container with `NET_ADMIN` can change.
    pub is_confirmed: bool,
}

/// A port of Docker's gateway bridge in the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenPort {
    /// File of the sandbox with the port's other end. `None`: no sandbox of Docker has that end yet.
    pub netns: Option<String>,
    /// Settings of the other end, once that end is up in a restricted container.
    pub sender: Option<Sender>,
}

/// The ports of both gateway bridges in the kernel, by name.
#[derive(Debug, Clone, Default)]
pub struct SeenPorts {
    /// Ports of the daemon's bridge, with those that the daemon is creating.
    pub own: BTreeSet<String>,
    /// Ports of Docker's bridge.
    pub docker: BTreeMap<String, SeenPort>,
}

/// The desired treatment of the ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortPlan {
    /// Filtered ports by name.
    pub bound: BTreeMap<String, BoundPort>,
    /// Ports that pass nothing.
    pub closed: BTreeSet<String>,
    /// The other ports of Docker's bridge that a hold spares. `None`: no hold.
    pub released: Option<BTreeSet<String>>,
}

/// A port of a restricted container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundPort {
    /// Key of the container in [`HostContainers::restricted`].
    pub container: String,
    /// MAC and addresses.
    pub sender: Sender,
}

impl PortPlan {
    /// Gives each outer port the treatment of Docker's port. That port stays closed in an enforced container, which can
    /// set its end up again. An outer port that has lost Docker's port belongs to no known container, and is closed.
    fn move_to_outer_ports(&mut self, seen: &SeenPorts) {
        for name in seen.docker.keys() {
            let Some(docker_port) = outer::docker_port_of(name) else { continue };

            if self.closed.contains(docker_port) || !seen.docker.contains_key(docker_port) {
                self.closed.insert(name.clone());
            }
            if let Some(bound) = self.bound.remove(docker_port) {
                self.bound.insert(name.clone(), bound);
            }
        }
    }

    /// Returns the addresses of a container at its filtered ports.
    pub fn sources(&self, container: &str) -> Vec<IpAddr> {
        let own = self.bound.values().filter(|port| port.container == container);
        own.flat_map(|port| port.sender.addresses.iter().copied()).collect()
    }
}

/// The facts about ports that neither the view nor the kernel has. The next daemon reads them from a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bindings {
    /// Ports of enforced containers on the daemon's bridge. A port outlasts its endpoint by a moment.
    own: BTreeSet<String>,
    /// Enforced containers of engines, by the key of their sandbox.
    sandboxes: BTreeMap<String, EnforcedSandbox>,
    /// Restricted containers of Docker, by the file of their sandbox.
    docker: BTreeMap<String, DockerBinding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct EnforcedSandbox {
    /// The engine's ids of the endpoints on enforced networks.
    enforced_ids: BTreeSet<String>,
    /// End of the last of these endpoints, in milliseconds since 1970.
    left: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DockerBinding {
    container_id: Option<String>,
    /// The engine's ids of the endpoints.
    endpoints: BTreeSet<String>,
    /// Ids of the endpoints on enforced networks.
    enforced_ids: BTreeSet<String>,
    ports: BTreeMap<String, Option<Sender>>,
    is_leaving: bool,
}

impl DockerBinding {
    /// Returns whether the view has lost the enforced endpoints, and the engine does not report a container that runs
    /// without them. Docker removes the gateway port last, and a container with `network_mode` can still send.
    fn must_stay_closed(&self, host: &HostContainers, engine: &SeenEngine, is_moving: impl Fn(&str) -> bool) -> bool {
        let enforced = &self.enforced_ids;
        if !host.has_lost(enforced) {
            return false;
        }

        let listed = engine.containers.iter().find(|listed| self.container_id.as_ref() == Some(&listed.id));
        listed.is_none_or(|listed| {
            listed.idle || listed.attachments.iter().any(|on| enforced.contains(&on.endpoint)) || is_moving(&listed.id)
        })
    }

    /// Adds the new ports of a sandbox. A known port keeps its container and its sender, whatever the container does.
    fn follow_ports(&mut self, netns: &str, seen: &SeenPorts) {
        self.ports.retain(|name, _| seen.docker.contains_key(name));

        for (name, port) in seen.docker.iter().filter(|(_, port)| port.netns.as_deref() == Some(netns)) {
            let sender = self.ports.entry(name.clone()).or_default();
            *sender = sender.take().or_else(|| port.sender.clone());
        }
    }
}

impl Bindings {
    /// Returns the sandbox of an engine's endpoint. The view has the sandbox only after the container's start.
    pub fn netns_of(&self, engine_id: &str) -> Option<&String> {
        self.docker.iter().find(|(_, known)| known.endpoints.contains(engine_id)).map(|(netns, _)| netns)
    }

    /// Returns the sandboxes of Docker whose ports [`Self::follow`] needs.
    pub fn sandboxes(&self, host: &HostContainers) -> BTreeSet<String> {
        let present = host.restricted.iter().filter(|(_, container)| container.is_of_docker());
        present.map(|(netns, _)| netns).chain(self.docker.keys()).cloned().collect()
    }

    /// Returns the sandboxes of Docker that are enforced or still closed, with the engine's ids of their latest enforced
    /// endpoints.
    #[doc(hidden)]
    pub fn confined(&self) -> BTreeMap<String, BTreeSet<String>> {
        let confined = self.docker.iter().filter(|(_, binding)| !binding.enforced_ids.is_empty());
        confined.map(|(netns, binding)| (netns.clone(), binding.enforced_ids.clone())).collect()
    }

    /// Takes the present containers and ports.
    pub fn follow(&mut self, host: &HostContainers, seen: &SeenPorts, engine: &SeenEngine, now: Timestamp) {
        self.follow_with_moves(host, seen, engine, now, |_| false);
    }

    /// Works like [`Self::follow`]. `is_moving` takes the id of a container, and tells whether the daemon itself has
    /// disconnected the container in order to connect it again. Such a container stays closed.
    #[doc(hidden)]
    pub fn follow_with_moves(
        &mut self,
        host: &HostContainers,
        seen: &SeenPorts,
        engine: &SeenEngine,
        now: Timestamp,
        is_moving: impl Fn(&str) -> bool,
    ) {
        for netns in self.sandboxes(host) {
            let mut binding = self.docker.remove(&netns).unwrap_or_default();
            let present = host.restricted.get(&netns);
            binding.follow_ports(&netns, seen);

            let is_enforced = present.is_some_and(|container| container.mode == PolicyMode::Enforce);
            binding.is_leaving =
                !is_enforced && !binding.ports.is_empty() && binding.must_stay_closed(host, engine, &is_moving);
            if !binding.is_leaving {
                let Some(container) = present else { continue };
                binding.container_id = container.docker_id().cloned();
                binding.endpoints = container.endpoints.iter().filter_map(|own| own.engine_id.clone()).collect();
                binding.enforced_ids = container.enforced_ids.clone();
            }
            self.docker.insert(netns, binding);
        }

        self.follow_own(host, seen, now);
    }

    fn follow_own(&mut self, host: &HostContainers, seen: &SeenPorts, now: Timestamp) {
        self.own.retain(|name| seen.own.contains(name) && !host.own_ports.contains_key(name));
        self.sandboxes.retain(|_, EnforcedSandbox { enforced_ids, left }| {
            // A container of Docker has a port here for IPv6, which opens no earlier than Docker's port.
            let is_leaving = || self.docker.values().any(|own| own.is_leaving && own.enforced_ids == *enforced_ids);

            host.has_lost(enforced_ids)
                && (Duration::from_millis(now.0.abs_diff(*left.get_or_insert(now.0))) < LEAVING_TIME || is_leaving())
        });

        for container in host.restricted.values().filter(|container| container.mode == PolicyMode::Enforce) {
            let enforced = EnforcedSandbox { enforced_ids: container.enforced_ids.clone(), left: None };
            self.sandboxes.extend(container.sandbox().map(|sandbox| (sandbox.key.clone(), enforced)));
        }

        let ports = host.own_ports.iter().filter(|(_, sandbox)| self.sandboxes.contains_key(*sandbox));
        self.own.extend(ports.map(|(name, _)| name.clone()));
    }

    /// Returns the ports of started containers whose senders the engine must confirm, with the ids of the containers.
    pub fn unconfirmed(&self, host: &HostContainers) -> BTreeMap<String, String> {
        let mut unconfirmed = BTreeMap::new();

        for (netns, binding) in &self.docker {
            let started = host.restricted.get(netns).filter(|container| container.sandbox().is_some());
            let Some(id) = started.and(binding.container_id.as_ref()) else { continue };

            let ports = binding.ports.iter().filter(|(_, sender)| !sender.as_ref().is_some_and(|own| own.is_confirmed));
            unconfirmed.extend(ports.map(|(name, _)| (name.clone(), id.clone())));
        }
        unconfirmed
    }

    /// Takes the engine's word on the senders of ports.
    pub fn confirm(&mut self, mut senders: BTreeMap<String, Sender>) {
        for (name, sender) in self.docker.values_mut().flat_map(|binding| &mut binding.ports) {
            *sender = senders.remove(name).or(sender.take());
        }
    }

    /// Returns the treatment of the ports, after [`Self::follow`].
    pub fn plan(&self, host: &HostContainers, seen: &SeenPorts) -> PortPlan {
        let mut plan = PortPlan { closed: self.own.clone(), ..PortPlan::default() };
        let leaving = self.docker.values().filter(|binding| binding.is_leaving);
        plan.closed.extend(leaving.flat_map(|binding| binding.ports.keys().cloned()));

        let mut needs_hold = false;
        for (key, container) in &host.restricted {
            let binding = self.docker.get(key).filter(|binding| !binding.is_leaving);
            let docker_ports = || binding.into_iter().flat_map(|binding| &binding.ports);
            if container.mode == PolicyMode::Enforce {
                needs_hold |= container.needs_docker_port && docker_ports().next().is_none();
                plan.closed.extend(docker_ports().map(|(name, _)| name.clone()));
            }

            let known = docker_ports().filter_map(|(name, sender)| Some((name, sender.as_ref()?)));
            let is_usable = |name: &String| container.mode == PolicyMode::Enforce || !self.own.contains(name);
            for (name, sender) in known.chain(container.own_ports.iter().filter(|(name, _)| is_usable(name))) {
                plan.bound.insert(name.clone(), BoundPort { container: key.clone(), sender: sender.clone() });
            }
        }

        remove_disputed(&mut plan.bound);
        plan.move_to_outer_ports(seen);
        plan.closed.retain(|name| !plan.bound.contains_key(name));

        // The kernel gets a release before a binding, so a restricted port must never have a release.
        let is_known = |name: &&String| {
            let port = seen.docker.get(outer::docker_port_of(name).unwrap_or(name));
            port.is_some_and(|port| port.netns.is_some()) || !name.starts_with(DOCKER_PREFIX)
        };
        let known = seen.docker.keys().filter(is_known);
        let open = known.filter(|name| !plan.bound.contains_key(*name) && !plan.closed.contains(*name));
        let released = needs_hold.then(|| open.cloned().collect());
        PortPlan { released, ..plan }
    }
}

/// Removes each port that shares an address with a port of equal or better evidence. The filter finds the rules by the
/// address, so two containers would have the rights of both.
fn remove_disputed(bound: &mut BTreeMap<String, BoundPort>) {
    let mut claims = BTreeMap::<IpAddr, Vec<bool>>::new();
    for BoundPort { sender, .. } in bound.values() {
        for address in &sender.addresses {
            claims.entry(*address).or_default().push(sender.is_confirmed);
        }
    }

    bound.retain(|_, BoundPort { sender, .. }| {
        let counts = |is_confirmed: &&bool| **is_confirmed || !sender.is_confirmed;
        sender.addresses.iter().all(|address| claims[address].iter().filter(counts).count() == 1)
    });
}
