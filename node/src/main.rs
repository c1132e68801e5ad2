//! `pontoond`: Pontoon's daemon.

use std::env;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sys::prctl::set_dumpable;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pontoon_node::config::{Arguments, manual, units};
use pontoon_node::{RunError, api, log};

/// The allocator, chosen in docs/decisions/memory.md.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Settings of the allocator, from docs/decisions/memory.md. jemalloc reads this symbol before `main`.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "the symbol replaces jemalloc's weak symbol, which is also a pointer to a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 40] = b"narenas:1,dirty_decay_ms:1000,thp:never\0";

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
    let arguments = Arguments::of_process();
    let Arguments { check_config, examine, .. } = arguments;
    if let Some(pid_file) = &arguments.standby_resolver {
        return pontoon_node::run_standby_resolver(pid_file)
            .map_err(|error| format!("cannot run the standby resolver, which only pontoond may start: {error}"));
    }
    if let Some(folder) = &arguments.units {
        return write_units(folder);
    }
    if let Some(folder) = &arguments.command_line.man {
        return manual::write(folder)
            .map_err(|error| format!("cannot write the manual pages into {}: {error}", folder.display()));
    }

    let loaded = arguments.load_all();
    // The examination also covers an invalid configuration.
    if examine {
        return print(&runtime()?.block_on(api::stopped::examine(loaded.map(|(config, ..)| config))));
    }
    let (config, awaited, underlay) = loaded.map_err(|error| error.to_string())?;
    if check_config {
        return print(format!("# The configuration is valid.\n{config}{underlay}").as_bytes());
    }

    log::start(&config)?;
    forbid_core_files();
    raise_file_limit();
    end_on_panic();

    // The first call fixes the origin of the beat that the periodic tasks share.
    pontoon_store::rt::origin();
    let runtime = runtime()?;
    let result = runtime.block_on(pontoon_node::run_with_underlay(config, awaited, underlay));

    // Tasks that still block a thread have had enough time to end.
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    match result {
        Err(RunError::Restart) => restart(),
        result => result.map_err(|error| error.to_string()),
    }
}

/// A range of published ports needs more sockets than the usual soft limit of 1,024.
fn raise_file_limit() {
    /// `LimitNOFILE` of the unit.
    const FILES: u64 = 65_536;

    let raise = |(soft, hard): (u64, u64)| setrlimit(Resource::RLIMIT_NOFILE, FILES.clamp(soft, hard), hard);
    if let Err(error) = getrlimit(Resource::RLIMIT_NOFILE).and_then(raise) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, String> {
    // Workers wake each other for most tasks. The threads for the disk and for the kernel need processors, too.
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, MAX_WORKERS));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    runtime.map_err(|error| format!("cannot start the threads: {error}"))
}

fn print(bytes: &[u8]) -> Result<(), String> {
    io::stdout().write_all(bytes).map_err(|error| format!("cannot write to standard output: {error}"))
}

/// Starts this program again. Under systemd, the process only ends: the unit restarts it, and passes the socket again.
fn restart() -> Result<(), String> {
    if env::var_os("LISTEN_FDS").is_some() {
        return Ok(());
    }

    // `exec` returns only after a failure.
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    Err(format!("{}: {error}", RunError::Restart))
}

/// Writes the files for systemd, and prints their paths and the next step.
fn write_units(folder: &Path) -> Result<(), String> {
    let files = std::env::current_exe().and_then(|program| units::write(folder, &program)).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::StorageFull => "free some space on that disk",
            _ => "copy pontoond to /usr/local/bin, and run this copy as root",
        };
        format!("cannot write the units into {}: {error}; {hint}", folder.display())
    })?;

    for file in &files {
        println!("{}", file.display());
    }
    println!("Start the daemon: systemd-sysusers && systemctl daemon-reload && systemctl enable --now pontoond");
    Ok(())
}

/// Keeps the keys in memory off the disk when a panic or systemd's watchdog aborts the process.
fn forbid_core_files() {
    // The kernel ignores the limit if a program collects the core files (core(5)). The flag holds in that case, too.
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 0, 0).and(set_dumpable(false)) {
        tracing::warn!(%error, "cannot forbid core files, which would contain keys: allow the calls prctl and prlimit64");
    }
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

    /// jemalloc prints its settings at the end of the process.
    #[cfg(feature = "jemalloc")]
    #[test]
    fn the_allocator_has_its_settings() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.arg("--list").env("_RJEM_MALLOC_CONF", "stats_print:true").output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        for setting in ["opt.narenas: 1\n", "opt.dirty_decay_ms: 1000 ", "opt.thp: \"never\""] {
            assert!(text.contains(setting), "no {setting:?} in {text}");
        }
    }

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
