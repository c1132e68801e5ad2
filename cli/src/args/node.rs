//! `pontoon node`.

use std::collections::BTreeMap;
use std::str::FromStr;

use clap::Subcommand;

use super::{ListOptions, Pair, ReadArgs, lists};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes
    #[command(visible_alias = "list", mut_args(lists::NODES.options()))]
    Ls {
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Show nodes and their containers
    Inspect {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Remove nodes that will not return
    #[command(visible_alias = "remove")]
    Rm {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Remove nodes that still have containers; other containers may then get the same addresses
        #[arg(short, long)]
        force: bool,
    },
    /// Take the fixed addresses and free the published ports of a host that is off; needs no majority
    Takeover {
        /// Name or id of the node; make sure first that its host is off
        node: String,
        /// Also take this address, which this host does not know as fixed; may be repeated
        #[arg(long = "ip", value_name = "IP")]
        addresses: Vec<String>,
    },
    /// Set (KEY=VALUE) and remove (KEY-) labels of a node
    Label {
        /// Name or id of the node
        node: String,
        /// Label to set (KEY=VALUE) or to remove (KEY-)
        #[arg(required_unless_present = "rm", value_name = "KEY=VALUE|KEY-")]
        changes: Vec<LabelChange>,
        /// Key of a label to remove; may be repeated
        #[arg(long, value_name = "KEY")]
        rm: Vec<String>,
    },
    /// Give nodes priority as voters, the hosts that confirm each change
    Promote {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Take the vote from nodes as soon as other nodes can vote instead
    Demote {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Move leadership and votes away from nodes before a shutdown; node auto cancels the drain
    Drain {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Change the addresses of this node in the cluster
    Move {
        /// New address or interface of this daemon for the other nodes, with or without port
        #[arg(long, value_name = "ADDR", required_unless_present = "data_addr")]
        advertise: Option<String>,
        /// New address for the containers' traffic (VTEP) [default: the new advertise address if both addresses were
        /// equal]
        #[arg(long, value_name = "ADDR")]
        data_addr: Option<String>,
    },
    /// Replace the keys of encrypted traffic, without a loss of packets
    RotateKey {
        /// Names or ids of the nodes that need a new key [default without --force: this node]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        /// Replace the keys of all nodes
        #[arg(short, long, conflicts_with = "nodes")]
        all: bool,
        /// Rotate without this node, whose containers are cut off until its daemon follows; may be repeated
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        force: Vec<String>,
        /// Return at the start of the rotation, not at its end
        #[arg(short, long)]
        detach: bool,
    },
    /// Cancel promote, demote and drain: the leader chooses the voters
    Auto {
        /// Names or ids of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
}

/// Change of a label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LabelChange {
    /// `KEY=VALUE` sets the label.
    Set(Pair),
    /// `KEY-` removes the label.
    Remove(String),
}

impl LabelChange {
    /// Returns the labels to set, and the keys to remove.
    pub(crate) fn split(changes: &[Self]) -> (BTreeMap<String, String>, Vec<String>) {
        let mut set = BTreeMap::new();
        let mut remove = Vec::new();
        for change in changes.iter().cloned() {
            match change {
                Self::Set(Pair { key, value }) => set.extend([(key, value)]),
                Self::Remove(key) => remove.push(key),
            }
        }
        (set, remove)
    }

    /// Returns the key of the label.
    pub(super) fn key(&self) -> &String {
        match self {
            Self::Set(pair) => &pair.key,
            Self::Remove(key) => key,
        }
    }
}

impl FromStr for LabelChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('=') {
            return text.parse().map(Self::Set);
        }
        match text.strip_suffix('-') {
            Some(key) if !key.is_empty() => Ok(Self::Remove(key.to_owned())),
            _ => Err("neither KEY=VALUE nor KEY-".to_owned()),
        }
    }
}
