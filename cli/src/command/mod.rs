//! Commands: convert arguments to requests, and print the answers.

mod address;
mod admin;
mod backup;
mod choose;
mod cluster;
mod connections;
mod dns;
mod doctor;
mod endpoint;
mod events;
mod expose;
mod lease;
mod network;
mod node;
mod ping;
mod policy;
mod ps;
mod repeat;
mod service;
mod status;
mod support;
mod takeover;
mod token;
mod upgrade;
mod watch;
mod why;

use pontoon_proto::v1::ReadOptions;

use crate::args::{Command, ReadArgs, UpgradeCommand};
use crate::failure::Failure;
use crate::output::Output;
use crate::session::Session;

pub(crate) use admin::context;
pub(crate) use cluster::reset;
pub(crate) use doctor::doctor;
pub(crate) use ping::ping;
pub(crate) use status::{status, version};
pub(crate) use support::bundle;

/// Runs a command.
///
/// # Errors
///
/// When the command fails. A command for several objects prints the failure of each object instead, and returns `Ok`.
pub(crate) async fn run(command: &Command, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        Command::Init(args) => cluster::init(args, session, output).await,
        Command::Join(args) => cluster::join(args, session, output).await,
        Command::Leave(args) => cluster::leave(args, session, output).await,
        Command::Backup(args) => backup::backup(args, session, output).await,
        Command::Restore(args) => backup::restore(args, session, output).await,
        Command::Recover(args) => backup::recover(args, session, output).await,
        Command::Upgrade(UpgradeCommand::Check) => upgrade::check(session, output).await,
        Command::Ps(args) => ps::run(args, session, output).await,
        Command::Choose { container } => choose::run(container, session, output).await,
        Command::Connections(args) => connections::run(args, session, output).await,
        Command::Why(args) => why::run(args, session, output).await,
        Command::Events(args) => events::run(args, session, output).await,
        Command::Watch(args) => watch::run(args, session, output).await,
        Command::Cluster(command) => cluster::run(command, session, output).await,
        Command::Admin(command) => admin::run(command, session, output).await,
        Command::Audit(args) => admin::audit(args, session, output).await,
        Command::Token(command) => token::run(command, session, output).await,
        Command::Node(command) => node::run(command, session, output).await,
        Command::Network(command) => network::run(command, session, output).await,
        Command::Service(command) => service::run(command, session, output).await,
        Command::Publish(command) => service::publish(command, session, output).await,
        Command::Expose(args) => expose::run(args, session, output).await,
        Command::Policy(command) => policy::run(command, session, output).await,
        Command::Address(command) => address::run(command, session, output).await,
        Command::Lease(command) => lease::run(command, session, output).await,
        Command::Dns(command) => dns::run(command, session, output).await,
        Command::Attach(args) => endpoint::attach(args, session, output).await,
        Command::Detach(args) => endpoint::detach(args, session, output).await,
        // `main` runs these commands, which need no connection, or open their own.
        Command::Status(_)
        | Command::Doctor
        | Command::Ping(_)
        | Command::Reset(_)
        | Command::Support(_)
        | Command::Version
        | Command::Context(_)
        | Command::Completion { .. }
        | Command::Man { .. } => Ok(()),
    }
}

/// Calls a function for each name. Prints failures and continues.
async fn each(names: &[String], output: &Output, mut action: impl AsyncFnMut(&str) -> Result<(), Failure>) {
    for name in names {
        if let Err(failure) = action(name).await {
            output.failure(&failure);
        }
    }
}

/// Returns a name as a line, as `create` and `rm` print it.
fn line(name: &str) -> String {
    format!("{name}\n")
}

impl From<ReadArgs> for ReadOptions {
    fn from(args: ReadArgs) -> Self {
        Self { stale: args.stale }
    }
}
