//! The features of a network. Each module has the decisions of one feature, and its rules for the kernel.
//!
//! - [`dns`]: names of containers, and the networks on which they resolve
//! - [`services`]: backends, published ports, and hosts on networks
//! - [`policy`]: connections that the containers of a network may make
//! - `egress`: egress rules, the connections that a container may make to the outside
//! - [`movable`]: addresses that pass between containers
//! - [`multicast`]: frames to all hosts
//! - `one_interface`: containers that reach the outside through their overlay interface
//! - [`discovery`]: the containers of all hosts, in the form of Docker's API
//! - [`encryption`]: tunnel keys of this node, and its confirmations in switches of the encryption
//! - [`relay`]: the choice between a direct tunnel and a relay, and hole punching
//! - [`preflight`]: requests that the state would accept, but that cannot work on the hosts

pub mod discovery;
pub mod dns;
#[doc(hidden)]
pub mod egress;
pub mod encryption;
pub mod movable;
pub mod multicast;
#[doc(hidden)]
pub mod one_interface;
pub mod policy;
pub mod preflight;
pub mod relay;
pub mod services;

// The names of earlier releases.
#[doc(hidden)]
pub use self::{egress as outbound, encryption as switching};
