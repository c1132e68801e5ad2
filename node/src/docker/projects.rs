//! Refuses the first start of a container of Compose on a network that may not be the one of its file.
//! [`pontoon_rules::containers::projects`] decides. A container that has run before always starts again.

use std::time::Duration;

use pontoon_rules::containers::projects::{check_compared, check_folder, compares_networks, is_of_project};
use pontoon_rules::containers::seen::SeenNetwork;
use pontoon_rules::engine::is_of_compose;
use pontoon_rules::engine::networks::NetworkEvent;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Labels, Network};
use pontoon_store::rt::timeout;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::api::{Api, ApiError};
use super::driver::connected_socket;
use super::engine::encoded;
use super::listed;
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;

/// Maximum time for a request to the engine. A handler has 9 s for all its work.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The way to let Compose create a network that the daemon has created.
const RECREATE: &str = "run docker compose down, and then up";

/// A container that starts on a network.
pub(super) struct ProjectGuard<'a> {
    pub(super) daemon: &'a Daemon,
    pub(super) member: &'a Member,
    pub(super) network: NetworkId,
    /// Name of the container.
    pub(super) name: &'a str,
}

impl ProjectGuard<'_> {
    /// Checks a container at its request for an address. Docker 29 tells the name that early, and would drop the network
    /// from the container after a later refusal. If the engine does not answer, [`Self::check`] decides.
    pub(super) async fn check_by_name(&self) -> Result<(), DaemonError> {
        if !self.member.view().networks.get(&self.network).is_some_and(is_of_compose) {
            return Ok(());
        }

        match self.never_started().await {
            Ok(Some(container)) => self.check(&container.labels).await,
            _ => Ok(()),
        }
    }

    /// Checks a container with these labels.
    pub(super) async fn check(&self, labels: &Labels) -> Result<(), DaemonError> {
        let network = self.member.view().networks.get(&self.network).filter(|own| is_of_project(labels, own)).cloned();
        let Some(network) = network else { return Ok(()) };

        let verdict = self.judge(&network, labels).await;
        if verdict.is_err() && matches!(self.never_started().await, Ok(None)) { Ok(()) } else { verdict }
    }

    async fn judge(&self, network: &Network, labels: &Labels) -> Result<(), DaemonError> {
        let me = self.member.node();
        let copy = self.member.view().engine_networks.get(&(network.id, me)).map(|copy| copy.id.clone());
        let Some(copy) = copy else { return Ok(()) };
        if !compares_networks(labels) {
            self.member.table().record_network(NetworkEvent::UsedByOlderCompose(copy.clone())).await;
        }

        check_folder(&self.member.view(), me, network, labels)?;

        // Only the daemon's own copies name a network of the cluster.
        match self.engine_network(&copy).await?.filter(|found| found.made_for.is_some()) {
            Some(found) => Ok(check_compared(&network.name, &found.labels, labels, RECREATE)?),
            None => Ok(()),
        }
    }

    /// Returns a network of the engine. The latest scan can lack a new network.
    async fn engine_network(&self, id: &str) -> Result<Option<SeenNetwork>, DaemonError> {
        let observed = self.daemon.engine.observed.borrow().clone().unwrap_or_default();
        if let Some(seen) = observed.seen.networks.iter().find(|seen| seen.id == id) {
            return Ok(Some(seen.clone()));
        }

        let inspected: Option<listed::Network> = self.get(&format!("/networks/{}", encoded(id))).await?;
        Ok(inspected.map(SeenNetwork::from))
    }

    /// Returns the container, unless it has run before.
    async fn never_started(&self) -> Result<Option<listed::Container>, DaemonError> {
        let filters = encoded(&json!({ "status": ["created"] }).to_string());
        let created: Option<Vec<listed::Container>> =
            self.get(&format!("/containers/json?all=true&filters={filters}")).await?;

        Ok(created.into_iter().flatten().find(|container| container.name() == self.name))
    }

    /// Asks the engine. `None`: the engine is booting, and so starts only containers that have run before.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, DaemonError> {
        let Some(socket) = connected_socket(self.daemon) else { return Ok(None) };
        let answer = timeout(REQUEST_TIMEOUT, Api::new(socket).get(path)).await;

        answer.unwrap_or(Err(ApiError::Late(REQUEST_TIMEOUT))).map(Some).map_err(|error| {
            let message = format!("cannot check the Compose project of container {}: {error}", self.name);
            DaemonError::new(ErrorKind::OfEngine, message, "start the container again")
        })
    }
}
