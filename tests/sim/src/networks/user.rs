//! The commands of a user: `docker compose up`, `docker compose down` and `docker network prune`.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_node::in_process::Failure;
use pontoon_rules::containers::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
use pontoon_store::model::id::Vni;
use pontoon_store::model::object::{Family, Labels};
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;
use pontoon_store::rt::{Instant, now};
use serde_json::{Value, json};

use super::host::Host;
use super::world::World;

/// Time after which the users rename one of their projects, in seconds.
const SECONDS_PER_NAME: u64 = 15;
/// Time after a fault in which the cluster may still lack its majority.
const RETURN_TIME: Duration = Duration::from_secs(5);
/// Parts of the errors of a start whose draft merges at that moment. docs/known-issues.md advises another `up`.
const OF_A_MERGE: [&str; 2] = ["there is no endpoint", "cannot have"];
/// Part of the error of a host without a usable block.
const NO_ADDRESS: &str = "lacks an unused address";

/// A `docker compose up` of one network and one container.
#[derive(Debug)]
struct Deployment {
    /// Name of the project and of its network.
    name: String,
    subnet: Option<IpNet>,
    vni: Option<Vni>,
    enforces: bool,
}

impl Deployment {
    fn is_explicit(&self) -> bool {
        self.subnet.is_some() || self.vni.is_some()
    }

    /// Returns the request that creates the network.
    fn network(&self) -> Value {
        let of_compose = ["com.docker.compose.project", "com.docker.compose.config-hash"];
        let mut labels = Labels::from(of_compose.map(|key| (key.to_owned(), self.name.clone())));
        if self.enforces {
            labels.insert(PolicyMode::LABEL.to_owned(), PolicyMode::Enforce.to_string());
        }

        let subnets = Vec::from_iter(self.subnet.map(|subnet| json!({ "Subnet": subnet })));
        let options = Labels::from_iter(self.vni.map(|vni| ("vni".to_owned(), vni.to_string())));
        json!({ "Name": self.name, "Labels": labels, "Options": options, "IPAM": { "Config": subnets } })
    }
}

/// A user at a host.
pub(super) struct User {
    pub(super) world: Arc<World>,
    pub(super) host: Arc<Host>,
}

impl User {
    /// Deploys a project. The user removes a container that has not started.
    pub(super) async fn deploy(self) {
        let deployment = self.choose_deployment();
        let container = format!("{}-{}", deployment.name, self.world.below(1 << 32));
        let begun = now();
        self.host.event(format_args!("{deployment:?}"));

        let mut result = self.up(&deployment, &container).await;
        if result.as_ref().is_err_and(|why| OF_A_MERGE.iter().any(|words| why.contains(words))) {
            self.world.notes.count("deployments that a merge has ended");
            let _ = self.host.docker.remove(&container).await;
            result = self.up(&deployment, &container).await;
        }

        match result {
            Ok(()) if self.host.is_cut_off() => self.world.notes.count("deployments on a cut-off host"),
            Ok(()) => self.world.notes.count("deployments on a connected host"),
            Err(why) => {
                self.judge(&deployment, begun, &why);
                let _ = self.host.docker.remove(&container).await;
            }
        }
    }

    fn choose_deployment(&self) -> Deployment {
        let world = &self.world;
        let enforces = world.once_in(3);
        let named = |name: String| Deployment { name, subnet: None, vni: None, enforces };

        // The first values of a reserve are those that its host most probably uses.
        let other = world.any_host().node;
        let subnet = world.founded.reserve_subnet(other, Family::V4, None, &[]);
        let vni = world.founded.reserve_vni(other);

        match world.below(12) {
            0..2 => Deployment { subnet, ..named(format!("subnet-of-{other}")) },
            2 => Deployment { vni, ..named(format!("vni-of-{other}")) },
            3 => Deployment { subnet: "10.77.0.0/24".parse().ok(), ..named("fixed".to_owned()) },
            4..8 => named(format!("blog-{}", now().elapsed_since_start().as_secs() / SECONDS_PER_NAME)),
            _ => named("shop".to_owned()),
        }
    }

    async fn up(&self, deployment: &Deployment, container: &str) -> Result<(), Failure> {
        let docker = &self.host.docker;
        if deployment.is_explicit() {
            self.world.explicit.lock().insert(deployment.name.clone(), (deployment.subnet, deployment.vni));
        }

        // Compose also takes a network that has arrived since its lookup.
        if docker.network(&deployment.name).is_err()
            && let Err(why) = docker.create_network(deployment.network()).await
            && !why.ends_with("already exists")
        {
            return Err(why);
        }

        let port = 8000 + self.world.below(3);
        let labels = [(SERVICE_LABEL.to_owned(), "web".to_owned()), (PUBLISH_LABEL.to_owned(), format!("{port}:80"))];
        let labels = labels.into_iter().take(self.world.below(3) as usize).collect();
        docker.run(container, &deployment.name, labels).await
    }

    /// Accepts a failure for an explicit subnet or VNI, for a taken port, and if the daemon has ended during the command.
    /// A changed setting, a rewound replica and a host's first addresses on a network of the log need a majority.
    fn judge(&self, deployment: &Deployment, begun: Instant, why: &str) {
        let Self { world, host } = self;
        let name = &deployment.name;
        host.event(format_args!("the deployment fails: {why}"));

        let enforces = host.docker.network(name).is_ok_and(|own| own.labels.contains_key(PolicyMode::LABEL));
        let is_open = |replica: &State| replica.network_named(name).is_some_and(|known| !known.is_policed());
        let changes_policy = enforces && host.snapshot().is_some_and(|now| is_open(&now.replica));

        let has_no_block = |replica: &State| {
            let known = replica.network_named(name);
            known.is_some_and(|known| replica.block_holders(known.id).all(|holder| holder != host.node))
        };
        let is_newcomer = why.contains(NO_ADDRESS) && host.snapshot().is_some_and(|now| has_no_block(&now.replica));

        let needs_majority = changes_policy || is_newcomer || host.is_rewound();
        let may_lack_majority = world.hosts.iter().any(|any| any.has_failed_since(begun - RETURN_TIME));

        let is_taken = deployment.is_explicit() || why.contains("is already allocated");

        if is_taken || host.has_restarted_since(begun) || (needs_majority && may_lack_majority) {
            world.notes.count("refused deployments");
        } else {
            let link = if host.is_cut_off() { "cut-off" } else { "connected" };
            world.notes.violation(format!("networks: project {name} fails on the {link} host {}: {why}", host.node));
        }
    }

    /// Removes the containers of a project, and usually its network.
    pub(super) async fn down(self) {
        let docker = &self.host.docker;
        let networks = docker.networks();
        if networks.is_empty() {
            return;
        }

        let name = &networks[self.world.below(networks.len() as u64) as usize].name;
        self.host.event(format_args!("down of {name}"));
        for container in docker.containers().iter().filter(|own| own.name.starts_with(&format!("{name}-"))) {
            let _ = docker.remove(&container.id).await;
        }

        if !self.world.once_in(4) {
            // The daemon may have removed the network meanwhile.
            let _ = docker.remove_network(name).await;
        }
    }

    /// Removes the networks without containers.
    pub(super) async fn prune(self) {
        self.host.event("prune");
        self.host.docker.prune().await;
    }
}
