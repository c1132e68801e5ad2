//! Selection of the scopes of a pass, from marks and from changed inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, NetworkId, Vni};
use pontoon_model::object::Sandbox;

use super::Inputs;
use super::endpoint::EndpointInputs;
use crate::dataplane::desired::{Desired, Extent};
use crate::dataplane::naming::vxlan_name;
use crate::dataplane::object::{BridgeUse, Key, Object, Place, Scope};
use crate::dataplane::observed::Observed;
use crate::features::policy::permits::Permit;
use crate::features::services::Translations;
use crate::features::services::client::{Client, PoolKey};
use crate::reconcile::diff::{Step, plan};
use crate::reconcile::scope::{Entry, Mark};

/// Number of changed endpoints above which a listing is cheaper than their lookups, if they are most of all endpoints.
const MAX_LOOKUPS: usize = 128;

/// Scopes of a pass, besides the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// True if the pass lists the kernel's objects, and so finds objects that belong to no scope.
    needs_listing: bool,
    pub(super) networks: BTreeSet<Vni>,
    pub(super) endpoints: BTreeSet<EndpointId>,
    /// Containers with all their objects of services.
    pub(super) clients: BTreeSet<Sandbox>,
    /// Services whose elements are selected in all clients.
    pub(super) services: BTreeSet<(NetworkId, PoolKey)>,
    pub(super) permits: BTreeSet<Permit>,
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
    let added_or_changed = new.iter().filter(|(key, value)| old.get(key) != Some(value)).map(|(key, _)| key);
    let removed = old.keys().filter(|key| !new.contains_key(key));

    added_or_changed.chain(removed).cloned()
}

fn without_firewall(desired: &Desired) -> impl Iterator<Item = (&Key, &Object)> {
    desired.objects.iter().filter(|(key, _)| **key != Key::Firewall)
}

impl Inputs {
    /// Returns the selection of all scopes.
    pub(super) fn everything(&self) -> Selection {
        Selection {
            needs_listing: true,
            networks: self.networks.keys().copied().collect(),
            endpoints: self.endpoints.keys().copied().collect(),
            clients: self.services.clients.keys().cloned().collect(),
            // The clients already include the elements of all services.
            services: BTreeSet::new(),
            permits: self.permits.clone(),
        }
    }

    /// Compares with the inputs of an earlier state.
    pub fn change_since(&self, old: &Self) -> Difference {
        let has_same_scopes = old.endpoints == self.endpoints
            && old.networks == self.networks
            && old.ending == self.ending
            && old.permits == self.permits
            && old.services == self.services;
        if !has_same_scopes || without_firewall(&old.host).ne(without_firewall(&self.host)) {
            return Difference::Objects;
        }

        match (old.host.firewall(), self.host.firewall()) {
            (before, now) if before == now => Difference::None,
            (Some(before), Some(now)) if now.differs_in_networks_only(before) => Difference::IdleRules,
            _ => Difference::Objects,
        }
    }

    /// Plans a pass over the marked scopes, and over the scopes whose inputs differ from the `old` inputs of the last
    /// pass. If a step affects further scopes, plans again with these scopes.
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

        // The loop ends, because each further round needs a new mark.
        loop {
            let before = old.objects(&selection);
            let mut desired = self.desired(&before, &selection);
            let observed = observe(&desired)?.within(&desired);
            self.follow_ipv6_switches(&mut desired, &observed);
            self.follow_outer_ports(&mut desired, &observed);
            let steps = plan(&desired, &observed);

            let known_marks = marks.len();
            marks.extend(steps.iter().filter_map(Mark::affected_by));
            if observed.disturbed {
                marks.insert(Mark::Everything);
            }
            marks.extend(steps.iter().filter_map(|step| self.incomplete_client(step, &selection)));

            if marks.len() > known_marks {
                let wider = self.select(old, &marks);
                if wider != selection {
                    selection = wider;
                    continue;
                }
            }

            let flows = self.services.stale_flows(&old.services, &steps);
            return Ok(Plan { before: before.objects, desired, observed, steps, flows });
        }
    }

    /// Returns the mark of a container in which a step would write a new table with only the selected services.
    fn incomplete_client(&self, step: &Step, selection: &Selection) -> Option<Mark> {
        let sandbox = step.object().sandbox()?;
        if step.changes_only_elements() || selection.clients.contains(sandbox) {
            return None;
        }

        // The mark of any of its endpoints selects the whole container.
        let Client(interfaces) = self.services.clients.get(sandbox)?;
        Some(Mark::Endpoint(interfaces.first()?.endpoint))
    }

    /// Returns the scopes that are marked, or whose inputs differ from the `old` inputs.
    fn select(&self, old: &Self, marks: &BTreeSet<Mark>) -> Selection {
        let mut selection = Selection::default();
        selection.networks.extend(changed(&old.networks, &self.networks));
        selection.endpoints.extend(changed(&old.endpoints, &self.endpoints));
        selection.endpoints.extend(old.ending.symmetric_difference(&self.ending));
        selection.permits.extend(old.permits.symmetric_difference(&self.permits));

        selection.needs_listing = selection.endpoints.len() > MAX_LOOKUPS.max(self.endpoints.len() / 2);
        self.select_marked(old, marks, &mut selection);
        self.select_whole_sandboxes(old, &mut selection);
        if selection.needs_listing {
            selection.networks.extend(old.networks.keys().chain(self.networks.keys()));
            selection.permits.extend(&self.permits);
        }

        // The clients come last, because they depend on the selected endpoints.
        self.select_services(old, marks, &mut selection);
        selection
    }

    /// Returns the endpoints of the `old` and of these inputs. An endpoint that is in both appears twice.
    fn old_and_new_endpoints<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = &'a EndpointInputs> {
        old.endpoints.values().chain(self.endpoints.values()).map(Arc::as_ref)
    }

    /// Selects the networks and the endpoints that the marks name, and the endpoints with a note.
    fn select_marked(&self, old: &Self, marks: &BTreeSet<Mark>, selection: &mut Selection) {
        let mut entries = BTreeMap::new();
        for mark in marks {
            match *mark {
                // Every pass includes the host and the overlay. `select_services` selects the clients.
                Mark::Host | Mark::Overlay | Mark::Clients => {}
                Mark::Everything | Mark::Listing => selection.needs_listing = true,
                Mark::Devices(vni) | Mark::Network(vni) => {
                    selection.networks.insert(vni);
                }
                Mark::Endpoint(id) => {
                    selection.endpoints.insert(id);
                }
                // Of two marks for an entry, the mark of a possible orphan comes last in the set, and so wins.
                Mark::Entry(vni, entry, is_new) => {
                    entries.insert((vni, entry), is_new);
                }
            }
        }
        selection.add_owners(self.old_and_new_endpoints(old), entries);

        for endpoint in self.old_and_new_endpoints(old) {
            let is_marked = marks.contains(&Mark::Everything)
                || marks.contains(&Mark::Network(endpoint.vni))
                || (selection.needs_listing && endpoint.sandbox().is_none());

            // The notes of a pass must be complete.
            if is_marked || endpoint.has_note() {
                selection.endpoints.insert(endpoint.id);
            }
        }
    }

    /// Selects all endpoints in the sandboxes of the selected endpoints, because the observation of a sandbox has all
    /// its interfaces. Also selects the networks of the selected endpoints.
    fn select_whole_sandboxes(&self, old: &Self, selection: &mut Selection) {
        // An endpoint that has moved has an old and a new sandbox, so an added endpoint can add a further sandbox.
        loop {
            let mut sandboxes = BTreeSet::new();
            for endpoint in self.old_and_new_endpoints(old) {
                if selection.endpoints.contains(&endpoint.id) {
                    sandboxes.extend(endpoint.sandbox());
                    selection.networks.insert(endpoint.vni);
                }
            }

            let mut has_grown = false;
            for endpoint in self.old_and_new_endpoints(old) {
                if endpoint.sandbox().is_some_and(|sandbox| sandboxes.contains(sandbox)) {
                    has_grown |= selection.endpoints.insert(endpoint.id);
                }
            }
            if !has_grown {
                return;
            }
        }
    }

    /// Selects the changed services, and the clients that have changed or have a selected endpoint.
    fn select_services(&self, old: &Self, marks: &BTreeSet<Mark>, selection: &mut Selection) {
        selection.services.extend(changed(&old.services.pools, &self.services.pools));
        selection.clients.extend(changed(&old.services.clients, &self.services.clients));

        for (endpoint, sandbox) in self.clients() {
            if marks.contains(&Mark::Clients) || selection.endpoints.contains(&endpoint) {
                selection.clients.insert(sandbox.clone());
            }
        }

        // A pass over everything also finds the tables that an earlier daemon has left in other containers.
        if marks.contains(&Mark::Everything) {
            let client_keys: BTreeSet<&str> = self.clients().map(|(_, sandbox)| sandbox.key.as_str()).collect();
            for sandbox in self.endpoints.values().filter_map(|endpoint| endpoint.sandbox()) {
                if !sandbox.is_host() && !client_keys.contains(sandbox.key.as_str()) {
                    selection.clients.insert(sandbox.clone());
                }
            }
        }
    }

    /// Returns the objects of a selection, with the extent to observe. `before`: its objects at the last pass.
    fn desired(&self, before: &Desired, selection: &Selection) -> Desired {
        let mut desired = self.objects(selection);

        let mut extent = Extent { only: !selection.needs_listing, ..Extent::default() };
        if selection.needs_listing {
            // The extent names the exclusions. The plan would otherwise remove the objects of the other endpoints.
            let others = self.endpoints.keys().filter(|id| !selection.endpoints.contains(id)).copied().collect();
            extent.add(&self.objects(&Selection { endpoints: others, ..Selection::default() }));
        } else {
            // The extent names the lookups. The former objects are among them, so that the plan can remove them.
            extent.add(before);
            extent.add(&desired);
            extent.keys.extend(self.possible_keys(selection));
        }

        extent.clients = std::mem::take(&mut desired.extent.clients);
        extent.clients.extend(selection.clients.iter().map(|sandbox| (sandbox.clone(), true)));

        // In the other clients, the pass observes only the former and the desired elements of the selected services.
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

    /// Returns the keys that the selected scopes could have in any state.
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

            let Some(&EndpointInputs { vni, mac, ref addresses, .. }) = self.endpoints.get(&id).map(Arc::as_ref) else {
                continue;
            };
            for transport in [Transport::Plain, Transport::Encrypted] {
                keys.push(Key::Fdb(vni, transport, mac));
                keys.extend(addresses.iter().map(|address| Key::Neighbour(vni, transport, *address)));
            }
        }
        keys
    }
}

impl Selection {
    /// Selects the owners of marked entries. The value of an entry is true if the entry is new.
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
            for entry in owned {
                if entries.remove(&(endpoint.vni, entry)).is_some() {
                    self.endpoints.insert(endpoint.id);
                }
            }
        }

        // No endpoint owns the remaining entries. The entries of the probe network belong to the network itself.
        self.networks.extend(entries.keys().map(|(vni, _)| *vni));
        // A new entry may be an orphan, and only a listing finds orphans.
        self.needs_listing |= entries.into_values().any(|is_new| is_new);
    }
}

impl Extent {
    /// Adds the keys and the elements of the objects. Omits the objects of services, which `clients` covers.
    fn add(&mut self, desired: &Desired) {
        for (key, object) in &desired.objects {
            if object.scope() == Scope::Services {
                continue;
            }

            match object {
                // Every pass has all elements of the host's tables.
                Object::Table(table) if table.place == Place::Host => {}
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
