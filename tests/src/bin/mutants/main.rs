//! Tests the mutants that cargo-mutants lists, and prints a verdict for each. tests/mutants/run.sh calls this program in
//! a copy of the checkout, with a crate's folder as the argument, and with the list on standard input.
//!
//! cargo-mutants builds the crate for each mutant, which takes more than a day for all. Here one build has nearly all
//! mutants behind a switch, and each mutant gets only the tests that reach its function.

mod listed;
mod plant;
mod suite;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io, thread};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use self::listed::{Mutant, SourceFile};
use self::plant::{Blame, plant};
use self::suite::{Suite, UnitTest, Verdict, compile};

/// Module that the planted code calls.
const SWITCH: &str = concat!("mod mutant_switch {\n", include_str!("../../../mutants/switch.rs"), "}\n");

fn main() -> Result<()> {
    let folder = PathBuf::from(env::args().nth(1).context("the crate's folder is missing: run make mutants")?);
    let root = folder.join("src/lib.rs");
    fs::write(&root, fs::read_to_string(&root)? + SWITCH)?;

    let mut files = listed::read(&serde_json::from_reader(io::stdin().lock())?)?;
    if files.is_empty() {
        return Ok(());
    }

    // The compiler reports some errors only after others are gone.
    while sort_out(&folder, &mut files)? {}
    let suite = Suite::build(&folder)?.context("the planted code passes the check, but does not build")?;
    let tests = suite.survey()?;
    test_together(&suite, &tests, &files)?;

    files.values().try_for_each(SourceFile::restore)?;
    files.values().try_for_each(|file| test_alone(&folder, &tests, file))
}

fn report(verdict: Verdict, mutant: &Mutant) {
    println!("{verdict:?} {}", mutant.name);
}

/// Plants the mutants, and takes out those that cause errors. Returns false if the crate has no error.
fn sort_out(folder: &Path, files: &mut BTreeMap<String, SourceFile>) -> Result<bool> {
    let mut planted = BTreeMap::new();
    for (path, file) in files.iter() {
        let code = plant(&file.text, &file.mutants);
        fs::write(path, &code.text)?;
        planted.insert(path.clone(), code);
    }

    let errors = compile(folder, &["check", "--profile=test"])?.errors;
    let Some(first) = errors.first() else { return Ok(false) };
    let blame = |(path, byte): &(String, usize)| planted.get(path)?.blame(*byte);
    let blamed: Vec<Blame> = errors.iter().filter_map(|error| error.places.iter().filter_map(blame).min()).collect();
    ensure!(!blamed.is_empty(), "no mutant explains this error:\n{}", first.text);

    // An error elsewhere in a function may only follow from an unviable mutant.
    let has_unviable = blamed.iter().any(|blame| matches!(blame, Blame::Mutant(_)));
    for file in files.values_mut() {
        for mutant in file.mutants.extract_if(.., |mutant| blamed.contains(&Blame::Mutant(mutant.id))) {
            report(Verdict::Unviable, &mutant);
        }
        for mutant in &mut file.mutants {
            mutant.function.take_if(|function| !has_unviable && blamed.contains(&Blame::Function(function.id)));
        }
    }
    Ok(true)
}

/// Tests the mutants behind the switch, on all cores.
fn test_together(suite: &Suite, tests: &[UnitTest], files: &BTreeMap<String, SourceFile>) -> Result<()> {
    let waiting = Mutex::new(files.values().flat_map(|file| &file.mutants));
    let next = || waiting.lock().next();
    let work = || {
        while let Some(mutant) = next() {
            let Some(function) = &mutant.function else { continue };
            let reaching = tests.iter().filter(|test| test.reached.contains(&function.id));
            report(suite.judge(mutant.id, reaching.collect())?, mutant);
        }
        Ok(())
    };

    thread::scope(|scope| {
        let workers: Vec<_> = (0..thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().ok().context("a thread has panicked")?)
    })
}

/// Tests the mutants that no switch can select, such as those of constants, each with a build of its own.
fn test_alone(folder: &Path, tests: &[UnitTest], file: &SourceFile) -> Result<()> {
    for mutant in file.mutants.iter().filter(|mutant| mutant.function.is_none()) {
        eprintln!("a build of its own: {}", mutant.name);
        fs::write(&file.path, mutant.applied(&file.text, 0..file.text.len()))?;

        match Suite::build(folder)? {
            Some(suite) => report(suite.judge(mutant.id, tests.iter().collect())?, mutant),
            None => report(Verdict::Unviable, mutant),
        }
    }
    file.restore()
}
