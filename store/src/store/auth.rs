//! Keys and certificates of nodes and admins.

pub(super) mod certify;
pub(super) mod peer_keys;

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::model::id::RaftId;
use crate::tls::PublicKey;

/// Keys of members that are newer than the local state, as reported by known members.
#[derive(Default)]
pub(super) struct VouchedKeys(Mutex<BTreeMap<RaftId, PublicKey>>);
