//! `pontoon token`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{ListOptions, ReadArgs, duration, lists, number, one_of};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print the join command
    Create {
        /// Number of hosts that may join with the token, at most 1000
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = number(1..=1000))]
        uses: u32,
        /// Lifetime of the token, from 1s to 365d
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
        expires: Duration,
        /// Role of the hosts that join with the token
        #[arg(long, default_value = "voter", value_parser = one_of::<RoleArg>())]
        role: RoleArg,
        #[command(flatten)]
        print: TokenPrint,
    },
    /// List tokens, without their secrets
    #[command(visible_alias = "list", mut_args(lists::TOKENS.options()))]
    Ls {
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Revoke tokens
    #[command(visible_alias = "remove")]
    Rm {
        /// Ids of the tokens, or the beginnings of the ids
        #[arg(required = true, value_name = "TOKEN")]
        tokens: Vec<String>,
    },
    /// Replace a token with a new token that has the same role, number of hosts and lifetime
    Rotate {
        /// Id of the token, or the beginning of the id
        token: String,
        #[command(flatten)]
        print: TokenPrint,
    },
}

/// Output options for a new token.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct TokenPrint {
    /// Print only the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Omit the nodes' addresses from the token; pontoon join then needs an address
    #[arg(long)]
    pub(crate) no_addresses: bool,
}

/// Role of a host that joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    /// Any role, including voter
    Voter,
    /// Observer, without a vote until promoted
    Observer,
}

impl From<RoleArg> for pontoon_proto::v1::TokenRole {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Voter => Self::Voter,
            RoleArg::Observer => Self::Observer,
        }
    }
}
