//! The addresses that containers had on removed networks. `docker compose down` removes a network, and the next `up`
//! creates the network again, usually with the same subnet and the same blocks.
//!
//! A draft that gives way is removed too, but its containers keep running, and still call its addresses. No other host
//! has known these addresses, so they become former addresses in this host's view only.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Network;
use pontoon_model::state::{ObjectKey, State};
use serde::{Deserialize, Serialize};

use super::stock::LastHolder;
use super::{Context, Holding, Table};
use crate::containers::compose::lasting_name;

/// Maximum number of addresses: those of 18 full blocks.
const MAX_ADDRESSES: usize = 1024;

/// Addresses on removed networks, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastAddresses(VecDeque<PastAddress>);

/// The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PastAddress {
    address: IpAddr,
    /// Name of the last holder.
    name: String,
    /// `None`: the log has had the network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    draft: Option<DraftUse>,
}

/// The use of an address on a draft. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DraftUse {
    /// The engine's id of the draft. The engine's network outlasts the draft, as the copy of another network.
    copy: String,
    /// The engine's id of the container that had the address, and still ran at the end of the draft.
    container: Option<String>,
    /// True if the last holder is a service.
    is_service: bool,
}

impl PastAddress {
    fn is_of_service(&self) -> bool {
        self.draft.as_ref().is_some_and(|draft| draft.is_service)
    }

    /// Returns the service or the container with the name of the last holder. A container of node `me` comes first.
    fn holder_on(&self, state: &State, network: NetworkId, me: NodeId) -> Option<ObjectKey> {
        if self.is_of_service() {
            return Some(ObjectKey::VirtualService(network, state.service_named(network, &self.name)?.id));
        }

        let namesakes = state.containers_of_network(network).filter(|other| lasting_name(&other.name) == self.name);
        namesakes.min_by_key(|other| other.node != me).map(|holder| ObjectKey::Endpoint(holder.id))
    }
}

impl PastAddresses {
    /// Adds the addresses of the networks that have left the table. Returns whether there were any.
    pub fn add_removed(&mut self, old: &Table, new: &Table) -> bool {
        let removed = old.holdings.iter().filter(|(network, _)| !new.holdings.contains_key(network));
        let added: Vec<PastAddress> = removed.flat_map(|(_, holding)| holding.used_addresses()).collect();
        if added.is_empty() {
            return false;
        }

        self.0.retain(|known| !added.contains(known));
        self.0.extend(added);
        self.0.drain(..self.0.len().saturating_sub(MAX_ADDRESSES));
        true
    }

    /// Returns the addresses of the containers with these names.
    #[must_use]
    pub fn of<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let names: BTreeSet<&str> = names.into_iter().map(lasting_name).collect();
        Self(self.0.iter().filter(|past| !past.is_of_service() && names.contains(&*past.name)).cloned().collect())
    }

    /// Returns whether [`Table::restore`] may have an effect on a network, for any names.
    #[doc(hidden)]
    pub fn may_return(&self, table: &Table, network: NetworkId) -> bool {
        let free = table.holdings.get(&network).map(|holding| holding.stock.free.as_slice()).unwrap_or_default();
        let unused: BTreeSet<IpAddr> =
            free.iter().filter(|free| free.last.is_none()).map(|free| free.address).collect();

        // Without free addresses, the table has not followed the grant of its block yet.
        self.0.iter().any(|past| free.is_empty() || unused.contains(&past.address))
    }

    /// Returns whether there is no address.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the addresses of the drafts that have given way, each with the container or the service that has its
    /// holder's name now.
    #[doc(hidden)]
    pub fn of_drafts(&self, state: &State, me: NodeId) -> Vec<(ObjectKey, IpAddr)> {
        let networks = self.replacements(state, me);
        let mut used = BTreeSet::new();
        let mut found = Vec::new();

        // The latest use of an address counts.
        for past in self.0.iter().rev() {
            let Some(network) = past.draft.as_ref().and_then(|draft| networks.get(&*draft.copy)) else { continue };

            let is_outside = network.subnets.iter().all(|subnet| !subnet.cidr.contains(&past.address));
            if is_outside && used.insert((network.id, past.address)) {
                found.extend(past.holder_on(state, network.id, me).map(|holder| (holder, past.address)));
            }
        }
        found
    }

    /// Adds the addresses of [`Self::of_drafts`] to a view, as former addresses. Returns the changed objects.
    #[doc(hidden)]
    pub fn lay_over(&self, view: &mut State, me: NodeId) -> Vec<ObjectKey> {
        let found = self.of_drafts(view, me);

        for (holder, address) in &found {
            let former = match *holder {
                ObjectKey::Endpoint(id) => view.endpoints.get_mut(&id).map(|own| &mut own.former_addresses),
                ObjectKey::VirtualService(network, id) => {
                    view.services.get_mut(&(network, id)).map(|own| &mut own.former_addresses)
                }
                _ => None,
            };
            if let Some(former) = former {
                former.push(*address);
            }
        }
        found.into_iter().map(|(holder, _)| holder).collect()
    }

    /// Returns the networks on which a container of a draft runs, by the engine's id of the draft. The engine keeps the
    /// draft's pools meanwhile, so no other network of these containers has the draft's addresses.
    fn replacements<'s>(&self, state: &'s State, me: NodeId) -> BTreeMap<&str, &'s Network> {
        let mut found = BTreeMap::new();

        for draft in self.0.iter().filter_map(|past| past.draft.as_ref()) {
            if let Some(container) = &draft.container
                && let Some(network) = state.network_of_engine(me, &draft.copy)
                && state.endpoints_of_container(network.id, container).any(|own| own.node == me && own.is_up())
            {
                found.insert(&*draft.copy, network);
            }
        }
        found
    }
}

impl Holding {
    /// Returns the addresses that containers have got without a wish, the oldest first, and those of a draft's services.
    fn used_addresses(&self) -> Vec<PastAddress> {
        let in_engine = self.declaration.network.as_ref().and_then(|draft| draft.request.engine.as_ref());
        let past = |address, name: &str, container, is_service| PastAddress {
            address,
            name: lasting_name(name).to_owned(),
            draft: in_engine.map(|engine| DraftUse { copy: engine.id.clone(), container, is_service }),
        };

        let mut used = Vec::new();
        for free in &self.stock.free {
            used.extend(free.last.iter().map(|last| past(free.address, &last.name, None, false)));
        }
        for own in self.rows().map(|row| &row.endpoint) {
            let running = own.container_id.as_ref().filter(|_| own.is_up());
            used.extend(own.addresses.iter().map(|address| past(*address, &own.name, running.cloned(), false)));
        }
        for service in self.declaration.services.iter().filter(|_| in_engine.is_some()) {
            used.extend(service.addresses.iter().map(|address| past(*address, &service.name, None, true)));
        }

        used.retain(|past| !self.stock.chosen.contains(&past.address));
        used
    }
}

impl Table {
    /// Treats past addresses as released on a network, if no container has had them there yet.
    pub fn restore(&mut self, context: Context<'_>, network: NetworkId, past: &PastAddresses) {
        self.follow(context, network);
        let Some(holding) = self.holdings.get_mut(&network).map(Arc::make_mut) else { return };

        // A container that has run on this network has a newer address.
        let is_new = |past: &&PastAddress| {
            !holding.has_address_for(&past.name) && holding.find(|own| own.name == past.name).is_none()
        };
        let of_new_containers: Vec<&PastAddress> = past.0.iter().filter(is_new).collect();

        let free = &mut holding.stock.free;
        for PastAddress { address, name, .. } in of_new_containers {
            let Some(position) = free.iter().position(|free| free.address == *address && free.last.is_none()) else {
                continue;
            };

            let mut restored = free.remove(position);
            restored.last = Some(LastHolder { name: name.clone(), had_usual_mac: true, index: 0 });
            free.push(restored);
        }
    }
}
