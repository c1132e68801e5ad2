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
            if let Some(answer) = is_stopped.then(examine_without_daemon).flatten() {
                print(&answer, output)?;
            }
            return Err(failure);
        }
    };
    let waiting = "examining this host and its cluster";
    print(&session.call(Kind::READ, waiting, session.diagnosis().examine(ExamineRequest {})).await?, output)
}

/// Runs the checks in a new process of the daemon's program. Returns `None` if this host lacks the program.
fn examine_without_daemon() -> Option<ExamineResponse> {
    let beside = env::current_exe().ok().map(|own| own.with_file_name("pontoond")).filter(|path| path.exists());
    let done = Command::new(beside.unwrap_or_else(|| PathBuf::from("pontoond"))).arg("--examine").output().ok()?;
    done.status.success().then(|| ExamineResponse::decode(done.stdout.as_slice()).ok())?
}

fn print(answer: &ExamineResponse, output: &Output) -> Result<(), Failure> {
    output.message(answer, || render::doctor::findings(&answer.findings))?;
    if answer.findings.iter().any(|Finding { level, .. }| *level == i32::from(Level::Failure)) {
        output.bad_news();
    }
    Ok(())
}
