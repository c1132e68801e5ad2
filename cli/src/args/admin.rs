//! `pontoon admin`, `audit` and `context`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::IfMissing;
use super::{ListOptions, ReadArgs, duration, lists, number, one_of};

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// Create, list and revoke certificates of remote admins
    #[command(subcommand)]
    Cert(CertCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a remote admin, and write the certificate and private key to a file
    Create {
        /// Name of the admin
        name: String,
        /// Role of the admin
        #[arg(long, value_parser = one_of::<RoleArg>())]
        role: RoleArg,
        /// Lifetime of the certificate, from 1m to 3650d
        #[arg(long, value_name = "DURATION", default_value = "2160h", value_parser = duration)]
        ttl: Duration,
        /// Output file, which contains a private key; - is the standard output [default: NAME.context]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        #[command(flatten)]
        repeat: IfMissing,
    },
    /// List remote admins
    #[command(visible_alias = "list", mut_args(lists::ADMINS.options()))]
    Ls {
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Revoke the access of remote admins immediately
    #[command(visible_alias = "remove")]
    Rm {
        /// Names or ids of the admins
        #[arg(required = true, value_name = "ADMIN")]
        names: Vec<String>,
    },
}

/// Role of a remote admin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    /// Read
    Viewer,
    /// Read, and change networks, labels and votes
    Operator,
    /// Everything except commands that affect the daemon's own host
    Admin,
}

impl From<RoleArg> for pontoon_proto::v1::Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Viewer => Self::Viewer,
            RoleArg::Operator => Self::Operator,
            RoleArg::Admin => Self::Admin,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Number of latest entries to show; --filter selects among these
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = number(1..=10_000))]
    pub(crate) limit: u32,
    #[command(flatten)]
    pub(crate) list: ListOptions,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Add a context from a file that pontoon admin cert create has written
    Add {
        /// Name for the context
        name: String,
        /// File to read; - is the standard input
        file: PathBuf,
        #[command(flatten)]
        repeat: IfMissing,
    },
    /// List contexts
    #[command(visible_alias = "list", mut_args(lists::CONTEXTS.options()))]
    Ls(ListOptions),
    /// Select the context for later commands; "default" is this host's daemon
    Use {
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Remove contexts and their private keys
    #[command(visible_alias = "remove")]
    Rm {
        /// Names of the contexts
        #[arg(required = true, value_name = "CONTEXT")]
        names: Vec<String>,
    },
}
