//! Networks that are created and removed in a loop, with their containers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_proto::v1::endpoint_service_client::EndpointServiceClient;
use pontoon_proto::v1::network_service_client::NetworkServiceClient;
use pontoon_proto::v1::{AttachRequest, CreateNetworkRequest, DetachRequest, RemoveNetworkRequest};
use pontoon_tests::lab::{Cluster, Netns};
use tokio::task::spawn_blocking;
use tokio::time::Interval;
use tonic::Code;

use crate::churn::Shared;
use crate::client::{Node, Tries, answer, paced};

/// Number of containers per node on a network.
pub(crate) const OF_EACH_NODE: usize = 2;
/// Number of times that a random container is detached and attached again, per network.
const REATTACHMENTS: usize = 20;
/// Average number of detachments for each namespace that disappears before the detachment, as after a kill of the
/// engine.
const VANISHES: u32 = 8;
/// Interval between two requests. Twenty slots must leave the daemons enough time on two cores.
const PACE: Duration = Duration::from_millis(500);

/// Acknowledged objects: the network, and the node and addresses of every endpoint by name.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Known {
    /// Name of the network. `None`: the network was removed.
    pub(crate) network: Option<String>,
    /// Endpoints.
    pub(crate) endpoints: BTreeMap<String, (String, Vec<String>)>,
}

/// Client that creates and removes one network at a time, with the namespaces for the network's containers.
#[derive(Debug)]
pub(crate) struct Slot {
    number: usize,
    shared: Arc<Shared>,
    network: Option<String>,
    members: Vec<Member>,
}

/// A namespace on a node, attached or not.
#[derive(Debug)]
struct Member {
    node: Node,
    name: String,
    netns: Netns,
    /// Addresses, if the attachment was acknowledged and no detachment has followed.
    addresses: Option<Vec<String>>,
}

impl Slot {
    /// Creates a slot with namespaces on every node, but without a network.
    pub(crate) fn new(cluster: &Cluster, number: usize, shared: &Arc<Shared>) -> Result<Self> {
        let nodes = shared.nodes.iter().flat_map(|node| std::iter::repeat_n(node, OF_EACH_NODE));
        let member = |(index, node): (usize, &Node)| {
            let name = format!("s{number}-{index}");
            Ok(Member { node: node.clone(), netns: cluster.netns(&format!("c-{name}"))?, name, addresses: None })
        };
        let members = nodes.enumerate().map(member).collect::<Result<Vec<_>>>()?;
        Ok(Self { number, shared: shared.clone(), network: None, members })
    }

    /// Creates and removes networks until the clients must stop. Returns the slot in its final state.
    pub(crate) async fn work(mut self) -> Result<Self> {
        let mut tick = paced(PACE);
        while self.shared.written.load(Ordering::Relaxed) < self.shared.labels_alone {
            if !self.goes_on(&mut tick).await {
                break;
            }
        }
        for generation in 0_u64.. {
            if !self.live(generation, &mut tick).await? {
                break;
            }
        }
        Ok(self)
    }

    /// Creates a network, attaches containers, and removes the network. Returns false if the clients must stop before
    /// the end.
    async fn live(&mut self, generation: u64, tick: &mut Interval) -> Result<bool> {
        let network = format!("soak-{}-{generation}", self.number);
        let all = 0..self.members.len();
        if !self.goes_on(tick).await {
            return Ok(false);
        }
        self.create(&network).await?;
        for index in all.clone() {
            if !self.goes_on(tick).await {
                return Ok(false);
            }
            self.attach(index, &network).await?;
        }
        for _ in 0..REATTACHMENTS {
            let index = rand::random_range(all.clone());
            if !self.goes_on(tick).await {
                return Ok(false);
            }
            self.end(index).await?;
            if !self.goes_on(tick).await {
                return Ok(false);
            }
            self.attach(index, &network).await?;
        }
        for index in all {
            if !self.goes_on(tick).await {
                return Ok(false);
            }
            self.end(index).await?;
        }
        self.clear().await?;
        Ok(true)
    }

    async fn goes_on(&self, tick: &mut Interval) -> bool {
        tick.tick().await;
        !self.shared.stop.load(Ordering::Relaxed)
    }

    /// Returns the acknowledged objects.
    pub(crate) fn known(&self) -> Known {
        let attached =
            |member: &Member| Some((member.name.clone(), (member.node.name.clone(), member.addresses.clone()?)));
        Known { network: self.network.clone(), endpoints: self.members.iter().filter_map(attached).collect() }
    }

    /// Detaches all containers and removes the network.
    pub(crate) async fn clear(&mut self) -> Result<()> {
        for index in 0..self.members.len() {
            if self.members[index].addresses.is_some() {
                self.members[index].detach(&self.shared).await?;
            }
        }
        let Some(network) = self.network.take() else { return Ok(()) };
        let mut tries = Tries::of(format!("remove {network}"));
        loop {
            let mut client = NetworkServiceClient::new(self.any_node().channel.clone());
            match answer(client.remove_network(RemoveNetworkRequest { network: network.clone() })).await {
                Err(status) if status.code() == Code::NotFound => {
                    ensure!(tries.again, "{network} was acknowledged, and was lost: {}", status.message());
                    break;
                }
                // The removal fails while the daemon still executes an unanswered detachment.
                Err(status) => tries.failed(&status).await?,
                Ok(_) => break,
            }
        }
        self.shared.done();
        Ok(())
    }

    async fn create(&mut self, network: &str) -> Result<()> {
        let mut tries = Tries::of(format!("create {network}"));
        loop {
            let request = CreateNetworkRequest { name: network.to_owned(), ..CreateNetworkRequest::default() };
            let mut client = NetworkServiceClient::new(self.any_node().channel.clone());
            match answer(client.create_network(request)).await {
                // Every name is used only once: an earlier attempt without an answer has created the network.
                Err(status) if tries.again && status.code() == Code::AlreadyExists => break,
                Err(status) => tries.failed(&status).await?,
                Ok(_) => break,
            }
        }
        self.network = Some(network.to_owned());
        self.shared.done();
        Ok(())
    }

    async fn attach(&mut self, index: usize, network: &str) -> Result<()> {
        let member = &mut self.members[index];
        let mut tries = Tries::of(format!("attach {} to {network} on {}", member.name, member.node.name));
        loop {
            let request = AttachRequest {
                network: network.to_owned(),
                netns: member.netns.path().display().to_string(),
                name: member.name.clone(),
                ..AttachRequest::default()
            };
            let mut client = EndpointServiceClient::new(member.node.channel.clone());
            match answer(client.attach(request)).await {
                Ok(attached) => {
                    let endpoint = attached.endpoint.and_then(|view| view.endpoint).context("no endpoint")?;
                    member.addresses = Some(endpoint.addresses);
                    self.shared.done();
                    return Ok(());
                }
                Err(status) => tries.failed(&status).await?,
            }
            // The attachment may have succeeded, but the addresses are unknown: detach the container before the next
            // attempt.
            member.detach(&self.shared).await?;
        }
    }

    /// Detaches a container, sometimes after the removal of its namespace.
    async fn end(&mut self, index: usize) -> Result<()> {
        let member = &mut self.members[index];
        if rand::random_ratio(1, VANISHES) {
            member.vanish().await?;
        }
        member.detach(&self.shared).await
    }

    fn any_node(&self) -> &Node {
        &self.shared.nodes[rand::random_range(0..self.shared.nodes.len())]
    }
}

impl Member {
    /// Replaces the namespace with a new namespace of the same name, without a call to the daemon.
    async fn vanish(&mut self) -> Result<()> {
        // From now on, the daemon may remove the endpoint without a request.
        self.addresses = None;
        let netns = self.netns.clone();
        self.netns = spawn_blocking(move || {
            netns.remove()?;
            Netns::create(netns.name())
        })
        .await??;
        Ok(())
    }

    /// Detaches the container, and retries until the daemon confirms the detachment.
    async fn detach(&mut self, shared: &Shared) -> Result<()> {
        let acknowledged = self.addresses.take().is_some();
        let mut tries = Tries::of(format!("detach {} on {}", self.name, self.node.name));
        loop {
            let request = DetachRequest { name: self.name.clone(), ..DetachRequest::default() };
            let mut client = EndpointServiceClient::new(self.node.channel.clone());
            match answer(client.detach(request)).await {
                Err(status) if status.code() == Code::NotFound => {
                    let lost = acknowledged && !tries.again;
                    ensure!(!lost, "{} was acknowledged, and was lost: {}", self.name, status.message());
                    return Ok(());
                }
                Err(status) => tries.failed(&status).await?,
                Ok(_) => {
                    shared.done();
                    return Ok(());
                }
            }
        }
    }
}
