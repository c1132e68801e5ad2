//! Each kind of break loses a fact, and a compatible change loses none.

use std::fs;
use std::process::Command;

use crate::crates::Crates;
use crate::record::Facts;
use crate::{facts, growth};

/// Source of a released crate.
const RELEASED: &str = "
    pub struct Options { pub port: u16 }
    pub enum Mode { Fast, Slow(u8) }
    pub trait Driver { fn start(&self); }
    #[derive(Clone)] pub struct Name(String);
    impl Name { pub fn new(text: &str, mode: Mode) -> Self { todo!() } }

    pub struct Request { pub shared: Shared }
    pub struct Answer { pub shared: Shared, pub detail: Detail }
    pub struct Shared { pub size: u8 }
    pub enum Detail { Short }
    pub mod a_service_client { pub fn call(request: crate::Request) -> crate::Answer { todo!() } }
";

/// Returns the facts of a crate with this source.
fn facts_of(source: &str, recorded: &Facts) -> Facts {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("sample.rs"), source).unwrap();

    let mut rustdoc = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/compat/rustdoc.sh"));
    rustdoc.arg(folder.path().join("sample.rs")).arg("--out-dir").arg(folder.path());
    rustdoc.args(["--edition=2024", "-Zunstable-options", "--output-format=json", "--document-hidden-items"]);
    assert!(rustdoc.status().unwrap().success(), "{source}");

    facts::of(&Crates::read(&[folder.path().join("sample.json")], &facts::type_names(recorded)).unwrap())
}

/// Returns the promised facts that these replacements in the source lose.
fn lost_by(changes: &[(&str, &str)]) -> Vec<String> {
    let promised = growth::promised(&facts_of(RELEASED, &Facts::new()));
    let changed = changes.iter().fold(RELEASED.to_owned(), |source, (old, new)| {
        assert!(source.contains(old), "{old}");
        source.replacen(old, new, 1)
    });

    promised.difference(&facts_of(&changed, &promised)).cloned().collect()
}

#[test]
fn each_break_is_found() {
    let lost = lost_by(&[
        ("pub port: u16", "pub port: u16, hidden: u8"),
        ("Fast,", "Fast, Medium,"),
        ("Slow(u8)", "Slow(u16)"),
        ("fn start(&self);", "fn start(&self); fn stop(&self);"),
        ("#[derive(Clone)]", ""),
        ("text: &str", "text: String"),
        ("pub size: u8", "pub size: u8, pub more: u8"),
    ]);

    let expected = [
        "all sample::Driver { start }",
        "all sample::Mode { Fast, Slow }",
        "all sample::Options { port }",
        "all sample::Shared { size }",
        "field sample::Mode::Slow.0: u8",
        "fn sample::Name::new(&str, sample::Mode) -> sample::Name",
        "impl sample::Name: Clone",
    ];
    assert_eq!(lost, expected);
}

#[test]
fn moves_and_growing_answers_break_nothing() {
    let lost = lost_by(&[
        ("pub enum Mode { Fast, Slow(u8) }", "pub enum A { Fast, Slow(u8) } #[doc(hidden)] pub type Mode = A;"),
        (
            "pub struct Options { pub port: u16 }",
            "mod moved { pub struct Options { pub port: u16 } } pub use moved::*;",
        ),
        ("fn start(&self);", "fn start(&self); fn stop(&self) {}"),
        ("text: &str, mode: Mode) -> Self", "renamed: &str, mode: A) -> Name"),
        ("pub detail: Detail", "pub detail: Detail, pub more: u8"),
        ("Short", "Short, Long"),
        ("pub struct Shared", "#[doc(hidden)] pub struct Shared"),
    ]);

    assert_eq!(lost, [""; 0]);
}
