//! `pontoon ping`.

use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{Level, PingRequest};

use crate::args::{Global, PingArgs};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

/// Runs `pontoon ping`.
///
/// # Errors
///
/// When the daemon does not answer, or does not know the target.
pub(crate) async fn ping(args: &PingArgs, global: &Global, output: &Output) -> Result<(), Failure> {
    let session = Session::open(global).await.map_err(|mut failure| {
        if failure.reason == "CONTEXT_NOT_FOUND" && global.context.iter().any(|name| name.parse::<u32>().is_ok()) {
            let ping = ShellCommand::new("pontoon ping").arg(&args.target);
            failure.hint = format!("-c selects a context, and the count is fixed: {ping}");
        }
        failure
    })?;
    let request = PingRequest { target: args.target.clone(), network: args.network.clone().unwrap_or_default() };
    let waiting = format!("testing the path to {}", args.target);
    let answer = session.call(Kind::READ, &waiting, session.diagnosis().ping(request)).await?;
    output.message(&answer, || render::ping::result(&answer))?;
    if render::ping::verdict(&answer).0 == Level::Failure {
        output.bad_news();
    }
    Ok(())
}
