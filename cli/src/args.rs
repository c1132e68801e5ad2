//! The command line.

mod address;
mod admin;
mod cluster;
mod daemon;
mod docker;
mod events;
mod examples;
mod filter;
mod groups;
mod habits;
mod list;
pub(crate) mod lists;
mod node;
mod policy;
mod service;
mod template;
mod token;
mod value;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{ArgGroup, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use pontoon_proto::v1::{LeaseState, ObjectKind};
use pontoon_proto::value::{duration, switch};

use crate::host::Host;
use value::{label, mtu, not_empty, number, one_of};

pub(crate) use address::{AddressCommand, CreateAddressArgs};
pub(crate) use admin::{AdminCommand, AuditArgs, CertCommand, ContextCommand};
pub(crate) use cluster::{
    BackupArgs, ClusterCommand, FirstNodeArgs, InitArgs, JoinArgs, JoinWith, LeaveArgs, RecoverArgs, ResetArgs,
    RestoreArgs, Setting, StatusArgs,
};
pub(crate) use docker::BY_AGE;
pub(crate) use events::{EVENTS, EventsArgs};
pub(crate) use filter::{Facts, LABEL, Sieve, label_facts, port_facts};
pub(crate) use list::{ListOptions, Schema};
pub(crate) use node::{LabelChange, NodeCommand};
pub(crate) use policy::{AllowArgs, PolicyCommand};
pub(crate) use service::{CreateServiceArgs, DrainArgs, ExposeArgs, PublishCommand, ServiceCommand};
pub(crate) use template::{Format, Layout, Template};
pub(crate) use token::TokenCommand;
pub(crate) use value::{Pair, map};

/// Manage container networks that span many hosts
#[derive(Debug, Parser)]
#[command(name = "pontoon", version, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Returns the commands with their help.
    pub(crate) fn help() -> clap::Command {
        groups::with_groups(examples::with_examples(Self::command(), ""))
    }

    /// Parses a command line.
    ///
    /// # Errors
    ///
    /// A usage error, or the help that the user has requested.
    pub(crate) fn read(words: &[OsString]) -> Result<Self, clap::Error> {
        match Self::read_with_habits(habits::joined(words)) {
            // In `network create --internal on`, the last word can only be the name.
            Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
                let creates = |cli: &Self| matches!(cli.command, Command::Network(NetworkCommand::Create(_)));
                Self::read_with_habits(words.to_vec()).ok().filter(creates).ok_or(error)
            }
            read => read,
        }
    }

    fn read_with_habits(mut words: Vec<OsString>) -> Result<Self, clap::Error> {
        // clap reports only the first error, and a command line can have several habits.
        let mut cli = loop {
            match Self::help().try_get_matches_from(&words) {
                Ok(matches) => break Self::from_arg_matches(&matches)?,
                Err(error) => words = habits::translated(&words, &error).ok_or(error)?,
            }
        };

        if let Some(Layout::Output(format)) = cli.global.format {
            cli.global.output = format;
            cli.global.format = None;
        }
        cli.check().map(|()| cli)
    }

    /// Checks the command line for a key that is given twice, and for an invalid join token. clap does not check the
    /// token, because clap would print the text, and the text may contain a secret.
    fn check(&self) -> Result<(), clap::Error> {
        let set_twice = |labels: &[Pair]| {
            twice(labels.iter().map(|pair| &pair.key)).map(|key| format!("--label sets {key:?} twice"))
        };

        let wrong = match &self.command {
            Command::Network(NetworkCommand::Create(create)) => set_twice(&create.labels),
            Command::Attach(attach) => set_twice(&attach.labels),
            Command::Network(NetworkCommand::Set(set)) => {
                twice(set.labels.iter().map(LabelChange::key)).map(|key| format!("label {key:?} is changed twice"))
            }
            Command::Node(NodeCommand::Label { changes, rm, .. }) => {
                let changed = changes.iter().map(LabelChange::key);
                twice(changed.chain(rm)).map(|key| format!("label {key:?} is changed twice"))
            }
            Command::Cluster(ClusterCommand::Set { settings }) => {
                let keys: Vec<String> = settings.iter().map(Setting::key).collect();
                twice(keys.iter()).map(|key| format!("{key} is set twice"))
            }
            Command::Join(JoinArgs { token: JoinWith::Wrong(error), .. }) => Some(error.to_string()),
            // The daemon selects the leases, and takes one value for each key.
            Command::Lease(LeaseCommand::Ls { network, node, state, list, .. }) => {
                let options = [("network", network.is_some()), ("node", node.is_some()), ("state", state.is_some())];
                let given = Vec::from_iter(options.iter().filter(|(_, given)| *given).map(|(key, _)| key.to_string()));
                let keys = given.iter().chain(list.filters.iter().map(|filter| &filter.key));
                twice(keys).map(|key| format!("the list is filtered by {key} twice"))
            }
            _ => None,
        };

        match wrong.or_else(|| self.template_conflict().map(str::to_owned)) {
            Some(message) => Err(Self::command().error(ErrorKind::ValueValidation, message)),
            None => Ok(()),
        }
    }

    /// Returns the reason why the template of `--format` would have no effect.
    fn template_conflict(&self) -> Option<&'static str> {
        self.global.format.as_ref()?;
        match self.command.list_options() {
            None => Some(
                "only a list takes a template: use --format table, json or yaml, and pick a field of the JSON with jq",
            ),
            Some(options) if options.quiet => Some("use either --quiet or a template of --format"),
            Some(_) if self.global.output != Format::Table => Some("use either --output or a template of --format"),
            Some(_) => None,
        }
    }
}

impl Command {
    /// Returns the options of a command that prints a list.
    fn list_options(&self) -> Option<&ListOptions> {
        match self {
            Self::Ps(PsArgs { list, .. })
            | Self::Events(EventsArgs { list, .. })
            | Self::Connections(ConnectionsArgs { list, .. })
            | Self::Audit(AuditArgs { list, .. })
            | Self::Expose(ExposeArgs { list, network: None, .. })
            | Self::Network(NetworkCommand::Ls { list, .. })
            | Self::Node(NodeCommand::Ls { list, .. })
            | Self::Lease(LeaseCommand::Ls { list, .. })
            | Self::Token(TokenCommand::Ls { list, .. })
            | Self::Admin(AdminCommand::Cert(CertCommand::Ls { list, .. }))
            | Self::Context(ContextCommand::Ls(list))
            | Self::Service(ServiceCommand::Ls(ListArgs { list, .. }))
            | Self::Publish(PublishCommand::Ls(ListArgs { list, .. }))
            | Self::Address(AddressCommand::Ls(ListArgs { list, .. }))
            | Self::Policy(PolicyCommand::Ls { list, .. } | PolicyCommand::Drops { list, suggest: false, .. }) => {
                Some(list)
            }
            _ => None,
        }
    }
}

/// Returns the first key that occurs a second time.
fn twice<'a>(keys: impl Iterator<Item = &'a String>) -> Option<&'a String> {
    let mut seen = BTreeSet::new();
    keys.into_iter().find(|key| !seen.insert(*key))
}

/// Options of every command.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Admin socket of the daemon: unix:///PATH [default: unix:///run/pontoon/pontoon.sock]
    /// [env: PONTOON_HOST]
    #[arg(short = 'H', long, global = true)]
    pub(crate) host: Option<Host>,
    /// Context of a remote cluster; pontoon context ls lists the names [env: PONTOON_CONTEXT]
    #[arg(short, long, global = true, value_name = "CONTEXT", conflicts_with = "host")]
    pub(crate) context: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table", value_parser = one_of::<Format>())]
    pub(crate) output: Format,
    /// Same as --output; a list also takes a template, as in Docker
    #[arg(long, global = true, value_name = "FORMAT", value_parser = Layout::parse)]
    pub(crate) format: Option<Layout>,
    /// Maximum time to wait for an answer, such as 500ms, 30s, 2m [default: 10s; 60s for slow commands]
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Commands of `pontoon`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster with this host as the first node
    Init(InitArgs),
    /// Add this host to a cluster
    Join(JoinArgs),
    /// Remove this host from its cluster
    Leave(LeaveArgs),
    /// Give a cloned host its own identity, without a change to the original or its cluster
    Reset(ResetArgs),
    /// Write the cluster's networks, addresses, services, rules and settings to a file
    Backup(BackupArgs),
    /// Create a cluster from a backup, with this host as the first node
    Restore(RestoreArgs),
    /// Continue from this host's copy of the cluster's data, if most voting hosts are lost for good
    Recover(RecoverArgs),
    /// Show whether all is well, and the state of this daemon and its cluster
    Status(StatusArgs),
    /// Show the versions of pontoon, pontoond and all nodes
    Version,
    /// Plan the upgrade of the nodes
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Find problems on this host and in its cluster, and suggest solutions
    Doctor,
    /// List the containers of all hosts
    #[command(mut_args(lists::CONTAINERS.options()))]
    Ps(PsArgs),
    /// Let this host's copy of a container with data serve, and stop the traffic to its other copies
    Choose {
        /// Name or Compose service of the container
        #[arg(value_parser = not_empty)]
        container: String,
    },
    /// Show what has changed and when: nodes, leaders, containers, backends, paths and repairs
    #[command(mut_args(EVENTS.options()))]
    Events(EventsArgs),
    /// Test the path to a node or a container; show its kind, the round-trip time and the largest packet
    Ping(PingArgs),
    /// Explain why a client does or does not reach a container, a service or a port; exit with 1 if it does not
    Why(WhyArgs),
    /// List who talks to whom now: containers, services and outside clients on all hosts
    #[command(mut_args(lists::CONNECTIONS.options()))]
    Connections(ConnectionsArgs),
    /// Collect information for a problem report
    #[command(subcommand)]
    Support(SupportCommand),
    /// Show the objects of the cluster, and then their changes
    Watch(WatchArgs),
    /// Change settings, lock the cluster's keys, and replace its certificate authority
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage remote access to the cluster
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Show who has changed what in the cluster
    #[command(mut_args(lists::AUDIT.options()))]
    Audit(AuditArgs),
    /// Store and select the access to remote clusters
    #[command(subcommand)]
    Context(ContextCommand),
    /// List and remove the hosts of the cluster (nodes), and manage their labels and votes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Create, list and remove networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Give many containers one address, and balance the connections
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Open ports of the hosts for a service
    #[command(subcommand)]
    Publish(PublishCommand),
    /// Put this host on a network, or list the exposed hosts
    #[command(mut_args(lists::EXPOSURES.options()))]
    Expose(ExposeArgs),
    /// Limit the connections of containers: to each other (policy), and to the outside (egress rules)
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Reserve addresses that move between containers, as with keepalived
    #[command(subcommand)]
    Address(AddressCommand),
    /// Show which container has or had an IP address (its lease)
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Resolve names as containers do
    #[command(subcommand)]
    Dns(DnsCommand),
    /// Connect a network namespace of this host to a network, without Docker
    Attach(AttachArgs),
    /// Disconnect a network namespace that pontoon attach has connected
    Detach(DetachArgs),
    /// Print the completion script for a shell, as in: `source <(pontoon completion bash)`
    Completion {
        /// Name of the shell
        #[arg(value_parser = one_of::<Shell>())]
        shell: Shell,
    },
    /// Write a manual page for each command to a folder
    Man {
        /// Folder for the manual pages, such as /usr/local/share/man/man1
        folder: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the version of every node, the next node to upgrade, and the containers that need an upgrade step
    Check,
}

/// Options of commands that read the replicated state.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ReadArgs {
    /// Read this host's copy of the cluster's data: answers at once, but may be out of date
    #[arg(long)]
    pub(crate) stale: bool,
}

/// Option of commands that create something.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct IfMissing {
    /// Succeed also if the object exists as requested; -o json then tells with "changed" whether anything has changed
    #[arg(long)]
    pub(crate) if_missing: bool,
}

/// Options of lists whose objects belong to networks.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Name or id of a network [default: all networks]
    #[arg(long)]
    pub(crate) network: Option<String>,
    #[command(flatten)]
    pub(crate) list: ListOptions,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

/// Network for the names of services or movable addresses.
#[derive(Debug, Args)]
pub(crate) struct Qualifier {
    /// Network, for a name that occurs on several networks
    #[arg(long)]
    network: Option<String>,
}

impl Qualifier {
    /// Appends the network to a name, unless the name has the network already.
    pub(crate) fn qualify(&self, name: &str) -> String {
        let suffix = self.network.as_ref().map(|network| format!(".{network}")).filter(|end| !name.ends_with(end));
        format!("{name}{}", suffix.unwrap_or_default())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create a network
    Create(Box<CreateArgs>),
    /// List networks
    #[command(visible_alias = "list", mut_args(lists::NETWORKS.options()))]
    Ls {
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Show networks and their containers on every host
    Inspect {
        /// Names or ids of the networks
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Change the encryption, MTU, interfaces, discovery, labels or description of a network, also while containers run
    Set(SetArgs),
    /// Remove unused networks
    #[command(visible_alias = "remove")]
    Rm {
        /// Names or ids of the networks
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the network: up to 255 bytes, without control characters
    pub(crate) name: String,
    /// Subnet; once for IPv4 and once for IPv6 [default: the lowest free subnet of the cluster's pools]
    #[arg(long = "subnet", value_name = "CIDR")]
    pub(crate) subnets: Vec<String>,
    /// Gateway address; once for IPv4 and once for IPv6 [default: the first address of the subnet]
    #[arg(long = "gateway", value_name = "IP")]
    pub(crate) gateways: Vec<String>,
    /// Part of the subnet for container addresses; once for IPv4 and once for IPv6 [default: the whole subnet]
    #[arg(long = "ip-range", value_name = "CIDR")]
    pub(crate) ip_ranges: Vec<String>,
    /// Address to reserve for the container with this name; may be repeated
    #[arg(long = "reserve", value_name = "NAME=IP")]
    pub(crate) reservations: Vec<Pair>,
    /// MTU of the containers' interfaces, in bytes; auto: follows the narrowest path [default: the largest that fits
    /// all known paths]
    #[arg(long, value_name = "N|auto", value_parser = mtu)]
    pub(crate) mtu: Option<u32>,
    /// VXLAN network identifier [default: the lowest free one from 65536]
    #[arg(long, value_name = "N", value_parser = number(1..))]
    pub(crate) vni: Option<u32>,
    /// Encrypt the traffic between hosts [default: the cluster's encryption setting, at first off]
    #[arg(long, value_name = "on|off", num_args = 0..=1, require_equals = true, default_missing_value = "on", value_parser = switch)]
    pub(crate) encrypted: Option<bool>,
    /// Block external traffic: containers reach only each other
    #[arg(long)]
    pub(crate) internal: bool,
    /// Give each container one interface and one address, as on a bridge (Docker 28.1 or later)
    #[arg(long, value_name = "on|off", num_args = 0..=1, require_equals = true, default_missing_value = "on", value_parser = switch)]
    pub(crate) one_interface: Option<bool>,
    /// Carry multicast and broadcast between hosts; cannot be changed later
    #[arg(long)]
    pub(crate) multicast: bool,
    /// Show the containers of all hosts on the discovery socket, with the labels that have this prefix, such as
    /// traefik.; may be repeated, or have commas [default: off]
    #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
    pub(crate) discover: Vec<String>,
    /// Label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<Pair>,
    /// Description
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Use --ipv4=false with --ipv6 for a network without IPv4 (Docker 28 or later)
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_parser = switch, action = clap::ArgAction::Set)]
    pub(crate) ipv4: bool,
    /// Add an IPv6 subnet
    #[arg(long)]
    pub(crate) ipv6: bool,
    /// Create the network even if a subnet overlaps a route of a node
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Wait until the container engine of every ready node has the network
    #[arg(short, long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Name or id of the network
    #[arg(value_name = "NETWORK")]
    pub(crate) network: String,
    /// MTU of the containers' interfaces, in bytes; auto: the largest that fits all paths, also when they change
    #[arg(long, group = "change", value_name = "N|auto", value_parser = mtu)]
    pub(crate) mtu: Option<u32>,
    /// Label to set (KEY=VALUE) or to remove (KEY-); may be repeated
    #[arg(long = "label", group = "change", value_name = "KEY=VALUE|KEY-")]
    pub(crate) labels: Vec<LabelChange>,
    /// Description; an empty text removes the description
    #[arg(long, group = "change", value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Prefix of the labels that the discovery socket shows, such as traefik.; may be repeated, or have commas;
    /// replaces all prefixes; off ends the discovery
    #[arg(long, group = "change", value_name = "PREFIX|off", value_delimiter = ',')]
    pub(crate) discover: Vec<String>,
    /// Give each container one interface and one address from its next start on
    #[arg(long, group = "change", value_name = "on|off", num_args = 0..=1, default_missing_value = "on", value_parser = switch)]
    pub(crate) one_interface: Option<bool>,
    /// Switch the encryption of the traffic between hosts; on lowers the MTU if necessary
    #[arg(long, group = "change", value_name = "on|off", num_args = 0..=1, default_missing_value = "on", value_parser = switch)]
    pub(crate) encrypted: Option<bool>,
    /// Switch without this node, whose containers are cut off until its daemon follows; may be repeated
    #[arg(long, value_name = "NODE", value_delimiter = ',', requires = "encrypted")]
    pub(crate) force: Vec<String>,
    /// Return at the start of the switch, not at its end
    #[arg(short, long, requires = "encrypted")]
    pub(crate) detach: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// List the addresses of containers; --state also lists spare and free addresses
    #[command(visible_alias = "list", mut_args(lists::LEASES.options()))]
    Ls {
        /// Name or id of a network, to list only its addresses
        #[arg(long)]
        network: Option<String>,
        /// Name or id of a node, to list only its addresses
        #[arg(long)]
        node: Option<String>,
        /// State of the addresses to list
        #[arg(long, value_parser = one_of::<StateArg>())]
        state: Option<StateArg>,
        #[command(flatten)]
        list: ListOptions,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Show the current and earlier holders of addresses
    Inspect {
        /// IP addresses
        #[arg(required = true, value_name = "IP")]
        addresses: Vec<String>,
        #[command(flatten)]
        read: ReadArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DnsCommand {
    /// Resolve a name as containers of this host do, and show the matching containers
    Query {
        /// Name, alias, id or address of a container, or name or address of a service
        #[arg(value_parser = not_empty)]
        name: String,
        /// Name or id of the network to search [default: all networks]
        #[arg(long)]
        network: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// List stopped containers, too
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Docker's option, which gets an error with a cure
    #[arg(short, long, hide = true)]
    pub(crate) latest: bool,
    /// Docker's option, which gets an error with a cure
    #[arg(short = 'n', long, hide = true)]
    pub(crate) last: Option<u32>,
    /// Docker's option, which gets an error with a cure
    #[arg(short, long, hide = true)]
    pub(crate) size: bool,
    #[command(flatten)]
    pub(crate) list: ListOptions,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct WhyArgs {
    /// Name, alias, service or address of the client, on any host, or "outside"; NAME@NODE selects one host
    #[arg(value_parser = not_empty)]
    pub(crate) from: String,
    /// Name or address that the client calls, such as db:5432 or dns:53/udp; without a port, the test is a ping
    #[arg(value_parser = not_empty, value_name = "TO[:PORT]")]
    pub(crate) to: String,
}

#[derive(Debug, Args)]
pub(crate) struct ConnectionsArgs {
    /// Name or id of the only network to show
    #[arg(value_parser = not_empty)]
    pub(crate) network: Option<String>,
    #[command(flatten)]
    pub(crate) list: ListOptions,
}

#[derive(Debug, Args)]
pub(crate) struct PingArgs {
    /// Name, id or address of a node, or name, alias, id or address of a container
    #[arg(value_parser = not_empty)]
    pub(crate) target: String,
    /// Name or id of the container's network
    #[arg(long)]
    pub(crate) network: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SupportCommand {
    /// Write one file for a bug report, with logs, names, addresses and network settings, but without keys and tokens
    Bundle {
        /// Output file; use - for the standard output [default: pontoon-support-TIME.txt]
        file: Option<PathBuf>,
    },
}

/// State of a lease, on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StateArg {
    /// Reserved for a container or the gateway
    Reserved,
    /// Held by a container during its attachment
    Pending,
    /// Held by a container
    Active,
    /// Held by a stopped container
    Kept,
    /// Held by a node for one of its next containers
    Spare,
    /// Released a short time ago, not free yet
    Cooling,
    /// Released, and free for any container
    Free,
}

impl From<StateArg> for LeaseState {
    fn from(state: StateArg) -> Self {
        match state {
            StateArg::Reserved => Self::Reserved,
            StateArg::Pending => Self::Pending,
            StateArg::Active => Self::Active,
            StateArg::Kept => Self::Kept,
            StateArg::Spare => Self::Spare,
            StateArg::Cooling => Self::Cooling,
            StateArg::Free => Self::Free,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Hide the objects of all other networks; may be repeated
    #[arg(long = "network", value_name = "NETWORK")]
    pub(crate) networks: Vec<String>,
    /// Kind of objects to show; may be repeated [default: all permitted kinds except audited and listing]
    #[arg(long = "kind", value_name = "KIND", value_parser = one_of::<KindArg>())]
    pub(crate) kinds: Vec<KindArg>,
    /// Show only changes after this index; 0 shows all existing objects first
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    pub(crate) from: u64,
}

/// Kind of an object, on the command line. The name of its `ObjectKind` is the name or an alias of a variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum KindArg {
    /// Settings of the cluster
    Cluster,
    /// Nodes
    Node,
    /// Networks
    Network,
    /// Containers on networks
    Endpoint,
    /// IP addresses and their holders
    Lease,
    /// Subnets claimed for new networks
    Claim,
    /// Networks in the container engines
    EngineNetwork,
    /// Join tokens
    Token,
    /// Remote admins
    Admin,
    /// Entries of the audit log
    Audited,
    /// Services and their published ports
    #[value(alias = "virtual-service")]
    Service,
    /// Labels of containers
    Workload,
    /// Hosts on networks
    HostLink,
    /// Rules of pontoon policy allow
    #[value(alias = "policy-rule")]
    Rule,
    /// Movable addresses
    #[value(alias = "movable-address")]
    Address,
    /// Containers as the discovery socket shows them; only for admins, because -o json prints the shared labels
    Listing,
}

impl From<KindArg> for ObjectKind {
    fn from(kind: KindArg) -> Self {
        let named = |name: &str| Self::from_str_name(&format!("OBJECT_KIND_{}", name.replace('-', "_").to_uppercase()));
        kind.to_possible_value().and_then(|value| value.get_name_and_aliases().find_map(named)).unwrap_or_default()
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("namespace").required(true))]
pub(crate) struct AttachArgs {
    /// Name or id of the network
    #[arg(long)]
    pub(crate) network: String,
    /// Name or file of the network namespace, such as c1 or /run/netns/c1
    #[arg(long, group = "namespace", value_name = "PATH", value_parser = not_empty)]
    pub(crate) netns: Option<String>,
    /// Id of a process in the network namespace
    #[arg(long, group = "namespace", value_parser = number(1..))]
    pub(crate) pid: Option<u32>,
    /// Name of the container [default: the last part of PATH, or pid-PID]
    #[arg(long, value_name = "CONTAINER")]
    pub(crate) name: Option<String>,
    /// IP address; once for IPv4 and once for IPv6 [default: the lowest free address]
    #[arg(long = "ip", value_name = "IP")]
    pub(crate) addresses: Vec<String>,
    /// MAC address [default: 02:42 and the four bytes of the IPv4 address]
    #[arg(long)]
    pub(crate) mac: Option<String>,
    /// Name of the interface [default: the first free one of eth0, eth1, ...]
    #[arg(long)]
    pub(crate) ifname: Option<String>,
    /// Alias of the container; may be repeated
    #[arg(long = "alias", value_name = "NAME")]
    pub(crate) aliases: Vec<String>,
    /// Label of the container, such as pontoon.service=web; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<Pair>,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("container").required(true))]
pub(crate) struct DetachArgs {
    /// Name or id of the network [default: all networks of the container]
    #[arg(long)]
    pub(crate) network: Option<String>,
    /// Name or file of the network namespace, such as c1 or /run/netns/c1
    #[arg(long, group = "container", value_name = "PATH", value_parser = not_empty)]
    pub(crate) netns: Option<String>,
    /// Id of a process in the network namespace
    #[arg(long, group = "container", value_parser = number(1..))]
    pub(crate) pid: Option<u32>,
    /// Name of the container on this host
    #[arg(long, group = "container", value_name = "CONTAINER", value_parser = not_empty)]
    pub(crate) name: Option<String>,
}

#[cfg(test)]
mod tests;
