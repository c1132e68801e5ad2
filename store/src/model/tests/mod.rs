//! Tests of commands: results and rejections.

mod admins;
mod allocation;
mod commands;
mod encryption;
mod endpoints;
mod engines;
mod invariants;
mod leases;
mod limits;
mod lookups;
mod membership;
mod mtu;
mod networks;
mod nodes;
mod observers;
mod requests;
mod tokens;
mod voters;
mod voting;

use std::net::IpAddr;

use crate::model::apply::{Applied, Change};
use crate::model::command::{Command, CreateEndpoint, CreateNetwork, FEATURE_LEVEL, Outcome, ReportNode, WantedSubnet};
use crate::model::entry::{Entry, RequestId};
use crate::model::fixtures::{admission, container, settings};
use crate::model::id::NodeId;
use crate::model::log_index::LogIndex;
use crate::model::object::{Endpoint, Network, Node, Route};
use crate::model::rejection::{Reason, Rejection};
use crate::model::state::State;
use crate::model::time::Timestamp;

/// A state with a clock and a log index.
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) now: Timestamp,
}

impl World {
    pub(crate) fn new() -> Self {
        Self { state: State::empty(), index: 1, now: Timestamp(1_000_000_000) }
    }

    /// Creates a cluster with the single node `n1`.
    pub(crate) fn founded() -> Self {
        let mut world = Self::new();
        world.ok(Command::FoundCluster { cluster: settings().into(), node: admission(1), sealed_key: Vec::new() });
        world
    }

    /// Creates a cluster with nodes `n1` to `n3`, which reported an underlay MTU of 1500, and with network `web`.
    pub(crate) fn with_network() -> (Self, Network) {
        let mut world = Self::founded();
        world.ok(Command::AdmitNode(admission(2)));
        world.ok(Command::AdmitNode(admission(3)));
        for n in 1..=3 {
            let node = world.node(n).id;
            world.ok(Command::ReportNode(report(node)));
        }
        let network = world.network(named("web"));
        (world, network)
    }

    /// Lowers the cluster's feature level, as if a node of an earlier version were a member.
    pub(crate) fn at_level(mut self, level: u32) -> Self {
        self.state.cluster.as_mut().expect("founded").feature_level = level;
        self
    }

    /// Applies a command as a new request, and checks the invariants.
    pub(crate) fn apply(&mut self, command: Command) -> Applied {
        self.index += 1;
        let request = RequestId { node: NodeId(0), run: 7, seq: self.index };
        let before = self.state.clone();
        let entry = Entry { time: self.now, request, command, origin: None, settled: LogIndex::ZERO };
        let refusal = self.state.refusal(&entry);
        assert_eq!(before, self.state, "a trial changed something");
        let applied = self.state.apply(LogIndex(self.index), &entry);
        assert_eq!(refusal, applied.result.clone().err(), "a trial of the command came to something else");
        assert_eq!(self.state.check(), [], "{applied:?}");
        if applied.result.is_err() {
            let objects = |state: &State| {
                let State { cluster, nodes, networks, endpoints, leases, tokens, .. } = state.clone();
                (cluster, nodes, networks, endpoints, leases, tokens)
            };
            assert_eq!(objects(&before), objects(&self.state), "a refused command changed something");
            assert!(applied.changes.iter().all(|change| matches!(change, Change::Answer(..))), "{applied:?}");
        }
        applied
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, command: Command) -> Outcome {
        self.apply(command).result.expect("accepted")
    }

    /// Applies a command and expects a rejection with this reason. Message and hint together must contain `texts`.
    #[track_caller]
    pub(crate) fn refused(&mut self, command: Command, reason: Reason, texts: &[&str]) -> Rejection {
        let rejection = self.apply(command).result.expect_err("refused");
        assert_eq!(rejection.reason, reason, "{rejection:?}");
        let answer = format!("{} / {}", rejection.message, rejection.hint);
        texts.iter().for_each(|text| assert!(answer.contains(text), "{text:?} is not in {answer:?}"));
        assert!(!rejection.hint.is_empty());
        rejection
    }

    #[track_caller]
    pub(crate) fn network(&mut self, wanted: CreateNetwork) -> Network {
        match self.ok(Command::CreateNetwork(wanted)) {
            Outcome::Network(network) => network,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn endpoint(&mut self, wanted: CreateEndpoint) -> Endpoint {
        match self.ok(Command::CreateEndpoint(wanted)) {
            Outcome::Endpoint(endpoint) => endpoint,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn node(&self, n: u8) -> Node {
        self.state.node_named(&format!("n{n}")).expect("admitted").clone()
    }

    /// Returns a container on node `n`, with its own sandbox.
    pub(crate) fn container(&self, network: &Network, n: u8, name: &str) -> CreateEndpoint {
        container(network.id, self.node(n).id, name)
    }

    pub(crate) fn remove(&mut self, endpoint: &Endpoint) {
        self.ok(Command::RemoveEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch });
    }
}

pub(crate) fn report(node: NodeId) -> ReportNode {
    ReportNode {
        node,
        version: "0.1.0".to_owned(),
        feature_level: FEATURE_LEVEL,
        routes: vec![
            Route { destination: "192.168.140.0/24".parse().unwrap(), device: "ens33".to_owned() },
            Route { destination: "172.17.0.0/16".parse().unwrap(), device: "docker0".to_owned() },
        ],
        underlay_mtu: Some(1500),
        egress_subnets: vec!["172.18.0.0/16".parse().unwrap()],
        engine: Some("Docker 20.10.24".to_owned()),
    }
}

pub(crate) fn named(name: &str) -> CreateNetwork {
    CreateNetwork { name: name.to_owned(), ..CreateNetwork::default() }
}

pub(crate) fn on(cidr: &str) -> WantedSubnet {
    WantedSubnet { cidr: cidr.parse().unwrap(), gateway: None, ip_range: None }
}

pub(crate) fn with_subnets(name: &str, cidrs: &[&str]) -> CreateNetwork {
    CreateNetwork { subnets: cidrs.iter().map(|cidr| on(cidr)).collect(), ..named(name) }
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}
