//! Pages: rows of sled with many small objects.
//!
//! Each write adds an answer and an entry of the audit log, and removes an old one of each. sled copies a whole node of
//! its tree for each changed row, and frees the copies only after the batch. One page replaces up to 64 such rows.

use std::collections::BTreeMap;

use prost::Message;

use crate::model::apply::ObjectKey;

/// First byte of a page's key. No key of an object begins with this byte.
const PAGE: u8 = 0xff;
/// Bits in the last byte of a key that give the object's place within its page.
const PLACE: u8 = 0x3f;

/// Value of a page.
#[derive(Message)]
pub(super) struct Page {
    /// Objects by place.
    #[prost(btree_map = "uint32, bytes", tag = "1")]
    pub(super) objects: BTreeMap<u32, Vec<u8>>,
}

/// Returns the key of an object's page, and the object's place. `None`: the object has a row of its own.
pub(super) fn place_of(key: &[u8]) -> Option<(Vec<u8>, u32)> {
    let (last, start) = key.split_last()?;
    let is_paged = matches!(ObjectKey::from_key(key), Ok(ObjectKey::Answer(..) | ObjectKey::Audited(_)));
    is_paged.then(|| ([&[PAGE], start, &[last & !PLACE]].concat(), u32::from(last & PLACE)))
}

/// Returns key and value of each object in a row. `None`: the row is a damaged page.
pub(super) fn objects_of(key: &[u8], value: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let [PAGE, start @ .., last] = key else { return Some(vec![(key.to_vec(), value.to_vec())]) };
    let object = |(place, value)| Some(([start, &[last | u8::try_from(place).ok()?]].concat(), value));
    Page::decode(value).ok()?.objects.into_iter().map(object).collect()
}
