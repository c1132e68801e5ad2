//! Arguments of `pontoon address`. The daemon checks selectors and addresses.

use clap::{Args, Subcommand};

use super::IfMissing;
use super::value::not_empty;
use super::{ListArgs, Qualifier, lists};

/// Commands for movable addresses.
#[derive(Debug, Subcommand)]
pub(crate) enum AddressCommand {
    /// Reserve an address that the selected containers pass between each other
    Create(CreateAddressArgs),
    /// List movable addresses and their holders
    #[command(visible_alias = "list", mut_args(lists::ADDRESSES.options()))]
    Ls(ListArgs),
    /// Remove movable addresses
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME, NAME.NETWORK, id or IP of each movable address
        #[arg(required = true, value_name = "MOVABLE", value_parser = not_empty)]
        addresses: Vec<String>,
        #[command(flatten)]
        network: Qualifier,
        /// Remove the address even if a container has the address
        #[arg(short, long)]
        force: bool,
    },
}

/// Arguments of `pontoon address create`.
#[derive(Debug, Args)]
pub(crate) struct CreateAddressArgs {
    /// Name of the movable address
    pub(crate) name: String,
    /// Name or id of a network with multicast
    #[arg(long)]
    pub(crate) network: String,
    /// Containers that may take the address: name=NAME, alias=ALIAS, label=KEY or label=KEY=VALUE; may be repeated: a
    /// container needs one of the names and all labels [default: name=NAME]
    #[arg(long = "select", value_name = "TERM")]
    pub(crate) selector: Vec<String>,
    /// IP address; once for IPv4 and once for IPv6 [default: a free address of each subnet]
    #[arg(long = "ip", value_name = "IP")]
    pub(crate) addresses: Vec<String>,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}
