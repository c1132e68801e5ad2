//! Networks that a user creates in an engine although the cluster has a network with the name.
//!
//! Compose changes a network by a removal and a creation. The cluster keeps the network if another host uses it, so the
//! creation must change the cluster's network, or fail.

use std::collections::BTreeSet;

use pontoon_model::command::{ConfigureNetwork, CreateNetwork, WantedMtu, WantedSubnet};
use pontoon_model::encryption::Encryption;
use pontoon_model::object::{EngineSpec, Family, Labels, Network, WrittenSubnet};
use pontoon_model::policy::PolicyMode;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::containers::labels::keys::ALLOW_ROUTERS;
use crate::dataplane::guard::allows_routers;
use crate::features::{policy, preflight};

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

/// Effect of a creation on the existing network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Amendment {
    /// Command for the changed settings, if any.
    pub change: Option<ConfigureNetwork>,
    /// Warnings about protection that the creation lacks, and that the network keeps.
    pub warnings: Vec<String>,
}

impl Creation<'_> {
    /// Returns the effect of this creation on the existing network.
    ///
    /// A creation never takes protection away: the file of this host can be older than the file of another host, or
    /// than an administrator's command.
    ///
    /// # Errors
    ///
    /// A setting differs that no network can change, or the cluster cannot give the wanted protection.
    pub fn amend(&self, state: &State, existing: &Network) -> Result<Amendment, Rejection> {
        self.check_fixed_settings(existing)?;

        let mut set_labels = self.labels.clone();
        set_labels.retain(|key, value| existing.labels.get(key) != Some(value));

        let wanted = Network { labels: self.labels.clone(), ..existing.clone() };
        let network_set = || ShellCommand::new("pontoon network set").arg(&existing.name);
        let mut warnings = Vec::new();

        if strictness(wanted.policy()) < strictness(existing.policy()) {
            set_labels.remove(PolicyMode::LABEL);
            let cure = ShellCommand::new("pontoon policy mode").arg(&existing.name).arg(wanted.policy());
            warnings.push(kept_warning(existing, &format!("the policy mode {}", existing.policy()), &cure));
        }

        // A missing label is no wish: an administrator may have set the label with a command.
        let wants_routers = allows_routers(&wanted);
        let forbids_routers = !wants_routers && self.labels.contains_key(ALLOW_ROUTERS);
        if wants_routers != allows_routers(existing) && !forbids_routers {
            set_labels.remove(ALLOW_ROUTERS);
            let cure = network_set().option("--label", format!("{ALLOW_ROUTERS}={wants_routers}"));
            warnings.push(kept_warning(existing, &format!("{ALLOW_ROUTERS}={}", !wants_routers), &cure));
        }

        if existing.encrypted && !self.request.encrypted.unwrap_or(state.encryption() != Encryption::Off) {
            let cure = network_set().words("--encrypted=off");
            warnings.push(kept_warning(existing, "its encryption", &cure));
        }

        let encrypts = self.request.encrypted == Some(true) && !existing.encrypted;
        preflight::check_encryption(state, Some(encrypts), "omit the option encrypted")?;
        policy::check_level(state, &set_labels)?;

        let mtu = self.request.mtu.filter(|mtu| *mtu != existing.mtu);
        let has_changes = encrypts || mtu.is_some() || !set_labels.is_empty();
        let change = has_changes.then(|| ConfigureNetwork {
            network: existing.id,
            mtu: mtu.map(WantedMtu::Fixed),
            set_labels,
            remove_labels: Vec::new(),
            description: None,
            encrypted: encrypts.then_some(true),
            skip: BTreeSet::new(),
        });
        Ok(Amendment { change, warnings })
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

/// Returns the warning that a network keeps a protective setting. `cure`: the command that gives the setting up.
fn kept_warning(network: &Network, setting: &str, cure: &ShellCommand) -> String {
    let name = &network.name;
    format!(
        "network {name} keeps {setting}, although Docker has created the network again with another setting: \
         correct the network's definition, or run {cure}"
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

fn strictness(mode: PolicyMode) -> u8 {
    match mode {
        PolicyMode::Off => 0,
        PolicyMode::Audit => 1,
        PolicyMode::Enforce => 2,
    }
}
