//! The commands of a user: `docker compose up`, `docker compose down` and `docker network prune`.

use ipnet::IpNet;
use pontoon_rules::containers::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
use pontoon_rules::engine::networks::NetworkEvent;
use pontoon_rules::engine::{Removal, SeenNetwork};
use pontoon_store::model::id::Vni;
use pontoon_store::model::object::{Family, Labels};
use pontoon_store::model::policy::PolicyMode;

use super::engine::{Container, new_network};
use super::host::{Failure, Turn};

/// Number of entries after which the users rename one of their projects.
const ENTRIES_PER_NAME: usize = 25;

/// A `docker compose up` of one network and one container.
#[derive(Debug)]
pub(super) struct Deployment {
    /// Name of the project and of its network.
    pub(super) name: String,
    subnet: Option<IpNet>,
    vni: Option<Vni>,
    enforces: bool,
    stage: Stage,
}

/// The engine's next call to the driver.
#[derive(Debug, Clone, Copy)]
enum Stage {
    RequestPool,
    CreateNetwork(IpNet),
    StartContainer,
}

impl Deployment {
    fn is_explicit(&self) -> bool {
        self.subnet.is_some() || self.vni.is_some()
    }

    fn network_labels(&self) -> Labels {
        let of_compose = ["com.docker.compose.project", "com.docker.compose.config-hash"];
        let mut labels = Labels::from(of_compose.map(|key| (key.to_owned(), self.name.clone())));

        if self.enforces {
            labels.insert(PolicyMode::LABEL.to_owned(), PolicyMode::Enforce.to_string());
        }
        labels
    }
}

impl Turn<'_> {
    /// Makes the next call of the host's deployment, or begins a deployment.
    pub(super) fn deploy(&mut self) {
        let deployment = self.host.deployment.take().unwrap_or_else(|| self.choose_deployment());
        self.event(format_args!("{deployment:?}"));

        match self.advance(&deployment) {
            Ok(Some(stage)) => self.host.deployment = Some(Deployment { stage, ..deployment }),
            Ok(None) if self.host.is_cut_off => self.world.record.count("deployments without a majority"),
            Ok(None) => self.world.record.count("deployments with a majority"),
            Err(failure) => self.judge(&deployment, failure),
        }
    }

    fn choose_deployment(&mut self) -> Deployment {
        let enforces = self.world.rng.once_in(3);
        let named = |name: String| Deployment { name, subnet: None, vni: None, enforces, stage: Stage::RequestPool };

        // The first values of a reserve are those that its host most probably uses.
        let other = self.world.pick(self.world.hosts.len());
        let other = self.world.hosts[other].node;
        let founded = self.world.history.iter().rfind(|state| state.networks.is_empty() && state.claims.is_empty());
        let subnet = founded.and_then(|state| state.reserve_subnet(other, Family::V4, None, &[]));
        let vni = founded.and_then(|state| state.reserve_vni(other));

        match self.world.rng.below(12) {
            0..2 => Deployment { subnet, ..named(format!("subnet-of-{other}")) },
            2 => Deployment { vni, ..named(format!("vni-of-{other}")) },
            3 => Deployment { subnet: "10.77.0.0/24".parse().ok(), ..named("fixed".to_owned()) },
            4..8 => named(format!("blog-{}", self.world.history.len() / ENTRIES_PER_NAME)),
            _ => named("shop".to_owned()),
        }
    }

    /// Returns the next stage; `None` if the container runs.
    fn advance(&mut self, deployment: &Deployment) -> Result<Option<Stage>, Failure> {
        if let Some(network) = self.host.engine.network_named(&deployment.name).cloned() {
            return self.run_container(network).map(|()| None);
        }

        match deployment.stage {
            Stage::RequestPool => Ok(Some(Stage::CreateNetwork(self.request_pool(deployment.subnet)?))),
            Stage::CreateNetwork(pool) => self.add_network(deployment, pool).map(|()| Some(Stage::StartContainer)),
            Stage::StartContainer => Err(Failure::Driver("the daemon has removed the new network".to_owned())),
        }
    }

    fn add_network(&mut self, deployment: &Deployment, pool: IpNet) -> Result<(), Failure> {
        let id = self.world.engine_id();
        if deployment.is_explicit() {
            self.world.explicit.extend([id.clone(), deployment.name.clone()]);
        }

        if let Err(failure) = self.create_network(&id, pool, deployment.vni) {
            self.record_network(NetworkEvent::Failed(id));
            self.release_pool(pool);
            return Err(failure);
        }

        self.host.engine.networks.push(new_network(id, &deployment.name, deployment.network_labels(), pool));
        Ok(())
    }

    fn run_container(&mut self, network: SeenNetwork) -> Result<(), Failure> {
        let port = 8000 + self.world.rng.below(3);
        let labels = [(SERVICE_LABEL.to_owned(), "web".to_owned()), (PUBLISH_LABEL.to_owned(), format!("{port}:80"))];
        let labels = labels.into_iter().take(self.world.pick(3)).collect();

        self.wait_for_network(&network);
        let connection = self.connect(&network)?;
        let is_protected = network.labels.contains_key(PolicyMode::LABEL);
        let container = Container { id: self.world.engine_id(), labels, network, connection, is_protected };

        self.place(&container)?;
        self.host.engine.containers.push(container);
        Ok(())
    }

    /// Accepts a failure for an explicit subnet or VNI. A changed setting and a rewound replica need a majority.
    fn judge(&mut self, deployment: &Deployment, failure: Failure) {
        let name = &deployment.name;
        let why = match failure {
            Failure::Unanswered => "the log does not answer".to_owned(),
            Failure::Rejected(rejection) => rejection.message,
            Failure::Driver(reason) => reason,
        };
        self.event(format_args!("the deployment fails: {why}"));

        let in_engine = self.host.engine.network_named(name);
        let changes_policy = in_engine.is_some_and(|own| own.labels.contains_key(PolicyMode::LABEL))
            && self.host.replica.network_named(name).is_some_and(|known| !known.is_policed());

        let needs_majority = changes_policy || self.host.is_rewound();
        if deployment.is_explicit() || (needs_majority && self.host.is_cut_off) {
            self.world.record.count("refused deployments");
        } else {
            let link = if self.host.is_cut_off { "cut-off" } else { "connected" };
            self.world.record.violate(format!("project {name} fails on the {link} host {}: {why}", self.host.node));
        }
    }

    /// Removes the containers of a project, and usually its network.
    pub(super) fn down(&mut self) {
        if self.host.deployment.is_some() || self.host.engine.networks.is_empty() {
            return;
        }

        let network = self.host.engine.networks[self.world.pick(self.host.engine.networks.len())].clone();
        self.event(format_args!("the containers of {} end", network.name));
        let ended: Vec<Container> = self.host.engine.containers.extract_if(.., |own| own.network == network).collect();
        ended.iter().for_each(|container| self.disconnect(&container.connection));

        if !self.world.rng.once_in(4) {
            self.remove_network(&network, Removal::Named);
        }
    }

    /// Removes the networks without containers.
    pub(super) fn prune(&mut self) {
        for network in self.host.engine.networks.clone() {
            if self.host.deployment.is_none() && !self.host.engine.is_used(&network) {
                self.remove_network(&network, Removal::Pruned);
            }
        }
    }
}
