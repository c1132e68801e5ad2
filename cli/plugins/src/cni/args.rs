//! `CNI_ARGS`, and the names of a container.

use std::collections::BTreeMap;

use super::error::{CniError, ErrorCode};

/// Maximum length of a label of DNS (RFC 1035, section 2.3.4).
const MAX_DNS_LABEL: usize = 63;
/// Length of the short id of an allocation, as `nomad status` shows the id.
const SHORT_ALLOCATION: usize = 8;

/// Arguments of a call. The arguments that no method takes are labels.
pub(super) struct Args(pub(super) BTreeMap<String, String>);

impl Args {
    /// Parses `KEY=VALUE;KEY=VALUE`.
    pub(super) fn parse(text: &str) -> Result<Self, CniError> {
        let mut args = BTreeMap::new();
        // Nomad's order is random, so the place of a part must not matter.
        let has_rules = text.split(';').any(|pair| pair.starts_with("pontoon.allow"));
        let is_pair = |(key, value): &(&str, &str)| is_key(key) && !(has_rules && is_rule(key, value));

        for pair in text.split(';').filter(|pair| !pair.is_empty()) {
            let Some((key, value)) = pair.split_once('=').filter(is_pair) else {
                let cure = "write KEY=VALUE, and use a line end in place of a semicolon within a value";
                return Err(CniError::new(
                    ErrorCode::Variable,
                    format!("CNI_ARGS has the invalid part {pair:?}"),
                    cure,
                ));
            };
            if args.insert(key.to_owned(), value.to_owned()).is_some_and(|earlier| earlier != value) {
                let message = format!("CNI_ARGS has two values for {key:?}");
                return Err(CniError::new(ErrorCode::Variable, message, "give each key once"));
            }
        }

        args.remove("IgnoreUnknown");
        Ok(Self(args))
    }

    /// Takes an argument. An empty value counts as missing.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Takes an argument with commas or blanks between its items.
    pub(super) fn take_list(&mut self, key: &str) -> Vec<String> {
        let list = self.take(key).unwrap_or_default();
        list.split(',').flat_map(str::split_whitespace).map(str::to_owned).collect()
    }

    /// Takes the name of the container. Without a name, the daemon asks containerd.
    pub(super) fn take_name(&mut self) -> Option<String> {
        self.take("pontoon.name").or_else(|| self.allocation_name())
    }

    /// Takes the aliases of the container.
    pub(super) fn take_aliases(&mut self) -> Vec<String> {
        let mut aliases = self.take_list("pontoon.aliases");
        aliases.extend(self.take("NERDCTL_CNI_DHCP_HOSTNAME"));
        aliases.extend(self.0.get("NOMAD_GROUP_NAME").and_then(|group| dns_label(group, MAX_DNS_LABEL)));
        aliases
    }

    /// Returns `JOB-GROUP-ALLOCATION`. Nomad omits a job or a group with a semicolon in the name.
    fn allocation_name(&self) -> Option<String> {
        let allocation = dns_label(self.0.get("NOMAD_ALLOC_ID")?, SHORT_ALLOCATION)?;
        let parts = ["NOMAD_JOB_ID", "NOMAD_GROUP_NAME"].map(|key| self.0.get(key).map_or("", String::as_str));
        let start = dns_label(&parts.join("-"), MAX_DNS_LABEL - SHORT_ALLOCATION - 1);

        Some(format!("{}-{allocation}", start.as_deref().unwrap_or("nomad")))
    }
}

/// Returns whether a text is a key. A text with blanks is the rest of a value that had a semicolon.
fn is_key(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_whitespace)
}

/// Returns whether a pair is a rule that a semicolon has cut off its label, such as `name=web:80`.
fn is_rule(key: &str, value: &str) -> bool {
    let is_selector = ["name", "alias", "label"].iter().any(|kind| key.eq_ignore_ascii_case(kind));
    value.contains(':') && (is_selector || key.contains(','))
}

/// Turns any name of Nomad, such as `backup/periodic-1700000000`, into a name for DNS.
fn dns_label(name: &str, max_length: usize) -> Option<String> {
    let plain = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    let start: String = plain.trim_start_matches('-').chars().take(max_length).collect();

    Some(start.trim_end_matches('-').to_owned()).filter(|label| !label.is_empty())
}
