//! Public items of several crates, with all their paths.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use rustdoc_types::{Crate, Id, Item, ItemEnum, ItemKind, Type, TypeAlias};

/// Item in one of the crates. An id means nothing in another crate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// Position in [`Crates::list`].
    pub(crate) library: usize,
    pub(crate) id: Id,
}

/// Documentation of the crates.
pub(crate) struct Crates {
    pub(crate) list: Vec<Crate>,
    /// Public paths of each item. The first path is the item's name.
    pub(crate) paths: BTreeMap<Key, Vec<String>>,
    /// Items by the path of their definition, which is all that a crate knows of another crate's item.
    definitions: HashMap<(Vec<String>, ItemKind), Key>,
}

impl Crates {
    /// Reads rustdoc's JSON. A path in `names` stays the name of its item, so that a move changes no fact.
    pub(crate) fn read(files: &[PathBuf], names: &BTreeSet<String>) -> Result<Self> {
        let mut crates = Self { list: Vec::new(), paths: BTreeMap::new(), definitions: HashMap::new() };
        for (library, file) in files.iter().enumerate() {
            let json = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
            let docs: Crate = serde_json::from_slice(&json)
                .with_context(|| format!("cannot parse {}: choose the toolchain's rustdoc-types", file.display()))?;
            for (&id, summary) in docs.paths.iter().filter(|(_, summary)| summary.crate_id == 0) {
                crates.definitions.insert((summary.path.clone(), summary.kind), Key { library, id });
            }
            crates.list.push(docs);
        }

        for library in 0..files.len() {
            let root = Key { library, id: crates.list[library].root };
            let name = crates.item(root).and_then(|root| root.name.clone()).context("a crate has no name")?;
            crates.add_paths(root, &name);
        }
        for paths in crates.paths.values_mut() {
            paths.sort_by_key(|path| (!names.contains(path), path.matches("::").count(), path.clone()));
            paths.dedup();
        }
        Ok(crates)
    }

    pub(crate) fn item(&self, key: Key) -> Option<&Item> {
        self.list[key.library].index.get(&key.id)
    }

    /// Returns the name of the item that a signature refers to.
    pub(crate) fn name(&self, key: Key) -> String {
        if let Some(paths) = self.definition(key).and_then(|key| self.paths.get(&key)) {
            return paths[0].clone();
        }

        // The path of a definition has private modules, which may change.
        match self.list[key.library].paths.get(&key.id).map(|summary| summary.path.as_slice()) {
            Some([library, .., name]) if ["core", "alloc", "std"].contains(&library.as_str()) => name.clone(),
            Some([library, .., name]) => format!("{library}::{name}"),
            _ => "_".to_owned(),
        }
    }

    /// Follows a reference into its crate, and through plain aliases. `None`: the item is in none of the crates.
    fn definition(&self, key: Key) -> Option<Key> {
        let summary = self.list[key.library].paths.get(&key.id);
        let key = match summary.filter(|summary| summary.crate_id != 0) {
            Some(summary) => *self.definitions.get(&(summary.path.clone(), summary.kind))?,
            None => key,
        };

        match &self.item(key)?.inner {
            ItemEnum::TypeAlias(TypeAlias { type_: Type::ResolvedPath(path), .. }) if path.args.is_none() => {
                self.definition(Key { id: path.id, ..key }).or(Some(key))
            }
            _ => Some(key),
        }
    }

    /// Adds the paths of all items below a module.
    fn add_paths(&mut self, module: Key, prefix: &str) {
        for (name, key) in self.exports(module) {
            let path = format!("{prefix}::{name}");
            self.add_paths(key, &path);
            self.paths.entry(key).or_default().push(path);
        }
    }

    /// Returns the public items of a module by their names. A foreign item keeps the key of the reference.
    fn exports(&self, module: Key) -> Vec<(String, Key)> {
        let Some(ItemEnum::Module(content)) = self.item(module).map(|item| &item.inner) else { return Vec::new() };
        let resolve = |id| self.definition(Key { id, ..module }).unwrap_or(Key { id, ..module });

        let mut exports = Vec::new();
        for item in content.items.iter().filter_map(|&id| self.item(Key { id, ..module })) {
            match &item.inner {
                ItemEnum::Use(used) if used.is_glob => {
                    exports.extend(used.id.into_iter().flat_map(|id| self.exports(resolve(id))))
                }
                ItemEnum::Use(used) => exports.extend(used.id.map(|id| (used.name.clone(), resolve(id)))),
                ItemEnum::Module(inner) if inner.is_stripped => {}
                _ => exports.extend(item.name.clone().map(|name| (name, resolve(item.id)))),
            }
        }
        exports
    }
}
