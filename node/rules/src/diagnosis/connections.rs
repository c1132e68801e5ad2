//! Who talks to whom: each host sums up the sockets of its containers, and the asked node joins the sums by name.

mod count;
mod join;

pub use self::count::{OwnSocket, SocketState, count};
pub use self::join::{OUTSIDE, join};
