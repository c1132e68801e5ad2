//! Rules in the label of a container: `CLIENTS:PORTS; CLIENTS:PORTS`.

use pontoon_model::policy::{Peers, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::Term;
use pontoon_proto::value::trimmed;

use super::{forms, rules};

/// A rule of the label. The servers of the rule are the containers with the label.
#[derive(Debug)]
pub(crate) struct LabelRule {
    /// Clients that may connect.
    pub(crate) clients: Peers,
    /// Ports and protocols that the clients may use.
    pub(crate) ports: Vec<Traffic>,
}

/// Returns each rule, or its error with its place.
pub(crate) fn parse(label: &str) -> impl Iterator<Item = Result<LabelRule, Rejection>> {
    rules::parse(label, parse_rule)
}

/// Parses one rule. A rule needs its ports, so that a wrong separator cannot open all ports.
pub(super) fn parse_rule(text: &str) -> Result<LabelRule, Rejection> {
    let refusal = |why: &str| {
        let hint = "write rules as CLIENTS:PORTS between semicolons, such as \"name=web:5432; host:all\"";
        Rejection::new(Reason::InvalidLabel, why, hint)
    };

    let (clients, ports) = text.rsplit_once(':').ok_or_else(|| refusal("the ports are missing"))?;
    let terms: Vec<String> = clients.split(',').map(|term| trimmed(term).to_owned()).collect();

    // Only a label's term can contain a colon. In any other term, the colon belongs to an earlier rule.
    let is_plain = |term: &String| matches!(term.parse(), Ok(Term::Label(..))) || !term.contains(':');
    if !terms.iter().all(is_plain) {
        return Err(refusal("a semicolon is missing"));
    }

    Ok(LabelRule { clients: Peers::parse(&terms)?, ports: Traffic::parse_list(ports)? })
}

/// Returns the likely mistake behind a well-formed term. Only the containers can tell whether the term is meant.
pub(crate) fn doubt_about(term: &Term) -> Option<Rejection> {
    let is_foreign = |character: char| character.is_whitespace() || "\"'[]$\\#".contains(character);
    let begins_with_port = |text: &str| rules::words(text).next().is_some_and(rules::is_port);
    let doubt = |why, hint| Rejection::new(Reason::InvalidLabel, why, hint);

    match term {
        Term::Name(name) | Term::Alias(name) if name.contains(is_foreign) => Some(
            forms::mistake(name).unwrap_or_else(|| doubt("the words count as one name", "put commas between terms")),
        ),
        Term::Label(..) if term.to_string().split(':').skip(1).any(begins_with_port) => {
            Some(doubt("the ports count as a part of the label", "put a semicolon behind these ports"))
        }
        _ => None,
    }
}
