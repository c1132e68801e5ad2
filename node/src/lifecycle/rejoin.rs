//! The move of an old host into the cluster that was recovered without it.

use std::collections::BTreeSet;

use futures::future::join_all;
use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::hosts::{MAX_TESTS, Outage};
use pontoon_store::model::command::Command;
use pontoon_store::model::host_link::Exposure;
use pontoon_store::model::id::{ClusterId, NodeId};
use pontoon_store::model::object::Labels;
use pontoon_store::model::owner::Owner;
use tracing::info;

use super::clean_up;
use crate::daemon::Daemon;
use crate::docker::rejoin::OldNetwork;
use crate::error::DaemonError;
use crate::identity::DataDir;
use crate::member::Member;
use crate::member::monitors::hosts::recovered_cluster;
use crate::member::objects::find_network;
use crate::services::expose;

/// Everything that a host takes along.
pub(super) struct Belongings {
    labels: Labels,
    networks: Vec<OldNetwork>,
    /// Settings of `pontoon expose`, with the name of their network.
    exposures: Vec<(String, Exposure)>,
    /// Warnings about the things that stay behind.
    warnings: Vec<String>,
}

/// Returns the clusters that other nodes have recovered from this member's cluster. Asks the nodes now, because a host
/// that has just started has tested no node yet.
pub(super) async fn successors(member: &Member) -> BTreeSet<ClusterId> {
    let outages = member.outages();
    let mut others: Vec<NodeId> = member.store().state().nodes.keys().copied().collect();
    others.retain(|node| *node != member.node());
    others.sort_by_key(|node| outages.get(node) != Some(&Outage::Recovered));

    let answers = join_all(others.into_iter().take(MAX_TESTS).map(|node| recovered_cluster(member, node))).await;
    answers.into_iter().flatten().collect()
}

/// Completes a request with the settings that this node has in its old cluster.
pub(super) fn with_old_settings(member: &Member, mut request: v1::JoinRequest) -> v1::JoinRequest {
    let Some(old) = member.store().state().nodes.get(&member.node()).cloned() else { return request };

    if request.name.is_empty() {
        request.name = old.name;
    }
    if request.advertise.is_empty() {
        request.advertise = old.advertise.to_string();
    }
    if request.data_addr.is_empty() && old.data_addr != old.advertise.ip() {
        request.data_addr = old.data_addr.to_string();
    }
    request.voter_only |= old.voter_only;
    request.behind_nat |= old.behind_nat;
    request
}

/// Ends the old membership. The engine keeps its networks and containers.
pub(super) async fn depart(daemon: &Daemon, data: &mut DataDir, member: &Member) -> Result<Belongings, DaemonError> {
    daemon.set_member(None);
    let mut belongings = Belongings::of(member);

    // The new cluster may have given the old addresses and VNIs to others.
    if let Some(linux) = member.stop().await {
        belongings.warnings.extend(clean_up(linux).await);
    }
    daemon.names.give_back();
    data.leave(false)?;

    info!(cluster = %member.cluster(), "left the cluster from before a recovery");
    Ok(belongings)
}

impl Belongings {
    fn of(member: &Member) -> Self {
        let me = member.node();
        let networks = OldNetwork::all(member);
        let state = member.state();

        let labels = state.nodes.get(&me).map(|node| Labels::clone(&node.labels)).unwrap_or_default();
        let exposures = state
            .links_on(me)
            .filter_map(|link| Some((state.networks.get(&link.network)?.name.clone(), link.exposure.clone()?)));
        let attached = state.containers_of_node(me).filter(|endpoint| endpoint.owner() != Owner::Engine);
        let warnings =
            attached.map(|lost| format!("container {} has lost its network: repeat its pontoon attach", lost.name));

        Self { labels, networks, exposures: exposures.collect(), warnings: warnings.collect() }
    }

    /// Gives everything to the new member. Returns the warnings.
    pub(super) async fn restore(self, daemon: &Daemon, member: &Member) -> Vec<String> {
        let Self { labels, networks, exposures, mut warnings } = self;

        if !labels.is_empty() {
            let command = Command::LabelNode { node: member.node(), set: labels, remove: Vec::new() };
            let failure = member.propose(command, None).await.err();
            warnings.extend(failure.map(|error| format!("this node has lost its labels: {error}; set them again")));
        }
        for network in networks {
            warnings.extend(network.restore(daemon, member).await);
        }
        for (network, exposure) in exposures {
            if let Err(error) = expose_again(daemon, member, &network, exposure).await {
                let command = ShellCommand::new("pontoon expose").arg(&network);
                warnings.push(format!("this host is no longer on network {network}: {error}; repeat {command}"));
            }
        }
        warnings
    }
}

async fn expose_again(daemon: &Daemon, member: &Member, network: &str, exposure: Exposure) -> Result<(), DaemonError> {
    let network = find_network(&member.store().state(), network)?.clone();
    expose::set(member, &daemon.config.names(), &network, Some(exposure), None).await
}
