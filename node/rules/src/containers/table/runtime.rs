//! The start of a container of podman or CNI. These engines tell everything in one call, so a row is complete from its
//! creation. Its later life is that of any engine's row.

use pontoon_model::command::PlaceEndpoint;
use pontoon_model::container::HealthAndPorts;
use pontoon_model::id::NetworkId;
use pontoon_model::level::RUNTIMES;
use pontoon_model::object::{Endpoint, Labels, Placement, Sandbox};
use pontoon_model::owner::Runtime;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::workload::Workload;

use super::rows::{ContainerNames, Start};
use super::{Answer, Context, Step, Table};
use crate::containers::engine_ports::EnginePorts;

/// Lowest host number of a container on the gateway bridge. The bridge itself has 1.
const FIRST_EGRESS_HOST: u32 = 2;

/// A starting container of a runtime, on one network.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeStart {
    /// Engine.
    pub runtime: Runtime,
    /// Offered addresses. These engines have no id for an endpoint, so the daemon draws one for each start.
    pub start: Start,
    /// Names.
    pub names: ContainerNames,
    /// Place for the interface.
    pub placement: Placement,
    /// Ports of `-p`, as `docker ps` shows them.
    pub ports: Vec<String>,
    /// Health and exposed ports.
    pub service: HealthAndPorts,
    /// Labels of the workload.
    pub labels: Labels,
}

impl Table {
    /// Adds the row of a starting container. Answers [`Answer::Lacks`] if the offer of an address has ended.
    ///
    /// # Errors
    ///
    /// A running container has the name, a port or the namespace, or the log would refuse the row.
    #[doc(hidden)]
    pub fn start_in_runtime(
        &mut self,
        context: Context<'_>,
        network: NetworkId,
        new: RuntimeStart,
    ) -> Result<Answer, Rejection> {
        let replica = self.follow(context, network);
        let context = Context { replica: &replica, ..context };
        replica.check_usable(network, context.me)?;
        self.check_ports_free(&new)?;
        check_ports_unpublished(context, &new)?;

        let used = self.egress_hosts();
        let shared = self.endpoints_in(&new.placement.sandbox).find_map(|own| own.egress_host);

        self.change(context, network, |step| {
            step.check_place_free(&new)?;
            let mut endpoint = match step.start(new.start.clone())? {
                Answer::Endpoint(endpoint) => *endpoint,
                lack => return Ok(lack),
            };

            endpoint.runtime = Some(new.runtime);
            if !step.network.internal {
                let named = Endpoint { name: new.names.name.clone(), ..endpoint.clone() };
                let next = || replica.next_egress_host(&named, FIRST_EGRESS_HOST, &used);
                endpoint.egress_host = Some(shared.map_or_else(next, Ok)?);
            }
            step.complete(endpoint, new)
        })
    }

    /// Returns the report with which the host of a runtime asks for its first block on a network.
    #[doc(hidden)]
    pub fn block_request(&self, context: Context<'_>, network: NetworkId) -> Option<ReportContainers> {
        let Context { replica, me, .. } = context;
        let holding = self.holdings.get(&network).filter(|holding| holding.is_known_to(context))?;

        let gets_block = replica.has_level(RUNTIMES) && replica.is_small() && replica.check_usable(network, me).is_ok();
        let lacks_block = replica.blocks.get(&(network, me)).is_none_or(|block| block.without_engine);
        let report =
            ReportContainers { has_runtime: true, ..ReportContainers::empty(network, me, holding.stock.reports) };
        (gets_block && lacks_block).then_some(report)
    }

    /// Returns the rows of podman and CNI.
    #[doc(hidden)]
    pub fn runtime_rows(&self) -> impl Iterator<Item = &Row> {
        self.holdings.values().flat_map(|holding| holding.rows()).filter(|row| row.endpoint.runtime.is_some())
    }

    fn endpoints_in(&self, sandbox: &Sandbox) -> impl Iterator<Item = &Endpoint> {
        self.runtime_rows().map(|row| &row.endpoint).filter(|own| own.is_in(&sandbox.key))
    }

    /// Checks that no other container has a port of the host. An engine that uses CNI may bind no port itself.
    fn check_ports_free(&self, new: &RuntimeStart) -> Result<(), Rejection> {
        let endpoints = self.holdings.values().flat_map(|holding| holding.rows()).map(|row| &row.endpoint);
        let others: Vec<&Endpoint> = endpoints.filter(|other| !other.is_in(&new.placement.sandbox.key)).collect();

        for text in &new.ports {
            let holder = others.iter().find(|other| EnginePorts::overlap(text, other));
            if let Some(holder) = holder {
                let message = format!("container {} cannot have {text}: {} has the port", new.names.name, holder.name);
                return Err(Rejection::new(Reason::PortTaken, message, "use another port, or stop that container"));
            }
        }
        Ok(())
    }
}

/// Checks that this host publishes none of a container's ports for a service. The service would get the clients.
fn check_ports_unpublished(Context { replica, me, .. }: Context<'_>, new: &RuntimeStart) -> Result<(), Rejection> {
    for ports in new.ports.iter().filter_map(|text| EnginePorts::parse(text)) {
        let conflict = replica.published().find(|(_, published)| {
            ports.target_of(published.port).is_some()
                && (ports.address.is_unspecified() || published.addresses.covers(ports.address))
                && replica.links_on(me).any(|link| link.open.contains(&published.port))
        });

        if let Some((service, _)) = conflict {
            let service = replica.full_name(service);
            let message = format!("container {} cannot have {ports}: service {service} has the port", new.names.name);
            return Err(Rejection::new(Reason::PortTaken, message, "use another port"));
        }
    }
    Ok(())
}

impl Step<'_> {
    /// Checks that no running container on this network has the namespace or the name.
    fn check_place_free(&self, new: &RuntimeStart) -> Result<(), Rejection> {
        let name = &new.names.name;
        let network = &self.network.name;

        if let Some(other) = self.holding.find(|other| other.is_in(&new.placement.sandbox.key)) {
            let message =
                format!("the namespace of {name} is on network {network} already, as {}", other.endpoint.name);
            return Err(Rejection::new(Reason::AlreadyAttached, message, "use one interface for each network"));
        }

        // An engine with stopped containers gives a name to one container at a time, so the other one was renamed.
        let was_renamed = |other: &Endpoint| other.runtime == Some(new.runtime) && new.runtime.has_stopped_containers();
        if let Some(other) = self.holding.find(|other| other.name == *name && other.is_up() && !was_renamed(other)) {
            let owner = other.endpoint.owner_name();
            let message = format!("{owner} has a container {name} on network {network} and this host already");
            let hint = "use another name; several containers can share an alias";
            return Err(Rejection::new(Reason::EndpointNameTaken, message, hint));
        }
        Ok(())
    }

    /// Gives a pending endpoint its names, its place and its labels.
    fn complete(&mut self, pending: Endpoint, new: RuntimeStart) -> Result<Answer, Rejection> {
        let id = pending.id;
        let placed = PlaceEndpoint {
            endpoint: id,
            epoch: pending.epoch,
            name: new.names.name,
            container_id: new.names.id,
            aliases: new.names.aliases,
            sandbox: new.placement.sandbox,
            ifname: new.placement.ifname,
            ports: new.ports,
            service: new.service,
        };
        self.put(Row::of(pending))?;
        self.place(&new.start.engine_id, placed)?;

        let endpoint = self.holding.rows[&id].endpoint.clone();
        self.context.replica.check_rights(&endpoint)?;
        self.label(Workload::of(&endpoint, new.labels, false))?;
        Ok(Answer::Endpoint(Box::new(endpoint)))
    }
}
