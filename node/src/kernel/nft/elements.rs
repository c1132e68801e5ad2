//! Elements in the kernel's form, and the netlink messages that change elements.

use std::net::IpAddr;

use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage, Verdict,
    VerdictAttribute,
};
use pontoon_rules::nft::{Element, Elements, Value};

/// Maximum number of keys in a transaction. A removal or an addition has up to 100 bytes, and a datagram up to 200 kB.
const MAX_ELEMENTS: usize = 500;

/// Addition of an element with its value, or removal (`None`).
pub(super) type Edit<'a> = (&'a Element, Option<&'a Option<Value>>);

/// Returns the edits that turn `from` into `to`, in transactions. Between two transactions, a value never leads to a
/// missing element. Within a transaction, removals come first, because the kernel does not replace the value of a key.
pub(super) fn edits<'a>(from: &'a Elements, to: &'a Elements) -> Vec<Vec<Edit<'a>>> {
    let written = to.iter().filter(|(key, value)| from.get(key) != Some(value)).map(|(key, _)| key);
    let mut keys: Vec<&Element> = written.chain(from.keys().filter(|key| !to.contains_key(key))).collect();
    keys.sort_by_cached_key(|key| match (to.get(key), key.key.first()) {
        // Strays can fill a set with a size.
        (None, Some(Value::Foreign(_))) if from[*key].is_none() => 0,
        (Some(Some(Value::Goto(_))), _) => 3,
        (Some(Some(_)), _) => 2,
        (Some(None), _) => 1,
        (None, _) if matches!(from[*key], Some(Value::Goto(_))) => 4,
        (None, _) => 5,
    });
    let transaction = |keys: &[&'a Element]| {
        let removals = keys.iter().filter(|key| from.contains_key(key)).map(|key| (*key, None));
        removals.chain(keys.iter().filter_map(|key| Some((*key, Some(to.get(key)?))))).collect()
    };
    keys.chunks(MAX_ELEMENTS).map(transaction).collect()
}

/// Returns the messages of a transaction.
pub(super) fn messages(table: &str, edits: &[Edit<'_>]) -> Vec<NfTablesMessage> {
    let message = |edits: &[Edit<'_>]| {
        let (set, adds) = (SetElementList::Set(edits[0].0.set.to_owned()), edits[0].1.is_some());
        let elements = SetElementList::Elements(edits.iter().map(element).collect());
        let kind = if adds { NfTablesMessage::NewSetElement } else { NfTablesMessage::DeleteSetElement };
        kind(SetElementMessage { attributes: vec![SetElementList::Table(table.to_owned()), set, elements] })
    };
    edits.chunk_by(|a, b| (a.0.set, a.1.is_some()) == (b.0.set, b.1.is_some())).map(message).collect()
}

fn element((element, value): &Edit<'_>) -> ListAttribute<SetElementAttribute> {
    let data = value.and_then(Option::as_ref).map(|value| match value {
        Value::Goto(chain) => {
            DataAttribute::Verdict(vec![VerdictAttribute::Code(Verdict::Goto), VerdictAttribute::Chain(chain.clone())])
        }
        other => DataAttribute::Value(bytes(other)),
    });
    let key = SetElementAttribute::Key(DataAttribute::Value(key(&element.key)));
    ListAttribute::Element([key].into_iter().chain(data.map(SetElementAttribute::Data)).collect())
}

/// Returns a key. Each part of a joined key fills registers of four bytes.
pub(super) fn key(parts: &[Value]) -> Vec<u8> {
    let mut key = Vec::new();
    for part in parts {
        key.extend(bytes(part));
        key.resize(key.len().next_multiple_of(if parts.len() > 1 { 4 } else { 1 }), 0);
    }
    key
}

/// Returns the bytes of a value. A verdict has its code and its chain.
pub(super) fn bytes(value: &Value) -> Vec<u8> {
    match value {
        Value::Ifname(name) => name.bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ).collect(),
        Value::Mac(mac) => mac.bytes().into(),
        Value::Address(IpAddr::V4(address)) => address.octets().into(),
        Value::Address(IpAddr::V6(address)) => address.octets().into(),
        Value::Port(port) => port.to_be_bytes().into(),
        Value::Mark(number) | Value::Class(number) => number.to_ne_bytes().into(),
        Value::Protocol(number) => vec![*number],
        Value::Slot(slot) => u32::from(*slot).to_ne_bytes().into(),
        Value::Word(word) => word.to_be_bytes().into(),
        Value::Goto(chain) => [&libc::NFT_GOTO.to_be_bytes(), chain.as_bytes(), &[0]].concat(),
        Value::Foreign(bytes) => bytes.clone(),
    }
}
