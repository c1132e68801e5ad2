//! `pontoon ps`.

use jiff::Timestamp;
use pontoon_proto::v1::container_service_client::ContainerServiceClient;
use pontoon_proto::v1::{
    DescribeContainersRequest, DescribeContainersResponse, ListLeasesRequest, ListServicesRequest, ListServicesResponse,
};
use tonic::{Code, Response, Status};

use crate::args::{LABEL, Pair, PsArgs, lists};
use crate::failure::Failure;
use crate::output::Output;
use crate::render::ps::{Container, Listed};
use crate::session::{Kind, MAX_ANSWER_BYTES, Session, Symbol};

/// An older daemon knows no images, ids and labels of containers.
const DESCRIPTIONS: Symbol = Symbol("ContainerService");
/// Filters that need the answer of each container's host.
const HOST_FILTERS: [&str; 4] = ["ancestor", "id", "image", LABEL];

pub(super) async fn run(args: &PsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let filters = &args.list.filters;
    let needs_hosts = filters.iter().any(|filter| HOST_FILTERS.contains(&filter.key.as_str()));
    session.require(&[DESCRIPTIONS.needed_by("a filter by image, id or label", needs_hosts)]).await?;

    let request = ListLeasesRequest { read: Some(args.read.into()), ..ListLeasesRequest::default() };
    let mut networks = session.networks();
    let waiting = "listing containers";
    let prints_only_names = args.list.quiet && output.is_text() && filters.is_empty();
    let asks_hosts = needs_hosts || !(args.read.stale || prints_only_names);

    // The reads run at once: without a majority, each read waits for a leader.
    let (answer, services, described) = tokio::try_join!(
        session.call(Kind::READ, waiting, networks.list_leases(request)),
        session.call(Kind::READ, waiting, services(args, session)),
        session.call(Kind::READ, waiting, descriptions(asks_hosts, filters, session)),
    )?;

    let stale_read = answer.freshness.iter().chain(&services.freshness).find(|read| !read.linearizable);
    output.freshness(stale_read);
    // Without such a filter, a silent host only leaves some cells empty.
    if needs_hosts {
        let gap = |warning| format!("{warning}, so the filter may miss containers");
        output.warnings(&Vec::from_iter(described.warnings.iter().map(gap)));
    }

    // As in Docker, a filter for stopped containers needs no `--all`.
    let is_about_state = |filter: &Pair| ["state", "status"].contains(&filter.key.as_str());
    let all = args.all || filters.iter().any(is_about_state);

    let mut listed = Listed::of(&answer.leases, &services.services, &described.containers, all);
    output.select(lists::CONTAINERS.sieve(&args.list), &mut listed.containers, Container::facts);
    output.list(&args.list, &listed, || listed.listing(Timestamp::now()))
}

/// Lists the services with their backends. A daemon before 0.3 has no services.
async fn services(args: &PsArgs, session: &Session) -> Result<Response<ListServicesResponse>, Status> {
    let request = ListServicesRequest { network: String::new(), read: Some(args.read.into()), backends: true };
    or_empty(session.balancer().list_services(request).await)
}

/// Asks the hosts about their containers, with the labels that the filters name.
async fn descriptions(
    asks_hosts: bool,
    filters: &[Pair],
    session: &Session,
) -> Result<Response<DescribeContainersResponse>, Status> {
    if !asks_hosts {
        return Ok(Response::new(DescribeContainersResponse::default()));
    }

    let labels = filters.iter().filter(|filter| filter.key == LABEL);
    let label_keys: Vec<String> =
        labels.filter_map(|filter| filter.value.split('=').next()).map(str::to_owned).collect();
    let has_labels = !label_keys.is_empty();

    let mut client = ContainerServiceClient::new(session.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    match client.describe_containers(DescribeContainersRequest { label_keys }).await {
        // An older daemon refuses a remote caller each method that the daemon does not know.
        Err(status) if status.code() == Code::PermissionDenied && !has_labels => Ok(Response::new(Default::default())),
        answer => or_empty(answer),
    }
}

/// Replaces the refusal of a daemon that lacks a method with an empty answer.
fn or_empty<T: Default>(answer: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(T::default())),
        answer => answer,
    }
}
