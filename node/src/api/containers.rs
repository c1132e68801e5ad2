//! Details for `pontoon ps`. The log has no images and few labels, so each host describes its containers when it is asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{StreamExt, stream};
use pontoon_proto::v1;
use pontoon_proto::v1::container_service_server::ContainerService;
use pontoon_store::model::admin::Role;
use pontoon_store::model::object::{Endpoint, Labels};
use tonic::{Request, Response, Status};

use crate::daemon::Daemon;
use crate::docker::summaries;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::requests::inquiry::MAX_CALLS;

/// Maximum time for a host's answer. The time covers the host's wait for Docker.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Start of Pontoon's labels, which `pontoon watch` shows to each role.
const OWN_LABELS: &str = "pontoon.";
/// Labels of Compose, which `pontoon connections` shows to each role.
const COMPOSE_LABELS: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// Key that stands for all labels.
const ALL_LABELS: &str = "*";

/// Container service of the admin API.
#[derive(Debug)]
pub(crate) struct ContainerApi(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl ContainerService for ContainerApi {
    async fn describe_containers(
        &self,
        request: Request<v1::DescribeContainersRequest>,
    ) -> Result<Response<v1::DescribeContainersResponse>, Status> {
        // `Access` always sets the role.
        let role = request.extensions().get::<Role>().copied().unwrap_or(Role::Viewer);
        check_keys(&request.get_ref().label_keys, role)?;

        let member = self.0.member()?;
        Ok(Response::new(of_all_hosts(&self.0, &member, request.get_ref()).await))
    }
}

/// Refuses the labels that may hold secrets, unless the caller is an admin.
fn check_keys(keys: &[String], role: Role) -> Result<(), DaemonError> {
    let is_public = |key: &str| key.starts_with(OWN_LABELS) || COMPOSE_LABELS.contains(&key);
    let Some(key) = keys.iter().find(|key| role < Role::Admin && !is_public(key)) else { return Ok(()) };

    let subject = if key == ALL_LABELS { "all labels".to_owned() } else { format!("the label {key:?}") };
    let message = format!("only an admin may read {subject}, because labels can hold secrets");
    let hint = format!("use a label {OWN_LABELS}*, {}", COMPOSE_LABELS.join(" or "));
    Err(DaemonError::new(ErrorKind::RoleTooLow, message, hint))
}

async fn of_all_hosts(
    daemon: &Daemon,
    member: &Member,
    request: &v1::DescribeContainersRequest,
) -> v1::DescribeContainersResponse {
    let outages = member.paths().outages();
    let nodes = Vec::from_iter(member.replica().nodes.values().filter(|node| !node.voter_only).cloned());

    let mut calls = Vec::new();
    for node in nodes {
        // A node with a known outage delays nothing.
        let call = (!outages.contains_key(&node.id)).then(|| daemon.slot.call(node.id, request, ANSWER_TIMEOUT));
        calls.push(async move { (node.name, OptionFuture::from(call).await) });
    }

    let mut all = v1::DescribeContainersResponse::default();
    for (name, answer) in stream::iter(calls).buffered(MAX_CALLS).collect::<Vec<_>>().await {
        match answer {
            Some(Ok(Some(answer))) => {
                let on_node = |container| v1::ContainerDescription { node_name: name.clone(), ..container };
                all.containers.extend(answer.containers.into_iter().map(on_node));
                all.warnings.extend(answer.warnings.iter().map(|warning| format!("on node {name}: {warning}")));
            }
            Some(Ok(None)) => all.warnings.push(format!("node {name} has an older pontoond")),
            Some(Err(_)) | None => all.warnings.push(format!("node {name} does not answer")),
        }
    }
    all
}

/// Describes the containers of this host, without the name of the node.
pub(super) async fn of_own_host(
    daemon: &Daemon,
    member: &Member,
    request: v1::DescribeContainersRequest,
) -> v1::DescribeContainersResponse {
    let mut endpoints = Vec::from_iter(member.view().containers_of_node(member.node()).cloned());
    // A running container counts before a stopped namesake.
    endpoints.sort_by_key(|endpoint| (!endpoint.is_up(), endpoint.created));

    let is_of_docker = |endpoint: &Endpoint| endpoint.container_id.is_some() && endpoint.runtime.is_none();
    let in_docker =
        if endpoints.iter().any(is_of_docker) { summaries::all(daemon).await } else { Some(BTreeMap::new()) };
    let warnings = Vec::from_iter(in_docker.is_none().then(|| "Docker does not answer".to_owned()));
    let in_docker = in_docker.unwrap_or_default();

    let mut containers = BTreeMap::new();
    for endpoint in &endpoints {
        let container = containers.entry(&endpoint.name).or_insert_with(|| {
            let summary = endpoint.container_id.as_ref().and_then(|id| in_docker.get(id));
            let mut container = describe(member, endpoint, summary);
            container
                .labels
                .retain(|key, _| request.label_keys.iter().any(|wanted| wanted == key || wanted == ALL_LABELS));
            container
        });

        if endpoint.is_up() {
            let v1::Endpoint { ports, service, .. } = endpoint.into();
            container.ports.extend(ports);

            let v1::Service { tcp_ports, udp_ports, .. } = service.unwrap_or_default();
            let tcp = tcp_ports.iter().map(|port| format!("{port}/tcp"));
            container.exposed_ports = tcp.chain(udp_ports.iter().map(|port| format!("{port}/udp"))).collect();
        }
        container.ports.sort();
        container.ports.dedup();
    }
    v1::DescribeContainersResponse { containers: containers.into_values().collect(), warnings }
}

/// Describes a container with all its labels, and without its ports.
fn describe(member: &Member, endpoint: &Endpoint, summary: Option<&summaries::Summary>) -> v1::ContainerDescription {
    let id = endpoint.container_id.clone().unwrap_or_default();
    let records = member.containers.records.all();
    let record = records.get(&id);

    let of_row = || member.view().workload(endpoint).map(|workload| workload.labels.clone());
    let labels: Option<&Labels> = summary.map(|summary| &summary.labels).or(record.map(|record| &record.labels));
    let image = summary.map(|summary| &summary.image).or(record.map(|record| &record.image));

    v1::ContainerDescription {
        name: endpoint.name.clone(),
        id,
        image: image.cloned().unwrap_or_default(),
        created_ms: summary.map_or(endpoint.created.0, summaries::Summary::created_ms),
        lacks_health_check: summary.is_some_and(summaries::Summary::lacks_health_check),
        state: summary.map(|summary| summary.state.clone()).unwrap_or_default(),
        status: summary.map(|summary| summary.status.clone()).unwrap_or_default(),
        image_id: summary.map(|summary| summary.image_id.clone()).unwrap_or_default(),
        labels: labels.cloned().or_else(of_row).unwrap_or_default(),
        ..v1::ContainerDescription::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_admin_reads_the_labels_that_can_hold_secrets() {
        let public = ["pontoon.service", "com.docker.compose.project"].map(str::to_owned);
        let secret = ["traefik.http.middlewares.auth.basicauth.users".to_owned()];

        assert!(check_keys(&public, Role::Viewer).is_ok() && check_keys(&secret, Role::Admin).is_ok());
        assert!(check_keys(&secret, Role::Operator).unwrap_err().is(ErrorKind::RoleTooLow));
        assert!(check_keys(&[ALL_LABELS.to_owned()], Role::Operator).unwrap_err().is(ErrorKind::RoleTooLow));
    }
}
