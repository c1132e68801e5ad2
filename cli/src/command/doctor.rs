//! `pontoon doctor`.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use pontoon_proto::v1::{ExamineRequest, ExamineResponse, Finding, Level};
use prost::Message;

use crate::args::Global;
use crate::failure::Failure;
use crate::host::Host;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

/// Runs `pontoon doctor`. Examines this host also if its daemon does not run.
///
/// # Errors
///
/// When the daemon does not answer.
pub(crate) async fn doctor(global: &Global, output: &Output) -> Result<(), Failure> {
    let session = match Session::open(global).await {
        Ok(session) => session,
        Err(failure) => {
            let is_stopped = failure.reason == "DAEMON_UNREACHABLE" && matches!(Host::of(global), Ok(Host::Socket(_)));
            if is_stopped && let Some(answer) = examine_without_daemon() {
                print(&answer, output)?;
            }
            return Err(failure);
        }
    };

    let waiting = "examining this host and its cluster";
    let answer = session.call(Kind::TEST, waiting, session.diagnosis().examine(ExamineRequest {})).await?;
    print(&answer, output)
}

/// Runs the checks in a new process of the daemon's program. Returns `None` if this host lacks the program.
fn examine_without_daemon() -> Option<ExamineResponse> {
    let sibling = env::current_exe().ok().map(|own| own.with_file_name("pontoond")).filter(|path| path.exists());
    let program = sibling.unwrap_or_else(|| PathBuf::from("pontoond"));

    let finished = Command::new(program).arg("--examine").output().ok()?;
    if !finished.status.success() {
        return None;
    }
    ExamineResponse::decode(finished.stdout.as_slice()).ok()
}

fn print(answer: &ExamineResponse, output: &Output) -> Result<(), Failure> {
    output.message(answer, || render::doctor::findings(&answer.findings))?;
    if answer.findings.iter().any(|Finding { level, .. }| *level == i32::from(Level::Failure)) {
        output.bad_news();
    }
    Ok(())
}
