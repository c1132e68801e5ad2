//! Selects one of the planted mutants. tests/src/bin/mutants adds this module to a copy of the crate.

use std::sync::LazyLock;

pub use self::Either::{Left, Right};

/// Id of the selected mutant.
pub static SELECTED: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("MUTANT").ok()?.parse().ok());

/// Returns the selected mutant. Without one, reports the first call of a function.
macro_rules! enter {
    ($function:literal) => {
        match *crate::mutant_switch::SELECTED {
            Some(mutant) => mutant,
            None => {
                static REPORT: std::sync::Once = std::sync::Once::new();
                crate::mutant_switch::report(&REPORT, $function);
                usize::MAX
            }
        }
    };
}
pub(crate) use enter;

pub fn report(once: &std::sync::Once, function: usize) {
    once.call_once(|| eprintln!("reached {function}"));
}

/// One type for the iterators of two branches.
#[derive(Clone)]
pub enum Either<L, R> {
    Left(L),
    Right(R),
}

impl<L: Iterator, R: Iterator<Item = L::Item>> Iterator for Either<L, R> {
    type Item = L::Item;

    fn next(&mut self) -> Option<L::Item> {
        match self {
            Left(left) => left.next(),
            Right(right) => right.next(),
        }
    }
}
