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
