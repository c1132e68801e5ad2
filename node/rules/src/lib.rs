//! Desired and observed state of this node's kernel, and the difference. The functions are pure: no async, clock,
//! random numbers or I/O. Tests need only values.
//!
//! - [`object`]: objects in a node's kernel
//! - [`inputs`], [`desired`]: objects required by the cluster's state
//! - [`observed`]: objects present in the kernel
//! - [`diff`]: steps from the observed to the desired objects
//! - [`scope`]: parts of the kernel that a pass reads
//! - [`nft`]: tables, sets and elements of nftables
//! - [`firewall`]: rules in the host's namespace
//! - [`drift`]: repairs of changes by other programs
//! - [`egress`]: subnets and interfaces of the gateway bridge
//! - [`fast_path`]: forwarding past the bridges
//! - [`wireguard`]: tunnels of the encrypted networks
//! - [`switching`]: tunnel keys of this node, and its confirmations in switches
//! - [`guard`]: source addresses that each container may use
//! - [`services`]: backends, published ports, and hosts on networks
//! - [`labels`]: keys and syntax of Pontoon's labels, and labels without effect
//! - [`policy`]: connections that the containers of a network may make
//! - [`multicast`], [`movable`]: frames to all hosts, and addresses that pass between containers
//! - [`engine`]: agreement between a container engine and the cluster
//! - [`table`]: containers and addresses of this node's engine
//! - [`announcement`]: frames that tell containers of a new MAC
//! - [`probe`]: network for probes between nodes
//! - [`hosts`]: outages of other hosts, and the hosts to test
//! - [`path_mtu`]: largest packet size between two nodes
//! - [`paths`]: hosts that reach each other
//! - [`ping`]: path of a ping
//! - [`dns`]: names of containers, and the networks on which they resolve
//! - [`doctor`]: problems of this host and of the cluster, with cures
//! - [`why`]: the step at which a connection fails
//! - [`trace`]: the place at which a probe is lost
//! - [`connections`]: who talks to whom
//! - [`events`]: changes, by name
//! - [`verdict`]: one line on whether this node works

pub mod announcement;
mod compat;
pub mod compose;
pub mod connections;
mod describe;
pub mod desired;
pub mod diff;
pub mod dns;
pub mod doctor;
pub mod drift;
pub mod egress;
pub mod engine;
pub mod events;
pub mod fast_path;
pub mod firewall;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod guard;
pub mod hosts;
pub mod inputs;
pub mod labels;
mod local;
#[cfg(any(test, feature = "memory-kernel"))]
pub mod memory;
mod messages;
pub mod movable;
pub mod multicast;
pub mod nft;
pub mod object;
pub mod observed;
pub mod path_mtu;
pub mod paths;
pub mod ping;
mod place;
pub mod policy;
pub mod probe;
pub mod refusals;
pub mod rejoin;
pub mod scope;
pub mod services;
pub mod switching;
pub mod table;
#[cfg(test)]
mod tests;
pub mod trace;
pub mod verdict;
pub mod why;
pub mod wireguard;

pub use compat::names;
