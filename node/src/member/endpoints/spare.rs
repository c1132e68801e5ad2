//! Creates this node's spares and gives them back, and recalls the spares whose addresses a container requests.

use std::net::IpAddr;
use std::time::Duration;

use pontoon_store::model::admin::Origin;
use pontoon_store::model::block::RecallAddress;
use pontoon_store::model::command::{BLOCKS, Command, Outcome};
use pontoon_store::model::id::{EndpointId, Epoch, NetworkId};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::spare::MAX_SPARES;
use tokio::time::{Instant, sleep};

use crate::error::DaemonError;
use crate::member::Member;

/// Maximum time to wait for another node to give a spare back. A node that works needs some 20 ms.
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before another request for the address of a recalled spare.
const RETRY_DELAY: Duration = Duration::from_millis(25);

impl Member {
    /// Creates the spares that this node lacks on a network.
    pub(crate) async fn create_spares(&self, network: NetworkId) -> Result<(), DaemonError> {
        for _ in 0..MAX_SPARES {
            if !self.lacks_spare(network) {
                break;
            }

            match self.propose(Command::CreateSpare { network, node: self.node() }, None).await {
                Ok(_) => {}
                Err(error) if error.is_unanswered() => return Err(error),
                // The node has enough spares, or can have none. Containers start without a spare too.
                Err(_) => break,
            }
        }
        Ok(())
    }

    fn lacks_spare(&self, network: NetworkId) -> bool {
        let state = self.store().state();
        state.networks.get(&network).is_some_and(|network| state.lacks_spare(network, self.node()))
    }

    /// Proposes a command that requests addresses of a network, like [`Self::propose_until`]. If a block or a spare has
    /// one of the addresses, recalls the address and tries again.
    pub(crate) async fn propose_with_addresses(
        &self,
        end: Instant,
        (network, addresses): (NetworkId, &[IpAddr]),
        command: Command,
        origin: Option<&Origin>,
    ) -> Result<Outcome, DaemonError> {
        let mut recalled_until = None;
        loop {
            let answer = self.propose_until(end, command.clone(), origin).await;

            // The nodes return their unused addresses by themselves when a network fills.
            let is_full = answer.as_ref().is_err_and(|error| error.is(Reason::NetworkFull));
            let expects_returns = is_full && self.store().state().block_holders(network).next().is_some();
            let is_taken = answer.as_ref().is_err_and(|error| error.is(Reason::AddressTaken));
            if !expects_returns && !is_taken {
                return answer;
            }

            match recalled_until {
                None => {
                    let may_become_free = expects_returns || self.recall(end, network, addresses).await;
                    if !may_become_free {
                        return answer;
                    }
                    recalled_until = Some(Instant::now() + RECALL_TIMEOUT);
                }
                Some(until) if Instant::now() < until => sleep(RETRY_DELAY).await,
                Some(_) => return answer,
            }
        }
    }

    /// Proposes any command. Recalls the spares whose addresses a service or a movable address requests.
    pub(crate) async fn propose_reserving(
        &self,
        end: Instant,
        command: Command,
        origin: Option<&Origin>,
    ) -> Result<Outcome, DaemonError> {
        let (network, addresses) = match &command {
            Command::CreateService(new) => (new.network, new.addresses.clone()),
            Command::CreateMovable(new) => (new.network, new.addresses.clone()),
            _ => return self.propose_until(end, command, origin).await,
        };
        self.propose_with_addresses(end, (network, &addresses), command, origin).await
    }

    /// Removes a spare or a stopped endpoint of this node. Succeeds if the endpoint has already ended.
    pub(crate) async fn give_back(
        &self,
        end: Instant,
        (endpoint, epoch): (EndpointId, Epoch),
        origin: Option<&Origin>,
    ) -> Result<(), DaemonError> {
        // Write to the journal first: after the removal, another endpoint may get the address.
        self.local_endpoints.journal.give_up(endpoint, epoch).await?;

        match self.propose_until(end, Command::RemoveEndpoint { endpoint, epoch }, origin).await {
            Err(error) if !error.is_over() => Err(error),
            _ => Ok(()),
        }
    }

    /// Recalls these addresses from blocks and spares. Returns whether there were any.
    async fn recall(&self, end: Instant, network: NetworkId, addresses: &[IpAddr]) -> bool {
        let mut found = false;
        for &address in addresses {
            if self.store().state().has_level(BLOCKS) {
                let recall = Command::RecallAddress(RecallAddress { network, address });
                found |= self.propose_until(end, recall, None).await.is_ok();
                continue;
            }

            let recalled = self.propose_until(end, Command::RecallSpare { network, address }, None).await;
            let Ok(Outcome::Endpoint(spare)) = recalled else { continue };
            found = true;

            // The sync loop ends recalled spares, but only while the engine runs. After a failure here, the caller gets
            // the refusal of the address.
            if spare.node == self.node() {
                let _ = self.give_back(end, (spare.id, spare.epoch), None).await;
            }
        }
        found
    }
}
