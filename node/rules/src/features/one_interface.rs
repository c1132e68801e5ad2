//! Networks whose containers have one interface (docs/decisions/one-interface.md).
//!
//! Such a container has no address on a gateway bridge. An [outer port](crate::dataplane::outer) has that address in its
//! place, and a [`Swap`] exchanges it for the container's own address.
//!
//! - `setting`: the option of a network
//! - `containers`: the containers of a host, and their swaps
//! - `wishes`: a container's own settings for its default route
//! - `host`: the host's way to its containers, and its answers at their gateways
//! - `notices`: containers that have two interfaces in spite of the option

mod containers;
mod host;
mod notices;
mod setting;
#[cfg(test)]
mod tests;
mod wishes;

pub(crate) use self::containers::wanting_sandboxes;
pub use self::containers::{Container, Interface, OuterPort, Swap, containers, is_running};
pub use self::host::{HostAccess, HostRoute, TABLE_FAMILY};
pub use self::notices::{Obstacle, host_notices, old_node_notices};
pub use self::setting::{OPTION, is_wanted};
pub(crate) use self::setting::{command, wish_of_creation};
pub use self::wishes::Wishes;
pub use crate::containers::labels::keys::ONE_INTERFACE as LABEL;
