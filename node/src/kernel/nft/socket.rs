//! Netlink socket for the nftables of a network namespace. A request takes microseconds, and a run of nft takes 15 ms.
//!
//! Answers stay bytes. A typed answer would fail on any expression or attribute that the library does not know.

use std::io;

use netlink_packet_core::{
    DefaultNla, ErrorBuffer, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_ERROR, NetlinkBuffer, NetlinkMessage,
};
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableMessage};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use pontoon_rules::nft::Family;

use crate::kernel::socket::{attribute, connect};

/// NFNL_SUBSYS_NFTABLES (linux/netfilter/nfnetlink.h).
const NFTABLES: u16 = 10;
/// NFNL_SUBSYS_CTNETLINK.
const CONNTRACK: u16 = 1;
/// Size of `struct nfgenmsg`, which precedes the attributes of a message.
const HEADER_BYTES: usize = 4;
/// Maximum size of an answer, in bytes (`netlink_recvmsg` in net/netlink/af_netlink.c).
const MAX_ANSWER_BYTES: usize = 32 << 10;

/// Kind of the requested objects (`enum nf_tables_msg_types` in linux/netfilter/nf_tables.h).
#[derive(Debug, Clone, Copy)]
pub(super) enum Get {
    Table = 1,
    Chain = 4,
    Rule = 7,
    Set = 10,
    Element = 13,
    Generation = 16,
    Object = 19,
}

/// Header and attributes of an object. Attribute 1 is the name of the object's table.
pub(super) struct Answer(Vec<u8>);

impl Answer {
    pub(super) fn family(&self) -> NetfilterProtoFamily {
        self.0.first().copied().unwrap_or_default().into()
    }

    pub(super) fn bytes(&self, kind: u16) -> &[u8] {
        attribute(self.0.get(HEADER_BYTES..).unwrap_or_default(), kind).unwrap_or_default()
    }

    pub(super) fn text(&self, kind: u16) -> String {
        text(self.bytes(kind))
    }

    pub(super) fn number(&self, kind: u16) -> u64 {
        number(self.bytes(kind))
    }
}

/// Converts a string that ends with zeros.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

/// Converts a number with the most significant byte first.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Netfilter socket in one namespace.
pub(super) struct Netfilter(pub(super) Socket);

impl Netfilter {
    /// Opens a socket in the calling thread's namespace.
    pub(super) fn open() -> io::Result<Self> {
        connect(NETLINK_NETFILTER).map(Self)
    }

    /// Returns the generation of the rules. Each transaction, also of iptables-nft, adds 1.
    pub(super) fn generation(&mut self) -> io::Result<u64> {
        let answers = self.exchange(&request(Get::Generation, NetfilterProtoFamily::Unspec, 0, &[]))?;
        answers.first().map(|answer| answer.number(1)).ok_or_else(|| io::Error::other("no generation in the answer"))
    }

    /// Lists the objects in a table. `within`: the chain of the rules, or the set of the elements.
    pub(super) fn list(
        &mut self,
        get: Get,
        family: Family,
        table: &str,
        within: Option<&str>,
    ) -> io::Result<Vec<Answer>> {
        let names: Vec<&str> = [table].into_iter().chain(within).collect();
        match self.exchange(&request(get, protocol(family), NLM_F_DUMP, &names)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            // The kernel ignores the table in some requests.
            answers => Ok(answers?.into_iter().filter(|answer| answer.text(1) == table).collect()),
        }
    }

    /// Carries out changes of tables: all changes or none. The changes must fit into one datagram.
    pub(super) fn commit(&mut self, family: Family, changes: Vec<NfTablesMessage>) -> io::Result<()> {
        self.commit_in(changes.into_iter().map(|change| (protocol(family), change)))
    }

    fn commit_in(&mut self, changes: impl Iterator<Item = (NetfilterProtoFamily, NfTablesMessage)>) -> io::Result<()> {
        let limit = |message: ControlMessage| encode(NetfilterProtoFamily::Unspec, 0, message.into());
        let mut bytes = limit(ControlMessage::BatchBegin);
        for (family, change) in changes {
            let flags = if matches!(change, NfTablesMessage::NewSetElement(_)) { NLM_F_CREATE } else { 0 };
            bytes.extend(encode(family, flags, change.into()));
        }
        bytes.extend(limit(ControlMessage::BatchEnd));
        self.exchange(&bytes).map(drop)
    }

    /// `nft delete table FAMILY TABLE`
    pub(super) fn delete_table(&mut self, family: Family, table: &str) -> io::Result<()> {
        self.commit(family, vec![deletion(table.to_owned())])
    }

    /// Deletes the tables of all families whose names begin with a text.
    pub(super) fn delete_tables(&mut self, start: &str) -> io::Result<()> {
        let mut tables = self.exchange(&request(Get::Table, NetfilterProtoFamily::Unspec, NLM_F_DUMP, &[]))?;
        tables.retain(|table| table.text(1).starts_with(start));
        if tables.is_empty() {
            return Ok(());
        }
        self.commit_in(tables.iter().map(|table| (table.family(), deletion(table.text(1)))))
    }

    /// Sends requests, and returns their answers or the last refusal. Never waits: the kernel answers within `send`, and
    /// continues a long answer within `recv`. Reads all answers, so that the next request finds an empty socket.
    pub(super) fn exchange(&mut self, requests: &[u8]) -> io::Result<Vec<Answer>> {
        self.exchange_with(requests, Some)
    }

    /// Like [`Self::exchange`], but keeps only what `keep` returns.
    pub(super) fn exchange_with<T>(
        &mut self,
        requests: &[u8],
        keep: impl Fn(Answer) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        self.0.send(requests, 0)?;
        self.unread(keep)
    }

    /// Reads the messages that have arrived.
    pub(super) fn unread<T>(&mut self, keep: impl Fn(Answer) -> Option<T>) -> io::Result<Vec<T>> {
        let (mut answers, mut result) = (Vec::new(), Ok(()));
        let mut datagram = Vec::with_capacity(MAX_ANSWER_BYTES);
        loop {
            datagram.clear();
            match self.0.recv(&mut datagram, libc::MSG_DONTWAIT) {
                Ok(_) => result = decode(&datagram, |answer| answers.extend(keep(answer))).and(result),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return result.map(|()| answers),
                // The socket had no room for all refusals.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => result = Err(error),
                Err(error) => return Err(error),
            }
        }
    }
}

fn deletion(table: String) -> NfTablesMessage {
    NfTablesMessage::DeleteTable(TableMessage { attributes: vec![TableAttribute::Name(table)] })
}

pub(super) fn encode(family: NetfilterProtoFamily, flags: u16, message: NetfilterMessageInner) -> Vec<u8> {
    let subsystem = if matches!(message, NetfilterMessageInner::None(_)) { NFTABLES } else { 0 };
    let mut packet = NetlinkMessage::from(NetfilterMessage::new(NetfilterHeader::new(family, 0, subsystem), message));
    packet.header.flags = NLM_F_REQUEST | flags;
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    bytes
}

fn protocol(family: Family) -> NetfilterProtoFamily {
    match family {
        Family::Ip => NetfilterProtoFamily::IPv4,
        Family::Ip6 => NetfilterProtoFamily::IPv6,
        Family::Inet => NetfilterProtoFamily::Inet,
        Family::Bridge => NetfilterProtoFamily::Bridge,
    }
}

/// Returns a request whose attributes 1 and 2 are `names`.
fn request(get: Get, family: NetfilterProtoFamily, flags: u16, names: &[&str]) -> Vec<u8> {
    let attributes = (1..).zip(names).map(|(kind, name)| DefaultNla::new(kind, [name.as_bytes(), &[0]].concat()));
    encode(family, flags, NfTablesMessage::Other { message_type: get as u8, attributes: attributes.collect() }.into())
}

/// Passes the messages of a datagram to `take`. Returns an error for a refusal.
fn decode(mut datagram: &[u8], mut take: impl FnMut(Answer)) -> io::Result<()> {
    while !datagram.is_empty() {
        let message = NetlinkBuffer::new_checked(datagram).map_err(io::Error::other)?;
        datagram = datagram.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        if matches!(message.message_type() >> 8, NFTABLES | CONNTRACK) {
            take(Answer(message.payload().to_vec()));
        } else if message.message_type() == NLMSG_ERROR
            && let Some(code) = ErrorBuffer::new_checked(message.payload()).map_err(io::Error::other)?.code()
        {
            return Err(io::Error::from_raw_os_error(-code.get()));
        }
    }
    Ok(())
}
