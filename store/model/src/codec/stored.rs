//! Snapshots, and single objects as stored on disk.

use std::collections::BTreeMap;

use pontoon_proto::v1::{self, answered, response::Result as Response};
use prost::Message;
use sha2::{Digest, Sha256};

use super::entry::{response, result};
use super::error::{CodecError, required};
use super::field::{Field, decode};
use crate::hash::StateHash;
use crate::id::{EndpointId, NetworkId, NodeId};
use crate::log_index::LogIndex;
use crate::state::{ObjectKey, Session, State, StoredAnswer, WatchedObject};
use crate::time::Timestamp;

/// Format of the snapshots that this version writes, and the latest readable format.
pub const SNAPSHOT_FORMAT: u32 = 1;

/// Encodes the whole state. The bytes are equal on all nodes that applied the same entries.
pub fn encode_snapshot(state: &State) -> Vec<u8> {
    let sessions = state.sessions.iter().map(|(node, session)| session_message(*node, session));
    state.snapshot(sessions.collect()).encode_to_vec()
}

/// Decodes a snapshot.
///
/// # Errors
///
/// [`CodecError::NewerFormat`] for a snapshot of a later version; other errors for malformed bytes.
pub fn decode_snapshot(bytes: &[u8]) -> Result<State, CodecError> {
    let mut snapshot: v1::Snapshot = message("snapshot", bytes)?;
    if snapshot.format > SNAPSHOT_FORMAT {
        return Err(CodecError::NewerFormat { found: snapshot.format, known: SNAPSHOT_FORMAT });
    }
    if snapshot.format == 0 {
        return Err(CodecError::Missing { what: "snapshot", field: "format" });
    }

    let mut state = State::empty();
    state.applied_index = LogIndex(snapshot.applied_index);
    state.clock = Timestamp(snapshot.clock_ms);
    state.take_tables(&mut snapshot)?;
    state.cluster = decode("snapshot", "cluster", snapshot.cluster)?;
    state.sealed_key = snapshot.sealed_key;
    snapshot.sessions.into_iter().try_for_each(|session| put_session(&mut state, session))?;
    Ok(state)
}

impl State {
    /// Encodes a kept answer for the disk.
    pub(crate) fn answer_bytes(&self, node: NodeId, seq: u64) -> Option<Vec<u8>> {
        let session = self.sessions.get(&node)?;
        let answers = BTreeMap::from([(seq, session.answers.get(&seq)?.clone())]);
        Some(session_message(node, &Session { run: session.run, answers }).encode_to_vec())
    }

    /// Builds the state from stored objects, the clock and the index.
    ///
    /// # Errors
    ///
    /// A key or a value is malformed.
    pub fn from_objects<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        objects: impl IntoIterator<Item = (K, V)>,
        applied_index: LogIndex,
        clock: Timestamp,
    ) -> Result<Self, CodecError> {
        let mut state = Self::empty();
        state.applied_index = applied_index;
        state.clock = clock;

        for (key, value) in objects {
            let key = ObjectKey::from_key(key.as_ref())?;
            let value = value.as_ref();
            match WatchedObject::of_bytes(key, value)? {
                Some(object) => state.insert(object),
                None if key == ObjectKey::SealedKey => state.sealed_key = value.to_vec(),
                None => put_session(&mut state, message("session", value)?)?,
            }
        }
        Ok(state)
    }

    /// Returns the sum (modulo 2^128) of every object's [`object_hash`]. The order does not matter, so the sum can be
    /// updated: subtract the old hash of an object and add the new hash.
    pub fn hash(&self) -> StateHash {
        let texts = self.hashes_texts();
        let hash = |object: ObjectKey| Some(object_hash(&object.key(), &self.object_bytes(&object)?, texts));
        self.objects().filter_map(hash).sum()
    }
}

/// Returns the first 16 bytes of SHA-256 over an object's key and value on disk. Without `texts`, the hash omits the
/// texts of stored rejections and of the audit log.
pub fn object_hash(key: &[u8], value: &[u8], texts: bool) -> StateHash {
    let without_texts = match ObjectKey::from_key(key) {
        _ if texts => None,
        Ok(ObjectKey::Answer(..)) => answer_without_texts(value),
        Ok(ObjectKey::Audited(_)) => audited_without_text(value),
        _ => None,
    };

    let value = without_texts.as_deref().unwrap_or(value);
    let digest = Sha256::new().chain_update(key).chain_update(value).finalize();
    StateHash(digest.iter().take(16).fold(0, |hash, byte| hash << 8 | u128::from(*byte)))
}

/// Returns a stored answer without the texts of its rejection; `None` if the answer is no rejection.
fn answer_without_texts(value: &[u8]) -> Option<Vec<u8>> {
    let mut session = <v1::Session as Message>::decode(value).ok()?;
    let rejection = session.answers.iter_mut().find_map(|answered| match answered.kept.as_mut()? {
        answered::Kept::Response(v1::Response { result: Some(Response::Rejection(rejection)) }) => Some(rejection),
        _ => None,
    })?;

    rejection.message = String::new();
    rejection.hint = String::new();
    Some(session.encode_to_vec())
}

/// Returns an entry of the audit log without the description of the command.
fn audited_without_text(value: &[u8]) -> Option<Vec<u8>> {
    let audited = v1::Audited { what: String::new(), ..v1::Audited::decode(value).ok()? };
    Some(audited.encode_to_vec())
}

fn message<M: Message + Default>(what: &'static str, bytes: &[u8]) -> Result<M, CodecError> {
    M::decode(bytes).map_err(|source| CodecError::Bytes { what, source })
}

/// Decodes a message `M`, and converts the message to the model's type.
pub(crate) fn of_bytes<M: Message + Default, T: Field<M>>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    decode(what, what, message::<M>(what, bytes)?)
}

/// Adds answers to a session.
fn put_session(state: &mut State, message: v1::Session) -> Result<(), CodecError> {
    let new = || Session { run: message.run, answers: BTreeMap::new() };
    let session = state.sessions.entry(NodeId(message.node)).or_insert_with(new);

    for answered in message.answers {
        let answer = match required("session", "kept", answered.kept)? {
            answered::Kept::Node(id) => StoredAnswer::Node(NodeId(id)),
            answered::Kept::Network(id) => StoredAnswer::Network(NetworkId(id)),
            answered::Kept::Endpoint(id) => StoredAnswer::Endpoint(EndpointId(id)),
            answered::Kept::Response(response) => StoredAnswer::Whole(Box::new(result(response)?)),
        };
        session.answers.insert(answered.seq, answer);
    }
    Ok(())
}

fn session_message(node: NodeId, session: &Session) -> v1::Session {
    let answered = |(seq, answer): (&u64, &StoredAnswer)| {
        let kept = match answer {
            StoredAnswer::Node(id) => answered::Kept::Node(id.0),
            StoredAnswer::Network(id) => answered::Kept::Network(id.0),
            StoredAnswer::Endpoint(id) => answered::Kept::Endpoint(id.0),
            StoredAnswer::Whole(result) => answered::Kept::Response(response(result)),
        };
        v1::Answered { seq: *seq, kept: Some(kept) }
    };

    v1::Session { node: node.0, run: session.run, answers: session.answers.iter().map(answered).collect() }
}
