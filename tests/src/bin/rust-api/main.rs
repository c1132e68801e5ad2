//! Checks that the crates still have the recorded Rust interface of each release: `make test-callers`.
//!
//! `cargo-semver-checks` would not do: it compares no types, and does not follow a re-export into another crate.
//!
//! | module | job |
//! |---|---|
//! | `crates` | finds each public path in rustdoc's JSON, and gives each type one name |
//! | `syntax` | prints types and signatures with these names |
//! | `facts` | turns the public items into facts |
//! | `growth` | decides which types may get fields and variants |

mod crates;
mod facts;
mod growth;
#[path = "../../../compat/record.rs"]
mod record;
mod syntax;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Parser;

use crates::Crates;
use record::Facts;

/// Libraries with a stable interface.
const LIBRARIES: [&str; 5] = ["pontoon_proto", "pontoon_model", "pontoon_store", "pontoon_rules", "pontoon_node"];

/// Compare the public items of the crates with the records in tests/compat
#[derive(Debug, Parser)]
struct Args {
    /// Folder with rustdoc's JSON
    folder: PathBuf,
    /// Record the interface under the name of this release
    #[arg(long)]
    record: Option<String>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let files = LIBRARIES.map(|library| args.folder.join(format!("{library}.json")));
    let facts = facts::of(&Crates::read(&files, &facts::type_names(&recorded()?))?);

    if let Some(release) = args.record {
        let path = Path::new(record::RECORDED).join(release).join("rust.txt");
        let lines: String = growth::promised(&facts).iter().flat_map(|fact| [fact, "\n"]).collect();
        fs::write(&path, lines).with_context(|| format!("cannot write {}", path.display()))?;
    }
    record::check(&[("rust", facts)])
}

/// Returns the facts of all releases.
fn recorded() -> Result<Facts> {
    let mut facts = Facts::new();
    for entry in fs::read_dir(record::RECORDED)? {
        let path = entry?.path().join("rust.txt");
        if path.exists() {
            facts.extend(fs::read_to_string(path)?.lines().map(str::to_owned));
        }
    }
    Ok(facts)
}
