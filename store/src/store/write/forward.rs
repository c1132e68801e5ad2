//! Stream on which a node forwards its writes to the leader. Writes that wait at the same time share packets and system
//! calls. Without an open stream, each write is a call of its own.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use pontoon_proto::v1;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::raft::channel::{Channels, PeerClient};
use crate::rt::{self, Instant, now, sleep_until, timeout_at};

/// Time for which a stream takes writes. An idle node then has no stream, and no stream outlives its certificate for long.
const LIFETIME: Duration = Duration::from_secs(2);

/// Write, and the channel for its answer.
type Write = (v1::ProposeRequest, oneshot::Sender<v1::ForwardResponse>);

/// Owner of the latest stream.
#[derive(Debug, Default)]
pub(crate) struct Forwarder(Mutex<Option<LeaderStream>>);

#[derive(Debug)]
struct LeaderStream {
    leader: u64,
    until: Instant,
    /// Delivers `writes` when the leader has accepted the stream. A leader of version 0.2.0 never does.
    opening: oneshot::Receiver<mpsc::UnboundedSender<Write>>,
    writes: Option<mpsc::UnboundedSender<Write>>,
}

impl LeaderStream {
    fn is_for(&self, leader: u64) -> bool {
        self.leader == leader && now() < self.until
    }
}

impl Forwarder {
    /// Proposes a command to the leader. Has the same results as the call `Propose`.
    pub(crate) async fn propose(
        &self,
        channels: &Channels,
        leader: u64,
        mut client: PeerClient,
        proposal: impl Fn() -> v1::ProposeRequest,
    ) -> Result<v1::ProposeResponse, Status> {
        let (sender, answer) = oneshot::channel();
        if self.stream(leader).is_some_and(|writes| writes.send((proposal(), sender)).is_ok()) {
            match answer.await {
                Ok(v1::ForwardResponse { answer: Some(answer), .. }) => return Ok(answer),
                Ok(v1::ForwardResponse { refused: true, .. }) => {}
                Ok(_) | Err(_) => return Err(Status::unknown("the leader has sent no result")),
            }
        }
        let answer = client.propose(channels.request(leader, proposal())).await?.into_inner();
        // An earlier start would delay the call, if each attempt to connect fails slowly.
        self.open(channels, leader, client);
        Ok(answer)
    }

    /// Stops using the stream. After an address change of this host, the stream's connection no longer works.
    pub(crate) fn close(&self) {
        self.0.lock().take();
    }

    /// Returns the open stream to the leader.
    fn stream(&self, leader: u64) -> Option<mpsc::UnboundedSender<Write>> {
        let mut latest = self.0.lock();
        let stream = latest.as_mut().filter(|stream| stream.is_for(leader))?;
        stream.writes = stream.writes.take().or_else(|| stream.opening.try_recv().ok());
        stream.writes.clone()
    }

    /// Begins to open a stream for later writes, once in a [`LIFETIME`].
    fn open(&self, channels: &Channels, leader: u64, client: PeerClient) {
        let mut latest = self.0.lock();
        if !latest.as_ref().is_some_and(|stream| stream.is_for(leader)) {
            let ((opened, opening), until) = (oneshot::channel(), now() + LIFETIME);
            drop(rt::spawn(run(client, channels.request(leader, ()), until, opened)));
            *latest = Some(LeaderStream { leader, until, opening, writes: None });
        }
    }
}

/// Opens a stream, sends writes until a time, and passes the answers on until the leader ends the stream.
async fn run(
    mut client: PeerClient,
    head: tonic::Request<()>,
    until: Instant,
    opened: oneshot::Sender<mpsc::UnboundedSender<Write>>,
) {
    // `Requests` limits the number of open writes, and thereby the length of both channels.
    let ((requests, outgoing), (sender, mut writes)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let call = client.forward(head.map(|()| UnboundedReceiverStream::new(outgoing)));
    let Ok(Ok(answers)) = timeout_at(until, call).await else { return };
    // If a newer stream has replaced this stream, `writes` is closed at once.
    let _ = opened.send(sender);
    let (mut answers, mut requests, mut end) = (answers.into_inner(), Some(requests), pin!(sleep_until(until)));
    let (mut number, mut waiting) = (0, BTreeMap::<u64, oneshot::Sender<_>>::new());
    loop {
        tokio::select! {
            biased;
            answer = answers.next() => {
                let Some(Ok(answer)) = answer else { return };
                // The caller may have given up.
                if let Some(caller) = waiting.remove(&answer.number) {
                    let _ = caller.send(answer);
                }
            }
            write = writes.recv(), if requests.is_some() => match write.zip(requests.as_ref()) {
                Some(((proposal, caller), requests)) => {
                    number += 1;
                    waiting.insert(number, caller);
                    // After a failure, `answers` ends.
                    let _ = requests.send(v1::ForwardRequest { number, proposal: Some(proposal) });
                }
                None => requests = None,
            },
            () = &mut end, if !writes.is_closed() => writes.close(),
        }
    }
}
