//! Finds the containers that the upgrade steps of 0.6.0 concern. The facts come from the API of 0.5.0, so that the new
//! command can list the containers before the first daemon is upgraded.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use pontoon_proto::ShellCommand;
use pontoon_proto::v1::object::Object;
use pontoon_proto::v1::{ContainerDescription, Endpoint, Network, Node, ObjectKind, Runtime, VirtualService, Workload};
use pontoon_proto::value::{keyword, switch};
use serde::Serialize;

use super::numbers;

/// The daemon's mark of a container with a writable volume. Containers with the same value are copies of one service.
const DATA: &str = "data.pontoon";
const SINGLE: &str = "pontoon.single";
const SERVICE: &str = "pontoon.service";
const PUBLISH: &str = "pontoon.publish";

const PROJECT: &str = "com.docker.compose.project";
const FOLDER: &str = "com.docker.compose.project.working_dir";
const COMPOSE_VERSION: &str = "com.docker.compose.version";
const ONE_OFF: &str = "com.docker.compose.oneoff";
const NETWORK_KEY: &str = "com.docker.compose.network";
const CONFIG_HASH: &str = "com.docker.compose.config-hash";
/// Label with which podman-compose marks its containers and networks.
const PODMAN_PROJECT: &str = "io.podman.compose.project";

/// Labels of containers that only their own hosts know.
pub(crate) const ENGINE_LABELS: [&str; 4] = [PROJECT, FOLDER, COMPOSE_VERSION, PODMAN_PROJECT];

/// The release that has these steps.
const RELEASE: [u64; 2] = [0, 6];
/// First Compose that compares a network with its file.
const COMPARING_COMPOSE: [u64; 2] = [2, 31];
/// First Docker that still gets the networks of other hosts' projects.
const COPYING_DOCKER: u64 = 28;

/// A change of the release, with the containers that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct UpgradeStep {
    /// Name of the change, for scripts.
    code: &'static str,
    network: String,
    containers: BTreeSet<ContainerOnNode>,
    /// What fails after the upgrade.
    effect: String,
    fix: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ContainerOnNode {
    node: String,
    name: String,
}

/// Objects of the cluster, and the hosts' descriptions of their containers.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    nodes: BTreeMap<u64, Node>,
    networks: BTreeMap<u64, Network>,
    endpoints: Vec<Endpoint>,
    /// By the id of the endpoint.
    workloads: BTreeMap<u64, Workload>,
    services: Vec<VirtualService>,
    pub(crate) descriptions: Vec<ContainerDescription>,
}

/// A running or stopped container on one network.
#[derive(Clone, Copy)]
struct Container<'a> {
    endpoint: &'a Endpoint,
    node: &'a Node,
    workload: Option<&'a Workload>,
    description: Option<&'a ContainerDescription>,
}

impl Inventory {
    /// Kinds of the objects.
    pub(crate) const KINDS: [ObjectKind; 5] =
        [ObjectKind::Node, ObjectKind::Network, ObjectKind::Endpoint, ObjectKind::Workload, ObjectKind::VirtualService];

    /// Adds an object of one of the [`Self::KINDS`].
    pub(crate) fn add(&mut self, object: Object) {
        match object {
            Object::Node(node) => drop(self.nodes.insert(node.id, node)),
            Object::Network(network) => drop(self.networks.insert(network.id, network)),
            Object::Endpoint(endpoint) => self.endpoints.push(endpoint),
            Object::Workload(workload) => drop(self.workloads.insert(workload.endpoint, workload)),
            Object::VirtualService(service) => self.services.push(service),
            _ => {}
        }
    }

    /// Returns the containers of the engines, by the id of their network.
    fn containers(&self) -> BTreeMap<u64, Vec<Container<'_>>> {
        let descriptions: BTreeMap<_, _> = self.descriptions.iter().map(|found| (&found.id, found)).collect();
        let mut containers = BTreeMap::<_, Vec<_>>::new();

        for endpoint in self.endpoints.iter().filter(|endpoint| !endpoint.container_id.is_empty()) {
            let Some(node) = self.nodes.get(&endpoint.node) else { continue };
            let workload = self.workloads.get(&endpoint.id).filter(|own| own.container_id == endpoint.container_id);
            let description = descriptions.get(&endpoint.container_id).copied();
            containers.entry(endpoint.network).or_default().push(Container { endpoint, node, workload, description });
        }
        containers
    }

    fn full_name(&self, service: &VirtualService) -> String {
        let network = self.networks.get(&service.network).map_or("?", |network| &network.name);
        format!("{} on {network}", service.name)
    }
}

impl<'a> Container<'a> {
    fn label(self, key: &str) -> Option<&'a str> {
        let reported = self.workload.and_then(|workload| workload.labels.get(key));
        reported.or_else(|| self.description?.labels.get(key)).map(String::as_str)
    }

    /// Returns whether the container's label `pontoon.publish` has a port of the hosts, such as `443/tcp`.
    fn asks_for(self, port: &str) -> bool {
        let Some((number, protocol)) = port.split_once('/') else { return false };
        let Ok(number) = number.parse() else { return false };
        let is_backend = self.label(SERVICE).is_some() && self.label(ONE_OFF) != Some("True");

        let mappings = self.label(PUBLISH).unwrap_or_default().split([',', ';', ' ', '\n']);
        is_backend && mappings.filter_map(host_ports).any(|(ports, own)| own == protocol && ports.contains(&number))
    }
}

/// Returns the ports of the hosts in `[ADDRESS:][PORTS:]PORTS[/PROTOCOL]`, with their protocol.
fn host_ports(mapping: &str) -> Option<(RangeInclusive<u16>, String)> {
    let (ports, protocol) = mapping.split_once('/').unwrap_or((mapping, "tcp"));
    let of_hosts = ports.rsplit(':').nth(1).unwrap_or(ports);
    let (first, last) = of_hosts.split_once('-').unwrap_or((of_hosts, of_hosts));

    Some((first.parse().ok()?..=last.parse().ok()?, keyword(protocol)))
}

fn is_upgraded(node: &Node) -> bool {
    numbers(&node.version).as_slice() >= RELEASE.as_slice()
}

impl UpgradeStep {
    /// Returns `None` without containers.
    fn new(
        code: &'static str,
        network: &Network,
        containers: &[Container<'_>],
        [effect, fix]: [&str; 2],
    ) -> Option<Self> {
        let name =
            |own: &Container<'_>| ContainerOnNode { node: own.node.name.clone(), name: own.endpoint.name.clone() };
        let containers: BTreeSet<_> = containers.iter().map(name).collect();

        let step = Self { code, network: network.name.clone(), containers, effect: effect.into(), fix: fix.into() };
        (!step.containers.is_empty()).then_some(step)
    }
}

/// Returns the steps that concern a container.
pub(crate) fn find(inventory: &Inventory) -> Vec<UpgradeStep> {
    let containers = inventory.containers();
    let mut steps = Vec::new();

    for network in inventory.networks.values() {
        let Some(own) = containers.get(&network.id) else { continue };
        steps.extend(second_instances(network, own));

        for service in &inventory.services {
            let backends = containers.get(&service.network).map_or(&[][..], Vec::as_slice);
            steps.extend(taken_ports(inventory, service, backends, network, own));
        }
        for service in inventory.services.iter().filter(|service| service.network == network.id) {
            steps.extend(shared_ports(service, network, own));
        }

        if let Some(project) = project_of(network) {
            steps.extend(other_folders(project, network, own));
            steps.extend(uncompared_network(project, network, own));
            steps.extend(foreign_network(project, network, own));
        }
    }
    steps
}

/// Returns a remark if the cluster lacks facts for [`find`].
pub(crate) fn gap(inventory: &Inventory) -> Option<String> {
    let remark =
        "a daemon before 0.6.0 does not report the volumes of docker run: repeat this check after the last upgrade";
    (!inventory.nodes.values().all(is_upgraded)).then(|| remark.to_owned())
}

/// Finds containers with a writable volume that have a copy on another host.
fn second_instances(network: &Network, containers: &[Container<'_>]) -> Vec<UpgradeStep> {
    let mut groups = BTreeMap::<&str, Vec<Container<'_>>>::new();
    for container in containers {
        if let Some(group) = container.label(DATA) {
            groups.entry(group).or_default().push(*container);
        }
    }

    let is_single = |copy: &Container<'_>| copy.label(SINGLE).is_some_and(|value| switch(value) != Ok(false));
    groups.retain(|_, copies| are_on_several_hosts(copies) && !copies.iter().all(is_single));

    let texts = [
        "the containers have a writable volume on several hosts; they keep running and restarting, but a recreation fails",
        "if each may have its own data, give them the label pontoon.replicas=true; otherwise remove all but one",
    ];
    groups.values().filter_map(|copies| UpgradeStep::new("second_instance", network, copies, texts)).collect()
}

fn are_on_several_hosts(containers: &[Container<'_>]) -> bool {
    containers.windows(2).any(|pair| pair[0].node.id != pair[1].node.id)
}

/// Finds the containers of a network whose label asks for a port of `owner`, although they are not its backends.
/// `neighbours`: the containers on the owner's network.
fn taken_ports(
    inventory: &Inventory,
    owner: &VirtualService,
    neighbours: &[Container<'_>],
    network: &Network,
    containers: &[Container<'_>],
) -> Option<UpgradeStep> {
    // A container on several networks needs its port on one network only, and so does its project on another host.
    let is_served = |container: Container<'_>| {
        let is_peer = |other: &Container<'_>| {
            let has_project = container.label(PROJECT).is_some() && other.label(PROJECT) == container.label(PROJECT);
            other.label(SERVICE) == Some(&owner.name)
                && (has_project || other.endpoint.container_id == container.endpoint.container_id)
        };
        container.label(SERVICE) == Some(&owner.name) && neighbours.iter().any(is_peer)
    };

    let mut ports = BTreeSet::new();
    let mut waiting = Vec::new();
    for container in containers.iter().filter(|container| container.label(PUBLISH).is_some()) {
        let wanted = owner.published.iter().map(|published| &published.port).filter(|port| container.asks_for(port));
        let wanted: Vec<&str> = wanted.map(String::as_str).collect();
        if !wanted.is_empty() && !is_served(*container) {
            ports.extend(wanted);
            waiting.push(*container);
        }
    }

    let effect = format!(
        "service {} has port {}; the containers keep running, but never get the port, and their next start fails",
        inventory.full_name(owner),
        ports.first()?
    );
    let fix = format!("give them another port in the label {PUBLISH}, or remove the label");
    UpgradeStep::new("port_taken", network, &waiting, [&effect, &fix])
}

/// Finds the containers of several projects that share a port of a service that only their labels have created.
fn shared_ports(service: &VirtualService, network: &Network, containers: &[Container<'_>]) -> Option<UpgradeStep> {
    let backends = || containers.iter().copied().filter(|own| own.label(SERVICE) == Some(&service.name));

    service.published.iter().filter(|_| service.declared).find_map(|published| {
        let sharing: Vec<_> = backends().filter(|own| own.asks_for(&published.port)).collect();
        let projects: BTreeSet<_> = sharing.iter().filter_map(|own| own.label(PROJECT)).collect();
        if projects.len() < 2 {
            return None;
        }

        let effect = format!(
            "several projects share port {}; the containers keep it, but their next start fails",
            published.port
        );
        let create = ShellCommand::new("pontoon service create").arg(&service.name).option("--network", &network.name);
        let fix = format!("run {create} to keep the sharing, or give each project its own port");
        UpgradeStep::new("port_shared", network, &sharing, [&effect, &fix])
    })
}

/// Returns the project of a network whose name Compose has generated.
fn project_of(network: &Network) -> Option<&str> {
    let project = network.labels.get(PROJECT)?;
    let key = network.name.strip_prefix(project)?.strip_prefix(['_', '-'])?;

    // podman-compose does not tell the key.
    let is_generated = match network.labels.get(NETWORK_KEY) {
        Some(written) => key == written,
        None => network.labels.contains_key(PODMAN_PROJECT),
    };
    is_generated.then_some(project)
}

/// Finds the containers of a project that is named after its folder, if that folder's path differs between hosts.
fn other_folders(project: &str, network: &Network, containers: &[Container<'_>]) -> Option<UpgradeStep> {
    let is_named_after = |folder: &str| {
        let mut name = folder.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
        name.retain(|letter| letter.is_ascii_alphanumeric() || ['-', '_'].contains(&letter));
        name.trim_start_matches(['-', '_']) == project
    };
    let is_concerned =
        |own: &Container<'_>| own.label(PROJECT) == Some(project) && own.label(FOLDER).is_some_and(is_named_after);

    let concerned: Vec<_> = containers.iter().copied().filter(is_concerned).collect();
    let folders: BTreeSet<_> = concerned.iter().filter_map(|own| own.label(FOLDER)).collect();
    if folders.len() < 2 || !are_on_several_hosts(&concerned) {
        return None;
    }

    let effect = format!(
        "the project is named after folders with different paths ({}); the containers keep running and restarting, but \
         up fails after down",
        Vec::from_iter(folders).join(", ")
    );
    let fix =
        "for one project, use the same path on each host; give an unrelated project its own name: in the Compose file";
    UpgradeStep::new("project_folder", network, &concerned, [&effect, fix])
}

/// Finds the containers whose Compose has taken another host's network without a comparison with its file. After the
/// upgrade, the cluster's state does not tell whether the host has done the step.
fn uncompared_network(project: &str, network: &Network, containers: &[Container<'_>]) -> Option<UpgradeStep> {
    let has_compared = |own: &Container<'_>| {
        // Some recent builds of Compose lack their version.
        let version = own.label(COMPOSE_VERSION).unwrap_or_default();
        let is_recent = version.is_empty() || numbers(version).as_slice() >= COMPARING_COMPOSE.as_slice();
        is_recent && own.label(PODMAN_PROJECT).is_none() && network.labels.contains_key(CONFIG_HASH)
    };
    let is_concerned = |own: &Container<'_>| {
        let is_of_compose = own.label(COMPOSE_VERSION).or(own.label(PODMAN_PROJECT)).is_some();
        own.label(PROJECT) == Some(project) && is_of_compose && has_old_copy(network, own.node) && !has_compared(own)
    };

    let texts = [
        "Compose has taken the network of another host without comparing it with the file; the containers keep running and \
         restarting, but a new container does not start",
        "after the upgrade of that host, deploy the project there with compose down and compose up",
    ];
    let concerned: Vec<_> = containers.iter().copied().filter(is_concerned).collect();
    UpgradeStep::new("network_uncompared", network, &concerned, texts)
}

/// Finds the containers outside a project that use its network, in an engine that will get no such network by itself.
fn foreign_network(project: &str, network: &Network, containers: &[Container<'_>]) -> Option<UpgradeStep> {
    let gets_no_copy = |own: &Container<'_>| {
        let docker = own.node.engine.strip_prefix("Docker ").and_then(|version| numbers(version).first().copied());
        match own.endpoint.runtime() {
            Runtime::Podman => true,
            Runtime::Unspecified => docker.is_some_and(|major| major < COPYING_DOCKER),
            Runtime::Cni => false,
        }
    };
    let is_concerned = |own: &Container<'_>| {
        let is_foreign = own.description.is_some() && own.label(PROJECT) != Some(project);
        is_foreign && has_old_copy(network, own.node) && gets_no_copy(own)
    };

    let texts = [
        "the containers use the network of another project; their engine keeps that network, but does not get it again after \
         a removal",
        "give the network a name: in its Compose file, or run compose up of its project on that host too",
    ];
    let concerned: Vec<_> = containers.iter().copied().filter(is_concerned).collect();
    UpgradeStep::new("network_not_copied", network, &concerned, texts)
}

/// Returns whether a daemon before the release may have copied another host's network into a node's engine.
fn has_old_copy(network: &Network, node: &Node) -> bool {
    network.engine_node != node.id && !is_upgraded(node)
}

/// Formats the steps. The text is empty without steps.
pub(crate) fn text(steps: &[UpgradeStep]) -> String {
    let paragraphs = steps.iter().map(|UpgradeStep { network, containers, effect, fix, .. }| {
        let names: Vec<_> = containers.iter().map(|own| format!("{} on {}", own.name, own.node)).collect();
        format!("\n{} (network {network})\n  With 0.6.0: {effect}\n  To do: {fix}\n", names.join(", "))
    });

    let heading = (!steps.is_empty()).then(|| "\nThese containers need an upgrade step:\n".to_owned());
    heading.into_iter().chain(paragraphs).collect()
}
