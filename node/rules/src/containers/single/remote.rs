//! The holders on other hosts. A removed container loses its row, but keeps its role. Its host may be off when a user
//! starts another copy, so each host remembers the holders that it has seen.

use pontoon_model::id::NodeId;
use pontoon_model::state::State;

use super::rival::{Rival, guarded};
use super::roles::Roles;
use super::round::{ListedRival, RivalList};

impl Roles {
    /// Replaces the remembered holders of a node by the node's own list.
    pub(super) fn remember_list(&mut self, sender: NodeId, list: &RivalList) {
        let mut holders: Vec<Rival> = self.remote_holders().filter(|holder| holder.node != sender).collect();
        let listed = list.rivals.iter().map(ListedRival::rival);

        holders.extend(listed.filter(|rival| rival.node == sender && rival.role.phase.holds()));
        self.store_remote_holders(holders);
    }

    /// Follows the rows of the other hosts. The list of a host can be newer than its rows.
    pub(super) fn remember_rows(&mut self, state: &State, me: NodeId) {
        let rows = guarded(state).filter(|endpoint| endpoint.node != me).filter_map(|own| Rival::of(state, own));
        let mut known: Vec<Rival> = rows.chain(self.remote_holders()).collect();

        // Of the entries for one container, the first one stays: the latest generation, and of several the row.
        known.sort_by(|a, b| identity(a).cmp(&identity(b)).then(b.role.generation.cmp(&a.role.generation)));
        known.dedup_by(|a, b| identity(a) == identity(b));

        known.retain(|rival| rival.role.phase.holds() && state.nodes.contains_key(&rival.node));
        self.store_remote_holders(known);
    }

    /// Forgets the remembered holders against which a user has chosen a container.
    pub(super) fn forget_rivals_of(&mut self, name: &str, me: NodeId) {
        let Some(own) = self.containers.get(name) else { return };
        self.remote_holders.retain(|holder| !own.competes_with(name, me, &holder.rival()));
    }

    pub(super) fn remote_holders(&self) -> impl Iterator<Item = Rival> {
        self.remote_holders.iter().map(ListedRival::rival)
    }

    /// A fixed order spares the disk a write for the same holders.
    fn store_remote_holders(&mut self, mut holders: Vec<Rival>) {
        holders.sort_by(|a, b| identity(a).cmp(&identity(b)));
        holders.dedup_by(|a, b| identity(a) == identity(b));
        self.remote_holders = holders.into_iter().map(ListedRival::of).collect();
    }
}

/// Returns the key of a container on a network. The name of the network outlasts a `compose down`.
fn identity(rival: &Rival) -> (NodeId, &str, &str) {
    (rival.node, &rival.container, &rival.names.network)
}
