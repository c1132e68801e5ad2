//! Output of the benchmark, which docs/benchmarks.md stores.

use std::fmt::Write;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result};
use nix::sys::utsname::uname;
use pontoon_tests::Section;

use crate::stats::{ms, number, percentile};

/// Number of synced appends for the measurement of the disk.
const SYNCS: usize = 300;
/// Size of an append, in bytes.
const SYNC_BYTES: usize = 256;

/// Returns a description of the machine: cores, kernel, memory and the disk under `dir`.
///
/// # Errors
///
/// `dir` is not writable, or the kernel lacks the information.
pub(crate) fn machine(dir: &Path) -> Result<String> {
    let cores = thread::available_parallelism()?;
    let system = uname()?;
    let meminfo = fs::read_to_string("/proc/meminfo").context("cannot read /proc/meminfo")?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")).unwrap_or("0 kB");
    let kib: f64 = total.trim().trim_end_matches("kB").trim().parse()?;
    let load = fs::read_to_string("/proc/loadavg")?;
    let load = load.split(' ').next().unwrap_or_default();
    let syncs = sync_times(dir)?;
    let filesystem = Command::new("stat").args(["--file-system", "--format=%T"]).arg(dir).output()?;
    Ok(format!(
        "Machine: {cores} cores, {} GB, Linux {}, load {load} before the start; data on {}, where an append of \
         {SYNC_BYTES} bytes and fdatasync takes {} ms (p50) and {} ms (p99).",
        number(kib / 1e6),
        system.release().to_string_lossy(),
        String::from_utf8_lossy(&filesystem.stdout).trim(),
        number(ms(percentile(&syncs, 50))),
        number(ms(percentile(&syncs, 99))),
    ))
}

fn sync_times(dir: &Path) -> Result<Vec<std::time::Duration>> {
    let path = dir.join("fdatasync");
    let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
    let mut times = (0..SYNCS).map(|_| sync_once(&mut file)).collect::<Result<Vec<_>>>()?;
    times.sort();
    fs::remove_file(path)?;
    Ok(times)
}

fn sync_once(file: &mut File) -> Result<std::time::Duration> {
    let start = Instant::now();
    file.write_all(&[0x5a; SYNC_BYTES])?;
    file.sync_data().context("cannot sync")?;
    Ok(start.elapsed())
}

/// Heading of the results of `make soak`, which takes an hour and is not part of this benchmark.
const SOAK_HEADING: &str = "\n## An hour of churn\n";

/// Returns the part of an earlier report that the new report keeps.
pub(crate) fn soak_results(old: &str) -> &str {
    old.find(SOAK_HEADING).map_or("", |at| &old[at..])
}

/// Heading that follows the summary. The summary has no figures of a single run, and stays in each new report.
const MACHINES_HEADING: &str = "\n## Machines\n";

/// Returns the text of docs/benchmarks.md.
pub(crate) fn document(machine: &str, sections: &[Section]) -> String {
    let page = include_str!("../../../../docs/benchmarks.md");
    let summary = page.split(MACHINES_HEADING).next().unwrap_or_default();
    let mut text = format!("{summary}{MACHINES_HEADING}\n");
    text.push_str(machine);
    text.push('\n');
    for section in sections {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n{section}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_is_kept() {
        let text = document("Machine: new.", &[]);
        assert!(text.starts_with("# Benchmarks\n\n## Summary\n") && text.ends_with("\n## Machines\n\nMachine: new.\n"));
        assert!(!text.contains(SOAK_HEADING));
    }

    #[test]
    fn soak_results_are_kept() {
        let hour = "\n## An hour of churn\n\nFlat.\n";
        assert_eq!(soak_results(&format!("# Benchmarks\n\n## Traffic\n\n1\n{hour}")), hour);
        assert_eq!(soak_results("# Benchmarks\n"), "");
    }
}
