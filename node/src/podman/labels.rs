//! The labels of a starting container. Only the events of a creation tell them without a lock.

use std::time::Duration;

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::engine::podman::answers::PodmanEvent;
use pontoon_rules::engine::podman::containers::possible_pod_labels;
use pontoon_store::model::object::Labels;
use pontoon_store::rt::wall_clock;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::client;
use crate::error::DaemonError;

/// Maximum time for all requests, with the start of podman's service. All other starts on the host wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum age, in seconds, of a creation that belongs to the same command as the start.
const FRESH_SECONDS: u64 = 5;
/// Ages, in seconds, up to which the searches go. Podman reads each event of that time, and each health check is one.
const SEARCHED_SECONDS: [u64; 4] = [FRESH_SECONDS, 60, 600, u64::MAX];
/// Pause between two searches. The journal takes an event a moment after podman has sent it.
const JOURNAL_DELAY: Duration = Duration::from_millis(30);

/// Returns the record for a start. `name` is the name in podman's call. `known` is the record of an earlier start, or of
/// the container's other network.
pub(super) async fn record(id: &str, name: &str, known: Option<ContainerRecord>) -> ContainerRecord {
    let mut known = known.unwrap_or_else(|| ContainerRecord { is_partial: true, ..ContainerRecord::default() });
    known.is_stopping = false;
    if !known.is_partial {
        return known;
    }

    let why = match timeout(TIMEOUT, search(id, name)).await {
        Ok(Ok(Some(mut found))) => {
            found.add_labels(known.given);
            return found;
        }
        Ok(Ok(None)) => "podman has no event of its creation".to_owned(),
        Ok(Err(error)) => error.message,
        Err(_) => "podman has not answered in time".to_owned(),
    };
    warn!(container = id, why, "the labels of a container count only after its start");
    known
}

async fn search(id: &str, name: &str) -> Result<Option<ContainerRecord>, DaemonError> {
    let now = wall_clock().0 / 1000;

    for age in SEARCHED_SECONDS {
        if let Some(creation) = client::creation(id, now.saturating_sub(age).max(1)).await? {
            let mut record = of_creation(&creation, now).await?;

            // Podman calls the plugin for an infra container with the name of the pod.
            if !creation.pod().is_empty() && creation.name() != name {
                match pod_labels(&creation, now).await {
                    Ok(labels) => record.labels.extend(labels),
                    Err(error) => warn!(pod = name, %error, "the labels of a pod may count only after its start"),
                }
            }
            return Ok(Some(record));
        }
        sleep(JOURNAL_DELAY).await;
    }
    Ok(None)
}

async fn of_creation(creation: &PodmanEvent, now: u64) -> Result<ContainerRecord, DaemonError> {
    let labels = creation.labels();
    let name = creation.image().to_owned();
    if !ContainerLabels::concern_pontoon(&labels) {
        return Ok(ContainerRecord::new(labels, name, None));
    }

    Ok(ContainerRecord::new(labels, name, image_labels(creation, now).await?.as_ref()))
}

/// Returns the labels that a new container may have from its image; `None` if the image is gone.
async fn image_labels(creation: &PodmanEvent, now: u64) -> Result<Option<Labels>, DaemonError> {
    let labels = creation.labels();
    let name = creation.image().to_owned();

    // The event has only the name of the image, and a pull or a build may have moved that name since.
    let mut image = client::image_labels(&name).await?;
    if let Some(suspects) = image.as_mut().filter(|_| now.abs_diff(creation.time) > FRESH_SECONDS) {
        let former = client::images().await?.into_iter().filter(|other| other.history.contains(&name));
        suspects.extend(former.flat_map(|other| other.labels).filter(|(key, value)| labels.get(key) == Some(value)));
    }
    Ok(image)
}

/// Returns the labels of a pod that its infra container lacks. `podman kube play` copies them only to the members. The
/// members of any other pod can have labels of their own, so podman must confirm that the pod has one of them.
async fn pod_labels(infra: &PodmanEvent, now: u64) -> Result<Labels, DaemonError> {
    let mut member = client::first_member(infra).await?;
    if member.is_none() {
        sleep(JOURNAL_DELAY).await;
        member = client::first_member(infra).await?;
    }
    let Some(member) = member else { return Ok(Labels::new()) };
    let Some(image) = image_labels(&member, now).await? else { return Ok(Labels::new()) };

    let labels = possible_pod_labels(member.labels(), &image, &infra.labels());
    let Some((key, value)) = labels.first_key_value() else { return Ok(labels) };
    Ok(if client::pod_has_label(infra.pod(), key, value).await? { labels } else { Labels::new() })
}
