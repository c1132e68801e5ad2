//! Differences between an object and a repeated request that would create the object.
//!
//! A value that the request leaves to the cluster, such as a subnet or an MTU, agrees with every value.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use pontoon_model::command::CreateNetwork;
use pontoon_model::object::{Family, Labels, Network};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

/// The differences of one object.
#[derive(Debug)]
#[must_use]
pub struct Differences {
    /// The object, for people.
    object: String,
    found: Vec<String>,
}

impl Differences {
    /// Begins a comparison.
    pub fn of(object: String) -> Self {
        Self { object, found: Vec::new() }
    }

    /// Compares a setting.
    pub fn same<T: PartialEq + Display>(mut self, setting: &str, present: T, wanted: T) -> Self {
        if present != wanted {
            self.found.push(format!("{setting} is {present}, not {wanted}"));
        }
        self
    }

    /// Compares a setting, if the request has it.
    pub fn given<T: PartialEq + Display>(self, setting: &str, present: T, wanted: Option<T>) -> Self {
        match wanted {
            Some(wanted) => self.same(setting, present, wanted),
            None => self,
        }
    }

    /// Compares two lists in which the order has no meaning.
    pub fn same_items<T: Display>(
        self,
        setting: &str,
        present: impl IntoIterator<Item = T>,
        wanted: impl IntoIterator<Item = T>,
    ) -> Self {
        self.same(setting, listed(present), listed(wanted))
    }

    /// Compares the address of each family that the request has.
    pub fn addresses(self, present: &[IpAddr], wanted: &[IpAddr]) -> Self {
        wanted.iter().fold(self, |differences, address| {
            let of_family = present.iter().filter(|own| own.is_ipv4() == address.is_ipv4());
            differences.same_items("the address", of_family, [address])
        })
    }

    /// Compares the labels that the request has. Other commands add further labels.
    pub fn labels(self, present: &Labels, wanted: &Labels) -> Self {
        wanted.iter().fold(self, |differences, (key, value)| {
            let quoted = |value: &String| format!("{value:?}");
            differences.same_items(&format!("the label {key:?}"), present.get(key).map(quoted), [quoted(value)])
        })
    }

    /// Ends the comparison. `change`: the way to get the requested object.
    ///
    /// # Errors
    ///
    /// The object differs. The message names each difference.
    pub fn check(self, reason: Reason, change: impl Display) -> Result<(), Rejection> {
        if self.found.is_empty() {
            return Ok(());
        }

        let message = format!("{} exists, but {}", self.object, self.found.join("; "));
        Err(Rejection::new(reason, message, format!("ask for the present settings, or {change}")))
    }
}

fn listed<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let sorted: BTreeSet<String> = items.into_iter().map(|item| item.to_string()).collect();
    if sorted.is_empty() { "none".to_owned() } else { Vec::from_iter(sorted).join(", ") }
}

/// Checks that a network is as a request would create it. The request has no field for the last two arguments.
///
/// # Errors
///
/// The network differs.
pub fn check_network(
    state: &State,
    network: &Network,
    wanted: &CreateNetwork,
    mtu_auto: bool,
    description: Option<&str>,
) -> Result<(), Rejection> {
    let has = |family: Family| network.subnets.iter().any(|subnet| Family::of(subnet.cidr.addr()) == family);
    let wants_ipv6 = wanted.ipv6 || wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6());

    let mut differences = Differences::of(format!("network {}", network.name))
        .same("its creator", if network.engine.is_some() { "Docker" } else { "pontoon" }, "pontoon")
        .same("--ipv4", has(Family::V4), !wanted.no_ipv4)
        .same("--ipv6", has(Family::V6), wants_ipv6)
        .same("--internal", network.internal, wanted.internal)
        .same("--multicast", network.multicast, wanted.multicast)
        .same_items("--discover", &network.discover, &wanted.discover)
        .given("--encrypted", network.encrypted, wanted.encrypted)
        .given("--mtu", network.mtu, wanted.mtu)
        .given("--mtu auto", network.mtu_auto, mtu_auto.then_some(true))
        .given("--vni", network.vni, wanted.vni)
        .given("--description", network.description.as_deref().unwrap_or("none"), description)
        .labels(&network.labels, &wanted.labels);

    for asked in &wanted.subnets {
        let is_of_family = |cidr: ipnet::IpNet| cidr.addr().is_ipv4() == asked.cidr.addr().is_ipv4();
        let Some(subnet) = network.subnets.iter().find(|subnet| is_of_family(subnet.cidr)) else { continue };

        differences = if asked.cidr.addr().is_unspecified() {
            differences.same("the prefix length", subnet.cidr.prefix_len(), asked.cidr.prefix_len())
        } else {
            differences.same("--subnet", subnet.cidr, asked.cidr.trunc())
        };
        differences = differences.given("--gateway", subnet.gateway, asked.gateway).same_items(
            "--ip-range",
            subnet.ip_range,
            asked.ip_range,
        );
    }
    for (name, address) in &wanted.reservations {
        let reserved = state.reserved_for(network.id, name).filter(|own| own.is_ipv4() == address.is_ipv4());
        differences = differences.same_items(&format!("the reservation for {name}"), reserved, Vec::from([*address]));
    }

    let remove = ShellCommand::new("pontoon network rm").arg(&network.name);
    differences.check(
        Reason::NetworkNameTaken,
        format!("run {remove} first; pontoon network set --help lists what can change in place"),
    )
}

#[cfg(test)]
mod tests {
    use pontoon_model::fixtures::world::{World, ip, with_subnets};

    use super::*;

    #[test]
    fn an_address_is_compared_with_the_address_of_its_family() {
        let compare = |wanted| {
            let differences = Differences::of("web".into()).addresses(&["10.0.0.2", "fd00::2"].map(ip), &[ip(wanted)]);
            differences.check(Reason::EndpointNameTaken, "remove it").map_err(|rejection| rejection.message)
        };

        assert_eq!(compare("10.0.0.2"), Ok(()));
        assert_eq!(compare("fd00::3").unwrap_err(), "web exists, but the address is fd00::2, not fd00::3");
    }

    #[test]
    fn subnets_and_reservations_are_compared_within_their_family() {
        let request = |subnets: &[&str], reserved| CreateNetwork {
            reservations: vec![("db".into(), ip(reserved))],
            ..with_subnets("app", subnets)
        };
        let both = ["10.7.0.0/24", "fd00:7::/64"];
        let mut world = World::founded();
        let network = world.network(CreateNetwork { ipv6: true, ..request(&both, "10.7.0.9") });

        for (wanted, difference) in [
            (request(&both, "10.7.0.9"), None),
            (CreateNetwork { ipv6: true, ..request(&[], "10.7.0.9") }, None),
            (request(&["10.7.0.0/24"], "10.7.0.9"), Some("--ipv6 is true, not false")),
            (request(&["fd00:8::/64"], "10.7.0.9"), Some("--subnet is fd00:7::/64, not fd00:8::/64")),
            (request(&both, "10.7.0.8"), Some("the reservation for db is 10.7.0.9, not 10.7.0.8")),
            (request(&both, "fd00:7::9"), Some("the reservation for db is none, not fd00:7::9")),
        ] {
            let rejection = check_network(&world.state, &network, &wanted, false, None).err();
            let expected = difference.map(|text| format!("network app exists, but {text}"));
            assert_eq!(rejection.map(|rejection| rejection.message), expected);
        }
    }
}
