//! The interface for the engines that call `pontoon` as a plugin (docs/decisions/runtimes.md). The adapters `podman` and
//! `cni` know the habits of these engines, and this module knows the table.
//!
//! The plugin makes one call to the daemon. The adapter adds the labels, and this module writes the row. The reconcile
//! loop then does what Docker does itself: it places the interface, gives a way out, and forwards the ports.
//!
//! - `search`: notices such an engine
//! - `start`: puts a container on a network
//! - `departures`: keeps the interface of a container until its processes have ended
//! - `details`: gives the labels of the containers to the features

mod departures;
pub(crate) mod details;
pub(crate) mod search;
mod start;

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::features::preflight::check_port;
use pontoon_store::model::container::Health;
use pontoon_store::model::level::RUNTIMES;
use pontoon_store::model::object::{Endpoint, Network, Sandbox};
use pontoon_store::model::owner::Runtime;
use pontoon_store::model::rejection::Reason;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

pub(crate) use self::departures::Departures;
pub(crate) use self::start::{NewContainer, start};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::endpoints::local::Turn;
use crate::member::{Member, life_cycle};
use crate::start::Starting;

/// Maximum time for which a call waits for the table of a node that has just joined.
const TABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The interface of a container on a network.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(crate) runtime: Runtime,
    /// Name of the network.
    pub(crate) network: String,
    pub(crate) container_id: String,
    pub(crate) ifname: String,
}

/// The facts about a starting container that an adapter has learned from its engine.
#[derive(Debug, Clone, Default)]
pub(crate) struct Described {
    /// Name, for a call without one.
    pub(crate) name: Option<String>,
    /// Further names.
    pub(crate) aliases: Vec<String>,
    pub(crate) record: ContainerRecord,
    /// Health until the adapter reports another one.
    pub(crate) health: Option<Health>,
}

impl Interface {
    /// Waits for the end of the interface's earlier calls. A start goes on after the death of its caller, and the stop
    /// that follows must find its row.
    pub(crate) async fn take_turn(&self, member: &Member) -> Vec<OwnedMutexGuard<()>> {
        let turn = Turn::Interface { container_id: self.container_id.clone(), network: self.network.clone() };
        member.local_endpoints.take_turns([turn].into()).await
    }

    /// Returns the endpoint of the running container.
    fn endpoint(&self, member: &Member) -> Option<Endpoint> {
        // Podman has one interface for each network, and a repair does not know its name.
        let takes_any = self.runtime == Runtime::Podman;

        let view = member.view();
        let is_meant = |own: &&Endpoint| {
            own.runtime == Some(self.runtime)
                && own.container_id.as_ref() == Some(&self.container_id)
                && own.placement.as_ref().is_some_and(|placement| takes_any || placement.ifname == self.ifname)
                && view.networks.get(&own.network).is_some_and(|network| network.name == self.network)
        };

        view.endpoints_of_node(member.node()).find(is_meant).cloned()
    }
}

/// Returns the record of a container that has a row, running or stopped.
pub(crate) fn known_record(member: &Member, container_id: &str) -> Option<Arc<ContainerRecord>> {
    let table = member.table().current();
    let row = table.runtime_rows().find(|row| row.endpoint.container_id.as_deref() == Some(container_id))?;

    Some(ContainerRecord::of(row, &member.containers.records.all()))
}

/// Returns the network with a name, if containers can start there.
pub(crate) async fn usable_network(daemon: &Daemon, member: &Member, name: &str) -> Result<Network, DaemonError> {
    member.containers.note_runtime();
    let find = || member.view().network_named(name).filter(|network| !network.provisional).cloned();

    // Another host may have created the network a moment ago.
    if find().is_none() {
        let _ = daemon.engine.quorum.unless_lost(member.refresh()).await;
    }
    let network = find().ok_or_else(|| {
        let hint = format!("see pontoon network ls, or run {}", ShellCommand::new("pontoon network create").arg(name));
        DaemonError::new(Reason::NetworkNotFound, format!("the cluster has no network {name:?}"), hint)
    })?;

    if !member.replica().has_level(RUNTIMES) {
        let message = "a pontoond of the cluster is too old for the containers of podman and CNI";
        return Err(DaemonError::new(ErrorKind::FeatureLevel, message, "see pontoon upgrade check"));
    }
    member.view().check_usable(network.id, member.node())?;
    check_port(&member.view(), network.id, member.node())?;

    if timeout(TABLE_TIMEOUT, member.changes().wait_for(|_| member.table().exists())).await.is_err() {
        let message = "this host has no table of containers, and needs a majority for it";
        return Err(DaemonError::new(ErrorKind::NoQuorum, message, "see pontoon status"));
    }
    Ok(network)
}

/// Takes a container off a network. Does nothing for an unknown container.
pub(crate) async fn stop(member: &Member, interface: &Interface) -> Result<(), DaemonError> {
    let _turn = interface.take_turn(member).await;
    let Some(endpoint) = interface.endpoint(member) else { return Ok(()) };

    end(member, &endpoint).await
}

async fn end(member: &Member, endpoint: &Endpoint) -> Result<(), DaemonError> {
    life_cycle::stop(member, endpoint).await?;
    member.table().wait_reported(endpoint).await;
    Ok(())
}

/// Returns the endpoint of a container, after a pass has found or repaired its interfaces.
pub(crate) async fn check(member: &Member, interface: &Interface, sandbox: &Sandbox) -> Result<Endpoint, DaemonError> {
    let endpoint = interface.endpoint(member).filter(|own| own.is_in(&sandbox.key)).ok_or_else(|| {
        let Interface { container_id, ifname, network, .. } = interface;
        let message = format!("container {container_id:?} has no interface {ifname:?} on network {network:?}");
        DaemonError::new(Reason::EndpointNotFound, message, "restart the container")
    })?;

    // No pass runs until a peer has confirmed the data folder, and an engine destroys a container that fails the check.
    if !member.store().may_be_older() {
        let report = member.reconciler.pass_for([endpoint.id]).await?;
        // A failed step of the host is no reason to destroy a container.
        if !member.direct_kernel.interfaces(sandbox)?.contains(&interface.ifname) {
            life_cycle::made(member, &endpoint, &report).map_err(|mut error| {
                error.hint = "see pontoon status, and restart the container".to_owned();
                error
            })?;
        }
    }
    Ok(endpoint)
}

/// Ends a runtime's containers on a network that are not listed, and whose namespaces are gone. A list alone proves
/// nothing, because several engines can use one plugin.
pub(crate) async fn collect(
    daemon: &Daemon,
    member: &Member,
    runtime: Runtime,
    network: &str,
    listed: &[String],
) -> Result<(), DaemonError> {
    let Some(network) = member.view().network_named(network).map(|found| found.id) else { return Ok(()) };
    let is_unlisted = |own: &Endpoint| {
        own.network == network && own.runtime == Some(runtime) && !own.container_id.iter().any(|id| listed.contains(id))
    };

    Starting { daemon, member, network }.end_vanished(is_unlisted).await
}
