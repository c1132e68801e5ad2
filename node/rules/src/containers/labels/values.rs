//! The labels of a container that count, in their stored form.

use pontoon_model::object::Labels;
use pontoon_model::port::PortMapping;
use pontoon_proto::value::{keyword, trimmed};

use super::comments::{SWALLOWED_LABEL, swallowed};
use super::keys::{ALLOW_LABEL, ALLOW_OUT_LABEL, MOVABLE_LABEL, PREFIX, PUBLISH_LABEL, SERVICE_LABEL, SINGLE_LABEL};
use super::{addresses, allow, allow_out, lists, rules};

/// Maximum length of the value of a switch, in characters. A longer value is malformed, and only shown in a warning.
const MAX_SWITCH_CHARS: usize = 64;

/// Labels of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerLabels {
    /// Labels that count.
    pub effective: Labels,
    /// Keys of Pontoon's labels that may come from the image. An image must not publish a port on every host.
    pub inherited: Vec<String>,
}

impl ContainerLabels {
    /// Sorts out Pontoon's labels that are empty, or that `is_inherited` reports.
    pub fn new(mut effective: Labels, is_inherited: impl Fn(&str, &str) -> bool) -> Self {
        // An empty value switches off a label of the image.
        effective.retain(|key, value| !key.starts_with(PREFIX) || !trimmed(value).is_empty());

        let inherited = effective.extract_if(.., |key, value| key.starts_with(PREFIX) && is_inherited(key, value));
        let inherited = inherited.map(|(key, _)| key).collect();

        if let Some(entry) = effective.iter().find_map(|(key, value)| swallowed_entry(key, value)) {
            effective.insert(SWALLOWED_LABEL.to_owned(), entry);
        }

        for (key, value) in &mut effective {
            *value = match key.as_str() {
                SERVICE_LABEL => keyword(value).replace(['\r', '\n', '\t'], " "),
                PUBLISH_LABEL => lists::list_on_one_line(value, str::parse::<PortMapping>),
                MOVABLE_LABEL => lists::list_on_one_line(value, addresses::parse_address),
                ALLOW_LABEL => rules::on_one_line(value, allow::parse_rule),
                ALLOW_OUT_LABEL => rules::on_one_line(value, allow_out::parse_rule),
                SINGLE_LABEL => storable_switch(value),
                _ => continue,
            };
        }

        // A label with nothing but comments is empty by now.
        effective.retain(|key, value| !key.starts_with(PREFIX) || !value.is_empty());
        Self { effective, inherited }
    }

    /// Returns whether any of these labels is Pontoon's.
    pub fn concern_pontoon(labels: &Labels) -> bool {
        labels.keys().any(|key| key.starts_with(PREFIX))
    }
}

/// Returns the value of [`SWALLOWED_LABEL`] for a label as its writer has given it.
fn swallowed_entry(key: &str, value: &str) -> Option<String> {
    let is_entry: fn(&str) -> bool = match key {
        PUBLISH_LABEL => |word| word.split(',').all(|item| item.parse::<PortMapping>().is_ok()),
        MOVABLE_LABEL => |word| word.split(',').all(|item| addresses::parse_address(item).is_ok()),
        ALLOW_LABEL => |word| allow::parse(&rules::on_one_line(word, allow::parse_rule)).any(|rule| rule.is_ok()),
        ALLOW_OUT_LABEL => {
            |word| allow_out::parse(&rules::on_one_line(word, allow_out::parse_rule)).any(|rule| rule.is_ok())
        }
        _ => return None,
    };
    Some(format!("{key} {}", swallowed(value, is_entry)?))
}

/// Returns the value of a switch in a form that the cluster can store, with the same meaning. A guard must not open
/// because its label is too long, or has a control character.
fn storable_switch(value: &str) -> String {
    if value.chars().count() <= MAX_SWITCH_CHARS && !value.contains(char::is_control) {
        return value.to_owned();
    }

    let value = trimmed(value);
    let shown = value.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c });
    let cut = (value.chars().count() > MAX_SWITCH_CHARS).then_some('…');
    shown.take(MAX_SWITCH_CHARS).chain(cut).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_shows_that_it_was_cut() {
        let longest = "x".repeat(MAX_SWITCH_CHARS);

        assert_eq!(storable_switch(&format!("{longest}\n")), longest);
        assert_eq!(storable_switch(&format!("{longest}x")), format!("{longest}…"));
    }
}
