//! Harm to the data folders of stopped daemons.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use pontoon_tests::lab::Cluster;

/// Cuts each file of a daemon's table to half its length.
pub(crate) fn damage_table(cluster: &mut Cluster, host: usize) -> Result<()> {
    halve_files(&cluster.daemon(host).data_dir().join("table"))
}

fn halve_files(folder: &Path) -> Result<()> {
    // A daemon that has found its table damaged has none until a majority answers.
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() {
            halve_files(&path)?;
            continue;
        }

        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(file.metadata()?.len() / 2)?;
    }
    Ok(())
}

fn snapshot_path(cluster: &Cluster, host: usize) -> PathBuf {
    cluster.file(&format!("snapshot-{host}"))
}

/// Copies a daemon's data folder as a snapshot of its disk would: at one moment.
pub(crate) fn take_snapshot(cluster: &mut Cluster, host: usize) -> Result<()> {
    let snapshot = snapshot_path(cluster, host);
    let daemon = cluster.daemon(host);

    daemon.pause()?;
    let copied = replace(&snapshot, &daemon.data_dir());
    daemon.resume()?;
    copied
}

/// Gives a stopped daemon the data folder of its snapshot.
pub(crate) fn revert(cluster: &mut Cluster, host: usize) -> Result<()> {
    let snapshot = snapshot_path(cluster, host);
    replace(&cluster.daemon(host).data_dir(), &snapshot)
}

fn replace(folder: &Path, source: &Path) -> Result<()> {
    let script = r#"mkdir -p "$1"; find "$1" -mindepth 1 -delete; cp -a "$2/." "$1""#;
    let status = Command::new("sh").args(["-ec", script, "sh"]).args([folder, source]).status()?;
    ensure!(status.success(), "cannot copy {}", source.display());
    Ok(())
}
