//! The former addresses of containers: the free addresses whose last holder had the name of a present container.
//!
//! Before version 29, Docker does not say which of several starting containers asks for an address, so each gets a new
//! one. Programs that have resolved a name once still call the old address, and their kernels translate it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::NetworkId;
use pontoon_model::level::FORMER_ADDRESSES;
use pontoon_model::object::Endpoint;
use pontoon_model::owner::Owner;
use pontoon_model::report::Row;

use super::stock::{FreeAddress, LastHolder, Stock};
use super::{Context, Holding, Step};
use crate::containers::compose::lasting_name;

impl Step<'_> {
    /// Derives the former addresses of each row from the stock.
    pub(super) fn update_former_addresses(&mut self) {
        if !self.context.replica.has_level(FORMER_ADDRESSES) {
            return;
        }

        let mut released = self.released_by_name();
        let mut changed = Vec::new();
        for row in self.holding.rows().filter(|row| row.endpoint.owner() == Owner::Engine) {
            // An address leads to one row only, even while Compose has two containers for one name.
            let own = released.remove(lasting_name(&row.endpoint.name)).unwrap_or_default();
            let former_addresses = if own.is_empty() { Vec::new() } else { self.most_needed(&row.endpoint, &own) };

            if former_addresses != row.endpoint.former_addresses {
                changed.push(Row { endpoint: Endpoint { former_addresses, ..row.endpoint.clone() }, ..row.clone() });
            }
        }

        for row in changed {
            self.holding.insert(row);
        }
    }

    /// Returns the released addresses by the name of their last holder, the oldest first. An address that a user has
    /// chosen or reserved is the user's to move.
    fn released_by_name(&self) -> BTreeMap<&str, Vec<&FreeAddress>> {
        let stock = &self.holding.stock;
        let mut released = BTreeMap::<_, Vec<_>>::new();

        for free in &stock.free {
            if let Some(last) = &free.last
                && !stock.chosen.contains(&free.address)
                && self.reservation(free.address).is_none()
            {
                released.entry(lasting_name(&last.name)).or_default().push(free);
            }
        }
        released
    }

    /// Orders the released addresses of a container by the chance that a program still calls them: the latest, the
    /// first, those that were current at the start of a running client, and then the others from the latest.
    fn most_needed(&self, server: &Endpoint, released: &[&FreeAddress]) -> Vec<IpAddr> {
        let mut ranked = Vec::new();

        for subnet in &self.network.subnets {
            let own: Vec<&FreeAddress> =
                released.iter().copied().filter(|free| subnet.cidr.contains(&free.address)).collect();
            let known_to_clients = if own.len() > 2 { self.current_at_starts(server, &own) } else { BTreeSet::new() };

            let ends = own.last().into_iter().chain(own.first());
            let known = known_to_clients.into_iter().filter_map(|position| own.get(position));
            let mut listed = BTreeSet::new();
            let addresses = ends.chain(known).chain(own.iter().rev()).map(|free| free.address);

            ranked.extend(addresses.filter(|address| listed.insert(*address)).take(Endpoint::MAX_FORMER).enumerate());
        }

        // The families take turns, so that the position in the list tells the need.
        ranked.sort();
        ranked.into_iter().map(|(_, address)| address).collect()
    }

    /// Returns the position of the address that the server had at the start of each other running container.
    fn current_at_starts(&self, server: &Endpoint, released: &[&FreeAddress]) -> BTreeSet<usize> {
        let endpoints = self.context.replica.endpoints_of_network(self.network.id);
        let clients = endpoints.filter(|client| client.is_up() && client.id != server.id);

        let was_current = |free: &FreeAddress, client: &Endpoint| {
            free.last.as_ref().is_some_and(|last| last.index >= client.epoch.index().0)
        };
        clients.filter_map(|client| released.iter().position(|free| was_current(free, client))).collect()
    }
}

impl Holding {
    /// Returns the need of each former address. The node first gives away the address with the lowest need.
    pub(super) fn needs(&self, context: Context<'_>, network: NetworkId) -> BTreeMap<IpAddr, usize> {
        let has_moved = |last: &LastHolder| {
            let name = lasting_name(&last.name).to_ascii_lowercase();
            context.replica.endpoints_called(network, &name).any(|other| other.is_up() && other.node != context.me)
        };
        let of_other_hosts = self.stock.free.iter().filter(|free| free.last.as_ref().is_some_and(has_moved));

        let lists = self.rows().map(|row| row.endpoint.former_addresses.iter().copied());
        let of_rows = lists.flat_map(|addresses| addresses.zip((0..=usize::MAX).rev()));

        of_other_hosts.map(|free| (free.address, 0)).chain(of_rows).collect()
    }

    /// Returns whether a stopped or removed container with this name has left an address.
    pub fn has_address_for(&self, name: &str) -> bool {
        self.find(|own| !own.is_up() && lasting_name(&own.name) == lasting_name(name)).is_some()
            || self.stock.free.iter().any(|free| free.was_held_by(Some(name)))
    }
}

impl Stock {
    /// Lets the former addresses of a container follow its new name.
    pub(super) fn rename(&mut self, old: &str, new: &str) {
        let holders = self.free.iter_mut().filter_map(|free| free.last.as_mut());
        for last in holders.filter(|last| last.name == old) {
            new.clone_into(&mut last.name);
        }
    }
}
