//! Finds the enforced containers that want another name server than the daemon asks, for the status.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::features::dns::own_servers::{
    direct_notice, has_name_rule, redirected_notice, replaced_notice, rights_of,
};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;

use crate::features::egress::Egress;
use crate::member::Member;

/// Time after its latest query or refusal at which a warning ends.
const WARNING_AGE: Duration = Duration::from_secs(3600);

/// The evidence for the warnings. A caller that also needs the view locks the view first.
#[derive(Debug, Default)]
pub(super) struct OwnServers {
    /// Latest replacement of each container.
    replaced: Mutex<BTreeMap<EndpointId, Replacement>>,
    /// Time since which each container of Docker is enforced, by its endpoint and its namespace.
    enforced: Mutex<BTreeMap<(EndpointId, String), Instant>>,
}

/// A query that has gone to other servers than the container wanted.
#[derive(Debug)]
struct Replacement {
    /// Tells the container from a later one on the same endpoint.
    engine_id: Option<String>,
    wanted: IpAddr,
    /// Place to which the container's own NAT leads the queries for `wanted`.
    redirected: Option<SocketAddr>,
    asked: Vec<IpAddr>,
    at: Instant,
}

impl OwnServers {
    pub(super) fn note_replaced(
        &self,
        endpoint: &Endpoint,
        wanted: IpAddr,
        redirected: Option<SocketAddr>,
        asked: Vec<IpAddr>,
    ) {
        let replacement =
            Replacement { engine_id: endpoint.engine_id.clone(), wanted, redirected, asked, at: Instant::now() };
        self.replaced.lock().insert(endpoint.id, replacement);
    }

    /// Ends the warning about a server that the daemon asks now.
    pub(super) fn note_asked(&self, endpoint: &Endpoint, server: Option<IpAddr>) {
        let mut replaced = self.replaced.lock();
        if replaced.get(&endpoint.id).is_some_and(|earlier| Some(earlier.wanted) == server) {
            replaced.remove(&endpoint.id);
        }
    }

    /// Takes the enforced endpoints of Docker, with the paths of their namespaces.
    pub(super) fn set_enforced(&self, present: &BTreeMap<EndpointId, String>) {
        let mut enforced = self.enforced.lock();
        enforced.retain(|(id, netns), _| present.get(id) == Some(netns));

        for (id, netns) in present {
            enforced.entry((*id, netns.clone())).or_insert_with(Instant::now);
        }
    }

    pub(super) fn notices(&self, member: &Member, view: &State, egress: &Egress) -> Vec<Notice> {
        let mut notices = [self.of_replacements(view), self.of_direct_calls(member, view, egress)].concat();
        // A container has an endpoint on each of its networks.
        notices.sort();
        notices.dedup();
        notices
    }

    fn of_replacements(&self, view: &State) -> Vec<Notice> {
        let mut notices = Vec::new();

        self.replaced.lock().retain(|id, Replacement { engine_id, wanted, redirected, asked, at }| {
            let lasts = |own: &&Endpoint| {
                let mode = rights_of(view, own).mode;
                own.is_up() && own.engine_id == *engine_id && mode == PolicyMode::Enforce && at.elapsed() < WARNING_AGE
            };
            let endpoint = view.endpoints.get(id).filter(lasts);
            notices.extend(endpoint.map(|own| match redirected {
                Some(to) => redirected_notice(own, *to, asked),
                None => replaced_notice(own, *wanted, asked),
            }));
            endpoint.is_some()
        });
        notices
    }

    /// Docker's containers reach other servers without the daemon, so only their refusals show such a server.
    fn of_direct_calls(&self, member: &Member, view: &State, egress: &Egress) -> Vec<Notice> {
        let enforced = self.enforced.lock().clone();
        let details = member.local_endpoints.details();
        let mut refusals = BTreeMap::new();
        let mut notices = Vec::new();

        for ((id, _), since) in enforced {
            let Some(endpoint) = view.endpoints.get(&id) else { continue };
            let rights = rights_of(view, endpoint);
            if !has_name_rule(&rights) {
                continue;
            }

            let list = || egress.drops.log.lock().list(view, &details, member.node(), endpoint.network, wall_clock());
            let drops = &refusals.entry(endpoint.network).or_insert_with(list).drops;
            notices.extend(direct_notice(&endpoint.name, &rights, drops, since.elapsed().min(WARNING_AGE)));
        }
        notices
    }
}
