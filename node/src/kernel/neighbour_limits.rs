//! Size of the kernel's neighbour tables. All network namespaces share one table for each family, so each container
//! needs an entry for each container that it talks to. Only the host's first namespace shows the limits.

use std::fs;

use parking_lot::Mutex;
use tracing::{info, warn};

use pontoon_rules::doctor::NeighbourTable;

/// Minimum values of `gc_thresh1` to `gc_thresh3`, as Docker's overlay driver sets them.
const LIMITS: [u64; 3] = [8_192, 49_152, 65_536];
/// Name of each family in the sysctls, and of its file with statistics.
const TABLES: [(&str, &str); 2] = [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")];

/// Neighbour tables of the host.
#[derive(Debug, Default)]
pub(crate) struct NeighbourLimits {
    /// For each table: the limit at the latest look, and the number of overflows before the latest rise of the limit.
    known: Mutex<[(u64, u64); 2]>,
}

impl NeighbourLimits {
    /// Raises the limits that are lower: `sysctl -w net.ipv4.neigh.default.gc_thresh3=65536`, and so on.
    pub(crate) fn raise(&self) {
        for (family, _) in TABLES {
            for (number, least) in LIMITS.into_iter().enumerate().rev() {
                let path = path(family, number + 1);
                let Some(was) = read(&path).filter(|limit| *limit < least) else { continue };
                match fs::write(&path, least.to_string()) {
                    Ok(()) => info!(path, was, now = least, "raised a limit of the neighbour table"),
                    Err(error) => warn!(path, %error, "cannot raise a limit of the neighbour table"),
                }
            }
        }
        self.tables();
    }

    /// Returns the tables that this namespace shows.
    pub(crate) fn tables(&self) -> Vec<NeighbourTable> {
        let mut known = self.known.lock();
        let table = |((family, file), (before, earlier)): ((&'static str, &str), &mut (u64, u64))| {
            let limit = read(&path(family, 3))?;
            let all = overflows(&fs::read_to_string(format!("/proc/net/stat/{file}")).ok()?);
            if limit > std::mem::replace(before, limit) {
                *earlier = all;
            }
            Some(NeighbourTable { family, limit, overflows: all.saturating_sub(*earlier) })
        };
        TABLES.into_iter().zip(known.iter_mut()).filter_map(table).collect()
    }
}

fn path(family: &str, number: usize) -> String {
    format!("/proc/sys/net/{family}/neigh/default/gc_thresh{number}")
}

fn read(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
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
