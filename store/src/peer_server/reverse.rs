//! Inquiries over a connection that the asked node has opened. No other connection reaches a node behind NAT.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pontoon_proto::v1;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::model::id::NodeId;

/// Maximum number of unsent inquiries on a connection, and of inquiries that a node answers at a time.
pub(super) const MAX_INQUIRIES: usize = 256;

/// Message that can reach a node through a hub.
#[derive(Debug, Clone)]
pub(super) enum Question {
    Inquiry(Box<v1::InquireRequest>),
    Call(v1::CallRequest),
}

/// Answer to a [`Question`]. The part for the other kind of question is empty.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) facts: v1::InquireResponse,
    /// Encoded response to a call. `None`: the daemon lacks the method.
    pub(super) response: Option<Vec<u8>>,
}

impl Question {
    /// Returns a question of the same kind without any effect.
    pub(super) fn emptied(&self) -> Self {
        match self {
            Self::Inquiry(_) => Self::Inquiry(Box::default()),
            Self::Call(call) => Self::Call(v1::CallRequest { node: call.node, ..Default::default() }),
        }
    }

    fn numbered(&self, number: u64) -> v1::NumberedInquiry {
        match self.clone() {
            Self::Inquiry(inquiry) => v1::NumberedInquiry { number, inquiry: Some(*inquiry), call: None },
            Self::Call(call) => v1::NumberedInquiry { number, inquiry: None, call: Some(call) },
        }
    }
}

impl From<v1::NumberedInquiry> for Question {
    fn from(numbered: v1::NumberedInquiry) -> Self {
        numbered.call.map_or_else(|| Self::Inquiry(Box::new(numbered.inquiry.unwrap_or_default())), Self::Call)
    }
}

/// Latest connection of each node behind NAT to this node. Clones share the connections.
#[derive(Debug, Clone, Default)]
pub(super) struct ReverseConnections(Arc<Mutex<BTreeMap<NodeId, Weak<Mutex<ReverseConnection>>>>>);

/// The asking end of a connection. Only the connection's stream owns the value, so its end fails all open inquiries.
#[derive(Debug)]
struct ReverseConnection {
    inquiries: mpsc::Sender<v1::NumberedInquiry>,
    /// Number of the latest inquiry.
    number: u64,
    /// Askers by the numbers of their inquiries.
    waiting: BTreeMap<u64, oneshot::Sender<v1::NumberedAnswer>>,
}

impl ReverseConnections {
    /// Accepts the connection of a node. Returns the inquiries for the node, which end with its answers.
    pub(super) fn accept(
        &self,
        node: NodeId,
        mut answers: Streaming<v1::NumberedAnswer>,
    ) -> BoxStream<'static, v1::NumberedInquiry> {
        let (inquiries, unsent) = mpsc::channel(MAX_INQUIRIES);
        let connection = Arc::new(Mutex::new(ReverseConnection { inquiries, number: 0, waiting: BTreeMap::new() }));

        let mut connections = self.0.lock();
        connections.retain(|_, known| known.strong_count() > 0);
        connections.insert(node, Arc::downgrade(&connection));

        let deliveries = async move {
            while let Ok(Some(answer)) = answers.message().await {
                if let Some(asker) = connection.lock().waiting.remove(&answer.number) {
                    // The asker may have given up.
                    let _ = asker.send(answer);
                }
            }
        };
        ReceiverStream::new(unsent).take_until(deliveries).boxed()
    }

    /// Sends a question, and returns the future answer. `None`: the node has no connection to this node.
    pub(super) fn ask(&self, node: NodeId, question: &Question) -> Option<BoxFuture<'static, Result<Answer, Status>>> {
        let connection = self.0.lock().get(&node)?.upgrade()?;
        let mut connection = connection.lock();
        connection.waiting.retain(|_, asker| !asker.is_closed());
        connection.number += 1;

        let number = connection.number;
        let (asker, answered) = oneshot::channel();
        if connection.inquiries.try_send(question.numbered(number)).is_ok() {
            connection.waiting.insert(number, asker);
        }

        let answer = answered.map(|answered| match answered {
            Ok(v1::NumberedAnswer { answer: Some(mut facts), .. }) => {
                Ok(Answer { response: facts.call_response.take(), facts })
            }
            Ok(failed) => Err(Status::new(failed.code.into(), failed.message)),
            Err(_) => Err(Status::unavailable("the connection of the node behind NAT is broken")),
        });
        Some(answer.boxed())
    }
}

/// Returns the message for the result of a question.
pub(super) fn numbered(number: u64, result: Result<Answer, Status>) -> v1::NumberedAnswer {
    let empty = v1::NumberedAnswer { number, ..Default::default() };
    match result {
        Ok(Answer { facts, response }) => {
            v1::NumberedAnswer { answer: Some(v1::InquireResponse { call_response: response, ..facts }), ..empty }
        }
        Err(status) => v1::NumberedAnswer { code: status.code().into(), message: status.message().into(), ..empty },
    }
}
