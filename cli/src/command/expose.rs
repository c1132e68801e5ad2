//! `pontoon expose`.

use pontoon_proto::v1::{ExposeRequest, ListExposuresRequest};

use super::line;
use super::repeat::Creation;
use crate::args::{ExposeArgs, lists};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(args: &ExposeArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let Some(network) = &args.network else { return list(args, session, output).await };

    let request = ExposeRequest {
        network: network.clone(),
        allow_in: args.allow_in.clone(),
        route_for: args.route_for.clone(),
        undo: args.undo,
    };
    let waiting = format!("{} network {network}", if args.undo { "leaving" } else { "joining" });
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.exposures().expose(request).await;
    let answer = creation.call(Kind::WORK, &waiting, request, send).await?;

    output.warnings(&answer.warnings);
    if !answer.closed.is_empty() {
        let closed = answer.closed.join(", ");
        output.warnings(&[format!("no longer allowed: {closed}; repeat --allow-in and --route-for to keep them")]);
    }

    output.message(&answer, || {
        if args.list.quiet {
            render::expose::list(answer.exposure.as_slice()).names()
        } else if args.undo {
            line(answer.exposure.as_ref().map_or(network, |view| &view.network_name))
        } else {
            render::expose::exposed(&answer)
        }
    })
}

async fn list(args: &ExposeArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListExposuresRequest { read: Some(args.read.into()) };
    let mut answer =
        session.call(Kind::READ, "listing exposed hosts", session.exposures().list_exposures(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.select(lists::EXPOSURES.sieve(&args.list), &mut answer.exposures, |view| {
        vec![("network", view.network_name.clone()), ("node", view.node_name.clone())]
    });
    output.list(&args.list, &answer, || render::expose::list(&answer.exposures))
}
