//! DNS clients and upstream name servers for tests.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;

use super::{Docker, Netns};

/// Address of Docker's resolver in every container.
const DOCKER: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 11), 53);
/// Address in every positive answer of a [`Resolver`] (RFC 5737).
pub const ANSWERED: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
/// Timeout for an answer, as in usual stub resolvers.
const PATIENCE: Duration = Duration::from_secs(5);
/// Maximum size of a message, in bytes.
const LARGEST: usize = u16::MAX as usize;

/// A name server for all names in `example.com`. Records the queries.
#[derive(Debug)]
pub struct Resolver {
    queries: Arc<Mutex<Vec<String>>>,
}

impl Resolver {
    /// Starts a name server in a namespace. The name server runs until the test ends.
    ///
    /// # Errors
    ///
    /// The port is in use.
    pub fn start(netns: &Netns, address: IpAddr) -> Result<Self> {
        let socket = netns.enter(|| Ok(UdpSocket::bind((address, 53))?))?;
        let queries = Arc::new(Mutex::new(Vec::new()));
        let log = queries.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                if let Some((name, bytes)) = reply(&buffer[..length]) {
                    log.lock().push(name);
                    let _ = socket.send_to(&bytes, from);
                }
            }
        });
        Ok(Self { queries })
    }

    /// Returns the queried names so far, in order and without the final dot.
    pub fn queries(&self) -> Vec<String> {
        self.queries.lock().clone()
    }
}

fn reply(message: &[u8]) -> Option<(String, Vec<u8>)> {
    let mut reply = Message::from_vec(message).ok()?;
    let query = reply.queries.first()?.clone();
    reply.metadata.message_type = MessageType::Response;
    reply.metadata.recursion_available = true;
    let name = query.name().to_ascii().trim_end_matches('.').to_owned();
    match query.query_type() {
        _ if !name.ends_with(".example.com") => reply.metadata.response_code = ResponseCode::NXDomain,
        RecordType::A => drop(reply.add_answer(Record::from_rdata(query.name().clone(), 60, RData::A(A(ANSWERED))))),
        _ => {}
    }
    Some((name, reply.to_vec().ok()?))
}

/// A DNS client in a container.
#[derive(Debug)]
pub struct DnsClient {
    netns: Netns,
    socket: UdpSocket,
}

impl DnsClient {
    /// Creates a client in a container.
    ///
    /// # Errors
    ///
    /// The container does not run.
    pub fn in_container(docker: &Docker, container: &str) -> Result<Self> {
        Self::in_netns(docker.netns(container)?, PATIENCE)
    }

    /// Creates a client in the namespace of a container, with another timeout for UDP than 5 s.
    ///
    /// # Errors
    ///
    /// The namespace does not exist.
    pub fn in_netns(netns: Netns, timeout: Duration) -> Result<Self> {
        Self::of_server(netns, DOCKER.0.into(), timeout)
    }

    /// Creates a client of any name server.
    ///
    /// # Errors
    ///
    /// The namespace does not exist, or has no route to the server.
    pub fn of_server(netns: Netns, server: IpAddr, timeout: Duration) -> Result<Self> {
        let any = if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from([0_u8; 16]) };
        let socket = netns.enter(|| {
            let socket = UdpSocket::bind((any, 0))?;
            socket.connect((server, DOCKER.1))?;
            socket.set_read_timeout(Some(timeout))?;
            Ok(socket)
        })?;
        Ok(Self { netns, socket })
    }

    /// Sends a datagram.
    ///
    /// # Errors
    ///
    /// The datagram cannot be sent.
    pub fn send(&self, bytes: &[u8]) -> Result<()> {
        ensure!(self.socket.send(bytes)? == bytes.len());
        Ok(())
    }

    /// Returns the next datagram.
    ///
    /// # Errors
    ///
    /// No datagram arrives within 5 s.
    pub fn receive(&self) -> Result<Vec<u8>> {
        let mut buffer = vec![0; LARGEST];
        let length = self.socket.recv(&mut buffer).context("no answer")?;
        buffer.truncate(length);
        Ok(buffer)
    }

    /// Sends a query by UDP and returns the answer.
    ///
    /// # Errors
    ///
    /// No answer arrives within 5 s.
    pub fn query(&self, name: &str, wanted: RecordType) -> Result<Message> {
        let question = question(name, wanted)?;
        self.send(&question.to_vec()?)?;
        loop {
            let answer = Message::from_vec(&self.receive().with_context(|| format!("asking for {name}"))?)?;
            // A message with another id is a late answer to a previous query.
            if answer.metadata.id == question.metadata.id {
                return Ok(answer);
            }
        }
    }

    /// Returns the IPv4 addresses of a name, in the order of the answer.
    ///
    /// # Errors
    ///
    /// No answer arrives within 5 s.
    pub fn addresses(&self, name: &str) -> Result<Vec<IpAddr>> {
        let answer = self.query(name, RecordType::A)?;
        Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
    }

    /// Returns the names of the host at an address.
    ///
    /// # Errors
    ///
    /// No answer arrives within 5 s.
    pub fn name_of(&self, address: IpAddr) -> Result<Vec<String>> {
        let answer = self.query(&Name::from(address).to_ascii(), RecordType::PTR)?;
        Ok(answer.answers.iter().map(|record| record.data.to_string()).collect())
    }

    /// Sends a query by TCP and returns the answer.
    ///
    /// # Errors
    ///
    /// No answer arrives within 5 s.
    pub fn query_by_tcp(&self, name: &str, wanted: RecordType) -> Result<Message> {
        let mut stream = self.connect()?;
        let question = question(name, wanted)?.to_vec()?;
        stream.write_all(&[&u16::try_from(question.len())?.to_be_bytes()[..], &question].concat())?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer)?;
        Ok(Message::from_vec(&answer)?)
    }

    /// Opens a TCP connection to the resolver.
    ///
    /// # Errors
    ///
    /// The resolver accepts no connection.
    pub fn connect(&self) -> Result<TcpStream> {
        let stream = self.netns.enter(|| Ok(TcpStream::connect_timeout(&self.socket.peer_addr()?, PATIENCE)?))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    }
}

/// Returns a DNS query with the flag "recursion desired", as stub resolvers send.
///
/// # Errors
///
/// The name is invalid.
pub fn question(name: &str, wanted: RecordType) -> Result<Message> {
    let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    let mut name = Name::from_ascii(name)?;
    name.set_fqdn(true);
    question.add_query(Query::query(name, wanted));
    Ok(question)
}
