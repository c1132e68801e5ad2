//! Gives each function a copy of its body for each mutant:
//!
//! ```text
//! fn f() { let selected = …; if selected == 7 { MUTANT } else { if selected == 8 { MUTANT } else { BODY } } }
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use crate::listed::{Function, Mutant};

/// Cause of a compiler's error, by its id. The more exact cause sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blame {
    Mutant(usize),
    /// The function cannot have a switch, for example because it is `const`.
    Function(usize),
}

/// A file with its mutants.
#[derive(Default)]
pub(crate) struct Planted {
    pub(crate) text: String,
    /// Parts of the text. An inner part comes before the part around it.
    parts: Vec<(Range<usize>, Blame)>,
}

/// Functions with their mutants, by their position.
type Functions<'a> = BTreeMap<usize, (&'a Function, Vec<&'a Mutant>)>;

/// Plants those mutants of a file that have a function.
pub(crate) fn plant(source: &str, mutants: &[Mutant]) -> Planted {
    let mut functions = Functions::new();
    for mutant in mutants {
        let Some(function) = &mutant.function else { continue };
        functions.entry(function.start).or_insert((function, Vec::new())).1.push(mutant);
    }

    let mut planted = Planted::default();
    planted.add(source, 0..source.len(), &functions);
    planted
}

impl Planted {
    /// Returns the cause of an error at this byte.
    pub(crate) fn blame(&self, byte: usize) -> Option<Blame> {
        self.parts.iter().find(|(part, _)| part.contains(&byte)).map(|(_, blame)| *blame)
    }

    /// Appends a part of the source, with switches in its functions.
    fn add(&mut self, source: &str, mut rest: Range<usize>, functions: &Functions<'_>) {
        while let Some((_, (function, mutants))) = functions.range(rest.clone()).next() {
            self.text += &source[rest.start..function.start];
            let start = self.text.len();

            self.text += &source[function.start..function.body.start];
            self.add_switch(source, function, mutants);
            // The body can have functions of its own.
            self.add(source, function.body.clone(), functions);
            self.text += &") }".repeat(mutants.len());
            self.text += " }";

            self.parts.push((start..self.text.len(), Blame::Function(function.id)));
            rest.start = function.body.end;
        }
        self.text += &source[rest];
    }

    /// Appends the branches of the mutants, and opens the branch of the body.
    fn add_switch(&mut self, source: &str, function: &Function, mutants: &[&Mutant]) {
        let [left, right] = if function.returns_iterator {
            ["crate::mutant_switch::Left", "crate::mutant_switch::Right"]
        } else {
            ["", ""]
        };
        self.text += &format!("{{ let selected_mutant = crate::mutant_switch::enter!({});\n", function.id);

        for mutant in mutants {
            let body = mutant.applied(source, function.body.clone());
            self.text += &format!("if selected_mutant == {} {{ ", mutant.id);

            let start = self.text.len();
            self.text += &format!("{left}({body})");
            self.parts.push((start..self.text.len(), Blame::Mutant(mutant.id)));

            self.text += &format!(" }} else {{ {right}(\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_belongs_to_its_mutant_or_to_its_function() {
        let source = "use x; fn f() -> u8 { 1 + 2 }";
        let function = Function { id: 3, start: 7, body: 20..source.len(), returns_iterator: false };
        let mutants = [(3, "-"), (4, "*")].map(|(id, operator)| Mutant {
            id,
            name: String::new(),
            replaced: 24..25,
            replacement: operator.to_owned(),
            function: Some(function.clone()),
        });

        let planted = plant(source, &mutants);
        syn::parse_file(&planted.text).unwrap();

        let blamed = ["use", " - ", " * ", " + "].map(|word| planted.blame(planted.text.find(word).unwrap()));
        assert_eq!(blamed, [None, Some(Blame::Mutant(3)), Some(Blame::Mutant(4)), Some(Blame::Function(3))]);
    }
}
