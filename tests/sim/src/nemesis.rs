//! Injection of faults: hosts crash, lose their disks, pause, lose connections, and have slow disks and links.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_store::model::command::Command;
use pontoon_store::model::id::RaftId;
use pontoon_store::model::object::Voting;
use pontoon_store::model::voters::seats;
use pontoon_store::rt::sim::SimRng;
use pontoon_store::rt::sim::fs::Latency;
use pontoon_store::rt::sim::link::Net;
use pontoon_store::rt::{Instant, now, sleep, spawn};
use pontoon_store::{ProposeError, RollbackStatus, Store};

use crate::bug::Bug;
use crate::clients::Clients;
use crate::daemon::{DEADLINE, Daemon};

/// Sync latency of a healthy disk.
const WELL: Latency = Latency(Duration::from_micros(200), Duration::from_millis(2));
/// Sync latency of a slow disk.
const SLOW: Latency = Latency(Duration::from_millis(20), Duration::from_millis(400));
/// Message latency of healthy links and of slow links.
const NEAR: (Duration, Duration) = (Duration::from_micros(100), Duration::from_millis(1));
const FAR: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(80));
/// Time after which all members know the latest vote and log entry that a stopped member has confirmed, even after a
/// pause.
const REMEMBERING: Duration = Duration::from_secs(4);
/// Maximum time to wait for the change of the membership in a handover of the only vote, and the interval of the checks.
const CHANGE_BEGINS: Duration = Duration::from_millis(300);
const CHANGE_POLL: Duration = Duration::from_micros(500);
/// Duration of the rest of that handover on healthy hosts, in microseconds.
const CHANGE_MICROS: u64 = 6_000;
/// Delay before an administrator's retry.
const AGAIN: Duration = Duration::from_millis(200);

/// Fault injector. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Nemesis {
    daemons: Vec<Arc<Daemon>>,
    net: Net,
    clients: Clients,
    /// Number of running faults. Each fault ends by itself.
    open: Arc<AtomicUsize>,
    /// 1 while a node is being replaced or a disk is being restored, else 0.
    replacing: Arc<AtomicUsize>,
    /// 1 while the other members learn the latest confirmations of a stopped member, else 0. Meanwhile, no daemon is
    /// killed or paused.
    spared: Arc<AtomicUsize>,
    /// Numbers of the hosts that are shutting down in order.
    shutting_down: Arc<Mutex<BTreeSet<u64>>>,
    bug: Option<Bug>,
}

impl Nemesis {
    pub(crate) fn new(daemons: Vec<Arc<Daemon>>, net: Net, clients: Clients, bug: Option<Bug>) -> Self {
        let (open, replacing, spared, shutting_down) = Default::default();
        Self { daemons, net, clients, open, replacing, spared, shutting_down, bug }
    }

    /// Injects random faults until `end`.
    pub(crate) async fn run(self, mut rng: SimRng, end: Instant) {
        // With this bug, no disk goes back to an earlier state, so that only erased disks can cause violations.
        let reuses_ids = self.bug == Some(Bug::IdReused);
        while now() < end && !self.clients.notes.is_bad() {
            sleep(Duration::from_millis(50 + rng.below(900))).await;
            let pause = Duration::from_millis(20 + rng.below(1800));
            let daemon = Arc::clone(&self.daemons[rng.below(self.daemons.len() as u64) as usize]);
            let fault = rng.below(if reuses_ids { 18 } else { 20 });
            // Only one kind of fault reveals each of these bugs, so that kind replaces half of the faults.
            let aims_at = |bug: Bug| fault < 10 && self.bug == Some(bug);
            match fault {
                _ if aims_at(Bug::VoteWithOldDisk) => self.go_back(daemon, rng.once_in(2), pause),
                _ if aims_at(Bug::GroupAcknowledgedEarly) => {
                    self.kill_all_after_burst(daemon, SimRng::new(rng.below(u64::MAX)));
                }
                _ if self.daemons.len() == 2 && rng.once_in(2) => self.shut_down_voter(daemon, &mut rng, pause),
                0..=2 => self.kill(daemon, rng.once_in(2), pause),
                3 => self.kill_all(&mut rng),
                4 => self.kill_all_after_burst(daemon, SimRng::new(rng.below(u64::MAX))),
                5..=6 => self.cut_off(&daemon, &mut rng, pause),
                7..=8 => self.divide(&mut rng, pause),
                9..=10 => self.stand_still(&daemon, pause),
                11 => self.slow_disk(daemon, pause),
                12 => self.slow_links(pause),
                13..=14 => self.restart(daemon, pause),
                15 => self.replace(daemon, pause),
                16..=17 if !reuses_ids => self.go_back(daemon, rng.once_in(2), pause),
                _ => self.set_voting(&daemon, self.some_voting(&mut rng), rng.below(self.daemons.len() as u64)),
            }
        }
    }

    /// Returns whether all faults have ended.
    pub(crate) fn is_over(&self) -> bool {
        self.open.load(Ordering::Relaxed) == 0
    }

    fn begin(&self, name: &'static str, what: String) {
        self.clients.notes.count(name);
        self.clients.notes.event(format!("{name}{what}"));
    }

    /// Runs a fault in the background.
    fn meanwhile(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.open.fetch_add(1, Ordering::Relaxed);
        let open = Arc::clone(&self.open);
        drop(spawn(async move {
            work.await;
            open.fetch_sub(1, Ordering::Relaxed);
        }));
    }

    fn kill(&self, daemon: Arc<Daemon>, reboot: bool, pause: Duration) {
        if !daemon.is_on() || self.is_spared() {
            return;
        }
        self.begin("kills", format!(": {}, its host {reboot}", daemon.number));
        daemon.kill(reboot);
        self.meanwhile(async move {
            sleep(pause).await;
            daemon.start();
        });
    }

    fn kill_all(&self, rng: &mut SimRng) {
        self.begin("kills of all at once", String::new());
        for daemon in &self.daemons {
            self.kill(Arc::clone(daemon), true, Duration::from_millis(20 + rng.below(600)));
        }
    }

    /// Kills all hosts at the moment when a group of writes is acknowledged.
    fn kill_all_after_burst(&self, through: Arc<Daemon>, mut rng: SimRng) {
        let this = self.clone();
        self.meanwhile(async move {
            this.clients.burst(&through).await;
            this.kill_all(&mut rng);
        });
    }

    fn cut_off(&self, daemon: &Daemon, rng: &mut SimRng, pause: Duration) {
        let me = daemon.number;
        let others = self.daemons.iter().map(|daemon| daemon.number).filter(|other| *other != me);
        let pairs: Vec<(u64, u64)> = match rng.below(3) {
            0 => others.map(|other| (me, other)).collect(),
            1 => others.map(|other| (other, me)).collect(),
            _ => others.flat_map(|other| [(me, other), (other, me)]).collect(),
        };
        self.begin("cuts", format!(": {pairs:?}"));
        self.cut(pairs, pause);
    }

    fn divide(&self, rng: &mut SimRng, pause: Duration) {
        let sides: Vec<bool> = self.daemons.iter().map(|_| rng.once_in(2)).collect();
        let mut pairs = Vec::new();
        for (from, side) in self.daemons.iter().zip(&sides) {
            let others = self.daemons.iter().zip(&sides).filter(|(_, other)| *other != side);
            pairs.extend(others.map(|(to, _)| (from.number, to.number)));
        }
        self.begin("divisions", format!(": {pairs:?}"));
        self.cut(pairs, pause);
    }

    fn cut(&self, pairs: Vec<(u64, u64)>, pause: Duration) {
        pairs.iter().for_each(|(from, to)| self.net.cut(*from, *to));
        let net = self.net.clone();
        self.meanwhile(async move {
            sleep(pause).await;
            pairs.iter().for_each(|(from, to)| net.mend(*from, *to));
        });
    }

    fn stand_still(&self, daemon: &Daemon, pause: Duration) {
        let Some((run, _)) = daemon.up().filter(|_| !self.is_spared()) else { return };
        self.begin("pauses", format!(": {}", daemon.number));
        run.pause();
        self.meanwhile(async move {
            sleep(pause).await;
            run.resume();
        });
    }

    fn slow_disk(&self, daemon: Arc<Daemon>, pause: Duration) {
        self.begin("slow disks", format!(": {}", daemon.number));
        daemon.host.disk.set_latency(SLOW);
        self.meanwhile(async move {
            sleep(pause).await;
            daemon.host.disk.set_latency(WELL);
        });
    }

    fn slow_links(&self, pause: Duration) {
        self.begin("slow links", String::new());
        self.net.set_latency(FAR.0, FAR.1);
        let net = self.net.clone();
        self.meanwhile(async move {
            sleep(pause).await;
            net.set_latency(NEAR.0, NEAR.1);
        });
    }

    /// Shuts a daemon down gracefully, and starts the daemon again.
    fn restart(&self, daemon: Arc<Daemon>, pause: Duration) {
        if daemon.up().is_none() {
            return;
        }
        self.begin("restarts", format!(": {}", daemon.number));
        self.meanwhile(async move {
            daemon.stop(false).await;
            sleep(pause / 4).await;
            daemon.start();
        });
    }

    /// Shuts the host of the only voter down in order, mostly with a fault in the middle of the handover. The fault
    /// hits `victim`, which is either of the two hosts.
    fn shut_down_voter(&self, victim: Arc<Daemon>, rng: &mut SimRng, pause: Duration) {
        let votes = |daemon: &Arc<Daemon>| daemon.up().is_some_and(|(_, store)| store.has_only_vote());
        let Some(voter) = self.daemons.iter().find(|daemon| votes(daemon)).cloned() else { return };
        if !self.shut_down(voter, pause / 2) {
            return;
        }
        let (this, mut rng) = (self.clone(), SimRng::new(rng.below(u64::MAX)));
        self.meanwhile(async move {
            let is_joint = || this.daemons.iter().all(votes);
            // Three of four faults wait for the change. The others hit the search for a successor.
            let end = if rng.once_in(4) { now() } else { now() + CHANGE_BEGINS };
            while now() < end && !is_joint() {
                sleep(CHANGE_POLL).await;
            }
            sleep(Duration::from_micros(rng.below(CHANGE_MICROS))).await;
            let fault = rng.below(9);
            if fault <= 5 && is_joint() {
                this.clients.notes.count("faults between the two entries of a handover");
            }
            match fault {
                0..=2 => this.kill(victim, true, pause / 4),
                3 => this.kill_all(&mut rng),
                4 => this.cut_off(&victim, &mut rng, pause),
                5 => this.stand_still(&victim, pause),
                6..=7 => _ = this.shut_down(victim, pause / 4),
                _ => {}
            }
        });
    }

    /// Reboots a host in order. After a handover, the other daemon must know that it alone votes. Returns false if the
    /// host is off, or shuts down already.
    fn shut_down(&self, daemon: Arc<Daemon>, pause: Duration) -> bool {
        if daemon.up().is_none() || !self.shutting_down.lock().insert(daemon.number) {
            return false;
        }
        self.begin("shutdowns", format!(": {}", daemon.number));
        let this = self.clone();
        self.meanwhile(async move {
            if daemon.hand_over_vote().await {
                let others = this.daemons.iter().filter(|other| other.number != daemon.number);
                for (_, store) in others.filter_map(|other| other.up()) {
                    let voters = store.status().voters;
                    if !voters.iter().eq([&store.id()]) {
                        this.clients.notes.violation(format!("the voters after a handover are {voters:?}"));
                    }
                }
            }
            daemon.stop(true).await;
            this.shutting_down.lock().remove(&daemon.number);
            sleep(pause).await;
            daemon.start();
        });
        true
    }

    /// Returns an administrator's choice for a node. Of two hosts, a promoted host takes the vote back after a handover.
    fn some_voting(&self, rng: &mut SimRng) -> Voting {
        if self.daemons.len() == 2 && rng.once_in(2) {
            Voting::Promoted
        } else if rng.once_in(2) {
            Voting::Demoted
        } else {
            Voting::Auto
        }
    }

    /// Promotes or demotes a node, like an administrator.
    fn set_voting(&self, daemon: &Daemon, voting: Voting, through: u64) {
        let (Some(node), through) = (daemon.node(), Arc::clone(&self.daemons[through as usize])) else { return };
        self.begin("promotions and demotions", format!(": {} {voting:?}", daemon.number));
        self.meanwhile(async move {
            let command = Command::SetVoting { node, voting };
            through.propose(command).await;
        });
    }

    /// Returns whether all daemons are running with a complete membership and at least three voters, so that one voter
    /// may fail.
    fn is_complete(&self) -> bool {
        let stands_a_loss = |store: &Store| has_its_members(store) && store.status().voters.len() >= 3;
        self.daemons.iter().all(|daemon| daemon.up().is_some_and(|(_, store)| stands_a_loss(&store)))
    }

    /// Kills all daemons except `daemon` for a while. `daemon` then receives a vote request before a leader's heartbeat
    /// can reveal the lost data.
    fn kill_others(&self, daemon: &Daemon, pause: Duration) {
        let mut rng = rng_of(pause);
        for other in self.daemons.iter().filter(|other| other.number != daemon.number) {
            self.kill(Arc::clone(other), false, pause / 4 + Duration::from_millis(20 + rng.below(1800)));
        }
    }

    fn is_spared(&self) -> bool {
        self.spared.load(Ordering::Relaxed) > 0
    }

    /// Restores an earlier state of a host's disk, like a data folder from a backup.
    fn go_back(&self, daemon: Arc<Daemon>, reboot: bool, pause: Duration) {
        let Some(copy) = daemon.copy_folder().filter(|_| self.is_complete()) else { return };
        if self.replacing.swap(1, Ordering::Relaxed) > 0 {
            return;
        }
        // A vote with the old disk loses entries only if other voters lack these entries.
        if self.bug == Some(Bug::VoteWithOldDisk) {
            self.divide(&mut rng_of(pause), pause);
        }
        let this = self.clone();
        self.meanwhile(async move {
            sleep(pause).await;
            if let Some(before) = daemon.raft_id().filter(|_| this.is_complete()) {
                this.begin("disks that went back", format!(": {}, its host {reboot}", daemon.number));
                this.spared.store(1, Ordering::Relaxed);
                daemon.hold(reboot);
                if this.bug == Some(Bug::VoteWithOldDisk) {
                    this.spared.store(0, Ordering::Relaxed);
                    this.kill_others(&daemon, pause);
                } else {
                    sleep(REMEMBERING).await;
                    this.spared.store(0, Ordering::Relaxed);
                }
                daemon.put_back(copy);
                daemon.start();
                // No other disk may fail until this member is healthy again, or is removed from the membership.
                while !this.is_settled(&daemon, before) {
                    sleep(AGAIN).await;
                }
            }
            this.replacing.store(0, Ordering::Relaxed);
        });
    }

    /// Returns whether the daemon with the restored disk is healthy. If the daemon has a new Raft id, the other members
    /// must have removed the old id.
    fn is_settled(&self, daemon: &Daemon, before: RaftId) -> bool {
        let knows_not = |store: &Store| !store.status().members.contains_key(&before);
        let others = || self.daemons.iter().filter(|other| other.number != daemon.number);
        daemon.up().is_some_and(|(_, store)| store.standing() == RollbackStatus::Sound)
            && (daemon.raft_id() == Some(before)
                || others().all(|other| other.up().is_some_and(|(_, store)| knows_not(&store))))
    }

    /// Erases a host's disk, removes its node, and joins the host again.
    fn replace(&self, daemon: Arc<Daemon>, pause: Duration) {
        let (Some(node), Some(raft_id)) = (daemon.node(), daemon.raft_id()) else { return };
        // The founder must stay, because the clients write its labels. The other voters must keep a majority.
        if daemon.number == 1 || !self.is_complete() || self.replacing.swap(1, Ordering::Relaxed) > 0 {
            return;
        }
        self.begin("lost disks", format!(": {}", daemon.number));
        self.clients.give_up(node);
        daemon.kill(true);
        daemon.wipe();
        let reuses_ids = self.bug == Some(Bug::IdReused);
        if reuses_ids {
            self.kill_others(&daemon, pause);
        }
        let this = self.clone();
        self.meanwhile(async move {
            sleep(pause / 4).await;
            daemon.start();
            if !reuses_ids {
                let others = || this.daemons.iter().filter(|other| other.number != daemon.number);
                let remove = Command::RemoveNode { node, force: true };
                let mut through = others().cycle();
                for other in through.by_ref() {
                    let removed = other.propose(remove.clone()).await;
                    // A rejection means that the node is already removed.
                    if let Some(Ok(_) | Err(ProposeError::Rejected(_))) = removed {
                        break;
                    }
                    sleep(AGAIN).await;
                }
                for other in through.by_ref() {
                    let expelled = other.on(|store| async move { store.expel(raft_id, DEADLINE).await }).await;
                    if let Some(Ok(())) = expelled {
                        break;
                    }
                    sleep(AGAIN).await;
                }
                while daemon.node().is_none() {
                    if let Some(other) = through.next() {
                        daemon.join(other.address()).await;
                    }
                    sleep(AGAIN).await;
                }
                this.clients.notes.event(format!("{} has joined anew", daemon.number));
            }
            this.replacing.store(0, Ordering::Relaxed);
        });
    }
}

/// Returns whether the store knows a complete membership: all nodes that may vote are members, and the number of voters
/// is right. Demoted voters continue to vote if the other nodes are too few to survive a loss.
pub(crate) fn has_its_members(store: &Store) -> bool {
    let status = store.status();
    let state = store.state();
    let (nodes, demoted): (Vec<_>, Vec<_>) = state.nodes.values().partition(|node| node.voting != Voting::Demoted);
    let still = demoted.iter().filter(|node| status.voters.contains(&node.raft_id)).count();
    let all = seats(None, nodes.len() + demoted.len());
    let few = seats(None, nodes.len()) < all.min(3);
    let most = all.min(nodes.len() + still);
    let odd = most - usize::from(most > 0 && most.is_multiple_of(2));
    let (voters, more) = if few { (odd, still) } else { (seats(None, nodes.len()), 0) };
    status.voters.len() == voters && status.members.len() == nodes.len() + more
}

/// Returns random numbers for one fault, with the fault's random pause as their seed.
fn rng_of(pause: Duration) -> SimRng {
    SimRng::new(u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX))
}
