//! Infrastructure for tests with real daemons. [`lab`] creates hosts from network namespaces and runs daemons on the
//! hosts. The scenarios in `scenarios/`, the benchmarks and the soak test use [`lab`].
//!
//! All tests need root, and fail without root.

pub mod call;
pub mod lab;
mod process;
pub mod refusal;
mod section;
pub mod socket;
mod udp;
mod wait;

pub use process::resident;
pub use section::Section;
pub use udp::bind_next_port;
pub use wait::{elapse, time_limit, wait_closely, wait_for};
