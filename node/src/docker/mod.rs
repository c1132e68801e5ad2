//! Docker integration. The engine calls this daemon to create networks and endpoints. This daemon calls the engine so
//! that the engine, too, has all networks of the cluster.
//!
//! An engine requests a subnet before it creates a network, and an address before it creates an endpoint. It reports
//! names last. The host's table has a row for each network of the engine, which follows these steps
//! (docs/decisions/networks.md). With a majority, the log *claims* the subnet, and has a *provisional* network until
//! the name is certain. No container gets an address before. Without a majority, the subnet comes from the host's
//! *reserve*, and a new network is a *draft* in the table, which the next report declares. If another network already
//! has the name, the engine's network becomes its copy, and keeps its subnet as a *false pool*. The existing network
//! gets the new settings first, or the new network is refused.
//!
//! A starting engine requests its subnets again, and panics at a refusal. So the driver grants them in every state.
//! While no daemon can start, a unit answers the engine. The daemon connects to the engine only if that cannot start
//! it.
//!
//! The interface of an endpoint waits in the host's namespace until the engine moves it. Once the container runs, its
//! endpoint is *placed*: the cluster knows container and namespace, and the loop repairs the interface.
//!
//! The sync loop compares the engine with the cluster, in both directions. It creates and removes networks in the
//! engine, and reports names, containers, health and ports to the cluster. The watcher scans the engine beside this
//! loop, and never waits for the cluster. Each scan has a cache of inspections, so that names, placements, discovery
//! and warnings share one inspection for each change of a container.
//!
//! The modules, from top to bottom. A module imports only from modules that come later.
//!
//! - `sync`: loop that keeps the engine in sync with the cluster; `pontoon_rules::engine` decides
//! - `revive`: containers that could not start without a majority
//! - `unattended`: containers that end while the engine is away
//! - `watcher`: follows the engine's events, and scans its networks and containers
//! - `exits`: containers that end by themselves
//! - `ignored`: settings of containers that have no effect
//! - `inventory`: the details of the containers that discovery serves
//! - `scan`: the result of a scan; `inspections` is its cache of inspections
//! - `context`: dependencies of the sync loop
//! - `options`: a user's options for a network
//! - `reconnection`: gives running containers other addresses
//! - `rejoin`: takes the containers of an old host into a recovered cluster
//! - `leave`: cleanup in the engine when the node leaves its cluster
//! - `checks`: checks of the engine and of the sockets for `pontoon doctor`; `mounts` finds the discovery socket's mounts
//! - `runs`: single containers, for `pontoon why`
//! - `plugin`: plugin socket
//! - `endpoint`, `network`, `ipam`: the calls of the driver
//! - `clients`: the commands and programs that are connected to the engine; `go_modules` reads their files
//! - `identity`: names and labels of a container before it runs
//! - `projects`: refuses a Compose project on a network that may not be the one of its file
//! - `foreign`: the engine's other networks, which automatic subnets avoid
//! - `start`: addresses for a container; `starter` finds its name
//! - `driver`: checks and parsers that the driver's calls share
//! - `engine`: client of the engine's API; `listed` and `described` have the objects, `ports` their ports, and `api`
//!   the transport
//! - `activation`: keeps a connection from starting the engine
//! - `simulated`: the engine's socket in the simulation
//! - `stored`: the engine's own files
//! - `wire`: messages of the plugin socket
//!
//! A handler of the plugin socket never calls the engine, because the engine may hold a lock until the handler
//! responds. The test for a running prune, the ping of a starting engine, `starter`, `identity`, `projects` and
//! `plugin::releases` are the exceptions, and have short timeouts.

mod activation;
mod api;
mod checks;
mod clients;
mod context;
mod described;
mod driver;
mod endpoint;
mod engine;
mod exits;
pub(crate) mod foreign;
mod go_modules;
mod identity;
mod ignored;
mod inspections;
mod inventory;
mod ipam;
mod leave;
mod listed;
mod mounts;
mod network;
mod options;
mod plugin;
mod ports;
mod projects;
pub(crate) mod reconnection;
pub(crate) mod rejoin;
mod revive;
pub(crate) mod runs;
mod scan;
#[cfg(feature = "sim")]
pub(crate) mod simulated;
mod start;
mod starter;
pub(crate) mod stored;
pub(crate) mod summaries;
mod sync;
mod unattended;
mod watcher;
pub(crate) mod wire;

pub(crate) use activation::leads_to_podman;
pub(crate) use api::{Api, ApiError};
pub(crate) use checks::{
    discovery as survey_discovery, engine as survey_engine, is_missing, plugin as survey_plugin, read_pools,
    settings as read_settings,
};
pub(crate) use context::EngineSync;
pub(crate) use engine::encoded;
pub(crate) use ipam::report_host;
pub(crate) use leave::clean_up;
pub(crate) use mounts::{is_socket_mount, sources as mount_sources};
pub(crate) use options::settings as network_settings;
#[cfg(feature = "sim")]
pub(crate) use plugin::Driver;
pub(crate) use plugin::{PluginListener, serve};
pub(crate) use sync::run;

use pontoon_proto::UNANSWERED;

/// Name of the network driver and of the IPAM driver.
pub(crate) const DRIVER: &str = "pontoon";
/// Label with the id of the cluster's network. Docker Compose compares a network with the compose file, but ignores
/// labels that begin with `com.docker.`.
pub(crate) const NETWORK_LABEL: &str = "com.docker.pontoon.network";
/// Label with the id of the cluster. Network ids are small numbers and not unique across clusters.
pub(crate) const CLUSTER_LABEL: &str = "com.docker.pontoon.cluster";
/// Option that earlier versions used instead of [`NETWORK_LABEL`]. A restarted engine still passes the option to the
/// IPAM driver.
pub(crate) const NETWORK_OPTION: &str = "pontoon.network";
/// Option that earlier versions used instead of [`CLUSTER_LABEL`].
pub(crate) const CLUSTER_OPTION: &str = "pontoon.cluster";
/// Option of Docker's drivers for the MTU of a network.
const DRIVER_MTU: &str = "com.docker.network.driver.mtu";
