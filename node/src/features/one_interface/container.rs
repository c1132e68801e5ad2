//! Brings the swaps of one container in order. All calls block.

use std::collections::BTreeSet;

use pontoon_rules::features::one_interface::{Container, Obstacle, OuterPort, Swap, Wishes};
use pontoon_store::model::id::EndpointId;

use crate::error::DaemonError;
use crate::kernel::one_interface::{DockerPort, OneInterfaceKernel, Wiring};

/// Number of passes that wait for Docker to complete a new gateway interface. No event tells its last step.
const MAX_WAITS: u8 = 100;

/// A container that has a swap, or should have one.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) container: Container,
    /// True if a new gateway port of Docker gets an outer port. Otherwise, a program may have bound its address.
    pub(super) may_replace: bool,
    /// The container's settings. `None` until a pass has read them.
    pub(super) wishes: Option<Wishes>,
    /// The interface that gets the default route in this pass, in place of the present one.
    pub(super) favourite: Option<EndpointId>,
    /// Name of Docker's gateway port. A container that is also on a bridge has none.
    pub(super) docker_port: Option<String>,
    /// Number of passes that have found Docker's gateway interface incomplete.
    waits: u8,
    /// Swaps, each with the name of its outer port.
    pub(super) swaps: Vec<(String, Swap)>,
    pub(super) obstacle: Option<Obstacle>,
}

/// The circumstances of a pass.
pub(super) struct Surroundings<'a> {
    /// True while a starting Docker must find the addresses of its resting interfaces.
    pub(super) lends_addresses: bool,
    /// Gives a new outer port the egress rules of its container.
    pub(super) filter_ports: &'a dyn Fn(&Container) -> Result<(), DaemonError>,
}

impl Known {
    /// Returns whether the container has a swap, or should have one.
    pub(super) fn is_of_interest(&self) -> bool {
        self.container.wants_one_interface() || !self.swaps.is_empty()
    }

    /// Returns whether the next passes must look at the container again.
    pub(super) fn is_unsettled(&self) -> bool {
        self.waits > 0
    }

    /// Returns whether a change of a link on the host can concern the container.
    pub(super) fn depends_on(&self, link: &str) -> bool {
        let awaits_port = self.may_replace && self.docker_port.is_none();
        let own_port = self.container.own_port.as_ref().map(|port| &port.name);

        awaits_port || self.docker_port.iter().chain(own_port).any(|name| link.starts_with(name))
    }

    /// Gives the container its swaps, and ends the others. A failure becomes the container's obstacle.
    pub(super) fn converge(
        &mut self,
        kernel: &mut OneInterfaceKernel,
        netns: &str,
        surroundings: &Surroundings<'_>,
    ) -> Result<(), DaemonError> {
        let former_port = self.docker_port.clone();
        self.obstacle = None;

        let mut result = match kernel.wiring(netns, &self.container) {
            Ok(Some(mut wiring)) => self.rewire(&mut wiring, surroundings),
            // An older engine creates the namespace only after its last call.
            Ok(None) => {
                self.may_replace = false;
                Ok(())
            }
            Err(error) => Err(error.into()),
        };

        if let Some(former) = former_port.filter(|former| self.docker_port.as_ref() != Some(former)) {
            result = result.and(kernel.delete_outer_port(&former).map_err(DaemonError::from));
        }
        result.inspect_err(|error| self.obstacle = Some(Obstacle::Refused(error.message.clone())))
    }

    /// Ends the swaps of a container that has left its last network. It may stay on a network of Swarm, and then needs
    /// Docker's interface.
    pub(super) fn end(self, kernel: &mut OneInterfaceKernel, netns: &str) -> Result<(), DaemonError> {
        kernel.end_swaps(netns)?;
        let Some(docker_port) = self.docker_port else { return Ok(()) };

        // Usually the container stops, and Docker takes the interface away meanwhile.
        if let Err(error) = kernel.restore(netns) {
            tracing::debug!(%error, netns, "cannot restore Docker's gateway interface");
        }
        Ok(kernel.delete_outer_port(&docker_port)?)
    }

    fn rewire(&mut self, wiring: &mut Wiring<'_>, surroundings: &Surroundings<'_>) -> Result<(), DaemonError> {
        // Docker names a network before it moves the interface into the container.
        let mut present = self.container.clone();
        present.interfaces.retain(|interface| wiring.has(interface.endpoint));

        let docker_port = wiring.docker_port.clone();
        self.docker_port = docker_port.as_ref().map(|port| port.name().to_owned());
        let waits = std::mem::take(&mut self.waits);

        let mut swaps = Vec::new();
        if let Some(docker) = docker_port {
            match docker.outer_port() {
                Some(port) => swaps = self.serve_docker(wiring, &present, (&docker, &port), surroundings)?,
                None if self.may_replace && waits < MAX_WAITS => self.waits = waits + 1,
                None => self.keep_two_interfaces(&present, Obstacle::Started),
            }
        }

        if let Some(port) = &present.own_port {
            match wiring.is_outer(port) {
                Some(true) => {
                    let own = present.swaps_for_own_port(port, &self.carriers(wiring));
                    swaps.extend(self.lead(wiring, port, own)?);
                }
                Some(false) if !present.is_of_docker => self.keep_two_interfaces(&present, Obstacle::Started),
                _ => {}
            }
        }

        self.swaps = swaps;
        Ok(wiring.end_others(&self.swaps)?)
    }

    /// Replaces Docker's gateway interface, keeps its replacement, or gives the interface back. Returns the swaps.
    fn serve_docker(
        &mut self,
        wiring: &mut Wiring<'_>,
        present: &Container,
        (docker, port): (&DockerPort, &OuterPort),
        surroundings: &Surroundings<'_>,
    ) -> Result<Vec<(String, Swap)>, DaemonError> {
        let possible = present.swaps_for_docker(port, &self.carriers(wiring));
        let obstacle = if possible.is_some() { Obstacle::Started } else { Obstacle::Family };

        let Some(swaps) = possible.filter(|_| self.may_replace || docker.is_replaced()) else {
            self.keep_two_interfaces(present, obstacle);
            if docker.is_replaced() {
                wiring.restore(docker)?;
            }
            return Ok(Vec::new());
        };

        // Docker's interface goes last, so that a failure leaves the container with its way out.
        let replace = || {
            wiring.add_outer_port(docker)?;
            (surroundings.filter_ports)(present)?;

            let swaps = self.lead(wiring, port, swaps)?;
            wiring.rest(docker, surroundings.lends_addresses)?;
            Ok(swaps)
        };
        let replaced: Result<_, DaemonError> = replace();

        self.may_replace = replaced.is_ok() || docker.is_replaced();
        if !self.may_replace {
            wiring.restore(docker)?;
        }
        replaced
    }

    fn keep_two_interfaces(&mut self, present: &Container, obstacle: Obstacle) {
        self.may_replace = false;
        self.obstacle = present.wants_one_interface().then_some(obstacle);
    }

    /// Returns the interfaces that have the first claim to the default routes.
    fn carriers(&self, wiring: &Wiring<'_>) -> BTreeSet<EndpointId> {
        self.favourite.filter(|favourite| wiring.has(*favourite)).map_or_else(|| wiring.carriers(), |own| [own].into())
    }

    fn lead(
        &self,
        wiring: &mut Wiring<'_>,
        port: &OuterPort,
        swaps: Vec<Swap>,
    ) -> Result<Vec<(String, Swap)>, DaemonError> {
        wiring.lead(port, &swaps, &self.wishes.clone().unwrap_or_default())?;
        Ok(swaps.into_iter().map(|swap| (port.name.clone(), swap)).collect())
    }
}
