//! Evaluation of the samples: checks that resource usage does not grow. The functions depend only on their arguments.

use std::time::Duration;

use crate::churn::NETWORKS;
use crate::sample::Sample;
use crate::slot::OF_EACH_NODE;

/// Maximum number of interfaces on a node: the LAN interface and the gateway bridge, a bridge and a VXLAN device per
/// network, and an overlay and an egress veth per container.
const INTERFACES: u64 = 2 + (NETWORKS * (2 + 2 * OF_EACH_NODE)) as u64;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Minimum number of samples for a meaningful median.
const ENOUGH: usize = 3;

/// A measured resource of a daemon.
#[derive(Debug)]
pub(crate) struct Quantity {
    /// Name, such as "resident memory".
    pub(crate) name: &'static str,
    /// True if the unit is bytes.
    pub(crate) bytes: bool,
    /// Reads the value from a sample.
    pub(crate) of: fn(&Sample) -> u64,
}

/// Maximum growth of a quantity.
#[derive(Debug)]
pub(crate) struct Limit {
    /// Quantity.
    pub(crate) quantity: Quantity,
    /// Allowed growth from the median of the second quarter to the median of the last quarter, in percent. The larger
    /// value of `percent` and `slack` applies.
    percent: u64,
    /// Allowed growth, in the unit of the quantity.
    slack: u64,
    /// Maximum value of a single sample.
    most: u64,
}

/// Limit for daemons without a restart. A restarted daemon has yet to fill its bounded buffers, so that its memory
/// grows.
pub(crate) const OF_A_PROCESS: Limit = Limit {
    quantity: Quantity { name: "resident memory", bytes: true, of: |sample| sample.resident },
    percent: 10,
    slack: 16 * MIB,
    most: u64::MAX,
};

/// Limits for every daemon. Reasons for the tolerances, including the memory limit above:
///
/// - Memory: varies by some MiB, because the log keeps 1,000 to 11,000 entries of up to 1 KB in memory. In a run of
///   minutes, the slack of 16 MiB applies. In a run of an hour, the limit finds a leak of 50 bytes per write.
/// - Log: consists of preallocated segments of 16 MiB. Medians can differ by one segment, because a new segment starts
///   every few minutes. The retained entries are in two segments at most, and two more segments may exist until the
///   purge.
/// - Snapshots: a snapshot of this state has about 100 KiB. While the daemon writes a snapshot, two snapshots exist.
/// - State: sled cleans up after some MiB, and needs more space while its segments are half empty.
/// - Descriptors: one connection per client and per watcher. The number of watchers varies.
/// - Threads: the runtime starts threads for blocking work, and ends these threads after ten seconds.
/// - Interfaces: the maximum for all networks and containers, and some interfaces that are being removed.
pub(crate) const OF_EACH: [Limit; 6] = [
    Limit {
        quantity: Quantity { name: "log on disk", bytes: true, of: |sample| sample.log },
        percent: 0,
        slack: 17 * MIB,
        most: 65 * MIB,
    },
    Limit {
        quantity: Quantity { name: "snapshots on disk", bytes: true, of: |sample| sample.snapshots },
        percent: 20,
        slack: 512 * KIB,
        most: 8 * MIB,
    },
    Limit {
        quantity: Quantity { name: "state on disk", bytes: true, of: |sample| sample.state },
        percent: 20,
        slack: 8 * MIB,
        most: 64 * MIB,
    },
    Limit {
        quantity: Quantity { name: "open descriptors", bytes: false, of: |sample| sample.descriptors },
        percent: 0,
        slack: 12,
        most: u64::MAX,
    },
    Limit {
        quantity: Quantity { name: "threads", bytes: false, of: |sample| sample.threads },
        percent: 0,
        slack: 6,
        most: u64::MAX,
    },
    Limit {
        quantity: Quantity { name: "interfaces", bytes: false, of: |sample| sample.interfaces },
        percent: 0,
        slack: u64::MAX,
        most: INTERFACES + 8,
    },
];

/// Samples of one node.
#[derive(Debug)]
pub(crate) struct Course {
    /// Name of the node.
    pub(crate) node: String,
    /// Samples, in chronological order.
    pub(crate) samples: Vec<Sample>,
}

/// Returns the violations of all limits. `length`: duration of the measurement, from time 0 of the samples.
pub(crate) fn judge(courses: &[Course], length: Duration) -> Vec<String> {
    let mut wrong: Vec<String> = courses.iter().flat_map(|course| course.judge(length)).collect();
    if courses.iter().all(|course| !course.is_unbroken()) {
        wrong.push("every daemon was started again: nothing can be said about memory".to_owned());
    }
    wrong
}

/// Returns the violations that also count while the bounded buffers still fill.
pub(crate) fn judge_cold(courses: &[Course], length: Duration) -> Vec<String> {
    let mut wrong = Vec::new();
    for course in courses {
        wrong.extend(OF_EACH.iter().filter_map(|limit| course.excess(limit)));
        wrong.extend(course.standstill(length));
    }
    wrong
}

impl Course {
    /// Returns the samples from quarter `from` of the measurement until the start of quarter `to`. Quarters count from
    /// 0.
    pub(crate) fn part(&self, length: Duration, from: u32, to: u32) -> impl Iterator<Item = &Sample> {
        let (from, to) = (length * from / 4, length * to / 4);
        self.samples.iter().filter(move |sample| sample.at >= from && sample.at < to)
    }

    /// Returns the median of a quantity in a quarter, from 0 to 3. Returns 0 without samples.
    pub(crate) fn median(&self, length: Duration, quarter: u32, quantity: &Quantity) -> u64 {
        let mut values: Vec<u64> = self.part(length, quarter, quarter + 1).map(quantity.of).collect();
        values.sort_unstable();
        values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// Returns the maximum of a quantity.
    pub(crate) fn greatest(&self, quantity: &Quantity) -> u64 {
        self.samples.iter().map(quantity.of).max().unwrap_or_default()
    }

    /// Returns whether the same process ran during all samples. A restarted daemon fills its bounded buffers for a
    /// minute or more, which looks like a leak.
    fn is_unbroken(&self) -> bool {
        let mut starts = self.samples.iter().map(|sample| sample.starts);
        starts.next().is_some_and(|first| starts.all(|next| next == first))
    }

    fn judge(&self, length: Duration) -> Vec<String> {
        let node = &self.node;
        let few = [1, 3].into_iter().find(|&quarter| self.part(length, quarter, quarter + 1).count() < ENOUGH);
        if let Some(quarter) = few {
            return vec![format!(
                "{node}: fewer than {ENOUGH} samples in quarter {}: nothing can be said",
                quarter + 1
            )];
        }
        let unbroken = self.is_unbroken();
        let judged = [OF_A_PROCESS].into_iter().filter(|_| unbroken).chain(OF_EACH);
        let mut wrong: Vec<String> = judged.flat_map(|limit| self.judge_one(length, &limit)).collect();
        wrong.extend(self.standstill(length));
        wrong
    }

    fn standstill(&self, length: Duration) -> Option<String> {
        let mut written = self.part(length, 3, 4).map(|sample| sample.entries);
        let stands_still = written.next() == written.last();

        stands_still.then(|| format!("{}: nothing was written in the last quarter, so nothing is proved", self.node))
    }

    fn judge_one(&self, length: Duration, limit: &Limit) -> Vec<String> {
        let (node, quantity) = (&self.node, &limit.quantity);
        let name = quantity.name;
        let (before, after) = (self.median(length, 1, quantity), self.median(length, 3, quantity));
        let allowed = limit.slack.max(before * limit.percent / 100);
        let mut wrong = Vec::new();
        if after > before.saturating_add(allowed) {
            let [before, after, allowed] = [before, after, allowed].map(|value| quantity.show(value));
            wrong.push(format!(
                "{node}: {name} grew from {before} to {after} (medians of the second and the last quarter); {allowed} more \
                 are allowed"
            ));
        }
        wrong.extend(self.excess(limit));
        wrong
    }

    fn excess(&self, limit: &Limit) -> Option<String> {
        let quantity = &limit.quantity;
        let greatest = self.greatest(quantity);

        (greatest > limit.most).then(|| {
            let bound = quantity.show(limit.most);
            format!("{}: {} has been {}; {bound} is the bound", self.node, quantity.name, quantity.show(greatest))
        })
    }
}

impl Quantity {
    /// Returns a value with its unit.
    pub(crate) fn show(&self, value: u64) -> String {
        if !self.bytes {
            return value.to_string();
        }
        // Integer arithmetic avoids rounding errors, and one decimal place is enough.
        let (unit, name) = if value < MIB { (KIB, "KiB") } else { (MIB, "MiB") };
        let tenths = value * 10 / unit;
        format!("{}.{} {name}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests;
