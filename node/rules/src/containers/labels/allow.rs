//! Rules in the label of a container: `CLIENTS:PORTS; CLIENTS:PORTS`.

use pontoon_model::policy::{Peers, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::Term;
use pontoon_proto::value::trimmed;

use super::lists;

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
    lists::parse_rules(label, parse_rule)
}

/// Parses one rule. A rule needs its ports, so that a wrong separator cannot open all ports.
fn parse_rule(text: &str) -> Result<LabelRule, Rejection> {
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
