//! Asks the name servers for a restricted container, and reads their responses.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::HTTPS;
use hickory_proto::rr::rdata::svcb::{SVCB, SvcParamValue};
use hickory_proto::rr::{DNSClass, Name, RData, Record};
use hickory_proto::serialize::binary::BinDecodable;
use socket2::Socket;
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use super::answer::{HEADER_BYTES, Query, Transport, question};
use super::cookie;
use super::transport::{exchange, receive_datagram, send_datagram};

/// Time after which the next server is asked too. The third server is then asked before a client's timeout of 5 s.
pub(super) const NEXT_SERVER_DELAY: Duration = Duration::from_secs(2);
/// Maximum time for the response of one server, as in Docker's resolver (moby: `extIOTimeout`).
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of aliases in a chain.
const MAX_CHAIN: usize = 16;
/// Maximum number of servers in a response whose additional addresses count.
const MAX_SERVERS: usize = 256;

/// A query with only the question, the size and the DNSSEC flags of a client's query. Any other byte could carry data out.
pub(super) struct FreshQuery {
    bytes: Vec<u8>,
    /// Transport of the client. A truncated response makes the client itself change to TCP.
    transport: Transport,
}

impl FreshQuery {
    pub(super) fn new(query: &Query, transport: Transport) -> Option<Self> {
        let original = &query.message;
        let mut asked = original.queries[0].clone();
        asked.set_name(original.queries[0].name().to_lowercase());

        let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.metadata.authentic_data = original.metadata.authentic_data;
        message.metadata.checking_disabled = original.metadata.checking_disabled;
        message.add_query(asked);

        if let Some(wish) = &original.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(query.room(Transport::Udp)).set_dnssec_ok(wish.flags().dnssec_ok);
            message.set_edns(edns);
        }
        Some(Self { bytes: message.to_vec().ok()?, transport })
    }

    /// Asks a server from an unconnected socket, which gets a random port (RFC 5452).
    pub(super) async fn ask(&self, socket: Socket, server: SocketAddr) -> io::Result<UpstreamResponse> {
        if self.transport == Transport::Tcp {
            let mut stream = TcpSocket::from_std_stream(socket.into()).connect(server).await?;
            let bytes = exchange(&mut stream, &self.bytes).await?;
            return self.accept(bytes).ok_or_else(|| io::ErrorKind::InvalidData.into());
        }

        let socket = send_datagram(socket, server, &self.bytes)?;
        loop {
            if let Some(response) = self.accept(receive_datagram(&socket).await?) {
                return Ok(response);
            }
        }
    }

    /// Returns a message as the response, if the message repeats the id and the question.
    fn accept(&self, mut bytes: Vec<u8>) -> Option<UpstreamResponse> {
        let header = Header::from_bytes(&bytes).ok()?;
        if bytes[..2] != self.bytes[..2] || header.metadata.message_type != MessageType::Response {
            return None;
        }

        // A server may omit the question of a query that it refuses.
        let code = header.metadata.response_code;
        if header.counts.queries == 0 && code != ResponseCode::NoError {
            bytes = [&bytes[..4], &self.bytes[4..]].concat();
        } else if header.counts.queries != 1 {
            return None;
        }

        let asked = |bytes: &[u8]| hickory_proto::op::Query::from_bytes(question(bytes)?).ok();
        (asked(&bytes)? == asked(&self.bytes)?).then_some(UpstreamResponse { bytes, code })
    }
}

/// Returns the first final response, or else the last error response. Each attempt begins when an earlier attempt has
/// failed, or has been silent for `delay`.
pub(super) async fn first_final<F>(attempts: Vec<F>, delay: Duration) -> Option<UpstreamResponse>
where
    F: Future<Output = io::Result<UpstreamResponse>>,
{
    let mut attempts = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut last_error = None;

    loop {
        if let Some(attempt) = attempts.next() {
            running.push(timeout(SERVER_TIMEOUT, attempt));
        }
        tokio::select! {
            ended = running.next() => match ended {
                Some(Ok(Ok(response))) if response.is_final() => return Some(response),
                Some(Ok(Ok(response))) => last_error = Some(response),
                Some(_) => {}
                None => return last_error,
            },
            () = sleep(delay), if attempts.len() > 0 => {}
        }
    }
}

/// The response to a [`FreshQuery`].
pub(super) struct UpstreamResponse {
    bytes: Vec<u8>,
    code: ResponseCode,
}

/// The records of a response that belong to the queried name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AliasChain {
    /// Targets of the aliases, in their order. The target of an HTTPS or SVCB record is an alias too (RFC 9460).
    pub(super) targets: Vec<String>,
    /// Addresses of the last name, also the hints in its HTTPS and SVCB records.
    pub(super) addresses: Vec<IpAddr>,
    /// Longest time to live of the records.
    pub(super) ttl: Duration,
    /// Servers that the records of the last name point to, as with SRV or MX.
    servers: Vec<Name>,
}

/// The addresses that a client can take from a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answered {
    pub(super) chain: AliasChain,
    /// Records of the additional section, by the name of the chain's server to which they belong.
    pub(super) of_servers: BTreeMap<String, AliasChain>,
}

impl AliasChain {
    /// Follows the aliases from a name, within one section of a response.
    fn follow(records: &[Record], first: &Name) -> Self {
        let mut chain = Self::default();
        let mut next = Some(first);

        while let Some(name) = next.take() {
            for record in records.iter().filter(|own| own.name == *name && own.dns_class == DNSClass::IN) {
                // A time with the highest bit counts as zero (RFC 2181, section 8).
                let seconds = i32::try_from(record.ttl).unwrap_or(0).unsigned_abs();
                chain.ttl = chain.ttl.max(Duration::from_secs(seconds.into()));

                match &record.data {
                    RData::CNAME(target) if chain.targets.len() < MAX_CHAIN => {
                        chain.targets.push(name_text(&target.0));
                        chain.addresses.clear();
                        chain.servers.clear();
                        next = Some(&target.0);
                        break;
                    }
                    RData::HTTPS(HTTPS(service)) | RData::SVCB(service) => chain.add_service(name, service),
                    RData::SRV(service) => chain.servers.push(service.target.clone()),
                    RData::MX(mail) => chain.servers.push(mail.exchange.clone()),
                    RData::NS(server) => chain.servers.push(server.0.clone()),
                    data => chain.addresses.extend(data.ip_addr()),
                }
            }
        }
        chain
    }

    fn add_service(&mut self, owner: &Name, service: &SVCB) {
        for (_, value) in &service.svc_params {
            match value {
                SvcParamValue::Ipv4Hint(hints) => self.addresses.extend(hints.0.iter().map(|to| IpAddr::V4(to.0))),
                SvcParamValue::Ipv6Hint(hints) => self.addresses.extend(hints.0.iter().map(|to| IpAddr::V6(to.0))),
                _ => {}
            }
        }

        // The root stands for the record's own name.
        if service.target_name.is_root() {
            self.servers.push(owner.clone());
        } else if self.targets.len() < MAX_CHAIN {
            self.targets.push(name_text(&service.target_name));
            self.servers.push(service.target_name.clone());
        }
    }
}

impl UpstreamResponse {
    fn is_final(&self) -> bool {
        matches!(self.code, ResponseCode::NoError | ResponseCode::NXDomain)
    }

    /// Follows the aliases from the queried name, and then from each server. Returns `None` if the response has no
    /// readable answers.
    pub(super) fn answered(&self) -> Option<Answered> {
        let message = Message::from_vec(&self.bytes).ok()?;
        if self.code != ResponseCode::NoError || message.answers.is_empty() {
            return None;
        }

        let chain = AliasChain::follow(&message.answers, message.queries.first()?.name());
        let servers = chain.servers.iter().take(MAX_SERVERS);
        let chains = servers.map(|server| (name_text(server), AliasChain::follow(&message.additionals, server)));

        let of_servers = chains.filter(|(_, chain)| !chain.addresses.is_empty()).collect();
        Some(Answered { chain, of_servers })
    }

    /// Returns the bytes with the id, the spelling and the cookie of the client's query.
    pub(super) fn for_client(mut self, query: &[u8]) -> Option<Vec<u8>> {
        let question = question(query)?;
        self.bytes[..2].copy_from_slice(&query[..2]);
        self.bytes.get_mut(HEADER_BYTES..HEADER_BYTES + question.len())?.copy_from_slice(question);
        cookie::add(&mut self.bytes, cookie::expected(query));
        Some(self.bytes)
    }
}

/// Returns a name in lower case, without a final dot. A byte that no rule can have becomes `\DDD`, as in a zone file.
pub(super) fn name_text(name: &Name) -> String {
    let mut text = String::new();
    for label in name.iter() {
        for byte in label {
            if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_') {
                text.push(byte.to_ascii_lowercase().into());
            } else {
                // A write to a string cannot fail.
                let _ = write!(text, "\\{byte:03}");
            }
        }
        text.push('.');
    }

    text.pop();
    text
}

#[cfg(test)]
mod tests;
