//! The commands of a user, and the faults of the hosts. Each does nothing where it is not possible.

use std::time::Duration;

use super::host::{Container, NETWORK};
use super::world::World;
use crate::bug::Bug;

/// The usual name of the project, and the name of another folder with the same compose file.
const PROJECTS: [&str; 2] = ["shop", "shop-main"];
/// A pause in which all hosts agree.
const LONG_PAUSE: Duration = Duration::from_secs(60);

impl World {
    fn can_write(&self, host: usize) -> bool {
        self.hosts[host].is_on && !self.hosts[host].is_full
    }

    /// Writes the row of a host's container.
    fn write_row(&mut self, host: usize) {
        let has_networks = self.bug != Some(Bug::RenamedProjectIsNoRival);
        self.hosts[host].write_row(has_networks).expect("the caller has checked the disk");
    }

    /// Writes the row of a host's container, and lets the driver decide.
    fn connect(&mut self, host: usize) {
        self.write_row(host);
        self.start(host);
    }

    /// Lets the driver decide on a running container, and stops the container if its start fails.
    fn start(&mut self, host: usize) {
        let Some(container) = self.hosts[host].container.clone().filter(|container| container.runs) else { return };

        if !self.may_start(host, &container.name()) && self.can_write(host) {
            self.hosts[host].container = Some(Container { runs: false, ..container });
            self.record.count("refused databases");
            self.event(host, "refuses the start");
            self.write_row(host);
        }
    }

    /// `docker compose up -d --force-recreate`. Without a container, the project can have a new name.
    pub(super) fn up(&mut self, host: usize) {
        if !self.can_write(host) {
            return;
        }

        let present = self.hosts[host].container.as_ref().map(|container| container.project);
        let project = present.unwrap_or(PROJECTS[usize::from(self.rng.once_in(4))]);
        let is_first = !self.hosts[host].volumes.contains_key(project);
        let copy = *self.hosts[host].volumes.entry(project).or_insert_with(|| self.judge.new_copy(host));

        self.containers += 1;
        let has_label = self.has_label;
        self.hosts[host].container =
            Some(Container { id: self.containers, project, copy, is_first, has_label, runs: true });
        self.judge.starts(copy);

        self.event(host, &format!("up {project} with copy {copy}"));
        self.connect(host);
    }

    /// `docker compose down`, at times with `--volumes`.
    pub(super) fn down(&mut self, host: usize) {
        let can_write = self.can_write(host);
        let Some(removed) = self.hosts[host].container.take_if(|_| can_write) else { return };

        if self.rng.once_in(6) {
            self.hosts[host].volumes.remove(removed.project);
            self.event(host, "removes the volume");
        }
        self.event(host, "down");
        self.record.count("removed databases");
        self.connect(host);
    }

    /// `docker compose down` and `up`, with a pause in between.
    pub(super) fn deploy(&mut self, host: usize, pause: Duration) {
        self.down(host);
        self.settle(pause);
        self.up(host);
    }

    /// The host of the serving copy fails, and a user starts a copy on another host. Only some of them choose it.
    pub(super) fn take_over(&mut self, host: usize) {
        let Some(failing) = self.serving_hosts().into_iter().find(|serving| *serving != host) else { return };

        if self.rng.once_in(2) {
            self.cut_power(failing);
        } else {
            self.hosts[failing].is_cut_off = true;
            self.event(failing, "is cut off");
        }
        self.up(host);
        if self.rng.once_in(2) {
            self.choose_and_start(host);
        }
        self.call_database(host);
    }

    /// Follows the advice of a failed start.
    fn choose_and_start(&mut self, host: usize) {
        self.choose(host);
        if self.hosts[host].container.as_ref().is_some_and(|container| !container.runs) {
            self.up(host);
        }
    }

    /// `docker compose stop`.
    pub(super) fn stop(&mut self, host: usize) {
        let can_write = self.can_write(host);
        let Some(container) = self.hosts[host].container.as_mut().filter(|_| can_write) else { return };

        container.runs = false;
        self.event(host, "stop");
        self.connect(host);
    }

    /// `pontoon choose db`.
    pub(super) fn choose(&mut self, host: usize) {
        let Some(container) = self.hosts[host].container.clone().filter(|_| self.hosts[host].is_on) else { return };

        let answers = self.ask(host);
        let chosen = self.concluded(host, &answers, |roles, round| roles.choose(&container.name(), round));
        if self.hosts[host].commit(|stored| stored.roles = chosen.clone()).is_ok() {
            self.note_choice(host, container.copy);
            self.event(host, "choose");
            return;
        }

        self.record.count("failed choices");
        self.event(host, "choose fails");
        if self.bug == Some(Bug::FailedChoiceActs) {
            self.hosts[host].change_in_memory(|memory| memory.roles = chosen);
        }
    }

    /// Moves the client or the database of a host from its draft to the network of the log.
    pub(super) fn merge(&mut self, host: usize) {
        if !self.can_write(host) || self.neighbours(host).is_empty() {
            return;
        }

        let own = &mut self.hosts[host];
        if own.client_network != NETWORK && (own.network == NETWORK || self.rng.once_in(2)) {
            own.client_network = NETWORK;
            self.event(host, "connects its client again");
        } else if own.network != NETWORK {
            own.network = NETWORK;
            self.event(host, "connects its database again");
            self.record.count("merged databases");
            self.connect(host);
        }
    }

    pub(super) fn toggle_link(&mut self, host: usize) {
        let is_cut_off = !self.hosts[host].is_cut_off && self.rng.once_in(2);

        self.hosts[host].is_cut_off = is_cut_off;
        self.event(host, if is_cut_off { "is cut off" } else { "has its link" });
    }

    pub(super) fn toggle_disk(&mut self, host: usize) {
        let is_full = !self.hosts[host].is_full && self.rng.once_in(2);

        self.hosts[host].is_full = is_full;
        self.event(host, if is_full { "has a full disk" } else { "has space" });
    }

    pub(super) fn cut_power(&mut self, host: usize) {
        self.hosts[host].is_on = false;
        self.event(host, "loses its power");
    }

    /// Boots a host. Its container runs again, unless a user has stopped it.
    pub(super) fn boot(&mut self, host: usize) {
        let own = &mut self.hosts[host];
        if own.is_on {
            return;
        }

        own.is_on = true;
        own.boots += 1;
        own.start_daemon();
        self.event(host, "boots");
        self.play_round(host);
        self.start(host);
    }

    pub(super) fn restart_daemon(&mut self, host: usize) {
        if self.hosts[host].is_on {
            self.hosts[host].start_daemon();
            self.event(host, "restarts its daemon");
        }
    }

    /// Repairs all hosts, finishes the merges, and lets the daemons work.
    pub(super) fn end_faults(&mut self) {
        self.record.event(format_args!("the faults end"));

        for host in 0..self.hosts.len() {
            self.hosts[host].is_cut_off = false;
            self.hosts[host].is_full = false;
            self.boot(host);
        }
        for host in Vec::from_iter(0..self.hosts.len()).repeat(2) {
            self.merge(host);
        }
        self.settle(LONG_PAUSE);
    }

    /// Checks that at most one copy serves, and that the right copy needs no choice. A choice must then work.
    pub(super) fn check_recovery(&mut self) {
        let serving = self.serving_hosts();
        if serving.len() > 1 {
            self.record.violate(format!("after the faults, the hosts {serving:?} serve"));
        }
        if let Some(host) = self.undisputed_host().filter(|host| serving != [*host]) {
            self.record.violate(format!("after the faults, the latest copy on h{} waits", host + 1));
        }

        let host = self.pick_host();
        self.up(host);
        self.choose_and_start(host);
        self.settle(LONG_PAUSE);
        if self.serving_hosts() != [host] {
            self.record.violate(format!("after the faults, a choice on h{} has no effect", host + 1));
        }
    }
}
