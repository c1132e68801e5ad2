//! Settings in podman's files. No answer of podman's API has the name servers, and each request wakes podman.

use std::fs;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

/// Podman's defaults.
const DEFAULT_FILE: &str = "/usr/share/containers/containers.conf";
/// Files of the host and of root. Each comes before the files in its folder with the suffix `.d`.
const FILES: [&str; 2] = ["/etc/containers/containers.conf", "/root/.config/containers/containers.conf"];
/// Files with the settings of the storage. Only the first one that exists counts.
const STORAGE_FILES: [&str; 2] = ["/etc/containers/storage.conf", "/usr/share/containers/storage.conf"];
/// Default of `graphroot`.
const GRAPH_ROOT: &str = "/var/lib/containers/storage";

/// Returns the folder of podman's images and of its database. Blocks.
pub(super) fn graph_root() -> PathBuf {
    let file = STORAGE_FILES.iter().find_map(|path| fs::read_to_string(path).ok()?.parse::<Table>().ok());
    let configured = file.as_ref().and_then(|file| file.get("storage")?.get("graphroot")?.as_str());

    configured.filter(|path| !path.is_empty()).unwrap_or(GRAPH_ROOT).into()
}

/// Returns the value of `dns_servers`. Blocks.
pub(crate) fn configured_servers() -> Vec<String> {
    let paths = [PathBuf::from(DEFAULT_FILE)].into_iter().chain(FILES.into_iter().flat_map(with_additions));
    servers_in(paths.filter_map(|path| fs::read_to_string(path).ok()))
}

/// Returns a file and its additions, in podman's order.
fn with_additions(file: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(format!("{file}.d")).into_iter().flatten().flatten();
    let is_read = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "conf");

    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()).filter(is_read));
    paths.sort();
    paths.insert(0, Path::new(file).to_owned());
    paths
}

/// A later list replaces an earlier one, except from a list with the item `{append = true}` on.
fn servers_in(files: impl Iterator<Item = String>) -> Vec<String> {
    let mut servers = Vec::new();
    let mut appends = false;

    for file in files.filter_map(|text| text.parse::<Table>().ok()) {
        let Some(list) = file.get("containers").and_then(|part| part.get("dns_servers")?.as_array()) else { continue };

        appends = list.iter().find_map(|item| item.get("append")?.as_bool()).unwrap_or(appends);
        if !appends {
            servers.clear();
        }
        servers.extend(list.iter().filter_map(Value::as_str).map(str::to_owned));
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_file_replaces_the_servers_unless_it_appends() {
        for (lists, expected) in [
            (&[r#"["a"]"#, r#"["b", "c"]"#, "broken"][..], &["b", "c"][..]),
            (&[r#"["a"]"#, r#"["b", {append = true}]"#, r#"["c"]"#], &["a", "b", "c"]),
            (&[r#"["a", {append = true}]"#, "[{append = false}]"], &[]),
        ] {
            let files = lists.iter().map(|list| format!("[containers]\ndns_servers = {list}"));
            assert_eq!(servers_in(files), expected, "{lists:?}");
        }
    }
}
