//! Running containers of other hosts that exist only in the state. One machine cannot run thousands of containers.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};
use pontoon_store::model::block::GrantAddress;
use pontoon_store::model::command::{Command, HoldAddress};
use pontoon_store::model::container::HealthAndPorts;
use pontoon_store::model::discovery::{ListedContainer, Listing};
use pontoon_store::model::fixtures;
use pontoon_store::model::id::{EndpointId, Mac, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, EndpointState, Family, Placement, Sandbox};
use pontoon_store::model::port::Protocol;
use pontoon_store::model::report::{ReportContainers, Row};
use pontoon_tests::lab::{Cluster, IMAGE};
use tokio::runtime::Runtime;

use super::{NETWORK, labels};
use crate::fill::Target;

/// Subnet of the network. Host `n` uses addresses from 10.`n`.0.1 on, and blocks get lower addresses.
pub(super) const SUBNET: &str = "10.0.0.0/12";
/// Number of rows in a report. The report must fit into one command.
const ROWS_PER_REPORT: usize = 50;
/// Time of the creation and of the start of each container, in nanoseconds since 1970.
const STARTED_NS: u64 = 1_750_000_000_123_456_789;

/// Gives `count` running containers to each host except the first, which must be the only voter.
///
/// Kills the daemons of these hosts, so that only the benchmark reports for them. The containers stay in the discovery,
/// because their hosts still answer.
pub(super) fn report_containers(cluster: &mut Cluster, runtime: &Runtime, count: u16) -> Result<()> {
    let socket = cluster.daemon(0).socket();

    for host in 1..cluster.hosts().len() {
        cluster.daemon(host).kill9()?;
        let key = cluster.daemon(host).node_key()?;
        let name = &cluster.hosts()[host].name;

        let target = runtime.block_on(Target::find((name, key), NETWORK, &socket, &cluster.hosts()[0].netns))?;
        let host = Host { number: u8::try_from(host)?, network: target.network(), node: target.owner() };
        for (seq, command) in (1..).zip(host.commands(count)) {
            let proposal = target.propose(seq, (&command).into());
            runtime.block_on(proposal).with_context(|| format!("command {seq} of {name}"))?;
        }
    }
    Ok(())
}

/// A host whose containers the benchmark reports.
struct Host {
    /// Index in the lab.
    number: u8,
    network: NetworkId,
    node: NodeId,
}

impl Host {
    /// Returns the commands of a daemon whose engine starts `count` containers with chosen addresses.
    fn commands(&self, count: u16) -> Vec<Command> {
        let mut rows: Vec<Row> = (1..=count).map(|container| self.row(container)).collect();
        rows.sort_by_key(|row| row.endpoint.id);

        let mut commands = Vec::new();
        for (base, rows) in (0..).zip(rows.chunks(ROWS_PER_REPORT)) {
            commands.extend(rows.iter().map(|row| self.grant(&row.endpoint)));

            let empty = ReportContainers::empty(self.network, self.node, base);
            commands.push(Command::ReportContainers(ReportContainers { rows: rows.to_vec(), ..empty }));
        }
        commands
    }

    /// Returns the command that puts an endpoint's address into the host's block.
    fn grant(&self, endpoint: &Endpoint) -> Command {
        let request = HoldAddress {
            network: self.network,
            node: self.node,
            family: Family::V4,
            address: endpoint.addresses.first().copied(),
            name: endpoint.name.clone(),
        };
        Command::GrantAddress(GrantAddress { request })
    }

    /// Returns the row of a running container.
    fn row(&self, container: u16) -> Row {
        let [high, low] = container.to_be_bytes();
        let addresses = vec![IpAddr::V4(Ipv4Addr::new(10, self.number, high, low))];
        let name = format!("app-{}-{container}", self.number);
        let listed = ListedContainer {
            id: random_id(),
            labels: labels(&name),
            name,
            image: IMAGE.to_owned(),
            image_id: format!("sha256:{}", random_id()),
            status: "running".to_owned(),
            service: HealthAndPorts { health: None, ports: [(Protocol::Tcp, 80)].into() },
            created_ns: STARTED_NS,
            started_ns: STARTED_NS,
            ..ListedContainer::default()
        };

        let id = EndpointId::drawn(rand::random());
        let sandbox = Sandbox { netns: format!("/run/docker/netns/{}", listed.name), key: listed.name.clone() };
        let endpoint = Endpoint {
            name: listed.name.clone(),
            container_id: Some(listed.id.clone()),
            state: EndpointState::Active,
            placement: Some(Placement { sandbox, ifname: "eth0".to_owned() }),
            engine_id: Some(random_id()),
            service: listed.service.clone(),
            ..fixtures::endpoint(id.0, self.network, self.node, Mac::usual(&addresses), addresses)
        };

        let engine_id = endpoint.engine_id.clone();
        let listing = Listing { network: self.network, endpoint: id, engine_id, containers: vec![listed] };
        Row { listing: Some(listing), ..Row::of(endpoint) }
    }
}

/// Returns an id in the engine's format.
fn random_id() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}
