//! Seeded episodes of faults and deployments. The schedule depends only on the seed and the number of hosts.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// Durations of a fault, in milliseconds: shorter than an election, a few timeouts, and long enough to judge `status`.
const DURATIONS: [u64; 5] = [300, 2_000, 6_000, 14_000, 14_000];

/// Durations of a pause between `compose down` and `up`, in milliseconds.
const PAUSES: [Range<u64>; 2] = [0..5_000, 15_000..20_000];

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    PowerCut,
    Shutdown,
    /// No packet passes between the host and any other host.
    Isolation,
    /// No packet passes between the host and its peer.
    TwoWayCut,
    /// No packet passes from the host to its peer.
    OneWayCut,
    DaemonPause,
    DaemonKill,
    DaemonStop,
    EnginePause,
    EngineKill,
    /// The disk of the daemon's data folder has no space left.
    FullDisk,
    /// The daemon's clock is more than a year ahead.
    ClockAhead,
    /// The daemon's clock is more than a year behind.
    ClockBehind,
    /// The daemon dies, and the files of its table lose their ends.
    DamagedTable,
    /// The power fails, and the data folder goes back to the start of the episode.
    RevertedDisk,
}

/// Faults that begin the episodes. Each fault has its turn before the list is shuffled again.
const HARMS: [Harm; 17] = [
    Harm::PowerCut,
    Harm::PowerCut,
    Harm::PowerCut,
    Harm::Shutdown,
    Harm::Isolation,
    Harm::TwoWayCut,
    Harm::OneWayCut,
    Harm::DaemonPause,
    Harm::DaemonKill,
    Harm::DaemonStop,
    Harm::EnginePause,
    Harm::EngineKill,
    Harm::FullDisk,
    Harm::ClockAhead,
    Harm::ClockBehind,
    Harm::DamagedTable,
    Harm::RevertedDisk,
];

/// A fault of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) harm: Harm,
    pub(crate) host: usize,
    /// Other end of a cut link.
    pub(crate) peer: usize,
}

impl Fault {
    fn stops_daemon(self) -> bool {
        use Harm::{DaemonKill, DaemonPause, DaemonStop, DamagedTable, PowerCut, RevertedDisk, Shutdown};
        matches!(self.harm, PowerCut | Shutdown | DaemonPause | DaemonKill | DaemonStop | DamagedTable | RevertedDisk)
    }

    fn stops_engine(self) -> bool {
        matches!(self.harm, Harm::PowerCut | Harm::Shutdown | Harm::EnginePause | Harm::EngineKill | Harm::RevertedDisk)
    }

    /// Returns whether the fault keeps a host from deploying.
    pub(crate) fn stops(self, host: usize) -> bool {
        self.host == host && (self.stops_daemon() || self.stops_engine())
    }

    fn moves_clock(self) -> bool {
        matches!(self.harm, Harm::ClockAhead | Harm::ClockBehind)
    }

    /// Returns whether both faults stop the same program, or move the same clock.
    fn excludes(self, other: Self) -> bool {
        let same_program =
            (self.stops_daemon() && other.stops_daemon()) || (self.stops_engine() && other.stops_engine());
        let same_clock = self.moves_clock() && other.moves_clock();
        // A data folder can go back only while the disk has room for its old content.
        let same_disk = [[self, other], [other, self]]
            .iter()
            .any(|[a, b]| a.harm == Harm::FullDisk && b.harm == Harm::RevertedDisk);
        self == other || (self.host == other.host && (same_program || same_clock || same_disk))
    }
}

/// Kinds of deployments on a host.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Deployment {
    /// `compose down`, then `compose up`.
    DownUp,
    /// `compose up --force-recreate`.
    Recreate,
    /// `docker stop` for each container, then `docker start` in the same order.
    StopStart,
    /// Two new containers of the first host get each other's old address on the enforced network.
    Exchange,
}

/// Kinds of projects that replace the last project of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Launch {
    /// A new name with a new port. The old project ends afterwards.
    New,
    /// The old project ends first. A new name takes its port, unless another host has also run the old project.
    Renamed,
    /// The project that this other host has just deployed.
    SameAs(usize),
}

/// `compose down` for a copy of PostgreSQL, a pause, and `up`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause {
    pub(crate) duration: Duration,
    /// True if the project returns under a new name.
    pub(crate) renames: bool,
    /// True for the copy on the host after that of the serving copy.
    pub(crate) is_of_waiting_copy: bool,
    /// Slip on the other hosts, at the end of the pause.
    pub(crate) slip: Slip,
}

/// An ordinary mistake with the project of PostgreSQL. None is a decision against the data.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Slip {
    /// `up` with the database's profile on the other hosts.
    WrongProfile,
    /// `compose run` on the other hosts, for a job that depends on the database.
    Run,
    /// `up` on all hosts at once.
    UpEverywhere,
    /// `up` under another project name, on each host.
    SecondProject,
}

const SLIPS: [Slip; 4] = [Slip::WrongProfile, Slip::Run, Slip::UpEverywhere, Slip::SecondProject];

/// An event of an episode.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    Begin(Fault),
    End(Fault),
    Deploy(usize, Deployment),
    Launch(usize, Launch),
    Pause(Pause),
    Slip(Slip),
    Wait(Duration),
}

/// Returns the episode that begins every run. The containers of the first host exchange their addresses, and the dead
/// daemon of the second host misses the exchange. A short schedule alone may reuse no address, and may have
/// no long pause beside a waiting copy.
pub(crate) fn opening() -> Vec<Event> {
    let fault = Fault { harm: Harm::DaemonKill, host: 1, peer: 0 };
    let exchange = Event::Deploy(0, Deployment::Exchange);
    let pause = Pause { duration: Duration::from_secs(20), renames: false, is_of_waiting_copy: false, slip: Slip::Run };

    let wait = Event::Wait(Duration::from_secs(2));
    vec![Event::Begin(fault), exchange, wait, Event::End(fault), Event::Pause(pause), Event::Slip(Slip::SecondProject)]
}

/// The loss of the host with the database, and the takeover by the next host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takeover {
    pub(crate) harm: Harm,
    /// True if the next host starts a new copy, and PostgreSQL under a new project name. Otherwise the user chooses the
    /// copy that is there.
    pub(crate) is_new_copy: bool,
}

/// Returns the takeover before a seeded episode. The kinds take turns, and the seed chooses the first kind.
pub(crate) fn takeover_before(episode: usize, seed: u64) -> Option<Takeover> {
    const EPISODES_PER_TAKEOVER: usize = 3;
    const LOSSES: [Harm; 3] = [Harm::PowerCut, Harm::Isolation, Harm::Shutdown];

    let turn = (seed % 6) as usize + episode / EPISODES_PER_TAKEOVER;
    let takeover = Takeover { harm: LOSSES[turn % LOSSES.len()], is_new_copy: turn.is_multiple_of(2) };
    (episode % EPISODES_PER_TAKEOVER == 1).then_some(takeover)
}

/// An endless sequence of episodes. No fault outlasts its episode.
#[derive(Debug)]
pub(crate) struct Schedule {
    rng: StdRng,
    /// Source of the pauses and the slips, which therefore change no fault of a seed.
    pause_rng: StdRng,
    hosts: usize,
    /// Rest of the shuffled [`HARMS`].
    deck: Vec<Harm>,
}

impl Schedule {
    pub(crate) fn new(seed: u64, hosts: usize) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), pause_rng: StdRng::seed_from_u64(!seed), hosts, deck: Vec::new() }
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.random_range(0..items.len())]
    }

    fn fault(&mut self, harm: Harm) -> Fault {
        let host = self.rng.random_range(0..self.hosts);
        Fault { harm, host, peer: (host + self.rng.random_range(1..self.hosts)) % self.hosts }
    }

    fn wait(&mut self) -> Event {
        Event::Wait(Duration::from_millis(self.pick(&DURATIONS)))
    }

    /// Returns the hosts whose daemon and engine work.
    fn living(&self, faults: &[Fault]) -> Vec<usize> {
        (0..self.hosts).filter(|&host| !faults.iter().any(|fault| fault.stops(host))).collect()
    }

    /// Inserts a pause at any place of every second episode, on average.
    fn add_pause(&mut self, events: &mut Vec<Event>) {
        let rng = &mut self.pause_rng;
        let range = PAUSES[rng.random_range(0..PAUSES.len())].clone();
        let duration = Duration::from_millis(rng.random_range(range));
        let slip = SLIPS[rng.random_range(0..SLIPS.len())];
        let pause = Pause { duration, renames: rng.random_bool(0.5), is_of_waiting_copy: rng.random_bool(0.3), slip };

        if rng.random_bool(0.5) {
            events.insert(rng.random_range(0..=events.len()), Event::Pause(pause));
        }
    }

    /// Inserts a slip at any place of an episode.
    fn add_slip(&mut self, events: &mut Vec<Event>) {
        let rng = &mut self.pause_rng;
        let slip = SLIPS[rng.random_range(0..SLIPS.len())];
        events.insert(rng.random_range(0..=events.len()), Event::Slip(slip));
    }

    /// Returns a project with some probability, on one living host or on all of them.
    fn launches(&mut self, probability: f64, faults: &[Fault]) -> Vec<Event> {
        let mut hosts = self.living(faults);
        hosts.shuffle(&mut self.rng);
        let Some(first) = hosts.pop().filter(|_| self.rng.random_bool(probability)) else { return Vec::new() };

        let mut events = vec![Event::Launch(first, self.pick(&[Launch::New, Launch::Renamed]))];
        if self.rng.random_bool(0.5) {
            events.extend(hosts.into_iter().map(|host| Event::Launch(host, Launch::SameAs(first))));
        }
        events
    }

    /// Returns a deployment with some probability, on a living host.
    fn deployment(&mut self, probability: f64, faults: &[Fault]) -> Option<Event> {
        let hosts = self.living(faults);
        let deployment = self.pick(&[Deployment::DownUp, Deployment::Recreate, Deployment::StopStart]);
        (!hosts.is_empty() && self.rng.random_bool(probability)).then(|| Event::Deploy(self.pick(&hosts), deployment))
    }
}

impl Iterator for Schedule {
    type Item = Vec<Event>;

    fn next(&mut self) -> Option<Vec<Event>> {
        if self.deck.is_empty() {
            self.deck = HARMS.to_vec();
            self.deck.shuffle(&mut self.rng);
        }
        let harm = self.deck.pop()?;
        let mut faults = vec![self.fault(harm)];
        let mut events = self.launches(0.15, &[]);
        // The first fault follows a deployment without a pause.
        events.extend(self.deployment(0.3, &[]));
        events.push(Event::Begin(faults[0]));
        for _ in 0..self.pick(&[0, 0, 1, 1, 2]) {
            let harm = self.pick(&HARMS);
            let fault = self.fault(harm);
            if !faults.iter().any(|other| other.excludes(fault)) {
                events.extend(self.rng.random_bool(0.3).then(|| self.wait()));
                events.push(Event::Begin(fault));
                faults.push(fault);
            }
        }
        events.extend(self.deployment(0.6, &faults));
        events.extend(self.launches(0.6, &faults));
        faults.shuffle(&mut self.rng);
        // As with systemd, a daemon starts before the engine of its host.
        faults.sort_by_key(|fault| fault.harm == Harm::EngineKill);
        for fault in faults {
            events.extend([self.wait(), Event::End(fault)]);
        }
        self.add_pause(&mut events);
        self.add_slip(&mut events);
        Some(events)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin(fault) => write!(f, "begin {fault}"),
            Self::End(fault) => write!(f, "end {fault}"),
            Self::Deploy(host, deployment) => write!(f, "deploy {deployment:?} on h{}", host + 1),
            Self::Launch(host, Launch::SameAs(other)) => {
                write!(f, "deploy the project of h{} on h{}", other + 1, host + 1)
            }
            Self::Launch(host, launch) => write!(f, "deploy a {launch:?} project on h{}", host + 1),
            Self::Pause(Pause { duration, renames, is_of_waiting_copy, .. }) => {
                let copy = if *is_of_waiting_copy { "a waiting" } else { "the serving" };
                write!(f, "pause {copy} PostgreSQL for {duration:?}{}", if *renames { ", and rename it" } else { "" })
            }
            Self::Slip(slip) => write!(f, "slip: {slip:?}"),
            Self::Wait(duration) => write!(f, "wait {duration:?}"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.harm {
            Harm::OneWayCut | Harm::TwoWayCut => write!(f, "{:?} h{} to h{}", self.harm, self.host + 1, self.peer + 1),
            harm => write!(f, "{harm:?} of h{}", self.host + 1),
        }
    }
}
