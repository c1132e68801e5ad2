//! The meaning of the labels of one container, and the problems of these labels.

use pontoon_model::command::BALANCING;
use pontoon_model::object::Labels;
use pontoon_model::port::PortMapping;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::Selector;
use pontoon_model::state::State;
use pontoon_model::virtual_service::{PublishedPort, VirtualService};
use pontoon_model::workload::Workload;

use super::keys::{ALLOW_LABEL, KeyPlace, MOVABLE_LABEL, PREFIX, PUBLISH_LABEL, PUBLISH_NETWORK_LABEL, SERVICE_LABEL};
use super::{addresses, allow, lists};

/// Checks the labels of a new container.
///
/// # Errors
/// When the cluster cannot store the labels, or one of Pontoon's labels is malformed.
pub fn check_labels(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    Workload::check_labels(container, labels)?;
    check_level(state, container, labels)?;
    parse(labels).problems.into_iter().next().map_or(Ok(()), Err)
}

pub(crate) fn check_level(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    if labels.is_empty() || state.has_level(BALANCING) {
        return Ok(());
    }
    let older = state.nodes.values().filter(|node| node.feature_level < BALANCING).map(|node| node.name.as_str());
    let message = format!("the labels of container {container} have no effect while a node lacks services");
    let hint = format!("upgrade pontoond on {}", older.collect::<Vec<_>>().join(", "));
    Err(Rejection::new(Reason::FeatureLevelTooLow, message, hint))
}

/// Meaning of the labels of one container.
#[derive(Default)]
pub(crate) struct Parsed<'a> {
    pub(crate) service: Option<&'a str>,
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) problems: Vec<Rejection>,
}

pub(crate) fn parse(labels: &Labels) -> Parsed<'_> {
    let mut parsed = Parsed::default();
    for (key, value) in labels.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        let mut refuse = |why: &str, hint: &str| {
            parsed.problems.push(Rejection::new(Reason::InvalidLabel, format!("label {key}: {why}"), hint));
        };
        match key.as_str() {
            SERVICE_LABEL => match VirtualService::check_name(value) {
                Ok(()) => parsed.service = Some(value),
                Err(wrong) => refuse(&wrong.message, &wrong.hint),
            },
            PUBLISH_LABEL if !labels.contains_key(SERVICE_LABEL) => {
                refuse("only a service has published ports", "add the label pontoon.service=NAME");
            }
            PUBLISH_LABEL => {
                let mut mappings = Vec::new();
                for mapping in lists::parse(value, str::parse) {
                    match mapping {
                        Ok(mapping) => mappings.push(mapping),
                        Err(wrong) => refuse(&wrong.message, &wrong.hint),
                    }
                }
                parsed.ports = PublishedPort::of_mappings(&mappings, &Selector::default(), true);
                if parsed.ports.len() > PortMapping::MAX_PORTS {
                    let why = format!("{} ports are too many, so none is published", parsed.ports.len());
                    refuse(&why, &format!("use {} at most", PortMapping::MAX_PORTS));
                    parsed.ports.clear();
                }
            }
            PUBLISH_NETWORK_LABEL if labels.contains_key(PUBLISH_LABEL) => {}
            PUBLISH_NETWORK_LABEL => refuse("the container publishes no port", "add the label pontoon.publish=PORT"),
            ALLOW_LABEL => allow::parse(value).filter_map(Result::err).for_each(|of| refuse(&of.message, &of.hint)),
            MOVABLE_LABEL => {
                addresses::parse(value).filter_map(Result::err).for_each(|of| refuse(&of.message, &of.hint))
            }
            _ => refuse("the key is unknown for a container", &KeyPlace::Container.cure(key)),
        }
    }
    parsed
}
