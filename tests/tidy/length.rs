//! Maximum lengths of files and functions. Blank lines and comments do not count.

use crate::files::{Tree, code};
use crate::{expect_found, expect_none};

const FUNCTION_LINES: usize = 70;
const FILE_LINES: usize = 700;

fn long_files(tree: &Tree) -> Vec<String> {
    let long = tree.ending(".rs").map(|(path, text)| (path, lines_of_code(text.lines())));
    let long = long.filter(|&(_, lines)| lines > FILE_LINES);
    long.map(|(path, lines)| format!("{path}: {lines} lines; {FILE_LINES} are the limit")).collect()
}

fn long_functions(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for Function { name, line, span } in functions(&code(text)) {
            let length = lines_of_code(text.lines().skip(line - 1).take(span));
            if length > FUNCTION_LINES {
                offences.push(format!("{path}:{line}: {name} has {length} lines; {FUNCTION_LINES} are the limit"));
            }
        }
    }
    offences
}

/// Counts the lines that are neither blank nor a comment.
fn lines_of_code<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

/// A function with a body.
struct Function {
    name: String,
    /// First line of the signature, counted from 1.
    line: usize,
    /// Number of all lines from the signature to the end of the body.
    span: usize,
}

fn functions(code: &str) -> Vec<Function> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("fn ") {
        let in_word = code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let name: String = code[at + 3..].chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        let Some(span) = body(&code[at..]) else { continue };
        if !in_word && !name.is_empty() {
            found.push(Function { name, line: code[..at].matches('\n').count() + 1, span });
        }
    }
    found
}

/// Returns the number of lines from the signature to the end of the body. `None`: the function has no body.
fn body(code: &str) -> Option<usize> {
    let mut depth = 0_usize;
    let mut brackets = 0_usize;
    for (at, c) in code.char_indices() {
        match c {
            '(' | '[' => brackets += 1,
            ')' | ']' => brackets = brackets.saturating_sub(1),
            ';' if depth == 0 && brackets == 0 => return None,
            '{' => depth += 1,
            '}' if depth <= 1 => return Some(code[..=at].lines().count()),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn files_are_short() {
    expect_none(&long_files(&Tree::read()));
}

#[test]
fn functions_are_short() {
    expect_none(&long_functions(&Tree::read()));
}

#[test]
fn a_long_file_is_found() {
    let long = "x\n".repeat(701);
    let short = "x\n\n// A reason.\n".repeat(700);
    expect_found(long_files, ("a/b.rs", &long), ("a/b.rs", &short));
}

#[test]
fn a_long_function_is_found() {
    let function =
        |lines: usize| format!("trait T {{ fn none(a: [u8; 3]); }}\nfn f() {{\n{}}}\n", "g(\"}\");\n".repeat(lines));
    let long = function(69);
    let short = function(68).replace(");\n", ");\n\n    // A reason.\n");
    expect_found(long_functions, ("a.rs", &long), ("a.rs", &short));
}
