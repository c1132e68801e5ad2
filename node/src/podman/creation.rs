//! `podman network create`. Podman tells no removal, so the network lasts until `pontoon network rm`.

use pontoon_rules::engine::podman::networks::PodmanNetwork;
use pontoon_rules::features::{policy, preflight};
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, CreateNetwork, Outcome};
use pontoon_store::model::object::Network;
use pontoon_store::model::rejection::Reason;

use crate::daemon::Daemon;
use crate::docker;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::containers::removal;

/// Creates a network in the cluster, or joins the network with its name. Returns the content of podman's file.
pub(crate) async fn create_network(
    daemon: &Daemon,
    member: &Member,
    json: &str,
    origin: Option<&Origin>,
) -> Result<String, DaemonError> {
    let given: PodmanNetwork = serde_json::from_str(json).map_err(|error| {
        let message = format!("cannot read podman's network: {error}");
        DaemonError::new(Reason::InvalidName, message, "use podman network create -d pontoon NAME")
    })?;
    let wanted = given.command(docker::network_settings(&given.driver_options()?)?, &daemon.name())?;

    // Without a majority, Compose still gets the network of its last `up`.
    let refreshed = daemon.engine.quorum.unless_lost(member.refresh()).await;
    let find = || member.view().network_named(&given.name).filter(|network| !network.provisional).cloned();
    let join = |existing: Network| given.check_fits(&member.view(), &existing, wanted.clone()).map(|()| existing);

    let network = match (find(), refreshed) {
        (Some(existing), _) => join(existing)?,
        (None, Err(error)) => {
            let message = format!("a new network of podman needs a majority: {}", error.message);
            return Err(DaemonError { message, ..error });
        }
        (None, Ok(())) => match create(daemon, member, wanted.clone(), origin).await {
            // Another host has run the same command.
            Err(error) if error.is(Reason::NetworkNameTaken) => {
                member.refresh().await?;
                join(find().ok_or(error)?)?
            }
            created => created?,
        },
    };
    serde_json::to_string(&given.completed(&network)).map_err(|error| DaemonError::bug(error.to_string()))
}

async fn create(
    daemon: &Daemon,
    member: &Member,
    wanted: CreateNetwork,
    origin: Option<&Origin>,
) -> Result<Network, DaemonError> {
    preflight::check_name(&wanted.name)?;
    preflight::check_labels(&wanted.labels)?;
    preflight::check_encryption(&member.view(), wanted.encrypted, "--label pontoon.encrypted=false")?;
    policy::check_level(&member.view(), &wanted.labels)?;

    // The cluster compares the subnets with this host's newest routes.
    docker::report_host(daemon, member).await?;
    removal::wait_for_releases(member).await;

    match member.propose(Command::CreateNetwork(wanted), origin).await {
        Ok(Outcome::Network(network)) => Ok(network),
        Ok(other) => Err(DaemonError::unexpected(&other)),
        Err(error) if error.is(Reason::RouteOverlap) => {
            Err(DaemonError { hint: "use another subnet, or pontoon network create --force".to_owned(), ..error })
        }
        Err(error) => Err(error),
    }
}
