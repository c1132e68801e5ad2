//! `pontoon init`, `join`, `leave`, `status` and `cluster`.

use std::convert::Infallible;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use pontoon_proto::v1::{Encryption, Pool};
use pontoon_proto::value::{keyword, switch, trimmed};
use pontoon_proto::{JoinToken, TokenError};

use super::IfMissing;
use super::{duration, not_empty, number};

/// Options for the first node of a new cluster.
#[derive(Debug, Args)]
pub(crate) struct FirstNodeArgs {
    /// Address or interface of this daemon for the other nodes, with or without port [default: the only address of this
    /// host, port 7300]
    #[arg(long, alias = "advertise-addr", value_name = "ADDR")]
    pub(crate) advertise: Option<String>,
    /// Address for the containers' traffic (VTEP) [default: the advertise address]
    #[arg(long, value_name = "ADDR")]
    pub(crate) data_addr: Option<String>,
    /// Name of this node [default: the host name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Use this node only as a voter, without containers and networks
    #[arg(long)]
    pub(crate) voter_only: bool,
    /// Number of hosts that may join with the printed token, at most 1000 [default: 1]
    #[arg(long, value_name = "N", value_parser = number(1..=1000))]
    pub(crate) token_uses: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    pub(crate) first: FirstNodeArgs,
    /// Address range for the subnets of networks; may be repeated; if this host uses the default, another range is
    /// chosen [default: 10.0.0.0/8]
    #[arg(long = "pool", value_name = "CIDR", value_parser = pool)]
    pub(crate) pools: Vec<Pool>,
    /// Prefix length of the subnets from the pools
    #[arg(long, value_name = "N", requires = "pools", default_value_t = 24, value_parser = number(0..))]
    pub(crate) pool_prefix: u32,
    /// Hosts to ask first: the command fails if one of these hosts is in a cluster; may be repeated
    #[arg(long = "seed", value_delimiter = ',', value_name = "ADDR", value_parser = not_empty)]
    pub(crate) seeds: Vec<String>,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Token from pontoon init or pontoon token create; - reads the token from standard input
    pub(crate) token: JoinWith,
    /// Addresses or DNS names of nodes in the cluster, tried in order before the addresses in the token
    #[arg(value_delimiter = ',', value_name = "ADDR", value_parser = not_empty)]
    pub(crate) peers: Vec<String>,
    /// Name or id of the node to restore after this host has lost its data folder; the node must be down
    #[arg(long, value_name = "NODE", value_parser = not_empty)]
    pub(crate) replace: Option<String>,
    /// Address or interface of this daemon for the other nodes [default: the local address of the connection to the
    /// cluster]
    #[arg(long, alias = "advertise-addr", value_name = "ADDR")]
    pub(crate) advertise: Option<String>,
    /// Address for the containers' traffic (VTEP) [default: the advertise address]
    #[arg(long, value_name = "ADDR")]
    pub(crate) data_addr: Option<String>,
    /// Name of this node [default: the host name; with --replace, the name of the previous node]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Use this node only as a voter, without containers and networks
    #[arg(long)]
    pub(crate) voter_only: bool,
    /// Join although the other nodes cannot connect to this host; the node never votes, and needs encrypted networks
    /// [default: if NAT hides this host]
    #[arg(long, conflicts_with = "voter_only")]
    pub(crate) behind_nat: bool,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Output file; use - for the standard output
    pub(crate) file: PathBuf,
    /// Write this host's own copy of the cluster's data, which may be out of date
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file from pontoon backup; - is the standard input
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) first: FirstNodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Create the cluster; without this option, the command only shows a preview
    #[arg(short, long)]
    pub(crate) force: bool,
}

/// Source of a join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JoinWith {
    /// The token is on the command line.
    Token(JoinToken),
    /// The token comes from the standard input.
    Stdin,
    /// The text on the command line is not a token. clap must not see the error, because clap would print the text. The
    /// text may be a secret with one wrong character.
    Wrong(TokenError),
}

impl FromStr for JoinWith {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        if text == "-" {
            return Ok(Self::Stdin);
        }
        Ok(text.parse().map_or_else(Self::Wrong, Self::Token))
    }
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct StatusArgs {
    /// Show all warnings, members and paths, the details of the cluster's data and of this host's networks, and the tasks of pontoond
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Wait up to --timeout until the daemon runs, the cluster has a leader, and the networks of this host are ready
    #[arg(short, long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if most voting hosts do not answer, or with containers on its networks; these containers lose their network
    #[arg(short, long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Reset a node of a cluster although the original does not answer
    #[arg(short, long)]
    pub(crate) force: bool,
}

/// Help of `pontoon cluster set`.
const SETTINGS: &str = "\
voters=auto|1|3|5               maximum number of voters (auto)
replace-after=DURATION|default  silence before a voter is replaced (5m)
fast-path=on|off                forward frames past the bridges (on)
encryption=off|wanted|required  rule for networks (off)
rotate-keys=DAYS|off            rotation of all tunnel keys (off)
add-pool=CIDR[,size=N]          add a range for /N subnets (24)
remove-pool=CIDR                remove a range; its networks stay";

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Change settings of the cluster; pontoon status --verbose shows them
    Set {
        #[arg(required = true, value_name = "KEY=VALUE", help = SETTINGS)]
        settings: Vec<Setting>,
    },
    /// Lock the cluster: print a new unlock key, and store the key on no disk (revokes all tokens)
    Lock {
        /// End the lock: store the key on the disks again
        #[arg(long)]
        off: bool,
    },
    /// Unlock this host's daemon after a restart, with the unlock key from standard input
    Unlock,
    /// Replace the certificate authority (CA), which signs the certificates of the nodes (revokes all tokens)
    RotateAuthority,
}

/// A setting of the cluster, with the new value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Setting {
    /// Maximum number of voters. 0: depends on the number of nodes.
    Voters(u32),
    /// Time before an unreachable voter is replaced, in milliseconds. 0: the default.
    ReplaceAfter(u64),
    /// True if the nodes use the fast path.
    FastPath(bool),
    /// Rule for the encryption of networks.
    Encryption(Encryption),
    /// Number of days between two rotations of all tunnel keys. 0: only on request.
    RotateKeys(u32),
    /// New pool.
    AddPool(Pool),
    /// Range of a pool to remove.
    RemovePool(String),
}

impl Setting {
    /// Returns the name of the setting on the command line. The name of a pool is its range.
    pub(super) fn key(&self) -> String {
        match self {
            Self::Voters(_) => "voters",
            Self::ReplaceAfter(_) => "replace-after",
            Self::FastPath(_) => "fast-path",
            Self::Encryption(_) => "encryption",
            Self::RotateKeys(_) => "rotate-keys",
            Self::AddPool(Pool { cidr, .. }) | Self::RemovePool(cidr) => cidr,
        }
        .to_owned()
    }
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, typed) = text.split_once('=').ok_or("the = is missing")?;
        let key = keyword(key).replace('_', "-");
        let value = keyword(typed);
        let is_off = switch(typed) == Ok(false);

        match (key.as_str(), value.as_str()) {
            ("voters", "auto") => Ok(Self::Voters(0)),
            ("voters", "1" | "3" | "5") => Ok(Self::Voters(value.parse().map_err(|_| "not a number")?)),
            ("voters", _) => Err("voters must be auto, 1, 3 or 5".to_owned()),
            ("replace-after", "default") => Ok(Self::ReplaceAfter(0)),
            ("replace-after", _) => {
                let millis = duration(typed).map_err(|error| format!("replace-after: {error}"))?.as_millis();
                Ok(Self::ReplaceAfter(u64::try_from(millis).unwrap_or(u64::MAX)))
            }
            ("fast-path", _) => switch(typed).map(Self::FastPath).map_err(|_| "fast-path must be on or off".to_owned()),
            ("encryption", _) if is_off => Ok(Self::Encryption(Encryption::Off)),
            ("encryption", "wanted") => Ok(Self::Encryption(Encryption::Wanted)),
            ("encryption", "required") => Ok(Self::Encryption(Encryption::Required)),
            ("encryption", _) => Err("encryption must be off, wanted or required".to_owned()),
            ("rotate-keys", _) if is_off => Ok(Self::RotateKeys(0)),
            ("rotate-keys", _) => days(typed)
                .map(Self::RotateKeys)
                .ok_or_else(|| "rotate-keys must be a number of days, such as 30, or off".to_owned()),
            ("add-pool", _) => Ok(Self::AddPool(pool(&value)?)),
            ("remove-pool", _) => Ok(Self::RemovePool(value)),
            _ => Err("unknown setting: use voters, replace-after, fast-path, encryption, rotate-keys, add-pool or \
                      remove-pool"
                .to_owned()),
        }
    }
}

/// Parses a number of days, or a duration of whole days.
fn days(text: &str) -> Option<u32> {
    const DAY: u64 = 86_400;
    let seconds = match trimmed(text).parse::<u32>() {
        Ok(days) => u64::from(days) * DAY,
        Err(_) => duration(text).ok()?.as_secs(),
    };
    u32::try_from(seconds / DAY).ok().filter(|days| *days > 0 && seconds.is_multiple_of(DAY))
}

/// Parses a pool, also in the form of dockerd's `--default-address-pool`. The prefix length 0 selects the default.
fn pool(text: &str) -> Result<Pool, &'static str> {
    let (cidr, size) = text.split_once(',').unwrap_or((text, "size=0"));
    let prefix = trimmed(size).strip_prefix("size=").and_then(|size| size.parse().ok());
    let prefix = prefix.ok_or("use CIDR or CIDR,size=N, such as 172.28.0.0/16,size=24")?;
    Ok(Pool { cidr: trimmed(cidr).trim_start_matches("base=").to_owned(), prefix })
}
