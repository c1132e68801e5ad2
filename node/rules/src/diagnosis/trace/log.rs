//! Sums up the kernel's trace messages of one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use pontoon_model::port::Protocol;
use pontoon_proto::v1::{NotableRule, Sighting};

use super::visits::Visit;
use super::{DESTINATION_PORT_OFFSET, Headers, Hook, IpHeader, Marker, SOURCE_PORT_OFFSET, Spot};
use crate::dataplane::ip_protocol;

/// Maximum number of tables whose rules a trace reads.
const MAX_TABLES: usize = 8;

/// Result of one rule, or of a chain's policy, for one packet.
#[derive(Debug, Clone, Default)]
pub struct TraceMessage {
    /// The kernel's number of the packet.
    pub packet: u64,
    /// Family of the table, in nft's language.
    pub family: &'static str,
    /// Name of the table.
    pub table: String,
    /// Name of the chain.
    pub chain: String,
    /// Handle of the rule. `None`: the chain's policy.
    pub handle: Option<u64>,
    /// True for a drop and for a reject.
    pub drops: bool,
    /// Only the first message of a base chain has the headers.
    pub headers: Option<Headers>,
}

impl TraceMessage {
    /// Returns the chain as family, table and name.
    pub fn full_chain(&self) -> String {
        format!("{} {} {}", self.family, self.table, self.chain)
    }
}

impl Headers {
    /// Reads the header of IP, and the start of the next header.
    pub fn parse(ip: &[u8], transport: &[u8]) -> Option<Self> {
        // The upper half of the first byte has the version.
        let is_v4 = ip.first()? >> 4 == 4;
        let header = if is_v4 { IpHeader::V4 } else { IpHeader::V6 };
        let protocol = match *ip.get(header.protocol)? {
            ip_protocol::TCP => Some(Protocol::Tcp),
            ip_protocol::UDP => Some(Protocol::Udp),
            _ => None,
        };

        let socket_at = |address_offset: usize, port_offset: usize| {
            let bytes = ip.get(address_offset..)?;
            let address: IpAddr =
                if is_v4 { (*bytes.first_chunk::<4>()?).into() } else { (*bytes.first_chunk::<16>()?).into() };
            let port = u16::from_be_bytes(*transport.get(port_offset..)?.first_chunk()?);
            Some(SocketAddr::new(address, port))
        };
        let source = socket_at(header.source, SOURCE_PORT_OFFSET)?;
        let destination = socket_at(header.destination, DESTINATION_PORT_OFFSET)?;

        Some(Self { source, destination, protocol, incoming: String::new(), outgoing: String::new() })
    }
}

/// Probes that have ended within a hook.
#[derive(Debug, Clone)]
pub struct Dropped {
    /// Hook, and kind of the packets.
    pub spot: Spot,
    /// The latest packet.
    pub headers: Headers,
    /// Family, table and name of the chain. `None`: nftables has not dropped the packets.
    pub chain: Option<String>,
    /// Handle of the rule. `None`: the chain's policy.
    pub handle: Option<u64>,
    /// Number of packets.
    pub packets: u32,
}

/// Packets of one kind at one hook.
#[derive(Debug)]
struct Count {
    /// Number of packets before the hook's chains.
    entered: u32,
    /// Number of packets behind the hook's chains.
    passed: u32,
    /// The latest packet.
    latest: Headers,
}

/// Sum of the messages so far.
#[derive(Debug, Default)]
pub struct TraceLog {
    /// Name of the tables that mark the probes.
    table: String,
    /// Marked packets. Other messages belong to another trace.
    packets: BTreeMap<u64, Spot>,
    /// Latest headers of each packet. They can precede its mark.
    headers: BTreeMap<u64, Headers>,
    counts: BTreeMap<Spot, Count>,
    drops: Vec<Dropped>,
    /// The previous message of each packet.
    previous: BTreeMap<u64, TraceMessage>,
    /// Ways through the chains of other tables, by the chain and by whether the packets are answers.
    visits: BTreeMap<(String, bool), Visit>,
    /// Destination port of a request before NAT.
    called_port: Option<u16>,
    /// The rule that has changed the destination of a request.
    pub translator: Option<TraceMessage>,
}

impl TraceLog {
    /// Begins a log for the probes that the tables of this name mark.
    pub fn new(table: &str) -> Self {
        Self { table: table.to_owned(), ..Self::default() }
    }

    /// Adds the next message.
    pub fn add(&mut self, mut message: TraceMessage) {
        let packet = message.packet;
        let headers = message.headers.take();
        let previous = self.previous.insert(packet, message.clone());

        if let Some(headers) = headers {
            let is_request = self.packets.get(&packet).is_some_and(|spot| !spot.is_reply);
            let before_nat = self.headers.get(&packet).filter(|old| old.destination != headers.destination);

            // If the destination is new, the previous rule has changed it, unless that rule is one of the markers.
            if is_request
                && let Some(before_nat) = before_nat
                && let Some(rule) = previous.filter(|rule| rule.handle.is_some() && rule.table != self.table)
            {
                self.translator = Some(rule);
                self.called_port.get_or_insert(before_nat.destination.port());
            }
            self.headers.insert(packet, headers);
        }

        if message.drops {
            self.add_drop(&message);
        } else if message.table == self.table
            && let Some(marker) = Marker::of_chain(&message.chain)
        {
            self.add_mark(marker, message.packet);
        } else {
            self.add_visit(&message);
        }
    }

    /// Returns the port that the requests have had before NAT. `None`: no rule has changed their destination.
    #[doc(hidden)]
    pub fn called_port(&self) -> Option<u16> {
        self.called_port
    }

    fn add_visit(&mut self, message: &TraceMessage) {
        let Some(spot) = self.packets.get(&message.packet).filter(|spot| !spot.is_wrapped) else { return };
        let Some(headers) = self.headers.get(&message.packet) else { return };

        let new = || Visit { matched: BTreeSet::new(), last: None, headers: headers.clone() };
        let visit = self.visits.entry((message.full_chain(), spot.is_reply)).or_insert_with(new);
        // The end of a chain without a policy has the handle 0.
        visit.last = message.handle.filter(|handle| *handle > 0);
        visit.matched.extend(visit.last);
    }

    /// Returns the notable rules on the way of the probes. `list` gets a kind of object and its full name, and returns
    /// nft's listing with handles.
    #[doc(hidden)]
    pub fn notable_rules(&self, list: impl Fn(&str, &str) -> String) -> Vec<NotableRule> {
        let mut tables = BTreeMap::new();
        let mut found = Vec::new();

        for ((chain, is_reply), visit) in &self.visits {
            let Some((table, _)) = chain.rsplit_once(' ') else { continue };
            if tables.len() < MAX_TABLES || tables.contains_key(table) {
                let listing = tables.entry(table).or_insert_with(|| list("table", table));
                found.extend(visit.notable((chain, *is_reply), listing, |set| list("set", &format!("{table} {set}"))));
            }
        }
        found
    }

    fn add_mark(&mut self, Marker { spot, has_passed }: Marker, packet: u64) {
        let Some(headers) = self.headers.get(&packet) else { return };

        let count = self.counts.entry(spot).or_insert_with(|| Count { entered: 0, passed: 0, latest: headers.clone() });
        count.entered += u32::from(!has_passed);
        // The hook ingress has only the first marker, which therefore counts for both sides.
        count.passed += u32::from(has_passed || spot.hook == Hook::Ingress);
        count.latest.clone_from(headers);
        self.packets.insert(packet, spot);
    }

    fn add_drop(&mut self, message: &TraceMessage) {
        let Some(spot) = self.packets.remove(&message.packet) else { return };
        let Some(headers) = self.headers.remove(&message.packet) else { return };
        self.previous.remove(&message.packet);

        let chain = Some(message.full_chain());
        let handle = message.handle;

        match self.drops.iter_mut().find(|known| known.spot == spot && known.chain == chain && known.handle == handle) {
            Some(known) => known.packets += 1,
            None => self.drops.push(Dropped { spot, headers, chain, handle, packets: 1 }),
        }
    }

    /// Returns the hooks that have seen probes.
    pub fn sightings(&self) -> Vec<Sighting> {
        let sighting = |(spot, count): (&Spot, &Count)| Sighting {
            hook: spot.hook.name().to_owned(),
            reply: spot.is_reply,
            wrapped: spot.is_wrapped,
            entered: count.entered,
            passed: count.passed,
            source: count.latest.source.ip().to_string(),
            destination: count.latest.destination.ip().to_string(),
            interface: count.latest.outgoing.clone(),
            incoming: count.latest.incoming.clone(),
            ..Sighting::default()
        };
        self.counts.iter().map(sighting).collect()
    }

    /// Returns the drops of nftables, and the hooks that have kept all probes without such a drop.
    pub fn drops(&self) -> Vec<Dropped> {
        let mut drops = self.drops.clone();

        for (&spot, count) in self.counts.iter().filter(|(_, count)| count.passed == 0) {
            if self.drops.iter().all(|known| known.spot != spot) {
                let headers = count.latest.clone();
                drops.push(Dropped { spot, headers, chain: None, handle: None, packets: count.entered });
            }
        }
        drops
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    const REQUEST: &str = "input_entered_request_plain";
    const REPLY: &str = "input_entered_reply_plain";

    /// Returns the message of a rule that accepts a packet to 10.0.0.2.
    fn message(packet: u64, table: &str, chain: &str) -> TraceMessage {
        let headers = Some(Headers {
            source: "10.0.0.1:61024".parse().unwrap(),
            destination: "10.0.0.2:80".parse().unwrap(),
            protocol: Some(Protocol::Tcp),
            incoming: "eth0".into(),
            outgoing: "eth1".into(),
        });
        TraceMessage {
            packet,
            family: "ip",
            table: table.into(),
            chain: chain.into(),
            handle: Some(1),
            drops: false,
            headers,
        }
    }

    #[test]
    fn the_headers_of_both_families_give_sockets_and_protocol() {
        let v4 = |protocol| vec![0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        let mut v6 = vec![0x60, 0, 0, 0, 0, 8, 17, 64];
        v6.extend([1, 2].into_iter().flat_map(|last| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last).octets()));
        let ports = [1, 0, 0, 80];

        for (ip, sockets, protocol) in [
            (v4(6), "10.0.0.1:256 10.0.0.2:80", Some(Protocol::Tcp)),
            (v4(1), "10.0.0.1:256 10.0.0.2:80", None),
            (v6, "[fd00::1]:256 [fd00::2]:80", Some(Protocol::Udp)),
        ] {
            let headers = Headers::parse(&ip, &ports).unwrap();
            assert_eq!(format!("{} {}", headers.source, headers.destination), sockets);
            assert_eq!(headers.protocol, protocol);
            assert_eq!(Headers::parse(&ip[..ip.len() - 1], &ports), None);
        }
    }

    #[test]
    fn the_own_markers_count_both_sides_of_a_hook() {
        let mut log = TraceLog::new("trace");
        log.add(message(1, "trace", "ingress_entered_reply_wrapped"));
        log.add(message(2, "trace", REQUEST));
        log.add(message(3, "trace", REQUEST));
        log.add(message(3, "trace", "input_passed_request_plain"));
        log.add(message(4, "other_trace", REQUEST));

        let input = Sighting {
            hook: "input".into(),
            entered: 2,
            passed: 1,
            source: "10.0.0.1".into(),
            destination: "10.0.0.2".into(),
            incoming: "eth0".into(),
            interface: "eth1".into(),
            ..Sighting::default()
        };
        let ingress = Sighting { hook: "ingress".into(), reply: true, wrapped: true, entered: 1, ..input.clone() };
        assert_eq!(log.sightings(), [ingress, input]);
        assert!(log.drops().is_empty());
    }

    #[test]
    fn drops_are_counted_by_rule_and_a_hook_that_keeps_all_probes_counts_too() {
        let mut log = TraceLog::new("trace");
        let drops = [(REQUEST, "a", 1), (REQUEST, "a", 1), (REQUEST, "a", 2), (REQUEST, "b", 1), (REPLY, "a", 1)];
        for (packet, (marker, chain, handle)) in (1..).zip(drops) {
            log.add(message(packet, "trace", marker));
            log.add(TraceMessage { drops: true, handle: Some(handle), ..message(packet, "filter", chain) });
        }
        log.add(TraceMessage { drops: true, ..message(8, "filter", "unmarked") });
        log.add(message(9, "trace", "output_entered_request_plain"));

        let drops = log.drops();
        let rows = drops.iter().map(|drop| (drop.spot.is_reply, drop.chain.as_deref(), drop.handle, drop.packets));
        let expected = [
            (false, Some("ip filter a"), Some(1), 2),
            (false, Some("ip filter a"), Some(2), 1),
            (false, Some("ip filter b"), Some(1), 1),
            (true, Some("ip filter a"), Some(1), 1),
            (false, None, None, 1),
        ];
        assert_eq!(Vec::from_iter(rows), expected);
    }

    #[test]
    fn the_translator_is_the_foreign_rule_before_a_new_destination_of_a_request() {
        for (marker, table, handle, port, expected) in [
            (REQUEST, "nat", Some(1), 8080, Some("ip nat DOCKER")),
            (REQUEST, "nat", Some(1), 80, None),
            (REQUEST, "nat", None, 8080, None),
            (REQUEST, "trace", Some(1), 8080, None),
            (REPLY, "nat", Some(1), 8080, None),
        ] {
            let mut next = message(1, "filter", "INPUT");
            next.headers.as_mut().unwrap().destination.set_port(port);

            let mut log = TraceLog::new("trace");
            log.add(message(1, "trace", marker));
            log.add(TraceMessage { handle, ..message(1, table, "DOCKER") });
            log.add(next);
            assert_eq!(log.called_port(), expected.map(|_| 80));
            assert_eq!(log.translator.map(|rule| rule.full_chain()).as_deref(), expected, "{marker} {table} {port}");
        }
    }

    #[test]
    fn the_notable_rules_come_from_the_first_tables_that_plain_probes_have_visited() {
        let listing = "chain a {\nnotrack # handle 1\n}\nchain b {\nnotrack # handle 1\n}";
        let notable = |marker| {
            let mut log = TraceLog::new("trace");
            log.add(message(1, "trace", marker));
            for table in 0..=MAX_TABLES {
                log.add(message(1, &format!("t{table}"), "a"));
                log.add(message(1, &format!("t{table}"), "b"));
            }
            log.notable_rules(|_, _| listing.to_owned())
        };

        assert_eq!(notable(REQUEST).len(), 2 * MAX_TABLES);
        assert_eq!(notable(REQUEST)[1].chain, "ip t0 b");
        assert_eq!(notable("input_entered_request_wrapped"), []);
    }

    #[test]
    fn the_end_of_a_chain_is_no_rule() {
        let mut log = TraceLog::new("trace");
        log.add(message(1, "trace", REQUEST));
        log.add(TraceMessage { handle: Some(0), ..message(1, "filter", "a") });

        assert_eq!(Vec::from_iter(log.visits.values().map(|visit| visit.last)), [None]);
    }
}
