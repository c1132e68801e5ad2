//! Docker's calls for the addresses and the endpoint of a starting container.

use std::net::IpAddr;

use pontoon_rules::containers::table::{Answer, Event, Request, Start};
use pontoon_rules::engine::may_have_again;
use pontoon_rules::features::preflight::check_port;
use pontoon_store::model::command::PlaceEndpoint;
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::rt::Instant;

use super::driver::connected_socket;
use super::starter;
use crate::error::DaemonError;
use crate::member::WRITE_DEADLINE;
use crate::start::{Starting, dead_holder, unexpected};

impl Starting<'_> {
    /// Answers the engine's request for an address. Engines before version 29 tell no name.
    pub(super) async fn address(
        &self,
        family: Family,
        address: Option<IpAddr>,
        name: Option<&str>,
    ) -> Result<IpAddr, DaemonError> {
        let Self { daemon, member, network } = *self;
        if address.is_none() && connected_socket(daemon).is_some() {
            self.wait_for_block().await;
        }

        let name = match (name, address) {
            (None, Some(address)) => starter::with_chosen_address(daemon, member, network, address).await,
            (None, None) => self.find_name().await?,
            (Some(name), _) => {
                self.restore_past(Some(name)).await?;
                Some(daemon.engine.starts.earlier_name(name))
            }
        };

        // A restarted engine requests the reserved addresses, and those of its running containers, again.
        let known_name = name.as_deref().unwrap_or_default();
        match address {
            Some(own) if may_have_again(&member.view(), member.node(), network, own, known_name) => return Ok(own),
            Some(_) => {}
            None => check_port(&member.view(), network, member.node())?,
        }

        self.acquire(Request { family, address, name, is_last_resort: false }).await
    }

    /// Creates the endpoint. The engine can have left out the address of a family.
    pub(super) async fn endpoint(&self, mut start: Start) -> Result<Endpoint, DaemonError> {
        let Self { daemon, member, network } = *self;
        check_port(&member.view(), network, member.node())?;
        self.end_vanished(|holder| {
            holder.network == network && holder.addresses.iter().any(|own| start.addresses.contains(own))
        })
        .await?;

        let subnets = member.view().networks.get(&network).map(|known| known.subnets.clone()).unwrap_or_default();
        for family in subnets.iter().map(|subnet| Family::of(subnet.cidr.addr())) {
            if start.addresses.iter().all(|address| Family::of(*address) != family) {
                start.addresses.push(self.address(family, None, None).await?);
            }
        }
        start.addresses.sort();

        loop {
            let end = Instant::now() + daemon.engine.quorum.timeout(WRITE_DEADLINE);
            let answer = match member.table().record_until(end, network, Event::Started(start.clone())).await {
                Ok(answer) => answer,
                Err(error) => return Err(dead_holder::advise_on_mac(daemon, member, network, start.mac, error).await),
            };

            match answer {
                Answer::Endpoint(endpoint) => return Ok(*endpoint),
                // The request was before a restart of the daemon, or has passed for that of a restarted engine.
                Answer::Lacks(Some(missing)) => {
                    let name = starter::with_chosen_address(daemon, member, network, missing).await;
                    let address = Some(missing);
                    self.acquire(Request { family: Family::of(missing), address, name, is_last_resort: false }).await?;
                }
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// Repeats the start of a running container in the table. The reconcile loop then creates the interface in its place.
    pub(super) async fn repeat(
        &self,
        name: &str,
        start: Start,
        placed: impl FnOnce(&Endpoint) -> PlaceEndpoint,
    ) -> Result<(), DaemonError> {
        for &address in &start.addresses {
            self.address(Family::of(address), Some(address), Some(name)).await?;
        }

        let engine_id = start.engine_id.clone();
        let new = self.endpoint(start).await?;
        self.member.table().record(self.network, Event::Placed(engine_id, Box::new(placed(&new)))).await?;

        self.member.reconciler.pass_for([new.id]).await?;
        Ok(())
    }

    /// Returns the name of the container that asks for any address, if the name is certain.
    async fn find_name(&self) -> Result<Option<String>, DaemonError> {
        let Self { daemon, member, network } = *self;

        // At a boot, each container that ran before may be the one that starts.
        if connected_socket(daemon).is_none() {
            self.end_vanished(|own| own.network == network && own.is_placed()).await?;
        }
        self.restore_past(None).await?;

        Ok(starter::with_any_address(daemon, member, network).await)
    }

    /// Keeps the addresses from before a `docker compose down` for all new containers, so that none gets another's.
    async fn restore_past(&self, name: Option<&str>) -> Result<(), DaemonError> {
        let Self { daemon, member, network } = *self;
        if !member.table().has_past(network) {
            return Ok(());
        }

        let created = starter::all_created(daemon).await;
        let names = created.values().map(String::as_str).chain(name).collect();
        member.table().restore_past(network, names).await
    }
}
