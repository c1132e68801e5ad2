//! The label that was meant to allow a connection.

use pontoon_model::policy::Traffic;
use pontoon_model::rejection::Rejection;

use crate::features::policy::Identity;

/// Maximum length of a quoted label, in characters.
const MAX_QUOTED: usize = 200;

/// Returns the clause about a container's label with rules. `first_error` parses the label. `None`: the label is missing.
pub(super) fn clause_about(
    container: &Identity,
    key: &str,
    first_error: impl Fn(&str) -> Option<Rejection>,
) -> Option<String> {
    let Identity::Container(name, _, labels) = container else { return None };
    let text = labels.get(key)?;

    Some(match first_error(text) {
        Some(Rejection { message, hint, .. }) => {
            format!("; the label {key} of {name} is malformed: {message} ({hint})")
        }
        None => format!("; the label {key} of {name} is \"{text:.MAX_QUOTED$}\""),
    })
}

/// Returns the cure for a missing rule.
pub(super) fn rule_cure(traffic: Traffic, has_label: bool) -> &'static str {
    match traffic {
        Traffic::Icmp => "ask for TO:PORT, or add a rule for ping",
        _ if has_label => "correct the label, and create the container again; or add a rule",
        _ => "add a rule",
    }
}
