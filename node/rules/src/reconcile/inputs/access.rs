//! Inputs of policies, multicast and movable addresses. A network without these features has no such inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::EndpointId;
use pontoon_model::object::Network;
use pontoon_model::policy::PolicyMode;

use super::{Inputs, Part, Site};
use crate::cluster::notice::Notice;
use crate::containers::candidates::Candidates;
use crate::containers::facts::ContainerFacts;
use crate::dataplane::guard::{self, EndpointIdentity};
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
    /// Mode of the network's policy.
    mode: PolicyMode,
    /// `None`: the network has no policy, or the host cannot load its rules.
    classes: Option<Classes>,
    /// True if the endpoint is a host link.
    is_host: bool,
    /// VXLAN devices through which the frames of another node's endpoint arrive.
    devices: Vec<String>,
    /// True if the endpoint's multicast has a rate limit.
    is_limited: bool,
    /// Movable addresses that the endpoint may take.
    movable: Vec<IpAddr>,
}

impl Access {
    /// Returns whether the endpoint's port must stay down, because the host cannot enforce the network's policy.
    pub(super) fn is_closed(&self) -> bool {
        self.mode == PolicyMode::Enforce && self.classes.is_none()
    }

    /// Adds the elements of an endpoint. `local_port`: the endpoint's port, if the endpoint is on this host.
    pub(super) fn add(&self, elements: &mut Elements, local_port: Option<&String>, identity: EndpointIdentity<'_>) {
        let EndpointIdentity { vni, mac, addresses } = identity;

        if let Some(port) = local_port {
            for address in &self.movable {
                guard::add_own(elements, port, mac, *address);
            }
            if self.is_limited {
                multicast::add_sender(elements, port);
            }
        }

        let Some(classes) = self.classes else { return };
        for port in self.devices.iter().chain(local_port) {
            table::add_classes(elements, port, mac, classes);
        }
        if self.is_host {
            for address in addresses {
                table::add_host(elements, mac, *address);
            }
        }
        if let Some(port) = local_port {
            table::add_port(elements, port, (vni, self.mode), classes.server);
            table::add_local(elements, port, self.is_host);
        }
    }
}

impl Inputs {
    /// Adds the elements and the permits of the networks, and the access of their endpoints.
    pub(super) fn add_access(&mut self, site: &Site<'_>, facts: &ContainerFacts) {
        let can_police = site.facts.unpoliced.is_none();
        // All networks share the guard table, so their classes and grants need distinct numbers.
        let mut numbers = Numbers::default();
        let mut permits = Vec::new();

        for &network in site.local_networks.iter().filter(|network| policy::needs_rules(network)) {
            let vni = network.vni;
            let mode = network.policy();
            let devices: Vec<String> = network.transports().all().map(|transport| vxlan_name(vni, transport)).collect();

            let part = self.networks.entry(vni).or_default();
            if let Some(reason) = &site.facts.unpoliced {
                part.notes.push(missing_rules_note(network, reason));
            }
            let mut movable = add_movable(part, site, network, facts);

            let compiled = if can_police && network.is_policed() {
                Some(Policy::of(site.state, network, facts, &self.ending).compile(site.node.id, &mut numbers))
            } else {
                None
            };
            if let Some(compiled) = &compiled {
                permits.extend(compiled.permits());

                let elements = part.table(Key::Guard);
                table::add_pairs(elements, compiled);
                for device in &devices {
                    table::add_port(elements, device, (vni, mode), compiled.group);
                }
            }

            for endpoint in site.state.endpoints_of_network(network.id) {
                let Some(inputs) = self.endpoints.get_mut(&endpoint.id) else { continue };
                let access = Access {
                    mode,
                    classes: compiled.as_ref().and_then(|compiled| compiled.endpoints.get(&endpoint.id).copied()),
                    is_host: endpoint.is_host(),
                    devices: if endpoint.node == site.node.id { Vec::new() } else { devices.clone() },
                    is_limited: can_police && network.multicast,
                    movable: movable.remove(&endpoint.id).unwrap_or_default(),
                };

                if inputs.access.as_deref() != Some(&access) {
                    Arc::make_mut(inputs).access = Some(Box::new(access));
                }
            }
        }

        self.permits = permits.into_iter().collect();
    }
}

/// Adds the leases of the movable addresses. Returns the addresses that each container may take.
fn add_movable(
    part: &mut Part,
    site: &Site<'_>,
    network: &Network,
    facts: &ContainerFacts,
) -> BTreeMap<EndpointId, Vec<IpAddr>> {
    let mut allowed = BTreeMap::<_, Vec<_>>::new();
    // Computed at the first use, so that a network without movable addresses costs nothing.
    let mut candidates = None;

    for movable in site.state.movables_of(network.id) {
        let candidates =
            candidates.get_or_insert_with(|| Candidates::of(site.state, network.id, facts, &BTreeSet::new()));

        for address in &movable.addresses {
            guard::add_lease(part.table(Key::Guard), network.vni, *address);
        }
        for container in movable::selected(candidates, movable) {
            allowed.entry(container.endpoint.id).or_default().extend(&movable.addresses);
        }
    }
    allowed
}

/// Returns the note for a network whose rules this host cannot load.
fn missing_rules_note(network: &Network, reason: &str) -> Notice {
    let effect = match network.policy() {
        PolicyMode::Enforce => "cannot enforce the policy, and has disconnected its containers",
        PolicyMode::Audit => "cannot audit the policy",
        PolicyMode::Off => "cannot limit the rate of multicast",
    };
    Notice::new(format!("network {}: this host {effect}: {reason}", network.name), policy::CURE)
}
