//! Networks of an engine whose node leaves the cluster.

use pontoon_proto::ShellCommand;

use super::{EnginePlan, EngineStep, names_on};
use crate::containers::seen::SeenEngine;

/// Removes the networks of Pontoon's driver, which no daemon serves any more. A network with containers stays, even if
/// the containers do not run, and is reported as a problem: the owner of the containers has to decide.
pub fn leaving(seen: &SeenEngine) -> EnginePlan {
    let mut plan = EnginePlan::default();
    for net in seen.networks.iter().filter(|net| net.ours) {
        let containers = names_on(seen, net);
        if containers.is_empty() {
            plan.steps.push(EngineStep::remove(net));
            continue;
        }
        let disconnect = ShellCommand::new("docker network disconnect --force").arg(&net.name);
        let each = containers.iter().map(|container| disconnect.clone().arg(container).to_string());
        let remove = ShellCommand::new("docker network rm").arg(&net.name);
        plan.problems.push(format!(
            "network {} stays in Docker, because {} on the network: remove these containers, or connect them to \
             another network ({}), and then run {remove}",
            net.name,
            are(&containers),
            each.collect::<Vec<_>>().join("; ")
        ));
    }
    plan
}

/// Returns a hint for networks that remain in an engine that cannot be reached. `known`: names of these networks, if
/// any are known.
pub fn left_behind(known: &[String]) -> String {
    let (which, remove) = if known.is_empty() {
        (
            "networks of the driver pontoon".to_owned(),
            "docker network rm NAME (docker network ls --filter driver=pontoon)".to_owned(),
        )
    } else {
        (
            format!("networks of the cluster ({})", known.join(", ")),
            ShellCommand::new("docker network rm").args(known).to_string(),
        )
    };
    format!("the {which} may still exist: when Docker runs again, remove them with {remove}")
}

fn are(names: &[String]) -> String {
    let verb = if names.len() == 1 { "is" } else { "are" };
    format!("{} {verb}", names.join(", "))
}
