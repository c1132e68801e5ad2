//! The past of a container follows its volumes, through new names, new networks and rollbacks.

use pontoon_model::report::Row;

use super::history::History;
use super::own::OwnContainer;
use super::rival::Phase;
use super::roles::Roles;
use super::volumes::{Births, Volumes, are_empty};

impl Roles {
    /// Returns the container of a row with the past of its volumes. The container is not among these roles meanwhile.
    /// `runs` tells whether another container of this host runs.
    pub(super) fn with_volumes(
        &mut self,
        row: &Row,
        mut own: OwnContainer,
        runs: impl Fn(&OwnContainer) -> bool,
    ) -> OwnContainer {
        let name = &row.endpoint.name;
        let Some(volumes) = Volumes::of(row).filter(|volumes| own.volumes.as_ref() != Some(volumes)) else {
            return own;
        };

        let returned = self.take_stale_volumes(&(&volumes.births - &own.births()));
        self.keep_stale_volumes(name, &own, &volumes);
        let predecessor = self.predecessor(name, &own, &volumes, &runs);
        let earlier = own.volumes.replace(volumes.clone());

        if let Some(history) = returned {
            own.inherit_staleness(history);
        } else if let Some((former_name, former)) = predecessor {
            let is_stopped_holder = former.role.phase.holds() && self.containers.contains_key(&former_name);
            let may_replace = !own.history.is_stale && own.is_copy_of(name, &former_name, &former);
            if is_stopped_holder && !runs(&former) && may_replace {
                self.containers.remove(&former_name);
                return own.in_place_of(former);
            }
            own.inherit_past(former);
        } else if let Some(earlier) = earlier.filter(|earlier| earlier.are_replaced_by(&volumes) && are_empty(row)) {
            own.forget_past(earlier.container.is_none());
        }
        own
    }

    /// Returns whether a row has exactly the volumes of a container that is not stale. Each stale container with some
    /// of that data must be older.
    pub(super) fn has_current_volumes(&self, row: &Row) -> bool {
        let Some(Volumes { births, .. }) = Volumes::of(row) else { return false };

        let supersedes = |current: &OwnContainer, stale: &OwnContainer| {
            let is_unrelated = stale.volumes.is_some() && stale.births().is_disjoint(&births);
            is_unrelated || stale.role.generation < current.role.generation
        };
        let (stale, others): (Vec<_>, Vec<_>) = self.all().map(|(_, own)| own).partition(|own| own.history.is_stale);

        others.iter().any(|own| own.births() == births && stale.iter().all(|stale| supersedes(own, stale)))
    }

    /// Returns the history of the stale volumes among these volumes. Their container carries the past from now on.
    fn take_stale_volumes(&mut self, births: &Births) -> Option<History> {
        let stale = self.stale_volumes.values_mut().find(|stale| !stale.births.is_disjoint(births))?;
        stale.births = &stale.births - births;
        let history = stale.history.clone();

        self.stale_volumes.retain(|_, stale| !stale.births.is_empty());
        Some(history)
    }

    /// Records the volumes that a stale container no longer has, unless another container has them.
    pub(super) fn keep_stale_volumes(&mut self, name: &str, own: &OwnContainer, kept: &Volumes) {
        let given_up = self.all().fold(&own.births() - &kept.births, |rest, (_, other)| &rest - &other.births());

        if own.history.is_stale && !given_up.is_empty() {
            let stale = self.stale_volumes.entry(name.to_owned()).or_default();
            stale.births.extend(given_up);
            stale.history = own.history.clone();
        }
    }

    /// Returns the other container that has had the most of these volumes, and the latest of several; `None` if that is
    /// the container itself. Two running containers can share a folder, so a running one needs the same volumes.
    fn predecessor(
        &self,
        name: &str,
        own: &OwnContainer,
        volumes: &Volumes,
        runs: impl Fn(&OwnContainer) -> bool,
    ) -> Option<(String, OwnContainer)> {
        let shared = |other: &OwnContainer| other.births().intersection(&volumes.births).count();
        let closeness = |other: &OwnContainer| (shared(other), other.role.generation, !other.history.is_stale);
        let is_related = |other: &OwnContainer| shared(other) > 0 && (!runs(other) || other.births() == volumes.births);

        // The services of a project often share a folder. Without the label, each keeps the past that it has.
        let has_own_past = own.role.is_implied && shared(own) > 0;
        let may_precede = |(other_name, other): &(&String, &OwnContainer)| {
            is_related(other) && (!has_own_past || own.is_copy_of(name, other_name, other))
        };

        let (name, closest) = self.all().filter(may_precede).max_by_key(|(_, other)| closeness(other))?;
        (closeness(closest) > closeness(own)).then(|| (name.clone(), closest.clone()))
    }
}

impl OwnContainer {
    pub(super) fn births(&self) -> Births {
        self.volumes.as_ref().map(|volumes| volumes.births.clone()).unwrap_or_default()
    }

    fn in_place_of(self, holder: Self) -> Self {
        let Self { role, id, networks, names, volumes, .. } = self;
        Self { role: role.with_progress_of(&holder.role), id, networks, names, volumes, ..holder }
    }

    fn inherit_staleness(&mut self, history: History) {
        self.history = history;
        self.make_stale();
    }

    /// Takes the past of an earlier container with these volumes. Only a choice ends the container's own staleness.
    fn inherit_past(&mut self, former: Self) {
        let highest = self.role.generation.max(former.role.generation);

        if former.history.is_stale {
            self.role.generation = highest;
            self.inherit_staleness(former.history);
        } else if !self.history.is_stale && !self.role.phase.holds() {
            self.role.generation = highest;
            self.history = former.history;
        }
    }

    /// Makes a waiting container with new, empty volumes a new copy. `was_removed`: the user has deployed the container anew.
    fn forget_past(&mut self, was_removed: bool) {
        if self.role.phase.holds() {
            return;
        }

        // Only the past has kept the container from starting as a new one.
        if self.history.is_stale && was_removed {
            self.role.phase = Phase::New;
        }
        self.history = History::new();
    }
}
