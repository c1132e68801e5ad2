//! Answers for a starting engine, which requests the subnets of its networks again.
//!
//! If the driver refuses such a subnet, dockerd panics at the network's first endpoint (moby: `reservePools`), and no
//! container of the host starts. The request looks exactly like the request for a new network. So while an engine may
//! be starting, the driver grants every subnet, and defers a refusal until `CreateNetwork`, which only a new network
//! causes. Such a grant reserves nothing in the cluster, and no container gets an endpoint with it.
//!
//! The driver could decline the replay. But after a replay, engines before version 29 allow `--ip` on an automatic
//! subnet, and existing containers depend on that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::timeout;
use tracing::warn;

use super::HANDLER_TIMEOUT;
use crate::daemon::Daemon;
use crate::docker::driver::{parse_address, parse_cidr};
use crate::docker::ipam;
use crate::docker::wire::{CreateNetwork, PoolAddress, RequestPool};
use crate::error::{DaemonError, ErrorKind};

/// Maximum time for the cluster's decision about a subnet. The timeout of the handler would be a refusal, too.
const DECISION_TIMEOUT: Duration = HANDLER_TIMEOUT.saturating_sub(Duration::from_secs(2));

/// Subnets that were granted only to let the engine start.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// True once an engine has loaded the IPAM driver, as each engine does just before its replay.
    is_driver_loaded: AtomicBool,
    /// Deferred refusals, by subnet.
    refusals: Mutex<BTreeMap<IpNet, DaemonError>>,
}

impl Replay {
    /// Records that a new process of the engine has loaded the IPAM driver.
    pub(super) fn begin(&self) {
        self.refusals.lock().clear();
        self.is_driver_loaded.store(true, Ordering::Relaxed);
    }

    /// Returns whether the engine may be starting. An engine serves its API only after the replay.
    fn may_be_starting(&self, daemon: &Daemon) -> bool {
        // Outside a cluster, nothing keeps the version current.
        let is_connected = daemon.try_member().is_some() && !daemon.engine.version().is_empty();
        self.is_driver_loaded.load(Ordering::Relaxed) && !is_connected
    }

    /// Answers as [`ipam::request_pool`], but never refuses a subnet of a starting engine.
    pub(super) async fn request_pool(&self, daemon: &Daemon, request: RequestPool) -> Result<Value, DaemonError> {
        let replayed = parse_cidr(&request.pool).ok().filter(|_| self.may_be_starting(daemon));
        let decision = ipam::request_pool(daemon, request);

        let Some(subnet) = replayed else { return Ok(self.grant(decision.await?)) };
        let refusal = match timeout(DECISION_TIMEOUT, decision).await {
            Ok(Ok(granted)) => return Ok(self.grant(granted)),
            Ok(Err(refusal)) => refusal,
            Err(_) => {
                let message = format!("the cluster has not granted the subnet {subnet} in time");
                DaemonError::new(ErrorKind::NoQuorum, message, "pontoon status may show the reason")
            }
        };

        warn!(%subnet, reason = refusal.message, "Docker keeps a subnet, but containers cannot use the subnet now");
        self.refusals.lock().insert(subnet, refusal);
        Ok(ipam::pool(subnet))
    }

    /// Returns the answer for a subnet that the cluster has granted.
    fn grant(&self, subnet: IpNet) -> Value {
        self.refusals.lock().remove(&subnet);
        ipam::pool(subnet)
    }

    /// Answers as [`ipam::request_address`], but confirms the addresses that a starting engine has in a refused subnet.
    /// The engine's network then works again as soon as the host is back in its cluster.
    pub(super) async fn request_address(&self, daemon: &Daemon, request: PoolAddress) -> Result<Value, DaemonError> {
        let subnet = parse_cidr(&request.pool_id)?;
        let refusal = self.refusals.lock().get(&subnet).cloned();

        if let Some(refusal) = refusal
            && self.may_be_starting(daemon)
            && !has_network(daemon, subnet)
        {
            if request.address.is_empty() {
                return Err(refusal);
            }
            return Ok(ipam::address_in(subnet, parse_address(&request.address)?));
        }

        ipam::request_address(daemon, request).await
    }

    /// Returns the deferred refusal of a new network's subnet, if any.
    pub(super) fn check_new(&self, daemon: &Daemon, request: &CreateNetwork) -> Result<(), DaemonError> {
        for subnet in request.subnets().flat_map(|data| parse_cidr(&data.pool)) {
            // The copy of a cluster's network needs no claim, so an earlier refusal of its subnet says nothing.
            if !has_network(daemon, subnet)
                && let Some(refusal) = self.refusals.lock().remove(&subnet)
            {
                return Err(refusal);
            }
        }
        Ok(())
    }
}

/// Returns whether a network of the cluster has a subnet.
fn has_network(daemon: &Daemon, subnet: IpNet) -> bool {
    daemon.try_member().is_some_and(|member| member.store().state().network_with_subnet(subnet).is_some())
}
