//! Netlink socket for the nftables of a network namespace. A request takes microseconds, and a run of nft takes 15 ms.

use std::collections::BTreeMap;
use std::io;

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload, Nla};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt};

use super::socket::{attribute, connect};

/// NFNL_SUBSYS_NFTABLES (linux/netfilter/nfnetlink.h): the subsystem of a transaction.
const NFTABLES: u16 = 10;
/// NFTA_OBJ_TABLE, NFTA_OBJ_NAME and NFTA_OBJ_DATA (linux/netfilter/nf_tables.h).
const OBJECT_ATTRIBUTES: [u16; 3] = [1, 2, 4];
/// NFTA_COUNTER_PACKETS: a 64-bit number with the most significant byte first.
const PACKETS: u16 = 2;
/// Size of the send buffer, in bytes. A transaction must fit into one datagram; an element has up to 100 bytes.
const MAX_TRANSACTION_BYTES: usize = 16 << 20;
/// Maximum size of an answer, in bytes (`netlink_recvmsg` in net/netlink/af_netlink.c).
const MAX_ANSWER_BYTES: usize = 32 << 10;

/// Netfilter socket in one namespace.
pub(super) struct Ruleset {
    socket: Socket,
}

impl Ruleset {
    /// Opens a socket in the calling thread's namespace.
    pub(super) fn open() -> io::Result<Self> {
        let socket = connect(NETLINK_NETFILTER)?;
        // A user namespace may refuse the size. Large transactions then fail, and their caller runs nft.
        let _ = setsockopt(&std::os::fd::AsFd::as_fd(&socket), sockopt::SndBufForce, &MAX_TRANSACTION_BYTES);
        Ok(Self { socket })
    }

    /// Returns the generation of the rules. Each change of the rules, also by iptables-nft, increases the number.
    pub(super) fn generation(&mut self) -> io::Result<u32> {
        let request = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
        let id = |answer| match answer {
            NfTablesMessage::NewGen(GenMessage { attributes }) => {
                attributes.into_iter().find_map(|found| if let GenAttribute::Id(id) = found { Some(id) } else { None })
            }
            _ => None,
        };
        let answers = self.exchange(&encode(NetfilterProtoFamily::Unspec, 0, request.into()))?;
        answers.into_iter().find_map(id).ok_or_else(|| io::Error::other("the kernel's answer has no generation"))
    }

    /// Returns the packets of each named counter: `nft list counters table bridge TABLE`.
    pub(super) fn bridge_counters(&mut self, table: &str) -> io::Result<BTreeMap<String, u64>> {
        let request = NfTablesMessage::GetObject(Vec::new());
        let answers = self.exchange(&encode(NetfilterProtoFamily::Bridge, NLM_F_DUMP, request.into()))?;
        let counter = |answer| {
            let NfTablesMessage::NewObject(attributes) = answer else { return None };
            let [of, name, data] = OBJECT_ATTRIBUTES.map(|kind| value(&attributes, kind));
            let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim_end_matches('\0').to_owned();
            let packets = u64::from_be_bytes(attribute(&data?, PACKETS)?.try_into().ok()?);
            (text(of?) == table).then_some((text(name?), packets))
        };
        Ok(answers.into_iter().filter_map(counter).collect())
    }

    /// Carries out changes of tables of the family `bridge`: all changes or none.
    pub(super) fn commit_to_bridge(&mut self, changes: Vec<NfTablesMessage>) -> io::Result<()> {
        let limit = |message: ControlMessage| encode(NetfilterProtoFamily::Unspec, 0, message.into());
        let mut bytes = limit(ControlMessage::BatchBegin);
        for change in changes {
            let flags = if matches!(change, NfTablesMessage::NewSetElement(_)) { NLM_F_CREATE } else { 0 };
            bytes.extend(encode(NetfilterProtoFamily::Bridge, flags, change.into()));
        }
        bytes.extend(limit(ControlMessage::BatchEnd));
        self.exchange(&bytes).map(drop)
    }

    /// Sends requests, and returns their answers or the last refusal. Never waits: the kernel answers within `send`, and
    /// continues a long answer within `recv`. Reads all answers, so that the next request finds an empty socket.
    fn exchange(&mut self, requests: &[u8]) -> io::Result<Vec<NfTablesMessage>> {
        self.socket.send(requests, 0)?;
        let (mut answers, mut result) = (Vec::new(), Ok(()));
        let mut datagram = Vec::with_capacity(MAX_ANSWER_BYTES);
        loop {
            datagram.clear();
            match self.socket.recv(&mut datagram, libc::MSG_DONTWAIT) {
                Ok(_) => result = decode(&datagram, &mut answers).and(result),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return result.map(|()| answers),
                // The socket had no room for all refusals.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => result = Err(error),
                Err(error) => return Err(error),
            }
        }
    }
}

fn encode(family: NetfilterProtoFamily, flags: u16, message: NetfilterMessageInner) -> Vec<u8> {
    let subsystem = if matches!(message, NetfilterMessageInner::None(_)) { NFTABLES } else { 0 };
    let mut packet = NetlinkMessage::from(NetfilterMessage::new(NetfilterHeader::new(family, 0, subsystem), message));
    packet.header.flags = NLM_F_REQUEST | flags;
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    bytes
}

/// Adds the messages of a datagram to `answers`. Returns an error for a refusal.
fn decode(mut datagram: &[u8], answers: &mut Vec<NfTablesMessage>) -> io::Result<()> {
    while !datagram.is_empty() {
        let packet = NetlinkMessage::<NetfilterMessage>::deserialize(datagram).map_err(io::Error::other)?;
        datagram = datagram.get((packet.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
        match packet.payload {
            NetlinkPayload::Error(refusal) if refusal.code.is_some() => return Err(refusal.to_io()),
            NetlinkPayload::InnerMessage(NetfilterMessage {
                inner: NetfilterMessageInner::NfTables(answer), ..
            }) => {
                answers.push(answer);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the value of the first attribute of this kind.
fn value(attributes: &[DefaultNla], kind: u16) -> Option<Vec<u8>> {
    let found = attributes.iter().find(|found| found.kind() & libc::NLA_TYPE_MASK as u16 == kind)?;
    let mut bytes = vec![0; found.value_len()];
    found.emit_value(&mut bytes);
    Some(bytes)
}
