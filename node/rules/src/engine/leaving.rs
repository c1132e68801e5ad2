//! Networks of an engine whose node leaves the cluster.

use pontoon_proto::ShellCommand;

use super::{EnginePlan, EngineStep, names_on};
use crate::containers::seen::{SeenEngine, SeenNetwork};

/// Removes the networks of Pontoon's driver, which no daemon serves any more. A network with containers stays, even if
/// the containers do not run, and is reported as a problem: the owner of the containers has to decide.
pub fn leaving(seen: &SeenEngine) -> EnginePlan {
    let mut plan = EnginePlan::default();
    for net in seen.networks.iter().filter(|net| net.ours) {
        let containers = names_on(seen, net);
        if containers.is_empty() {
            plan.steps.push(EngineStep::remove(net));
        } else {
            plan.problems.push(in_use_problem(net, &containers));
        }
    }
    plan
}

/// Returns the problem of a network that stays because of its containers, with the commands that remove the network.
fn in_use_problem(net: &SeenNetwork, containers: &[String]) -> String {
    let disconnect = ShellCommand::new("docker network disconnect --force").arg(&net.name);
    let disconnects: Vec<String> =
        containers.iter().map(|container| disconnect.clone().arg(container).to_string()).collect();
    let remove = ShellCommand::new("docker network rm").arg(&net.name);

    let verb = if containers.len() == 1 { "is" } else { "are" };
    format!(
        "network {} stays in Docker, because {} {verb} on the network: remove these containers, or connect them to \
         another network ({}), and then run {remove}",
        net.name,
        containers.join(", "),
        disconnects.join("; ")
    )
}

/// Returns a hint for networks that remain in an engine that cannot be reached. `known`: names of these networks, if
/// any are known.
pub fn left_behind(known: &[String]) -> String {
    let networks = if known.is_empty() {
        "networks of the driver pontoon".to_owned()
    } else {
        format!("networks of the cluster ({})", known.join(", "))
    };
    let remove = if known.is_empty() {
        "docker network rm NAME (docker network ls --filter driver=pontoon)".to_owned()
    } else {
        ShellCommand::new("docker network rm").args(known).to_string()
    };

    format!("the {networks} may still exist: when Docker runs again, remove them with {remove}")
}
