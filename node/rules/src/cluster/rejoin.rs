//! Differences between the state of an old host and the cluster that was recovered without it.

use std::collections::BTreeSet;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Network;
use pontoon_model::owner::Owner;
use pontoon_model::policy::{Peers, PolicyMode, Target, Traffic};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

/// Returns the new network for the containers of an old network.
///
/// # Errors
///
/// The reason why the containers stay out. They must not lose a protection in silence.
pub fn successor<'a>(old: &Network, state: &'a State) -> Result<&'a Network, &'static str> {
    let new = state.network_named(&old.name).ok_or("the cluster has no such network")?;
    check_protection(old, new).map(|()| new)
}

/// Checks that containers keep their rules and their isolation in a move between two networks.
pub(crate) fn check_protection(old: &Network, new: &Network) -> Result<(), &'static str> {
    if old.policy() == PolicyMode::Enforce && new.policy() != PolicyMode::Enforce {
        return Err("the cluster's network does not enforce its policy");
    }
    if old.egress_mode() == PolicyMode::Enforce && new.egress_mode() != PolicyMode::Enforce {
        return Err("the cluster's network does not enforce its egress rules");
    }
    if old.internal && !new.internal {
        return Err("the cluster's network is not internal");
    }
    Ok(())
}

/// Returns warnings about the things that node `me` of the old state cannot take along.
pub fn left_behind(old: &State, me: NodeId, new: &State) -> Vec<String> {
    let attached = old.containers_of_node(me).filter(|endpoint| !endpoint.is_of_docker() && endpoint.is_up());
    let cure = |owner| if owner == Owner::Engine { "restart it" } else { "repeat its pontoon attach" };
    let mut warnings: Vec<String> =
        attached.map(|lost| format!("container {} has lost its network: {}", lost.name, cure(lost.owner()))).collect();

    for before in old.networks.values() {
        let name = &before.name;
        let Some(after) = new.network_named(name) else { continue };

        if rules(old, before.id) != rules(new, after.id) {
            let list = ShellCommand::new("pontoon policy ls").arg(name);
            warnings.push(format!("network {name} has other rules than this host knew: see {list}"));
        }
        if before.transports().sending != after.transports().sending {
            warnings
                .push(format!("the encryption of network {name} is not as this host knew it: see pontoon network ls"));
        }

        let kept: BTreeSet<&String> = new.services_of(after.id).map(|service| &service.name).collect();
        for lost in old.services_of(before.id).filter(|service| !service.declared && !kept.contains(&service.name)) {
            warnings
                .push(format!("the cluster lacks the service {}.{name}: create it again if you need it", lost.name));
        }
    }
    warnings
}

/// Returns the sources, destinations and ports of a network's rules, for a comparison between two clusters.
fn rules(state: &State, network: NetworkId) -> BTreeSet<(&Peers, &Peers, Option<&Target>, &[Traffic])> {
    state.rules_of(network).map(|rule| (&rule.from, &rule.to, rule.out.as_ref(), &rule.ports[..])).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_model::id::ServiceId;
    use pontoon_model::object::{Endpoint, EndpointState};
    use pontoon_model::owner::Runtime;
    use pontoon_model::selector::Selector;
    use pontoon_model::service::VirtualService;

    use super::*;
    use crate::fixtures::{ME, endpoint, network, state};

    #[test]
    fn containers_move_only_to_a_network_with_their_protections() {
        let open = network(1, false, false);
        let enforcing = |label: &str| Network { labels: [(label.into(), "enforce".into())].into(), ..open.clone() };

        for (protected, reason) in [
            (enforcing(PolicyMode::LABEL), "the cluster's network does not enforce its policy"),
            (enforcing(PolicyMode::EGRESS_LABEL), "the cluster's network does not enforce its egress rules"),
            (network(1, false, true), "the cluster's network is not internal"),
        ] {
            assert_eq!(check_protection(&protected, &open), Err(reason));
            assert_eq!(check_protection(&protected, &protected), Ok(()), "{reason}");
            assert_eq!(check_protection(&open, &protected), Ok(()), "{reason}");
        }
    }

    #[test]
    fn running_containers_outside_docker_lose_their_network() {
        let net = network(1, false, false);
        let attached = |id| endpoint(id, &net, ME.0, id, None);
        let docker = |id| Endpoint { engine_id: Some(format!("e{id}")), ..attached(id) };
        let podman = Endpoint { runtime: Some(Runtime::Podman), ..docker(3) };
        let stopped = Endpoint { state: EndpointState::Stopped, ..attached(4) };
        let old = state(vec![net.clone()], vec![attached(1), docker(2), podman, stopped]);

        let expected = [
            "container c1 has lost its network: repeat its pontoon attach",
            "container c3 has lost its network: restart it",
        ];
        assert_eq!(left_behind(&old, ME, &state(vec![net], Vec::new())), expected);
    }

    #[test]
    fn lost_encryption_and_lost_services_without_a_label_get_warnings() {
        let net = network(1, false, false);
        let mut old = state(vec![Network { encrypted: true, ..net.clone() }], Vec::new());
        for (id, name, declared) in [(1, "kept", false), (2, "lost", false), (3, "labelled", true)] {
            let service = VirtualService {
                id: ServiceId(id),
                network: net.id,
                name: name.into(),
                selector: Selector::default(),
                addresses: Vec::new(),
                former_addresses: Vec::new(),
                sticky: false,
                declared,
                published: Vec::new(),
                drained: Vec::new(),
                created: old.clock,
            };
            old.services.insert((net.id, service.id), service);
        }

        let mut new = old.clone();
        new.networks.insert(net.id, net);
        new.services.retain(|_, service| service.name == "kept");

        let expected = [
            "the encryption of network net1 is not as this host knew it: see pontoon network ls",
            "the cluster lacks the service lost.net1: create it again if you need it",
        ];
        assert_eq!(left_behind(&old, ME, &new), expected);
    }
}
