//! `pontoon status` and `version`.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use pontoon_proto::v1::{Level, StatusRequest, StatusResponse};
use tokio::time::{sleep, timeout};

use crate::args::{Global, StatusArgs};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::render::status::verdict;
use crate::render::version::Versions;
use crate::session::{Kind, Session, with_spinner};

/// Default time to wait for a node that works.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval of the requests while the node does not work.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `pontoon status`.
///
/// # Errors
///
/// When the daemon does not answer. With `--wait`, also when the node does not work in time.
pub(crate) async fn status(args: StatusArgs, global: &Global, output: &Output) -> Result<(), Failure> {
    let answer = if args.wait { wait(global).await? } else { ask(global).await? };
    output.message(&answer, || render::status::status(&answer, args.verbose, Timestamp::now()))
}

async fn ask(global: &Global) -> Result<StatusResponse, Failure> {
    let session = Session::open(global).await?;
    session.call(Kind::READ, "reading the status", session.cluster().status(StatusRequest {})).await
}

/// Asks until this node works. The daemon may start, or join a cluster, meanwhile.
async fn wait(global: &Global) -> Result<StatusResponse, Failure> {
    let limit = global.timeout.unwrap_or(WAIT_TIMEOUT);
    let mut problem = "no answer of pontoond".to_owned();
    let mut cure = String::new();

    let working = async {
        loop {
            match ask(global).await {
                Ok(answer) => {
                    let verdict = verdict(&answer);
                    if verdict.level() != Level::Failure {
                        return Ok(answer);
                    }
                    problem = verdict.summary;
                    cure = verdict.cure;
                }
                Err(error) if error.may_pass() => {
                    problem = error.message;
                    cure = String::new();
                }
                Err(error) => return Err(error),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if let Ok(answer) = timeout(limit, with_spinner("waiting until this node works", working)).await {
        return answer;
    }

    let message = format!("this node does not work after {limit:?}: {problem}");
    let cure = if cure.is_empty() { "pontoon doctor looks for the cause" } else { &cure };
    Err(Failure::local("NOT_READY", message, format!("{cure}; --timeout waits longer")))
}

/// Waits until a daemon that has announced its restart answers again.
pub(super) async fn wait_for_restart(global: &Global) -> Result<(), Failure> {
    let deadline = Instant::now() + global.timeout.unwrap_or(WAIT_TIMEOUT);
    loop {
        sleep(POLL_INTERVAL).await;
        match ask(global).await {
            Err(error) if error.may_pass() && Instant::now() < deadline => {}
            answer => return answer.map(drop),
        }
    }
}

/// Runs `pontoon version`. Prints the version of this command also without a daemon.
///
/// # Errors
///
/// When the daemon does not answer.
pub(crate) async fn version(global: &Global, output: &Output) -> Result<(), Failure> {
    let answer = ask(global).await;
    let versions = Versions::new(answer.as_ref().ok());
    output.message(&versions, || versions.text())?;
    answer.map(drop)
}
