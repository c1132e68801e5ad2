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

use super::rights::Rights;
use super::surroundings::Surroundings;

/// Maximum number of addresses of a container. An address counts once for each of its names.
pub const MAX_ADDRESSES: usize = 4096;
/// Time for which an address outlasts its TTL, or its last flow. Programs cache addresses for longer than they may.
const GRACE: Duration = Duration::from_secs(3600);
/// Unit of the times of expiry, in milliseconds. A repeated answer within this time changes nothing.
const RESOLUTION_MS: u64 = 60_000;

/// One address in the answer for a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// Address.
    pub address: IpAddr,
    /// Name in the query.
    pub name: String,
    /// Time of expiry, in milliseconds since 1970.
    until: u64,
}

impl Received {
    /// Returns an address that has arrived now.
    pub fn new(name: &str, address: IpAddr, ttl: Duration, now: Timestamp) -> Self {
        Self { address, name: name.to_owned(), until: (now + ttl + GRACE).0.next_multiple_of(RESOLUTION_MS) }
    }
}

#[derive(Debug, Clone)]
struct Entry {
    until: u64,
    /// Position in the order of the answers.
    serial: u64,
    opens: BTreeSet<Traffic>,
}

/// Effect of an answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Added {
    /// True if the address is new, or expires later than before.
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
    pub fn add(&mut self, Received { address, name, until }: Received) -> Added {
        self.answers += 1;
        let key = (address, name);

        if let Some(known) = self.entries.get_mut(&key) {
            let is_news = until > known.until;
            known.until = known.until.max(until);
            known.serial = self.answers;
            return Added { is_news, displaced: None };
        }

        let opens = self.rights.opened_by(&key.1, self.surroundings.zone(address));
        self.entries.insert(key, Entry { until, serial: self.answers, opens });
        Added { is_news: true, displaced: self.make_room() }
    }

    /// Removes the oldest entry above the limit, and returns its address if that was open. Entries that open nothing go
    /// first: under the target `internet`, a crawler receives any number of them.
    fn make_room(&mut self) -> Option<IpAddr> {
        if self.entries.len() <= MAX_ADDRESSES {
            return None;
        }

        let oldest = self.entries.iter().min_by_key(|(_, entry)| (!entry.opens.is_empty(), entry.serial))?.0.clone();
        let removed = self.entries.remove(&oldest)?;
        (!removed.opens.is_empty()).then_some(oldest.0)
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

    /// Returns whether [`Self::expire`] has work.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.entries.values().any(|entry| entry.until <= now.0)
    }

    /// Removes the expired addresses, and prolongs those that a flow uses.
    pub fn expire(&mut self, now: Timestamp, is_used: impl Fn(IpAddr) -> bool) {
        self.entries.retain(|(address, _), entry| {
            if entry.until <= now.0 && is_used(*address) {
                entry.until = (now + GRACE).0;
            }
            entry.until > now.0
        });
    }

    /// Returns the answers from which [`Self::add`] restores this value.
    pub fn saved(&self) -> Vec<Received> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| entry.serial);

        let received = |((address, name), entry): (&(IpAddr, String), &Entry)| Received {
            address: *address,
            name: name.clone(),
            until: entry.until,
        };
        entries.into_iter().map(received).collect()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::policy::{PolicyMode, Target};

    use super::*;
    use crate::features::outbound::rights::Permit;

    const TTL: Duration = Duration::from_secs(60);

    fn address(number: usize) -> IpAddr {
        format!("2001:db8::{number:x}").parse().unwrap()
    }

    fn allow(learned: &mut Learned, name: &str) {
        let permit = Permit { rule: None, ports: vec![Traffic::Icmp] };
        let permits = [(Target::Name(name.into()), [permit].into())].into();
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

    #[test]
    fn an_address_expires_an_hour_after_its_ttl_unless_a_flow_uses_it() {
        let mut learned = Learned::default();
        add(&mut learned, "a.test", 1);
        add(&mut learned, "a.test", 2);
        assert!(!learned.add(Received::new("a.test", address(1), Duration::ZERO, Timestamp(0))).is_news);

        let end = Timestamp(0) + TTL + GRACE;
        assert!(!learned.has_expired(Timestamp(end.0 - 1)) && learned.has_expired(end));
        learned.expire(end, |used| used == address(2));
        assert!(learned.names_of(address(1)).is_empty());
        assert_eq!(learned.names_of(address(2)), ["a.test"]);

        learned.expire(end + GRACE, |_| false);
        assert_eq!(learned.saved(), []);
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
}
