//! The option of a network. A label holds it, so that it can change. Docker tells a network's labels only after the
//! creation, and replaces those of the driver, so the driver option of the first creation counts without that label.

use pontoon_model::object::{EngineSpec, Labels, Network};
use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, switch, trimmed};

use crate::containers::labels::keys::ONE_INTERFACE;

/// Name of the driver option.
pub const OPTION: &str = "one-interface";

/// Returns the value that the labels or the options give. A malformed label is off.
fn given(labels: &Labels, written: Option<&EngineSpec>) -> Option<bool> {
    let option = || written?.options.iter().find(|(name, _)| keyword(name) == OPTION).map(|(_, text)| text);
    let text = labels.get(ONE_INTERFACE).or_else(option)?;

    Some(trimmed(text).is_empty() || switch(text) == Ok(true))
}

/// Returns whether a network has the option.
pub fn is_wanted(network: &Network) -> bool {
    given(&network.labels, network.written.as_ref()).unwrap_or(false)
}

/// Returns the value that a new creation in an engine gives to an existing network. `None`: the creation names no value.
pub(crate) fn wish_of_creation(labels: &Labels, written: &EngineSpec) -> Option<bool> {
    given(labels, Some(written))
}

/// Returns the command that sets the option.
pub(crate) fn command(network: &str, is_on: bool) -> ShellCommand {
    let flag = if is_on { "--one-interface" } else { "--one-interface=off" };
    ShellCommand::new("pontoon network set").arg(network).words(flag)
}
