//! A holder that joins a further network. Another container may hold the role there, and keeps it. Until its host has
//! checked that, the holder's row on that network has the phase `New`.

use super::contest::KnownHolders;
use super::own::OwnContainer;
use super::rival::{Phase, Rival};
use super::roles::Roles;
use super::round::Round;

impl OwnContainer {
    /// Returns whether the container's role holds on the network with this name.
    pub(super) fn is_admitted_to(&self, network: &str) -> bool {
        let is_checked = self.role.phase.holds() && !self.role.is_unmanaged() && !self.admitted.is_empty();
        !is_checked || self.admitted.contains(network)
    }

    /// Extends the role to the network of one of the container's rows.
    pub(super) fn admit(&mut self, row: &Rival) {
        self.admitted.insert(row.names.network.clone());
        self.networks.insert(row.network.0);
        self.names.insert(row.network.0, row.names.clone());
    }
}

impl Roles {
    /// Admits each holder to the new networks on which no other container holds its role.
    pub(super) fn admit_joining(&mut self, known: &KnownHolders, round: &Round<'_>) {
        for row in round.rivals.iter().filter(|row| row.node == round.me && row.role.phase == Phase::New) {
            let holder = self.containers.get_mut(&row.container).filter(|own| !own.is_admitted_to(&row.names.network));
            if let Some(own) = holder.filter(|own| incumbent(own, row, known, round).is_none()) {
                own.admit(row);
            }
        }
    }

    /// Returns the container that keeps a holder of this host from a new network.
    pub(super) fn incumbent_against(&self, name: &str, round: &Round<'_>) -> Option<Rival> {
        let own = self.containers.get(name)?;
        let is_joining =
            |row: &&Rival| row.node == round.me && row.container == name && !own.is_admitted_to(&row.names.network);

        let mut joining = round.rivals.iter().filter(is_joining);
        joining.find_map(|row| incumbent(own, row, &self.known_holders(round.me), round).cloned())
    }
}

/// Returns the holder of the role on the network of a row, unless the user has chosen the container against it.
fn incumbent<'a>(own: &OwnContainer, row: &Rival, known: &'a KnownHolders, round: &'a Round<'_>) -> Option<&'a Rival> {
    let remote = round.rivals.iter().filter(|rival| rival.node != round.me).chain(known.unconfirmed(round));

    let mut holders = remote.chain(&known.local).filter(|rival| rival.role.phase.holds());
    holders.find(|holder| row.competes_with(holder) && !own.has_overruled(holder))
}
