//! Names of public items in earlier releases.

use crate::error::DaemonError;

impl DaemonError {
    /// Same as [`Self::is_transient`].
    pub fn is_passing(&self) -> bool {
        self.is_transient()
    }
}
