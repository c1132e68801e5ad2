//! Arguments of `pontoon service`, `publish` and `expose`. The daemon checks selectors and ports.

use clap::{Args, Subcommand};

use super::IfMissing;
use super::value::not_empty;
use super::{ListArgs, ListOptions, Qualifier, ReadArgs, lists};

/// Commands for services.
#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service: one address for the matching containers of all hosts
    Create(CreateServiceArgs),
    /// List services
    #[command(visible_alias = "list", mut_args(lists::SERVICES.options()))]
    Ls(ListArgs),
    /// Show services, their ports, and the state of each backend
    Inspect {
        #[command(flatten)]
        services: ManyServices,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Send no new connections to a backend; open connections continue
    Drain(DrainArgs),
    /// Remove services and their published ports; the containers keep running
    #[command(visible_alias = "remove")]
    Rm(ManyServices),
}

/// Arguments of `pontoon service create`.
#[derive(Debug, Args)]
pub(crate) struct CreateServiceArgs {
    /// Name of the service, also in DNS
    pub(crate) name: String,
    /// Name or id of the network
    #[arg(long)]
    pub(crate) network: String,
    /// Backends: name=NAME, alias=ALIAS, label=KEY or label=KEY=VALUE; may be repeated: a container needs one of the
    /// names and all labels [default: name=NAME; a service from a label keeps its selector]
    #[arg(long = "select", value_name = "TERM")]
    pub(crate) selector: Vec<String>,
    /// IP address; once for IPv4 and once for IPv6 [default: a free address]
    #[arg(long = "ip", value_name = "IP")]
    pub(crate) addresses: Vec<String>,
    /// Send all connections from one address to the same backend
    #[arg(long)]
    pub(crate) sticky: bool,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

/// Arguments of `pontoon service drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    pub(crate) service: OneService,
    /// Name, id or address of the container
    #[arg(value_parser = not_empty)]
    pub(crate) container: String,
    /// Name or id of the container's node, if several backends have the name
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Send new connections to the backend again
    #[arg(long)]
    pub(crate) undo: bool,
}

/// Commands for published ports.
#[derive(Debug, Subcommand)]
pub(crate) enum PublishCommand {
    /// Publish ports of a service on all hosts, or on selected hosts
    Add {
        #[command(flatten)]
        service: OneService,
        /// Ports as for `docker run -p`, such as 443:8443, 53/udp, 5000-5010 or 192.0.2.1:80:8080; a single number is the
        /// port of both the hosts and the backends
        #[arg(required = true, value_name = "PORT", value_delimiter = ',')]
        ports: Vec<String>,
        /// Hosts: the name of a node, label=KEY or label=KEY=VALUE; may be repeated [default: all hosts]
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        #[command(flatten)]
        repeat: IfMissing,
    },
    /// List published ports and their hosts
    #[command(visible_alias = "list", mut_args(lists::PORTS.options()))]
    Ls(ListArgs),
    /// Close published ports on all hosts
    #[command(visible_alias = "remove")]
    Rm {
        #[command(flatten)]
        service: OneService,
        /// Ports of the hosts, such as 443 or 53/udp
        #[arg(required = true, value_name = "PORT", value_delimiter = ',')]
        ports: Vec<String>,
    },
}

/// Arguments of `pontoon expose`.
#[derive(Debug, Args)]
pub(crate) struct ExposeArgs {
    /// Name or id of the network; a repeated command replaces the options [default: list the exposed hosts]
    #[arg(value_parser = not_empty, conflicts_with_all = ["stale", "filters"])]
    pub(crate) network: Option<String>,
    /// Port of this host that containers may connect to, such as 9100 or 514/udp; may be repeated
    #[arg(long, value_name = "PORT", value_delimiter = ',', requires = "network", conflicts_with = "stale")]
    pub(crate) allow_in: Vec<String>,
    /// Outside clients that may use this host as their router to the network; may be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',', requires = "network", conflicts_with = "stale")]
    pub(crate) route_for: Vec<String>,
    /// Take this host off the network
    #[arg(long, requires = "network", conflicts_with_all = ["allow_in", "route_for", "stale"])]
    pub(crate) undo: bool,
    #[command(flatten)]
    pub(crate) list: ListOptions,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
    #[command(flatten)]
    pub(crate) repeat: IfMissing,
}

/// Service of a command.
#[derive(Debug, Args)]
pub(crate) struct OneService {
    /// NAME, NAME.NETWORK or id of the service
    #[arg(value_parser = not_empty)]
    service: String,
    #[command(flatten)]
    network: Qualifier,
}

impl OneService {
    /// Returns the name of the service for a request.
    pub(crate) fn name(&self) -> String {
        self.network.qualify(&self.service)
    }
}

/// Services of a command.
#[derive(Debug, Args)]
pub(crate) struct ManyServices {
    /// NAME, NAME.NETWORK or id of each service
    #[arg(required = true, value_name = "SERVICE", value_parser = not_empty)]
    services: Vec<String>,
    #[command(flatten)]
    network: Qualifier,
}

impl ManyServices {
    /// Returns the names of the services for requests.
    pub(crate) fn names(&self) -> Vec<String> {
        self.services.iter().map(|service| self.network.qualify(service)).collect()
    }
}
