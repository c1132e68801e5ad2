//! The output of `cargo mutants --list --json`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::ops::Range;

use anyhow::{Context, Result};
use serde_json::Value;

/// A file without changes, and its mutants.
pub(crate) struct SourceFile {
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) mutants: Vec<Mutant>,
}

/// A planted bug. All ranges are bytes of its file.
pub(crate) struct Mutant {
    pub(crate) id: usize,
    pub(crate) name: String,
    pub(crate) replaced: Range<usize>,
    pub(crate) replacement: String,
    /// `None`: the mutant needs a build of its own.
    pub(crate) function: Option<Function>,
}

/// The function around a mutant.
#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) id: usize,
    /// Position of the first comment, or of the signature.
    pub(crate) start: usize,
    /// The body, with its braces.
    pub(crate) body: Range<usize>,
    /// True for `-> impl Iterator`: each copy of the body then has a type of its own.
    pub(crate) returns_iterator: bool,
}

impl SourceFile {
    fn read(path: String) -> Result<Self> {
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Ok(Self { path, text, mutants: Vec::new() })
    }

    pub(crate) fn restore(&self) -> Result<()> {
        Ok(fs::write(&self.path, &self.text)?)
    }
}

impl Mutant {
    /// Returns a part of the file, with the bug.
    pub(crate) fn applied(&self, text: &str, part: Range<usize>) -> String {
        [&text[part.start..self.replaced.start], &self.replacement, &text[self.replaced.end..part.end]].join(" ")
    }
}

/// Returns the files of a list, by their paths.
pub(crate) fn read(list: &Value) -> Result<BTreeMap<String, SourceFile>> {
    let mut files = BTreeMap::new();

    for (id, entry) in list.as_array().context("the input is no list of mutants")?.iter().enumerate() {
        let path = entry["file"].as_str().context("a mutant has no file")?.to_owned();
        let file = match files.entry(path.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(SourceFile::read(path)?),
        };

        let mutant = mutant(id, entry, file).with_context(|| format!("cannot read the mutant {entry}"))?;
        file.mutants.push(mutant);
    }
    Ok(files)
}

fn mutant(id: usize, entry: &Value, file: &SourceFile) -> Option<Mutant> {
    let replaced = bytes(&entry["span"], &file.text)?;

    // In an iterator, `&mut` does not become `&`. That error has no place, so the whole function would lose its switch.
    let mut replacement = entry["replacement"].as_str()?.to_owned();
    if replacement.starts_with("::std::iter::once(") {
        replacement = replacement.replace("Box::leak(", "&*Box::leak(");
    }

    Some(Mutant {
        id,
        name: entry["name"].as_str()?.to_owned(),
        replacement,
        function: function(id, &entry["function"], file).filter(|function| function.body.contains(&replaced.start)),
        replaced,
    })
}

/// Returns a function, with the id of its first mutant.
fn function(id: usize, entry: &Value, file: &SourceFile) -> Option<Function> {
    let Range { start, end } = bytes(&entry["span"], &file.text)?;
    let known = file.mutants.iter().filter_map(|mutant| mutant.function.as_ref()).find(|known| known.start == start);

    Some(Function {
        id: known.map_or(id, |known| known.id),
        start,
        body: start + body_start(&file.text[start..end])?..end,
        returns_iterator: entry["return_type"].as_str()?.starts_with("-> impl Iterator"),
    })
}

/// Finds the first brace that is neither in a comment nor in the pattern of a parameter.
fn body_start(function: &str) -> Option<usize> {
    let comments = function.split_inclusive('\n').take_while(|line| line.trim_start().starts_with(['/', '#']));
    let mut depth = 0;

    for (position, byte) in function.bytes().enumerate().skip(comments.map(str::len).sum()) {
        match byte {
            b'(' => depth += 1,
            b')' => depth -= 1,
            b'{' if depth == 0 => return Some(position),
            _ => {}
        }
    }
    None
}

/// Converts a span, whose lines and characters count from 1.
fn bytes(span: &Value, text: &str) -> Option<Range<usize>> {
    let byte = |place: &Value| {
        let before = |unit: &str| usize::try_from(place[unit].as_u64()? - 1).ok();
        let line: usize = text.split_inclusive('\n').take(before("line")?).map(str::len).sum();
        let column: usize = text[line..].chars().take(before("column")?).map(char::len_utf8).sum();
        Some(line + column)
    };
    Some(byte(&span["start"])?..byte(&span["end"])?)
}
