//! Log of denied callers. The first denial of an address is logged at once, repeated denials less often.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use tracing::warn;

use crate::repeats::Repeats;
use crate::rt::now;

/// Recent denials. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct DenialLog(Arc<Repeats<(IpAddr, DenialReason)>>);

/// Reason for a denial. Each reason is logged separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DenialReason {
    /// Failed handshake.
    Handshake,
    /// Untrusted certificate.
    Certificate,
    /// The caller is not the member that the call names as its sender.
    Caller,
    /// Invalid token or rejected admission.
    Admission,
}

impl DenialLog {
    /// Logs a denial, unless the same denial was logged a moment ago.
    pub(crate) fn note(&self, address: IpAddr, what: DenialReason, why: &dyn Display) {
        if let Some(unsaid) = self.0.count(&(address, what), now()) {
            let before =
                if unsaid == 0 { String::new() } else { format!(", and {unsaid} times since the last such line") };
            warn!(address = %address.to_canonical(), "refused a caller: {why}{before}");
        }
    }
}
