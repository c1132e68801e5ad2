//! `pontoon`: sends requests to a Pontoon daemon and prints the answers.
//!
//! Exit codes: 0 success, 1 the daemon refused or could not be reached, 2 wrong usage.

mod args;
mod colour;
mod command;
mod complete;
mod context;
mod failure;
mod file;
mod host;
mod output;
mod plugin;
mod render;
mod secret;
mod session;

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs};

use clap_complete::CompleteEnv;

use args::{Cli, Command, SupportCommand};
use failure::Failure;
use output::Output;
use plugin::Plugin;
use session::Session;

fn main() -> ExitCode {
    let words = Vec::from_iter(env::args_os());
    if let Some(plugin) = Plugin::of(&words, env::var_os("CNI_COMMAND").is_some()) {
        return plugin.run();
    }

    CompleteEnv::with_factory(complete::command).var(complete::VARIABLE).complete();
    let cli = match Cli::read(&words) {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    let output = Output::new(&cli.global);
    if let Command::Completion { shell } = cli.command {
        return finish(&output, output.bytes(complete::script(shell).as_bytes()));
    }
    if let Command::Context(command) = &cli.command {
        return finish(&output, command::context(command, &output));
    }
    if let Command::Man { folder } = &cli.command {
        return finish(&output, manual(folder));
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let failure = Failure::local("LOCAL", format!("cannot start: {error}"), "");
            return finish(&output, Err(failure));
        }
    };
    finish(&output, runtime.block_on(run(&cli, &output)))
}

/// Prints the help or a usage error, without secrets from the command line. Returns the exit code.
fn usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() {
        output::stderr(&error.render().to_string());
    } else {
        // Write errors are ignored, because there is no place to report them.
        let _ = error.print();
    }
    u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Writes the manual pages, one file for each command.
fn manual(folder: &Path) -> Result<(), Failure> {
    let written = fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::help(), folder));
    written.map_err(|error| {
        let message = format!("cannot write the manual pages into {}: {error}", folder.display());
        Failure::local("LOCAL", message, "use a folder with write access")
    })
}

async fn run(cli: &Cli, output: &Output) -> Result<(), Failure> {
    match &cli.command {
        Command::Status(args) => command::status(*args, &cli.global, output).await,
        Command::Support(SupportCommand::Bundle { file }) => {
            command::bundle(file.as_deref(), &cli.global, output).await
        }
        Command::Version => command::version(&cli.global, output).await,
        Command::Doctor => command::doctor(&cli.global, output).await,
        Command::Ping(args) => command::ping(args, &cli.global, output).await,
        Command::Reset(args) => command::reset(args, &cli.global, output).await,
        command => command::run(command, &Session::open(&cli.global).await?, output).await,
    }
}

/// Prints the failure, if any. Returns the exit code.
fn finish(output: &Output, result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) if output.failed() => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output.failure(&failure);
            ExitCode::FAILURE
        }
    }
}
