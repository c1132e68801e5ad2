//! Error of the daemon, and the only conversion of errors to gRPC statuses.

mod kind;

use std::collections::HashMap;

use crate::kernel::KernelError;
use pontoon_store::model::command::Outcome;
use pontoon_store::model::rejection::{Reason, Rejection};
use pontoon_store::{AdmitError, ExpelError, OpenError, ProposeError, ReadError, WatchError, WatchReason, error_chain};
use thiserror::Error;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

pub use kind::ErrorKind;

/// Domain of the `ErrorInfo` in a gRPC status.
const DOMAIN: &str = "pontoon";
/// Maximum length of the message and of the hint in a gRPC status, in bytes. Both travel encoded in headers, and clients
/// end the connection above 16 KiB.
const MAX_TEXT_BYTES: usize = 2_500;

/// Error of a request or of a background task.
#[derive(Debug, Clone, Error)]
#[error("{message}")]
pub struct DaemonError {
    /// Kind of the error, for programs.
    pub kind: ErrorKind,
    /// Attempted operation, its object and the cause of the failure.
    pub message: String,
    /// Advice to the user.
    pub hint: String,
}

impl DaemonError {
    /// Creates an error.
    pub fn new(kind: impl Into<ErrorKind>, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { kind: kind.into(), message: message.into(), hint: hint.into() }
    }

    /// Returns whether the error is of this kind.
    pub fn is(&self, kind: impl Into<ErrorKind>) -> bool {
        self.kind == kind.into()
    }

    /// Returns whether the requested object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind.code() == Code::NotFound
    }

    /// Returns whether the cluster did not answer, or the answer has not reached this node.
    pub fn is_unanswered(&self) -> bool {
        matches!(self.kind, ErrorKind::NoQuorum | ErrorKind::UnknownOutcome | ErrorKind::NotHeard)
    }

    /// Returns whether the log takes no writes now: the cluster did not answer, or the leader's disk is full.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.is_unanswered() || self.is(ErrorKind::DiskFull)
    }

    /// Returns whether a retry can succeed without any change: there was no answer, or no answer in time.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Aborted)
    }

    /// Returns whether the endpoint of the request has already ended or has a new epoch. An attempt to end the endpoint
    /// is then complete.
    pub fn is_over(&self) -> bool {
        matches!(self.kind, ErrorKind::Refused(Reason::EndpointNotFound | Reason::EpochMismatch))
    }

    /// Creates the error for an outcome that does not match the command: a bug.
    pub fn unexpected(outcome: &Outcome) -> Self {
        Self::bug(format!("the store returned an unexpected result: {outcome:?}"))
    }

    /// Creates the error for an impossible situation: a bug.
    pub fn bug(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message, "please report this")
    }

    /// Creates the error for a store that has stopped.
    fn stopped(message: String) -> Self {
        Self::new(ErrorKind::Stopped, message, "see the log of pontoond; containers keep their network")
    }
}

impl From<Rejection> for DaemonError {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection.reason, rejection.message, rejection.hint)
    }
}

impl From<DaemonError> for Status {
    fn from(error: DaemonError) -> Self {
        let mut metadata = HashMap::new();
        if !error.hint.is_empty() {
            metadata.insert("hint".to_owned(), shortened(error.hint, MAX_TEXT_BYTES));
        }

        let details = ErrorDetails::with_error_info(error.kind.as_str(), DOMAIN, metadata);
        Self::with_error_details(error.kind.code(), shortened(error.message, MAX_TEXT_BYTES), details)
    }
}

/// Cuts a text after a number of bytes. Only a message that quotes a long request should need that.
pub(crate) fn shortened(text: String, max_bytes: usize) -> String {
    if text.len() <= max_bytes { text } else { format!("{}…", &text[..text.floor_char_boundary(max_bytes)]) }
}

/// Advice for a cluster without a majority.
const NO_QUORUM_HINT: &str = "bring the missing nodes back; if they are lost for good, run pontoon recover on a \
                              surviving node; containers keep their network";

/// Advice after a write without an answer.
pub(crate) const UNKNOWN_OUTCOME_HINT: &str = "before you try again, check the result with ls or inspect";

/// Advice for a node that receives no messages.
pub(crate) const NOT_HEARD_HINT: &str = "let the other nodes reach the port of this node (7300/tcp, or the port of its \
                                         advertise address); if the address has changed: pontoon node move --advertise \
                                         ADDR; pontoon doctor shows the cause";

impl From<ProposeError> for DaemonError {
    fn from(error: ProposeError) -> Self {
        let message = error.to_string();
        match error {
            ProposeError::Rejected(rejection) => rejection.into(),
            ProposeError::NoQuorum { .. } => Self::new(ErrorKind::NoQuorum, message, NO_QUORUM_HINT),
            ProposeError::Unknown { .. } => Self::new(ErrorKind::UnknownOutcome, message, UNKNOWN_OUTCOME_HINT),
            ProposeError::Deaf(_) | ProposeError::Unheard { .. } => {
                Self::new(ErrorKind::NotHeard, message, NOT_HEARD_HINT)
            }
            ProposeError::TooLarge { .. } => Self::new(Reason::TooLarge, message, "use a smaller request"),
            ProposeError::NotFeature { .. } | ProposeError::NotUnderstood { .. } => {
                Self::new(ErrorKind::FeatureLevel, message, "pontoon node ls shows every node's version")
            }
            ProposeError::DiskFull { .. } => {
                let hint = "free disk space on that node; containers keep their network, and ls, inspect and status \
                            still answer";
                Self::new(ErrorKind::DiskFull, message, hint)
            }
            ProposeError::Stopped { .. } => Self::stopped(message),
        }
    }
}

impl From<ReadError> for DaemonError {
    fn from(error: ReadError) -> Self {
        let message = error.to_string();
        match error {
            ReadError::NoQuorum { .. } => Self::new(ErrorKind::NoQuorum, message, NO_QUORUM_HINT),
            ReadError::Stopped { .. } => Self::stopped(message),
        }
    }
}

impl From<WatchError> for DaemonError {
    fn from(error: WatchError) -> Self {
        let (kind, hint) = match error.reason() {
            WatchReason::OtherCluster => (ErrorKind::OtherCluster, "use a node of that cluster, or omit the cluster"),
            WatchReason::UnknownNetwork => (Reason::NetworkNotFound.into(), "pontoon network ls lists the networks"),
            WatchReason::UnknownKind => (ErrorKind::InvalidKind, "see ObjectKind in docs/api.md"),
            WatchReason::Future => {
                (ErrorKind::IndexOfFuture, "start with index 0, or with an index that a watch has sent")
            }
            WatchReason::Compacted => (ErrorKind::IndexCompacted, "start again with index 0"),
            WatchReason::TooMany => (ErrorKind::TooManyWatchers, "use another node, or try again in a moment"),
            WatchReason::NoQuorum => (ErrorKind::NoQuorum, NO_QUORUM_HINT),
            WatchReason::Ended => {
                let hint = "continue on another node, or on this node when pontoond runs again, from the latest \
                            received index";
                (ErrorKind::ShuttingDown, hint)
            }
        };

        Self::new(kind, error.to_string(), hint)
    }
}

impl From<ExpelError> for DaemonError {
    fn from(error: ExpelError) -> Self {
        let message = error.to_string();
        match error {
            ExpelError::NoQuorum { .. } => Self::new(ErrorKind::NoQuorum, message, NO_QUORUM_HINT),
            ExpelError::OnlyVoter { .. } => {
                Self::new(ErrorKind::LastNode, message, "wait until another node has the complete log: pontoon node ls")
            }
            ExpelError::Stopped { .. } => Self::stopped(message),
        }
    }
}

impl From<OpenError> for DaemonError {
    fn from(error: OpenError) -> Self {
        Self::new(ErrorKind::Store, error_chain(&error), "")
    }
}

impl From<AdmitError> for DaemonError {
    fn from(error: AdmitError) -> Self {
        let message = error.to_string();
        match error {
            AdmitError::Rejected(rejection) => rejection.into(),
            AdmitError::Unreachable { .. } => {
                Self::new(ErrorKind::PeerUnreachable, message, "check the address, and whether TCP port 7300 is open")
            }
            AdmitError::NoQuorum { .. } => Self::new(ErrorKind::NoQuorum, message, NO_QUORUM_HINT),
            AdmitError::Unknown { .. } => {
                let hint = "run pontoon node ls on a member; if the list contains this node, remove the node with \
                            pontoon node rm --force, then join again";
                Self::new(ErrorKind::UnknownOutcome, message, hint)
            }
            AdmitError::AdvertiseUnreachable { .. } => Self::new(
                ErrorKind::AdvertiseUnreachable,
                message,
                "check the address, and whether its TCP port accepts connections from this host",
            ),
            AdmitError::NoCluster { .. } => {
                Self::new(ErrorKind::NoMember, message, "run pontoon init on the first node")
            }
            AdmitError::OtherCluster { .. } => {
                Self::new(ErrorKind::TokenOtherCluster, message, "use a token of that cluster")
            }
            AdmitError::Certificate { .. } => {
                Self::new(ErrorKind::Certificate, message, "correct the clocks of both hosts")
            }
            AdmitError::Failed { .. } => {
                Self::new(ErrorKind::PeerUnreachable, message, "run pontoon status on that node")
            }
            AdmitError::Malformed { .. } => {
                Self::new(ErrorKind::MalformedAnswer, message, "compare the versions of both daemons")
            }
        }
    }
}

impl From<KernelError> for DaemonError {
    fn from(error: KernelError) -> Self {
        Self::new(ErrorKind::Kernel, error.to_string(), "see the log of pontoond")
    }
}

/// Counts a write about an object that has ended already as a success.
pub(crate) fn unless_over<T>(answer: Result<T, DaemonError>) -> Result<(), DaemonError> {
    match answer {
        Err(error) if !error.is_over() => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_carries_reason_domain_and_hint() {
        let rejection = Rejection::new(Reason::SubnetOverlap, "10.0.0.0/24 overlaps", "choose another");
        let status = Status::from(DaemonError::from(rejection));
        assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, "10.0.0.0/24 overlaps"));
        let info = status.get_details_error_info().unwrap();
        assert_eq!((info.reason.as_str(), info.domain.as_str()), ("SUBNET_OVERLAP", "pontoon"));
        assert_eq!(info.metadata["hint"], "choose another");
    }
}
