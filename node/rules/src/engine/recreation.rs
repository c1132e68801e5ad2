//! Networks that a user creates in an engine although the cluster has a network with the name.
//!
//! Compose changes a network by a removal and a creation. The cluster keeps the network if another host uses it, so the
//! creation must change the cluster's network, or fail.

use std::collections::BTreeSet;

use ipnet::IpNet;
use pontoon_model::command::{ConfigureNetwork, CreateNetwork, WantedMtu, WantedSubnet};
use pontoon_model::discovery::{LabelPrefixes, parse_prefixes};
use pontoon_model::encryption::Encryption;
use pontoon_model::level::DISCOVERY;
use pontoon_model::object::{EngineSpec, Family, Labels, Network, WrittenSubnet};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::keyword;

use crate::cluster::notice::Notice;
use crate::containers::labels::keys::{ALLOW_ROUTERS, ONE_INTERFACE};
use crate::dataplane::guard::allows_routers;
use crate::features::policy::{self, RuleKind};
use crate::features::{one_interface, preflight};

/// Driver option with the prefixes of the labels that a network shares.
pub const DISCOVER_OPTION: &str = "discover";

/// A user's creation of a network in an engine.
#[derive(Debug, Clone, Copy)]
pub struct Creation<'a> {
    /// Request to the driver, without the subnets that the cluster has chosen.
    pub request: &'a CreateNetwork,
    /// Labels. The engine tells them only after the creation.
    pub labels: &'a Labels,
    /// Settings as the user wrote them. The engine tells them only after the creation.
    pub written: &'a EngineSpec,
}

impl Creation<'_> {
    /// Returns the command for the settings that this creation changes in the existing network, and the warnings about
    /// settings that differ: the network keeps its protection and its layout, and may lose its discovery.
    ///
    /// A creation never takes protection away: the file of this host can be older than the file of another host, or
    /// than an administrator's command.
    ///
    /// # Errors
    ///
    /// A setting differs that no network can change, or the cluster cannot give the wanted protection or discovery.
    #[doc(hidden)]
    pub fn change_and_notices(
        &self,
        state: &State,
        existing: &Network,
    ) -> Result<(Option<ConfigureNetwork>, Vec<Notice>), Rejection> {
        self.check_fixed_settings(existing)?;

        let mut set_labels = self.labels.clone();
        set_labels.retain(|key, value| existing.labels.get(key) != Some(value));

        let wanted = Network { labels: self.labels.clone(), ..existing.clone() };
        let network_set = || ShellCommand::new("pontoon network set").arg(&existing.name);
        let mut warnings = Vec::from_iter(self.layout_warning(state, existing));

        for kind in RuleKind::ALL.into_iter().filter(|kind| kind.mode(&wanted) < kind.mode(existing)) {
            set_labels.remove(kind.mode_label());
            let cure = kind.mode_command(&existing.name, kind.mode(&wanted));
            warnings.push(kept_warning(existing, &format!("{}={}", kind.mode_label(), kind.mode(existing)), &cure));
        }

        // A missing label is no wish: an administrator may have set the label with a command.
        let wants_routers = allows_routers(&wanted);
        let forbids_routers = !wants_routers && self.labels.contains_key(ALLOW_ROUTERS);
        if wants_routers != allows_routers(existing) && !forbids_routers {
            set_labels.remove(ALLOW_ROUTERS);
            let cure = network_set().option("--label", format!("{ALLOW_ROUTERS}={wants_routers}"));
            warnings.push(kept_warning(existing, &format!("{ALLOW_ROUTERS}={}", !wants_routers), &cure));
        }

        set_labels.extend(self.changed_interfaces(existing, &mut warnings));

        let by_default = state.encryption() != Encryption::Off || state.encrypts_for_nat();
        if existing.encrypted && !self.request.encrypted.unwrap_or(by_default) {
            let cure = network_set().words("--encrypted=off");
            warnings.push(kept_warning(existing, "its encryption", &cure));
        }

        let encrypts = self.request.encrypted == Some(true) && !existing.encrypted;
        preflight::check_encryption(state, Some(encrypts), "omit the option encrypted")?;
        policy::check_level(state, &set_labels)?;

        let discover = self.changed_discovery(existing, &mut warnings);
        if discover.is_some() {
            check_discovery_level(state, existing)?;
        }

        let mtu = self.request.mtu.filter(|mtu| *mtu != existing.mtu);
        let has_changes = encrypts || mtu.is_some() || discover.is_some() || !set_labels.is_empty();
        let change = has_changes.then(|| ConfigureNetwork {
            network: existing.id,
            mtu: mtu.map(WantedMtu::Fixed),
            set_labels,
            remove_labels: Vec::new(),
            description: None,
            encrypted: encrypts.then_some(true),
            skip: BTreeSet::new(),
            discover,
        });
        Ok((change, warnings))
    }

    /// Returns the label that gives the existing network the option `one-interface` of this creation. A missing option is
    /// no wish: an administrator may have set the option with a command.
    fn changed_interfaces(&self, existing: &Network, warnings: &mut Vec<Notice>) -> Option<(String, String)> {
        let has_option = one_interface::is_wanted(existing);
        let wish = one_interface::wish_of_creation(self.labels, self.written);

        if wish.is_none() && has_option {
            let cure = one_interface::command(&existing.name, false);
            warnings.push(kept_warning(existing, &format!("the option {}", one_interface::OPTION), &cure));
        }
        wish.filter(|wish| *wish != has_option).map(|wish| (ONE_INTERFACE.to_owned(), wish.to_string()))
    }

    /// Returns the new label prefixes of the existing network; `None` if the network keeps its prefixes.
    ///
    /// The option always wins, also with the value `off`. A creation without the option ends only the discovery of the
    /// first creation: other prefixes may come from `pontoon network set`. Both results get a warning, because the
    /// file of this host can be outdated.
    fn changed_discovery(&self, existing: &Network, warnings: &mut Vec<Notice>) -> Option<LabelPrefixes> {
        let wanted = &self.request.discover;
        if *wanted == existing.discover {
            return None;
        }
        if !wanted.is_empty() || discover_option(self.written).is_some() {
            return Some(LabelPrefixes { prefixes: wanted.clone() });
        }

        let name = &existing.name;
        let list = existing.discover.join(",");
        let command = |value: &str| ShellCommand::new("pontoon network set").arg(name).option("--discover", value);

        if existing.discover != original_prefixes(existing) {
            warnings.push(kept_warning(existing, &format!("the discovery {list}"), &command("off")));
            return None;
        }

        warnings.push(Notice::new(
            format!(
                "network {name} has lost its discovery, because Docker has created the network again without the \
                 option {DISCOVER_OPTION}"
            ),
            format!("if a proxy needs the discovery, correct the network's definition, and run {}", command(&list)),
        ));
        Some(LabelPrefixes::default())
    }

    /// Returns a warning if the creation names a range or a reserved address that the existing network lacks.
    ///
    /// [`has_layout`] lets such a creation pass if no engine has described the subnet, as after `pontoon network create`.
    fn layout_warning(&self, state: &State, existing: &Network) -> Option<Notice> {
        let wanted = || self.written.subnets.iter();
        let mut ranges = wanted().filter_map(|subnet| subnet.ip_range.parse::<IpNet>().ok());
        let mut addresses = wanted().flat_map(|subnet| subnet.aux_addresses.values()).flat_map(|text| text.parse());

        let has_range =
            |range: IpNet| existing.subnets.iter().any(|own| own.ip_range.unwrap_or(own.cidr) == range.trunc());
        let is_reserved =
            |address| state.leases.get(&(existing.id, address)).is_some_and(|lease| lease.reserved_for.is_some());
        if ranges.all(has_range) && addresses.all(is_reserved) {
            return None;
        }

        let name = &existing.name;
        Some(Notice::new(
            format!(
                "network {name} ignores an ip-range or an aux-address, because the cluster already has the network \
                 without this setting"
            ),
            format!(
                "for the new setting, run docker compose down on all hosts, and then {}",
                ShellCommand::new("pontoon network rm").arg(name)
            ),
        ))
    }

    /// Checks that the creation agrees with the existing network in the settings that no network can change.
    fn check_fixed_settings(&self, existing: &Network) -> Result<(), Rejection> {
        let request = self.request;
        let has_family = |family| existing.subnets.iter().any(|subnet| Family::of(subnet.cidr.addr()) == family);
        let has_subnet = |wanted: &WantedSubnet| existing.subnets.iter().any(|subnet| subnet.cidr == wanted.cidr);

        let settings = [
            ("internal", request.internal == existing.internal),
            ("multicast", request.multicast == existing.multicast),
            ("IPv4", request.no_ipv4 != has_family(Family::V4)),
            ("IPv6", request.ipv6 == has_family(Family::V6)),
            ("subnet", request.subnets.iter().all(has_subnet)),
            ("vni", request.vni.is_none_or(|vni| vni == existing.vni)),
            ("ip-range or aux-address", self.written.subnets.iter().all(|subnet| has_layout(existing, subnet))),
        ];
        let changed: Vec<&str> = settings.iter().filter(|(_, is_equal)| !is_equal).map(|(name, _)| *name).collect();
        if changed.is_empty() {
            return Ok(());
        }

        let name = &existing.name;
        let message = format!("network {name} still exists in the cluster, and cannot change: {}", changed.join(", "));
        let hint = format!(
            "restore the old settings, and run docker compose down and up here; for the new settings, run docker compose \
             down on all hosts first; {} names what else keeps the old network",
            ShellCommand::new("pontoon network rm").arg(name)
        );
        Err(Rejection::new(Reason::NetworkInUse, message, hint))
    }
}

/// Returns the label prefixes with which an engine has first created a network. The copies in other engines repeat
/// these prefixes, also after a change of the discovery.
pub fn original_prefixes(network: &Network) -> Vec<String> {
    let text = network.written.as_ref().and_then(discover_option);

    // The driver has refused a creation with an invalid value.
    parse_prefixes(text.cloned().as_slice()).unwrap_or_default()
}

/// Returns the value of the option `discover`, whose key the driver takes in any case.
fn discover_option(written: &EngineSpec) -> Option<&String> {
    written.options.iter().find(|(key, _)| keyword(key) == DISCOVER_OPTION).map(|(_, value)| value)
}

/// Refuses discovery while a node is too old. The store would refuse too, but only after Docker has reported success.
fn check_discovery_level(state: &State, network: &Network) -> Result<(), Rejection> {
    if state.has_level(DISCOVERY) {
        return Ok(());
    }

    let message = format!("network {} cannot have discovery: pontoond is too old on a node", network.name);
    let hint = "upgrade pontoond on all nodes; pontoon node ls shows every node's version";
    Err(Rejection::new(Reason::FeatureLevelTooLow, message, hint))
}

/// Returns the warning that a network keeps a setting. `cure`: the command that gives the setting up.
fn kept_warning(network: &Network, setting: &str, cure: &ShellCommand) -> Notice {
    let name = &network.name;
    Notice::new(
        format!("network {name} keeps {setting}, although Docker has created the network again with another setting"),
        format!("correct the network's definition, or run {cure}"),
    )
}

/// Returns whether a network has the range and the reserved addresses of a subnet.
fn has_layout(existing: &Network, wanted: &WrittenSubnet) -> bool {
    let known = existing.written.iter().flat_map(|written| &written.subnets);

    known.filter(|known| known.subnet == wanted.subnet).all(|known| {
        (wanted.ip_range.is_empty() || known.ip_range == wanted.ip_range)
            && wanted.aux_addresses.iter().all(|(name, address)| known.aux_addresses.get(name) == Some(address))
    })
}
