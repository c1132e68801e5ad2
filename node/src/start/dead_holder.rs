//! Names `pontoon node takeover` in the error of a start that needs the address or the MAC of a silent host.

use std::net::IpAddr;
use std::time::Duration;

use pontoon_rules::containers::takeover::DeadHost;
use pontoon_store::model::id::{Mac, NetworkId, NodeId};
use pontoon_store::model::level::TAKEOVERS;
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::takeover::AddressOwner;
use pontoon_store::rt::timeout;

use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::peers::hosts;

/// Maximum time for the test of a host that has failed a moment ago, after the wait for an address. A handler has 9 s.
const TEST_TIMEOUT: Duration = Duration::from_millis(2500);
/// Maximum time for the same test after the refusal of a MAC, which comes at once.
const EARLY_TEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Advice for a chosen address on a draft.
const DRAFT_HINT: &str = "this host has created the network without a majority: choose no address, or one of \
    `pontoon lease ls --state spare --stale`, or start the container when the majority is back";

/// Adds the advice to the refusal of a chosen or reserved address.
pub(super) async fn advise_on_address(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    address: Option<IpAddr>,
    error: DaemonError,
) -> DaemonError {
    // No other host has an address of a draft, so a takeover would change nothing.
    let is_draft = member.view().networks.get(&network).is_some_and(|network| network.draft);
    if is_draft && address.is_some() && error.is_unanswered() {
        return DaemonError { hint: DRAFT_HINT.to_owned(), ..error };
    }

    advise(daemon, member, network, address, error, TEST_TIMEOUT).await
}

async fn advise(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    address: Option<IpAddr>,
    error: DaemonError,
    test_timeout: Duration,
) -> DaemonError {
    let Some(address) = address else { return error };
    let owner = member.view().owner_of(network, address);

    let suspect = match owner {
        AddressOwner::Engine(node) => Some(node).filter(|node| *node != member.node()),
        AddressOwner::Nobody if error.is_unanswered() => only_outage(member),
        _ => None,
    };
    let Some(suspect) = suspect else { return error };

    let is_silent = member.paths().dead_hosts().contains(&suspect)
        || timeout(test_timeout, hosts::is_silent(member, &daemon.slot, suspect)).await.unwrap_or(false);

    let view = member.view();
    let Some(host) = view.nodes.get(&suspect).filter(|_| is_silent && view.has_level(TAKEOVERS)) else { return error };
    let advice = DeadHost::new(&view, member.node(), host).advice(network, address);
    DaemonError { hint: format!("{advice}; otherwise {}", error.hint), ..error }
}

/// Adds the advice to the refusal of a chosen MAC.
pub(crate) async fn advise_on_mac(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    mac: Option<Mac>,
    error: DaemonError,
) -> DaemonError {
    let address_of_holder = |mac| member.view().endpoint_with_mac(network, mac)?.addresses.first().copied();
    let address = mac.filter(|_| error.is(Reason::MacTaken)).and_then(address_of_holder);

    advise(daemon, member, network, address, error, EARLY_TEST_TIMEOUT).await
}

/// Returns the only node that does not answer. No other node can have got an unused address unseen.
fn only_outage(member: &Member) -> Option<NodeId> {
    let outages = member.paths().outages();
    outages.keys().next().copied().filter(|_| outages.len() == 1)
}
