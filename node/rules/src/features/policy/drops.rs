//! Refused connections by name. The kernel records MACs, and a MAC soon passes to another container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::Traffic;
use pontoon_model::service::Protocol;
use pontoon_model::state::State;
use pontoon_model::time::{Timestamp, millis};
use pontoon_proto::v1;

use super::table::{ICMP, ICMPV6, TCP, UDP, VRRP};
use super::{Identity, Policy};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ServiceFacts;
use crate::containers::labels::allow;
use crate::containers::labels::keys::ALLOW_LABEL;

/// Time for which the log keeps a refusal.
const LIFE: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of ports in the log for one pair, and of pairs. So a port scan hides no other pair.
const MAX_PORTS: usize = 128;
const MAX_PAIRS: usize = 1024;
/// Maximum number of refusals in an answer.
const MAX_LISTED: usize = 4096;
/// Time in which the cluster learns the name of a container that has started.
const NAMING: Duration = Duration::from_secs(5);

/// Key of a refusal in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RefusalKey {
    /// Twice the VNI, plus 1 for the process of a host.
    origin: u32,
    from: [u8; 6],
    to: [u8; 6],
    protocol: u8,
    port: u16,
}

impl RefusalKey {
    /// Decodes a key of [`super::REFUSAL_SETS`]. Each part fills registers of four bytes.
    pub fn decode(key: &[u8]) -> Option<Self> {
        let port = key.get(24..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u16::from_be_bytes(*bytes));
        let (from, to) = (*key.get(4..)?.first_chunk()?, *key.get(12..)?.first_chunk()?);
        Some(Self { origin: u32::from_ne_bytes(*key.first_chunk()?), from, to, protocol: *key.get(20)?, port })
    }

    fn port(self) -> String {
        match self.protocol {
            TCP => Traffic::Ports(Protocol::Tcp, self.port, self.port).to_string(),
            UDP => Traffic::Ports(Protocol::Udp, self.port, self.port).to_string(),
            ICMP | ICMPV6 => Traffic::Icmp.to_string(),
            VRRP => Traffic::Vrrp.to_string(),
            other => format!("protocol {other}"),
        }
    }
}

/// Refused packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Refusal {
    /// Number of packets.
    pub packets: u64,
    /// Time of the latest packet.
    pub last: Timestamp,
}

/// Name and node of one end.
type PartyKey = (String, Option<NodeId>);
/// One end. An unknown container has no identity.
type Party = (PartyKey, Option<Arc<Identity>>);

/// Latest known container or host with a MAC.
#[derive(Debug)]
struct Holder {
    node: NodeId,
    identity: Arc<Identity>,
    /// Start of the lease. Older packets belong to an earlier holder.
    since: Timestamp,
    seen: Timestamp,
}

#[derive(Debug, Default)]
struct Pair {
    identities: [Option<Arc<Identity>>; 2],
    ports: BTreeMap<String, Refusal>,
}

/// The refusals of one host.
#[derive(Debug, Default)]
pub struct DropLog {
    holders: BTreeMap<(NetworkId, [u8; 6]), Holder>,
    /// Packets of each key in the kernel that the log has.
    taken: BTreeMap<RefusalKey, u64>,
    pairs: BTreeMap<(NetworkId, PartyKey, PartyKey), Pair>,
    /// Number of refused packets on each network.
    pub totals: BTreeMap<NetworkId, u64>,
}

impl DropLog {
    /// Follows the holders of the MACs. The log knows a removed container for some more seconds.
    pub fn follow(&mut self, state: &State, me: NodeId, own: &ServiceFacts, now: Timestamp) {
        self.holders.retain(|_, holder| now < holder.seen + NAMING);
        self.totals.retain(|network, _| state.networks.contains_key(network));
        for network in crate::cluster::local::local_networks(state, me).filter(|network| network.is_policed()) {
            let (key, all) = (|of: &Endpoint| (of.network, of.mac.bytes()), || state.endpoints_of_network(network.id));
            all().filter(|endpoint| endpoint.is_up()).for_each(|endpoint| _ = self.holders.remove(&key(endpoint)));
            let containers = Candidates::of(state, network.id, own, &BTreeSet::new());
            let known = containers.all().iter().map(|container| (container.endpoint, container.into()));
            for (endpoint, identity) in known.chain(all().filter(|of| of.is_host()).map(|of| (of, Identity::Host))) {
                let lease = endpoint.addresses.first().and_then(|address| state.leases.get(&(network.id, *address)));
                let since = lease.filter(|_| endpoint.is_up()).map_or(endpoint.created, |lease| lease.since);
                let holder = Holder { node: endpoint.node, identity: Arc::new(identity), since, seen: now };
                self.holders.insert(key(endpoint), holder);
            }
        }
    }

    /// Takes the new packets from the kernel's refusals. Returns false if some packets wait for the name of a container.
    pub fn take(&mut self, state: &State, kernel: &[(RefusalKey, Refusal)], now: Timestamp) -> bool {
        let networks: BTreeMap<u32, NetworkId> = state.networks.values().map(|of| (of.vni.get(), of.id)).collect();
        let (before, mut is_complete) = (std::mem::take(&mut self.taken), true);
        for &(key, Refusal { packets, last }) in kernel {
            let taken = before.get(&key).copied().filter(|taken| *taken <= packets);
            self.taken.insert(key, packets);
            let Some(&network) = networks.get(&(key.origin >> 1)).filter(|_| taken != Some(packets)) else { continue };
            let (from, to) =
                (self.party(network, key.from, key.origin & 1 == 0, last), self.party(network, key.to, false, last));
            let packets = packets - taken.unwrap_or(0);
            // A container that stays unknown must not hide behind a steady stream of packets.
            if (from.1.is_none() || to.1.is_none()) && now < last + NAMING && packets < 10 {
                self.taken.insert(key, taken.unwrap_or(0));
                is_complete = false;
            } else {
                self.add(network, [from, to], key.port(), Refusal { packets, last });
            }
        }
        self.forget(state, now);
        is_complete
    }

    fn party(&self, network: NetworkId, mac: [u8; 6], is_forwarded: bool, at: Timestamp) -> Party {
        let word = |word: &str, node, identity| ((word.to_owned(), node), Some(Arc::new(identity)));
        match self.holders.get(&(network, mac)).filter(|holder| holder.since <= at + NAMING) {
            None if mac[0] & 1 == 1 => word("multicast", None, Identity::Group),
            None => ((mac.map(|byte| format!("{byte:02x}")).join(":"), None), None),
            Some(Holder { node, identity, .. }) => match &**identity {
                Identity::Container(name, ..) => ((name.clone(), Some(*node)), Some(identity.clone())),
                _ if is_forwarded => word("outside", Some(*node), Identity::Outside),
                _ => word("host", Some(*node), Identity::Host),
            },
        }
    }

    fn add(&mut self, network: NetworkId, [from, to]: [Party; 2], port: String, new: Refusal) {
        *self.totals.entry(network).or_default() += new.packets;
        let pair = self.pairs.entry((network, from.0, to.0)).or_default();
        pair.identities = [from.1, to.1];
        let known = pair.ports.entry(port).or_default();
        *known = Refusal { packets: known.packets + new.packets, last: known.last.max(new.last) };
    }

    fn forget(&mut self, state: &State, now: Timestamp) {
        self.pairs.retain(|(network, ..), pair| {
            pair.ports.retain(|_, refusal| now < refusal.last + LIFE);
            keep_latest(&mut pair.ports, MAX_PORTS, |refusal| Some(refusal.last));
            !pair.ports.is_empty() && state.networks.contains_key(network)
        });
        keep_latest(&mut self.pairs, MAX_PAIRS, |pair| pair.ports.values().map(|refusal| refusal.last).max());
    }

    /// Returns the refusals on the network of a policy, and true if the list may lack some.
    pub fn list(&self, policy: &Policy<'_>, now: Timestamp) -> (Vec<v1::PolicyDrop>, bool) {
        // The cluster learns a label only when a rule needs the label.
        let present = policy.containers.all().iter().map(|of| ((of.name.to_owned(), Some(of.endpoint.node)), of));
        let (present, mut drops) = (present.collect::<BTreeMap<_, _>>(), Vec::new());
        let mut is_cut = self.pairs.len() == MAX_PAIRS;
        for ((_, from, to), pair) in self.pairs.iter().filter(|(key, _)| key.0 == policy.network.id) {
            let [(from, client), (to, server)] = [(from, 0), (to, 1)].map(|(key, end)| {
                let identity =
                    present.get(key).map(|of| Identity::from(*of)).or(pair.identities[end].as_deref().cloned());
                let node = key.1.and_then(|id| policy.state.nodes.get(&id)).map(|node| node.name.clone());
                let selector = identity.as_ref().map(Identity::selector).unwrap_or_default();
                (Some(v1::Party { name: key.0.clone(), node_name: node.unwrap_or_default(), selector }), identity)
            });
            is_cut |= pair.ports.len() == MAX_PORTS;
            for (port, &Refusal { packets, last }) in pair.ports.iter().filter(|(_, of)| now < of.last + LIFE) {
                let allowed = client.iter().zip(&server).any(|(from, to)| is_allowed(policy, from, to, traffic(port)));
                let (from, to, age_ms) = (from.clone(), to.clone(), millis(now.since(last)));
                drops.push(v1::PolicyDrop { from, to, port: port.clone(), packets, age_ms, allowed });
            }
        }
        let (drops, is_long) = merge_drops(drops);
        (drops, is_cut || is_long)
    }
}

/// The label of a removed server counts too, because the next such container has the label again.
fn is_allowed(policy: &Policy<'_>, from: &Identity, to: &Identity, traffic: Traffic) -> bool {
    let label = if let Identity::Container(.., labels) = to { labels.get(ALLOW_LABEL) } else { None };
    let mut own = label.into_iter().flat_map(|text| allow::parse(text).flatten());
    own.any(|(peers, ports)| from.is_in(&peers) && ports.iter().any(|ports| ports.covers(traffic)))
        || policy.rule_for(from, to, traffic).is_some()
}

/// Returns the least traffic that includes the port of a refusal.
fn traffic(port: &str) -> Traffic {
    port.parse().unwrap_or(Traffic::All)
}

fn keep_latest<K: Ord, V>(map: &mut BTreeMap<K, V>, most: usize, time: impl Fn(&V) -> Option<Timestamp>) {
    if map.len() > most {
        let mut all = Vec::from_iter(std::mem::take(map));
        all.sort_by_cached_key(|(_, value)| time(value));
        map.extend(all.into_iter().rev().take(most));
    }
}

/// Joins the refusals of several hosts, the latest first. Both hosts of an audited connection record the same packets.
/// Also returns true if the list is cut.
pub fn merge_drops(drops: impl IntoIterator<Item = v1::PolicyDrop>) -> (Vec<v1::PolicyDrop>, bool) {
    let mut merged = BTreeMap::<_, v1::PolicyDrop>::new();
    for new in drops {
        let ends = [&new.from, &new.to].map(|end| end.clone().map(|end| (end.name, end.node_name)));
        let known = merged.entry((ends, new.port.clone())).or_insert_with(|| new.clone());
        (known.packets, known.age_ms) = (known.packets.max(new.packets), known.age_ms.min(new.age_ms));
        known.allowed |= new.allowed;
        // Only the client's own host has all its labels.
        known.from = new.from.filter(|from| from.selector.starts_with("label=")).or(known.from.take());
    }
    let (is_cut, mut merged) = (merged.len() > MAX_LISTED, Vec::from_iter(merged.into_values()));
    merged.sort_by_key(|drop| drop.age_ms);
    merged.truncate(MAX_LISTED);
    (merged, is_cut)
}

/// Replaces UDP ports that look random with the range from which Linux draws. A server that answers from a new socket, as
/// after a multicast search, sends to such a port of its client. The next search has another port.
fn with_random_range(mut ports: BTreeSet<Traffic>) -> BTreeSet<Traffic> {
    const RANDOM: Traffic = Traffic::Ports(Protocol::Udp, 32_768, 60_999);

    // One port can be a server's, such as 51820 of WireGuard.
    if ports.iter().filter(|port| RANDOM.covers(**port)).count() > 1 {
        ports.retain(|port| !RANDOM.covers(*port));
        ports.insert(RANDOM);
    }
    ports
}

/// Returns the rules that the refused connections still lack, and the number of refusals without such a rule. One odd
/// packet must not lead to a rule for all ports.
pub fn suggestions(policy: &Policy<'_>, drops: &[v1::PolicyDrop]) -> (Vec<v1::PolicyRule>, usize) {
    let (mut pairs, mut left_out) = (BTreeMap::<_, BTreeSet<Traffic>>::new(), 0);
    let node = |of: &Backend<'_>| policy.state.nodes.get(&of.endpoint.node).map(|node| node.name.as_str());
    let present: BTreeMap<_, _> = policy.containers.all().iter().map(|of| ((of.name, node(of)), of)).collect();
    let mut known = BTreeMap::new();
    let mut servers = |to: &v1::Party| {
        let terms = || present.get(&(&*to.name, Some(&*to.node_name))).map(|of| policy.server_terms(&(*of).into()));
        let terms = known.entry((to.name.clone(), to.node_name.clone())).or_insert_with(terms);
        terms.clone().unwrap_or_else(|| vec![to.selector.clone()])
    };
    for drop in drops.iter().filter(|drop| !drop.allowed) {
        let ends = [&drop.from, &drop.to].map(|end| end.as_ref().filter(|end| !end.selector.is_empty()));
        if let ([Some(from), Some(to)], Ok(port)) = (ends, drop.port.parse()) {
            pairs.entry((&from.selector, servers(to))).or_default().insert(port);
        } else {
            left_out += 1;
        }
    }
    let mut rules = Vec::new();
    for ((from, to), ports) in pairs {
        for ports in
            with_random_range(ports).iter().map(Traffic::to_string).collect::<Vec<_>>().chunks(Traffic::MAX_IN_RULE)
        {
            let (from, to, ports) = (vec![from.clone()], to.clone(), ports.to_vec());
            rules.push(v1::PolicyRule { network: policy.network.id.0, from, to, ports, ..v1::PolicyRule::default() });
        }
    }
    (rules, left_out)
}
