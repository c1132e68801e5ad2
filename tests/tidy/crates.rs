//! Rules for dependencies: allowed dependencies between the crates, and version numbers only in the workspace's
//! Cargo.toml.

use toml::{Table, Value};

use crate::files::Tree;
use crate::{expect_found, expect_none};

/// Allowed dependencies between the crates of the workspace. `tests` may use all crates.
const MAY_USE: [(&str, &[&str]); 7] = [
    ("proto/Cargo.toml", &[]),
    ("store/model/Cargo.toml", &["pontoon-proto"]),
    ("store/Cargo.toml", &["pontoon-proto", "pontoon-model"]),
    ("node/rules/Cargo.toml", &["pontoon-proto", "pontoon-model"]),
    ("node/Cargo.toml", &["pontoon-proto", "pontoon-store", "pontoon-rules"]),
    ("cli/Cargo.toml", &["pontoon-proto", "pontoon-plugins"]),
    ("cli/plugins/Cargo.toml", &["pontoon-proto"]),
];

/// Kinds of dependencies. Programs use the first two kinds, and only tests use the last kind.
const ALL: [&str; 3] = ["dependencies", "build-dependencies", "dev-dependencies"];

fn wrong_way(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();
    for (path, allowed) in MAY_USE {
        for (_, text) in tree.all().filter(|(known, _)| *known == path) {
            for (name, _) in dependencies(text, &ALL[..2]) {
                if name.starts_with("pontoon-") && !allowed.contains(&name.as_str()) {
                    offences.push(format!("{path}: {name} is not below it (see ARCHITECTURE.md)"));
                }
            }
        }
    }
    offences
}

fn own_versions(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();
    for (path, text) in tree.ending("/Cargo.toml") {
        for (name, value) in dependencies(text, &ALL) {
            let inherited = value.get("workspace").and_then(Value::as_bool) == Some(true);
            if !inherited {
                offences.push(format!("{path}: the version of {name} belongs into the workspace's Cargo.toml"));
            }
        }
    }
    offences
}

fn dependencies(text: &str, kinds: &[&str]) -> Vec<(String, Value)> {
    let manifest: Table = text.parse().expect("a manifest is TOML");
    let tables = kinds.iter().filter_map(|kind| manifest.get(*kind)?.as_table().cloned());
    tables.flatten().collect()
}

#[test]
fn arrows_point_one_way() {
    let tree = Tree::read();
    for (path, _) in MAY_USE {
        assert!(tree.has(path), "there is no {path}: this rule guards nothing");
    }
    expect_none(&wrong_way(&tree));
}

#[test]
fn versions_are_in_the_workspace() {
    expect_none(&own_versions(&Tree::read()));
}

#[test]
fn an_arrow_the_other_way_is_found() {
    let uses = |name: &str| format!("[dependencies]\n{name}.workspace = true\n");
    let (store, node) = (uses("pontoon-store"), uses("pontoon-node"));
    expect_found(wrong_way, ("cli/Cargo.toml", &store), ("node/Cargo.toml", &store));
    expect_found(wrong_way, ("store/Cargo.toml", &node), ("tests/Cargo.toml", &node));
    expect_found(wrong_way, ("proto/Cargo.toml", &store), ("proto/Cargo.toml", "[dependencies]\n"));
}

#[test]
fn a_version_elsewhere_is_found() {
    let inherited = "[dependencies]\nx = { workspace = true, features = [\"y\"] }\n";
    for own in ["[dependencies]\nx = \"1\"\n", "[dev-dependencies]\nx = { git = \"y\" }\n"] {
        expect_found(own_versions, ("node/Cargo.toml", own), ("node/Cargo.toml", inherited));
    }
}
