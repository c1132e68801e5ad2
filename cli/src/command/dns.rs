//! `pontoon dns`.

use jiff::Timestamp;
use pontoon_proto::v1::{ListNetworksRequest, QueryNameRequest, ReadOptions};

use crate::args::DnsCommand;
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(command: &DnsCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    let DnsCommand::Query { name, network } = command;
    match network {
        Some(network) => query(name, network, session, output).await,
        None => query_all(name, session, output).await,
    }
}

async fn query(name: &str, network: &str, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = QueryNameRequest { name: name.to_owned(), network: network.to_owned() };
    let waiting = format!("looking for {name}");
    let answer = session.call(Kind::READ, &waiting, session.names().query_name(request)).await?;
    output.message(&answer, || render::dns::query(&answer, Timestamp::now()))
}

/// Prints the answer of each network that has the name.
async fn query_all(name: &str, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListNetworksRequest { read: Some(ReadOptions { stale: true }) };
    let listed = session.call(Kind::READ, "listing networks", session.networks().list_networks(request)).await?;

    let mut is_found = false;
    for network in listed.networks.iter().filter_map(|view| view.network.as_ref()) {
        match query(name, &network.name, session, output).await {
            Ok(()) => is_found = true,
            Err(failure) if failure.reason.ends_with("_NOT_FOUND") => {}
            Err(failure) => return Err(failure),
        }
    }

    if !is_found {
        let message = format!("no service and no running container that this node knows has the name {name:?}");
        return Err(Failure::local("NAME_NOT_FOUND", message, "pontoon ps --all lists the containers"));
    }
    Ok(())
}
