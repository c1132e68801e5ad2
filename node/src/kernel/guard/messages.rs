//! Elements of the guard's sets as netlink messages. The layout of a key follows the type of its set in `RULES`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage, Verdict,
    VerdictAttribute,
};
use pontoon_rules::guard::Set;
use pontoon_store::model::id::Mac;

use super::MAX_ELEMENTS;

type Elements = BTreeSet<(Set, Vec<String>)>;

/// Returns the messages that change the elements of a table from `from` to `to`; `None` if an element is malformed.
pub(super) fn changes(table: &str, from: &Elements, to: &Elements) -> Option<Vec<NfTablesMessage>> {
    let mut messages = Vec::new();
    for (adds, changed) in [(false, from.difference(to)), (true, to.difference(from))] {
        let changed: Vec<_> = changed.collect();
        for chunk in changed.chunk_by(|a, b| a.0 == b.0).flat_map(|of_set| of_set.chunks(MAX_ELEMENTS)) {
            let elements = chunk.iter().map(|(set, parts)| element(*set, parts, adds)).collect::<Option<_>>()?;
            let set = SetElementList::Set(chunk.first()?.0.name().to_owned());
            let attributes = vec![SetElementList::Table(table.to_owned()), set, SetElementList::Elements(elements)];
            let kind = if adds { NfTablesMessage::NewSetElement } else { NfTablesMessage::DeleteSetElement };
            messages.push(kind(SetElementMessage { attributes }));
        }
    }
    Some(messages)
}

fn element(set: Set, parts: &[String], with_value: bool) -> Option<ListAttribute<SetElementAttribute>> {
    let (key, value) = match (set, parts) {
        (Set::Interfaces, [port, chain]) => {
            let go_to = vec![VerdictAttribute::Code(Verdict::Goto), VerdictAttribute::Chain(chain.clone())];
            (ifname(port), Some(DataAttribute::Verdict(go_to)))
        }
        (Set::Networks, [port, vni]) => (ifname(port), Some(DataAttribute::Value(mark(vni)?))),
        (Set::Routers, [port]) => (ifname(port), None),
        (Set::Stations, [port, ether]) => ([ifname(port), mac(ether)?].concat(), None),
        (Set::Own4 | Set::Own6, [port, ether, ip]) => ([ifname(port), mac(ether)?, address(ip)?].concat(), None),
        (Set::OwnTargets, [port, ip]) => ([ifname(port), address(ip)?].concat(), None),
        (Set::Leased4 | Set::Leased6 | Set::Targets, [vni, ip]) => ([mark(vni)?, address(ip)?].concat(), None),
        _ => return None,
    };
    let key = SetElementAttribute::Key(DataAttribute::Value(key));
    let value = value.filter(|_| with_value).map(SetElementAttribute::Data);
    Some(ListAttribute::Element([key].into_iter().chain(value).collect()))
}

fn ifname(name: &str) -> Vec<u8> {
    name.bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ).collect()
}

/// Returns a MAC in two registers of four bytes.
fn mac(text: &str) -> Option<Vec<u8>> {
    Some([&text.parse::<Mac>().ok()?.bytes()[..], &[0, 0]].concat())
}

fn mark(text: &str) -> Option<Vec<u8>> {
    Some(text.parse::<u32>().ok()?.to_ne_bytes().into())
}

fn address(text: &str) -> Option<Vec<u8>> {
    Some(match text.parse().ok()? {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    })
}
