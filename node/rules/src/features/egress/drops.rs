//! Refusals on the way out, by container and by name, and the rules that would allow them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::{Peers, Target, Traffic};
use pontoon_model::port::Protocol;
use pontoon_model::state::State;
use pontoon_model::time::{Timestamp, millis};
use pontoon_proto::v1;
use serde::{Deserialize, Serialize};

use super::rights::{Destination, Rights, identity_of};
use super::surroundings::Zone;
use crate::containers::details::Details;
use crate::containers::workloads::on_all_networks;
use crate::features::policy::drops::{MAX_LISTED, RETENTION, keep_latest, port_text, traffic, with_random_range};
use crate::features::policy::suggested::{LabelGroup, add_label};
use crate::features::policy::{Identity, Refusal, RuleKind};

/// Maximum number of containers in the log.
const MAX_CLIENTS: usize = 512;
/// Maximum number of calls, and of names, for one container. So a scan or a search domain hides no other container.
const MAX_OF_CLIENT: usize = 128;
/// Maximum length of an escaped name, in bytes.
const MAX_SHOWN: usize = 253;

/// A container as rules select it. The value outlasts the container's rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Empty: the engine has not named the container.
    name: String,
    /// Identity by the id of the network.
    identities: BTreeMap<u64, Identity>,
    /// True if the identities also have the labels that no rule selects yet.
    has_all_labels: bool,
}

impl Client {
    /// Returns the container with these endpoints.
    pub fn of(state: &State, details: &Details, endpoints: &[&Endpoint]) -> Self {
        let mut client = Self::default();

        for endpoint in endpoints {
            let mut identity = identity_of(state, endpoint);
            if let Identity::Container(name, _, labels) = &mut identity
                && !name.is_empty()
            {
                client.name.clone_from(name);
                if let Some(container) = details.container_on(endpoint) {
                    labels.clone_from(&container.labels.effective);
                    client.has_all_labels = true;
                }
            }
            client.identities.insert(endpoint.network.0, identity);
        }
        client
    }

    /// Returns the container on an endpoint, with all its networks.
    pub fn on(state: &State, details: &Details, endpoint: &Endpoint) -> Self {
        Self::of(state, details, &endpoints_with(state, endpoint))
    }

    /// Takes a later value, unless that value has only lost labels: the details of a container can end before its rows.
    pub fn renew(&mut self, later: Self) {
        if later.has_all_labels || !self.has_all_labels || later.key() != self.key() {
            *self = later;
        }
    }

    /// Returns the key in the log. A later container with the same name may be on other networks.
    fn key(&self) -> String {
        format!("{} {:?}", self.name, self.identities.keys())
    }

    fn rights(&self, state: &State) -> Rights {
        let mut rights = Rights::default();
        for (network, identity) in &self.identities {
            rights.add_rules(state, NetworkId(*network), identity);
        }
        rights
    }

    /// Returns the container for the API. An unknown container has an empty selector.
    fn party(&self, network: NetworkId, node_name: String) -> v1::Party {
        match self.identities.get(&network.0).filter(|_| !self.name.is_empty()) {
            Some(identity) => v1::Party { name: self.name.clone(), node_name, selector: identity.lasting_selector() },
            None => v1::Party { name: "(unknown)".to_owned(), node_name, selector: String::new() },
        }
    }
}

/// Returns the running endpoints of an endpoint's container, with that endpoint.
pub(crate) fn endpoints_with<'a>(state: &'a State, endpoint: &'a Endpoint) -> Vec<&'a Endpoint> {
    if endpoint.is_placed() || endpoint.container_id.is_none() {
        return on_all_networks(state, endpoint).collect();
    }

    // The rows get the namespace a moment after the start.
    let is_own = |own: &&Endpoint| own.id == endpoint.id || own.is_up() && own.container_id == endpoint.container_id;
    state.containers_of_node(endpoint.node).filter(is_own).collect()
}

/// New packets without a rule, from one container to one port.
#[derive(Debug, Clone, Copy)]
pub struct RefusedPackets<'a> {
    /// Destination.
    pub to: Destination<'a>,
    /// Number of the protocol in the IP header.
    pub protocol: u8,
    /// Port; 0 for a protocol without ports.
    pub port: u16,
    /// Number and time of the packets.
    pub refusal: Refusal,
}

/// Returns the target for exactly this name. A container chooses the name, so `*.com` must not become a wildcard.
pub(crate) fn exact_target(name: &str) -> Option<Target> {
    format!("{name}.").parse().ok().filter(|target| matches!(target, Target::Name(parsed) if parsed == name))
}

/// Returns the narrowest lasting targets that open a destination, one for each of its names. Never empty.
pub(crate) fn targets_for(to: Destination<'_>) -> Vec<Target> {
    let names: Vec<Target> = to.names.iter().filter_map(|name| exact_target(name)).collect();

    match to.zone {
        Zone::Host => vec![Target::Host],
        Zone::Internet | Zone::Private if !names.is_empty() => names,
        _ => vec![Target::Prefix(to.address.into())],
    }
}

/// Returns a name as a target, or in quotes and escaped if no rule can spell the name.
fn shown(name: &str) -> String {
    let quoted = || format!("\"{}\"", String::from_iter(name.escape_default().take(MAX_SHOWN)));
    exact_target(name).map_or_else(quoted, |target| target.to_string())
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Zone")]
enum SavedZone {
    Host,
    Reserved,
    Private,
    Internet,
}

/// Number of packets or queries, and the time of the latest.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Tally {
    count: u64,
    last_ms: u64,
}

impl Tally {
    fn plus(self, count: u64, at: Timestamp) -> Self {
        Self { count: self.count.saturating_add(count), last_ms: self.last_ms.max(at.0) }
    }

    fn last(self) -> Timestamp {
        Timestamp(self.last_ms)
    }

    fn is_recent(self, now: Timestamp) -> bool {
        self.last_ms > 0 && now < self.last() + RETENTION
    }
}

/// The packets to one port of a target.
#[derive(Debug, Serialize, Deserialize)]
struct RefusedCall {
    /// Address of the latest packet.
    address: IpAddr,
    #[serde(with = "SavedZone")]
    zone: Zone,
    packets: Tally,
}

/// The queries for one name.
#[derive(Debug, Default, Serialize, Deserialize)]
struct RefusedName {
    /// True if an audit has let a query pass, and the answer had records.
    has_resolved: bool,
    queries: Tally,
}

/// The refusals of one container.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ClientLog {
    client: Client,
    /// Calls by `TARGET PORT`.
    calls: BTreeMap<String, RefusedCall>,
    names: BTreeMap<String, RefusedName>,
    /// All updates.
    updates: Tally,
    /// Updates that have displaced other refusals.
    overflows: Tally,
}

impl ClientLog {
    fn add_call(&mut self, target: &Target, port: &str, to: Destination<'_>, new: Refusal) {
        let key = format!("{target} {port}");
        let before = self.calls.get(&key).map(|call| call.packets).unwrap_or_default();
        let packets = before.plus(new.packets, new.last);
        self.calls.insert(key, RefusedCall { address: to.address, zone: to.zone, packets });
    }

    /// Adds the refusals to an answer.
    fn list(&self, from: &v1::Party, rights: &Rights, now: Timestamp, answer: &mut v1::ListEgressDropsResponse) {
        let row = |out: String, tally: Tally, allowed: bool| v1::EgressDrop {
            from: Some(from.clone()),
            out,
            packets: tally.count,
            age_ms: millis(now.since(tally.last())),
            allowed,
            ..Default::default()
        };

        for (key, call) in &self.calls {
            let Some((out, port)) = key.split_once(' ') else { continue };
            let names = if let Ok(Target::Name(name)) = out.parse() { vec![name] } else { Vec::new() };
            let to = Destination { address: call.address, zone: call.zone, names: &names };

            let row = row(out.to_owned(), call.packets, rights.rule_for(to, traffic(port)).is_some());
            answer.drops.push(v1::EgressDrop { address: call.address.to_string(), port: port.to_owned(), ..row });
        }
        for (name, refused) in &self.names {
            answer.drops.push(row(shown(name), refused.queries, rights.allows_name(name)));
            answer.resolved.extend(refused.has_resolved.then(|| shown(name)));
        }

        if self.overflows.is_recent(now) {
            let evidence = format!("container {} has more than {MAX_OF_CLIENT} refused calls or names", from.name);
            let cure = "look for a scan, or allow a wider target";
            answer.problems.push(format!("{evidence}, and the older ones are missing: {cure}"));
        }
    }
}

/// Numbers of refusals since the start of the daemon.
#[derive(Debug, Clone, Copy, Default)]
pub struct RefusalTotals {
    /// Packets without a rule.
    pub packets: u64,
    /// Queries without a rule.
    pub queries: u64,
}

/// The egress refusals of one host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct EgressLog {
    /// Refusals by [`Client::key`].
    clients: BTreeMap<String, ClientLog>,
    /// Losses that may affect any container.
    overflows: Tally,
    /// Numbers for each network. A container counts on each of its networks.
    #[serde(skip)]
    pub totals: BTreeMap<NetworkId, RefusalTotals>,
}

impl EgressLog {
    /// Records packets, under each name that has led to their address.
    pub fn add_packets(&mut self, client: &Client, refused: &[RefusedPackets<'_>]) {
        let Some(last) = refused.iter().map(|new| new.refusal.last).max() else { return };
        let packets = refused.iter().map(|new| new.refusal.packets).sum();

        self.update(client, RefusalTotals { packets, queries: 0 }, last, |log| {
            for &RefusedPackets { to, protocol, port, refusal } in refused {
                for target in targets_for(to) {
                    log.add_call(&target, &port_text(protocol, port), to, refusal);
                }
            }
        });
    }

    /// Records a query for a name without a rule. `has_resolved`: an audit has let it pass, and the answer had records.
    pub fn add_query(&mut self, client: &Client, name: &str, has_resolved: bool, now: Timestamp) {
        self.update(client, RefusalTotals { packets: 0, queries: 1 }, now, |log| {
            let known = log.names.entry(name.to_owned()).or_default();
            known.has_resolved |= has_resolved;
            known.queries = known.queries.plus(1, now);
        });
    }

    /// Records the ports that allowed names have opened at an address of `name`, as calls without packets. The filter
    /// cannot tell whether `name` needs these ports too, and would record none of its packets.
    pub fn add_shared(&mut self, client: &Client, name: &str, to: Destination<'_>, rights: &Rights, now: Timestamp) {
        let Some(target) = exact_target(name) else { return };

        for traffic in to.names.iter().flat_map(|other| rights.opened_by(other, to.zone)) {
            self.update(client, RefusalTotals::default(), now, |log| {
                log.add_call(&target, &traffic.to_string(), to, Refusal { packets: 0, last: now });
            });
        }
    }

    /// Records that refusals of any container may be lost.
    pub fn note_overflow(&mut self, now: Timestamp) {
        self.overflows = self.overflows.plus(1, now);
    }

    /// Changes the refusals of a container, and keeps the limits.
    fn update(&mut self, client: &Client, new: RefusalTotals, at: Timestamp, change: impl FnOnce(&mut ClientLog)) {
        for network in client.identities.keys() {
            let totals = self.totals.entry(NetworkId(*network)).or_default();
            totals.packets += new.packets;
            totals.queries += new.queries;
        }

        let log = self.clients.entry(client.key()).or_default();
        log.client.renew(client.clone());
        log.updates = log.updates.plus(1, at);
        change(log);

        if log.calls.len().max(log.names.len()) > MAX_OF_CLIENT {
            keep_latest(&mut log.calls, MAX_OF_CLIENT, |call| Some(call.packets.last()));
            keep_latest(&mut log.names, MAX_OF_CLIENT, |name| Some(name.queries.last()));
            log.overflows = log.overflows.plus(1, at);
        }
        if self.clients.len() > MAX_CLIENTS {
            keep_latest(&mut self.clients, MAX_CLIENTS, |log| Some(log.updates.last()));
            self.note_overflow(at);
        }
    }

    /// Removes the refusals that are too old, or whose networks are gone.
    pub fn forget(&mut self, state: &State, now: Timestamp) {
        self.totals.retain(|network, _| state.networks.contains_key(network));

        self.clients.retain(|_, log| {
            log.calls.retain(|_, call| call.packets.is_recent(now));
            log.names.retain(|_, name| name.queries.is_recent(now));

            let mut networks = log.client.identities.keys();
            log.updates.is_recent(now) && networks.any(|id| state.networks.contains_key(&NetworkId(*id)))
        });
    }

    /// Returns the recent refusals of the containers that node `me` has or had on a network.
    pub fn list(
        &mut self,
        state: &State,
        details: &Details,
        me: NodeId,
        network: NetworkId,
        now: Timestamp,
    ) -> v1::ListEgressDropsResponse {
        self.forget(state, now);

        // A container may have been created again, with a label that allows its calls.
        for endpoint in state.containers_of_node(me).filter(|own| own.network == network && own.is_up()) {
            let present = Client::on(state, details, endpoint);
            if let Some(log) = self.clients.get_mut(&present.key()) {
                log.client.renew(present);
            }
        }

        let node_name = state.nodes.get(&me).map(|node| node.name.clone()).unwrap_or_default();
        let mut answer = v1::ListEgressDropsResponse::default();
        for log in self.clients.values().filter(|log| log.client.identities.contains_key(&network.0)) {
            let first = answer.drops.len();
            log.list(&log.client.party(network, node_name.clone()), &log.client.rights(state), now, &mut answer);

            let label = log.client.identities.get(&network.0).and_then(|own| own.rules_label(RuleKind::Egress));
            // A cut of the list keeps the latest refusal of each container.
            if let Some(latest) = answer.drops[first..].iter_mut().min_by_key(|drop| drop.age_ms) {
                latest.label = label.map(str::to_owned);
            }
        }

        if self.overflows.is_recent(now) {
            answer.problems.push(TOO_MANY.to_owned());
        }
        merge([answer])
    }

    /// Returns the log as bytes, for the next daemon.
    pub fn save(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns the log in the bytes of [`Self::save`], or an empty log.
    pub fn restore(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }
}

/// Warning about an incomplete list.
const TOO_MANY: &str =
    "the egress refusals are too many, and some are missing: look for a scan, or allow a wider target";

/// Joins the answers of several hosts, the latest refusal first. A cut affects the containers with the most refusals.
pub fn merge(answers: impl IntoIterator<Item = v1::ListEgressDropsResponse>) -> v1::ListEgressDropsResponse {
    let mut drops = Vec::new();
    let mut resolved = BTreeSet::new();
    let mut problems = BTreeSet::new();
    for answer in answers {
        drops.extend(answer.drops);
        resolved.extend(answer.resolved);
        problems.extend(answer.problems);
    }

    drops.sort_by_key(|drop| drop.age_ms);
    if drops.len() > MAX_LISTED {
        let mut counts = BTreeMap::<_, usize>::new();
        let mut ranked = Vec::new();
        for drop in drops {
            let count = counts.entry(drop.from.clone().map(|from| (from.name, from.node_name))).or_default();
            *count += 1;
            ranked.push((*count, drop));
        }

        ranked.sort_by_key(|(rank, _)| *rank);
        drops = ranked.into_iter().take(MAX_LISTED).map(|(_, drop)| drop).collect();
        drops.sort_by_key(|drop| drop.age_ms);
        problems.insert(TOO_MANY.to_owned());
    }

    let resolved = drops.iter().filter_map(|drop| resolved.take(&drop.out)).collect();
    v1::ListEgressDropsResponse { drops, resolved, problems: problems.into_iter().collect() }
}

/// The rules that refusals still lack.
#[derive(Debug, Default)]
pub struct Suggestions {
    /// Rules.
    pub rules: Vec<v1::PolicyRule>,
    /// Number of refusals whose container, name or protocol no rule can spell.
    pub left_out: usize,
    /// Number of refused names that no audit has resolved.
    pub unresolved: usize,
}

/// Returns the rules under which the refused calls and the resolved names would pass.
pub fn suggest(network: NetworkId, refusals: &v1::ListEgressDropsResponse) -> Suggestions {
    let resolved = BTreeSet::from_iter(&refusals.resolved);
    let mut suggestions = Suggestions::default();
    let mut missing = BTreeMap::<_, BTreeSet<Traffic>>::new();

    for drop in refusals.drops.iter().filter(|drop| !drop.allowed) {
        let from = drop.from.as_ref().filter(|party| !party.selector.is_empty());
        let port = (!drop.port.is_empty()).then(|| drop.port.parse::<Traffic>()).transpose();

        match (from, drop.out.parse::<Target>(), port) {
            (_, _, Ok(None)) if !resolved.contains(&drop.out) => suggestions.unresolved += 1,
            (Some(from), Ok(target), Ok(port)) => missing.entry((&from.selector, target)).or_default().extend(port),
            _ => suggestions.left_out += 1,
        }
    }

    for ((from, target), mut ports) in missing {
        // The name must resolve, as for SRV or for an address of the host. Ping is the least that a rule can open.
        if ports.is_empty() {
            ports.insert(Traffic::Icmp);
        }

        let ports = [Protocol::Tcp, Protocol::Udp].into_iter().fold(ports, with_random_range);
        let ports: Vec<String> = ports.iter().map(Traffic::to_string).collect();
        suggestions.rules.extend(ports.chunks(Traffic::MAX_IN_RULE).map(|ports| v1::PolicyRule {
            network: network.0,
            from: vec![from.clone()],
            to: vec![Peers::Outside.to_string()],
            out: target.to_string(),
            ports: ports.to_vec(),
            ..Default::default()
        }));
    }
    suggestions
}

/// Adds the labels that the refused containers need, and the rules that no label can hold.
#[doc(hidden)]
pub fn add_labels(network: NetworkId, refusals: &v1::ListEgressDropsResponse, answer: &mut v1::ListDropsResponse) {
    let rules_for = |drops| {
        suggest(
            network,
            &v1::ListEgressDropsResponse { drops, resolved: refusals.resolved.clone(), ..Default::default() },
        )
        .rules
    };

    let labels = refusals.drops.iter().filter_map(|drop| Some((&drop.from.as_ref()?.name, drop.label.as_ref()?)));
    let labels = BTreeMap::from_iter(labels);

    let mut groups = BTreeMap::<_, LabelGroup<'_, _>>::new();
    let mut others = Vec::new();
    for drop in refusals.drops.iter().filter(|drop| !drop.allowed) {
        let Some(from) = &drop.from else { continue };

        if let Some(&label) = labels.get(&from.name) {
            let group = groups.entry((&from.selector, label)).or_default();
            group.names.insert(&from.name);
            group.drops.push(drop.clone());
        } else {
            others.push(drop.clone());
        }
    }

    for ((_, label), LabelGroup { names, drops }) in groups {
        if !add_label(&mut answer.suggested_labels, RuleKind::Egress, (&names, label), &rules_for(drops.clone())) {
            others.extend(drops);
        }
    }
    answer.suggestions_beside_labels.extend(rules_for(others));
}
