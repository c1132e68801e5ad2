//! The kernel's counters of dropped packets, in the calling thread's namespace: `nstat` and `conntrack -S`.

use std::collections::BTreeMap;

/// Counters that a diagnosis can explain. Those of IPsec all count drops, and have the prefix `Xfrm`.
const KNOWN: [&str; 3] = ["ConntrackDrop", "InHdrErrors", "ListenOverflows"];
/// Counters of UDP packets with a wrong checksum.
const BAD_CHECKSUMS: [&str; 2] = ["Udp:InCsumErrors", "Udp6InCsumErrors"];

/// Values at one moment. A name begins with its group and a colon, if the kernel groups it.
#[derive(Debug)]
pub(super) struct DropCounters(BTreeMap<String, u64>);

impl DropCounters {
    pub(super) fn read() -> Self {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();

        let mut counters = grouped(&(read("snmp") + &read("netstat")));
        for line in (read("snmp6") + &read("xfrm_stat")).lines() {
            let pair = line.split_once(char::is_whitespace);
            counters.extend(pair.and_then(|(name, count)| Some((name.to_owned(), count.trim().parse().ok()?))));
        }
        counters.insert("ConntrackDrop".to_owned(), conntrack_drops(&read("stat/nf_conntrack")));
        Self(counters)
    }

    fn rise(&self, before: &Self, name: &str) -> u64 {
        self.0.get(name).zip(before.0.get(name)).map_or(0, |(now, before)| now.saturating_sub(*before))
    }

    /// Returns the number of UDP packets with a wrong checksum since an earlier moment.
    pub(super) fn bad_checksums(&self, before: &Self) -> u64 {
        BAD_CHECKSUMS.iter().map(|name| self.rise(before, name)).sum()
    }

    /// Returns the known counters that have risen since an earlier moment, without their groups.
    pub(super) fn risen(&self, before: &Self) -> Vec<String> {
        let risen = self.0.keys().filter(|name| self.rise(before, name) > 0);
        let names = risen.filter_map(|name| name.trim_start_matches("Ip6").rsplit(':').next());
        names.filter(|name| KNOWN.contains(name) || name.starts_with("Xfrm")).map(str::to_owned).collect()
    }
}

/// Parses groups that have a line with the names and a line with the numbers.
fn grouped(text: &str) -> BTreeMap<String, u64> {
    let lines = Vec::from_iter(text.lines());
    let mut counters = BTreeMap::new();

    for [names, numbers] in lines.as_chunks().0 {
        let mut pairs = names.split_whitespace().zip(numbers.split_whitespace());
        let Some((group, _)) = pairs.next() else { continue };
        counters.extend(pairs.filter_map(|(name, count)| Some((format!("{group}{name}"), count.parse().ok()?))));
    }
    counters
}

/// Sums up the column `drop`, which has a hexadecimal number for each processor.
fn conntrack_drops(table: &str) -> u64 {
    let mut lines = table.lines().map(str::split_whitespace);
    let Some(column) = lines.next().and_then(|mut names| names.position(|name| name == "drop")) else { return 0 };

    lines.filter_map(|mut numbers| u64::from_str_radix(numbers.nth(column)?, 16).ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_known_counters_that_rise_count() {
        let at = |count| {
            let text = format!("Ip: InReceives InHdrErrors\nIp: {count} {count}\nUdp: InCsumErrors\nUdp: {count}\n");
            DropCounters(grouped(&text))
        };

        assert_eq!(at(3).risen(&at(1)), ["InHdrErrors"]);
        assert_eq!(at(3).bad_checksums(&at(1)), 2);
        assert!(at(1).risen(&at(1)).is_empty());
        assert_eq!(conntrack_drops("entries drop\n5 0000000a\n5 00000001\n"), 11);
    }
}
