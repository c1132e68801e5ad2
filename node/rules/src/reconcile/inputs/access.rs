//! Inputs of policies, multicast and movable addresses. A network without these features has no such inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, Vni};
use pontoon_model::object::Network;
use pontoon_model::policy::PolicyMode;

use super::{Inputs, Part, Site};
use crate::containers::candidates::Candidates;
use crate::containers::facts::ServiceFacts;
use crate::dataplane::guard;
use crate::dataplane::naming::vxlan_name;
use crate::dataplane::nft::{Elements, Table};
use crate::dataplane::object::Key;
use crate::features::policy::classes::{Classes, Numbers};
use crate::features::policy::{self, Policy, table};
use crate::features::{movable, multicast};

/// Returns the guard table with the rules of policies and of multicast, as far as the cluster has such networks.
pub fn guard_table(with_targets: bool, policies: bool, multicast: bool) -> Table {
    let mut table = guard::table(with_targets);
    if policies {
        table::extend(&mut table);
    }
    if multicast {
        multicast::extend(&mut table);
    }
    table
}

/// Rights and limits of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Access {
    mode: PolicyMode,
    /// `None`: the network has no policy, or the host cannot load its rules.
    classes: Option<Classes>,
    is_host: bool,
    /// VXLAN devices through which the frames of another node's endpoint arrive.
    devices: Vec<String>,
    /// True if the endpoint's multicast has a rate limit.
    is_limited: bool,
    /// Movable addresses that the endpoint may take.
    movable: Vec<IpAddr>,
}

impl Access {
    /// Returns whether the endpoint's port must stay down, because the port would be open.
    pub(super) fn is_closed(&self) -> bool {
        self.mode == PolicyMode::Enforce && self.classes.is_none()
    }

    /// Adds the elements of an endpoint. `port`: its port on this host.
    pub(super) fn add(
        &self,
        elements: &mut Elements,
        port: Option<&String>,
        (vni, mac, addresses): (Vni, Mac, &[IpAddr]),
    ) {
        if let Some(port) = port {
            self.movable.iter().for_each(|address| guard::add_own(elements, port, mac, *address));
            if self.is_limited {
                multicast::add_sender(elements, port);
            }
        }
        let Some(classes) = self.classes else { return };
        self.devices.iter().chain(port).for_each(|port| table::add_classes(elements, port, mac, classes));
        addresses.iter().filter(|_| self.is_host).for_each(|address| table::add_host(elements, mac, *address));
        if let Some(port) = port {
            table::add_port(elements, port, (vni, self.mode), classes.server);
            table::add_local(elements, port, self.is_host);
        }
    }
}

impl Inputs {
    /// Adds the elements of the networks, and the access of their endpoints.
    pub(super) fn add_access(&mut self, site: &Site<'_>, own: &ServiceFacts) {
        let (mut numbers, has_rules) = (Numbers::default(), site.facts.unpoliced.is_none());
        for &network in site.local.iter().filter(|network| policy::needs_rules(network)) {
            let (part, mode) = (self.networks.entry(network.vni).or_default(), network.policy());
            let devices: Vec<String> = network.transports().all().map(|of| vxlan_name(network.vni, of)).collect();
            part.notes.extend(site.facts.unpoliced.iter().map(|reason| note(network, reason)));
            let mut movable = add_movable(part, site, network, own);
            let compile = || Policy::of(site.state, network, own, &self.ending).compile(site.node.id, &mut numbers);
            let compiled = (has_rules && network.is_policed()).then(compile);
            if let Some(compiled) = &compiled {
                let elements = part.table(Key::Guard);
                table::add_grants(elements, compiled);
                devices
                    .iter()
                    .for_each(|device| table::add_port(elements, device, (network.vni, mode), compiled.group));
            }
            for endpoint in site.state.endpoints_of_network(network.id) {
                let Some(inputs) = self.endpoints.get_mut(&endpoint.id) else { continue };
                inputs.access = Some(Box::new(Access {
                    mode,
                    classes: compiled.as_ref().and_then(|compiled| compiled.endpoints.get(&endpoint.id).copied()),
                    is_host: endpoint.is_host(),
                    devices: if endpoint.node == site.node.id { Vec::new() } else { devices.clone() },
                    is_limited: has_rules && network.multicast,
                    movable: movable.remove(&endpoint.id).unwrap_or_default(),
                }));
            }
        }
    }
}

/// Adds the leases of the movable addresses. Returns the addresses that each container may take.
fn add_movable(
    part: &mut Part,
    site: &Site<'_>,
    network: &Network,
    own: &ServiceFacts,
) -> BTreeMap<EndpointId, Vec<IpAddr>> {
    let (mut allowed, mut containers) = (BTreeMap::<_, Vec<_>>::new(), None);
    for of in site.state.movables_of(network.id) {
        let containers =
            containers.get_or_insert_with(|| Candidates::of(site.state, network.id, own, &BTreeSet::new()));
        of.addresses.iter().for_each(|address| guard::add_lease(part.table(Key::Guard), network.vni, *address));
        for container in movable::selected(containers, of) {
            allowed.entry(container.endpoint.id).or_default().extend(&of.addresses);
        }
    }
    allowed
}

fn note(network: &Network, reason: &str) -> String {
    let effect = match network.policy() {
        PolicyMode::Enforce => "cannot enforce the policy, and has disconnected its containers",
        PolicyMode::Audit => "cannot audit the policy",
        PolicyMode::Off => "cannot limit the rate of multicast",
    };
    format!("network {}: this host {effect}: {reason}; {}", network.name, policy::CURE)
}
