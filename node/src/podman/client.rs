//! Client of podman's own API. Each connection starts podman's service, which ends after five idle seconds.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, SystemTime};

use pontoon_rules::engine::podman::answers::{PodmanEntry, PodmanEvent, PodmanImage, PodmanPod};
use pontoon_store::model::object::Labels;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncBufRead, Lines};
use tokio::time::timeout;

use crate::docker::{Api, ApiError, encoded};
use crate::error::{DaemonError, ErrorKind};

/// Path of `podman.socket`.
const SOCKET: &str = "/run/podman/podman.sock";
/// Start of all paths. Later versions of podman also answer in this format.
const ROOT: &str = "/v4.0.0/libpod";
/// Ends of podman's errors about a removed object (libpod/define/errors.go).
const GONE: [&str; 3] = ["no such container", "no such pod", "has already been removed"];
/// Paths of podman's two kinds of database, below its `graphroot`.
const DATABASES: [&str; 2] = ["db.sql", "libpod/bolt_state.db"];
/// Timeout of podman's self-description, for which podman asks the package manager.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(8);

fn api() -> Api {
    Api::unguarded(Path::new(SOCKET))
}

pub(super) fn failed(why: impl Display) -> DaemonError {
    DaemonError::new(ErrorKind::OfEngine, format!("cannot ask podman at {SOCKET}: {why}"), "see pontoon doctor")
}

/// Requests an object; `None` if podman lacks the object.
async fn get<T: DeserializeOwned>(path: &str) -> Result<Option<T>, DaemonError> {
    match api().get(&format!("{ROOT}{path}")).await {
        Err(error) if error.is_not_found() => Ok(None),
        // Podman answers with an internal error if the object has gone while the request waited for its lock.
        Err(ApiError::Refused { message, .. }) if GONE.iter().any(|end| message.ends_with(end)) => Ok(None),
        Err(ApiError::Refused { message, .. }) => Err(failed(message)),
        answer => answer.map_err(failed),
    }
}

/// Returns the time of podman's latest change. Unlike a request, this function adds no line to podman's log.
pub(super) fn last_change(graph_root: &Path) -> Option<SystemTime> {
    DATABASES.iter().filter_map(|path| graph_root.join(path).metadata().ok()?.modified().ok()).max()
}

/// Lists all containers. Waits for the lock of each one.
pub(super) async fn containers() -> Result<Vec<PodmanEntry>, DaemonError> {
    // A removal during the list can fail the whole list.
    let path = "/containers/json?all=true";
    if let Some(list) = get(path).await? {
        return Ok(list);
    }
    get(path).await?.ok_or_else(|| failed("the list of containers is incomplete"))
}

/// Inspects a container. Waits for its lock, and so for the end of its start.
pub(super) async fn container<T: DeserializeOwned>(id: &str) -> Result<Option<T>, DaemonError> {
    get(&format!("/containers/{}/json", encoded(id))).await
}

/// Returns the ids of the containers that are on one of these networks, and do not run.
pub(super) async fn stopped_on(networks: &BTreeSet<String>) -> Result<Vec<String>, DaemonError> {
    if networks.is_empty() {
        return Ok(Vec::new());
    }

    let filters = encoded(&json!({ "network": networks, "status": ["created", "exited"] }).to_string());
    let list: Vec<Value> = get(&format!("/containers/json?all=true&filters={filters}")).await?.unwrap_or_default();
    Ok(list.iter().filter_map(|entry| entry["Id"].as_str()).map(str::to_owned).collect())
}

/// Starts a container.
pub(super) async fn start(id: &str) -> Result<(), DaemonError> {
    api().post(&format!("{ROOT}/containers/{}/start", encoded(id))).await.map_err(failed)
}

/// Inspects a pod. Waits for the locks of the pod and its containers.
pub(super) async fn pod(id: &str) -> Result<Option<PodmanPod>, DaemonError> {
    get(&format!("/pods/{}/json", encoded(id))).await
}

/// Lists all pods. Waits for their locks.
pub(super) async fn pods() -> Result<Vec<PodmanPod>, DaemonError> {
    get("/pods/json").await.map(Option::unwrap_or_default)
}

/// Returns whether a pod has a label, also while the pod starts. A list waits only for the locks of the pods that pass
/// its filter. So of two lists with opposite filters, the empty one answers at once.
pub(super) async fn pod_has_label(pod: &str, key: &str, value: &str) -> Result<bool, DaemonError> {
    let is_listed = async |filter: &str| {
        let filters = encoded(&json!({ "id": [pod], filter: [format!("{key}={value}")] }).to_string());
        let list: Option<Vec<Value>> = get(&format!("/pods/json?filters={filters}")).await?;
        Ok(list.is_some_and(|list| !list.is_empty()))
    };

    tokio::select! {
        has = is_listed("label") => has,
        lacks = is_listed("label!") => lacks.map(|lacks: bool| !lacks),
    }
}

/// Returns the labels of an image; `None` if the image is gone. A container with `--rootfs` has the empty image.
pub(super) async fn image_labels(image: &str) -> Result<Option<Labels>, DaemonError> {
    if image.is_empty() {
        return Ok(Some(Labels::new()));
    }

    let Some(found) = get::<Value>(&format!("/images/{}/json", encoded(image))).await? else { return Ok(None) };
    let labels: Option<Labels> = serde_json::from_value(found["Labels"].clone()).map_err(failed)?;
    Ok(Some(labels.unwrap_or_default()))
}

/// Lists all images.
pub(super) async fn images() -> Result<Vec<PodmanImage>, DaemonError> {
    get("/images/json?all=true").await?.ok_or_else(|| failed("the list of images is incomplete"))
}

/// Searches the event of a container's creation, from a second of Unix time on.
pub(super) async fn creation(id: &str, since: u64) -> Result<Option<PodmanEvent>, DaemonError> {
    // The filter also takes the id as a name.
    first_event(&json!({ "container": [id], "event": ["create"] }), since, |event| event.container() == id).await
}

/// Searches the event of the creation of the first container after an infra container in its pod.
pub(super) async fn first_member(infra: &PodmanEvent) -> Result<Option<PodmanEvent>, DaemonError> {
    let is_member = |event: &PodmanEvent| event.pod() == infra.pod() && event.container() != infra.container();
    first_event(&json!({ "type": ["container"], "event": ["create"] }), infra.time.saturating_sub(1), is_member).await
}

async fn first_event(
    filters: &Value,
    since: u64,
    is_wanted: impl Fn(&PodmanEvent) -> bool,
) -> Result<Option<PodmanEvent>, DaemonError> {
    let path = format!("{ROOT}/events?stream=false&since={since}&filters={}", encoded(&filters.to_string()));
    let mut lines = api().lines(&path).await.map_err(failed)?;

    while let Some(line) = lines.next_line().await.map_err(failed)? {
        let event: PodmanEvent = serde_json::from_str(&line).map_err(failed)?;
        if is_wanted(&event) {
            return Ok(Some(event));
        }
    }
    Ok(None)
}

/// Subscribes to the events from now on.
pub(super) async fn events() -> Result<Lines<impl AsyncBufRead + Unpin>, DaemonError> {
    api().lines(&format!("{ROOT}/events?stream=true")).await.map_err(failed)
}

/// Returns the actions in a container's past events, such as `died`, from a time on.
pub(super) async fn actions_since(id: &str, time: &str) -> Result<Vec<String>, DaemonError> {
    let filters = encoded(&json!({ "container": [id] }).to_string());
    let path = format!("{ROOT}/events?stream=false&since={}&filters={filters}", encoded(time));
    let body = api().get_bytes(&path).await.map_err(failed)?;

    let events = serde_json::Deserializer::from_slice(&body).into_iter::<Value>().map_while(Result::ok);
    Ok(events.filter_map(|event| event["Action"].as_str().map(str::to_owned)).collect())
}

/// Requests podman's versions and settings.
pub(super) async fn info() -> Result<Value, DaemonError> {
    let late = |_| Err(failed(ApiError::Late(SURVEY_TIMEOUT)));
    timeout(SURVEY_TIMEOUT, get("/info")).await.unwrap_or_else(late).map(Option::unwrap_or_default)
}
