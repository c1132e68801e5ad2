//! Kinds of replicated objects. `State` has a table for each kind, and `state.rs` has the list of the kinds. The keys,
//! the snapshot, the hash and the watch all follow from that list.

use std::collections::BTreeSet;

use crate::id::{NetworkId, NodeId};
use crate::index::Index;
use crate::time::Timestamp;

/// A kind of replicated objects.
pub(crate) trait Kind: Sized {
    /// Key in the kind's table: the fields that the list of kinds names.
    type Key;

    /// Returns the object's key in its table.
    fn key(&self) -> Self::Key;

    /// Returns whether an observer needs the object. `object` is `None` after a removal.
    fn concerns(key: Self::Key, object: Option<&Self>, interest: Interest<'_>) -> bool;

    /// Returns the object's network, if the key contains the network.
    fn network(_key: Self::Key) -> Option<NetworkId> {
        None
    }

    /// Adds the object to the lookup tables.
    fn index(&self, _index: &mut Index, _clock: Timestamp) {}

    /// Removes the object from the lookup tables.
    fn unindex(&self, _index: &mut Index) {}
}

/// A node, and the networks on which the node has endpoints.
#[derive(Clone, Copy)]
pub(crate) struct Interest<'a> {
    pub(crate) node: NodeId,
    pub(crate) networks: &'a BTreeSet<NetworkId>,
}

/// Defines everything that has a case for each kind. An entry is `Admin(id: AdminId) in admins, tag 11`:
///
/// - `Admin` is the model's type, which implements [`Kind`]. The message, its `ObjectKind` and its case of `Object`
///   have the same name.
/// - `id` is a field of the key, named as in the message `ObjectKey`.
/// - `admins` is the table, in `State` and in the message `Snapshot`.
/// - The tag is the first byte of the key on disk, and never changes.
///
/// A table of `State`, a field of `Snapshot` or a case of the watch without an entry is a compile error.
macro_rules! kinds {
    ($($kind:ident($($part:ident: $type:ty),+) in $table:ident, tag $tag:literal;)*) => {
        /// Key of an object of the state.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(missing_docs, reason = "each variant has the key of the type of its name")]
        pub enum ObjectKey {
            Cluster,
            $($kind($($type),+),)*
            /// The encrypted key of the authority.
            SealedKey,
            /// An answer that is kept for retries: node that sent the request, and sequence number of the request.
            Answer(NodeId, u64),
        }

        /// An object of the state that watchers get.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[allow(missing_docs, reason = "each variant holds the type of its name")]
        pub enum WatchedObject {
            Cluster(Cluster),
            $($kind($kind),)*
        }

        $(impl From<$kind> for WatchedObject {
            fn from(object: $kind) -> Self {
                Self::$kind(object)
            }
        })*

        impl TryFrom<v1::Object> for WatchedObject {
            type Error = CodecError;

            fn try_from(object: v1::Object) -> Result<Self, CodecError> {
                Ok(match required("object", "object", object.object)? {
                    v1::object::Object::Cluster(message) => Self::Cluster(message.try_into()?),
                    $(v1::object::Object::$kind(message) => Self::$kind(decode("object", "object", message)?),)*
                })
            }
        }

        #[allow(unused_parens, reason = "a key of one field is no tuple")]
        impl WatchedObject {
            pub(crate) fn key(&self) -> ObjectKey {
                match self {
                    Self::Cluster(_) => ObjectKey::Cluster,
                    $(Self::$kind(object) => {
                        let ($($part),+) = Kind::key(object);
                        ObjectKey::$kind($($part),+)
                    })*
                }
            }

            /// Decodes the stored object with this key. `None`: watchers never get the object.
            pub(crate) fn of_bytes(key: ObjectKey, bytes: &[u8]) -> Result<Option<Self>, CodecError> {
                Ok(match key {
                    ObjectKey::Cluster => Some(Self::Cluster(of_bytes::<v1::Cluster, _>("cluster", bytes)?)),
                    $(ObjectKey::$kind(..) => Some(Self::$kind(of_bytes::<v1::$kind, _>(stringify!($table), bytes)?)),)*
                    ObjectKey::SealedKey | ObjectKey::Answer(..) => None,
                })
            }
        }

        #[allow(unused_parens, reason = "a key of one field is no tuple")]
        impl ObjectKey {
            /// Returns the object's key on disk. Keys sort by kind, then by id.
            pub fn key(&self) -> Vec<u8> {
                match self {
                    Self::Cluster => key::encode(key::CLUSTER, &[]),
                    $(Self::$kind($($part),+) => key::encode($tag, &[$($part),+]),)*
                    Self::SealedKey => key::encode(key::SEALED_KEY, &[]),
                    Self::Answer(node, seq) => key::encode(key::ANSWER, &[node, seq]),
                }
            }

            /// Decodes the parts of a key on disk. A tag that is used twice is an unreachable pattern.
            #[deny(unreachable_patterns)]
            pub(crate) fn of_parts(tag: u8, rest: &mut &[u8]) -> Option<Self> {
                match tag {
                    key::CLUSTER => Some(Self::Cluster),
                    $($tag => Some(Self::$kind($(<$type as key::Part>::read(rest)?),+)),)*
                    key::SEALED_KEY => Some(Self::SealedKey),
                    key::ANSWER => Some(Self::Answer(key::Part::read(rest)?, key::Part::read(rest)?)),
                    _ => None,
                }
            }

            /// Returns the object's key for watchers. `None`: watchers never get the object.
            pub fn watched(&self) -> Option<v1::ObjectKey> {
                let key_of = |kind: v1::ObjectKind| v1::ObjectKey { kind: kind.into(), ..v1::ObjectKey::default() };
                match self {
                    Self::Cluster => Some(key_of(v1::ObjectKind::Cluster)),
                    $(Self::$kind($($part),+) => {
                        Some(v1::ObjectKey { $($part: Field::encode($part),)+ ..key_of(v1::ObjectKind::$kind) })
                    })*
                    Self::SealedKey | Self::Answer(..) => None,
                }
            }

            /// Converts the key of a watched object. `None`: this version does not know the kind.
            pub(crate) fn of_watched(key: v1::ObjectKey) -> Result<Option<Self>, CodecError> {
                Ok(match key.kind() {
                    v1::ObjectKind::Unspecified => None,
                    v1::ObjectKind::Cluster => Some(Self::Cluster),
                    $(v1::ObjectKind::$kind => {
                        Some(Self::$kind($(decode("object_key", stringify!($part), key.$part)?),+))
                    })*
                })
            }

            /// Returns the object's network, if the key contains the network.
            pub fn network(&self) -> Option<NetworkId> {
                match *self {
                    $(Self::$kind($($part),+) => <$kind as Kind>::network(($($part),+)),)*
                    Self::Cluster | Self::SealedKey | Self::Answer(..) => None,
                }
            }
        }

        #[allow(unused_parens, reason = "a key of one field is no tuple")]
        impl State {
            /// Returns the keys of all objects in the state.
            pub fn objects(&self) -> impl Iterator<Item = ObjectKey> {
                let Self { cluster, $($table,)* sealed_key, sessions, clock: _, applied_index: _, index: _ } = self;
                let answers =
                    sessions.iter().flat_map(|(node, session)| session.answers.keys().map(|seq| (*node, *seq)));

                cluster.iter().map(|_| ObjectKey::Cluster)
                    $(.chain($table.keys().map(|&($($part),+)| ObjectKey::$kind($($part),+))))*
                    .chain((!sealed_key.is_empty()).then_some(ObjectKey::SealedKey))
                    .chain(answers.map(|(node, seq)| ObjectKey::Answer(node, seq)))
            }

            /// Returns an object as sent to watchers. `None`: the object does not exist, or watchers never get it.
            pub fn watched(&self, key: &ObjectKey) -> Option<v1::Object> {
                let object = match *key {
                    ObjectKey::Cluster => v1::object::Object::Cluster(self.cluster.as_ref()?.into()),
                    $(ObjectKey::$kind($($part),+) => v1::object::Object::$kind(self.$table.get(&($($part),+))?.into()),)*
                    ObjectKey::SealedKey | ObjectKey::Answer(..) => return None,
                };
                Some(v1::Object { object: Some(object) })
            }

            /// Returns a copy of an object. `None`: the object does not exist, or watchers never get it.
            pub(crate) fn object(&self, key: ObjectKey) -> Option<WatchedObject> {
                match key {
                    ObjectKey::Cluster => self.cluster.clone().map(Into::into),
                    $(ObjectKey::$kind($($part),+) => self.$table.get(&($($part),+)).cloned().map(Into::into),)*
                    ObjectKey::SealedKey | ObjectKey::Answer(..) => None,
                }
            }

            /// Encodes an object for the disk. `None`: the object does not exist.
            pub fn object_bytes(&self, key: &ObjectKey) -> Option<Vec<u8>> {
                match *key {
                    ObjectKey::Cluster => Some(v1::Cluster::from(self.cluster.as_ref()?).encode_to_vec()),
                    $(ObjectKey::$kind($($part),+) => {
                        Some(v1::$kind::from(self.$table.get(&($($part),+))?).encode_to_vec())
                    })*
                    ObjectKey::SealedKey => (!self.sealed_key.is_empty()).then(|| self.sealed_key.clone()),
                    ObjectKey::Answer(node, seq) => self.answer_bytes(node, seq),
                }
            }

            /// Returns whether an object concerns a node with endpoints on `networks`.
            pub fn concerns(&self, key: &ObjectKey, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
                match *key {
                    ObjectKey::Cluster => true,
                    $(ObjectKey::$kind($($part),+) => {
                        Kind::concerns(($($part),+), self.$table.get(&($($part),+)), Interest { node, networks })
                    })*
                    ObjectKey::SealedKey | ObjectKey::Answer(..) => false,
                }
            }

            /// Adds or replaces an object.
            pub(crate) fn insert(&mut self, object: WatchedObject) {
                match object {
                    WatchedObject::Cluster(cluster) => self.cluster = Some(cluster),
                    $(WatchedObject::$kind(object) => {
                        let key = Kind::key(&object);
                        if let Some(old) = self.$table.get(&key) {
                            old.unindex(&mut self.index);
                        }
                        Kind::index(&object, &mut self.index, self.clock);
                        self.$table.insert(key, object);
                    })*
                }
            }

            /// Removes an object that watchers get.
            pub(crate) fn remove(&mut self, key: ObjectKey) {
                match key {
                    ObjectKey::Cluster => self.cluster = None,
                    $(ObjectKey::$kind($($part),+) => {
                        if let Some(old) = self.$table.remove(&($($part),+)) {
                            old.unindex(&mut self.index);
                        }
                    })*
                    ObjectKey::SealedKey | ObjectKey::Answer(..) => {}
                }
            }

            /// Returns the snapshot of the state, with these encoded sessions.
            pub(crate) fn snapshot(&self, sessions: Vec<v1::Session>) -> v1::Snapshot {
                v1::Snapshot {
                    format: SNAPSHOT_FORMAT,
                    applied_index: self.applied_index.0,
                    clock_ms: self.clock.0,
                    cluster: self.cluster.encode(),
                    $($table: self.$table.values().map(Into::into).collect(),)*
                    sealed_key: self.sealed_key.clone(),
                    sessions,
                }
            }

            /// Moves the objects of all tables from a snapshot into the state.
            pub(crate) fn take_tables(&mut self, snapshot: &mut v1::Snapshot) -> Result<(), CodecError> {
                $(for message in snapshot.$table.drain(..) {
                    self.insert(WatchedObject::$kind(decode("snapshot", stringify!($table), message)?));
                })*
                Ok(())
            }
        }
    };
}

pub(crate) use kinds;
