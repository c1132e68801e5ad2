//! The namespaces whose queries the daemon should answer, with their endpoints.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_store::model::id::EndpointId;

/// Wanted namespaces, by their path.
#[derive(Debug, Default)]
pub(super) struct WantedNamespaces {
    endpoints: BTreeMap<String, BTreeSet<EndpointId>>,
    /// The content of `endpoints`, sorted by endpoint. This form is much cheaper to derive and to compare.
    clients: Vec<(EndpointId, String)>,
}

impl WantedNamespaces {
    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        self.endpoints.keys()
    }

    /// Returns the endpoints in a namespace; `None` if the namespace is not wanted.
    pub(super) fn endpoints_in(&self, netns: &str) -> Option<&BTreeSet<EndpointId>> {
        self.endpoints.get(netns)
    }

    /// Returns the endpoints with their namespaces, sorted.
    pub(super) fn clients(&self) -> &[(EndpointId, String)] {
        &self.clients
    }

    /// Takes a sorted list of all endpoints with their namespaces. Returns the namespaces whose endpoints have changed.
    pub(super) fn update(&mut self, clients: &[(EndpointId, &str)]) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        if self.clients.iter().map(|(id, netns)| (*id, netns.as_str())).eq(clients.iter().copied()) {
            return changed;
        }

        let is_gone = |(id, netns): &mut (EndpointId, String)| clients.binary_search(&(*id, netns)).is_err();
        for (id, netns) in self.clients.extract_if(.., is_gone) {
            if self.endpoints.get_mut(&netns).is_some_and(|endpoints| endpoints.remove(&id) && endpoints.is_empty()) {
                self.endpoints.remove(&netns);
            }
            changed.insert(netns);
        }

        // Both lists are sorted, and the new list has each entry of the old one by now.
        for (position, &(id, netns)) in clients.iter().enumerate() {
            if self.clients.get(position).is_none_or(|(own, at)| *own != id || at != netns) {
                self.clients.insert(position, (id, netns.to_owned()));
                self.endpoints.entry(netns.to_owned()).or_default().insert(id);
                changed.insert(netns.to_owned());
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    const PATHS: [&str; 3] = ["/a", "/b", "/c"];

    proptest! {
        #[test]
        fn updates_end_like_a_whole_derivation_and_name_only_the_changed_namespaces(
            lists in vec(btree_set((0..5_u64, 0..PATHS.len()), 0..8), 1..8),
        ) {
            let mut wanted = WantedNamespaces::default();

            for list in lists {
                let clients = Vec::from_iter(list.into_iter().map(|(id, path)| (EndpointId(id), PATHS[path])));
                let mut whole: BTreeMap<String, BTreeSet<EndpointId>> = BTreeMap::new();
                for &(id, path) in &clients {
                    whole.entry(path.to_owned()).or_default().insert(id);
                }
                let differing = PATHS.into_iter().filter(|path| wanted.endpoints_in(path) != whole.get(*path));
                let differing = BTreeSet::from_iter(differing.map(str::to_owned));

                prop_assert_eq!(wanted.update(&clients), differing);
                prop_assert_eq!(&wanted.endpoints, &whole);
                prop_assert!(wanted.clients().iter().map(|(id, path)| (*id, path.as_str())).eq(clients));
            }
        }
    }
}
