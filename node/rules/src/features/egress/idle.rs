//! Well-formed egress rules that do not open what their writer expects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::policy::{Peers, PolicyRule, Target, Traffic};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::drops::exact_target;
use super::rights::{Destination, Permit, Rights};
use super::surroundings::{Surroundings, Zone};
use crate::cluster::notice::Notice;
use crate::containers::labels::allow_out::{self, OutRule};
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::containers::workloads::{describe, labelled, on_all_networks};

/// Usual names of a container's host, as with `--add-host NAME:host-gateway`.
const HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

/// Returns a warning for each such rule of the wanted networks, as far as the state shows the mistake.
pub fn notices(state: &State, is_wanted: impl Fn(&Network) -> bool) -> BTreeSet<Notice> {
    let is_wanted = |network| state.networks.get(&network).is_some_and(&is_wanted);
    let commands = state.rules.values().filter(|rule| is_wanted(rule.network));
    let mut found = BTreeSet::from_iter(commands.filter_map(|rule| of_command(state, rule)));

    for (endpoint, labels) in labelled(state) {
        if let Some(label) = labels.get(ALLOW_OUT_LABEL).filter(|_| endpoint.is_placed() && is_wanted(endpoint.network))
        {
            found.extend(of_label(state, endpoint, label));
        }
    }
    found
}

/// Returns the warning about the rule of a command.
pub fn of_command(state: &State, rule: &PolicyRule) -> Option<Notice> {
    let network = &state.networks.get(&rule.network)?.name;
    let opens_internet = |other: &PolicyRule| {
        other.out == Some(Target::Internet) && (other.from == rule.from || other.from == Peers::Any)
    };
    let has_internet = || state.rules_of(rule.network).any(opens_internet);
    let Notice { evidence, cure } = mistake(state, rule.out.as_ref()?, has_internet)?;

    let remove = ShellCommand::new("pontoon policy rm").arg(network).arg(rule.id);
    Some(Notice::new(format!("rule {} of network {network}: {evidence}", rule.id), format!("run {remove}, and {cure}")))
}

fn of_label(state: &State, endpoint: &Endpoint, label: &str) -> Vec<Notice> {
    let endpoints = Vec::from_iter(on_all_networks(state, endpoint));
    let place = format!("{}: label {ALLOW_OUT_LABEL}:", describe(state, endpoint));

    if endpoints.iter().all(|own| state.networks.get(&own.network).is_some_and(|network| network.internal)) {
        let cure = "add a network with a way out, or remove the label";
        return vec![
            Notice::new("no rule opens anything, because the container has only internal networks", cure).after(&place),
        ];
    }

    let has_internet = || Rights::of(state, &endpoints).permits.contains_key(&Target::Internet);
    let mistakes =
        allow_out::parse(label).flatten().filter_map(|OutRule { target, .. }| mistake(state, &target, has_internet));
    mistakes.map(|notice| notice.after(&place)).collect()
}

/// Returns the mistake in a target. `has_internet`: another rule of the same clients lets all names resolve.
fn mistake(state: &State, target: &Target, has_internet: impl Fn() -> bool) -> Option<Notice> {
    let notice = |why: &str, cure: &str| Some(Notice::new(format!("the target {target} {why}"), cure));
    let own_loopback = || notice("opens nothing, because each container has its own loopback", "allow the target host");

    match target {
        Target::Name(name) if name == "localhost" => own_loopback(),
        Target::Name(name) if HOST_NAMES.contains(&name.as_str()) => {
            notice("opens nothing, because no name opens the container's host", "allow the target host")
        }
        Target::Prefix(prefix) if prefix.addr().is_loopback() => own_loopback(),
        Target::Prefix(prefix) if prefix.prefix_len() == 0 && !has_internet() => {
            let halves = Vec::from_iter(prefix.subnets(1).ok()?.map(|half| Target::Prefix(half).to_string()));
            let cure = format!("allow the target internet, or else {} for addresses alone", halves.join(" and "));
            notice("opens all addresses, but lets no name resolve", &cure)
        }
        Target::Prefix(prefix) if prefix.addr().is_unspecified() && prefix.prefix_len() == prefix.max_prefix_len() => {
            notice("opens nothing, because no server has that address", "allow the target internet or host")
        }
        Target::Prefix(prefix) if let Some(network) = network_around(state, prefix) => notice(
            &format!("opens nothing, because it is within network {}", network.name),
            "connect the client to that network: within a network, no connection needs an egress rule",
        ),
        _ => None,
    }
}

fn network_around<'a>(state: &'a State, prefix: &IpNet) -> Option<&'a Network> {
    state.networks.values().find(|network| network.subnets.iter().any(|subnet| subnet.cidr.contains(prefix)))
}

/// Returns a warning for each rule with a name that has led a container only to closed addresses. `closed`: the
/// addresses of the names that have opened none.
pub(super) fn of_answers(
    container: &str,
    rights: &Rights,
    surroundings: &Surroundings,
    closed: BTreeMap<&String, Vec<IpAddr>>,
) -> Vec<Notice> {
    let mut found = BTreeMap::new();

    for (name, addresses) in closed {
        let names = [name.clone()];
        let destination =
            |address: &IpAddr| Destination { address: *address, zone: surroundings.zone(*address), names: &names };
        let open = || addresses.iter().flat_map(|address| rights.rules_at(destination(address)));

        for (target, permit) in rights.rules_of_name(name) {
            if let Some(to) = addresses.first().map(destination)
                && !open().any(|(_, other)| completes(other, permit))
            {
                // A container chooses the names below a wildcard, so each rule gets one warning.
                found.entry(target).or_insert_with(|| closed_answer(container, target, permit, to));
            }
        }
    }
    found.into_values().collect()
}

/// Returns whether a rule for an address opens a port of the rule for its name. A rule for ping only serves to let the
/// name resolve, as in a suggestion.
fn completes(of_address: &Permit, of_name: &Permit) -> bool {
    let is_open = |port: &Traffic| of_address.ports.iter().any(|open| open.covers(*port) || port.covers(*open));
    of_name.ports == [Traffic::Icmp] || of_name.ports.iter().any(is_open)
}

fn closed_answer(container: &str, target: &Target, permit: &Permit, to: Destination<'_>) -> Notice {
    let address = to.address;
    let exact = to.names.first().and_then(|name| exact_target(name));
    let name = exact.as_ref().map_or_else(|| "a name".to_owned(), Target::to_string);

    let ports = Vec::from_iter(permit.ports.iter().map(|port| port.to_string().replace("/tcp", ""))).join(",");
    let add = |target: Target| format!("if the container needs that address, add the rule {target}:{ports}");
    let by_address = Target::Prefix(address.into());

    let (kind, cure) = match to.zone {
        Zone::Host => ("of the container's host", add(Target::Host)),
        _ if address.is_loopback() || address.is_unspecified() => (
            "that never leaves the container",
            "correct the name at its name server, or in the host's /etc/hosts".into(),
        ),
        Zone::Reserved => ("that no name opens", add(by_address)),
        Zone::Private | Zone::Internet => ("that no wildcard opens", add(exact.unwrap_or(by_address))),
    };

    let rule = permit.rule.map_or_else(|| format!("label {ALLOW_OUT_LABEL}"), |id| format!("rule {id}"));
    let evidence = format!("the target {target} opens nothing for {name}, which leads to {address}, an address {kind}");
    Notice::new(format!("container {container}: {rule}: {evidence}"), cure)
}
