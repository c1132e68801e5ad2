//! Docker starts in every state of the daemon.
