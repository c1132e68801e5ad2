//! Refused connections by name. The kernel records MACs, and a MAC soon passes to another container.

mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::policy::Traffic;
use pontoon_model::port::Protocol;
use pontoon_model::state::State;
use pontoon_model::time::{Timestamp, millis};
use pontoon_proto::v1;
use serde::{Deserialize, Serialize};

use super::classes::HOST_BIT;
use super::{Identity, Policy};
use crate::cluster::local::local_networks;
use crate::containers::candidates::Candidates;
use crate::containers::details::Details;
use crate::containers::facts::ContainerFacts;
use crate::containers::labels::allow;
use crate::containers::labels::keys::ALLOW_LABEL;
use crate::dataplane::ip_protocol::{ICMP, ICMPV6, TCP, UDP, VRRP};

/// Time for which the log keeps a refusal.
pub(crate) const RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of ports in the log for one pair. So a port scan hides no other pair.
const MAX_PORTS: usize = 128;
/// Maximum number of pairs in the log.
const MAX_PAIRS: usize = 1024;
/// Maximum number of refusals in an answer.
pub(crate) const MAX_LISTED: usize = 4096;
/// Time in which the cluster learns the name of a container that has started.
const NAMING_DELAY: Duration = Duration::from_secs(5);
/// Number of packets from which a refusal no longer waits for the name of a container.
const WAITING_PACKETS_LIMIT: u64 = 10;

/// Key of a refusal in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RefusalKey {
    /// Twice the VNI, plus 1 for the process of a host.
    origin: u32,
    /// MAC of the sender.
    from: [u8; 6],
    /// MAC of the receiver.
    to: [u8; 6],
    protocol: u8,
    /// Port of the receiver; 0 for a protocol without ports.
    port: u16,
}

impl RefusalKey {
    /// Decodes a key of [`super::REFUSAL_SETS`]. Each part fills registers of four bytes.
    pub fn decode(key: &[u8]) -> Option<Self> {
        const FROM_OFFSET: usize = 4;
        const TO_OFFSET: usize = 12;
        const PROTOCOL_OFFSET: usize = 20;
        const PORT_OFFSET: usize = 24;

        // A key of `refused_protocols` ends before the port.
        let port = key.get(PORT_OFFSET..).and_then(<[u8]>::first_chunk);

        Some(Self {
            origin: u32::from_ne_bytes(*key.first_chunk()?),
            from: *key.get(FROM_OFFSET..)?.first_chunk()?,
            to: *key.get(TO_OFFSET..)?.first_chunk()?,
            protocol: *key.get(PROTOCOL_OFFSET)?,
            port: port.map_or(0, |bytes| u16::from_be_bytes(*bytes)),
        })
    }

    fn vni(self) -> u32 {
        self.origin >> 1
    }

    fn is_from_host_process(self) -> bool {
        self.origin & HOST_BIT != 0
    }
}

/// Returns a port or a protocol as a rule spells it.
pub(crate) fn port_text(protocol: u8, port: u16) -> String {
    match protocol {
        TCP => Traffic::Ports(Protocol::Tcp, port, port).to_string(),
        UDP => Traffic::Ports(Protocol::Udp, port, port).to_string(),
        ICMP | ICMPV6 => Traffic::Icmp.to_string(),
        VRRP => Traffic::Vrrp.to_string(),
        other => format!("protocol {other}"),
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

/// Name and node of one end of a refused connection.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PartyKey {
    /// Name of a container, a word such as `host`, or the MAC of an unknown container.
    name: String,
    node: Option<NodeId>,
}

/// One end of a refused connection.
struct Party {
    key: PartyKey,
    /// `None`: the container is unknown.
    identity: Option<Arc<Identity>>,
}

impl Party {
    fn known(name: &str, node: Option<NodeId>, identity: Arc<Identity>) -> Self {
        Self { key: PartyKey { name: name.to_owned(), node }, identity: Some(identity) }
    }

    fn unknown(mac: [u8; 6]) -> Self {
        let name = mac.map(|byte| format!("{byte:02x}")).join(":");
        Self { key: PartyKey { name, node: None }, identity: None }
    }
}

/// Latest known container or host with a MAC.
#[derive(Debug)]
struct Holder {
    node: NodeId,
    identity: Arc<Identity>,
    /// Start of the lease. Older packets belong to an earlier holder.
    since: Timestamp,
    /// Latest time at which the state had the holder.
    seen: Timestamp,
}

/// A client and a server on a network.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PairKey {
    network: NetworkId,
    from: PartyKey,
    to: PartyKey,
}

/// The refusals between a client and a server.
#[derive(Debug, Default)]
struct Pair {
    /// Identity of the client at the latest refusal.
    client: Option<Arc<Identity>>,
    /// Identity of the server at the latest refusal.
    server: Option<Arc<Identity>>,
    /// Refusals by [`port_text`].
    ports: BTreeMap<String, Refusal>,
}

/// The refusals of one host.
#[derive(Debug, Default)]
pub struct DropLog {
    /// Holders by network and MAC.
    holders: BTreeMap<(NetworkId, [u8; 6]), Holder>,
    /// Packets of each key in the kernel that the log has.
    taken: BTreeMap<RefusalKey, u64>,
    pairs: BTreeMap<PairKey, Pair>,
    /// Number of refused packets on each network.
    pub totals: BTreeMap<NetworkId, u64>,
}

impl DropLog {
    /// Follows the holders of the MACs. The log knows a removed container for some more seconds.
    pub fn follow(&mut self, state: &State, me: NodeId, own: &ContainerFacts, now: Timestamp) {
        self.follow_with(state, me, own, &Details::default(), now);
    }

    /// Follows the holders like [`Self::follow`], with all labels of this host's containers. A later rule can select
    /// a removed container by any label.
    pub fn follow_with(&mut self, state: &State, me: NodeId, own: &ContainerFacts, details: &Details, now: Timestamp) {
        self.holders.retain(|_, holder| now < holder.seen + NAMING_DELAY);
        self.totals.retain(|network, _| state.networks.contains_key(network));

        for network in local_networks(state, me).filter(|network| network.is_policed()) {
            // A running endpoint may have passed to an unknown container, which must not get the previous name.
            for endpoint in state.endpoints_of_network(network.id).filter(|endpoint| endpoint.is_up()) {
                self.holders.remove(&(network.id, endpoint.mac.bytes()));
            }

            let candidates = Candidates::of(state, network.id, own, &BTreeSet::new()).with_all_labels(details);
            let containers = candidates.all().iter().map(|container| (container.endpoint, Identity::from(container)));
            let links = state.endpoints_of_network(network.id).filter(|endpoint| endpoint.is_host());

            for (endpoint, identity) in containers.chain(links.map(|link| (link, Identity::Host))) {
                let lease = endpoint.addresses.first().and_then(|address| state.leases.get(&(network.id, *address)));
                let since = match lease {
                    Some(lease) if endpoint.is_up() => lease.since,
                    _ => endpoint.created,
                };

                let holder = Holder { node: endpoint.node, identity: Arc::new(identity), since, seen: now };
                self.holders.insert((network.id, endpoint.mac.bytes()), holder);
            }
        }
    }

    /// Takes the new packets from the kernel's refusals. Returns false if some packets wait for a container's name.
    pub fn take(&mut self, state: &State, kernel: &[(RefusalKey, Refusal)], now: Timestamp) -> bool {
        let network_by_vni: BTreeMap<u32, NetworkId> =
            state.networks.values().map(|network| (network.vni.get(), network.id)).collect();
        let taken_before = std::mem::take(&mut self.taken);
        let mut is_complete = true;

        for &(key, Refusal { packets, last }) in kernel {
            // A counter that has fallen belongs to a new element with the same key.
            let taken = taken_before.get(&key).copied().filter(|taken| *taken <= packets);
            self.taken.insert(key, packets);
            if taken == Some(packets) {
                continue;
            }
            let Some(&network) = network_by_vni.get(&key.vni()) else { continue };

            let from = self.party(network, key.from, !key.is_from_host_process(), last);
            let to = self.party(network, key.to, false, last);
            let new_packets = packets - taken.unwrap_or(0);

            // A container that stays unknown must not hide behind a steady stream of packets.
            let lacks_name = from.identity.is_none() || to.identity.is_none();
            if lacks_name && now < last + NAMING_DELAY && new_packets < WAITING_PACKETS_LIMIT {
                self.taken.insert(key, taken.unwrap_or(0));
                is_complete = false;
            } else {
                self.add(network, from, to, port_text(key.protocol, key.port), Refusal { packets: new_packets, last });
            }
        }

        self.forget(state, now);
        is_complete
    }

    /// Returns the end that had a MAC at the time `at`. `is_forwarded`: a host link stands for an outside client.
    fn party(&self, network: NetworkId, mac: [u8; 6], is_forwarded: bool, at: Timestamp) -> Party {
        const GROUP_BIT: u8 = 1;

        let holder = self.holders.get(&(network, mac)).filter(|holder| holder.since <= at + NAMING_DELAY);
        match holder {
            None if mac[0] & GROUP_BIT != 0 => Party::known("multicast", None, Arc::new(Identity::Group)),
            None => Party::unknown(mac),
            Some(Holder { node, identity, .. }) => match &**identity {
                Identity::Container(name, ..) => Party::known(name, Some(*node), identity.clone()),
                _ if is_forwarded => Party::known("outside", Some(*node), Arc::new(Identity::Outside)),
                _ => Party::known("host", Some(*node), Arc::new(Identity::Host)),
            },
        }
    }

    fn add(&mut self, network: NetworkId, from: Party, to: Party, port: String, new: Refusal) {
        *self.totals.entry(network).or_default() += new.packets;

        let pair = self.pairs.entry(PairKey { network, from: from.key, to: to.key }).or_default();
        pair.client = from.identity;
        pair.server = to.identity;

        let known = pair.ports.entry(port).or_default();
        known.packets += new.packets;
        known.last = known.last.max(new.last);
    }

    /// Removes the refusals that are too old, that exceed a limit, or whose network is gone.
    fn forget(&mut self, state: &State, now: Timestamp) {
        self.pairs.retain(|key, pair| {
            pair.ports.retain(|_, refusal| now < refusal.last + RETENTION);
            keep_latest(&mut pair.ports, MAX_PORTS, |refusal| Some(refusal.last));
            !pair.ports.is_empty() && state.networks.contains_key(&key.network)
        });
        keep_latest(&mut self.pairs, MAX_PAIRS, |pair| pair.ports.values().map(|refusal| refusal.last).max());
    }

    /// Returns the refusals on the network of a policy, and true if the list may lack some.
    pub fn list(&self, policy: &Policy<'_>, now: Timestamp) -> (Vec<v1::PolicyDrop>, bool) {
        let mut present = BTreeMap::new();
        for container in policy.containers.all() {
            let key = PartyKey { name: container.name.to_owned(), node: Some(container.endpoint.node) };
            present.insert(key, container);
        }

        // The present identity comes first: the cluster learns a label only when a rule needs the label.
        let identity_of = |key: &PartyKey, recorded: Option<&Identity>| match present.get(key) {
            Some(container) => Some(Identity::from(*container)),
            None => recorded.cloned(),
        };

        let mut drops = Vec::new();
        let mut is_cut = self.pairs.len() == MAX_PAIRS;
        for (key, pair) in self.pairs.iter().filter(|(key, _)| key.network == policy.network.id) {
            let client = identity_of(&key.from, pair.client.as_deref());
            let server = identity_of(&key.to, pair.server.as_deref());
            let from = party_message(policy.state, &key.from, client.as_ref());
            let to = party_message(policy.state, &key.to, server.as_ref());
            is_cut |= pair.ports.len() == MAX_PORTS;

            for (port, refusal) in pair.ports.iter().filter(|(_, refusal)| now < refusal.last + RETENTION) {
                let allowed = match (&client, &server) {
                    (Some(client), Some(server)) => is_allowed(policy, client, server, traffic(port)),
                    _ => false,
                };
                drops.push(v1::PolicyDrop {
                    from: Some(from.clone()),
                    to: Some(to.clone()),
                    port: port.clone(),
                    packets: refusal.packets,
                    age_ms: millis(now.since(refusal.last)),
                    allowed,
                });
            }
        }

        let (drops, is_too_long) = merge_drops(drops);
        (drops, is_cut || is_too_long)
    }
}

/// Returns one end for the API. An unknown container has an empty selector.
fn party_message(state: &State, key: &PartyKey, identity: Option<&Identity>) -> v1::Party {
    let node = key.node.and_then(|id| state.nodes.get(&id));

    v1::Party {
        name: key.name.clone(),
        node_name: node.map(|node| node.name.clone()).unwrap_or_default(),
        selector: identity.map(Identity::lasting_selector).unwrap_or_default(),
    }
}

/// Returns whether a refused connection has a rule by now. The label of a removed server counts too, because the next
/// such container has the label again.
fn is_allowed(policy: &Policy<'_>, from: &Identity, to: &Identity, traffic: Traffic) -> bool {
    let label = if let Identity::Container(.., labels) = to { labels.get(ALLOW_LABEL) } else { None };
    let mut label_rules = label.into_iter().flat_map(|text| allow::parse(text).flatten());

    label_rules.any(|rule| from.is_in(&rule.clients) && rule.ports.iter().any(|ports| ports.covers(traffic)))
        || policy.rule_for(from, to, traffic).is_some()
}

/// Returns the least traffic that includes the port of a refusal.
pub(crate) fn traffic(port: &str) -> Traffic {
    port.parse().unwrap_or(Traffic::All)
}

/// Cuts a map to the `limit` entries with the latest times.
pub(crate) fn keep_latest<K: Ord, V>(map: &mut BTreeMap<K, V>, limit: usize, time: impl Fn(&V) -> Option<Timestamp>) {
    if map.len() > limit {
        let mut entries = Vec::from_iter(std::mem::take(map));
        entries.sort_by_cached_key(|(_, value)| time(value));
        map.extend(entries.into_iter().rev().take(limit));
    }
}

/// Joins the refusals of several hosts, the latest first. Also returns true if the list is cut.
pub fn merge_drops(drops: impl IntoIterator<Item = v1::PolicyDrop>) -> (Vec<v1::PolicyDrop>, bool) {
    let names = |party: &Option<v1::Party>| party.as_ref().map(|party| (party.name.clone(), party.node_name.clone()));
    let mut merged = BTreeMap::<_, v1::PolicyDrop>::new();

    for new in drops {
        let key = (names(&new.from), names(&new.to), new.port.clone());
        let known = merged.entry(key).or_insert_with(|| new.clone());

        // Both hosts of an audited connection record the same packets, so a sum would be too high.
        known.packets = known.packets.max(new.packets);
        known.age_ms = known.age_ms.min(new.age_ms);
        known.allowed |= new.allowed;

        // Only the client's own host has all its labels.
        if new.from.as_ref().is_some_and(|from| from.selector.starts_with("label=")) {
            known.from = new.from;
        }
    }

    let is_cut = merged.len() > MAX_LISTED;
    let mut merged = Vec::from_iter(merged.into_values());
    merged.sort_by_key(|drop| drop.age_ms);
    merged.truncate(MAX_LISTED);
    (merged, is_cut)
}

/// Replaces ports that look random with the range from which Linux draws. A server that answers from a new socket, as
/// after a multicast search, sends to such a port of its client. Passive FTP has such a port for each file.
pub(crate) fn with_random_range(mut ports: BTreeSet<Traffic>, protocol: Protocol) -> BTreeSet<Traffic> {
    let random = Traffic::Ports(protocol, 32_768, 60_999);

    // One port can be a server's, such as 51820 of WireGuard.
    if ports.iter().filter(|port| random.covers(**port)).count() > 1 {
        ports.retain(|port| !random.covers(*port));
        ports.insert(random);
    }
    ports
}

/// The clients and the servers of a suggested rule.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuggestedPeers<'a> {
    /// Term that selects the clients.
    from: &'a str,
    /// Terms that select the servers.
    to: Vec<String>,
}

/// Returns the rules that the refused connections still lack, and the number of refusals without such a rule. One odd
/// packet must not lead to a rule for all ports.
pub fn suggestions(policy: &Policy<'_>, drops: &[v1::PolicyDrop]) -> (Vec<v1::PolicyRule>, usize) {
    let mut present = BTreeMap::new();
    for container in policy.containers.all() {
        let node_name = policy.state.nodes.get(&container.endpoint.node).map(|node| node.name.as_str());
        present.insert((container.name, node_name), container);
    }

    let mut terms_by_server = BTreeMap::new();
    let mut missing = BTreeMap::<_, BTreeSet<Traffic>>::new();
    let mut left_out = 0;
    for drop in drops.iter().filter(|drop| !drop.allowed) {
        // No rule can name an unknown container or an unknown protocol.
        let from = drop.from.as_ref().filter(|party| !party.selector.is_empty());
        let to = drop.to.as_ref().filter(|party| !party.selector.is_empty());
        let (Some(from), Some(to), Ok(port)) = (from, to, drop.port.parse::<Traffic>()) else {
            left_out += 1;
            continue;
        };

        let server = (to.name.as_str(), Some(to.node_name.as_str()));
        let terms = terms_by_server
            .entry(server)
            .or_insert_with(|| present.get(&server).map(|container| policy.server_terms(&Identity::from(*container))));
        // The selector of the refusal replaces a generated name.
        let terms = terms.clone().filter(|terms| *terms != [format!("name={}", to.name)]);
        let terms = terms.unwrap_or_else(|| vec![to.selector.clone()]);

        missing.entry(SuggestedPeers { from: &from.selector, to: terms }).or_default().insert(port);
    }

    let mut rules = Vec::new();
    for (peers, ports) in missing {
        let ports: Vec<String> = with_random_range(ports, Protocol::Udp).iter().map(Traffic::to_string).collect();
        for ports in ports.chunks(Traffic::MAX_IN_RULE) {
            rules.push(v1::PolicyRule {
                network: policy.network.id.0,
                from: vec![peers.from.to_owned()],
                to: peers.to.clone(),
                ports: ports.to_vec(),
                ..v1::PolicyRule::default()
            });
        }
    }
    (rules, left_out)
}
