//! Route netlink connection. Calls block, because the kernel carries out a request before `send` returns. Call them
//! from a thread that may block.
//!
//! rtnetlink has no blocking interface (rust-netlink/rtnetlink#107). The calling thread polls rtnetlink's connection
//! itself, without a runtime or another thread. docs/decisions/netlink.md has the reasons.

use std::cell::Cell;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::BufMut;
use futures::StreamExt;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
    NlasIterator,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{AsyncSocket, Socket, SocketAddr};
use rtnetlink::proto::Connection;
use rtnetlink::{Error, Handle};

use super::error::Refusal;
use super::uapi::{NLMSG_ALIGNTO, NLMSGERR_ATTR_MSG};

/// Maximum number of messages in one `send`. The kernel accepts a batch of this size, and the answers fit into the
/// socket's receive buffer.
const MAX_BATCH: usize = 128;

/// Sequence number of the first message in a batch. rtnetlink counts its own requests from 1.
const BATCH_SEQUENCE: u32 = 1 << 31;

/// Maximum size of a datagram in bytes. The kernel's dumps use up to 32 KiB per datagram.
pub(super) const MAX_DATAGRAM_BYTES: usize = 64 * 1024;

/// Size of a message header in bytes (struct nlmsghdr).
pub(super) const HEADER_BYTES: usize = 16;

/// Size of an attribute header in bytes (struct nlattr).
const ATTRIBUTE_HEADER_BYTES: usize = 4;

/// Maximum number of tries for a dump. A change during a dump requires a new dump.
const DUMP_TRIES: usize = 5;

/// Netlink connection. Stays in the namespace in which the connection was opened.
pub(super) struct Netlink {
    /// Creates requests for [`Netlink::run`].
    pub(super) handle: Handle,
    connection: Connection<RouteNetlinkMessage, DirectSocket>,
    /// Maximum number of entries in a dump.
    limit: usize,
}

impl Netlink {
    /// Opens a connection in the calling thread's namespace.
    pub(super) fn open() -> io::Result<Self> {
        let (mut connection, handle, _) = rtnetlink::from_socket(DirectSocket::new(NETLINK_ROUTE)?);
        // Also return the last message of a dump. Sometimes only this message has the flag for an interrupted dump.
        connection.set_forward_done(true);
        Ok(Self { handle, connection, limit: usize::MAX })
    }

    /// Limits the number of entries in a dump. Larger dumps fail. Used for namespaces in which other programs create
    /// entries.
    pub(super) fn limit(&mut self, entries: usize) {
        self.limit = entries;
    }

    /// Returns the underlying socket, for socket options.
    pub(super) fn socket(&mut self) -> &Socket {
        &self.connection.socket_mut().socket
    }

    /// Runs a request of `handle` until its answer.
    pub(super) fn run<T, E: Into<Refusal>>(
        &mut self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Refusal> {
        let mut request = pin!(request);
        let mut context = Context::from_waker(Waker::noop());

        loop {
            if let Poll::Ready(answer) = request.as_mut().poll(&mut context) {
                return answer.map_err(Into::into);
            }

            // This poll never returns `Ready`, because the connection lives as long as `handle`.
            let _ = Pin::new(&mut self.connection).poll(&mut context);
            match self.connection.socket_mut().transfer.take() {
                Some(Ok(())) => {}
                Some(Err(errno)) => return Err(Refusal { errno, text: String::new() }),
                None => return Err(Refusal { errno: libc::EPROTO, text: "the kernel's answer is unreadable".into() }),
            }
        }
    }

    /// Sends a message with flags that the requests of `handle` cannot have.
    pub(super) fn request(&mut self, message: RouteNetlinkMessage, flags: u16) -> Result<(), Refusal> {
        self.answers(message, flags | NLM_F_ACK).map(drop)
    }

    /// Requests one object. `None`: the object does not exist.
    pub(super) fn get(&mut self, message: RouteNetlinkMessage) -> Result<Option<RouteNetlinkMessage>, Refusal> {
        match self.answers(message, 0) {
            Err(Refusal { errno: libc::ENOENT | libc::ENODEV, .. }) => Ok(None),
            answers => Ok(answers?.into_iter().flatten().next()),
        }
    }

    /// Requests all objects of a kind. rtnetlink's own dumps hide the flag for an interrupted dump.
    pub(super) fn dump(&mut self, message: &RouteNetlinkMessage) -> Result<Vec<RouteNetlinkMessage>, Refusal> {
        for _ in 0..DUMP_TRIES {
            if let Some(messages) = self.answers(message.clone(), NLM_F_DUMP)? {
                return Ok(messages);
            }
        }
        Err(Refusal { errno: libc::EAGAIN, text: "the objects changed during each attempt to list them".into() })
    }

    /// Sends a request and returns the objects in the answers. Returns `None` if a change during a dump may have made
    /// the dump incomplete.
    fn answers(
        &mut self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Option<Vec<RouteNetlinkMessage>>, Refusal> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        let mut answers = self.handle.request(request)?;
        let limit = self.limit;

        self.run(async {
            let mut found = Vec::new();
            let mut is_complete = true;
            while let Some(answer) = answers.next().await {
                is_complete &= answer.header.flags & NLM_F_DUMP_INTR == 0;
                match answer.payload {
                    NetlinkPayload::InnerMessage(_) if found.len() >= limit => {
                        let text = format!("more than {limit} objects");
                        return Err(Refusal { errno: libc::E2BIG, text });
                    }
                    NetlinkPayload::InnerMessage(inner) => found.push(inner),
                    NetlinkPayload::Error(error) => return Err(Error::NetlinkError(error).into()),
                    _ => {}
                }
            }
            Ok(is_complete.then_some(found))
        })
    }

    /// Sets and deletes forwarding entries and neighbours, and returns the result of each message. Continues after a
    /// refused message.
    ///
    /// Sends many messages in one datagram. rtnetlink sends one message per datagram, and took twice as long for 30,000
    /// entries over the same socket (docs/decisions/netlink.md).
    pub(super) fn batch(&mut self, messages: Vec<RouteNetlinkMessage>) -> Vec<Result<(), Refusal>> {
        let mut results = Vec::with_capacity(messages.len());
        let mut messages = messages.into_iter().peekable();
        while messages.peek().is_some() {
            let chunk: Vec<RouteNetlinkMessage> = messages.by_ref().take(MAX_BATCH).collect();
            let count = chunk.len();
            match self.send_chunk(chunk) {
                Ok(answers) => results.extend(answers),
                Err(error) => results.extend((0..count).map(|_| Err(Refusal::of_io(&error)))),
            }
        }
        results
    }

    /// Sends messages in one datagram, and returns the result of each message.
    fn send_chunk(&mut self, chunk: Vec<RouteNetlinkMessage>) -> io::Result<Vec<Result<(), Refusal>>> {
        let mut results = vec![Ok(()); chunk.len()];
        let socket = self.socket();
        socket.send(&encode_chunk(chunk), 0)?;

        let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        loop {
            datagram.clear();
            socket.recv(&mut datagram, 0)?;
            let Ok(message) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&datagram) else { continue };
            let position = message.header.sequence_number.wrapping_sub(BATCH_SEQUENCE) as usize;
            let Some(result) = results.get_mut(position) else { continue };
            let NetlinkPayload::Error(answer) = message.payload else { continue };

            // An acknowledgement is an error message without a code.
            if answer.code.is_some() {
                *result = Err(Error::NetlinkError(answer).into());
            }
            if position + 1 == results.len() {
                return Ok(results);
            }
        }
    }
}

/// Returns the datagram with the messages of a batch. The sequence numbers count from [`BATCH_SEQUENCE`].
fn encode_chunk(chunk: Vec<RouteNetlinkMessage>) -> Vec<u8> {
    let count = chunk.len();
    let mut bytes = Vec::new();

    for (position, message) in chunk.into_iter().enumerate() {
        let mut flags = NLM_F_REQUEST;
        if matches!(message, RouteNetlinkMessage::NewNeighbour(_)) {
            flags |= NLM_F_CREATE | NLM_F_REPLACE;
        }
        // The kernel always answers a refused request. The last request's acknowledgement confirms all others.
        if position + 1 == count {
            flags |= NLM_F_ACK;
        }

        let mut packet = NetlinkMessage::from(message);
        packet.header.flags = flags;
        packet.header.sequence_number = BATCH_SEQUENCE + position as u32;
        packet.finalize();

        let start = bytes.len();
        bytes.resize(start + packet.buffer_len(), 0);
        packet.serialize(&mut bytes[start..]);
    }
    bytes
}

/// Socket of a connection that the calling thread polls. Never waits, because the kernel's answer is there when `send`
/// returns.
struct DirectSocket {
    socket: Socket,
    /// Result of the last transfer, or its error number. rtnetlink closes a connection that reports an error, so the
    /// error is kept here.
    transfer: Cell<Option<Result<(), i32>>>,
}

impl DirectSocket {
    /// Records the result of a transfer. Returns `None` after an error, and if the socket has nothing to read.
    fn record<T>(&self, result: io::Result<T>) -> Option<T> {
        match result {
            Ok(value) => {
                self.transfer.set(Some(Ok(())));
                Some(value)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => {
                self.transfer.set(Some(Err(error.raw_os_error().unwrap_or(libc::EIO))));
                None
            }
        }
    }
}

impl AsyncSocket for DirectSocket {
    fn socket_ref(&self) -> &Socket {
        &self.socket
    }

    fn socket_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn new(protocol: isize) -> io::Result<Self> {
        Ok(Self { socket: connect(protocol)?, transfer: Cell::new(None) })
    }

    fn poll_send(&self, _: &mut Context<'_>, datagram: &[u8]) -> Poll<io::Result<usize>> {
        self.record(self.socket.send(datagram, 0));
        Poll::Ready(Ok(datagram.len()))
    }

    fn poll_send_to(&self, context: &mut Context<'_>, datagram: &[u8], _: &SocketAddr) -> Poll<io::Result<usize>> {
        self.poll_send(context, datagram)
    }

    fn poll_recv<B: BufMut>(&self, context: &mut Context<'_>, buffer: &mut B) -> Poll<io::Result<()>> {
        self.poll_recv_from(context, buffer).map_ok(drop)
    }

    /// Reads at most one datagram in each poll of the connection. [`Netlink::run`] then polls the request, which can
    /// stop a dump above the limit.
    fn poll_recv_from<B: BufMut>(&self, _: &mut Context<'_>, buffer: &mut B) -> Poll<io::Result<SocketAddr>> {
        if self.transfer.get().is_some() {
            return Poll::Pending;
        }

        match self.record(self.socket.recv_from(buffer, libc::MSG_DONTWAIT)) {
            Some((_, source)) => Poll::Ready(Ok(source)),
            None => Poll::Pending,
        }
    }

    fn poll_recv_from_full(&self, context: &mut Context<'_>) -> Poll<io::Result<(Vec<u8>, SocketAddr)>> {
        let mut buffer = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        self.poll_recv_from(context, &mut buffer).map_ok(|source| (buffer, source))
    }
}

/// Opens a socket to the kernel, in the calling thread's namespace. A refusal does not repeat its request.
pub(super) fn connect(protocol: isize) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.set_cap_ack(true)?;
    socket.set_ext_ack(true)?;
    socket.set_netlink_get_strict_chk(true)?;
    Ok(socket)
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::NetlinkError(answer) => Self { errno: -answer.raw_code(), text: extended_text(&answer.header) },
            other => Self { errno: libc::EPROTO, text: other.to_string() },
        }
    }
}

/// Returns the kernel's message in a refusal. The attributes follow the header of the refused request.
fn extended_text(payload: &[u8]) -> String {
    let attributes = payload.get(HEADER_BYTES..).unwrap_or_default();
    let text = attribute(attributes, NLMSGERR_ATTR_MSG).unwrap_or_default();
    String::from_utf8_lossy(text).trim_end_matches('\0').to_owned()
}

/// Returns the rest of a datagram behind its first message, which has `length` bytes without its padding.
pub(super) fn after_message(datagram: &[u8], length: u32) -> &[u8] {
    datagram.get((length as usize).next_multiple_of(NLMSG_ALIGNTO)..).unwrap_or_default()
}

/// Returns the kind and the value of each attribute. Stops at the first malformed attribute.
pub(super) fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    NlasIterator::new(bytes).map_while(Result::ok).map(|found| {
        let kind = found.kind();
        let length = usize::from(found.length());
        (kind, found.into_inner().get(ATTRIBUTE_HEADER_BYTES..length).unwrap_or_default())
    })
}

/// Returns the value of the first attribute of this kind.
pub(super) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}
