//! Seeded layouts of networks and containers. The generator knows nothing about the resolution of names.

use std::collections::BTreeSet;
use std::fmt;

use hickory_proto::rr::RecordType;
use pontoon_tests::lab::IMAGE;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Names of containers. The same few words are also aliases, host names and names of links, so that names collide.
const NAMES: [&str; 9] = ["db", "web", "cache", "api", "Queue", "mail", "log_1", "auth-2", "db.eu"];
/// Words that are no name of a container. `db.front` is also `db` on the network `front`.
const OTHER_WORDS: [&str; 4] = ["app", "DB", "db.front", "store"];

/// A network. All layouts choose from [`NETWORKS`], so that each network is created only once.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Network {
    pub(super) name: &'static str,
    /// Host of a bridge. `None`: a network of Pontoon, on both hosts.
    pub(super) host: Option<usize>,
    pub(super) internal: bool,
    pub(super) ipv6: bool,
}

/// Networks in Docker's order of names. Each kind has a network before and after the networks of other kinds.
pub(super) static NETWORKS: [Network; 14] = [
    Network { name: "Zone", host: None, internal: false, ipv6: false },
    Network { name: "admin", host: Some(0), internal: true, ipv6: false },
    Network { name: "app_default", host: Some(0), internal: false, ipv6: false },
    Network { name: "back", host: None, internal: true, ipv6: false },
    Network { name: "blog_default", host: Some(1), internal: false, ipv6: false },
    Network { name: "dual", host: None, internal: false, ipv6: true },
    Network { name: "front", host: None, internal: false, ipv6: false },
    Network { name: "lab6", host: Some(0), internal: false, ipv6: true },
    Network { name: "my.net", host: None, internal: false, ipv6: false },
    Network { name: "private", host: Some(1), internal: true, ipv6: false },
    Network { name: "shop_default", host: Some(0), internal: false, ipv6: false },
    Network { name: "vault6", host: None, internal: true, ipv6: true },
    Network { name: "wiki_default", host: Some(1), internal: false, ipv6: false },
    Network { name: "zshared", host: None, internal: false, ipv6: false },
];

/// Settings of a container on a network.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) network: &'static Network,
    pub(super) aliases: Vec<&'static str>,
    /// Links, as `CONTAINER:NAME`.
    pub(super) links: Vec<String>,
    pub(super) priority: i32,
}

/// A `docker` command for a container.
#[derive(Debug)]
pub(super) enum Action {
    Create { role: usize, hostname: Option<&'static str>, endpoint: Endpoint },
    Connect(Endpoint),
    Disconnect(&'static Network),
    Rename(&'static str),
    Start,
    Stop,
    Remove,
}

/// An action, with the host and the present name of its container.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) host: usize,
    pub(super) container: &'static str,
    pub(super) action: Action,
}

/// First part of a queried name.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    Word(String),
    /// Short id of the container with this role. The id differs between the two runs.
    Id(usize),
}

/// A DNS query of a container. A role is the number of a container, in the order of creation.
#[derive(Debug, Clone)]
pub(super) struct Question {
    pub(super) client: usize,
    pub(super) subject: Subject,
    /// Empty, or a dot and the name of a network.
    pub(super) suffix: String,
    pub(super) record: RecordType,
    /// True if the client is on a shared network.
    pub(super) shared: bool,
}

/// Steps, and the questions after these steps.
#[derive(Debug)]
pub(super) struct Phase {
    pub(super) steps: Vec<Step>,
    pub(super) questions: Vec<Question>,
}

/// Networks, the start of containers, and changes of these containers.
#[derive(Debug)]
pub(super) struct Layout {
    networks: Vec<&'static Network>,
    pub(super) phases: [Phase; 2],
}

impl Layout {
    /// Returns the layout of a seed. Without `priorities`, all endpoints have the priority 0.
    pub(super) fn generate(seed: u64, priorities: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (shared, bridges): (Vec<_>, Vec<_>) = NETWORKS.iter().partition(|network| network.host.is_none());
        let counts = (rng.random_range(1..=3), rng.random_range(1..=2));
        let mut networks: Vec<_> = shared.sample(&mut rng, counts.0).copied().collect();
        networks.extend(bridges.sample(&mut rng, counts.1));
        let mut popular: Vec<_> = NAMES.sample(&mut rng, 2).copied().collect();
        popular.extend(["db", OTHER_WORDS[rng.random_range(0..OTHER_WORDS.len())]]);
        let (containers, steps, words) = Default::default();
        let mut generator = Generator { rng, priorities, networks, popular, containers, steps, words };
        for role in 0..generator.rng.random_range(4..=5) {
            generator.run(role % 2);
        }
        let first = generator.end_phase();
        for _ in 0..generator.rng.random_range(3..=6) {
            generator.change();
        }
        Self { phases: [first, generator.end_phase()], networks: generator.networks }
    }
}

#[derive(Debug)]
struct Container {
    name: &'static str,
    host: usize,
    networks: Vec<&'static Network>,
    /// Names of the container's links, also of earlier links.
    links: Vec<&'static str>,
    running: bool,
    removed: bool,
}

impl Container {
    /// Returns whether a name has one of the container's links or networks in another case. Docker compares these two
    /// with case, and Pontoon without.
    fn differs_by_case(&self, name: &str) -> bool {
        let differs = |part: &str, own: &str| part != own && part.eq_ignore_ascii_case(own);
        let splits = name.match_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..]));
        splits.chain([(name, "")]).any(|(first, rest)| {
            self.links.iter().any(|link| differs(first, link))
                || self.networks.iter().any(|network| differs(rest, network.name))
        })
    }
}

struct Generator {
    rng: StdRng,
    priorities: bool,
    networks: Vec<&'static Network>,
    /// Words for aliases, host names and links.
    popular: Vec<&'static str>,
    /// Containers by role.
    containers: Vec<Container>,
    steps: Vec<Step>,
    /// All words so far, also the words that no container has any more.
    words: BTreeSet<&'static str>,
}

impl Generator {
    fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        items.choose(&mut self.rng).copied()
    }

    fn word(&mut self) -> &'static str {
        let word = self.popular[self.rng.random_range(0..self.popular.len())];
        self.words.insert(word);
        word
    }

    fn roles(&self, wanted: impl Fn(&Container) -> bool) -> Vec<usize> {
        let exists = |&role: &usize| !self.containers[role].removed && wanted(&self.containers[role]);
        (0..self.containers.len()).filter(exists).collect()
    }

    /// Returns a name that no container has, with a preference for the popular words and for earlier names.
    fn free_name(&mut self) -> &'static str {
        let mut free: Vec<_> = NAMES.iter().chain(&self.popular).chain(&self.words).copied().collect();
        free.retain(|&name| NAMES.contains(&name) && self.roles(|container| container.name == name).is_empty());
        let name = self.pick(&free).expect("there are more names than containers");
        self.words.insert(name);
        name
    }

    fn push(&mut self, role: usize, action: Action) {
        let Container { name, host, .. } = self.containers[role];
        self.steps.push(Step { host, container: name, action });
    }

    /// Adds a further network to a container. Returns `None` if the container is on all networks of its host.
    fn endpoint(&mut self, role: usize) -> Option<Endpoint> {
        let Container { host, name, .. } = self.containers[role];
        let mut free = self.networks.clone();
        free.retain(|network| network.host.is_none_or(|of| of == host));
        free.retain(|network| !self.containers[role].networks.contains(network));
        let network = self.pick(&free)?;
        self.containers[role].networks.push(network);
        let aliases: BTreeSet<_> = (0..self.rng.random_range(0..=2)).map(|_| self.word()).collect();
        let neighbours =
            self.roles(|other| other.host == host && other.name != name && other.networks.contains(&network));
        let target = self.pick(&neighbours).filter(|_| self.rng.random_bool(0.3));
        let links = target.map(|target| (self.containers[target].name, self.word()));
        self.containers[role].links.extend(links.map(|(_, name)| name));
        let links = links.map(|(target, name)| format!("{target}:{name}")).into_iter().collect();
        let priority = self.pick(&[0, 0, 0, 1, 100, -1]).filter(|_| self.priorities).unwrap_or_default();
        Some(Endpoint { network, aliases: aliases.into_iter().collect(), links, priority })
    }

    fn connect(&mut self, role: usize) {
        if let Some(endpoint) = self.endpoint(role) {
            self.push(role, Action::Connect(endpoint));
        }
    }

    /// Creates a container on up to three networks and starts the container, as Compose does.
    fn run(&mut self, host: usize) {
        let (role, name) = (self.containers.len(), self.free_name());
        self.containers.push(Container {
            name,
            host,
            networks: Vec::new(),
            links: Vec::new(),
            running: true,
            removed: false,
        });
        let hostname = match self.rng.random_range(0..6) {
            0 => Some(self.word()),
            1 => Some(self.free_name()),
            _ => None,
        };
        let endpoint = self.endpoint(role).expect("each layout has a shared network");
        self.push(role, Action::Create { role, hostname, endpoint });
        for _ in 0..self.pick(&[0, 1, 1, 2]).unwrap_or_default() {
            self.connect(role);
        }
        self.push(role, Action::Start);
    }

    /// Changes a container. At least two containers keep running, and each container keeps a network.
    fn change(&mut self) {
        let role = self.pick(&self.roles(|_| true)).expect("a removed container is replaced");
        let Container { host, running, .. } = self.containers[role];
        match self.rng.random_range(0..10) {
            0..=1 => self.connect(role),
            2..=3 if self.containers[role].networks.len() > 1 => {
                let networks = &mut self.containers[role].networks;
                let network = networks.remove(self.rng.random_range(0..networks.len()));
                self.push(role, Action::Disconnect(network));
            }
            2..=5 => {
                let name = self.free_name();
                self.push(role, Action::Rename(name));
                self.containers[role].name = name;
            }
            6 => {
                self.push(role, Action::Remove);
                self.containers[role].removed = true;
                let host = if self.rng.random() { host } else { 1 - host };
                self.run(host);
            }
            _ if !running => {
                self.push(role, Action::Start);
                self.containers[role].running = true;
            }
            7..=8 if self.roles(|container| container.running).len() > 2 => {
                self.push(role, Action::Stop);
                self.containers[role].running = false;
            }
            _ => {
                // The containers start in the order of their stops, so that they may get each other's addresses.
                let mut roles = self.roles(|container| container.running && container.host == host);
                roles.truncate(2);
                roles.iter().for_each(|&role| self.push(role, Action::Stop));
                roles.iter().for_each(|&role| self.push(role, Action::Start));
            }
        }
    }

    fn end_phase(&mut self) -> Phase {
        let clients = self.roles(|container| container.running);
        let questions = clients.into_iter().flat_map(|client| self.questions(client)).collect();
        Phase { steps: std::mem::take(&mut self.steps), questions }
    }

    /// Returns the questions of a client: each word and id alone, each word with each of the client's networks, and
    /// samples of the other forms.
    fn questions(&mut self, client: usize) -> Vec<Question> {
        let own = self.containers[client].networks.clone();
        let mut names = Vec::new();
        for word in self.words.clone() {
            let any = self.networks[self.rng.random_range(0..self.networks.len())].name;
            let suffixes = own.iter().map(|network| network.name).chain([any]).map(|name| format!(".{name}"));
            let suffixes: BTreeSet<String> = suffixes.chain([String::new()]).collect();
            names.extend(suffixes.into_iter().map(|suffix| (Subject::Word(word.to_owned()), suffix)));
            let other_case = if word == word.to_lowercase() { word.to_uppercase() } else { word.to_lowercase() };
            names.push(match self.rng.random_range(0..4) {
                0 => (Subject::Word(other_case), format!(".{any}")),
                1 => (Subject::Word(word.to_owned()), format!(".{}", any.to_uppercase())),
                _ => (Subject::Word(other_case), String::new()),
            });
        }
        names.retain(|(subject, suffix)| {
            !matches!(subject, Subject::Word(word) if self.containers[client].differs_by_case(&format!("{word}{suffix}")))
        });
        for role in 0..self.containers.len() {
            let network = own[self.rng.random_range(0..own.len())].name;
            names.extend([String::new(), format!(".{network}")].map(|suffix| (Subject::Id(role), suffix)));
        }
        let shared = own.iter().any(|network| network.host.is_none());
        let mut questions = Vec::new();
        for (subject, suffix) in names {
            if own.iter().any(|network| network.ipv6) {
                let (subject, suffix) = (subject.clone(), suffix.clone());
                questions.push(Question { client, subject, suffix, record: RecordType::AAAA, shared });
            }
            questions.push(Question { client, subject, suffix, record: RecordType::A, shared });
        }
        questions
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Network { name, host, internal, ipv6 } in &self.networks {
            let driver = if host.is_none() { " -d pontoon --ipam-driver pontoon" } else { "" };
            let internal = if *internal { " --internal" } else { "" };
            let ipv6 = if *ipv6 { " --ipv6" } else { "" };
            writeln!(f, "  h{}# docker network create{driver}{internal}{ipv6} {name}", host.unwrap_or_default() + 1)?;
        }
        for (number, phase) in self.phases.iter().enumerate() {
            phase.steps.iter().try_for_each(|step| writeln!(f, "  {step}"))?;
            writeln!(f, "  (comparison {})", number + 1)?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let container = self.container;
        write!(f, "h{}# docker ", self.host + 1)?;
        match &self.action {
            Action::Create { role, hostname, endpoint: Endpoint { network, aliases, links, priority } } => {
                write!(f, "create --name {container} --label role=c{role} --network name={}", network.name)?;
                aliases.iter().try_for_each(|alias| write!(f, ",alias={alias}"))?;
                (*priority != 0).then(|| write!(f, ",gw-priority={priority}")).transpose()?;
                links.iter().try_for_each(|link| write!(f, " --link {link}"))?;
                hostname.iter().try_for_each(|hostname| write!(f, " --hostname {hostname}"))?;
                write!(f, " {IMAGE}")
            }
            Action::Connect(Endpoint { network, aliases, links, priority }) => {
                write!(f, "network connect")?;
                aliases.iter().try_for_each(|alias| write!(f, " --alias {alias}"))?;
                (*priority != 0).then(|| write!(f, " --gw-priority={priority}")).transpose()?;
                links.iter().try_for_each(|link| write!(f, " --link {link}"))?;
                write!(f, " {} {container}", network.name)
            }
            Action::Disconnect(network) => write!(f, "network disconnect {} {container}", network.name),
            Action::Rename(name) => write!(f, "rename {container} {name}"),
            Action::Start => write!(f, "start {container}"),
            Action::Stop => write!(f, "stop {container}"),
            Action::Remove => write!(f, "rm --force {container}"),
        }
    }
}

impl fmt::Display for Question {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, subject, suffix, record, .. } = self;
        match subject {
            Subject::Word(word) => write!(f, "c{client} asks {record} {word}{suffix}"),
            Subject::Id(role) => write!(f, "c{client} asks {record} (short id of c{role}){suffix}"),
        }
    }
}
