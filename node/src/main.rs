//! `pontoond`: Pontoon's daemon.

use std::process::ExitCode;

use clap::Parser;
use pontoon_node::config::{self, CommandLine, manual};
use pontoon_node::log;

/// The allocator, chosen in docs/decisions/memory.md.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Maximum number of threads for asynchronous tasks.
const MAX_WORKERS: usize = 4;

fn main() -> ExitCode {
    match start() {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            // The log may not exist yet, and users look at standard error first.
            eprintln!("pontoond: {message}");
            ExitCode::FAILURE
        }
    }
}

fn start() -> Result<(), String> {
    let command_line = CommandLine::parse();
    if let Some(folder) = &command_line.man {
        return manual::write(folder)
            .map_err(|error| format!("cannot write the manual pages into {}: {error}", folder.display()));
    }
    let config = config::load(command_line).map_err(|error| error.to_string())?;
    log::start(&config)?;
    end_on_panic();
    // Workers wake each other for most tasks. The threads for the disk and for the kernel need processors, too.
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, MAX_WORKERS));
    pontoon_store::rt::origin();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the threads: {error}"))?;
    let result = runtime.block_on(pontoon_node::run(config)).map_err(|error| error.to_string());
    // Tasks that still block a thread have had enough time to end.
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    result
}

/// Ends the process on any panic, so that the supervisor restarts the process. Otherwise the other tasks would continue
/// without the failed task.
fn end_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    /// Environment variable that marks the child process.
    const CHILD: &str = "PONTOON_TEST_PANICS";
    /// Maximum run time of the child process.
    const DEADLINE: std::time::Duration = std::time::Duration::from_secs(20);

    #[test]
    fn a_panic_in_a_task_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            super::end_on_panic();
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
            runtime.block_on(async {
                tokio::spawn(async { panic!("a task has had enough") });
                tokio::time::sleep(DEADLINE).await;
            });
            // The panic did not end the process: exit without running further tests.
            std::process::exit(0);
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "tests::a_panic_in_a_task_ends_the_process", "--nocapture"]).env(CHILD, "");
        let output = child.output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(6), "not SIGABRT but {}: {text}", output.status);
        assert!(text.contains("a task has had enough") && text.contains("main.rs"), "{text}");
    }
}
