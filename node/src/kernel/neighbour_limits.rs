//! Size of the kernel's neighbour tables. All network namespaces share one table for each family, so each container
//! needs an entry for each container that it talks to. Only the host's first namespace shows the limits.

use std::fs;

use parking_lot::Mutex;
use pontoon_rules::diagnosis::doctor::NeighbourTable;
use tracing::{info, warn};

use super::OpenSysctl;

/// Minimum values of `gc_thresh1` to `gc_thresh3`, as Docker's overlay driver sets them.
const LIMITS: [u64; 3] = [8_192, 49_152, 65_536];
/// Number of the threshold that is the maximum size of a table: `gc_thresh3`.
const HARD_LIMIT: usize = 3;

/// Names of a neighbour table in `/proc`.
struct TableNames {
    /// Family in the sysctls.
    family: &'static str,
    /// File in `/proc/net/stat`.
    statistics: &'static str,
}

const TABLES: [TableNames; 2] =
    [TableNames { family: "ipv4", statistics: "arp_cache" }, TableNames { family: "ipv6", statistics: "ndisc_cache" }];

/// Earlier readings of a table. Overflows under a lower limit no longer count.
#[derive(Debug)]
struct Baseline {
    hard_limit: OpenSysctl,
    /// Limit at the latest reading.
    limit: u64,
    /// Number of overflows before the latest rise of the limit.
    overflows: u64,
}

/// Neighbour tables of the host.
#[derive(Debug)]
pub(crate) struct NeighbourLimits {
    /// Baseline for each of the [`TABLES`].
    baselines: Mutex<[Baseline; 2]>,
}

impl Default for NeighbourLimits {
    fn default() -> Self {
        let baseline = |names: TableNames| Baseline {
            hard_limit: OpenSysctl::new(&name(names.family, HARD_LIMIT)),
            limit: 0,
            overflows: 0,
        };
        Self { baselines: Mutex::new(TABLES.map(baseline)) }
    }
}

impl NeighbourLimits {
    /// Raises the limits that are lower: `sysctl -w net.ipv4.neigh.default.gc_thresh3=65536`, and so on.
    pub(crate) fn raise(&self) {
        for TableNames { family, .. } in TABLES {
            for (position, least) in LIMITS.into_iter().enumerate().rev() {
                let name = name(family, position + 1);
                let limit = OpenSysctl::new(&name);
                let Some(was) = limit.number().filter(|was| *was < least) else { continue };

                match limit.set(least) {
                    Ok(()) => info!(name, was, now = least, "raised a limit of the neighbour table"),
                    Err(error) => warn!(%error, "cannot raise a limit of the neighbour table"),
                }
            }
        }

        // The reading sets the baselines.
        self.tables();
    }

    /// Returns the tables that this namespace shows.
    pub(crate) fn tables(&self) -> Vec<NeighbourTable> {
        let mut baselines = self.baselines.lock();
        TABLES.iter().zip(baselines.iter_mut()).filter_map(|(names, baseline)| read_table(names, baseline)).collect()
    }
}

/// Reads a table, and updates its baseline. Returns `None` if this namespace does not show the table.
fn read_table(names: &TableNames, baseline: &mut Baseline) -> Option<NeighbourTable> {
    // Another namespace lacks both files, and the search for the statistics is the cheaper one.
    let total = overflows(&fs::read_to_string(format!("/proc/net/stat/{}", names.statistics)).ok()?);
    let limit = baseline.hard_limit.number()?;

    if limit > baseline.limit {
        baseline.overflows = total;
    }
    baseline.limit = limit;

    Some(NeighbourTable { family: names.family, limit, overflows: total.saturating_sub(baseline.overflows) })
}

fn name(family: &str, number: usize) -> String {
    format!("{family}/neigh/default/gc_thresh{number}")
}

/// Returns the sum of the column `table_fulls`. The file has a row of hexadecimal numbers for each processor.
fn overflows(statistics: &str) -> u64 {
    let mut rows = statistics.lines().map(str::split_whitespace);
    let Some(column) = rows.next().and_then(|mut names| names.position(|name| name == "table_fulls")) else { return 0 };
    rows.filter_map(|mut row| u64::from_str_radix(row.nth(column)?, 16).ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overflows_of_all_processors_count() {
        assert_eq!(
            overflows("entries  allocs table_fulls\n00000400 00000001 00000010\n00000400 00000002 0000000a\n"),
            26
        );
    }
}
