//! The judge: a client reads every acknowledged write, unless a user has chosen another copy against it, or has
//! deleted its volume.
//!
//! The judge knows no role and no generation. A start or a choice gives a copy a *mandate*, which overrules the mandates
//! that the user could see on that host. Two mandates of hosts that did not hear each other have no order.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_rules::containers::single;

use super::host::{Container, NETWORK};
use super::world::World;

/// A volume of the database.
#[derive(Debug, Default)]
struct DataCopy {
    host: usize,
    /// Position of the copy's latest mandate.
    mandate: Option<usize>,
    /// True if a user has started the copy, and the copy has not served since.
    is_started: bool,
    /// Numbers of the writes.
    writes: BTreeSet<u64>,
}

/// The word of a user that a copy shall serve.
#[derive(Debug)]
struct Mandate {
    copy: usize,
    is_choice: bool,
    /// Earlier mandates against which the user has started or chosen the copy.
    overruled: BTreeSet<usize>,
    /// The overruled mandates whose copies had not given up their role: they have lost it to a choice.
    ousted: BTreeSet<usize>,
    /// Number of the latest write that the copy has acknowledged under this mandate.
    last_write: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Judge {
    copies: Vec<DataCopy>,
    mandates: Vec<Mandate>,
    /// For each host, the mandates whose hosts have talked to it since.
    heard: Vec<BTreeSet<usize>>,
    /// For each host, the mandates behind the rows of the other hosts.
    rows: Vec<BTreeMap<usize, usize>>,
    /// Number of acknowledged writes.
    writes: u64,
}

impl Judge {
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            copies: Vec::new(),
            mandates: Vec::new(),
            heard: vec![BTreeSet::new(); hosts],
            rows: vec![BTreeMap::new(); hosts],
            writes: 0,
        }
    }

    /// Returns the position of a new, empty copy.
    pub(super) fn new_copy(&mut self, host: usize) -> usize {
        self.copies.push(DataCopy { host, ..DataCopy::default() });
        self.copies.len() - 1
    }

    pub(super) fn starts(&mut self, copy: usize) {
        self.copies[copy].is_started = true;
    }

    pub(super) fn hears(&mut self, host: usize, sender: usize) {
        let told: Vec<usize> = self.mandates_of(sender).collect();
        self.heard[host].extend(told);
    }

    pub(super) fn sees_row(&mut self, host: usize, sender: usize, container: Option<&Container>) {
        self.rows[host].remove(&sender);
        self.rows[host].extend(container.and_then(|container| Some((sender, self.copies[container.copy].mandate?))));
    }

    fn mandates_of(&self, host: usize) -> impl Iterator<Item = usize> {
        (0..self.mandates.len()).filter(move |mandate| self.host_of(*mandate) == host)
    }

    /// Returns the latest mandate, if it overrules all others.
    fn undisputed(&self) -> Option<&Mandate> {
        self.mandates.last().filter(|latest| latest.overruled.len() + 1 == self.mandates.len())
    }

    fn host_of(&self, mandate: usize) -> usize {
        self.copies[self.mandates[mandate].copy].host
    }

    /// Returns whether a copy has lost its role to a choice, and its host has heard of that.
    fn has_lost(&self, copy: usize) -> bool {
        let DataCopy { host, mandate: Some(own), .. } = self.copies[copy] else { return false };
        self.heard[host].iter().any(|later| self.mandates[*later].ousted.contains(&own))
    }

    /// Returns a write that a client on a host must find in a copy, and does not.
    fn missing_write(&self, client: usize, copy: usize) -> Option<(u64, usize)> {
        let DataCopy { host, mandate, writes, .. } = &self.copies[copy];

        self.mandates.iter().enumerate().find_map(|(position, later)| {
            let is_overruled = later.copy != copy && mandate.is_none_or(|own| later.overruled.contains(&own));
            // During a cut, each side has its own copy.
            let is_known = self.heard[*host].contains(&position) || self.host_of(position) == client;

            let write = later.last_write.filter(|write| is_overruled && is_known && !writes.contains(write))?;
            Some((write, later.copy))
        })
    }
}

impl World {
    pub(super) fn serving_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].serving().is_some()).collect()
    }

    /// Gives a mandate to each started copy that serves. No start helps a copy that has lost its role, and none counts
    /// against data that the host knows of.
    pub(super) fn note_services(&mut self) {
        for host in 0..self.hosts.len() {
            let started = self.hosts[host].container.as_ref().map(|container| container.copy);
            let Some(copy) = started.filter(|copy| self.judge.copies[*copy].is_started) else { continue };

            if self.hosts[host].serving().is_some() && !self.judge.has_lost(copy) && !self.knows_other_data(host, copy)
            {
                self.add_mandate(host, copy, false);
            }
        }
    }

    /// Returns whether a host knows the undisputed mandate of another copy whose volume still exists.
    fn knows_other_data(&self, host: usize, copy: usize) -> bool {
        let Some(latest) = self.judge.undisputed().filter(|latest| latest.copy != copy) else { return false };
        let position = self.judge.mandates.len() - 1;

        let exists = self.hosts[self.judge.host_of(position)].volumes.values().any(|own| *own == latest.copy);
        exists && self.judge.heard[host].contains(&position)
    }

    pub(super) fn note_choice(&mut self, host: usize, copy: usize) {
        self.record.count("chosen databases");
        self.add_mandate(host, copy, true);
    }

    fn add_mandate(&mut self, host: usize, copy: usize, is_choice: bool) {
        let judge = &self.judge;
        let answers = |other: usize| other == host || self.reaches(host, other) && !self.hosts[other].is_full;

        let mut overruled: BTreeSet<usize> = judge.rows[host].values().copied().collect();
        overruled.extend(judge.heard[host].iter().filter(|earlier| answers(judge.host_of(**earlier))));

        // A choice on a draft counts against the first start on the other side.
        if is_choice && self.hosts[host].network != NETWORK {
            overruled.extend((0..judge.mandates.len()).filter(|earlier| self.is_first_start(*earlier)));
        }

        let is_ousted = |earlier: &usize| {
            let other = judge.host_of(*earlier);
            let has_container =
                self.hosts[other].container.as_ref().is_some_and(|own| own.copy == judge.mandates[*earlier].copy);
            let is_latest = !judge.mandates.iter().any(|later| later.overruled.contains(earlier));
            has_container && is_latest && other != host && is_choice
        };
        let ousted: BTreeSet<usize> = overruled.iter().copied().filter(is_ousted).collect();

        let position = self.judge.mandates.len();
        self.event(host, &format!("mandate {position} for copy {copy} overrules {overruled:?}, and ousts {ousted:?}"));
        self.judge.mandates.push(Mandate { copy, is_choice, overruled, ousted, last_write: None });
        self.judge.copies[copy].mandate = Some(position);
        self.judge.copies[copy].is_started = false;
        self.judge.heard[host].insert(position);
    }

    fn is_first_start(&self, mandate: usize) -> bool {
        self.judge.mandates[mandate].overruled.is_empty() && !self.judge.mandates[mandate].is_choice
    }

    /// Returns the host whose running copy has a mandate against all others.
    pub(super) fn undisputed_host(&self) -> Option<usize> {
        let latest = self.judge.undisputed()?;
        let host = self.judge.copies[latest.copy].host;

        self.hosts[host].container.as_ref().is_some_and(|own| own.runs && own.copy == latest.copy).then_some(host)
    }

    /// Lets the client of a host resolve the name `db`, and read and write at each of its addresses.
    pub(super) fn call_database(&mut self, client: usize) {
        self.note_services();

        let view = self.hosts[client].view();
        let network = self.hosts[client].client_network;
        let resolved =
            view.endpoints_called(network, "db").filter(|found| found.is_up() && !single::waits(&view, found));

        for found in resolved {
            let Some(server) = self.hosts.iter().position(|host| host.node == found.node) else { continue };
            let is_at_address = |own: &&Container| own.id == found.id.0 && self.reaches(client, server);
            if let Some(container) = self.hosts[server].serving().filter(is_at_address) {
                self.read_and_write(client, container.copy);
            }
        }
    }

    fn read_and_write(&mut self, client: usize, copy: usize) {
        if let Some((write, other)) = self.judge.missing_write(client, copy) {
            let client = client + 1;
            self.record.violate(format!(
                "the client on h{client} reads copy {copy}, which lacks write {write} of copy {other}"
            ));
        }

        let judge = &mut self.judge;
        judge.writes += 1;
        judge.copies[copy].writes.insert(judge.writes);
        if let Some(mandate) = judge.copies[copy].mandate {
            judge.mandates[mandate].last_write = Some(judge.writes);
        }

        self.record.count("writes to a database");
        self.event(client, &format!("writes to copy {copy}"));
    }
}
