//! The result of the latest pass, and the addresses that the containers have received. No call here blocks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::containers::seen::Observation;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::egress::aliases::Aliases;
use pontoon_rules::features::egress::drops::Client;
use pontoon_rules::features::egress::learned::Learned;
use pontoon_rules::features::egress::ports::{Editions, PortPlan, Restricted, WayOut};
use pontoon_rules::features::egress::rights::{Rights, identity_of, mode_of};
use pontoon_rules::features::egress::surroundings::Surroundings;
use pontoon_rules::features::egress::table::Openings;
use pontoon_rules::features::policy::Identity;
use pontoon_store::model::id::{EndpointId, NetworkId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::{Endpoint, Sandbox};
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;

use super::files::{Answers, Record};
use crate::error::DaemonError;

/// Time for which the status shows that the limit has closed an address.
const OVERFLOW_AGE: Duration = Duration::from_secs(3600);

/// The rights of a container, with the facts about the container from which they follow.
#[derive(Debug, Default, PartialEq)]
pub(super) struct DerivedRights {
    identities: BTreeMap<NetworkId, Identity>,
    pub(super) rights: Arc<Rights>,
}

impl DerivedRights {
    pub(super) fn of(view: &State, endpoints: &[&Endpoint]) -> Self {
        Self { identities: identities(view, endpoints), rights: Arc::new(Rights::of(view, endpoints)) }
    }

    /// Returns whether these rights hold for a container, if the rules of its networks are unchanged.
    pub(super) fn fit(&self, view: &State, endpoints: &[&Endpoint]) -> bool {
        self.rights.mode == mode_of(view, endpoints) && self.identities == identities(view, endpoints)
    }
}

fn identities(view: &State, endpoints: &[&Endpoint]) -> BTreeMap<NetworkId, Identity> {
    endpoints.iter().map(|endpoint| (endpoint.network, identity_of(view, endpoint))).collect()
}

/// A restricted container.
#[derive(Debug, Default)]
pub(super) struct KnownContainer {
    pub(super) facts: Restricted,
    pub(super) derived: Arc<DerivedRights>,
    /// The container in the log of the refusals. Its last refusals arrive after its labels are gone.
    pub(super) client: Client,
    pub(super) learned: Learned,
    pub(super) aliases: Aliases,
    /// Latest moment at which the limit closed an address.
    pub(super) overflowed: Option<Instant>,
    pub(super) ways_out: Vec<WayOut>,
}

impl KnownContainer {
    /// Adds a record, and the addresses that it concerns to `touched`. Returns whether the file needs the record.
    pub(super) fn add(&mut self, record: &Record, touched: &mut Vec<IpAddr>) -> bool {
        let received = match record {
            Record::Alias(alias) => return self.aliases.add(alias),
            Record::Address(received) => received,
        };

        let added = self.learned.add(received.clone());
        touched.push(received.address);
        if let Some(displaced) = added.displaced {
            touched.push(displaced);
            self.overflowed = Some(Instant::now());
        }
        added.is_news
    }

    /// Returns the records for the next daemon.
    pub(super) fn records(&self) -> Vec<Record> {
        let addresses = self.learned.saved().into_iter().map(Record::Address);
        addresses.chain(self.aliases.saved().map(Record::Alias)).collect()
    }
}

/// The answers of a container that has left its restricted networks, but may still run. `podman network reload` and
/// `docker network connect` bring such a container back, and its programs still have the addresses.
#[derive(Debug)]
pub(super) struct Disconnected {
    pub(super) sandbox: Sandbox,
    pub(super) records: Vec<Record>,
}

/// The state that requests read.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// Index of the view.
    pub(super) index: LogIndex,
    pub(super) editions: Editions,
    pub(super) containers: BTreeMap<String, KnownContainer>,
    /// Disconnected containers by their keys, until their sandboxes are gone.
    pub(super) disconnected: BTreeMap<String, Disconnected>,
    /// Keys of the containers.
    pub(super) keys: BTreeMap<EndpointId, String>,
    pub(super) plan: PortPlan,
    pub(super) surroundings: Arc<Surroundings>,
    pub(super) unbound: Vec<Problem>,
    /// Error of the latest pass.
    pub(super) failure: Option<DaemonError>,
}

/// A problem of the filter, for `status` and `why`.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    /// Endpoints of the container. Empty: the problem concerns all restricted containers.
    pub(crate) endpoints: Vec<EndpointId>,
    pub(crate) warning: Warning,
}

impl Problem {
    pub(super) fn of(container: &Restricted, code: Code, notice: Notice) -> Self {
        Self {
            endpoints: container.endpoints.iter().map(|endpoint| endpoint.id).collect(),
            warning: code.of_notice(notice),
        }
    }
}

/// The effect of an answer on the file and on the kernel.
pub(super) struct LearnedChange {
    pub(super) container: String,
    pub(super) news: Vec<Record>,
    pub(super) ports: Vec<String>,
    pub(super) openings: Openings,
}

impl Known {
    pub(super) fn container(&self, endpoint: EndpointId) -> Option<&KnownContainer> {
        self.containers.get(self.keys.get(&endpoint)?)
    }

    /// Returns the rights of a container, unless they must be derived from the view.
    pub(super) fn rights(&self, view: &State, endpoints: &[&Endpoint]) -> Option<Arc<Rights>> {
        if self.editions.is_ahead_of(view) && endpoints.iter().any(|own| self.editions.enforces(own.network)) {
            return Some(Arc::new(Rights { mode: PolicyMode::Enforce, ..Rights::default() }));
        }

        let derived = &self.container(endpoints.first()?.id)?.derived;
        (self.index == view.applied_index && derived.fit(view, endpoints)).then(|| derived.rights.clone())
    }

    /// Returns the answers of all containers, for the next daemon.
    pub(super) fn answers(&self) -> Answers {
        let connected = self.containers.iter().map(|(key, own)| (key.clone(), own.records()));
        connected.chain(self.disconnected.iter().map(|(key, own)| (key.clone(), own.records.clone()))).collect()
    }

    /// Adds an answer to its container.
    pub(super) fn learn(&mut self, endpoint: EndpointId, answer: Vec<Record>) -> Option<LearnedChange> {
        let key = self.keys.get(&endpoint)?;
        let container = self.containers.get_mut(key)?;

        let mut addresses = Vec::new();
        let news = answer.into_iter().filter(|record| container.add(record, &mut addresses)).collect();

        let ports = self.plan.bound.iter().filter(|(_, port)| port.container == *key).map(|(name, _)| name.clone());
        let openings = addresses.into_iter().map(|address| (address, container.learned.opened_at(address))).collect();
        Some(LearnedChange { container: key.clone(), news, ports: ports.collect(), openings })
    }

    /// Returns all problems. `gateway`: the name of the daemon's bridge.
    pub(super) fn problems(&self, engine: &Observation, gateway: &str) -> Vec<Problem> {
        let mut problems = self.unbound.clone();
        if let Some(DaemonError { message, hint, .. }) = &self.failure {
            problems.push(Problem { endpoints: Vec::new(), warning: Code::EgressFilter.with(message, hint) });
        }

        for KnownContainer { facts, overflowed, ways_out, .. } in self.containers.values() {
            // Docker knows the name of a network, and the kernel knows only the interface.
            let named = facts.network_notices(engine);
            let bypasses = if named.is_empty() { facts.interface_notices(ways_out, gateway) } else { named };
            problems.extend(bypasses.into_iter().map(|notice| Problem::of(facts, Code::EgressUnfiltered, notice)));

            if overflowed.is_some_and(|at| at.elapsed() < OVERFLOW_AGE) {
                problems.push(Problem::of(facts, Code::EgressTableFull, facts.overflow_notice()));
            }
        }
        problems
    }
}
