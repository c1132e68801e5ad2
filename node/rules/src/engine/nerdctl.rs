//! The habits of nerdctl. It writes the name and the host name of a container into `/etc/hosts` of each of its containers
//! on the same network and host. These containers then send no query for such a name.

use std::collections::BTreeSet;

use pontoon_model::id::NodeId;
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::owner::Runtime;
use pontoon_model::state::State;

use crate::cluster::notice::Notice;
use crate::containers::runtime::Records;
use crate::containers::single;

/// Label and annotation with the value of `nerdctl run --name`.
pub const NAME_LABEL: &str = "nerdctl/name";
/// Label with the value of `nerdctl run --hostname`.
const HOSTNAME_LABEL: &str = "nerdctl/hostname";

/// Returns a warning for each name in this host's files that must be able to lead to another container.
pub fn hosts_notices(state: &State, me: NodeId, records: &Records) -> Vec<Notice> {
    let mut notices = Vec::new();

    for own in state.endpoints_of_node(me).filter(|own| own.is_up() && own.runtime == Some(Runtime::Cni)) {
        let Some(record) = own.container_id.as_ref().and_then(|id| records.get(id)) else { continue };
        let written = [NAME_LABEL, HOSTNAME_LABEL].into_iter().filter_map(|key| record.labels.get(key));

        let names: BTreeSet<&String> = written.collect();
        notices.extend(names.into_iter().filter_map(|name| hidden_name(state, own, &record.labels, name)));
    }
    notices
}

fn hidden_name(state: &State, own: &Endpoint, labels: &Labels, name: &str) -> Option<Notice> {
    let container = &own.name;
    let evidence = |effect: &str| {
        format!(
            "nerdctl writes the name {name} of container {container} into /etc/hosts of its containers on this host, so {effect}"
        )
    };
    let cure = "give the container another --name and --hostname";

    if let Some(service) = state.service_named(own.network, name) {
        let effect = format!("their calls bypass the service {}", state.full_name(service));
        return Some(Notice::new(evidence(&effect), cure));
    }

    // A host name that no other copy has is a name for this copy.
    let has_name = |other: &Endpoint| other.name == name || other.aliases.iter().any(|alias| alias == name);
    let is_namesake = |other: &Endpoint| other.network == own.network && other.node != own.node && has_name(other);
    let is_shared = || name == container || state.endpoints.values().any(is_namesake);
    let label = if name == container { "pontoon.name" } else { "pontoon.aliases" };

    (single::has_label(&own.aliases, labels) && is_shared()).then(|| {
        let effect = "they call this copy also while it waits under pontoon.single";
        Notice::new(evidence(effect), format!("{cure}, and the label {label}={name}"))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::object::EndpointState;

    use super::*;
    use crate::containers::runtime::ContainerRecord;
    use crate::fixtures::{ME, endpoint, network, state};

    #[test]
    fn a_single_container_warns_until_nerdctl_has_other_names_for_it() {
        let app = network(1, false, false);
        let copy = |id, node| Endpoint {
            name: "db".into(),
            aliases: vec!["sql".into()],
            container_id: Some(format!("default-{id}")),
            runtime: Some(Runtime::Cni),
            ..endpoint(id, &app, node, id, None)
        };
        let view = state(vec![app.clone()], vec![copy(2, 1), copy(4, 2)]);

        for (name, hostname, single, cure) in [
            ("db", "5f1c09aa77b2", "true", Some("pontoon.name=db")),
            ("db-here", "sql", "true", Some("pontoon.aliases=sql")),
            ("db-here", "5f1c09aa77b2", "true", None),
            ("db", "sql", "false", None),
        ] {
            let labels = [(NAME_LABEL, name), (HOSTNAME_LABEL, hostname), ("pontoon.single", single)];
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let records = [("default-2".to_owned(), Arc::new(ContainerRecord { labels, ..Default::default() }))].into();

            let notices = hosts_notices(&view, ME, &records);
            let ends = notices.iter().filter_map(|notice| notice.cure.split(' ').next_back());
            assert_eq!(Vec::from_iter(ends), Vec::from_iter(cure), "{name} {hostname}");
        }
    }

    #[test]
    fn neither_a_stopped_copy_nor_an_alias_of_only_this_copy_gets_a_warning() {
        let app = network(1, false, false);
        let own = Endpoint {
            aliases: vec!["sql".into()],
            container_id: Some("default-2".into()),
            runtime: Some(Runtime::Cni),
            ..endpoint(2, &app, 1, 2, None)
        };
        let stopped = Endpoint { name: "sql".into(), state: EndpointState::Stopped, ..own.clone() };

        let labels =
            [(HOSTNAME_LABEL, "sql"), ("pontoon.single", "true")].map(|(key, value)| (key.into(), value.into()));
        let record = ContainerRecord { labels: labels.into(), ..Default::default() };
        let records = [("default-2".to_owned(), Arc::new(record))].into();

        for own in [own, stopped] {
            assert_eq!(hosts_notices(&state(vec![app.clone()], vec![own]), ME, &records), []);
        }
    }
}
