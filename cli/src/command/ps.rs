//! `pontoon ps`.

use pontoon_proto::v1::ListLeasesRequest;

use super::line;
use crate::args::PsArgs;
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(args: &PsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListLeasesRequest { read: Some(args.read.into()), ..ListLeasesRequest::default() };
    let answer = session.call(Kind::READ, "listing containers", session.networks().list_leases(request)).await?;
    output.freshness(answer.freshness.as_ref());
    let listed = render::ps::Listed::of(&answer.leases, args.all);
    output.message(&listed, || match args.quiet {
        true => listed.containers.iter().map(|container| line(&container.name)).collect(),
        false => listed.text(),
    })
}
