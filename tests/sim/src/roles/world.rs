//! The links between the hosts, and the daemon's calls around its roles, in short.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_rules::cluster::hosts::{Outage, Outages};
use pontoon_rules::containers::single::{RivalList, Roles, Round};
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::time::Timestamp;
use pontoon_store::rt::sim::SimRng;
use serde_json::json;

use super::host::{DiskFull, Host, NETWORK, volume_path};
use super::judge::Judge;
use crate::bug::Bug;
use crate::record::Record;

/// Number of rounds in which the hosts agree.
const ROUNDS_TO_AGREE: usize = 4;

/// Answers of other nodes.
pub(super) type Answers = BTreeMap<NodeId, RivalList>;

/// A cluster of two or three hosts.
pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) judge: Judge,
    /// True if the databases have the label `pontoon.single`.
    pub(super) has_label: bool,
    /// Number of containers so far.
    pub(super) containers: u64,
    pub(super) now: Timestamp,
    pub(super) rng: SimRng,
    pub(super) bug: Option<Bug>,
    pub(super) record: Record,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>, record: Record) -> Self {
        let size = if seed.is_multiple_of(2) { 2 } else { 3 };
        let mut hosts: Vec<Host> = (1..=size).map(|node| Host::new(NodeId(node), size, NETWORK)).collect();

        // In a third of the runs, the last host is cut off from the start, and has the network as a draft.
        if let Some(last) = hosts.last_mut().filter(|_| seed.is_multiple_of(3)) {
            *last = Host::new(last.node, size, NetworkId(size));
            last.is_cut_off = true;
        }
        hosts.iter_mut().for_each(Host::start_daemon);

        let judge = Judge::new(hosts.len());
        let has_label = seed % 5 < 2;
        Self {
            hosts,
            judge,
            has_label,
            containers: 0,
            now: Timestamp(1_000_000_000),
            rng: SimRng::new(seed),
            bug,
            record,
        }
    }

    pub(super) fn pick_host(&mut self) -> usize {
        self.rng.below(self.hosts.len() as u64) as usize
    }

    pub(super) fn event(&self, host: usize, what: &str) {
        let role = self.hosts[host].row().and_then(|row| row.workload.as_ref()?.labels.get("role.pontoon"));
        self.record.event(format_args!("{} h{}: {what} {role:?}", self.now, host + 1));
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let [own, other] = [&self.hosts[from], &self.hosts[to]];
        own.is_on && other.is_on && (from == to || !own.is_cut_off && !other.is_cut_off)
    }

    /// Returns the other hosts that a host reaches.
    pub(super) fn neighbours(&self, host: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|other| *other != host && self.reaches(host, *other)).collect()
    }

    fn outages(&self, host: usize) -> Outages {
        let away = (0..self.hosts.len()).filter(|other| !self.reaches(host, *other));
        away.map(|other| (self.hosts[other].node, Outage::HostDown)).collect()
    }

    /// Gives a host's row to the hosts that it reaches. The row of a draft stays on its host.
    pub(super) fn share_rows(&mut self, host: usize) {
        let node = self.hosts[host].node;
        let row = self.hosts[host].row().filter(|row| row.endpoint.network == NETWORK).cloned();

        for other in self.neighbours(host) {
            self.hosts[other].peers.remove(&node);
            self.hosts[other].peers.extend(row.clone().map(|row| (node, row)));
            self.judge.sees_row(other, host, self.hosts[host].container.as_ref().filter(|_| row.is_some()));
        }
        self.event(host, "reports");
    }

    fn list(&self, from: usize, to: usize) -> RivalList {
        let sender = &self.hosts[from];
        sender.memory.roles.list_for(&sender.view(), sender.node, self.hosts[to].node)
    }

    /// Lets a host follow the list of another host. That holds in memory also if the disk is full.
    fn hear(&mut self, host: usize, sender: usize, list: &RivalList) -> Result<(), DiskFull> {
        let from = self.hosts[sender].node;
        let receiver = &mut self.hosts[host];
        let me = receiver.node;

        receiver.change_in_memory(|memory| memory.roles.hear(me, from, list));
        receiver.commit(|_| ())?;
        self.judge.hears(host, sender);
        Ok(())
    }

    /// Exchanges the lists with the hosts that a host reaches.
    pub(super) fn ask(&mut self, host: usize) -> Answers {
        let mut answers = Answers::new();

        for other in self.neighbours(host) {
            if self.end_roles(other).is_ok() && self.hear(other, host, &self.list(host, other)).is_ok() {
                let answer = self.list(other, host);
                // The next write reports the full disk.
                let _ = self.hear(host, other, &answer);
                answers.insert(self.hosts[other].node, answer);
            }
        }
        answers
    }

    pub(super) fn call_absent_hosts(&mut self, host: usize) {
        let uninformed = self.hosts[host].memory.roles.uninformed();

        for other in self.neighbours(host) {
            if uninformed.contains_key(&self.hosts[other].node) {
                // The next call makes up for a failure.
                let _ = self.hear(other, host, &self.list(host, other));
                self.event(other, "is called");
            }
        }
    }

    /// Returns a host's roles after a change with the answers of a round.
    pub(super) fn concluded(
        &self,
        host: usize,
        answers: &Answers,
        change: impl FnOnce(&mut Roles, &Round<'_>),
    ) -> Roles {
        let own = &self.hosts[host];

        let mut roles = own.memory.roles.clone();
        change(&mut roles, &Round::of(&own.view(), own.node, &self.outages(host), answers));
        roles
    }

    /// Runs the task of the roles once. Returns the answers of the other hosts.
    pub(super) fn play_round(&mut self, host: usize) -> Answers {
        if !self.hosts[host].is_on || self.follow(host).and_then(|()| self.end_roles(host)).is_err() {
            return Answers::new();
        }

        let asked = self.hosts[host].memory.roles.clone();
        let answers = if asked.needs_answers() { self.ask(host) } else { Answers::new() };
        let decided = self.concluded(host, &answers, |roles, round| {
            roles.note_all_paths(&self.hosts[host].details());
            roles.decide(&asked, round);
            roles.record_time(round, self.now);
        });

        // The disk has just taken a write.
        let _ = self.hosts[host].commit(|stored| stored.roles = decided);
        self.event(host, "decides");
        self.note_services();
        answers
    }

    /// Decides on a starting container. Returns false if the start fails.
    pub(super) fn may_start(&mut self, host: usize, name: &str) -> bool {
        // On a full disk, the container keeps its role.
        let _ = self.hosts[host].commit(|stored| stored.roles.follow_start(&stored.table, name));
        let answers = self.play_round(host);

        let own = &self.hosts[host];
        own.memory.roles.refusal(name, &Round::of(&own.view(), own.node, &self.outages(host), &answers)).is_none()
    }

    fn follow(&mut self, host: usize) -> Result<(), DiskFull> {
        let forgets = self.bug == Some(Bug::RemoteHolderForgotten);

        self.hosts[host].commit(|stored| {
            stored.roles.follow(&stored.table);
            if forgets {
                stored.roles = without_remote_holders(&stored.roles);
            }
        })
    }

    /// Ends the roles of the removed containers whose volumes are gone.
    fn end_roles(&mut self, host: usize) -> Result<(), DiskFull> {
        let ignores_volumes = self.bug == Some(Bug::RemovalEndsRole);
        let own = &mut self.hosts[host];
        let present = Vec::from_iter(own.volumes.values().map(|copy| volume_path(*copy)));

        let mut ended = own.memory.roles.removed(&own.details(), &own.memory.table);
        ended.retain(|removed| ignores_volumes || removed.paths.iter().all(|path| !present.contains(path)));
        if ended.is_empty() {
            return Ok(());
        }
        own.commit(|stored| ended.iter().for_each(|removed| stored.roles.end(&removed.name)))
    }

    /// Lets the daemons work before and after a pause. Each client then calls the database.
    pub(super) fn settle(&mut self, pause: Duration) {
        for pause in [Duration::ZERO, pause] {
            self.now += pause;
            for host in Vec::from_iter(0..self.hosts.len()).repeat(ROUNDS_TO_AGREE) {
                self.play_round(host);
                self.share_rows(host);
            }
        }
        (0..self.hosts.len()).for_each(|host| self.call_database(host));
    }
}

/// Returns roles that remember no holder of another host.
fn without_remote_holders(roles: &Roles) -> Roles {
    let mut encoded = json!(roles);
    encoded["remote_holders"] = json!([]);
    serde_json::from_value(encoded).expect("only a list has changed")
}
