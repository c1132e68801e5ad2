//! `pontoon network`.

use jiff::Timestamp;
use pontoon_proto::v1::{
    ConfigureNetworkRequest, CreateNetworkRequest, InspectNetworkRequest, LabelPrefixes, ListNetworksRequest, Network,
    ReadOptions, RemoveNetworkRequest, Reservation,
};
use pontoon_proto::value;

use super::policy::EGRESS_RULES;
use super::repeat::Creation;
use super::{each, line};
use crate::args::{CreateArgs, LabelChange, ListOptions, NetworkCommand, Pair, SetArgs, lists, map};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session, Symbol};

/// A daemon with this field knows the label of `--one-interface`.
const ONE_INTERFACE: Symbol = Symbol("InspectNetworkResponse.one_interface");

/// The label of a policy means nothing to a daemon without policies.
const POLICIES: Symbol = Symbol("PolicyService");

/// The release that has added this method also reads subnets by their size, and all forms of a switch in a label.
const NEWER_VALUES: Symbol = Symbol("ClusterService.ConfigurePools");

/// Name of a label for which [`is_new_switch`] holds, in an error message.
const NEW_SWITCH: &str = "another value than true in a label of Pontoon";

pub(super) async fn run(command: &NetworkCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        NetworkCommand::Create(args) => create(args, session, output).await,
        NetworkCommand::Ls { list: options, read } => list(options, (*read).into(), session, output).await,
        NetworkCommand::Inspect { networks, read } => {
            each(networks, output, async |network| inspect(network, (*read).into(), session, output).await).await;
            Ok(())
        }
        NetworkCommand::Set(args) => set(args, session, output).await,
        NetworkCommand::Rm { networks } => {
            each(networks, output, async |network| remove(network, session, output).await).await;
            Ok(())
        }
    }
}

async fn create(args: &CreateArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let options = [
        Symbol("CreateNetworkRequest.no_ipv4").needed_by("--ipv4=false", !args.ipv4),
        Symbol("CreateNetworkRequest.encrypted").needed_by("--encrypted", args.encrypted == Some(true)),
        Symbol("CreateNetworkRequest.description").needed_by("--description", args.description.is_some()),
        Symbol("CreateNetworkRequest.multicast").needed_by("--multicast", args.multicast),
        Symbol("CreateNetworkRequest.discover").needed_by("--discover", has_prefix(&args.discover)),
        ONE_INTERFACE.needed_by("--one-interface", args.one_interface == Some(true)),
        POLICIES.needed_by("a policy", args.labels.iter().any(|label| label.key == render::network::POLICY_LABEL)),
        EGRESS_RULES
            .needed_by("egress rules", args.labels.iter().any(|label| label.key == render::network::EGRESS_LABEL)),
        Symbol("CreateNetworkRequest.mtu_auto").needed_by("--mtu auto", args.mtu == Some(0)),
        NEWER_VALUES
            .needed_by("a subnet by its size", args.subnets.iter().any(|subnet| subnet.starts_with("0.0.0.0/"))),
        NEWER_VALUES.needed_by(NEW_SWITCH, args.labels.iter().any(|label| is_new_switch(&label.key, &label.value))),
    ];
    session.require(&options).await?;

    let request = CreateNetworkRequest {
        name: args.name.clone(),
        subnets: args.subnets.clone(),
        gateways: args.gateways.clone(),
        ip_ranges: args.ip_ranges.clone(),
        reservations: args.reservations.iter().map(reservation).collect(),
        mtu: args.mtu.unwrap_or_default(),
        vni: args.vni.unwrap_or_default(),
        internal: args.internal,
        labels: map(&args.labels).into_iter().chain(interface_label(args.one_interface)).collect(),
        ipv6: args.ipv6,
        no_ipv4: !args.ipv4,
        force: args.force,
        wait: args.wait,
        encrypted: args.encrypted,
        description: args.description.clone().unwrap_or_default(),
        mtu_auto: args.mtu == Some(0),
        multicast: args.multicast,
        discover: args.discover.clone(),
    };

    let waiting = format!("creating network {}", args.name);
    let kind = if args.wait { Kind::WORK } else { Kind::WRITE };
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.networks().create_network(request).await;
    let answer = creation.call(kind, &waiting, request, send).await?;

    output.warnings(&answer.warnings);
    output.warnings(mistaken_name(&args.name).as_slice());
    output.message(&answer, || line(answer.network.as_ref().map_or(&args.name, |network| &network.name)))
}

/// Returns the label that holds the value of `--one-interface`.
fn interface_label(is_on: Option<bool>) -> Option<(String, String)> {
    is_on.map(|is_on| ("pontoon.one-interface".to_owned(), is_on.to_string()))
}

/// Returns a warning for a name that the user may have meant as the value of an option, as in `--internal on`.
fn mistaken_name(name: &str) -> Option<String> {
    let is_switch = name.len() > 1 && value::switch(name).is_ok();
    is_switch
        .then(|| format!("{name:?} is the network's name; to give an option this value, add a name to the command"))
}

/// Returns whether the values of `--discover` ask for discovery. The daemon checks the prefixes.
fn has_prefix(values: &[String]) -> bool {
    let is_off = |word: &str| value::switch(word) == Ok(false) || word.eq_ignore_ascii_case("none");
    !values.iter().flat_map(|text| text.split_whitespace()).all(is_off)
}

/// Returns whether a label of Pontoon is on, but in a form that version 0.2.0 reads as off.
fn is_new_switch(key: &str, text: &str) -> bool {
    key == "pontoon.allow-routers" && text != "true" && value::switch(text) == Ok(true)
}

fn reservation(pair: &Pair) -> Reservation {
    Reservation { name: pair.key.clone(), address: pair.value.clone() }
}

async fn list(options: &ListOptions, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListNetworksRequest { read: Some(read) };
    let mut answer = session.call(Kind::READ, "listing networks", session.networks().list_networks(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.select(lists::NETWORKS.sieve(options), &mut answer.networks, render::network::facts);
    output.list(options, &answer, || render::network::list(&answer.networks, Timestamp::now()))
}

async fn inspect(network: &str, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = InspectNetworkRequest { network: network.to_owned(), read: Some(read) };
    let waiting = format!("reading network {network}");
    let answer = session.call(Kind::READ, &waiting, session.networks().inspect_network(request)).await?;
    output.freshness(answer.freshness.as_ref());
    output.message(&answer, || render::network::inspect(&answer, Timestamp::now()))
}

async fn set(args: &SetArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let (mut set_labels, remove_labels) = LabelChange::split(&args.labels);
    set_labels.extend(interface_label(args.one_interface));

    let options = [
        ONE_INTERFACE.needed_by("--one-interface", args.one_interface == Some(true)),
        POLICIES.needed_by("a policy", set_labels.contains_key(render::network::POLICY_LABEL)),
        EGRESS_RULES.needed_by("egress rules", set_labels.contains_key(render::network::EGRESS_LABEL)),
        NEWER_VALUES.needed_by(NEW_SWITCH, set_labels.iter().any(|(key, value)| is_new_switch(key, value))),
        Symbol("ConfigureNetworkRequest.discover").needed_by("--discover", has_prefix(&args.discover)),
    ];
    session.require(&options).await?;

    let request = ConfigureNetworkRequest {
        network: args.network.clone(),
        mtu: args.mtu,
        set_labels,
        remove_labels,
        description: args.description.clone(),
        encrypted: args.encrypted,
        force: args.force.clone(),
        detach: args.detach,
        discover: (!args.discover.is_empty()).then(|| LabelPrefixes { prefixes: args.discover.clone() }),
    };

    let kind = if args.encrypted.is_some() { Kind::WORK } else { Kind::WRITE };
    let waiting = format!("changing network {}", args.network);
    let answer = session.call(kind, &waiting, session.networks().configure_network(request)).await?;

    output.warnings(&answer.warnings);
    if answer.network.as_ref().is_some_and(has_skipped_encryption) {
        let warning = "containers on a skipped node send in clear until its daemon follows; see pontoon status";
        output.warnings(&[warning.into()]);
    }

    output.message(&answer, || line(answer.network.as_ref().map_or(&args.network, |network| &network.name)))
}

/// Returns whether the switch of a network to encryption does not wait for some node.
fn has_skipped_encryption(network: &Network) -> bool {
    network.encrypted && network.switch.as_ref().is_some_and(|switch| !switch.skipped.is_empty())
}

async fn remove(network: &str, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RemoveNetworkRequest { network: network.to_owned() };
    let waiting = format!("removing network {network}");
    let answer = session.call(Kind::WRITE, &waiting, session.networks().remove_network(request)).await?;
    output.message(&answer, || line(answer.network.as_ref().map_or(network, |network| &network.name)))
}
