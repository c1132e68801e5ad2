//! Egress rules: the connections that a container may make to the outside (docs/decisions/egress.md).
//!
//! - `surroundings`: the addresses of the host, and those of the internet
//! - `rights`: the rules of one container, and their meaning
//! - `table`: rules and elements of the kernel's filter
//! - `ports`: the ports of the gateway bridges that the filter binds or holds
//! - `learned`: the addresses that a container has received for names
//! - `aliases`: the names to which these answers have led
//! - `idle`: well-formed rules that do not open what their writer expects
//! - `drops`: refusals by name, and the rules that would allow them

pub mod aliases;
pub mod drops;
#[doc(hidden)]
pub mod idle;
pub mod learned;
pub mod ports;
pub mod rights;
pub mod surroundings;
pub mod table;
