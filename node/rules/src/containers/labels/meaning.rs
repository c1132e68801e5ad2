//! The meaning of the labels of one container, and the problems of these labels.

use pontoon_model::command::BALANCING;
use pontoon_model::object::Labels;
use pontoon_model::port::PortMapping;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::state::State;
use pontoon_proto::value::switch;

use super::keys::{
    ALLOW_LABEL, ALLOW_OUT_LABEL, DNS_LABEL, KeyPlace, MOVABLE_LABEL, PREFIX, PUBLISH_LABEL, PUBLISH_NETWORK_LABEL,
    REPLICAS_LABEL, SERVICE_LABEL, SINGLE_LABEL,
};
use super::{addresses, allow, allow_out, lists};

/// Checks the labels of a new container.
///
/// # Errors
/// When the cluster cannot store the labels, or one of Pontoon's labels is malformed.
pub fn check_labels(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    state.check_workload_labels(container, labels)?;
    check_level(state, container, labels)?;

    match parse(labels).problems.into_iter().next() {
        Some(problem) => Err(problem),
        None => Ok(()),
    }
}

/// Refuses all labels of a container while a node is too old for services.
pub(crate) fn check_level(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    if labels.is_empty() || state.has_level(BALANCING) {
        return Ok(());
    }

    let older = state.nodes.values().filter(|node| node.feature_level < BALANCING).map(|node| node.name.as_str());
    let message = format!("the labels of container {container} have no effect while a node lacks services");
    let hint = format!("upgrade pontoond on {}", older.collect::<Vec<_>>().join(", "));
    Err(Rejection::new(Reason::FeatureLevelTooLow, message, hint))
}

/// Returns the selector of the service that a label declares.
pub(crate) fn selector_of_service(name: &str) -> Selector {
    Selector(vec![Term::Label(SERVICE_LABEL.to_owned(), Some(name.to_owned()))])
}

/// Meaning of the labels of one container.
#[derive(Default)]
pub(crate) struct Parsed<'a> {
    /// Name of the declared service.
    pub(crate) service: Option<&'a str>,
    /// Ports to publish for that service.
    pub(crate) ports: Vec<PublishedPort>,
    /// Labels and entries without effect.
    pub(crate) problems: Vec<Rejection>,
}

impl Parsed<'_> {
    fn add_problem(&mut self, key: &str, why: &str, hint: &str) {
        self.problems.push(Rejection::new(Reason::InvalidLabel, format!("label {key}: {why}"), hint));
    }

    /// Adds a problem for each malformed entry of a label.
    fn add_malformed<T>(&mut self, key: &str, entries: impl Iterator<Item = Result<T, Rejection>>) {
        for wrong in entries.filter_map(Result::err) {
            self.add_problem(key, &wrong.message, &wrong.hint);
        }
    }

    /// Takes the ports from the value of [`PUBLISH_LABEL`].
    fn set_ports(&mut self, list: &str) {
        let mut mappings = Vec::new();
        for mapping in lists::parse(list, str::parse::<PortMapping>) {
            match mapping {
                Ok(mapping) => mappings.push(mapping),
                Err(wrong) => self.add_problem(PUBLISH_LABEL, &wrong.message, &wrong.hint),
            }
        }

        self.ports = PublishedPort::of_mappings(&mappings, &Selector::default(), true);
        if self.ports.len() > PortMapping::MAX_PORTS {
            let why = format!("{} ports are too many, so none is published", self.ports.len());
            self.add_problem(PUBLISH_LABEL, &why, &format!("use {} at most", PortMapping::MAX_PORTS));
            self.ports.clear();
        }
    }
}

/// Parses Pontoon's labels of one container.
pub(crate) fn parse(labels: &Labels) -> Parsed<'_> {
    let mut parsed = Parsed::default();

    for (key, value) in labels.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        match key.as_str() {
            SERVICE_LABEL => match VirtualService::check_name(value) {
                Ok(()) => parsed.service = Some(value),
                Err(wrong) => parsed.add_problem(key, &wrong.message, &wrong.hint),
            },
            PUBLISH_LABEL if !labels.contains_key(SERVICE_LABEL) => {
                parsed.add_problem(key, "only a service has published ports", "add the label pontoon.service=NAME");
            }
            PUBLISH_LABEL => parsed.set_ports(value),
            PUBLISH_NETWORK_LABEL if labels.contains_key(PUBLISH_LABEL) => {}
            PUBLISH_NETWORK_LABEL => {
                parsed.add_problem(key, "the container publishes no port", "add the label pontoon.publish=PORT");
            }
            ALLOW_LABEL => parsed.add_malformed(key, allow::parse(value)),
            ALLOW_OUT_LABEL => parsed.add_malformed(key, allow_out::parse(value)),
            MOVABLE_LABEL => parsed.add_malformed(key, addresses::parse(value)),
            SINGLE_LABEL | REPLICAS_LABEL | DNS_LABEL if switch(value).is_ok() => {}
            DNS_LABEL => parsed.add_problem(key, &format!("{value:?} has no effect"), "use true or false"),
            SINGLE_LABEL => parsed.add_problem(key, &format!("{value:?} counts as true"), "use true or false"),
            REPLICAS_LABEL => parsed.add_problem(key, &format!("{value:?} counts as false"), "use true or false"),
            _ => parsed.add_problem(key, "the key is unknown for a container", &KeyPlace::Container.cure(key)),
        }
    }
    parsed
}
