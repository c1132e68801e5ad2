//! The daemon's use of the rows of networks. The daemon restarts after each event.

use ipnet::IpNet;
use pontoon_model::command::{Command, CreateNetwork};
use pontoon_model::id::NetworkId;
use pontoon_model::state::State;

use super::{Net, Sim};
use crate::engine::networks::{NetworkContext, NetworkEvent, NetworkTable, NewNetwork, PoolMeaning, PoolSource};
use crate::engine::tests::networks::step_and_restart;
use crate::engine::{gone, is_placeholder};

impl Sim {
    pub(super) fn context<'a>(&self, view: &'a State) -> NetworkContext<'a> {
        NetworkContext { view, me: self.world.me, now: self.world.now }
    }

    pub(super) fn record_network(&mut self, event: NetworkEvent) {
        let view = self.view();
        let context = self.context(&view);
        step_and_restart(&mut self.rows, context, event);
    }

    /// Adds a network to the engine, with the driver's call.
    pub(super) fn add_network(&mut self, net: Net, is_local: bool) {
        let new = NewNetwork::requested((&CreateNetwork::default()).into(), is_local);
        self.record_network(NetworkEvent::Created(net.id.clone(), Vec::from_iter(net.pool), new));
        self.networks.push(net);
    }

    /// Returns the network that gives the addresses for a network of the engine. Asserts that a copy gets those of its own
    /// network.
    pub(super) fn network_of_pool(&self, net: &Net) -> Option<NetworkId> {
        let view = self.view();
        let meaning = self.rows.meaning(self.context(&view), net.pool?);

        if let Some(own) = view.network_of_engine(self.world.me, &net.id).filter(|own| !own.provisional) {
            assert_eq!(meaning, PoolMeaning::Network(own.id), "{net:?}");
        }
        if let PoolMeaning::Network(network) = meaning { Some(network) } else { None }
    }

    /// Returns whether the driver refuses a new network with this subnet.
    pub(super) fn is_false_pool(&self, subnet: IpNet) -> bool {
        self.rows.with_false_pool(self.context(&self.view()), subnet).is_some()
    }

    /// `docker network create` without a majority.
    pub(in super::super) fn makes_with_handle(&mut self, name: &str) {
        let id = self.id();
        if self.named(name).is_some() || !self.listens {
            return;
        }

        let handle = format!("240.{}.{}.0/24", self.count / 256 % 256, self.count % 256).parse().unwrap();
        self.record_network(NetworkEvent::Offered(handle, PoolSource::Local));

        let ours = Some((NetworkId(0), false));
        self.add_network(Net { id, name: name.to_owned(), ours, left: false, pool: Some(handle) }, true);
    }

    /// Makes a new network the copy of the cluster's network with its name.
    pub(super) fn join_namesake(&mut self, provisional: NetworkId, id: &str, name: &str) {
        let existing = self.world.state.network_named(name).expect("a network with the name").id;
        assert!(!self.rows.has_copy(self.context(&self.view()), existing), "the engine has one network with a name");

        self.record_network(NetworkEvent::Matched(id.to_owned(), existing));
        self.world.ok(gone(provisional, self.world.me));
    }

    /// Notes the network of a matched copy for the final check.
    pub(super) fn note_match(&mut self, id: &str) {
        let net = self.networks.iter_mut().find(|net| net.id == id).expect("a network of the engine");
        let matched = self.rows.new_network(id).and_then(|new| new.meant_for(&self.world.state, &net.name));
        net.ours = matched.map(|network| (network, false)).or(net.ours);
    }

    /// Loses all records that the engine's list can replace: the rows, and the placeholders.
    pub(in super::super) fn loses_records(&mut self) {
        let state = &self.world.state;
        let placeholders = state.networks.values().filter(|network| is_placeholder(state, network));
        for network in Vec::from_iter(placeholders.map(|network| network.id)) {
            self.world.ok(Command::RemoveNetwork { network });
        }

        self.rows = NetworkTable::default();
        self.lists();
    }

    pub(super) fn lists(&mut self) {
        self.record_network(NetworkEvent::Listed(self.observe().networks));
    }
}
