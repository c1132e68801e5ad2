//! A shared label can hold a secret. These steps run on the containers of [`super::power`].

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cli, Cluster};
use serde_json::json;

use crate::admins::let_in;
use crate::page::page_at;

/// Value of a shared label.
pub(super) const SHARED: &str = "correct-horse-battery";

/// Log level at which the daemons must not log the value.
pub(super) const LOG_LEVEL: &str = "info,pontoon_node=debug,pontoon_store=debug,openraft=error,netlink_proto=off";

pub(super) fn stay_with_the_admins(cluster: &Cluster) -> Result<()> {
    let viewer = let_in(cluster, "vera", "viewer")?;
    viewer.refuses("watch --kind listing", "ROLE_TOO_LOW", &["listing", "admin"])?;
    ensure!(snapshot(&cluster.cli(0), "watch --kind listing")?.contains(SHARED), "an admin does not see the label");

    let mut texts = vec![("a viewer's watch", snapshot(&viewer, "watch")?)];
    for host in [0, 1] {
        let log = cluster.file(&cluster.hosts()[host].name).join("log");
        texts.push(("a log", fs::read_to_string(log)?));
        texts.push(("a bundle", bundle(cluster, host)?));
    }
    texts.push(("the page", pages(cluster)?));

    for (place, text) in texts {
        ensure!(text.contains("front"), "{place} lacks the network: {text}");
        ensure!(!text.contains(SHARED), "{place} has a shared label: {text}");
    }
    a_backup_has_the_labels_and_the_prefixes(cluster)
}

/// Returns the first message of a watch.
fn snapshot(cli: &Cli, line: &str) -> Result<String> {
    let mut watch = cli.command(line)?.stdout(Stdio::piped()).spawn()?;
    let first = watch.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next());

    watch.kill()?;
    watch.wait()?;
    Ok(first.with_context(|| format!("`pontoon {line}` has printed nothing"))??)
}

/// Returns a support bundle. The empty search path keeps the command from the machine's own programs, such as `docker`.
fn bundle(cluster: &Cluster, host: usize) -> Result<String> {
    let output = cluster.cli(host).command("support bundle -")?.env("PATH", cluster.dir()).output()?;
    ensure!(output.status.success(), "{output:?}");

    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the lists of the first host's status page, and each page to which they link.
fn pages(cluster: &Cluster) -> Result<String> {
    let mut pages = String::new();
    for path in ["/", "/containers", "/networks", "/services"] {
        pages += &page_at(cluster, 0, path)?;
    }

    let links = pages.split("<a href=\"").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
    let paths: BTreeSet<String> =
        links.filter(|link| link.starts_with('/')).map(|link| link.replace("&amp;", "&")).collect();
    ensure!(paths.iter().any(|path| path.starts_with("/container?")), "no link to a container: {paths:?}");

    for path in paths {
        pages += &page_at(cluster, 0, &path)?;
    }
    Ok(pages)
}

/// Restores the backup on the third host, which is in no cluster.
fn a_backup_has_the_labels_and_the_prefixes(cluster: &Cluster) -> Result<()> {
    let file = cluster.file("backup");
    cluster.cli(0).run(&format!("backup {}", file.display()))?;
    ensure!(String::from_utf8_lossy(&fs::read(&file)?).contains(SHARED), "the backup lacks the listings");

    let restored = cluster.cli(2);
    restored.run(&format!("restore {} --advertise {} --name h3", file.display(), cluster.advertise(2)))?;
    let network = &restored.run("network inspect front")?["network"];
    ensure!(network["discover"] == json!(["demo."]), "{network}");
    Ok(())
}
