//! Arguments of `pontoon policy`. The daemon checks selectors and ports.

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use pontoon_proto::v1::PolicyMode;

use super::IfMissing;
use super::value::{not_empty, one_of};
use super::{ListOptions, ReadArgs, lists};

/// Commands for policies.
#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Show or set the effect of a network's rules
    Mode {
        /// Name or id of the network
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        network: String,
        /// New mode [default: print the present mode]
        #[arg(value_parser = one_of::<ModeArg>(), conflicts_with = "stale")]
        mode: Option<ModeArg>,
        /// Use the mode of the egress rules, for connections to the outside
        #[arg(long)]
        egress: bool,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Allow connections from clients to servers or to the outside, and print the id of the rule
    Allow(AllowArgs),
    /// List modes and rules
    #[command(visible_alias = "list", mut_args(lists::RULES.options()))]
    Ls {
        /// Name or id of the network [default: all networks with a mode or a rule]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        network: Option<String>,
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Remove rules; an unknown id removes nothing
    #[command(visible_alias = "remove")]
    Rm {
        /// Name or id of the network
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        network: String,
        /// Ids of the rules
        #[arg(value_name = "ID", required_unless_present = "all")]
        rules: Vec<u64>,
        /// Remove all rules of commands; the modes and the rules of labels stay
        #[arg(short, long, conflicts_with = "rules")]
        all: bool,
    },
    /// Show the connections of the last 24 hours that had no rule
    #[command(mut_args(lists::DROPS.options()))]
    Drops {
        /// Name or id of the network
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        network: String,
        /// Print only the commands that add the missing rules, for a shell
        #[arg(long, conflicts_with_all = ["filters", "quiet"])]
        suggest: bool,
        /// With --suggest: print the containers' labels in place of the commands
        #[arg(long, requires = "suggest")]
        labels: bool,
        #[command(flatten)]
        list: ListOptions,
    },
}

/// Arguments of `pontoon policy allow`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("servers").required(true))]
pub(crate) struct AllowArgs {
    /// Name or id of the network
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network: String,
    /// Clients: name=NAME, alias=ALIAS, label=KEY, label=KEY=VALUE, any, host or outside; may be repeated: a container
    /// needs one of the names and all labels
    #[arg(long, required = true, value_name = "TERM")]
    pub(crate) from: Vec<String>,
    /// Servers: the terms of --from, except outside; may be repeated
    #[arg(long, group = "servers", value_name = "TERM")]
    pub(crate) to: Vec<String>,
    /// Target of an egress rule, in place of --to: a name, *.NAME, an address, a prefix, internet or host
    #[arg(long, group = "servers", value_name = "TARGET", value_parser = not_empty)]
    pub(crate) out: Option<String>,
    /// Port of the servers, such as 5432, 53/udp or 8000-8100; or icmp, vrrp or all; may be repeated [default: all]
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',', value_parser = not_empty)]
    pub(crate) ports: Vec<String>,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

/// Mode of a policy, on the command line.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ModeArg {
    /// All connections pass
    Off,
    /// All connections pass, and the hosts record the connections without a rule
    Audit,
    /// Only connections with a rule pass
    Enforce,
}

impl From<ModeArg> for PolicyMode {
    fn from(mode: ModeArg) -> Self {
        match mode {
            ModeArg::Off => Self::Off,
            ModeArg::Audit => Self::Audit,
            ModeArg::Enforce => Self::Enforce,
        }
    }
}
