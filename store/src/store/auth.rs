//! Keys and certificates of nodes and admins.

pub(super) mod certify;
pub(super) mod peer_keys;
