//! The addresses and the endpoint of a starting container. The table answers; the log only adds a missing address.

use std::net::IpAddr;
use std::time::Duration;

use pontoon_rules::containers::table::{Answer, Event, Request, Start};
use pontoon_rules::engine::may_have_again;
use pontoon_rules::features::preflight::check_port;
use pontoon_store::model::block::{Block, GrantAddress};
use pontoon_store::model::command::{BLOCKS, Command, HoldAddress, Outcome, PlaceEndpoint};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::model::owner::Owner;
use pontoon_store::model::rejection::Reason;
use tokio::time::{Instant, sleep, timeout};

use super::address_wait::AddressWait;
use super::driver::connected_socket;
use super::{dead_holder, starter};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::{Member, WRITE_DEADLINE};

/// Delay before a second grant. The node may just be returning the address of the first grant.
const REGRANT_DELAY: Duration = Duration::from_millis(25);
/// Maximum time for the first report on a new network. A full network gives no block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The start of a container on one network.
pub(super) struct Starting<'a> {
    pub(super) daemon: &'a Daemon,
    pub(super) member: &'a Member,
    pub(super) network: NetworkId,
}

impl Starting<'_> {
    /// Answers the engine's request for an address. Engines before version 29 tell no name.
    pub(super) async fn address(
        &self,
        family: Family,
        address: Option<IpAddr>,
        name: Option<&str>,
    ) -> Result<IpAddr, DaemonError> {
        let Self { daemon, member, network } = *self;
        if address.is_none() {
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
        self.end_vanished(|holder| holder.addresses.iter().any(|own| start.addresses.contains(own))).await?;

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

    /// Waits for the block of a network that was created a moment ago. The log would otherwise grant the lowest free
    /// address, which another container may have had before `docker compose down`.
    async fn wait_for_block(&self) {
        let Self { daemon, member, network } = *self;
        let is_due = || {
            let replica = member.replica();
            let gets_block = replica.has_level(BLOCKS) && replica.is_small() && replica.networks.contains_key(&network);
            let has_block = |block: &Block| block.reports > 0 || !block.without_engine;
            gets_block && !replica.blocks.get(&(network, member.node())).is_some_and(has_block)
        };

        if connected_socket(daemon).is_some() && !daemon.engine.quorum.is_lost() {
            let _ = timeout(BLOCK_TIMEOUT, member.changes().wait_for(|_| !is_due())).await;
        }
    }

    /// Returns the name of the container that asks for any address, if the name is certain.
    async fn find_name(&self) -> Result<Option<String>, DaemonError> {
        let Self { daemon, member, network } = *self;

        // At a boot, each container that ran before may be the one that starts.
        if connected_socket(daemon).is_none() {
            self.end_vanished(Endpoint::is_placed).await?;
        }
        self.restore_past(None).await?;

        Ok(starter::with_any_address(daemon, member, network).await)
    }

    /// Keeps the addresses from before a `docker compose down` for all new containers, so that none gets another's.
    async fn restore_past(&self, name: Option<&str>) -> Result<(), DaemonError> {
        let fresh = self.daemon.engine.starts.never_started();
        let names = fresh.values().map(String::as_str).chain(name).collect();

        self.member.table().restore_past(self.network, names).await
    }

    /// Ends the selected endpoints whose containers ran when the host went down. The collector may come too late.
    async fn end_vanished(&self, is_selected: impl Fn(&Endpoint) -> bool) -> Result<(), DaemonError> {
        let member = self.member;
        let selected: Vec<Endpoint> = {
            let state = member.view();
            let own = state.reported_endpoints(self.network, member.node());
            own.filter(|own| own.owner() == Owner::Engine && own.is_up() && is_selected(own)).cloned().collect()
        };

        // No pass runs while the data folder may be an old copy.
        if selected.is_empty() || member.store().may_be_older() {
            return Ok(());
        }

        let ids: Vec<_> = selected.iter().map(|own| own.id).collect();
        let pass = member.reconciler.pass_for(ids).await?;
        for endpoint in selected.iter().filter(|own| pass.vanished.contains_key(&own.id)) {
            member.table().record_stop(endpoint).await?;
        }
        Ok(())
    }

    /// Returns an address that the table now offers to the container.
    async fn acquire(&self, mut request: Request) -> Result<IpAddr, DaemonError> {
        let Self { daemon, member, network } = *self;
        member.table().ask_for_takeovers(&daemon.slot).await;

        let mut address_wait = AddressWait::new();
        let mut has_asked = false;
        request.is_last_resort = daemon.engine.quorum.is_lost();

        loop {
            let address = match member.table().record(network, Event::Requested(request.clone())).await? {
                Answer::Address(address) => return Ok(address),
                Answer::Lacks(address) => address,
                other => return Err(unexpected(&other)),
            };

            if has_asked {
                sleep(REGRANT_DELAY).await;
            }
            has_asked = true;

            let name = request.name.clone().unwrap_or_default();
            let wanted = HoldAddress { network, node: member.node(), family: request.family, address, name };
            let refusal = match self.grant(&wanted).await {
                Ok(Outcome::Lease(held)) => return Ok(held.address),
                Ok(_) => continue,
                Err(refusal) => refusal,
            };

            // In a full network, only a restarted container may take the address of a stopped one.
            let is_restart = refusal.is(Reason::NetworkFull) && daemon.engine.starts.fresh().is_none();
            if refusal.is_unwritten() || is_restart {
                let last_resort = Event::Requested(Request { is_last_resort: true, ..request.clone() });
                if let Answer::Address(address) = member.table().record(network, last_resort).await? {
                    return Ok(address);
                }
            }

            if let Err(error) = address_wait.wait(member, &wanted, refusal).await {
                return Err(dead_holder::advise_on_address(daemon, member, network, address, error).await);
            }
        }
    }

    /// Returns an address with its last known holder, for an error.
    fn describe(&self, address: IpAddr) -> String {
        let state = self.member.view();
        let holder = state.endpoint_with_address(self.network, address);

        if let Some(holder) = holder
            && let Some(node) = state.nodes.get(&holder.node)
        {
            return format!("{address}, which {} on {} has", holder.name, node.name);
        }
        address.to_string()
    }

    /// Asks the log for one more address in the block. A node without a table gets a lease instead.
    async fn grant(&self, wanted: &HoldAddress) -> Result<Outcome, DaemonError> {
        let quorum = &self.daemon.engine.quorum;
        let end = Instant::now() + quorum.timeout(WRITE_DEADLINE);
        let command = if self.member.table().exists() {
            Command::GrantAddress(GrantAddress { request: wanted.clone() })
        } else {
            Command::HoldAddress(wanted.clone())
        };

        match self.member.propose_with_addresses(end, (self.network, wanted.address.as_slice()), command, None).await {
            Err(error) if error.is_unanswered() => {
                quorum.mark_lost();

                let lack = match wanted.address {
                    Some(address) => self.describe(address),
                    None => "an unused address".to_owned(),
                };
                let message = format!("this host lacks {lack}, and needs a majority to get it: {}", error.message);
                Err(DaemonError { message, ..error })
            }
            answer => answer,
        }
    }
}

fn unexpected(answer: &Answer) -> DaemonError {
    DaemonError::bug(format!("the table of containers returned an unexpected answer: {answer:?}"))
}
