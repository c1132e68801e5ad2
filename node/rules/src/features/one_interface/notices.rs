//! Containers that have two interfaces, although a network of theirs has the option.

use std::collections::BTreeMap;

use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::{Container, OPTION, is_wanted};
use crate::cluster::notice::Notice;
use crate::dataplane::gateway::DOCKER_GATEWAY;

/// First version of Docker that calls the driver when the gateway interface exists, and the process still waits.
const FIRST_DOCKER: [u32; 2] = [28, 1];
/// First version of pontoond with the option.
const FIRST_DAEMON: [u32; 2] = [0, 5];
/// Maximum number of containers that a notice names.
const MAX_NAMED: usize = 5;

/// The reason why a container lacks a swap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Obstacle {
    /// The container got its second interface without the option, or from an engine that gives no moment for a swap.
    Started,
    /// Docker's gateway interface has a family that no network with the option has.
    Family,
    /// The kernel has refused a step, with this error.
    Refused(String),
}

/// Returns whether the first numbers in a text, such as `Docker 26.1.5+dfsg1`, are below a version.
fn is_before(text: &str, first: [u32; 2]) -> bool {
    let numbers: Vec<u32> = text.split(|c: char| !c.is_ascii_digit()).flat_map(str::parse).take(2).collect();
    numbers.len() == 2 && numbers[..] < first[..]
}

/// Returns one notice for each obstacle. `engine`: name and version of Docker on this host.
pub fn host_notices<'a>(found: impl Iterator<Item = (&'a Container, &'a Obstacle)>, engine: &str) -> Vec<Notice> {
    let mut groups = BTreeMap::<(&Obstacle, bool), Vec<&str>>::new();
    for (container, obstacle) in found {
        let has_old_engine = container.is_of_docker && is_before(engine, FIRST_DOCKER);
        groups.entry((obstacle, has_old_engine)).or_default().push(&container.name);
    }

    let notice = |((obstacle, has_old_engine), mut names): ((&Obstacle, bool), Vec<&str>)| {
        names.sort_unstable();
        let kept = format!("{} two interfaces in spite of the option {OPTION}", subject(&names));

        match obstacle {
            Obstacle::Refused(error) => Notice::new(
                format!("pontoond cannot set up the option {OPTION} for {}: {error}", list(&names)),
                "run pontoon doctor on that host",
            ),
            _ if has_old_engine => Notice::new(
                format!("{kept}: the option needs Docker 28.1, and this host has {engine}"),
                "upgrade Docker, or remove the option from the network",
            ),
            Obstacle::Family => Notice::new(
                format!("{kept}: {DOCKER_GATEWAY} has IPv4 or IPv6, and the network lacks that family"),
                format!("give the network the families of {DOCKER_GATEWAY}"),
            ),
            Obstacle::Started => Notice::new(
                format!("{kept}: the first network lacked the option at the start"),
                format!("give the option to all networks of a container, and {}", restart(&names)),
            ),
        }
    };
    groups.into_iter().map(notice).collect()
}

fn list(names: &[&str]) -> String {
    let named = names[..names.len().min(MAX_NAMED)].join(", ");
    if names.len() > MAX_NAMED { format!("{named} and {} more", names.len() - MAX_NAMED) } else { named }
}

fn subject(names: &[&str]) -> String {
    if let [name] = names { format!("container {name} has") } else { format!("the containers {} have", list(names)) }
}

fn restart(names: &[&str]) -> String {
    match names {
        [name] => format!("restart it, as with {}", ShellCommand::new("docker restart").arg(name)),
        _ => "restart the containers".to_owned(),
    }
}

/// Returns a notice for each node whose daemon does not know the option of a network on which it runs a container.
pub fn old_node_notices(state: &State) -> Vec<Notice> {
    let mut notices = Vec::new();

    for node in state.nodes.values().filter(|node| is_before(&node.version, FIRST_DAEMON)) {
        let running = state.containers_of_node(node.id).filter(|endpoint| endpoint.is_up());
        let mut networks = running.filter_map(|endpoint| state.networks.get(&endpoint.network));

        if let Some(network) = networks.find(|network| !network.internal && is_wanted(network)) {
            notices.push(Notice::new(
                format!(
                    "the containers of network {} have two interfaces on {}: pontoond {} lacks the option {OPTION}",
                    network.name, node.name, node.version
                ),
                "upgrade pontoond there, and restart these containers",
            ));
        }
    }
    notices
}
