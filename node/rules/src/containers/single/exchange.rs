//! The starts and choices that a host has missed. Rows tell of a new holder only while the holder exists, and only on
//! a network of the log. A deployment removes the rows, and the rows of a draft stay on their host.

use pontoon_model::id::NodeId;
use pontoon_model::state::{ObjectKey, State};

use super::history::{Served, Successor};
use super::own::OwnContainer;
use super::rival::{Phase, ROLE_LABEL, Rival, Role};
use super::roles::Roles;
use super::round::{ListedRival, RivalList};

impl Roles {
    /// Returns the list that this host gives to another node, in a question and in an answer.
    pub fn list_for(&self, view: &State, me: NodeId, node: NodeId) -> RivalList {
        RivalList {
            rivals: self.known_rivals(view, me).map(ListedRival::of).collect(),
            missed: self.missed_by(me, node).map(|(rival, served)| (ListedRival::of(rival), served)).collect(),
        }
    }

    /// Returns the containers of this host that have taken a role while a node was silent.
    fn missed_by(&self, me: NodeId, node: NodeId) -> impl Iterator<Item = (Rival, Served)> {
        self.all()
            .flat_map(move |(name, own)| own.as_missed_by(name, me, node).map(|rival| (rival, own.history.served)))
    }

    /// Follows the list of another node. The containers that have lost their role to that node become stale.
    pub fn hear(&mut self, me: NodeId, sender: NodeId, list: &RivalList) {
        self.remember_list(sender, list);

        for (holder, served) in &list.missed {
            for (name, own) in self.containers.iter_mut().chain(&mut self.removed) {
                if has_lost_to(name, own, me, &holder.rival()) {
                    give_way(own, &holder.rival(), *served);
                }
            }
        }

        // The sender's word on other hosts can be outdated.
        for holder in list.rivals.iter().map(ListedRival::rival).filter(|rival| rival.node == sender) {
            for (name, own) in self.containers.iter_mut().filter(|(_, own)| own.role.phase.holds()) {
                if own.as_rivals(name, me).any(|own| holder.displaces(&own)) {
                    give_way(own, &holder, Served::Unknown);
                } else if own.as_rivals(name, me).any(|own| holder.ties_with(&own)) {
                    own.suspend();
                }
            }
        }
    }

    /// Returns the rows of other hosts that still hold a role which this host has taken, each with its true role.
    pub fn overruled(&self, state: &State, me: NodeId) -> Vec<(ObjectKey, String)> {
        let mut found = Vec::new();

        for node in self.uninformed().into_keys() {
            for endpoint in state.endpoints_of_node(node) {
                let Some(old) = Rival::of(state, endpoint).filter(|old| old.role.phase.holds()) else { continue };
                let is_later = |new: &Rival| new.competes_with(&old) && new.role.generation > old.role.generation;
                if self.missed_by(me, node).any(|(new, _)| is_later(&new)) {
                    let role = Role { phase: Phase::Waiting, ..old.role };
                    found.push((ObjectKey::Workload(endpoint.network, endpoint.id), role.to_string()));
                }
            }
        }
        found
    }

    /// Lets the [overruled](Self::overruled) containers wait in this host's view. Returns the changed objects.
    pub fn overrule(&self, view: &mut State, me: NodeId) -> Vec<ObjectKey> {
        let overruled = self.overruled(view, me);

        for (key, role) in &overruled {
            if let ObjectKey::Workload(network, endpoint) = *key
                && let Some(workload) = view.workloads.get_mut(&(network, endpoint))
            {
                workload.labels.insert(ROLE_LABEL.to_owned(), role.clone());
            }
        }
        overruled.into_iter().map(|(key, _)| key).collect()
    }
}

/// Returns whether a container of this host has served before a holder that this host has missed.
fn has_lost_to(name: &str, own: &OwnContainer, me: NodeId, holder: &Rival) -> bool {
    // A waiting container has the highest generation that it has seen, which can be the holder's.
    let is_earlier = |own: &Rival| match own.role.phase {
        Phase::Waiting => own.role.generation <= holder.role.generation,
        Phase::New | Phase::Confirming | Phase::Serving => holder.outranks(own),
    };
    let had_role = own.role.phase.holds() || own.history.may_have_served();

    had_role && own.as_rivals(name, me).any(|own| own.competes_with(holder) && is_earlier(&own))
}

fn give_way(own: &mut OwnContainer, holder: &Rival, served: Served) {
    let is_unknown = matches!(served, Served::Unknown | Served::Never);
    own.may_have_overlapped = is_unknown && (own.may_have_overlapped || own.role.phase == Phase::Serving);

    own.make_stale();
    own.role.generation = own.role.generation.max(holder.role.generation);
    own.history.successor = Some(Successor { node: holder.node.0, container: holder.container.clone(), served });
}
