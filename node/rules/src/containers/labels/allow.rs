//! Rules in the label of a container: `CLIENTS:PORTS; CLIENTS:PORTS`.

use pontoon_model::policy::{Peers, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::Term;
use pontoon_proto::value::trimmed;

/// Returns each rule, or its error with its place.
pub(crate) fn parse(label: &str) -> impl Iterator<Item = Result<(Peers, Vec<Traffic>), Rejection>> {
    let rules = label.split(';').map(trimmed).filter(|text| !text.is_empty());
    rules.zip(1..).map(|(text, number)| {
        rule(text).map_err(|wrong| {
            Rejection::new(wrong.reason, format!("rule {number} ({text:?}) allows nothing: {wrong}"), wrong.hint)
        })
    })
}

/// A rule needs its ports, so that a wrong separator cannot open all ports.
fn rule(text: &str) -> Result<(Peers, Vec<Traffic>), Rejection> {
    let refusal = |why: &str| {
        let hint = "write rules as CLIENTS:PORTS between semicolons, such as \"name=web:5432; host:all\"";
        Rejection::new(Reason::InvalidLabel, why, hint)
    };
    let (clients, ports) = text.rsplit_once(':').ok_or_else(|| refusal("the ports are missing"))?;
    let terms: Vec<String> = clients.split(',').map(|term| trimmed(term).to_owned()).collect();
    let is_plain = |term: &String| matches!(term.parse(), Ok(Term::Label(..))) || !term.contains(':');
    if !terms.iter().all(is_plain) {
        return Err(refusal("a semicolon is missing"));
    }
    Ok((Peers::parse(&terms)?, Traffic::parse_list(ports)?))
}
