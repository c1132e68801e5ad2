//! Services, published ports, and hosts on networks (docs/decisions/services.md). The backends of a service are
//! [candidates](crate::containers::candidates).
//!
//! - `labels`: the commands that labels cause
//! - `holders`: the containers that hold a port, and the starts that fail on it
//! - `projects`: the network and the backends of a port, where Compose projects meet
//! - `warnings`: problems for `status`
//! - `table`, `client`, `host`: rules that choose a backend, in a container and on a host
//! - `inbound`, `udp`: rules in a backend for the clients from outside
//! - `own_address`: rules in a container with ports of `docker run -p`
//! - `header_writes`: the same tables for a container in a user namespace
//! - `overflows`: warnings about full tables of the kernel
//! - `listeners`: warnings about backends that do not listen on the target of a port
//! - `flows`: tracked connections that must leave their backend

pub(crate) mod client;
mod flows;
mod header_writes;
mod holders;
pub(crate) mod host;
pub(crate) mod inbound;
mod labels;
mod listeners;
mod overflows;
pub(crate) mod own_address;
mod projects;
pub(crate) mod table;
mod udp;
mod warnings;

pub use self::client::sample_table;
pub(crate) use self::flows::PortTarget;
pub use self::flows::{Flow, Translations};
pub use self::header_writes::{has_header_writes, without_header_writes};
pub use self::holders::{PortCheck, check_ports, port_losses};
pub use self::host::{check_routes, is_port_of_runtime, wanted_ports};
pub use self::inbound::{OVERFLOW_COUNTER, has_zones};
pub use self::labels::{anticipate_ports, declarations, declarer};
#[doc(hidden)]
pub use self::listeners::PortBackend;
pub use self::overflows::{Overflows, TableUse};
pub(crate) use self::projects::{behind_port, port_refusal};
pub use self::table::CALLED;
pub use self::udp::udp_backends;
pub use self::warnings::{check_name, notices};
#[doc(hidden)]
pub use crate::compat::texts::service_warnings as warnings;
