//! Forwards UDP queries to Docker's resolver and returns the responses. All queries of a container share one socket, so
//! each forwarded query gets a new DNS message id.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddrV4;
use std::ops::Range;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::answer::{HEADER_BYTES, question};
use super::cookie;

/// Delay after a socket error that is unrelated to a query.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Position of the message id in a DNS header.
const ID: Range<usize> = 0..2;
/// Position of the number of questions in a DNS header.
const QUESTION_COUNT: Range<usize> = 4..6;

/// Maximum number of pending queries. Docker's resolver accepts a quarter of this number (moby: maxConcurrent of
/// libnetwork's resolver). Docker 20.10 sends no response if the upstream servers do not respond. Such queries stay
/// pending for [`QUERY_TIMEOUT`].
pub(super) const MAX_PENDING: usize = 4096;
/// Timeout of a pending query: longer than Docker's resolver needs to try up to three upstream servers for 4 s each.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Pending query.
#[derive(Debug)]
pub(super) struct PendingQuery {
    /// Header and question as received.
    pub(super) query: Vec<u8>,
    /// Address of the client.
    pub(super) from: SocketAddrV4,
    /// Time of arrival.
    pub(super) since: Instant,
}

/// Reason why a query was not forwarded.
#[derive(Debug)]
pub(super) enum NotForwarded {
    /// Too many queries are pending.
    TooMany(PendingQuery),
    /// Sending failed.
    Unsent(PendingQuery),
}

/// Forwarder for the UDP queries of one container.
#[derive(Debug)]
pub(super) struct Forwarder {
    /// Socket, connected to Docker's resolver.
    socket: UdpSocket,
    /// Pending queries, by their new message id.
    waiting: Mutex<HashMap<u16, PendingQuery>>,
    /// Wakes [`Self::wait_pending`].
    forwarded: Notify,
}

impl Forwarder {
    pub(super) fn new(socket: UdpSocket) -> Self {
        Self { socket, waiting: Mutex::default(), forwarded: Notify::new() }
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<u16, PendingQuery>> {
        self.waiting.lock()
    }

    /// Waits until the socket is writable. A new socket is not writable at once.
    pub(super) async fn ready(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Waits until a query is pending. An idle container then needs no timer.
    pub(super) async fn wait_pending(&self) {
        while self.waiting().is_empty() {
            self.forwarded.notified().await;
        }
    }

    /// Forwards a query. Returns the query in the error if forwarding fails.
    pub(super) fn forward(&self, message: &[u8], from: SocketAddrV4) -> Result<(), NotForwarded> {
        let length = HEADER_BYTES + question(message).map_or(0, <[u8]>::len);
        let query = message.get(..length).unwrap_or(message).to_owned();
        let pending = PendingQuery { query, from, since: Instant::now() };

        let Some(id) = self.unused_id() else { return Err(NotForwarded::TooMany(pending)) };
        let mut outgoing = cookie::without_request(message).into_owned();
        outgoing[ID].copy_from_slice(&id.to_be_bytes());
        self.waiting().insert(id, pending);
        self.forwarded.notify_one();

        // The first call can return the error of an earlier query instead of sending. The second call then sends the
        // query.
        let sent = self.socket.try_send(&outgoing).or_else(|_| self.socket.try_send(&outgoing));
        if sent.is_ok() {
            return Ok(());
        }

        match self.waiting().remove(&id) {
            Some(pending) => Err(NotForwarded::Unsent(pending)),
            // `answer` has taken the query meanwhile, and its caller responds.
            None => Ok(()),
        }
    }

    /// Returns an unused message id; `None` if too many queries are pending.
    fn unused_id(&self) -> Option<u16> {
        let waiting = self.waiting();
        if waiting.len() >= MAX_PENDING {
            return None;
        }

        // At most one id in 16 is in use, so a random id is soon found.
        std::iter::repeat_with(rand::random).find(|id| !waiting.contains_key(id))
    }

    /// Removes and returns the queries that have been pending for at least `timeout`.
    pub(super) fn expire(&self, timeout: Duration) -> Vec<PendingQuery> {
        self.waiting().extract_if(|_, pending| pending.since.elapsed() >= timeout).map(|(_, pending)| pending).collect()
    }

    /// Waits for the next response, and restores the message id of the original query. Returns the length of the
    /// response, and the query. Ignores responses without a pending query.
    ///
    /// # Errors
    ///
    /// Docker's resolver does not listen. All pending queries are returned.
    pub(super) async fn answer(&self, buffer: &mut [u8]) -> Result<(usize, PendingQuery), Vec<PendingQuery>> {
        loop {
            let length = match self.socket.recv(buffer).await {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    return Err(self.waiting().drain().map(|(_, pending)| pending).collect());
                }
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };

            if let Some(pending) = self.take_query(&buffer[..length]) {
                buffer[ID].copy_from_slice(&pending.query[ID]);
                return Ok((length, pending));
            }
        }
    }

    /// Removes and returns the query that a response belongs to.
    fn take_query(&self, answer: &[u8]) -> Option<PendingQuery> {
        let id = u16::from_be_bytes(*answer.first_chunk()?);
        let mut waiting = self.waiting();
        let question = waiting.get(&id)?.query.get(HEADER_BYTES..)?;

        let repeated = answer.get(HEADER_BYTES..HEADER_BYTES + question.len());
        // Some responses omit the question, such as a response to an unreadable query.
        let is_bare = answer.get(QUESTION_COUNT) == Some(&[0, 0]);
        if is_bare || repeated.is_some_and(|repeated| repeated.eq_ignore_ascii_case(question)) {
            waiting.remove(&id)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Creates a query with this message id for `ab.`, IN A.
    fn query_with_id(number: u16) -> Vec<u8> {
        let mut message = number.to_be_bytes().to_vec();
        message.extend(b"\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x02ab\x00\x00\x01\x00\x01");
        message
    }

    async fn pair() -> (Forwarder, UdpSocket) {
        let docker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let ours = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        ours.connect(docker.local_addr().unwrap()).await.unwrap();
        docker.connect(ours.local_addr().unwrap()).await.unwrap();
        let forwarder = Forwarder::new(ours);
        forwarder.ready().await.unwrap();
        (forwarder, docker)
    }

    const FROM: SocketAddrV4 = SocketAddrV4::new(std::net::Ipv4Addr::LOCALHOST, 4711);

    #[tokio::test]
    async fn an_answer_gets_the_number_that_its_question_came_with() {
        let (forwarder, docker) = pair().await;
        forwarder.forward(&query_with_id(7), FROM).unwrap();
        let mut buffer = [0; 512];
        let length = docker.recv(&mut buffer).await.unwrap();
        docker.send(&buffer[..length]).await.unwrap();
        let (length, waiting) = forwarder.answer(&mut buffer).await.unwrap();
        assert_eq!((&buffer[..length], waiting.from), (&query_with_id(7)[..], FROM));
        assert!(forwarder.waiting().is_empty());
    }

    #[tokio::test]
    async fn an_answer_without_a_matching_query_is_dropped() {
        let (forwarder, docker) = pair().await;
        forwarder.forward(&query_with_id(7), FROM).unwrap();
        let mut buffer = [0; 512];
        let length = docker.recv(&mut buffer).await.unwrap();
        let query = buffer[..length].to_vec();
        let mut other_number = query.clone();
        other_number[0] ^= 1;
        let mut other_name = query.clone();
        other_name[13] = b'z';
        for spoofed in [&other_number, &other_name, &query[..19].to_vec(), &query[..1].to_vec()] {
            docker.send(spoofed).await.unwrap();
        }
        let mut upper_case = query.clone();
        upper_case[HEADER_BYTES..].make_ascii_uppercase();
        docker.send(&upper_case).await.unwrap();
        let (length, _) = forwarder.answer(&mut buffer).await.unwrap();
        assert_eq!(buffer[2..length], upper_case[2..]);
    }

    #[tokio::test]
    async fn only_pending_queries_count_towards_the_limit() {
        let (forwarder, docker) = pair().await;
        for _ in 0..MAX_PENDING {
            forwarder.forward(&query_with_id(7), FROM).unwrap();
        }
        assert!(matches!(forwarder.forward(&query_with_id(8), FROM), Err(NotForwarded::TooMany(_))));
        let mut buffer = [0; 512];
        let length = docker.recv(&mut buffer).await.unwrap();
        docker.send(&buffer[..length]).await.unwrap();
        forwarder.answer(&mut buffer).await.unwrap();
        forwarder.forward(&query_with_id(8), FROM).unwrap();
    }

    #[tokio::test]
    async fn without_a_resolver_the_questions_come_back() {
        let (forwarder, docker) = pair().await;
        drop(docker);
        forwarder.forward(&query_with_id(7), FROM).unwrap();
        let back = forwarder.answer(&mut [0; 512]).await.unwrap_err();
        assert_eq!(back[0].query, query_with_id(7));
    }

    #[tokio::test]
    async fn unanswered_queries_expire() {
        let (forwarder, _docker) = pair().await;
        forwarder.forward(&query_with_id(7), FROM).unwrap();
        assert!(forwarder.expire(QUERY_TIMEOUT).is_empty());
        assert_eq!(forwarder.expire(Duration::ZERO)[0].query, query_with_id(7));
        assert!(forwarder.expire(Duration::ZERO).is_empty());
    }

    proptest! {
        #[test]
        fn junk_is_tolerated(answer in proptest::collection::vec(any::<u8>(), 0..64), number in any::<u16>()) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (forwarder, _docker) = runtime.block_on(pair());
            let waiting = PendingQuery { query: query_with_id(7), from: FROM, since: Instant::now() };
            forwarder.waiting().insert(number, waiting);
            let mut answer = answer;
            if answer.len() > 1 {
                answer[..2].copy_from_slice(&number.to_be_bytes());
            }
            let repeats = answer.get(HEADER_BYTES..20).is_some_and(|text| text.eq_ignore_ascii_case(&query_with_id(7)[HEADER_BYTES..]));
            let is_bare = answer.get(4..6) == Some(&[0, 0]);
            prop_assert_eq!(forwarder.take_query(&answer).is_some(), repeats || is_bare);
        }
    }
}
