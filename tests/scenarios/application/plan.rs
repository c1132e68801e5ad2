//! Seeded variants of the application, and the steps of its life. A plan is the same for all layouts.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// Number of consecutive seeds that have all kinds of steps between them: 1 to 6, 7 to 12, and so on.
const ROUND: u64 = 6;
/// Maximum number of replicas of `worker`.
pub(super) const MOST_WORKERS: usize = 3;

/// A service of the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    /// nginx, with `app` as its static upstream.
    Web,
    /// A peer with a published port on the address of its host name.
    App,
    /// A peer with replicas.
    Worker,
    /// PostgreSQL, which admits clients by their names.
    Db,
}

impl Service {
    pub(super) const ALL: [Self; 4] = [Self::Web, Self::App, Self::Worker, Self::Db];
    /// Services that run the program `peer`. The second project has only these.
    pub(super) const PEERS: [Self; 2] = [Self::App, Self::Worker];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::App => "app",
            Self::Worker => "worker",
            Self::Db => "db",
        }
    }
}

/// A part of the application. In the layout with two hosts, the front and the back have a host each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    /// `web` and one more service.
    Front,
    /// `app` and one more service.
    Back,
}

/// An event in the life of the application.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// The first `up`.
    Up,
    /// `up` after a change of these services in the file.
    Deploy(Vec<Service>),
    Restart(Vec<Service>),
    /// `up --force-recreate`.
    Recreate(Vec<Service>),
    /// `up --scale` with this number of workers.
    Scale(usize),
    /// `run` of a job that calls the other services at once.
    Run,
    DownAndUp(Part),
    /// `down` of a part, and at once a job on its host that needs the network. `up` follows.
    JobAfterDown(Part),
    /// As [`Step::JobAfterDown`], but the part's containers stop, and `docker system prune` removes them.
    JobAfterPrune(Part),
    /// The container of this service is removed, and starts on the other host. On one host, it starts there again.
    Move(Service),
    /// A second project with the same names of services starts, while this service restarts.
    SecondProject(Service),
    /// Docker restarts on the hosts of the part. If the part has no host of its own, its containers restart together.
    RestartDocker(Part),
    /// The hosts of the part shut down and boot. A part without a host of its own restarts as above.
    Reboot(Part),
    /// As [`Step::Reboot`], but the hosts lose their power.
    PowerCut(Part),
}

/// Returns the name of the container of a [`Step::Run`] with this number.
pub(super) fn job_name(step: usize) -> String {
    format!("job{step}")
}

/// Choices of the author of the Compose file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Variant {
    /// The service beside `app`: `db` or `worker`. The other service is beside `web`.
    pub(super) beside_app: Service,
    /// True if the back is on the cluster's only voter.
    pub(super) back_votes: bool,
    /// True if `web` and `app` start after the services beside them. Otherwise all start together.
    pub(super) depends_on: bool,
    /// True if `app` has a fixed host name instead of its container's id.
    pub(super) hostname: bool,
    /// True if the file gives the subnet.
    pub(super) subnet: bool,
    /// True if the network has the option `one-interface`.
    pub(super) one_interface: bool,
}

impl Variant {
    /// Returns the part that has a service: the front or the back.
    pub(super) fn part_of(self, service: Service) -> Part {
        if service == Service::App || service == self.beside_app { Part::Back } else { Part::Front }
    }

    pub(super) fn services_of(self, part: Part) -> Vec<Service> {
        Service::ALL.into_iter().filter(|service| part == Part::Whole || self.part_of(*service) == part).collect()
    }
}

/// A variant and its steps.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) variant: Variant,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let variant = Variant {
            beside_app: pick(&mut rng, &[Service::Db, Service::Worker]),
            back_votes: rng.random(),
            depends_on: rng.random(),
            hostname: rng.random(),
            subnet: rng.random(),
            one_interface: false,
        };

        // A bridge gives out its lowest free address. After the first `up`, a container that starts alone therefore
        // keeps its address. So each seed has a step in which all habits work on the bridge without luck.
        let app_alone = pick(&mut rng, &[Step::Deploy, Step::Restart, Step::Recreate])(vec![Service::App]);
        let mut steps = vec![Step::Up, app_alone];

        let position = seed + ROUND - 1;
        let events = shuffled_events(position / ROUND);
        steps.extend(events.into_iter().skip((position % ROUND) as usize).step_by(ROUND as usize).flatten());
        Self { seed, variant, steps }
    }

    /// Returns the same plan on a network with the option `one-interface`.
    pub(super) fn with_one_interface(&self) -> Self {
        Self { variant: Variant { one_interface: true, ..self.variant }, ..self.clone() }
    }
}

/// Returns each kind of event once, for the seeds of a round to share.
fn shuffled_events(round: u64) -> Vec<Vec<Step>> {
    let rng = &mut StdRng::seed_from_u64(!round);
    let parts = [Part::Whole, Part::Whole, Part::Front, Part::Back];
    let boots = [Step::Reboot, Step::PowerCut];

    let mut events = vec![
        vec![Step::Deploy(some_services(rng, 1, 1))],
        vec![Step::Deploy(some_services(rng, 2, 4))],
        vec![Step::Restart(some_services(rng, 1, 1))],
        vec![Step::Restart(Service::ALL.into())],
        vec![Step::Recreate(some_services(rng, 2, 4))],
        vec![Step::Scale(MOST_WORKERS), Step::Scale(2)],
        vec![Step::Run],
        vec![Step::DownAndUp(pick(rng, &parts))],
        vec![Step::SecondProject(pick(rng, &Service::ALL))],
        vec![Step::RestartDocker(pick(rng, &parts))],
        vec![pick(rng, &boots)(Part::Whole)],
        vec![pick(rng, &boots)(pick(rng, &[Part::Front, Part::Back]))],
        vec![Step::JobAfterDown(pick(rng, &[Part::Front, Part::Back]))],
        vec![Step::JobAfterPrune(pick(rng, &[Part::Front, Part::Back]))],
        // The later steps expect each part on its own host.
        vec![Step::Move(Service::App); 2],
    ];
    events.shuffle(rng);
    events
}

fn some_services(rng: &mut StdRng, least: usize, most: usize) -> Vec<Service> {
    let count = rng.random_range(least..=most);
    Service::ALL.sample(rng, count).copied().collect()
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
