//! `pontoon ps`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_proto::v1::container_service_client::ContainerServiceClient;
use pontoon_proto::v1::{
    DescribeContainersRequest, DescribeContainersResponse, ListLeasesRequest, ListServicesRequest, ListServicesResponse,
};
use tonic::{Code, Response, Status};

use crate::args::{BY_AGE, LABEL, Pair, PsArgs, Template, lists};
use crate::failure::Failure;
use crate::output::Output;
use crate::render::ps::{Container, Listed};
use crate::session::{Kind, MAX_ANSWER_BYTES, Session, Symbol};

/// An older daemon knows no images, ids and labels of containers.
const DESCRIPTIONS: Symbol = Symbol("ContainerService");
/// Filters that need the answer of each container's host.
const HOST_FILTERS: [&str; 9] = ["ancestor", "exited", "expose", "health", "id", "image", LABEL, "publish", "status"];
/// Key that asks the hosts for all labels.
const ALL_LABELS: &str = "*";
/// Note for a filter that may mean a container that has only been created.
const NEVER_STARTED: &str =
    "the cluster knows a container only from its first start on; run docker ps --all on each host";

pub(super) async fn run(args: &PsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    refuse_options_of_docker(args)?;

    let filters = &args.list.filters;
    let template = output.template();
    let label_keys = label_keys(filters, template);
    let filters_need_hosts = filters.iter().any(|filter| HOST_FILTERS.contains(&filter.key.as_str()));
    session
        .require(&[
            DESCRIPTIONS.needed_by("a filter by health, image, id, label, port or status", filters_need_hosts),
            DESCRIPTIONS.needed_by("a label in --format", !label_keys.is_empty()),
        ])
        .await?;

    let request = ListLeasesRequest { read: Some(args.read.into()), ..ListLeasesRequest::default() };
    let mut networks = session.networks();
    let waiting = "listing containers";
    let prints_only_names = args.list.quiet && output.is_text() && filters.is_empty();
    let needs_hosts = filters_need_hosts || template.is_some();
    let wants_all_labels = template.is_some_and(Template::takes_whole_row);
    let asks_hosts = needs_hosts || !(args.read.stale || prints_only_names);

    // The reads run at once: without a majority, each read waits for a leader.
    let (answer, services, described) = tokio::try_join!(
        session.call(Kind::READ, waiting, networks.list_leases(request)),
        session.call(Kind::READ, waiting, services(args, session)),
        session.call(Kind::READ, waiting, descriptions(asks_hosts, label_keys, wants_all_labels, session)),
    )?;

    let stale_read = answer.freshness.iter().chain(&services.freshness).find(|read| !read.linearizable);
    output.freshness(stale_read);
    // In the table, a silent host only leaves a `-` in some cells.
    if needs_hosts {
        let effect = if filters_need_hosts { "the filter may miss containers" } else { "some fields may be empty" };
        output.warnings(&Vec::from_iter(described.warnings.iter().map(|warning| format!("{warning}, so {effect}"))));
    }
    if filters.iter().any(|filter| filter.key == "status" && filter.value == "created") {
        output.note(NEVER_STARTED);
    }

    let all = args.all || filters.iter().any(is_for_stopped);
    let mut listed = Listed::of(&answer.leases, &services.services, &described.containers, all);
    if filters.iter().any(|filter| filter.key == "expose") {
        let cut = listed.containers.iter().filter(|container| container.may_expose_more());
        output.warnings(&Vec::from_iter(cut.map(|Container { name, .. }| {
            format!("the cluster knows only a part of the ports that {name} exposes: run docker ps on its host")
        })));
    }

    let unfiltered = Vec::from_iter(listed.containers.iter().map(|container| container.name.clone()));
    output.select(lists::CONTAINERS.sieve(&args.list), &mut listed.containers, Container::facts);
    let has_named = filters.iter().any(|filter| filter.key == "name");
    if args.all && has_named && listed.containers.is_empty() {
        output.note(NEVER_STARTED);
    }
    if args.list.quiet && output.is_text() {
        output.warnings(&ambiguous_names(&unfiltered, &listed.containers));
    }

    output.list(&args.list, &listed, || listed.listing(Timestamp::now(), args.list.no_trunc))
}

/// Warns of each selected name that also belongs to a container that the filters have left out. `docker stop` behind a
/// pipe would take the container of its own host. `unfiltered`: the name of each container.
fn ambiguous_names(unfiltered: &[String], selected: &[Container]) -> Vec<String> {
    let mut left_out = BTreeMap::<&str, usize>::new();
    for name in unfiltered {
        *left_out.entry(name).or_default() += 1;
    }
    for container in selected {
        left_out.entry(&container.name).and_modify(|count| *count -= 1);
    }

    let names = BTreeSet::from_iter(selected.iter().map(|container| container.name.as_str()));
    let warning = |name| {
        format!(
            "a container on another host also has the name {name}, and does not match: give docker the ids of --format '{{{{.ID}}}}'"
        )
    };
    names.into_iter().filter(|name| left_out[name] > 0).map(warning).collect()
}

/// Refuses the options of `docker ps` for which the cluster lacks the facts.
fn refuse_options_of_docker(args: &PsArgs) -> Result<(), Failure> {
    if args.latest || args.last.is_some() {
        let message = "cannot list the latest containers: the containers of several hosts have no exact order";
        return Err(Failure::local("LOCAL", message, BY_AGE));
    }
    if args.size {
        return Err(Failure::local("LOCAL", "only Docker knows the sizes", "run docker ps --size on each host"));
    }
    Ok(())
}

/// Returns whether a filter asks for stopped containers. As in Docker, such a filter needs no `--all`.
fn is_for_stopped(filter: &Pair) -> bool {
    match filter.key.as_str() {
        "status" => !["running", "paused"].contains(&filter.value.as_str()),
        key => ["state", "exited"].contains(&key),
    }
}

/// Returns the keys of the labels without which the answer would be wrong.
fn label_keys(filters: &[Pair], template: Option<&Template>) -> Vec<String> {
    let labels = filters.iter().filter(|filter| filter.key == LABEL);
    let mut keys = Vec::from_iter(labels.filter_map(|filter| filter.value.split('=').next()).map(str::to_owned));

    if let Some(template) = template {
        keys.extend(template.label_keys.iter().cloned());
        keys.extend(template.names_all_labels().then(|| ALL_LABELS.to_owned()));
    }
    keys
}

/// Lists the services with their backends. A daemon before 0.3 has no services.
async fn services(args: &PsArgs, session: &Session) -> Result<Response<ListServicesResponse>, Status> {
    let request = ListServicesRequest { network: String::new(), read: Some(args.read.into()), backends: true };
    or_empty(session.balancer().list_services(request).await)
}

/// Asks the hosts about their containers, with these labels. `wants_all_labels`: with all labels, if the role allows it.
async fn descriptions(
    asks_hosts: bool,
    label_keys: Vec<String>,
    wants_all_labels: bool,
    session: &Session,
) -> Result<Response<DescribeContainersResponse>, Status> {
    if !asks_hosts {
        return Ok(Response::new(DescribeContainersResponse::default()));
    }

    let mut client = ContainerServiceClient::new(session.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    if wants_all_labels {
        match client.describe_containers(DescribeContainersRequest { label_keys: vec![ALL_LABELS.to_owned()] }).await {
            Err(status) if [Code::PermissionDenied, Code::Unimplemented].contains(&status.code()) => {}
            answer => return answer,
        }
    }

    let has_labels = !label_keys.is_empty();
    match client.describe_containers(DescribeContainersRequest { label_keys }).await {
        Ok(mut answer) => {
            answer.get_mut().warnings.extend(wants_all_labels.then(|| "only an admin may read .Labels".to_owned()));
            Ok(answer)
        }
        // An older daemon refuses a remote caller each method that the daemon does not know.
        Err(status)
            if status.code() == Code::Unimplemented || (status.code() == Code::PermissionDenied && !has_labels) =>
        {
            let warnings = vec!["the daemon is too old to describe containers".to_owned()];
            Ok(Response::new(DescribeContainersResponse { warnings, ..Default::default() }))
        }
        Err(status) => Err(status),
    }
}

/// Replaces the refusal of a daemon that lacks a method with an empty answer.
fn or_empty<T: Default>(answer: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(T::default())),
        answer => answer,
    }
}
