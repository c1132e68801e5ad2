//! `pontoon network`.

use jiff::Timestamp;
use pontoon_proto::v1::{
    ConfigureNetworkRequest, CreateNetworkRequest, InspectNetworkRequest, LabelPrefixes, ListNetworksRequest, Network,
    NetworkView, ReadOptions, RemoveNetworkRequest, Reservation,
};
use pontoon_proto::value;

use super::{each, line};
use crate::args::{CreateArgs, LabelChange, NetworkCommand, Pair, SetArgs, accepts, map};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session, V0_2, V0_3};

pub(super) async fn run(command: &NetworkCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        NetworkCommand::Create(args) => create(args, session, output).await,
        NetworkCommand::Ls { filters, quiet, read } => list(filters, *quiet, (*read).into(), session, output).await,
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
        V0_2.added("--ipv4=false", !args.ipv4),
        V0_2.added("--encrypted", args.encrypted == Some(true)),
        V0_3.added("--description", args.description.is_some()),
        V0_3.added("--multicast", args.multicast),
        V0_3.added("--discover", has_prefix(&args.discover)),
        V0_3.added("a policy", args.labels.iter().any(|label| label.key == render::network::POLICY_LABEL)),
        V0_3.added("--mtu auto", args.mtu == Some(0)),
        V0_3.added("a subnet by its size", args.subnets.iter().any(|subnet| subnet.starts_with("0.0.0.0/"))),
        V0_3.added("another value than true in a label of Pontoon", args.labels.iter().any(is_new_switch)),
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
        labels: map(&args.labels),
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
    let answer = session.call(kind, &waiting, session.networks().create_network(request)).await?;

    output.warnings(&answer.warnings);
    output.warnings(mistaken_name(&args.name).as_slice());

    // An old daemon ignores unknown fields, and still answers with success.
    check_encrypted(args.encrypted, answer.network.as_ref())?;
    check_discovery(&args.discover, answer.network.as_ref())?;
    if args.multicast && answer.network.as_ref().is_some_and(|network| !network.multicast) {
        let consequence = format!("network {} exists, but has no multicast; remove the network", args.name);
        return Err(Failure::ignored(consequence));
    }

    output.message(&answer, || line(answer.network.as_ref().map_or(&args.name, |network| &network.name)))
}

/// Returns a warning for a name that the user may have meant as the value of an option, as in `--internal on`.
fn mistaken_name(name: &str) -> Option<String> {
    let is_switch = name.len() > 1 && value::switch(name).is_ok();
    is_switch
        .then(|| format!("{name:?} is the network's name; to give an option this value, add a name to the command"))
}

/// Checks that the daemon has understood a request for encryption.
fn check_encrypted(wanted: Option<bool>, network: Option<&Network>) -> Result<(), Failure> {
    match network.filter(|network| wanted == Some(true) && !network.encrypted) {
        Some(network) => Err(Failure::ignored(format!("network {} exists, but is not encrypted", network.name))),
        None => Ok(()),
    }
}

/// Checks that the daemon has understood a request for discovery.
fn check_discovery(wanted: &[String], network: Option<&Network>) -> Result<(), Failure> {
    match network.filter(|network| has_prefix(wanted) && network.discover.is_empty()) {
        Some(network) => Err(Failure::ignored(format!("network {} exists, but has no discovery", network.name))),
        None => Ok(()),
    }
}

/// Returns whether the values of `--discover` ask for discovery. The daemon checks the prefixes.
fn has_prefix(values: &[String]) -> bool {
    let is_off = |word: &str| value::switch(word) == Ok(false) || word.eq_ignore_ascii_case("none");
    !values.iter().flat_map(|text| text.split_whitespace()).all(is_off)
}

/// Returns whether a label of Pontoon is on, but in a form that version 0.2.0 reads as off.
fn is_new_switch(label: &Pair) -> bool {
    label.key == "pontoon.allow-routers" && label.value != "true" && value::switch(&label.value) == Ok(true)
}

fn reservation(pair: &Pair) -> Reservation {
    Reservation { name: pair.key.clone(), address: pair.value.clone() }
}

async fn list(
    filters: &[Pair],
    quiet: bool,
    read: ReadOptions,
    session: &Session,
    output: &Output,
) -> Result<(), Failure> {
    let request = ListNetworksRequest { read: Some(read) };
    let mut answer = session.call(Kind::READ, "listing networks", session.networks().list_networks(request)).await?;

    let passes = |network: &Network| {
        accepts(filters, &network.labels, &[("id", &network.id.to_string()), ("name", &network.name)])
    };
    answer.networks.retain(|view| view.network.iter().any(passes));

    output.freshness(answer.freshness.as_ref());
    output.message(&answer, || {
        if quiet {
            answer
                .networks
                .iter()
                .filter_map(|NetworkView { network, .. }| Some(line(&network.as_ref()?.name)))
                .collect()
        } else {
            render::network::list(&answer.networks, Timestamp::now())
        }
    })
}

async fn inspect(network: &str, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = InspectNetworkRequest { network: network.to_owned(), read: Some(read) };
    let waiting = format!("reading network {network}");
    let answer = session.call(Kind::READ, &waiting, session.networks().inspect_network(request)).await?;
    output.freshness(answer.freshness.as_ref());
    output.message(&answer, || render::network::inspect(&answer, Timestamp::now()))
}

async fn set(args: &SetArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let (set_labels, remove_labels) = LabelChange::split(&args.labels);
    let options = [
        V0_3.added("a policy", set_labels.contains_key(render::network::POLICY_LABEL)),
        V0_3.added("--discover", has_prefix(&args.discover)),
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

    check_encrypted(args.encrypted, answer.network.as_ref())?;
    check_discovery(&args.discover, answer.network.as_ref())?;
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
