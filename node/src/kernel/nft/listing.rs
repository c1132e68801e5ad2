//! A table as the kernel lists it. The numbers are attributes in linux/netfilter/nf_tables.h.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};
use std::io;
use std::sync::LazyLock;

use pontoon_rules::nft::{Element, Elements, Family, Table, Value};

use super::elements::{Edit, bytes, key};
use super::socket::{Answer, Get, Netfilter, number};
use crate::kernel::socket::{attribute, attributes};

/// NFT_SET_ANONYMOUS: the set is a constant in a rule.
const ANONYMOUS: u64 = 0x1;
/// NFT_SET_EVAL: rules add the elements.
const DYNAMIC: u64 = 0x20;

/// Attributes that decide what an object does. The others are handles, counts and notes of nft.
const ESSENTIAL: [(Get, &[u16]); 5] = [
    // Flags.
    (Get::Table, &[2]),
    // Name, hook, policy, type.
    (Get::Chain, &[3, 4, 5, 7]),
    // Chain, expressions.
    (Get::Rule, &[2, 4]),
    // Name, flags, type and length of keys and values, size, timeout.
    (Get::Set, &[2, 3, 4, 5, 6, 7, 9, 11]),
    // Name, type.
    (Get::Object, &[2, 3]),
];

/// Everything of a table except the elements of named sets. One nft and one kernel always give the same shape to the
/// same rules. Each object is a [`digest`] of its attributes.
pub(super) type Shape = Vec<u64>;

/// Returns a hash that is valid within this process.
pub(super) fn digest(value: impl Hash) -> u64 {
    static KEYS: LazyLock<std::hash::RandomState> = LazyLock::new(Default::default);
    KEYS.hash_one(value)
}

/// Keys of a set, with the values of a map.
type RawElements = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A table in the kernel.
pub(super) struct Listing {
    pub(super) shape: Shape,
    /// Elements of each set that the daemon fills.
    pub(super) sets: BTreeMap<String, RawElements>,
}

impl Listing {
    /// Lists a table. `None`: the table does not exist.
    pub(super) fn read(socket: &mut Netfilter, family: Family, table: &str) -> io::Result<Option<Self>> {
        let mut listing = Self { shape: Shape::new(), sets: BTreeMap::new() };
        for (get, kinds) in ESSENTIAL {
            let mut answers = socket.list(get, family, table, None)?;
            match get {
                Get::Table if answers.is_empty() => return Ok(None),
                // The order matters only for the rules in a chain.
                Get::Table | Get::Rule | Get::Set | Get::Object => answers.sort_by_key(|answer| answer.text(2)),
                _ => answers.sort_by_key(|answer| answer.text(3)),
            }
            listing
                .shape
                .extend(answers.iter().map(|of| digest(kinds.iter().map(|kind| of.bytes(*kind)).collect::<Vec<_>>())));
            for set in answers.iter().filter(|set| matches!(get, Get::Set) && set.number(3) & DYNAMIC == 0) {
                let answers = socket.list(Get::Element, family, table, Some(&set.text(2)))?;
                let elements: RawElements =
                    elements(&answers).map(|element| (key_of(element), value_of(element))).collect();
                if set.number(3) & ANONYMOUS == 0 {
                    listing.sets.insert(set.text(2), elements);
                } else {
                    listing.shape.push(digest(elements));
                }
            }
        }
        Ok(Some(listing))
    }

    /// Returns the elements of a table with the desired rules: those of the `candidates` that exist, and with `all` also
    /// every other element.
    pub(super) fn elements<'a>(
        &self,
        wanted: &Table,
        candidates: impl Iterator<Item = (&'a Element, &'a Option<Value>)>,
        all: bool,
    ) -> Elements {
        let (mut found, mut others) = (Elements::new(), if all { self.sets.clone() } else { BTreeMap::new() });
        for (element, value) in candidates {
            let key = key(&element.key);
            let Some(raw) = self.sets.get(element.set).and_then(|set| set.get(&key)) else { continue };
            if *raw == value.as_ref().map(bytes) {
                found.insert(element.clone(), value.clone());
            } else {
                found.entry(element.clone()).or_insert_with(|| raw.clone().map(Value::Foreign));
            }
            others.get_mut(element.set).and_then(|set| set.remove(&key));
        }
        for set in &wanted.sets {
            let foreign =
                |(key, value): (_, Option<_>)| (set.element([Value::Foreign(key)]), value.map(Value::Foreign));
            found.extend(others.remove(set.name).into_iter().flatten().map(foreign));
        }
        found
    }

    /// Follows a transaction of this daemon.
    pub(super) fn edit(&mut self, edits: &[Edit<'_>]) {
        for (element, value) in edits {
            let set = self.sets.entry(element.set.to_owned()).or_default();
            match value {
                Some(value) => set.insert(key(&element.key), value.as_ref().map(bytes)),
                None => set.remove(&key(&element.key)),
            };
        }
    }
}

/// Returns the attributes of each element in the answers.
pub(super) fn elements(answers: &[Answer]) -> impl Iterator<Item = &[u8]> {
    answers.iter().flat_map(|answer| attributes(answer.bytes(3))).map(|(_, element)| element)
}

/// Returns the attribute at the end of a path of nested attributes.
pub(super) fn nested<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |outer, kind| attribute(outer, *kind))
}

pub(super) fn key_of(element: &[u8]) -> Vec<u8> {
    nested(element, &[1, 1]).unwrap_or_default().to_vec()
}

fn value_of(element: &[u8]) -> Option<Vec<u8>> {
    let verdict = || Some([nested(element, &[2, 2, 1])?, nested(element, &[2, 2, 2]).unwrap_or_default()].concat());
    nested(element, &[2, 1]).map(<[u8]>::to_vec).or_else(verdict)
}

/// Returns the packets that the counter of an element has seen.
pub(super) fn packets_of(element: &[u8]) -> u64 {
    number(nested(element, &[7, 2, 2]).unwrap_or_default())
}

/// Returns the packets of each named counter: `nft list counters table FAMILY TABLE`.
pub(super) fn counters(socket: &mut Netfilter, family: Family, table: &str) -> io::Result<BTreeMap<String, u64>> {
    let counter = |object: &Answer| (object.text(2), number(attribute(object.bytes(4), 2).unwrap_or_default()));
    Ok(socket.list(Get::Object, family, table, None)?.iter().map(counter).collect())
}
