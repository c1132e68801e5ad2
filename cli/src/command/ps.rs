//! `pontoon ps`.

use pontoon_proto::v1::{ListLeasesRequest, ListServicesRequest, ListServicesResponse};
use tonic::{Code, Response, Status};

use super::line;
use crate::args::PsArgs;
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(args: &PsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListLeasesRequest { read: Some(args.read.into()), ..ListLeasesRequest::default() };
    let mut networks = session.networks();
    let waiting = "listing containers";

    // The reads run at once: without a majority, each read waits for a leader.
    let (answer, services) = tokio::try_join!(
        session.call(Kind::READ, waiting, networks.list_leases(request)),
        session.call(Kind::READ, waiting, services(args, session)),
    )?;

    let stale_read = answer.freshness.iter().chain(&services.freshness).find(|read| !read.linearizable);
    output.freshness(stale_read);

    let listed = render::ps::Listed::of(&answer.leases, &services.services, args.all);
    output.message(&listed, || {
        if args.quiet {
            listed.containers.iter().map(|container| line(&container.name)).collect()
        } else {
            listed.text()
        }
    })
}

/// Lists the services with their backends. A daemon before 0.3 has no services.
async fn services(args: &PsArgs, session: &Session) -> Result<Response<ListServicesResponse>, Status> {
    let request = ListServicesRequest { network: String::new(), read: Some(args.read.into()), backends: true };
    match session.balancer().list_services(request).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(ListServicesResponse::default())),
        answer => answer,
    }
}
