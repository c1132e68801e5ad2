//! The warnings of one kind, with each shared cure once.

use pontoon_proto::v1::Problem;

/// Word for the name of a node in a shared cure.
const PLACEHOLDER: &str = "NODE";
/// Least number of nodes whose cures become one cure with [`PLACEHOLDER`]. Fewer cures are easier to copy.
const MIN_NODES: usize = 3;

/// Returns the evidence of each problem. A cure follows the last evidence to which the cure belongs.
pub(super) fn lines(problems: &[&Problem], nodes: &[&str]) -> Vec<String> {
    let general = Vec::from_iter(problems.iter().map(|problem| without_name(&problem.cure, nodes)));
    let cure_of = |index: usize| {
        let Some((_, pattern)) = &general[index] else { return problems[index].cure.clone() };
        let alike = general.iter().flatten().filter(|(_, other)| other == pattern);
        let mut names = Vec::from_iter(alike.map(|(name, _)| *name));
        names.sort_by_key(|name| nodes.iter().position(|node| node == name));
        names.dedup();

        if names.len() < MIN_NODES {
            return problems[index].cure.clone();
        }
        format!("for each {PLACEHOLDER} of {}: {pattern}", names.join(", "))
    };

    let mut groups = Vec::<(String, Vec<String>)>::new();
    for (index, problem) in problems.iter().enumerate() {
        let cure = cure_of(index);
        match groups.iter_mut().find(|(known, _)| *known == cure) {
            Some((_, evidence)) => evidence.push(problem.located()),
            None => groups.push((cure, vec![problem.located()])),
        }
    }

    let lines = groups.into_iter().flat_map(|(cure, evidence)| evidence.into_iter().chain([cure]));
    lines.filter(|line| !line.is_empty()).collect()
}

/// Returns the first node that a cure names, and the cure with [`PLACEHOLDER`] for that name.
fn without_name<'a>(cure: &str, nodes: &[&'a str]) -> Option<(&'a str, String)> {
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_.".contains(c);
    let name = *cure.split(is_separator).find_map(|word| nodes.iter().find(|node| **node == word))?;

    let replaced = cure.split_inclusive(is_separator).map(|piece| match piece.strip_prefix(name) {
        Some(rest) if rest.chars().all(is_separator) => format!("{PLACEHOLDER}{rest}"),
        _ => piece.to_owned(),
    });
    Some((name, replaced.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cure_that_differs_only_in_the_node_stands_once() {
        let nodes = ["h1", "h2", "h10"];
        let down = nodes.map(|name| Problem {
            evidence: format!("{name} is down"),
            cure: format!("start {name}, or remove {name}"),
            ..Problem::default()
        });
        let down = down.each_ref();

        let shared = "for each NODE of h1, h2, h10: start NODE, or remove NODE";
        assert_eq!(lines(&down, &nodes), ["h1 is down", "h2 is down", "h10 is down", shared]);
        assert_eq!(
            lines(&down[..2], &nodes),
            ["h1 is down", "start h1, or remove h1", "h2 is down", "start h2, or remove h2"]
        );
    }
}
