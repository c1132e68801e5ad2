//! The [`Details`] of Docker's containers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::containers::details::{ContainerDetails, DetailChanges, Details, EndpointDetails};
use crate::containers::facts::RunningContainer;
use crate::containers::labels::limits;
use crate::containers::seen::{Inspected, NetworkKind, Observation, SeenAttachment, SeenContainer};
use crate::features::dns::{DEFAULT_BRIDGE, Rank};

/// Returns the changes that bring `details` up to the observation `now`. Containers that are the same in the previous
/// observation `before` need no new details, unless the networks have changed.
pub fn detail_changes(details: &Details, before: &Observation, now: &Observation) -> DetailChanges {
    let earlier = by_id(before);
    let present = by_id(now);

    let gone = details.containers().iter().filter(|(id, old)| old.runtime.is_none() && !present.contains_key(id));
    let mut changes: DetailChanges = gone.map(|(id, _)| (id.clone(), None)).collect();

    let is_unchanged = |on: &SeenAttachment| before.inspected.get(&on.endpoint) == now.inspected.get(&on.endpoint);
    let has_same_networks = before.seen.networks == now.seen.networks
        && before.kinds == now.kinds
        && before.internal_has_gateway == now.internal_has_gateway;
    for (id, container) in present {
        if has_same_networks && earlier.get(id) == Some(&container) && container.attachments.iter().all(is_unchanged) {
            continue;
        }

        let new = container_details(now, container);
        if details.containers().get(id).is_none_or(|old| **old != new) {
            changes.insert(id.clone(), Some(new));
        }
    }
    changes
}

/// Returns the changes that bring the `details` of the containers with these ids up to an observation.
#[doc(hidden)]
pub fn detail_changes_of(details: &Details, now: &Observation, ids: &BTreeSet<String>) -> DetailChanges {
    let mut changes = DetailChanges::new();

    for id in ids {
        let old = details.containers().get(id);
        let present = now.seen.containers.iter().find(|container| container.id == *id);
        let new = present.map(|container| container_details(now, container));

        let has_changed = match &new {
            Some(new) => old.is_none_or(|old| **old != *new),
            None => old.is_some_and(|old| old.runtime.is_none()),
        };
        if has_changed {
            changes.insert(id.clone(), new);
        }
    }
    changes
}

fn by_id(observed: &Observation) -> BTreeMap<&String, &SeenContainer> {
    observed.seen.containers.iter().map(|container| (&container.id, container)).collect()
}

/// Returns the details of a container, with its inspected endpoints.
fn container_details(observed: &Observation, container: &SeenContainer) -> ContainerDetails {
    let attachments = container.attachments.iter().filter(|_| !container.idle);
    let mut inspected: Vec<_> =
        attachments.filter_map(|on| Some((on, observed.inspected.get(&on.endpoint)?))).collect();
    inspected.sort_by_key(|(attachment, facts)| rank(observed, attachment, facts));

    let is_ours = |id: &str| observed.seen.networks.iter().any(|network| network.ours && network.id == id);
    let endpoints = inspected.into_iter().map(|(attachment, facts)| EndpointDetails {
        engine_id: attachment.endpoint.clone(),
        network: attachment.name.clone(),
        has_engine_names: !is_ours(&attachment.network) && attachment.name != DEFAULT_BRIDGE,
        families: facts.families.clone(),
        links: attachment.links.clone(),
        container: RunningContainer {
            id: container.id.clone(),
            name: container.name.clone(),
            aliases: attachment.aliases.clone(),
            netns: facts.netns.clone(),
            health: None,
            labels: limits::usable(&container.name, &facts.labels),
            stopping: facts.stopping,
        },
    });

    ContainerDetails {
        name: container.name.clone(),
        runtime: None,
        is_running: !container.idle,
        endpoints: endpoints.collect(),
    }
}

/// Returns the rank of a container's network.
fn rank<'a>(observed: &Observation, attachment: &'a SeenAttachment, inspected: &Inspected) -> Rank<'a> {
    let NetworkKind { internal, of_swarm } = observed.kinds.get(&attachment.network).copied().unwrap_or_default();
    let gateways = if internal && !observed.internal_has_gateway { 0 } else { inspected.families.len() };

    Rank {
        of_swarm: Reverse(of_swarm),
        priority: Reverse(inspected.priority),
        internal,
        gateways: Reverse(gateways),
        name: &attachment.name,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::id::EndpointId;
    use pontoon_model::object::{Family, Labels};

    use super::*;
    use crate::containers::compose;
    use crate::containers::facts::ContainerFacts;
    use crate::containers::labels::values::ContainerLabels;
    use crate::containers::seen::SeenNetwork;
    use crate::features::policy::Policy;
    use crate::fixtures::small_state;

    #[test]
    fn a_network_that_is_listed_after_its_container_has_no_names_of_the_engine() {
        let attachment = SeenAttachment {
            endpoint: "run".to_owned(),
            network: "id".to_owned(),
            name: "app".to_owned(),
            ..SeenAttachment::default()
        };
        let container = SeenContainer { name: "web".to_owned(), attachments: vec![attachment], ..Default::default() };

        let mut early = Observation::default();
        early.seen.containers.push(container);
        early.inspected.insert("run".to_owned(), Inspected::default());
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &early));
        assert!(details.has_engine_name("app", "web"));

        let mut late = early.clone();
        late.seen.networks.push(SeenNetwork { id: "id".to_owned(), ours: true, ..SeenNetwork::default() });
        details.apply(detail_changes(&details, &early, &late));
        assert!(!details.has_engine_name("app", "web"));
    }

    #[test]
    fn a_suggested_rule_selects_a_job_by_a_label_that_its_row_lacks() {
        let mut state = small_state();
        let job = state.endpoints.get_mut(&EndpointId(11)).unwrap();
        job.engine_id = Some("run".to_owned());
        job.container_id = Some("job".to_owned());
        let job = job.clone();

        let all = [(compose::SERVICE, "migrate"), (compose::ONE_OFF, "True")];
        let effective: Labels = all.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let labels = Arc::new(ContainerLabels { effective, inherited: Vec::new() });
        let attachments = vec![SeenAttachment { endpoint: "run".to_owned(), ..SeenAttachment::default() }];

        let mut observed = Observation::default();
        observed.seen.containers.push(SeenContainer { id: "job".to_owned(), attachments, ..SeenContainer::default() });
        observed.inspected.insert("run".to_owned(), Inspected { labels, ..Inspected::default() });
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &observed));

        let facts = ContainerFacts::default();
        let policy = Policy::of(&state, &state.networks[&job.network], &facts, &BTreeSet::new());
        assert_eq!(policy.identity(&job).selector(), "name=c11");

        let selector = policy.with_all_labels(&details).identity(&job).selector();
        assert_eq!(selector, "label=com.docker.compose.service=migrate");
    }

    /// Returns a running container with IPv4 on the network `a`, and with both families on the network `b`.
    fn on_two_networks(internal: bool) -> Observation {
        let mut observed = Observation::default();
        let mut container = SeenContainer { id: "id".to_owned(), ..SeenContainer::default() };

        for (id, families) in [("a", vec![Family::V4]), ("b", vec![Family::V4, Family::V6])] {
            let [endpoint, network, name] = [id; 3].map(str::to_owned);
            container.attachments.push(SeenAttachment { network, name, endpoint, ..SeenAttachment::default() });
            observed.inspected.insert(id.to_owned(), Inspected { families, ..Inspected::default() });
            observed.kinds.insert(id.to_owned(), NetworkKind { internal, of_swarm: false });
        }
        observed.seen.containers.push(container);
        observed
    }

    #[test]
    fn the_network_with_more_gateways_comes_first() {
        for (internal, internal_has_gateway, first) in [(false, false, "b"), (true, true, "b"), (true, false, "a")] {
            let observed = Observation { internal_has_gateway, ..on_two_networks(internal) };
            let details = container_details(&observed, &observed.seen.containers[0]);
            assert_eq!(details.endpoints[0].network, first, "{internal} {internal_has_gateway}");
        }
    }

    #[test]
    fn the_details_follow_the_container_its_inspection_and_the_kinds_of_its_networks() {
        let before = on_two_networks(false);
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &before));
        let changed = |now: &Observation| detail_changes(&details, &before, now).remove("id").flatten().unwrap();

        let mut ended = before.clone();
        ended.seen.containers[0].idle = true;
        assert!(!changed(&ended).is_running);

        let mut stopping = before.clone();
        for inspected in stopping.inspected.values_mut() {
            inspected.stopping = true;
        }
        assert!(changed(&stopping).endpoints[0].container.stopping);

        assert_eq!(changed(&on_two_networks(true)).endpoints[0].network, "a");
    }

    #[test]
    fn the_order_of_networks_follows_an_upgrade_of_the_engine_under_a_running_container() {
        let now = on_two_networks(true);
        let before = Observation { internal_has_gateway: true, ..now.clone() };
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &before));

        details.apply(detail_changes(&details, &before, &now));

        assert_eq!(details.containers()["id"].endpoints[0].network, "a");
    }

    #[test]
    fn only_the_named_containers_that_differ_get_new_details() {
        let observed = |names: [&str; 3]| {
            let mut observed = Observation::default();
            let container =
                |(id, name): (&str, &str)| SeenContainer { id: id.into(), name: name.into(), ..Default::default() };
            observed.seen.containers.extend(["a", "b", "c"].into_iter().zip(names).map(container));
            observed
        };
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &observed(["web", "db", "job"])));

        let changes =
            detail_changes_of(&details, &observed(["web", "new", "unasked"]), &["a".into(), "b".into()].into());
        let names = changes.iter().map(|(id, new)| (id.as_str(), new.as_ref().unwrap().name.as_str()));
        assert_eq!(Vec::from_iter(names), [("b", "new")]);
    }
}
