//! Selection of the scopes of a pass, from marks and from changed inputs.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, NetworkId, ServiceId, Vni};
use pontoon_model::object::Sandbox;

use super::Inputs;
use super::endpoint::EndpointInputs;
use crate::dataplane::desired::{Desired, Extent};
use crate::dataplane::naming::vxlan_name;
use crate::dataplane::object::{BridgeUse, Key, Object, Scope};
use crate::dataplane::observed::Observed;
use crate::features::services::Translations;
use crate::reconcile::diff::{Step, plan};
use crate::reconcile::scope::{Entry, Mark};

/// Scopes of a pass, besides the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// True if the pass lists the kernel's objects, and so finds objects that belong to no scope.
    lists: bool,
    pub(super) networks: BTreeSet<Vni>,
    pub(super) endpoints: BTreeSet<EndpointId>,
    /// Containers with all their objects of services.
    pub(super) clients: BTreeSet<Sandbox>,
    pub(super) services: BTreeSet<(NetworkId, ServiceId)>,
}

/// Steps of a pass, with the objects from which the steps follow.
#[derive(Debug)]
pub struct Plan {
    /// Objects that the last pass desired in the same scopes.
    pub before: BTreeMap<Key, Object>,
    /// Desired objects.
    pub desired: Desired,
    /// Observed objects.
    pub observed: Observed,
    /// Steps.
    pub steps: Vec<Step>,
    /// Work on tracked flows, after the steps.
    pub flows: Option<Translations>,
}

/// Difference between the inputs of two states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    /// The desired objects are the same.
    None,
    /// Only the firewall differs, in networks without endpoints on this node. The update can wait.
    IdleRules,
    /// Any other difference.
    Objects,
}

/// Returns the keys whose values differ between two maps.
fn changed<'a, K: Ord + Clone, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = K> {
    let removed = old.keys().filter(|key| !new.contains_key(key));
    new.iter().filter(|(key, value)| old.get(key) != Some(value)).map(|(key, _)| key).chain(removed).cloned()
}

impl Inputs {
    /// Returns the selection of all scopes.
    pub(super) fn everything(&self) -> Selection {
        let (networks, endpoints) = (self.networks.keys().copied().collect(), self.endpoints.keys().copied().collect());
        let clients = self.services.clients.keys().cloned().collect();
        Selection { lists: true, networks, endpoints, clients, services: BTreeSet::new() }
    }

    /// Compares with the inputs of an earlier state.
    pub fn change_since(&self, old: &Self) -> Difference {
        let (before, now) = (&old.host.objects, &self.host.objects);
        let others = |(key, _): &(&Key, &Object)| **key != Key::Firewall;
        let same = (&old.endpoints, &old.networks, &old.ending) == (&self.endpoints, &self.networks, &self.ending)
            && old.services == self.services;
        match (old.host.firewall(), self.host.firewall()) {
            _ if !same || before.iter().filter(others).ne(now.iter().filter(others)) => Difference::Objects,
            (before, now) if before == now => Difference::None,
            (Some(before), Some(now)) if now.differs_in_networks_only(before) => Difference::IdleRules,
            _ => Difference::Objects,
        }
    }

    /// Plans a pass over the marked scopes, and over the scopes whose inputs differ from the `old` inputs of the last pass.
    /// Plans again with more scopes if a step affects these scopes.
    ///
    /// # Errors
    /// When `observe` fails.
    pub fn plan<E>(
        &self,
        old: &Self,
        mut marks: BTreeSet<Mark>,
        mut observe: impl FnMut(&Desired) -> Result<Observed, E>,
    ) -> Result<Plan, E> {
        let mut selection = self.select(old, &marks);
        loop {
            let before = old.objects(&selection);
            let desired = self.desired(&before, &selection);
            let observed = observe(&desired)?.within(&desired);
            let steps = plan(&desired, &observed);
            let count = marks.len();
            marks.extend(
                steps.iter().filter_map(Mark::affected_by).chain(observed.disturbed.then_some(Mark::Everything)),
            );
            marks.extend(steps.iter().filter_map(|step| self.incomplete_client(step, &selection)));
            match (marks.len() > count).then(|| self.select(old, &marks)) {
                Some(wider) if wider != selection => selection = wider,
                _ => {
                    let flows = self.services.stale_flows(&old.services, &steps);
                    return Ok(Plan { before: before.objects, desired, observed, steps, flows });
                }
            }
        }
    }

    /// Returns the mark of a container in which a step would write a new table with only the selected services.
    fn incomplete_client(&self, step: &Step, selection: &Selection) -> Option<Mark> {
        let is_edit = matches!(step, Step::Change { from: Object::Table(from), .. } if from.altered.is_none());
        let sandbox = step.object().sandbox().filter(|sandbox| !is_edit && !selection.clients.contains(sandbox))?;
        Some(Mark::Endpoint(self.services.clients.get(sandbox)?.0.first()?.endpoint))
    }

    /// Selects the changed services, and the clients that have changed or have a selected endpoint. A pass over
    /// everything also finds the tables that an earlier daemon has left in other containers.
    fn select_services(&self, old: &Self, marks: &BTreeSet<Mark>, selection: &mut Selection) {
        selection.services.extend(changed(&old.services.pools, &self.services.pools));
        selection.clients.extend(changed(&old.services.clients, &self.services.clients));
        let marked =
            self.clients().filter(|(id, _)| marks.contains(&Mark::Clients) || selection.endpoints.contains(id));
        selection.clients.extend(marked.map(|(_, sandbox)| sandbox.clone()));
        if marks.contains(&Mark::Everything) {
            let known: BTreeSet<&str> = self.clients().map(|(_, sandbox)| sandbox.key.as_str()).collect();
            let all = self.endpoints.values().filter_map(EndpointInputs::sandbox);
            selection.clients.extend(all.filter(|of| !of.is_host() && !known.contains(of.key.as_str())).cloned());
        }
    }

    fn select(&self, old: &Self, marks: &BTreeSet<Mark>) -> Selection {
        let all = || old.endpoints.values().chain(self.endpoints.values());
        let mut selection = Selection::default();
        selection.networks.extend(changed(&old.networks, &self.networks));
        selection.endpoints.extend(changed(&old.endpoints, &self.endpoints));
        selection.endpoints.extend(old.ending.symmetric_difference(&self.ending));
        let mut entries = BTreeMap::new();
        for mark in marks {
            match *mark {
                Mark::Host | Mark::Overlay | Mark::Clients => {}
                Mark::Everything | Mark::Listing => selection.lists = true,
                Mark::Devices(vni) | Mark::Network(vni) => selection.networks.extend([vni]),
                Mark::Endpoint(id) => selection.endpoints.extend([id]),
                // Of two marks for an entry, the mark of a possible stray comes last.
                Mark::Entry(vni, entry, is_new) => entries.extend([((vni, entry), is_new)]),
            }
        }
        selection.add_owners(all(), entries);
        let is_marked = |endpoint: &&EndpointInputs| {
            marks.contains(&Mark::Everything)
                || marks.contains(&Mark::Network(endpoint.vni))
                || selection.lists && endpoint.sandbox().is_none()
                // The notes of a pass must be complete.
                || endpoint.has_note()
        };
        let marked: Vec<EndpointId> = all().filter(is_marked).map(|endpoint| endpoint.id).collect();
        selection.endpoints.extend(marked);
        // A look into a sandbox sees all its interfaces. An endpoint that has moved joins two sandboxes.
        loop {
            let selected = || all().filter(|endpoint| selection.endpoints.contains(&endpoint.id));
            let sandboxes: BTreeSet<&Sandbox> = selected().filter_map(EndpointInputs::sandbox).collect();
            selection.networks.extend(selected().map(|endpoint| endpoint.vni));
            let (count, inside) = (selection.endpoints.len(), |of| sandboxes.contains(of));
            selection.endpoints.extend(all().filter(|of| of.sandbox().is_some_and(inside)).map(|of| of.id));
            if selection.endpoints.len() == count {
                break;
            }
        }
        selection.networks.extend(old.networks.keys().chain(self.networks.keys()).filter(|_| selection.lists));
        self.select_services(old, marks, &mut selection);
        selection
    }

    /// Returns the objects of a selection, with the extent to observe. `before`: its objects at the last pass.
    fn desired(&self, before: &Desired, selection: &Selection) -> Desired {
        let mut desired = self.objects(selection);
        let mut extent = Extent { only: !selection.lists, ..Extent::default() };
        if selection.lists {
            let endpoints = self.endpoints.keys().filter(|id| !selection.endpoints.contains(id)).copied().collect();
            extent.add(&self.objects(&Selection { endpoints, ..Selection::default() }));
        } else {
            [before, &desired].into_iter().for_each(|objects| extent.add(objects));
            extent.keys.extend(self.possible_keys(selection));
        }
        extent.clients = std::mem::take(&mut desired.extent.clients);
        extent.clients.extend(selection.clients.iter().map(|sandbox| (sandbox.clone(), true)));
        for (key, object) in before.objects.iter().chain(&desired.objects) {
            if let Object::Table(table) = object
                && object.sandbox().is_some()
                && !extent.has_all_elements(key)
            {
                extent.elements.entry(key.clone()).or_default().extend(table.elements.clone());
            }
        }
        desired.extent = extent;
        desired
    }

    /// Returns the keys that the selected scopes could have, whatever the state is.
    fn possible_keys(&self, selection: &Selection) -> Vec<Key> {
        let mut keys = Vec::new();
        for &vni in &selection.networks {
            keys.push(Key::Bridge(BridgeUse::Overlay(vni)));
            for transport in [Transport::Plain, Transport::Encrypted] {
                keys.extend([Key::Vxlan(vni, transport), Key::Accelerator(vxlan_name(vni, transport))]);
            }
        }
        for &id in &selection.endpoints {
            let port = self.names.port(false, id);
            keys.extend([Key::Veth(false, id), Key::Veth(true, id), Key::Station(id), Key::Accelerator(port)]);
            let Some(&EndpointInputs { vni, mac, ref addresses, .. }) = self.endpoints.get(&id) else { continue };
            for transport in [Transport::Plain, Transport::Encrypted] {
                keys.push(Key::Fdb(vni, transport, mac));
                keys.extend(addresses.iter().map(|address| Key::Neighbour(vni, transport, *address)));
            }
        }
        keys
    }
}

impl Selection {
    /// Selects the owners of entries. A new entry without an owner needs a listing.
    fn add_owners<'a>(
        &mut self,
        endpoints: impl Iterator<Item = &'a EndpointInputs>,
        mut entries: BTreeMap<(Vni, Entry), bool>,
    ) {
        if entries.is_empty() {
            return;
        }
        for endpoint in endpoints {
            let owned = endpoint.addresses.iter().copied().map(Entry::Address).chain([Entry::Mac(endpoint.mac)]);
            if owned.filter_map(|entry| entries.remove(&(endpoint.vni, entry))).count() > 0 {
                self.endpoints.insert(endpoint.id);
            }
        }
        // The entries of the probe network belong to the network itself.
        self.networks.extend(entries.keys().map(|(vni, _)| *vni));
        self.lists |= entries.into_values().any(|is_new| is_new);
    }
}

impl Extent {
    fn add(&mut self, desired: &Desired) {
        for (key, object) in &desired.objects {
            match object {
                _ if object.scope() == Scope::Services => continue,
                Object::Table(table) => self.elements.entry(key.clone()).or_default().extend(table.elements.clone()),
                Object::Station(station) if !self.stations.contains(station) && self.only => {
                    self.stations.push(station.clone())
                }
                _ => {}
            }
            self.keys.insert(key.clone());
        }
    }
}
