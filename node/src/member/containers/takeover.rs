//! Takeovers in this node's table: its own, and those that other nodes tell directly.

use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::containers::table::Table;
use pontoon_rules::containers::takeover::may_be_taken_over;
use pontoon_rules::diagnosis::events::of_displacement;
use pontoon_store::StoreSlot;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::level::TAKEOVERS;
use pontoon_store::model::takeover::Takeover;
use tracing::warn;

use super::HostTable;
use crate::error::DaemonError;

/// Maximum delay of the first start after a boot. Only a silent host takes so long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes that are asked after a boot. A larger cluster has each takeover in its log.
const MAX_ASKED: usize = 16;

impl HostTable<'_> {
    /// Records takeovers by this node. Returns when they are on disk.
    pub(crate) async fn take_over(self, takeovers: &[Takeover]) -> Result<(), DaemonError> {
        self.change(|table, context| table.take_over(context, takeovers)).await
    }

    /// Records the takeovers that another node knows.
    pub(super) async fn learn(self, takeovers: &[Takeover]) -> Result<(), DaemonError> {
        if takeovers.is_empty() || !self.exists() {
            return Ok(());
        }
        self.change(|table, context| table.learn(context, takeovers)).await
    }

    /// Returns the takeovers that this node knows, with those that the log lacks.
    pub(crate) fn known_takeovers(self) -> Vec<v1::Takeover> {
        let table = self.current();
        let replica = self.member.replica();

        let pending = table.holdings.values().flat_map(|holding| holding.takeovers());
        let logged = replica.blocks.values().flat_map(|block| &block.takeovers);
        pending.chain(logged).map(Into::into).collect()
    }

    /// Asks the other hosts for their takeovers, once in the life of the daemon. After a boot, the engine starts its
    /// containers before the log or a taker has told this node anything.
    pub(crate) async fn ask_for_takeovers(self, slot: &StoreSlot) {
        let ask = async |node| {
            // A daemon without the method knows no takeovers.
            let Ok(Some(answer)) = slot.call(node, &v1::ListTakeoversRequest {}, ANSWER_TIMEOUT).await else { return };
            let takeovers: Vec<Takeover> = answer.takeovers.into_iter().filter_map(|one| one.try_into().ok()).collect();

            if let Err(error) = self.learn(&takeovers).await {
                warn!(%node, %error, "cannot record the takeovers that another node knows");
            }
        };

        let ask_all = || async { drop(join_all(self.possible_takers().into_iter().map(ask)).await) };
        self.member.containers.has_asked.get_or_init(ask_all).await;
    }

    /// Returns the nodes that may know a takeover from this node. Empty if this node has neither a fixed address nor a
    /// published port.
    fn possible_takers(self) -> Vec<NodeId> {
        let dead = self.member.paths().dead_hosts();
        let state = self.member.view();
        let is_concerned = state.endpoints_of_node(self.member.node).any(|own| may_be_taken_over(&state, own));
        if !is_concerned || !state.has_level(TAKEOVERS) {
            return Vec::new();
        }

        let others = state.nodes.keys().copied().filter(|node| *node != self.member.node && !dead.contains(node));
        others.take(MAX_ASKED).collect()
    }

    /// Returns an event for each container that a change of the table displaces.
    pub(super) fn displacements(self, old: Option<&Table>, new: &Table) -> Vec<v1::Event> {
        let mut events = Vec::new();
        for (id, holding) in &new.holdings {
            let before = old.and_then(|old| old.holdings.get(id)).map_or(&[][..], |old| old.displaced());

            for container in holding.displaced().iter().filter(|container| !before.contains(container)) {
                let state = self.member.view();
                let Some(network) = state.networks.get(id) else { continue };
                events.extend(of_displacement(&state, self.member.node, network, container));
            }
        }
        events
    }
}
