//! Interfaces of a host in the same subnet, such as a cable and Wi-Fi in one LAN. Linux answers ARP for each address on
//! each interface, so a peer may send its VXLAN packets to either.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use pontoon_model::object::HostRoute;

/// The interfaces with a route to the same subnet, for each subnet that has several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SidePaths(BTreeSet<BTreeSet<String>>);

impl SidePaths {
    /// Finds the side paths among the routes of a host.
    pub fn of(routes: &[HostRoute]) -> Self {
        let mut interfaces = BTreeMap::<IpNet, BTreeSet<String>>::new();
        for route in routes.iter().filter(|route| !route.is_advisory() && is_plain(&route.device)) {
            interfaces.entry(route.destination).or_default().insert(route.device.clone());
        }

        Self(interfaces.into_values().filter(|same| same.len() > 1).collect())
    }

    /// Adds two interfaces on one wire. The card of a macvlan answers ARP even without an address and a route.
    pub fn add_pair(&mut self, names: [&str; 2]) {
        if names.into_iter().all(is_plain) {
            self.0.insert(names.map(str::to_owned).into());
        }
    }

    /// Returns the verdict on a packet that arrives by another interface than the route to its source.
    pub(super) fn verdict(&self) -> &'static str {
        if self.0.is_empty() { "drop" } else { "jump side_paths" }
    }

    /// Returns the chain of that verdict, which returns if both interfaces lead to one subnet. The names are in the rules,
    /// because nft cannot look up the name of a route's interface in a set of pairs.
    pub(super) fn chain(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }

        let mut rules = Vec::new();
        for same in &self.0 {
            for arrival in same {
                let routed = same.iter().filter(|routed| *routed != arrival);
                rules
                    .extend(routed.map(|routed| format!(r#"iifname "{arrival}" fib saddr oifname "{routed}" return"#)));
            }
        }

        format!("\n    chain side_paths {{\n        {}\n        drop\n    }}", rules.join("\n        "))
    }
}

/// Returns whether nft reads a name as it is.
fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_interfaces_with_the_same_subnet_are_side_paths() {
        let chain = |routes: [(&str, &str); 2]| {
            let routes =
                routes.map(|(to, device)| HostRoute { destination: to.parse().unwrap(), device: device.into() });
            SidePaths::of(&routes).chain()
        };

        let both = chain([("192.168.1.0/24", "eth0"), ("192.168.1.0/24", "wlan0")]);
        assert!(both.contains(r#"iifname "wlan0" fib saddr oifname "eth0" return"#), "{both}");
        for other in [("192.168.2.0/24", "wlan0"), ("192.168.1.0/24", "table 7"), ("192.168.1.0/24", "wlan*")] {
            assert_eq!(chain([("192.168.1.0/24", "eth0"), other]), "", "{other:?}");
        }
    }

    #[test]
    fn a_pair_needs_no_route_but_plain_names() {
        let mut paths = SidePaths::default();
        paths.add_pair(["mac*", "eth0"]);
        assert_eq!(paths.verdict(), "drop");

        paths.add_pair(["mac0", "eth0"]);
        assert!(paths.chain().contains(r#"iifname "eth0" fib saddr oifname "mac0" return"#));
    }
}
