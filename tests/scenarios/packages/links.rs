//! The links through which podman and CNI find `pontoon`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use pontoon_tests::lab::Machine;

/// Checks that each link of an installation leads to the right plugin.
pub(super) fn plugins_answer(machine: &Machine, prefix: &str) -> Result<()> {
    machine.run(&format!("{prefix}/libexec/netavark/pontoon info | grep api_version"))?;

    for folder in ["/opt/cni/bin", "/usr/lib/cni"] {
        machine.run(&format!("CNI_COMMAND=VERSION {folder}/pontoon </dev/null | grep supportedVersions"))?;
    }
    Ok(())
}

/// Runs the script of the packages below a root folder. Returns the script's warnings.
fn cni_links(action: &str, root: &Path) -> Result<String> {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/cni-links.sh"));
    let output = script.args([action, "/usr/bin/pontoon"]).arg(root).output()?;

    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[test]
fn the_links_harm_no_other_plugin_before_release() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    let link = root.join("usr/libexec/cni/pontoon");
    fs::create_dir_all(root.join("usr/libexec/cni"))?;
    fs::create_dir_all(root.join("usr/bin"))?;
    fs::write(root.join("usr/bin/nerdctl"), "")?;

    cni_links("add", root)?;
    ensure!(link.is_symlink(), "nerdctl's folder has no link");
    ensure!(!root.join("opt").exists() && !root.join("usr/lib").exists(), "a new folder hides nerdctl's plugins");

    fs::create_dir_all(root.join("opt/cni"))?;
    symlink("../../usr/libexec/cni", root.join("opt/cni/bin"))?;
    ensure!(cni_links("add", root)?.is_empty() && cni_links("remove", root)?.is_empty(), "a linked folder fails");
    ensure!(!link.is_symlink() && root.join("opt/cni/bin").is_dir());

    fs::write(&link, "foreign")?;
    ensure!(cni_links("add", root)?.contains("To use CNI"), "the foreign file causes no warning");
    cni_links("remove", root)?;
    ensure!(fs::read_to_string(&link)? == "foreign");
    Ok(())
}
