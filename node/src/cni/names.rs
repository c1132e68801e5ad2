//! The name servers and the host entries that the user has chosen for a container.

use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_store::model::id::NetworkId;
use serde::Deserialize;
use serde_json::Value;

use crate::member::Member;

/// Label and annotation with nerdctl's `--dns`, as JSON.
const NERDCTL_DNS: &str = "nerdctl/dns";
/// Label and annotation with nerdctl's `--add-host`, as JSON.
const NERDCTL_HOSTS: &str = "nerdctl/extraHosts";

/// Adds nerdctl's options to a record. The labels of an image do not count, because the values open addresses.
pub(super) fn add_options(record: &mut ContainerRecord, annotations: &Value) {
    let read = |key: &str| {
        let label = record.labels.get(key).filter(|_| !record.inherited.iter().any(|inherited| inherited == key));
        let text = label.map(String::as_str).or(annotations[key].as_str());
        text.and_then(|text| serde_json::from_str::<Value>(text).ok()).unwrap_or_default()
    };
    let dns = read(NERDCTL_DNS);
    let hosts = read(NERDCTL_HOSTS);

    record.name_servers = Vec::deserialize(&dns["DNSServers"]).unwrap_or_default();
    record.extra_hosts = Vec::deserialize(hosts).unwrap_or_default();
}

/// Gives a record without servers those of the container's earlier network, or else those of the plugin's result.
pub(crate) fn add_servers(
    member: &Member,
    id: &str,
    network: NetworkId,
    record: &mut ContainerRecord,
    of_result: Vec<String>,
) {
    let table = member.table().current();
    let mut own = table.runtime_rows().filter(|row| row.endpoint.container_id.as_deref() == Some(id));
    let earlier = own.find(|row| row.endpoint.is_up() && row.endpoint.network != network);
    let of_earlier = earlier.map(|row| ContainerRecord::of(row, &member.containers.records.all()).name_servers.clone());

    if record.name_servers.is_empty() {
        record.name_servers = of_earlier.filter(|servers| !servers.is_empty()).unwrap_or(of_result);
    }
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::object::Labels;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_user_of_nerdctl_chooses_servers_and_host_entries() {
        let options = [(NERDCTL_DNS, r#"{"DNSServers":["192.0.2.1"]}"#), (NERDCTL_HOSTS, r#"["db:192.0.2.2"]"#)];
        let labels = Labels::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));

        for (of_image, annotations, is_chosen) in
            [(&Labels::new(), Value::Null, true), (&labels, json!(labels), true), (&labels, Value::Null, false)]
        {
            let mut record = ContainerRecord::new(labels.clone(), String::new(), Some(of_image));
            add_options(&mut record, &annotations);

            let expected: &[&str] = if is_chosen { &["192.0.2.1", "db:192.0.2.2"] } else { &[] };
            assert_eq!([record.name_servers, record.extra_hosts].concat(), expected);
        }
    }
}
