//! Clients that write labels of nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use pontoon_proto::v1::LabelNodeRequest;
use pontoon_proto::v1::node_service_client::NodeServiceClient;

use crate::churn::Shared;
use crate::client::{Node, Tries, answer, paced};

/// Interval between two writes of a client after the warm-up. In about 40 s, 15 clients write 10,000 entries, which
/// cause a snapshot and a purge of the log.
const PACE: Duration = Duration::from_millis(60);

/// Length of a label's value, in bytes. Each write adds the whole node, with six such labels, to the daemon's buffer of
/// recent changes (store/src/change_log.rs). The buffer of 4 MiB is therefore full soon.
const VALUE: usize = 400;

/// A client with two labels on its node.
#[derive(Debug)]
pub(crate) struct Labeller {
    node: Node,
    keys: [String; 2],
    shared: Arc<Shared>,
}

/// Acknowledged labels.
#[derive(Debug, Clone)]
pub(crate) struct Label {
    /// Name of the labelled node.
    pub(crate) node: String,
    /// Keys.
    pub(crate) keys: [String; 2],
    /// Value of both labels.
    pub(crate) value: String,
}

impl Labeller {
    /// Creates the client with this number. Clients are distributed over the nodes.
    pub(crate) fn new(number: usize, shared: &Arc<Shared>) -> Self {
        let node = shared.nodes[number % shared.nodes.len()].clone();
        Self { node, keys: ["a", "b"].map(|key| format!("soak-{number}-{key}")), shared: shared.clone() }
    }

    /// Writes labels until the clients must stop. Returns the last labels.
    pub(crate) async fn work(self) -> Result<Label> {
        let mut tick = paced(PACE);
        let mut number = 0_u64;
        loop {
            if !self.shared.unpaced.load(Ordering::Relaxed) {
                tick.tick().await;
            }
            let value = format!("{number:0VALUE$}");
            self.write(&value).await?;
            if self.shared.stop.load(Ordering::Relaxed) {
                return Ok(Label { node: self.node.name, keys: self.keys, value });
            }
            number += 1;
        }
    }

    async fn write(&self, value: &str) -> Result<()> {
        let mut tries = Tries::of(format!("set the label {} of {}", self.keys[0], self.node.name));
        loop {
            let set = self.keys.iter().map(|key| (key.clone(), value.to_owned())).collect();
            let request = LabelNodeRequest { node: self.node.name.clone(), set, remove: Vec::new() };
            let mut client = NodeServiceClient::new(self.node.channel.clone());
            match answer(client.label_node(request)).await {
                Ok(_) => {
                    self.shared.done();
                    return Ok(());
                }
                Err(status) => tries.failed(&status).await?,
            }
        }
    }
}
