//! The modules of a crate, and the paths within the crate that each module names.

use std::collections::BTreeMap;

use crate::files::{Tree, code};

/// Segments of a path from the root of the crate.
pub(crate) type ModulePath = Vec<String>;

/// A source file without its tests.
#[derive(Debug)]
pub(crate) struct Module<'a> {
    /// Path of the file in the repository.
    pub(crate) file: &'a str,
    /// Paths that the file imports or writes out.
    pub(crate) imports: Vec<ModulePath>,
}

/// Returns the modules below a source folder, without the files that only tests use.
pub(crate) fn modules<'a>(tree: &'a Tree, folder: &str) -> BTreeMap<ModulePath, Module<'a>> {
    let mut modules = BTreeMap::new();

    for (file, text) in tree.ending(".rs") {
        let Some(inside) = file.strip_prefix(folder) else { continue };
        if inside.contains("tests") || inside == "fixtures.rs" {
            continue;
        }

        let names = inside.trim_end_matches(".rs").split('/').filter(|name| !["mod", "lib"].contains(name));
        let path: ModulePath = names.map(str::to_owned).collect();

        let code = code(text);
        let program = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let written = written_paths(program);
        let imports = written.iter().filter_map(|written| from_root(&path, program, written)).collect();

        modules.insert(path, Module { file, imports });
    }
    modules
}

/// Returns the paths as they are written: those of each `use`, and all others that begin with `crate` or `super`.
fn written_paths(code: &str) -> Vec<String> {
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut paths = Vec::new();

    for statement in code.split(';') {
        let keyword = statement.match_indices("use ").find(|(at, _)| !statement[..*at].ends_with(is_in_path));
        if let Some((at, keyword)) = keyword {
            paths.extend(expand(&statement[at + keyword.len()..]));
        } else {
            let words = statement.split(|c| !is_in_path(c));
            paths.extend(
                words.filter(|word| word.starts_with("crate::") || word.starts_with("super::")).map(str::to_owned),
            );
        }
    }
    paths
}

/// Turns `a::{b, c::{d, e as f}}` into `a::b`, `a::c::d` and `a::c::e`.
fn expand(tree: &str) -> Vec<String> {
    let mut paths = Vec::new();
    // The prefix of each open brace.
    let mut prefixes = vec![String::new()];

    for piece in tree.split_inclusive(['{', ',', '}']) {
        let name = piece.trim_end_matches(['{', ',', '}']).split_whitespace().next().unwrap_or_default();
        let path = format!("{}{name}", prefixes.last().map_or("", String::as_str));

        if piece.ends_with('{') {
            prefixes.push(path);
        } else if !name.is_empty() {
            paths.push(path);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// Returns a path that `module` writes as a path from the root. `None`: the path leads into another crate.
fn from_root(module: &ModulePath, code: &str, written: &str) -> Option<ModulePath> {
    let first = written.split("::").next()?;
    let is_child = code.contains(&format!("mod {first};"));
    if !is_child && !["crate", "super", "self"].contains(&first) {
        return None;
    }

    let mut path = module.clone();
    for segment in written.split("::") {
        match segment {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "" => {}
            name => path.push(name.to_owned()),
        }
    }
    Some(path)
}

#[test]
fn every_form_of_an_import_is_read() {
    let text = "mod d;\nuse std::fmt;\npub use d::E;\nuse crate::{f::{self, G as H}, i};\nfn j() { super::k::l(\"crate::m\") }";
    let tree = Tree::sample(&[("src/a/b.rs", text)]);

    let found = modules(&tree, "src/");
    let imports: Vec<String> = found.values().flat_map(|module| &module.imports).map(|path| path.join("/")).collect();
    assert_eq!(imports, ["a/b/d/E", "f", "f/G", "i", "a/k/l"]);
}
