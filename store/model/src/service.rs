//! Services: the object, its messages and its commands.

mod published;

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_proto::{ShellCommand, v1};

pub use self::published::{PublishPorts, PublishedPort, UnpublishPorts};
use crate::apply::Changing;
use crate::apply::address::Requester;
use crate::apply::engine::check_named;
use crate::codec::field::message;
use crate::command::{Action, Outcome};
// Paths of earlier releases, in which this module had the health and the ports of containers.
#[doc(hidden)]
pub use crate::compat::{Health, HealthAndPorts, Protocol, Service};
use crate::id::{NetworkId, ServiceId};
use crate::kind::{Interest, Kind};
use crate::level::BALANCING;
use crate::name;
use crate::object::{Endpoint, Network};
use crate::owner::Runtime;
use crate::rejection::{Reason, Rejection};
use crate::selector::Selector;
use crate::state::{ObjectKey, State};
use crate::time::Timestamp;

/// Maximum number of services on a network. Each container of the network has all services in its kernel.
pub(crate) const MAX_SERVICES: usize = 1_000;

/// One stable address for the containers that a selector finds on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VirtualService {
    /// Id.
    pub id: ServiceId,
    /// Network.
    pub network: NetworkId,
    /// Name in lower case, unique on the network.
    pub name: String,
    /// Selector of the backends.
    pub selector: Selector,
    /// Addresses, one from each subnet. Each address has a reserved lease.
    pub addresses: Vec<IpAddr>,
    /// True if all connections from one address go to the same backend.
    pub sticky: bool,
    /// True if a label has created the service.
    pub declared: bool,
    /// Ports of hosts that lead to the service, sorted.
    pub published: Vec<PublishedPort>,
    /// Containers that get no new connections, by [`Endpoint::container_key`].
    pub drained: Vec<String>,
    /// Creation time.
    pub created: Timestamp,
    /// Addresses that other hosts have given to the service without a majority. They also lead to the backends.
    pub former_addresses: Vec<IpAddr>,
}

message!(VirtualService = v1::VirtualService, "service" {
    id, network, name, selector, addresses, sticky, declared, published, drained, created: created_ms, former_addresses
});

impl VirtualService {
    /// Returns the addresses, and then the former addresses.
    pub fn all_addresses(&self) -> impl Iterator<Item = &IpAddr> {
        self.addresses.iter().chain(&self.former_addresses)
    }

    /// Returns the name in the leases of a service.
    pub(crate) fn holder(name: &str) -> String {
        format!("service {name}")
    }

    /// Returns whether the service and all its ports come from labels.
    pub fn is_only_declared(&self) -> bool {
        self.declared && self.published.iter().all(|port| port.declared)
    }

    /// Checks the name of a service: one label of DNS, so that `NAME.NETWORK` and `tasks.NAME` have one meaning.
    ///
    /// # Errors
    /// When the name has another form.
    pub fn check_name(name: &str) -> Result<(), Rejection> {
        name::check_undotted("service", name)
    }
}

impl Kind for VirtualService {
    type Key = (NetworkId, ServiceId);

    fn key(&self) -> Self::Key {
        (self.network, self.id)
    }

    /// Every node may have to publish the service's ports.
    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Returns the services of a network, sorted by id.
    pub fn services_of(&self, network: NetworkId) -> impl Iterator<Item = &VirtualService> {
        self.services.range((network, ServiceId(0))..=(network, ServiceId(u64::MAX))).map(|(_, service)| service)
    }

    /// Returns the service with this name on a network.
    pub fn service_named(&self, network: NetworkId, name: &str) -> Option<&VirtualService> {
        self.services_of(network).find(|service| service.name.eq_ignore_ascii_case(name))
    }

    /// Returns the name of a service as `NAME.NETWORK`.
    pub fn full_name(&self, service: &VirtualService) -> String {
        format!("{}.{}", service.name, self.networks.get(&service.network).map_or("?", |network| &network.name))
    }
}

impl Endpoint {
    /// Returns a key that a container keeps across restarts, and that its replacement does not get.
    pub fn container_key(&self) -> String {
        // Under CNI, a replacement or a container of another host can have the same id.
        let unique_id = self.container_id.clone().filter(|_| self.runtime != Some(Runtime::Cni));
        unique_id.unwrap_or_else(|| self.id.to_string())
    }
}

/// Arguments of [`crate::command::Command::CreateService`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateService {
    /// Network.
    pub network: NetworkId,
    /// Name.
    pub name: String,
    /// Selector of the backends.
    pub selector: Selector,
    /// Requested addresses, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// True sends all connections from one address to the same backend.
    pub sticky: bool,
    /// True if a label declares the service. Otherwise the command takes over a declared service of this name.
    pub declared: bool,
}

message!(CreateService = v1::CreateService, "create_service" { network, name, selector, addresses, sticky, declared });

impl Action for CreateService {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        describe("created", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?;
        let old = change.state.service_named(network.id, &self.name).cloned();
        self.check(&change.state, network, old.as_ref())?;

        let name = self.name.to_ascii_lowercase();
        let holder = VirtualService::holder(&name);
        let old_addresses = old.as_ref().map(|old| old.addresses.clone()).unwrap_or_default();
        let requester = Requester::service(&holder);
        let addresses = change.choose_high_addresses(requester, &self.addresses, network, &old_addresses)?;

        for &address in old_addresses.iter().filter(|address| !addresses.contains(address)) {
            change.cool(self.network, address);
        }
        for &address in addresses.iter().filter(|address| !old_addresses.contains(address)) {
            change.keep_for(&holder, self.network, address);
        }

        let mut service = VirtualService {
            id: ServiceId::at(change.entry_index),
            network: self.network,
            name,
            selector: self.selector.clone(),
            addresses,
            sticky: self.sticky,
            declared: self.declared,
            published: Vec::new(),
            drained: Vec::new(),
            created: change.now,
            former_addresses: Vec::new(),
        };
        // A user's command takes over the service that a label has declared.
        if let Some(old) = old {
            service.id = old.id;
            service.created = old.created;
            service.published = old.published;
            service.drained = old.drained;
            service.former_addresses = old.former_addresses;
            service.former_addresses.retain(|former| !service.addresses.contains(former));
        }
        Ok(change.put_service(service))
    }
}

impl CreateService {
    /// Checks the arguments. `old`: the network's service with the same name.
    fn check(&self, state: &State, network: &Network, old: Option<&VirtualService>) -> Result<(), Rejection> {
        check_named(network)?;
        VirtualService::check_name(&self.name)?;
        if self.selector.0.is_empty() {
            let message = format!("service {} has no selector", self.name);
            return Err(Rejection::new(Reason::InvalidSelector, message, "use --select name=NAME"));
        }

        match old {
            // Only a user's command can take a service over, and only from a label.
            Some(old) if self.declared || !old.declared => {
                let message = format!("network {} has a service {} already", network.name, old.name);
                let remove = ShellCommand::new("pontoon service rm").arg(state.full_name(old));
                Err(Rejection::new(Reason::ServiceNameTaken, message, format!("use another name, or run {remove}")))
            }
            None if state.services_of(network.id).count() >= MAX_SERVICES => {
                let message = format!("network {} has {MAX_SERVICES} services already", network.name);
                Err(Rejection::new(Reason::TooLarge, message, "remove a service, or use another network"))
            }
            _ => Ok(()),
        }
    }
}

/// Arguments of [`crate::command::Command::RemoveService`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveService {
    /// Network.
    pub network: NetworkId,
    /// Service.
    pub service: ServiceId,
    /// True removes the service only if no user's command has changed the service meanwhile.
    pub declared: bool,
}

message!(RemoveService = v1::RemoveService { network, service, declared });

impl Action for RemoveService {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        describe("removed", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let service = change.service(self.network, self.service)?;

        if !self.declared || service.is_only_declared() {
            for &address in service.all_addresses() {
                change.cool(self.network, address);
            }
            change.delete(ObjectKey::VirtualService(self.network, self.service));
        }
        Ok(Outcome::VirtualService(service))
    }
}

/// Arguments of [`crate::command::Command::DrainBackend`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainBackend {
    /// Network.
    pub network: NetworkId,
    /// Service.
    pub service: ServiceId,
    /// The container's [`Endpoint::container_key`].
    pub container: String,
    /// True resumes new connections.
    pub undo: bool,
}

message!(DrainBackend = v1::DrainBackend { network, service, container, undo });

impl Action for DrainBackend {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let verb = if self.undo { "resumed" } else { "drained" };
        describe(&format!("{verb} backend {} of", Endpoint::short_id(&self.container)), outcome)
    }

    /// Also forgets the drained containers that no longer exist.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let mut service = change.service(self.network, self.service)?;
        let known: BTreeSet<_> =
            change.state.containers_of_network(self.network).map(Endpoint::container_key).collect();
        if !known.contains(&self.container) {
            let message = format!("there is no container {}", name::shown(&self.container));
            return Err(Rejection::new(Reason::EndpointNotFound, message, "see pontoon service inspect"));
        }

        service.drained.retain(|other| *other != self.container && known.contains(other));
        if !self.undo {
            service.drained.push(self.container.clone());
        }
        Ok(change.put_service(service))
    }
}

/// Describes a command for the audit log: the verb, and the service of the outcome.
fn describe(verb: &str, outcome: &Outcome) -> Option<String> {
    let Outcome::VirtualService(service) = outcome else { return None };
    Some(format!("{verb} service {} (network {})", service.name, service.network))
}

impl Changing<'_> {
    /// Returns a copy of a service.
    fn service(&self, network: NetworkId, id: ServiceId) -> Result<VirtualService, Rejection> {
        let hint = "see pontoon service ls";
        let missing = || Rejection::new(Reason::ServiceNotFound, format!("there is no service {id}"), hint);
        self.state.services.get(&(network, id)).cloned().ok_or_else(missing)
    }

    /// Writes a service if the service has changed. Returns the outcome of the command.
    fn put_service(&mut self, service: VirtualService) -> Outcome {
        if self.state.services.get(&service.key()) != Some(&service) {
            self.put(service.clone());
        }
        Outcome::VirtualService(service)
    }
}
