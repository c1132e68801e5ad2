//! The addresses that one container has received for names.
//!
//! The traffic that an answer opens follows from the present rules. A new rule therefore opens the addresses that a
//! program has cached during an audit, and a removed rule closes its addresses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::policy::Traffic;
use pontoon_model::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::idle;
use super::rights::Rights;
use super::surroundings::Surroundings;
use crate::cluster::notice::Notice;

/// Maximum number of addresses of a container. An address counts once for each of its names.
pub const MAX_ADDRESSES: usize = 4096;
/// Number of the newest addresses that the limit spares, because their first flows may not exist yet.
const SPARED: u64 = 512;
/// Time for which an address outlasts its TTL, its last flow, and the next answer for its name. Programs cache addresses
/// for longer than they may.
const GRACE: Duration = Duration::from_secs(3600);
/// Unit of the saved times, and interval of the reviews, in milliseconds. The kernel tracks a closed connection for twice
/// as long.
const RESOLUTION_MS: u64 = 60_000;

/// One address in the answer for a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// Address.
    pub address: IpAddr,
    /// Name in the query.
    pub name: String,
    /// Time of the answer, in milliseconds since 1970.
    at: u64,
    /// Earliest expiry, in the same unit.
    until: u64,
}

impl Received {
    /// Returns an address that has arrived now.
    pub fn new(name: &str, address: IpAddr, ttl: Duration, now: Timestamp) -> Self {
        Self { address, name: name.to_owned(), at: now.0, until: (now + ttl + GRACE).0.next_multiple_of(RESOLUTION_MS) }
    }
}

/// The evidence that a program needs an address, from the weakest on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// A later answer for the name lacks the address.
    Replaced,
    /// The latest answer has the address. A program such as nginx never asks again.
    Latest,
    /// A flow uses the address.
    Used,
}

#[derive(Debug, Clone)]
struct Entry {
    at: u64,
    need: Need,
    until: u64,
    /// Position in the order of the answers.
    serial: u64,
    opens: BTreeSet<Traffic>,
}

/// Effect of an answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Added {
    /// True if the address is new, or its saved times are outdated.
    pub is_news: bool,
    /// An open address that has made room.
    pub displaced: Option<IpAddr>,
}

/// The received addresses of one container.
#[derive(Debug, Clone, Default)]
pub struct Learned {
    entries: BTreeMap<(IpAddr, String), Entry>,
    rights: Arc<Rights>,
    surroundings: Arc<Surroundings>,
    answers: u64,
    /// Time of the latest review, in milliseconds since 1970.
    reviewed: u64,
    /// True if an answer has arrived since that review.
    has_news: bool,
}

impl Learned {
    /// Applies the present rules to all addresses.
    pub fn follow(&mut self, rights: &Arc<Rights>, surroundings: &Arc<Surroundings>) {
        if self.rights == *rights && self.surroundings == *surroundings {
            return;
        }

        for ((address, name), entry) in &mut self.entries {
            entry.opens = rights.opened_by(name, surroundings.zone(*address));
        }
        self.rights = rights.clone();
        self.surroundings = surroundings.clone();
    }

    /// Adds an address.
    pub fn add(&mut self, Received { address, name, at, until }: Received) -> Added {
        self.has_news = true;
        self.answers += 1;
        let key = (address, name);

        if let Some(known) = self.entries.get_mut(&key) {
            let is_news = until > known.until || at / RESOLUTION_MS != known.at / RESOLUTION_MS;
            known.at = at;
            known.need = known.need.max(Need::Latest);
            known.until = known.until.max(until);
            known.serial = self.answers;
            return Added { is_news, displaced: None };
        }

        let opens = self.rights.opened_by(&key.1, self.surroundings.zone(address));
        self.entries.insert(key, Entry { at, need: Need::Latest, until, serial: self.answers, opens });
        Added { is_news: true, displaced: self.make_room() }
    }

    /// Removes the least needed entry above the limit, and returns its address if that was open. Entries that open nothing
    /// go first: under the target `internet`, a crawler receives any number of them.
    fn make_room(&mut self) -> Option<IpAddr> {
        if self.entries.len() <= MAX_ADDRESSES {
            return None;
        }

        let worth =
            |entry: &Entry| (!entry.opens.is_empty(), entry.serial + SPARED > self.answers, entry.need, entry.serial);
        let least = self.entries.iter().min_by_key(|(_, entry)| worth(entry))?.0.clone();
        let removed = self.entries.remove(&least)?;
        (!removed.opens.is_empty()).then_some(least.0)
    }

    fn at(&self, address: IpAddr) -> impl Iterator<Item = (&String, &Entry)> {
        let later = self.entries.range((address, String::new())..);
        later.map_while(move |((other, name), entry)| (*other == address).then_some((name, entry)))
    }

    /// Returns the names of an address, the latest first.
    pub fn names_of(&self, address: IpAddr) -> Vec<String> {
        let mut found: Vec<_> = self.at(address).collect();
        found.sort_by_key(|(_, entry)| Reverse(entry.serial));
        found.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the traffic that all names of an address open.
    pub fn opened_at(&self, address: IpAddr) -> BTreeSet<Traffic> {
        self.at(address).flat_map(|(_, entry)| entry.opens.iter().copied()).collect()
    }

    /// Returns all open addresses with their traffic.
    pub fn opened(&self) -> BTreeMap<IpAddr, BTreeSet<Traffic>> {
        let mut opened = BTreeMap::<_, BTreeSet<_>>::new();
        for ((address, _), entry) in self.entries.iter().filter(|(_, entry)| !entry.opens.is_empty()) {
            opened.entry(*address).or_default().extend(&entry.opens);
        }
        opened
    }

    /// Returns a warning for each rule with a name whose latest answers have opened no address.
    pub(super) fn idle_notices(&self, container: &str) -> Vec<Notice> {
        let latest = || self.entries.iter().filter(|(_, entry)| entry.need != Need::Replaced);
        let open =
            BTreeSet::from_iter(latest().filter(|(_, entry)| !entry.opens.is_empty()).map(|((_, name), _)| name));

        let mut closed = BTreeMap::<_, Vec<_>>::new();
        for ((address, name), _) in latest().filter(|((_, name), _)| !open.contains(name)) {
            closed.entry(name).or_default().push(*address);
        }
        idle::of_answers(container, &self.rights, &self.surroundings, closed)
    }

    /// Returns whether [`Self::review`] is due. Near the limit, each new answer counts.
    pub fn needs_review(&self, now: Timestamp) -> bool {
        if now.0.abs_diff(self.reviewed) >= RESOLUTION_MS {
            return self.has_news || self.entries.values().any(|entry| entry.need != Need::Latest);
        }
        self.has_news && self.entries.values().filter(|entry| !entry.opens.is_empty()).count() > MAX_ADDRESSES / 4
    }

    /// Finds the need for each address, and removes the expired addresses without any.
    pub fn review(&mut self, now: Timestamp, is_used: impl Fn(IpAddr) -> bool) {
        // Each family has its own query.
        let mut latest = BTreeMap::<_, u64>::new();
        for ((address, name), entry) in &self.entries {
            let at = latest.entry((name.clone(), address.is_ipv4())).or_default();
            *at = entry.at.max(*at);
        }

        self.entries.retain(|(address, name), entry| {
            if entry.need != Need::Replaced {
                entry.until = entry.until.max((now + GRACE).0);
            }

            let age = latest[&(name.clone(), address.is_ipv4())] - entry.at;
            entry.need = match age {
                _ if is_used(*address) => Need::Used,
                0 => Need::Latest,
                _ => Need::Replaced,
            };
            // After a restart, the addresses of one answer can differ in their times.
            entry.need == Need::Used || age < RESOLUTION_MS || entry.until > now.0
        });
        self.reviewed = now.0;
        self.has_news = false;
    }

    /// Returns the answers from which [`Self::add`] restores this value.
    pub fn saved(&self) -> Vec<Received> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| entry.serial);

        let received = |((address, name), entry): (&(IpAddr, String), &Entry)| Received {
            address: *address,
            name: name.clone(),
            at: entry.at,
            until: entry.until,
        };
        entries.into_iter().map(received).collect()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::policy::{PolicyMode, Target};
    use pontoon_model::state::State;

    use super::*;
    use crate::features::egress::rights::Permit;

    const TTL: Duration = Duration::from_secs(60);

    fn address(number: usize) -> IpAddr {
        format!("2001:db8::{number:x}").parse().unwrap()
    }

    fn allow(learned: &mut Learned, name: &str) {
        let permit = Permit { rule: None, ports: vec![Traffic::Icmp] };
        let permits = [(name.parse::<Target>().unwrap(), [permit].into())].into();
        learned.follow(&Arc::new(Rights { mode: PolicyMode::Enforce, permits }), &Arc::default());
    }

    fn add(learned: &mut Learned, name: &str, number: usize) -> Added {
        learned.add(Received::new(name, address(number), TTL, Timestamp(0)))
    }

    #[test]
    fn received_addresses_open_and_close_with_their_rule() {
        let mut learned = Learned::default();
        add(&mut learned, "a.test", 1);
        add(&mut learned, "b.test", 2);
        assert_eq!(learned.opened(), BTreeMap::new());

        for (name, number) in [("a.test", 1), ("b.test", 2)] {
            allow(&mut learned, name);
            assert_eq!(learned.opened(), [(address(number), [Traffic::Icmp].into())].into());
        }
    }

    fn addresses(learned: &Learned) -> Vec<IpAddr> {
        learned.saved().iter().map(|received| received.address).collect()
    }

    #[test]
    fn the_latest_answer_of_each_family_never_expires() {
        let mut learned = Learned::default();
        let ipv4 = IpAddr::from([198, 51, 100, 1]);
        add(&mut learned, "a.test", 1);
        learned.add(Received::new("a.test", ipv4, TTL, Timestamp(0) + GRACE));

        for hours in [5, 50] {
            learned.review(Timestamp(0) + GRACE * hours, |_| false);
        }
        assert_eq!(addresses(&learned), [address(1), ipv4]);
        assert!(!learned.needs_review(Timestamp(0) + GRACE * 60));
    }

    #[test]
    fn a_replaced_address_expires_an_hour_after_its_last_flow() {
        let minute = |number: u64| Timestamp(number * RESOLUTION_MS);
        let mut learned = Learned::default();
        add(&mut learned, "a.test", 1);
        add(&mut learned, "a.test", 2);
        assert!(!learned.add(Received::new("a.test", address(2), Duration::ZERO, Timestamp(1))).is_news);
        learned.add(Received::new("a.test", address(3), TTL, minute(2)));

        for (minutes, first_kept) in [(2..=61, 1), (62..=90, 2), (91..=91, 3)] {
            for number in minutes {
                assert!(learned.needs_review(minute(number)));
                learned.review(minute(number), |used| number == 30 && used == address(2));
                assert_eq!(addresses(&learned), Vec::from_iter((first_kept..=3).map(address)), "{number}");
            }
        }
    }

    #[test]
    fn a_rotating_pool_displaces_neither_a_connection_nor_another_name() {
        let mut learned = Learned::default();
        allow(&mut learned, "*.test");
        add(&mut learned, "fixed.test", 1);

        for number in 2..MAX_ADDRESSES + 10 {
            let now = Timestamp(number as u64);
            learned.add(Received::new("pool.test", address(number), TTL, now));
            if number % 1000 == 0 && learned.needs_review(now) {
                learned.review(now, |used| used == address(2));
            }
        }
        assert_eq!(addresses(&learned)[..3], [1, 2, 12].map(address));
    }

    #[test]
    fn the_limit_takes_closed_addresses_first_and_then_the_oldest() {
        let mut learned = Learned::default();
        allow(&mut learned, "a.test");
        for number in 1..MAX_ADDRESSES {
            add(&mut learned, "a.test", number);
        }

        for (name, number) in [("b.test", 5000), ("a.test", 5001), ("b.test", 5002), ("a.test", 1)] {
            assert_eq!(add(&mut learned, name, number).displaced, None);
        }
        assert_eq!(add(&mut learned, "a.test", 5003).displaced, Some(address(2)));
        assert_eq!(learned.opened().len(), MAX_ADDRESSES);
    }

    #[test]
    fn saved_answers_keep_the_order_of_the_names() {
        let mut learned = Learned::default();
        for name in ["b.test", "c.test", "a.test", "b.test"] {
            add(&mut learned, name, 1);
        }

        let mut restored = Learned::default();
        for received in learned.saved() {
            restored.add(received);
        }
        assert_eq!(restored.names_of(address(1)), ["b.test", "a.test", "c.test"]);
    }

    #[test]
    fn an_address_closes_when_the_host_gets_that_address() {
        let mut learned = Learned::default();
        allow(&mut learned, "a.test");
        add(&mut learned, "a.test", 1);
        assert_eq!(learned.opened_at(address(1)), [Traffic::Icmp].into());

        let surroundings = Surroundings::new(&State::default(), [address(1)].into(), Vec::new());
        learned.follow(&learned.rights.clone(), &Arc::new(surroundings));
        assert_eq!(learned.opened_at(address(1)), BTreeSet::new());
    }

    #[test]
    fn a_repeated_answer_is_news_with_a_later_expiry_or_in_another_minute() {
        let answer = |at, ttl| Received::new("a.test", address(1), Duration::from_secs(ttl), Timestamp(at));

        for (at, ttl, is_news) in [(179_999, 60, false), (179_999, 0, false), (179_999, 61, true), (180_000, 0, true)] {
            let mut learned = Learned::default();
            learned.add(answer(120_001, 60));
            assert_eq!(learned.add(answer(at, ttl)).is_news, is_news, "{at} {ttl}");
        }
    }

    #[test]
    fn addresses_within_a_minute_count_as_one_answer() {
        for (gap_ms, kept) in [(59_999, vec![address(1), address(2)]), (60_000, vec![address(2)])] {
            let mut learned = Learned::default();
            add(&mut learned, "a.test", 1);
            learned.add(Received::new("a.test", address(2), TTL, Timestamp(gap_ms)));

            for hours in [5, 50] {
                learned.review(Timestamp(0) + GRACE * hours, |_| false);
            }
            assert_eq!(addresses(&learned), kept);
        }
    }

    fn with_open_addresses(count: usize) -> Learned {
        let mut learned = Learned::default();
        allow(&mut learned, "a.test");
        for number in 1..=count {
            add(&mut learned, "a.test", number);
        }
        learned
    }

    #[test]
    fn each_answer_needs_a_review_above_a_quarter_of_the_limit() {
        let mut learned = with_open_addresses(1024);
        assert!(!learned.needs_review(Timestamp(0)));

        add(&mut learned, "a.test", 1025);
        assert!(learned.needs_review(Timestamp(0)));

        learned.review(Timestamp(0), |_| false);
        assert!(!learned.needs_review(Timestamp(0)));
    }

    #[test]
    fn the_limit_spares_the_newest_512_addresses_without_a_flow() {
        let full = with_open_addresses(4096);

        for [unused, displaced] in [[3585, 3585], [3586, 1]].map(|case| case.map(address)) {
            let mut learned = full.clone();
            learned.review(Timestamp(0), |address| address != unused);
            assert_eq!(add(&mut learned, "a.test", 4097).displaced, Some(displaced));
        }
    }
}
