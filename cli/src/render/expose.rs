//! `pontoon expose`.

use pontoon_proto::HOST_DNS_PORT;
use pontoon_proto::v1::{ExposeResponse, ExposureView};

use super::{Listing, block, list as join, quoted, section};
use crate::args::lists;

/// Formats the exposed hosts.
pub(crate) fn list(hosts: &[ExposureView]) -> Listing {
    let rows = hosts.iter().map(|view| {
        let exposure = view.exposure.clone().unwrap_or_default();
        [
            quoted(&view.network_name),
            view.node_name.clone(),
            join(&view.addresses),
            join(&exposure.allow_in),
            join(&exposure.route_for),
        ]
    });
    Listing::new(lists::EXPOSURES, rows, hosts.iter().filter_map(|view| view.addresses.first().cloned()))
}

/// Formats this host on a network, with the settings that resolvers and outside clients need.
pub(crate) fn exposed(answer: &ExposeResponse) -> String {
    let view = answer.exposure.clone().unwrap_or_default();
    let exposure = view.exposure.clone().unwrap_or_default();
    let facts = block(&[
        ("Network", quoted(&view.network_name)),
        ("Address", join(&view.addresses)),
        ("Name", view.name.clone()),
        ("Interface", view.ifname.clone()),
        ("Allow in", join(&exposure.allow_in)),
        ("Route for", join(&exposure.route_for)),
    ]);

    let domain = &view.domain;
    let names = match view.addresses.first() {
        _ if answer.resolved => format!("\nsystemd-resolved now resolves NAME.{domain} on this host.\n"),
        Some(server) => section(
            &format!("To resolve NAME.{domain} on this host, add one of these lines"),
            &resolvers(domain, server),
        ),
        None => String::new(),
    };

    let heading = "Each client needs a route; HOST is this host's address on the client's network";
    facts + &names + &section(heading, &routes(&view.subnets, &exposure.route_for))
}

/// Returns a line of configuration for each common resolver.
fn resolvers(domain: &str, server: &str) -> String {
    let zone = format!("forward-zone: name: {domain} forward-addr: {server}");
    block(&[
        // dnsmasq ignores port 53 of a local address.
        ("  dnsmasq", format!("server=/{domain}/{server}#{HOST_DNS_PORT}")),
        ("  unbound", format!("server: domain-insecure: {domain} {zone}")),
        ("  nginx", if is_ipv6(server) { format!("resolver [{server}];") } else { format!("resolver {server};") }),
    ])
}

/// Returns a command for each subnet that has clients of its family.
fn routes(subnets: &[String], clients: &[String]) -> String {
    let used = subnets.iter().filter(|subnet| clients.iter().any(|client| is_ipv6(client) == is_ipv6(subnet)));
    used.flat_map(|subnet| ["  ip route add ", subnet, " via HOST\n"]).collect()
}

fn is_ipv6(address: &str) -> bool {
    address.contains(':')
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::Exposure;

    use super::super::tests::golden;
    use super::*;

    fn host(address: &str, route_for: Option<&str>) -> ExposureView {
        let route_for = route_for.into_iter().map(Into::into).collect();
        ExposureView {
            network_name: "app".into(),
            node_name: "host1".into(),
            ifname: "pt1a2bh10000".into(),
            addresses: vec![address.into()],
            exposure: Some(Exposure { allow_in: vec!["9100/tcp".into()], route_for }),
            domain: "app.pontoon.internal".into(),
            name: "host1.pontoon".into(),
            subnets: vec!["10.0.0.0/24".into(), "fd00::/64".into()],
        }
    }

    #[test]
    fn resolvers_and_clients_get_their_lines() {
        golden(
            &exposed(&ExposeResponse { warnings: vec![], exposure: Some(host("10.0.0.200", Some("192.0.2.0/24"))), resolved: false, closed: Vec::new() }),
            "
Network:   app
Address:   10.0.0.200
Name:      host1.pontoon
Interface: pt1a2bh10000
Allow in:  9100/tcp
Route for: 192.0.2.0/24

To resolve NAME.app.pontoon.internal on this host, add one of these lines:
  dnsmasq: server=/app.pontoon.internal/10.0.0.200#7353
  unbound: server: domain-insecure: app.pontoon.internal forward-zone: name: app.pontoon.internal forward-addr: 10.0.0.200
  nginx:   resolver 10.0.0.200;

Each client needs a route; HOST is this host's address on the client's network:
  ip route add 10.0.0.0/24 via HOST
",
        );
        let text = |resolved| {
            exposed(&ExposeResponse {
                warnings: vec![],
                exposure: Some(host("fd00::9", None)),
                resolved,
                closed: Vec::new(),
            })
        };
        assert!(text(false).ends_with(" resolver [fd00::9];\n"));
        assert!(text(true).ends_with(" -\n\nsystemd-resolved now resolves NAME.app.pontoon.internal on this host.\n"));
    }

    #[test]
    fn each_exposed_host_has_a_row() {
        golden(
            &list(&[host("10.0.0.200", None)]).text(),
            "
NETWORK   NODE    ADDRESS      ALLOW IN   ROUTE FOR
app       host1   10.0.0.200   9100/tcp   -
",
        );
    }
}
