//! `pontoon lease`.

use clap::ValueEnum;
use jiff::Timestamp;
use pontoon_proto::v1::{InspectLeaseRequest, LeaseState, LeaseView, ListLeasesRequest, ReadOptions};

use super::each;
use crate::args::{LeaseCommand, ListOptions, StateArg};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(command: &LeaseCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        LeaseCommand::Ls { network, node, state, list: options, read } => {
            let filter =
                |key: &str| options.filters.iter().find(|filter| filter.key == key).map(|filter| filter.value.clone());
            let state = state.or_else(|| StateArg::from_str(&filter("state")?, false).ok());
            let request = ListLeasesRequest {
                network: network.clone().or_else(|| filter("network")).unwrap_or_default(),
                node: node.clone().or_else(|| filter("node")).unwrap_or_default(),
                state: state.map_or(LeaseState::Unspecified, LeaseState::from).into(),
                read: Some((*read).into()),
            };
            list(request, options, session, output).await
        }
        LeaseCommand::Inspect { addresses, read } => {
            each(addresses, output, async |address| inspect(address, (*read).into(), session, output).await).await;
            Ok(())
        }
    }
}

async fn list(
    request: ListLeasesRequest,
    options: &ListOptions,
    session: &Session,
    output: &Output,
) -> Result<(), Failure> {
    let wanted = request.state();
    let mut answer = session.call(Kind::READ, "listing leases", session.networks().list_leases(request)).await?;
    // Version 0.2.0 lists spares without a request, and 0.1.0 ignores the request.
    let is_spare = |view: &LeaseView| view.lease.iter().any(|lease| lease.state() == LeaseState::Spare);
    answer.leases.retain(|view| is_spare(view) == (wanted == LeaseState::Spare));
    output.freshness(answer.freshness.as_ref());
    output.list(options, &answer, || render::lease::list(&answer.leases, Timestamp::now()))
}

async fn inspect(address: &str, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = InspectLeaseRequest { address: address.to_owned(), read: Some(read) };
    let waiting = format!("reading the lease of {address}");
    let answer = session.call(Kind::READ, &waiting, session.networks().inspect_lease(request)).await?;
    output.freshness(answer.freshness.as_ref());
    output.message(&answer, || render::lease::inspect(&answer, Timestamp::now()))
}
