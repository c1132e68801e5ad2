//! Recalls a requested address from the block of a node, or from a spare of an earlier release, and waits for a
//! cooling one.

use std::net::IpAddr;
use std::time::Duration;

use pontoon_rules::engine::is_cooling;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::block::RecallAddress;
use pontoon_store::model::command::{BLOCKS, Command, Outcome};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::{Instant, sleep};

use crate::error::DaemonError;
use crate::member::{Member, WRITE_DEADLINE};

/// Maximum time to wait for another node to give an address back. A node that works needs some 20 ms.
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before another request for a recalled address.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Maximum time for which a command waits for a cooling address. While a node is silent, an address cools for a minute.
const COOLING_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before another request for a cooling address.
const COOLING_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Member {
    /// Proposes a user's command like [`Self::propose_with_addresses`], and waits for the end of a cooling that causes a
    /// refusal. Each attempt has its own deadline.
    pub(crate) async fn propose_after_cooling(
        &self,
        (network, addresses): (NetworkId, &[IpAddr]),
        command: Command,
        origin: Option<&Origin>,
    ) -> Result<Outcome, DaemonError> {
        let give_up = Instant::now() + COOLING_TIMEOUT;
        let is_any_cooling = || is_cooling(&self.replica(), network, None);
        let is_wanted_cooling = || addresses.iter().any(|own| is_cooling(&self.replica(), network, Some(*own)));

        loop {
            // The cooling can end between the refusal and the test after it.
            let was_wanted_cooling = is_wanted_cooling();
            let was_any_cooling = is_any_cooling();
            let end = Instant::now() + WRITE_DEADLINE;
            let refusal = match self.propose_with_addresses(end, (network, addresses), command.clone(), origin).await {
                Err(error) if error.is(Reason::AddressTaken) || error.is(Reason::NetworkFull) => error,
                answer => return answer,
            };

            // Another host may have released the address a moment ago. The refusal stands without a fresh replica.
            let _ = self.refresh().await;
            let may_become_free = if refusal.is(Reason::NetworkFull) {
                was_any_cooling || is_any_cooling()
            } else {
                was_wanted_cooling || is_wanted_cooling()
            };
            if !may_become_free || Instant::now() >= give_up {
                return Err(refusal);
            }
            sleep(COOLING_RETRY_DELAY).await;
        }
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
            let expects_returns = is_full && self.replica().block_holders(network).next().is_some();
            let is_taken = answer.as_ref().is_err_and(|error| error.is(Reason::AddressTaken));
            if !expects_returns && !is_taken {
                return answer;
            }

            match recalled_until {
                None => {
                    let may_become_free = expects_returns || self.recall(end, network, addresses).await;
                    if !may_become_free {
                        return answer.map_err(|error| self.with_cooling_hint(error, network, addresses));
                    }
                    recalled_until = Some(Instant::now() + RECALL_TIMEOUT);
                }
                Some(until) if Instant::now() < until => sleep(RETRY_DELAY).await,
                Some(_) => return answer,
            }
        }
    }

    /// Replaces the hint for a cooling address. The refusal names only the longest time.
    fn with_cooling_hint(&self, error: DaemonError, network: NetworkId, addresses: &[IpAddr]) -> DaemonError {
        if !addresses.iter().any(|address| is_cooling(&self.replica(), network, Some(*address))) {
            return error;
        }

        let hint = "try again in 6 s: the address is free by then if all ready nodes answer; or ask for another one";
        DaemonError { hint: hint.to_owned(), ..error }
    }

    /// Proposes any command. Recalls the addresses that a service or a movable address requests.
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

    /// Recalls these addresses from blocks and spares. Returns whether there were any.
    async fn recall(&self, end: Instant, network: NetworkId, addresses: &[IpAddr]) -> bool {
        let mut found = false;
        for &address in addresses {
            let recall = if self.replica().has_level(BLOCKS) {
                Command::RecallAddress(RecallAddress { network, address })
            } else {
                Command::RecallSpare { network, address }
            };
            found |= self.propose_until(end, recall, None).await.is_ok();
        }
        found
    }
}
