//! Warnings about an enforced container that wants another name server than the daemon asks.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_model::object::Endpoint;
use pontoon_model::owner::Runtime;
use pontoon_model::policy::{Target, Traffic};
use pontoon_model::port::Protocol;
use pontoon_model::state::State;
use pontoon_proto::v1::EgressDrop;

use crate::cluster::notice::Notice;
use crate::containers::workloads::on_all_networks;
use crate::features::egress::rights::Rights;

/// Port of a name server.
const DNS_PORT: u16 = 53;

/// The effect of a container's own NAT rule on its queries.
#[derive(Debug, Clone, Copy)]
pub struct Redirect {
    /// Server that the client has called.
    pub from: IpAddr,
    /// Place to which the rule leads the query.
    pub to: SocketAddr,
}

fn listed(servers: &[IpAddr]) -> String {
    let servers = Vec::from_iter(servers.iter().map(IpAddr::to_string));
    if servers.is_empty() { "no server".to_owned() } else { servers.join(", ") }
}

/// Returns the warning for a query that has gone to the `asked` servers, although the container's NAT leads it `to`
/// another place.
pub fn redirected_notice(endpoint: &Endpoint, to: SocketAddr, asked: &[IpAddr]) -> Notice {
    let evidence = format!(
        "a NAT rule in container {} leads its queries to {to}, but under egress rules pontoond asks {}",
        endpoint.name,
        listed(asked)
    );

    // The user can choose only a server outside the container, at the usual port.
    if to.port() == DNS_PORT && !to.ip().is_loopback() {
        return Notice::new(evidence, replaced_notice(endpoint, to.ip(), asked).cure);
    }
    let cure = "remove the rule, or create the container again with the label pontoon.dns=false and with addresses in \
                its egress rules";
    Notice::new(evidence, cure)
}

/// Returns the warning for a query that has gone to the `asked` servers in place of the `wanted` one.
pub fn replaced_notice(endpoint: &Endpoint, wanted: IpAddr, asked: &[IpAddr]) -> Notice {
    let asked = listed(asked);
    let name = &endpoint.name;
    let evidence =
        format!("container {name} wants the name server {wanted}, but under egress rules pontoond asks {asked}");

    let cure = match endpoint.runtime {
        _ if wanted.is_loopback() => {
            "use a name server outside the container, and create the container again".to_owned()
        }
        Some(Runtime::Cni) => format!(
            r#"add "dns": {{"nameservers": ["{wanted}"]}} to the plugin in the CNI file, or use nerdctl's --dns, and start the container again"#
        ),
        Some(_) => format!("create the container again with --dns {wanted}"),
        None => format!("use a server of the host's /etc/resolv.conf in the container, or add {wanted} to that file"),
    };
    Notice::new(evidence, cure)
}

/// Returns the rights of an endpoint's container.
pub fn rights_of(state: &State, endpoint: &Endpoint) -> Rights {
    Rights::of(state, &Vec::from_iter(on_all_networks(state, endpoint)))
}

/// Returns whether a rule needs the answers of the daemon.
pub fn has_name_rule(rights: &Rights) -> bool {
    rights.permits.keys().any(|target| matches!(target, Target::Name(_) | Target::Wildcard(_)))
}

/// Returns the warning for a container of Docker that asks a name server itself. The evidence is a refused query, or a
/// rule for such a server together with a refused address that has no name. Only the refusals of the last `period` count.
pub fn direct_notice(container: &str, rights: &Rights, drops: &[EgressDrop], period: Duration) -> Option<Notice> {
    let is_own = |drop: &&EgressDrop| drop.from.as_ref().is_some_and(|from| from.name == container);
    let mut recent =
        drops.iter().filter(is_own).filter(|drop| !drop.allowed && Duration::from_millis(drop.age_ms) < period);
    let queries = [Protocol::Udp, Protocol::Tcp].map(|protocol| Traffic::Ports(protocol, DNS_PORT, DNS_PORT));

    let is_query = |drop: &&EgressDrop| drop.port.parse().is_ok_and(|port| queries.contains(&port));
    let evidence = if let Some(query) = recent.clone().find(is_query) {
        format!("container {container} calls the name server {} itself, and is refused", query.address)
    } else {
        let mut rules = rights.permits.iter();
        let (server, _) = rules.find(|(_, permits)| permits.iter().any(|permit| permit.ports.contains(&queries[0])))?;
        let nameless = &recent.find(|drop| drop.out == drop.address)?.address;
        format!("container {container} may ask the name server {server} itself, and was refused at {nameless}")
    };

    Some(Notice::new(
        format!("{evidence}: a rule with a name opens only the addresses that 127.0.0.11 has answered"),
        "let its resolv.conf and its programs ask 127.0.0.11, and choose the server with --dns, or with dns in Compose",
    ))
}

#[cfg(test)]
mod tests {
    use pontoon_model::fixtures::world::ip;
    use pontoon_model::id::EndpointId;
    use pontoon_model::workload::Workload;
    use pontoon_proto::v1::Party;

    use super::*;
    use crate::features::egress::rights::Permit;
    use crate::fixtures::small_state;

    #[test]
    fn only_a_recent_refusal_of_the_container_shows_its_own_name_server() {
        let permit = Permit { rule: None, ports: Traffic::parse_list("53/udp").unwrap() };
        let permits = [("192.0.2.53".parse().unwrap(), [permit].into())].into();
        let with_server = Rights { permits, ..Rights::default() };

        for (rights, name, out, port, age_ms, expected) in [
            (&Rights::default(), "api", "192.0.2.1", "53/udp", 0, true),
            (&Rights::default(), "api", "192.0.2.1", "53/udp", 1000, false),
            (&Rights::default(), "db", "192.0.2.1", "53/udp", 0, false),
            (&Rights::default(), "api", "192.0.2.1", "443/tcp", 0, false),
            (&with_server, "api", "192.0.2.1", "443/tcp", 0, true),
            (&with_server, "api", "pay.test", "443/tcp", 0, false),
        ] {
            let drop = EgressDrop {
                from: Some(Party { name: name.to_owned(), ..Party::default() }),
                out: out.to_owned(),
                address: "192.0.2.1".to_owned(),
                port: port.to_owned(),
                age_ms,
                ..EgressDrop::default()
            };
            let notice = direct_notice("api", rights, &[drop], Duration::from_secs(1));
            assert_eq!(notice.is_some(), expected, "{name} {out} {port} {age_ms}");
        }
    }

    #[test]
    fn the_cure_for_a_wanted_server_depends_on_its_place_and_on_the_engine() {
        let web = small_state().endpoints.remove(&EndpointId(11)).unwrap();

        for (runtime, to, cure) in [
            (None, "192.0.2.1:53", "add 192.0.2.1 to that file"),
            (Some(Runtime::Podman), "192.0.2.1:53", "again with --dns 192.0.2.1"),
            (Some(Runtime::Cni), "192.0.2.1:53", "to the plugin in the CNI file"),
            (None, "192.0.2.1:5353", "remove the rule"),
            (None, "127.0.0.1:53", "remove the rule"),
        ] {
            let notice =
                redirected_notice(&Endpoint { runtime, ..web.clone() }, to.parse().unwrap(), &[ip("192.0.2.9")]);
            assert!(notice.evidence.ends_with("pontoond asks 192.0.2.9") && notice.cure.contains(cure), "{notice}");
        }

        assert!(
            replaced_notice(&web, ip("127.0.0.1"), &[]).cure.starts_with("use a name server outside the container")
        );
    }

    #[test]
    fn only_a_rule_with_a_name_needs_the_answers_of_the_daemon() {
        for (label, expected) in [("pay.example:443", true), ("192.0.2.1:443", false)] {
            let mut state = small_state();
            let web = state.endpoints[&EndpointId(11)].clone();
            let workload = Workload::of(&web, [("pontoon.allow-out".into(), label.into())].into(), false);
            state.workloads.insert((web.network, web.id), workload);

            assert_eq!(has_name_rule(&rights_of(&state, &web)), expected, "{label}");
        }
    }
}
