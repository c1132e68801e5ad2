//! Parses DNS queries and builds responses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use parking_lot::Mutex;
use pontoon_rules::features::dns::{Directory, addresses, short_id, without_search_domain};
use pontoon_store::model::object::{Endpoint, Family};
use rand::seq::SliceRandom;

use super::cookie;
use super::counts::AnswerKind;

/// Time to live of a response, in seconds. A released address is not leased again for at least this time, so a cached
/// name never leads to another container.
pub(crate) const TTL: u32 = 5;
/// Length of a DNS header, in bytes (RFC 1035, section 4.1.1).
pub(super) const HEADER_BYTES: usize = 12;
/// Maximum length of a UDP response that every client accepts, in bytes (RFC 1035, section 2.3.4).
const PLAIN_UDP_BYTES: u16 = 512;
/// Maximum length of a UDP response with EDNS, in bytes. Large datagrams are safe because the response stays on the
/// host.
const EDNS_UDP_BYTES: u16 = 4096;
/// Maximum length of a label, in bytes. A greater length byte starts a pointer or another type of label.
const MAX_LABEL_BYTES: u8 = 63;
/// Length of the type and the class that end a question, in bytes.
const TYPE_AND_CLASS_BYTES: usize = 4;
/// Place of the three numbers of records in a header.
const RECORD_COUNTS: usize = 6;
/// Name and type of the record with the options of EDNS (RFC 6891, section 6.1.2).
const OPTIONS_START: [u8; 3] = [0, 0, 41];

// The third byte of a header (RFC 1035, section 4.1.1).
const FLAG_RESPONSE: u8 = 0x80;
const OP_CODE_MASK: u8 = 0x78;
const FLAG_RECURSION_DESIRED: u8 = 0x01;

// The fourth byte of a header.
const FLAG_RECURSION_AVAILABLE: u8 = 0x80;
const CODE_SERVER_FAILURE: u8 = 2;

/// Last eight bytes of the header of a message with one question and no records.
const COUNTS_OF_ONE_QUESTION: [u8; 8] = [0, 1, 0, 0, 0, 0, 0, 0];
/// Priority of each SRV record.
const SRV_PRIORITY: u16 = 0;
/// Weight of each SRV record. HAProxy sends nothing to a server with the weight 0.
const SRV_WEIGHT: u16 = 1;
/// Maximum number of unfinished rounds of a [`RoundRobin`]. Each deployment can leave one behind.
const MAX_ROUNDS: usize = 64;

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
    pub(super) message: Message,
    /// Subject of the query; `None` if no container can match.
    subject: Option<Subject>,
    /// Option that the client expects in the response; usually empty.
    cookie: Vec<u8>,
}

impl Query {
    /// Returns the maximum length of a response before the client's cookie is added, in bytes.
    pub(super) fn room(&self, transport: Transport) -> u16 {
        let limit = match (transport, &self.message.edns) {
            (Transport::Tcp, _) => u16::MAX,
            (Transport::Udp, Some(edns)) => edns.max_payload().clamp(PLAIN_UDP_BYTES, EDNS_UDP_BYTES),
            (Transport::Udp, None) => PLAIN_UDP_BYTES,
        };
        limit - self.cookie.len() as u16
    }

    /// Encodes a response, with the client's cookie.
    fn respond(&self, reply: &Message, transport: Transport, kind: AnswerKind) -> Reaction {
        let Some(mut bytes) = emit(reply, self.room(transport)) else { return Reaction::Nothing };
        cookie::add(&mut bytes, &self.cookie);
        Reaction::Answer(bytes, kind)
    }

    /// Makes the response have the records of another name.
    pub(super) fn redirect(&mut self, name: String) {
        self.subject = Some(Subject::Name(name));
    }

    /// Returns the address of a reverse query.
    pub(super) fn address(&self) -> Option<IpAddr> {
        match self.subject.as_ref()? {
            Subject::Address(address) => Some(*address),
            Subject::Name(_) => None,
        }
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
    let Some(&[id_high, id_low, flags, _, questions_high, questions_low, ..]) = message.get(..HEADER_BYTES) else {
        return Err(Reaction::Nothing);
    };
    // A response must not get a response, or two resolvers would loop for ever.
    if flags & FLAG_RESPONSE != 0 {
        return Err(Reaction::Nothing);
    }

    let op_code = OpCode::from_u8((flags & OP_CODE_MASK) >> OP_CODE_MASK.trailing_zeros());
    let refuse = |code, kind| {
        let mut refusal = Message::error_msg(u16::from_be_bytes([id_high, id_low]), op_code, code);
        refusal.metadata.recursion_desired = flags & FLAG_RECURSION_DESIRED != 0;
        response(&refusal, PLAIN_UDP_BYTES, kind)
    };
    if op_code != OpCode::Query {
        return Err(refuse(ResponseCode::NotImp, AnswerKind::Refused));
    }

    // Check the number of questions before parsing, because a header can announce 65,535 questions.
    if u16::from_be_bytes([questions_high, questions_low]) != 1 || question(message).is_none() {
        return Err(refuse(ResponseCode::FormErr, AnswerKind::Malformed));
    }
    let cookie = cookie::expected(message).to_vec();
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
    Ok(Query { message, subject, cookie })
}

/// Parses a message that a container has sent to any name server. Returns `None` unless a stub resolver asks: updates,
/// zone transfers and the queries of a recursive resolver are only for that server.
pub(super) fn read_caught(message: &[u8]) -> Option<Query> {
    let mut query = read(message).ok().filter(|query| query.message.metadata.recursion_desired)?;
    let wanted = query.message.queries[0].query_type();

    if let Some(name) = query.name().and_then(without_search_domain) {
        query.redirect(name.to_owned());
    } else if matches!(wanted, RecordType::DS | RecordType::DNSKEY | RecordType::NS | RecordType::SOA) {
        // A container `app` must not hide the top-level domain from a validating forwarder.
        query.subject = None;
    }
    Some(query)
}

/// Returns whether only the called server can answer a message: an update, a zone transfer, or a query with a record
/// besides its options, such as a signature.
pub(super) fn is_for_its_server(message: &[u8]) -> bool {
    let Some(question) = question(message) else { return false };
    let (header, rest) = message.split_at(HEADER_BYTES);

    let wanted = &question[question.len() - TYPE_AND_CLASS_BYTES..];
    let is_transfer = RecordType::from(u16::from_be_bytes([wanted[0], wanted[1]])) == RecordType::AXFR;
    let records: u32 =
        header[RECORD_COUNTS..].chunks(2).map(|count| u32::from(count[0]) << 8 | u32::from(count[1])).sum();
    let has_options = rest[question.len()..].starts_with(&OPTIONS_START);

    header[2] & OP_CODE_MASK != 0 || is_transfer || records > u32::from(has_options)
}

/// Returns the records for a query; `None` if no container matches, so the query must be forwarded.
pub(super) fn find(query: &Query, directory: &Directory<'_>, round_robin: &RoundRobin) -> Option<Vec<RData>> {
    let wanted = query.message.queries[0].query_type();
    match query.subject.as_ref()? {
        // Docker's resolver may still have a name for the address.
        Subject::Address(address) if directory.is_unused(*address) => Some(Vec::new()),
        Subject::Address(address) => directory.name_at(*address).map(|name| ptr_records(&name, wanted)),
        Subject::Name(name) if wanted == RecordType::SRV => find_srv(name, directory),
        Subject::Name(name) => find_addresses(name, wanted, directory, round_robin),
    }
}

/// Returns the SRV records of a name; `None` if the name is unknown.
fn find_srv(name: &str, directory: &Directory<'_>) -> Option<Vec<RData>> {
    let mut targets = BTreeSet::new();
    for (endpoint, port) in directory.services(name) {
        targets.extend(short_id(endpoint).map(|target| (target, port)));
    }

    // Some clients take the first record. They get the lowest port, of any replica.
    let mut targets = Vec::from_iter(targets);
    targets.shuffle(&mut rand::rng());
    targets.sort_by_key(|(_, port)| *port);
    let records: Vec<RData> = targets.into_iter().filter_map(|(short_id, port)| srv_record(&short_id, port)).collect();

    let is_known = !records.is_empty() || directory.service(name).is_some() || !directory.called(name).is_empty();
    is_known.then_some(records)
}

/// Returns the address records of a service or of containers; `None` if the query must be forwarded.
fn find_addresses(
    name: &str,
    wanted: RecordType,
    directory: &Directory<'_>,
    round_robin: &RoundRobin,
) -> Option<Vec<RData>> {
    if let Some((service, is_tasks)) = directory.service(name) {
        if is_tasks {
            return Some(address_records(&directory.called(name), wanted, round_robin));
        }
        let is_wanted = |address: &IpAddr| families(wanted).contains(&Family::of(*address));
        return Some(service.addresses.iter().copied().filter(is_wanted).map(address_record).collect());
    }

    let endpoints = directory.serving(name);
    if !endpoints.is_empty() {
        return Some(address_records(&endpoints, wanted, round_robin));
    }

    match families(wanted) {
        // Docker's resolver before version 28 would answer from a later network.
        [family] if directory.is_without(name, *family) => Some(Vec::new()),
        _ => None,
    }
}

/// Builds the response with these records.
pub(super) fn answer(query: &Query, transport: Transport, found: Vec<RData>) -> Reaction {
    let mut reply = reply_to(&query.message);
    if query.message.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        reply.metadata.response_code = ResponseCode::BADVERS;
        return query.respond(&reply, transport, AnswerKind::Refused);
    }

    let kind = match &query.subject {
        _ if found.is_empty() => AnswerKind::NoData,
        Some(Subject::Address(_)) => AnswerKind::Name,
        _ => AnswerKind::Address,
    };
    let name = query.message.queries[0].name();
    reply.add_answers(found.into_iter().map(|data| Record::from_rdata(name.clone(), TTL, data)));
    query.respond(&reply, transport, kind)
}

/// Builds the response for a name with these addresses.
pub(super) fn answer_addresses(query: &Query, transport: Transport, mut addresses: Vec<IpAddr>) -> Reaction {
    addresses.retain(|address| families(query.message.queries[0].query_type()).contains(&Family::of(*address)));
    addresses.shuffle(&mut rand::rng());
    answer(query, transport, addresses.into_iter().map(address_record).collect())
}

/// Builds a response with an error code.
pub(super) fn refusal(query: &Query, code: ResponseCode) -> Reaction {
    let mut reply = reply_to(&query.message);
    reply.metadata.response_code = code;
    query.respond(&reply, Transport::Udp, AnswerKind::Refused)
}

/// Builds a SERVFAIL response to a query that Docker's resolver did not answer. Returns `None` for a message without a
/// question.
pub(super) fn failure(message: &[u8]) -> Option<Vec<u8>> {
    let question = question(message)?;

    let flags = FLAG_RESPONSE | (message[2] & FLAG_RECURSION_DESIRED);
    let id_and_flags = [message[0], message[1], flags, FLAG_RECURSION_AVAILABLE | CODE_SERVER_FAILURE];
    Some([&id_and_flags[..], &COUNTS_OF_ONE_QUESTION, question].concat())
}

/// Returns [`failure`] as a reaction.
pub(super) fn server_failure(message: &[u8], kind: AnswerKind) -> Reaction {
    failure(message).map_or(Reaction::Nothing, |bytes| Reaction::Answer(bytes, kind))
}

/// Returns the question section of a message with one question: name, type and class. The first name of a
/// message cannot be compressed: no earlier name exists.
pub(super) fn question(message: &[u8]) -> Option<&[u8]> {
    let mut end = HEADER_BYTES;
    loop {
        let label_bytes = *message.get(end)?;
        if label_bytes > MAX_LABEL_BYTES {
            return None;
        }

        end += 1 + usize::from(label_bytes);
        // The empty label ends the name.
        if label_bytes == 0 {
            return message.get(HEADER_BYTES..end + TYPE_AND_CLASS_BYTES);
        }
    }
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

/// Encodes a response of at most `limit` bytes. A message that cannot be encoded is not sent.
fn response(message: &Message, limit: u16, kind: AnswerKind) -> Reaction {
    emit(message, limit).map_or(Reaction::Nothing, |bytes| Reaction::Answer(bytes, kind))
}

/// Encodes a message with as many answers as fit. Sets the truncation bit if answers are missing.
fn emit(message: &Message, limit: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(PLAIN_UDP_BYTES.into());
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    message.emit(&mut encoder).ok()?;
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
        name.iter().map(|label| std::str::from_utf8(label).ok().filter(|text| text.chars().all(is_usual))).collect();

    let joined = labels?.join(".");
    (!joined.is_empty()).then(|| Subject::Name(joined.to_ascii_lowercase()))
}

/// Returns the records of a reverse lookup that has found this name.
fn ptr_records(name: &str, wanted: RecordType) -> Vec<RData> {
    if !matches!(wanted, RecordType::PTR | RecordType::ANY) {
        return Vec::new();
    }

    match Name::from_labels(name.split('.').map(str::as_bytes)) {
        Ok(name) => vec![RData::PTR(PTR(name))],
        // A name with a label that is too long is not a valid DNS name.
        Err(_) => Vec::new(),
    }
}

/// Returns an SRV record. The target is the container's short id, because containers on several hosts can share a name.
fn srv_record(short_id: &str, port: u16) -> Option<RData> {
    let target = Name::from_labels([short_id.as_bytes()]).ok()?;
    Some(RData::SRV(SRV::new(SRV_PRIORITY, SRV_WEIGHT, port, target)))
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

fn address_record(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

fn address_records(endpoints: &[&Endpoint], wanted: RecordType, round_robin: &RoundRobin) -> Vec<RData> {
    families(wanted)
        .iter()
        .flat_map(|family| round_robin.next(addresses(endpoints, *family)))
        .map(address_record)
        .collect()
}

/// Order of the responses with several addresses. In a round, each address comes first once.
///
/// Each round has a random order. With a fixed order, a client that repeats a sequence of queries could always connect to
/// the same replica, and so would each new client.
#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    /// Positions that have yet to come first in the present round, by the first address and the number of addresses.
    rounds: Mutex<BTreeMap<(IpAddr, usize), Vec<usize>>>,
}

impl RoundRobin {
    /// Rotates the addresses of one name and family, so that the next address of their round comes first.
    fn next(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let [first, _, ..] = addresses[..] else { return addresses };
        let key = (first, addresses.len());
        let mut rounds = self.rounds.lock();

        let mut round = rounds.remove(&key).unwrap_or_else(|| {
            let mut positions = Vec::from_iter(0..addresses.len());
            positions.shuffle(&mut rand::rng());
            positions
        });
        addresses.rotate_left(round.pop().expect("a finished round is not kept"));

        if rounds.len() >= MAX_ROUNDS {
            rounds.clear();
        }
        if !round.is_empty() {
            rounds.insert(key, round);
        }
        addresses
    }
}

#[cfg(test)]
mod tests;
