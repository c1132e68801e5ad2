//! Output of the benchmark, which docs/benchmarks.md stores.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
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

/// Returns the commit, and a description of the machine: cores, kernel, memory and the disk under `dir`.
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
    let commit = Command::new("git").args(["describe", "--always", "--dirty"]).output().context("cannot run git")?;
    Ok(format!(
        "Commit {}. {cores} cores, {} GB, Linux {}, load {load} before the start; data on {}, where an \
         append of {SYNC_BYTES} bytes and fdatasync takes {} ms (p50) and {} ms (p99).",
        String::from_utf8_lossy(&commit.stdout).trim(),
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

/// Heading of the text that people write. The text stays in each new report.
const NOTES_HEADING: &str = "\n## Where peers are ahead\n";

/// Heading that follows this text.
const MACHINE_HEADING: &str = "\n## Machine\n";

/// Returns the text of docs/benchmarks.md, with the notes of the `old` text.
pub(crate) fn document(old: &str, summary: &Section, machine: &str, sections: &[Section]) -> String {
    let before_figures = old.split(MACHINE_HEADING).next().unwrap_or_default();
    let notes = before_figures.find(NOTES_HEADING).map_or("", |start| &before_figures[start..]);

    let mut text = format!("# Benchmarks\n\n{summary}{notes}{MACHINE_HEADING}\n{machine}\n");
    text.extend(sections.iter().map(|section| format!("\n{section}")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_notes_of_the_old_page_stay() {
        let summary = Section { title: "Summary", how: "New.".to_owned(), header: vec!["ratio"], rows: Vec::new() };
        let notes = "\n## Where peers are ahead\n\nThere.\n\n## Method\n\nSo.\n";
        let old = format!("# Benchmarks\n\n## Summary\n\nOld.\n{notes}\n## Machine\n\nOld.\n\n## Writes\n\nOld.\n");

        let expected = format!("# Benchmarks\n\n{summary}{notes}\n## Machine\n\nNew.\n");
        assert_eq!(document(&old, &summary, "New.", &[]), expected);
    }
}
