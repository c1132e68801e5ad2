//! `pontoon connections`.

use pontoon_proto::v1::ListConnectionsRequest;

use crate::args::{ConnectionsArgs, lists};
use crate::failure::Failure;
use crate::output::{Output, stderr};
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(args: &ConnectionsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListConnectionsRequest { network: args.network.clone().unwrap_or_default() };
    let mut answer =
        session.call(Kind::TEST, "reading the sockets", session.connections().list_connections(request)).await?;

    output.warnings(&answer.warnings);
    output.select(lists::CONNECTIONS.sieve(&args.list), &mut answer.connections, render::connections::facts);
    output.list(&args.list, &answer, || render::connections::list(&answer.connections))?;
    if output.is_text() {
        stderr(render::connections::LIMITS);
    }
    Ok(())
}
