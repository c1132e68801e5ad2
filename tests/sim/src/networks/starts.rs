//! The endpoints of containers, as in `start.rs`, `sync/moves.rs` and `sync/unconnected.rs` of `node/src/docker`.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_rules::containers::table::{Answer, Event, Request, Start};
use pontoon_rules::engine::networks::{PoolMeaning, must_move};
use pontoon_rules::engine::{SeenNetwork, unconnected};
use pontoon_store::model::block::{GrantAddress, RecallAddress};
use pontoon_store::model::command::{Command, HoldAddress, PlaceEndpoint};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Family, Sandbox};
use pontoon_store::model::workload::Workload;

use super::engine::{Connection, Container, pool_of};
use super::host::{Failure, Turn};
use crate::bug::Bug;

impl Turn<'_> {
    pub(super) fn meaning(&mut self, pool: IpNet) -> PoolMeaning {
        if self.world.bug == Some(Bug::FalsePoolTrusted)
            && let Some(network) = self.host.view().network_with_subnet(pool).filter(|found| !found.provisional)
        {
            return PoolMeaning::Network(network.id);
        }

        self.with_rows(|rows, context| rows.meaning(context, pool))
    }

    /// Runs the daemon's loops while the driver waits for the name and the block of a network.
    pub(super) fn wait_for_network(&mut self, listed: &SeenNetwork) {
        let has_block = |network| self.host.view().blocks.contains_key(&(network, self.host.node));

        if !self.host.network_of(&listed.id).is_some_and(|network| has_block(network.id)) {
            self.host.engine.starting_on = Some(listed.clone());
            self.run_loops();
            self.host.engine.starting_on = None;
        }
    }

    /// Requests an address by the network's pool, and creates an endpoint by the network's id.
    pub(super) fn connect(&mut self, listed: &SeenNetwork) -> Result<Connection, Failure> {
        let pool = pool_of(listed);
        let network = match self.meaning(pool) {
            PoolMeaning::Network(network) => network,
            other => return Err(Failure::Driver(format!("the pool {pool} is {other:?}"))),
        };

        let owner = self.host.view().networks[&network].name.clone();
        if owner != listed.name {
            self.world.record.violate(format!("the pool {pool} of {} gives addresses of {owner}", listed.name));
        }
        if self.host.network_of(&listed.id).is_none_or(|known| known.id != network) {
            return Err(Failure::Driver("the engine's network is no copy".to_owned()));
        }

        let address = self.acquire(network, None)?;
        Ok(Connection { id: self.world.engine_id(), network, address, resolved: None })
    }

    /// Returns an address of the table. The log adds a missing address.
    fn acquire(&mut self, network: NetworkId, address: Option<IpAddr>) -> Result<IpAddr, Failure> {
        for is_last_resort in [false, true] {
            let request = Request { family: Family::V4, address, name: None, is_last_resort };
            if let Answer::Address(offered) = self.record(network, Event::Requested(request))? {
                return Ok(offered);
            }

            let request =
                HoldAddress { network, node: self.host.node, family: Family::V4, address, name: String::new() };
            if self.propose(Command::GrantAddress(GrantAddress { request })).is_err()
                && let Some(address) = address
            {
                self.propose(Command::RecallAddress(RecallAddress { network, address }))?;
            }
        }
        Err(Failure::Driver("the host has no address of the network".to_owned()))
    }

    /// Gives the table a container whose address the table has offered.
    pub(super) fn place(&mut self, container: &Container) -> Result<(), Failure> {
        let Connection { id, network, address, .. } = container.connection.clone();
        let start = Start { engine_id: id.clone(), addresses: vec![address], mac: None };
        let Answer::Endpoint(mut endpoint) = self.record(network, Event::Started(start))? else {
            return Err(Failure::Driver(format!("the table has withdrawn {address}")));
        };
        self.event(format_args!("container {} has {address} of network {network}", container.id));

        let placed = PlaceEndpoint {
            endpoint: endpoint.id,
            epoch: endpoint.epoch,
            name: container.id.clone(),
            container_id: container.id.clone(),
            aliases: Vec::new(),
            sandbox: Sandbox { netns: format!("/run/netns/{id}"), key: id.clone() },
            ifname: "eth0".to_owned(),
            ports: Vec::new(),
            service: endpoint.service.clone(),
        };
        self.record(network, Event::Placed(id, Box::new(placed)))?;

        endpoint.container_id = Some(container.id.clone());
        self.record(network, Event::Labelled(Workload::of(&endpoint, container.labels.clone(), false))).map(drop)
    }

    pub(super) fn disconnect(&mut self, connection: &Connection) {
        // After a failure, the sync loop ends the endpoint as an orphan.
        let _ = self.record(connection.network, Event::Stopped(connection.id.clone()));
    }

    /// Gives endpoints to the running containers that have none.
    pub(super) fn reconnect_all(&mut self) {
        let lost = unconnected(&self.host.view(), self.host.node, &self.host.engine.list());

        for position in 0..self.host.engine.containers.len() {
            let container = &self.host.engine.containers[position];
            if lost.contains_key(&container.connection.id)
                && let Some(connected) = self.reconnect(container.clone())
            {
                self.host.engine.containers[position] = connected;
                self.world.record.count("reconnected containers");
            }
        }
    }

    /// Returns the container with a new endpoint. The container keeps an address that fits its network.
    fn reconnect(&mut self, mut container: Container) -> Option<Container> {
        let network = self.host.network_of(&container.network.id)?;
        let address = container.connection.address;

        container.connection = if !must_move(&self.host.view(), self.host.node, &network, address) {
            self.acquire(network.id, Some(address)).ok()?;
            Connection { network: network.id, resolved: None, ..container.connection }
        } else {
            self.report();
            self.connect(&container.network).ok()?
        };

        self.place(&container).ok()?;
        Some(container)
    }
}
