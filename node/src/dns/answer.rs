//! Parses DNS queries and builds responses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use pontoon_rules::dns::{Directory, addresses};
use pontoon_store::model::object::{Endpoint, Family};

use super::counts::AnswerKind;

/// Time to live of a response, in seconds. A released address is not leased again for at least this time, so a cached
/// name never leads to another container.
pub(crate) const TTL: u32 = 5;
/// Time to live of the records for Docker's own names, in seconds (moby: `respTTL`).
const DOCKER_TTL: u32 = 600;
/// Length of a DNS header, in bytes (RFC 1035, section 4.1.1).
pub(super) const HEADER_BYTES: usize = 12;
/// Maximum length of a UDP response that every client accepts, in bytes (RFC 1035, section 2.3.4).
const PLAIN_UDP_BYTES: u16 = 512;
/// Maximum length of a UDP response with EDNS, in bytes. Large datagrams are safe because the response stays on the
/// host.
const EDNS_UDP_BYTES: u16 = 4096;

/// Transport of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    /// UDP datagram.
    Udp,
    /// TCP connection.
    Tcp,
}

/// Result of handling a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reaction {
    /// Response, and its kind for the counters.
    Answer(Vec<u8>, AnswerKind),
    /// No response, because the message is not a query.
    Nothing,
}

/// Valid query.
#[derive(Debug)]
pub(super) struct Query {
    message: Message,
    /// Subject of the query; `None` if no container can match.
    subject: Option<Subject>,
}

impl Query {
    /// Makes the response have the records of another name.
    pub(super) fn redirect(&mut self, name: String) {
        self.subject = Some(Subject::Name(name));
    }

    /// Returns the queried name, in lower case; `None` for an address, or for a name that no container can have.
    pub(super) fn name(&self) -> Option<&str> {
        match self.subject.as_ref()? {
            Subject::Name(name) => Some(name),
            Subject::Address(_) => None,
        }
    }
}

/// Parses a DNS query. If the message is not a valid query, the error is the reaction to the message.
pub(super) fn read(message: &[u8]) -> Result<Query, Reaction> {
    let Some(&[id0, id1, flags, _, _, questions, ..]) = message.get(..HEADER_BYTES) else {
        return Err(Reaction::Nothing);
    };
    if flags & 0x80 != 0 {
        return Err(Reaction::Nothing);
    }
    let op_code = OpCode::from_u8((flags >> 3) & 0xf);
    let refuse = |code, kind| {
        let mut refusal = Message::error_msg(u16::from_be_bytes([id0, id1]), op_code, code);
        refusal.metadata.recursion_desired = flags & 1 != 0;
        response(&refusal, PLAIN_UDP_BYTES, kind)
    };
    if op_code != OpCode::Query {
        return Err(refuse(ResponseCode::NotImp, AnswerKind::Refused));
    }
    // Check the number of questions before parsing, because a header can announce 65,535 questions.
    if (message[4], questions) != (0, 1) || question(message).is_none() {
        return Err(refuse(ResponseCode::FormErr, AnswerKind::Malformed));
    }
    let Ok(message) = Message::from_vec(message) else {
        return Err(refuse(ResponseCode::FormErr, AnswerKind::Malformed));
    };
    // Refuse zone transfers, and meta-types that are not valid in a question.
    if let RecordType::AXFR | RecordType::IXFR | RecordType::OPT | RecordType::TSIG = message.queries[0].query_type() {
        let mut reply = reply_to(&message);
        reply.metadata.response_code = ResponseCode::Refused;
        return Err(response(&reply, PLAIN_UDP_BYTES, AnswerKind::Refused));
    }
    let is_internet = message.queries[0].query_class() == DNSClass::IN;
    let subject = subject(message.queries[0].name()).filter(|_| is_internet);
    Ok(Query { message, subject })
}

/// Returns the records for a query; `None` if no container matches, so the query must be forwarded.
pub(super) fn find(query: &Query, directory: &Directory<'_>, round_robin: &RoundRobin) -> Option<Vec<RData>> {
    let wanted = query.message.queries[0].query_type();
    match query.subject.as_ref()? {
        Subject::Address(address) => directory.name_at(*address).map(|name| pointer(&name, wanted)),
        Subject::Name(name) if wanted == RecordType::SRV => {
            let target =
                |(endpoint, port): (&Endpoint, u16)| Some((Endpoint::short_id(endpoint.container_id.as_ref()?), port));
            let targets: BTreeSet<_> = directory.services(name).into_iter().filter_map(target).collect();
            let found: Vec<RData> = targets.into_iter().filter_map(service).collect();
            (!found.is_empty() || directory.service(name).is_some() || !directory.called(name).is_empty())
                .then_some(found)
        }
        Subject::Name(name) if let Some((service, tasks)) = directory.service(name) => Some(if tasks {
            records(&directory.called(name), wanted, round_robin)
        } else {
            let is_wanted = |address: &IpAddr| families(wanted).contains(&Family::of(*address));
            service.addresses.iter().copied().filter(is_wanted).map(record).collect()
        }),
        Subject::Name(name) => match directory.serving(name).as_slice() {
            [] => matches!(families(wanted), [family] if directory.is_without(name, *family)).then(Vec::new),
            endpoints => Some(records(endpoints, wanted, round_robin)),
        },
    }
}

/// Builds the query that asks Docker's resolver for the addresses of a query's name.
pub(super) fn for_addresses(query: &Query) -> Option<Vec<u8>> {
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    message.add_query(hickory_proto::op::Query::query(query.message.queries[0].name().clone(), RecordType::A));
    message.to_vec().ok()
}

/// Returns whether Docker's resolver has answered from its own names. A forwarded answer has another time to live.
pub(super) fn is_of_engine(response: &[u8]) -> bool {
    let is_own = |message: Message| !message.answers.is_empty() && message.answers.iter().all(|a| a.ttl == DOCKER_TTL);
    Message::from_vec(response).is_ok_and(is_own)
}

/// Builds the response with these records.
pub(super) fn answer(query: &Query, by: Transport, found: Vec<RData>) -> Reaction {
    let mut reply = reply_to(&query.message);
    let limit = match (by, &query.message.edns) {
        (Transport::Tcp, _) => u16::MAX,
        (Transport::Udp, Some(edns)) => edns.max_payload().clamp(PLAIN_UDP_BYTES, EDNS_UDP_BYTES),
        (Transport::Udp, None) => PLAIN_UDP_BYTES,
    };
    if query.message.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        reply.metadata.response_code = ResponseCode::BADVERS;
        return response(&reply, limit, AnswerKind::Refused);
    }
    let kind = match &query.subject {
        _ if found.is_empty() => AnswerKind::NoData,
        Some(Subject::Address(_)) => AnswerKind::Name,
        _ => AnswerKind::Address,
    };
    let name = query.message.queries[0].name();
    reply.add_answers(found.into_iter().map(|data| Record::from_rdata(name.clone(), TTL, data)));
    response(&reply, limit, kind)
}

/// Builds a response with an error code.
pub(super) fn refusal(query: &Query, code: ResponseCode) -> Reaction {
    let mut reply = reply_to(&query.message);
    reply.metadata.response_code = code;
    response(&reply, PLAIN_UDP_BYTES, AnswerKind::Refused)
}

/// Builds a SERVFAIL response to a query that Docker's resolver did not answer. Returns `None` for a message without a
/// question.
pub(super) fn failure(message: &[u8]) -> Option<Vec<u8>> {
    let question = question(message)?;
    let (recursion_desired, recursion_available, server_failure) = (message[2] & 1, 0x80, 2);
    let header = [message[0], message[1], 0x80 | recursion_desired, recursion_available | server_failure];
    Some([&header[..], &[0, 1, 0, 0, 0, 0, 0, 0], question].concat())
}

/// Returns the question section of a message with one question: name, type and class. The first name of a
/// message cannot be compressed: no earlier name exists.
pub(super) fn question(message: &[u8]) -> Option<&[u8]> {
    let mut end = HEADER_BYTES;
    while *message.get(end)? != 0 {
        end += 1 + usize::from(*message.get(end).filter(|length| **length < 64)?);
    }
    message.get(HEADER_BYTES..end + 5)
}

/// Creates an empty response.
fn reply_to(query: &Message) -> Message {
    let mut reply = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
    reply.metadata = Metadata::response_from_request(&query.metadata);
    reply.metadata.recursion_available = true;
    reply.add_queries(query.queries.iter().cloned());
    if let Some(query_edns) = &query.edns {
        let mut edns = Edns::new();
        // Copy the DNSSEC OK bit from the query (RFC 3225, section 3).
        edns.set_max_payload(EDNS_UDP_BYTES).set_dnssec_ok(query_edns.flags().dnssec_ok);
        reply.set_edns(edns);
    }
    reply
}

fn response(message: &Message, limit: u16, kind: AnswerKind) -> Reaction {
    emit(message, limit).map_or(Reaction::Nothing, |bytes| Reaction::Answer(bytes, kind))
}

/// Encodes a message with as many answers as fit. Sets the truncation bit if answers are missing.
fn emit(message: &Message, limit: u16) -> Option<Vec<u8>> {
    let bytes = encode(message, limit)?;
    let is_truncated = bytes[2] & 2 != 0;
    if !is_truncated || message.edns.is_none() {
        return Some(bytes);
    }
    // The EDNS record must always be present (RFC 6891, section 6.1.1). Dropping one answer makes enough room.
    let fitted = u16::from_be_bytes([bytes[6], bytes[7]]);
    let mut shorter = message.clone();
    shorter.answers.truncate(usize::from(fitted).saturating_sub(1));
    shorter.metadata.truncation = true;
    encode(&shorter, limit)
}

fn encode(message: &Message, limit: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(PLAIN_UDP_BYTES.into());
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    message.emit(&mut encoder).ok()?;
    // Remove the partial record that did not fit.
    encoder.trim();
    Some(bytes)
}

/// Subject of a query.
#[derive(Debug, PartialEq, Eq)]
enum Subject {
    /// Address, for a reverse lookup.
    Address(IpAddr),
    /// Name, in lower case.
    Name(String),
}

/// Returns the subject of a queried name; `None` if no container can have the name.
fn subject(name: &Name) -> Option<Subject> {
    if let Ok(net) = name.parse_arpa_name() {
        return (net.prefix_len() == net.max_prefix_len()).then_some(Subject::Address(net.addr()));
    }
    // After the join, a dot within a label would look like a separator. Engines accept names with any other character.
    let is_usual = |c: char| c != '.' && !c.is_control();
    let labels: Option<Vec<&str>> =
        name.iter().map(|label| std::str::from_utf8(label).ok().filter(|l| l.chars().all(is_usual))).collect();
    let joined = labels?.join(".");
    (!joined.is_empty()).then(|| Subject::Name(joined.to_ascii_lowercase()))
}

fn pointer(name: &str, wanted: RecordType) -> Vec<RData> {
    let name = Name::from_labels(name.split('.').map(str::as_bytes));
    let wants = matches!(wanted, RecordType::PTR | RecordType::ANY);
    // A name with a label that is too long is not a valid DNS name.
    name.ok().filter(|_| wants).map(|name| RData::PTR(PTR(name))).into_iter().collect()
}

/// Returns an SRV record. The target is the container's short id, because containers on several hosts can share a name.
fn service((short_id, port): (String, u16)) -> Option<RData> {
    let target = Name::from_labels([short_id.as_bytes()]).ok()?;
    // HAProxy sends nothing to a server with the weight 0.
    let (priority, weight) = (0, 1);
    Some(RData::SRV(SRV::new(priority, weight, port, target)))
}

/// Returns the address families that a query of this type asks for.
fn families(wanted: RecordType) -> &'static [Family] {
    match wanted {
        RecordType::A => &[Family::V4],
        RecordType::AAAA => &[Family::V6],
        RecordType::ANY => &[Family::V4, Family::V6],
        _ => &[],
    }
}

fn record(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

fn records(endpoints: &[&Endpoint], wanted: RecordType, round_robin: &RoundRobin) -> Vec<RData> {
    families(wanted).iter().flat_map(|family| round_robin.next(addresses(endpoints, *family))).map(record).collect()
}

/// Round-robin counters for responses with several addresses. Each address family has a separate counter, because
/// clients usually query both families for each connection.
#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    v4: AtomicUsize,
    v6: AtomicUsize,
}

impl RoundRobin {
    fn next(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let counter = if addresses.first().is_some_and(IpAddr::is_ipv6) { &self.v6 } else { &self.v4 };
        if addresses.len() > 1 {
            let offset = counter.fetch_add(1, Ordering::Relaxed) % addresses.len();
            addresses.rotate_left(offset);
        }
        addresses
    }
}

#[cfg(test)]
mod tests;
