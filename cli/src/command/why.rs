//! `pontoon why`.

use pontoon_proto::v1::WhyRequest;

use crate::args::WhyArgs;
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(args: &WhyArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = WhyRequest { from: args.from.clone(), to: args.to.clone() };
    let answer = session.call(Kind::TEST, "testing the connection", session.explanations().why(request)).await?;

    output.warnings(&answer.warnings);
    if !answer.works {
        output.bad_news();
    }
    output.message(&answer, || render::why::explanation(&answer))
}
