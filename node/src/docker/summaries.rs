//! Docker's list of containers, for `pontoon ps`.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_store::model::object::Labels;
use serde::Deserialize;
use tokio::time::timeout;

use super::api::Api;
use super::wire::none_is_empty;
use crate::daemon::Daemon;

/// Maximum time for the list. A user waits for the answer.
const LIST_TIMEOUT: Duration = Duration::from_millis(1500);

/// Entry of `GET /containers/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Summary {
    id: String,
    /// Image, as the user has named it.
    pub(crate) image: String,
    /// Creation time, in seconds since the Unix epoch.
    created: i64,
    /// Id of the image, with its prefix `sha256:`.
    #[serde(rename = "ImageID")]
    pub(crate) image_id: String,
    /// Word such as `running`.
    pub(crate) state: String,
    /// Text such as `Up 3 minutes (healthy)`.
    pub(crate) status: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(crate) labels: Labels,
}

impl Summary {
    pub(crate) fn created_ms(&self) -> u64 {
        u64::try_from(self.created).unwrap_or_default().saturating_mul(1000)
    }

    /// Returns whether `docker ps` shows no health for the container.
    pub(crate) fn lacks_health_check(&self) -> bool {
        !self.status.contains("health")
    }
}

/// Returns all containers by id; `None` if Docker does not answer in time.
pub(crate) async fn all(daemon: &Daemon) -> Option<BTreeMap<String, Summary>> {
    let api = Api::new(&daemon.config.docker.as_ref()?.socket);
    let listed = timeout(LIST_TIMEOUT, api.get::<Vec<Summary>>("/containers/json?all=true")).await.ok()?.ok()?;

    Some(listed.into_iter().map(|summary| (summary.id.clone(), summary)).collect())
}
