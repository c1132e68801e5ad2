//! Checks of expected failures. A failure for another reason proves nothing: the program may not even have started.

use std::fmt::Debug;
use std::io::{self, ErrorKind};

use anyhow::{Result, bail, ensure};

/// Errors of a socket whose packets get no answer. A read reports its timeout as `WouldBlock`.
pub const DROPPED: &[ErrorKind] = &[ErrorKind::TimedOut, ErrorKind::WouldBlock];

/// Errors of a socket whose packets are dropped, rejected, or have no route.
pub const UNREACHABLE: &[ErrorKind] = &[
    ErrorKind::TimedOut,
    ErrorKind::WouldBlock,
    ErrorKind::ConnectionRefused,
    ErrorKind::PermissionDenied,
    ErrorKind::HostUnreachable,
    ErrorKind::NetworkUnreachable,
];

/// Checks that a call on a socket has failed with one of these errors.
///
/// # Errors
///
/// The call has succeeded, or has failed for another reason.
pub fn fails_as<T: Debug>(result: Result<T>, expected: &[ErrorKind]) -> Result<()> {
    let Err(error) = result else { bail!("expected {expected:?}, but got {result:?}") };

    let kind = error.downcast_ref().map(io::Error::kind);
    ensure!(kind.is_some_and(|kind| expected.contains(&kind)), "expected {expected:?}, but got: {error:#}");
    Ok(())
}

/// Checks that an action has failed with these words.
///
/// # Errors
///
/// The action has succeeded, or has failed with other words.
pub fn fails_with<T: Debug>(result: Result<T>, words: &str) -> Result<()> {
    let Err(error) = result else { bail!("expected the error {words:?}, but got {result:?}") };

    ensure!(format!("{error:#}").contains(words), "expected the error {words:?}, but got: {error:#}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(kind: ErrorKind) -> Result<()> {
        Err(anyhow::Error::from(io::Error::from(kind)).context("cannot connect"))
    }

    #[test]
    fn only_the_expected_failure_passes() {
        assert!(fails_as(failure(ErrorKind::TimedOut), DROPPED).is_ok());
        assert!(fails_as(failure(ErrorKind::NotFound), DROPPED).is_err());
        assert!(fails_as(Ok(()), DROPPED).is_err());

        assert!(fails_with(failure(ErrorKind::TimedOut), "timed out").is_ok());
        assert!(fails_with(failure(ErrorKind::NotFound), "timed out").is_err());
        assert!(fails_with(Ok(()), "timed out").is_err());
    }
}
