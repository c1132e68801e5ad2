//! Networks and leases in the admin API.

mod engines;

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_proto::v1::network_service_server::NetworkService;
use pontoon_proto::{v1, value};
use pontoon_rules::engine::is_placeholder;
use pontoon_rules::features::{one_interface, preflight};
use pontoon_store::model::command::{Command, CreateNetwork, Outcome, WantedSubnet};
use pontoon_store::model::discovery;
use pontoon_store::model::id::Vni;
use pontoon_store::model::object::{Family, Labels, Lease, LeaseState, Network};
use pontoon_store::model::rejection::{Reason, Rejection};
use pontoon_store::model::state::State;
use tonic::{Request, Response, Status};

use self::engines::RunningEngines;
use super::responder;
use super::status::data_paths;
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::features::encryption::api;
use crate::member::containers::removal;
use crate::member::read::ReadExtent;
use crate::member::{Member, objects};
use crate::requests;
use crate::requests::origin;
use pontoon_rules::cluster::differences::check_network;
use pontoon_store::model::admin::Origin;

/// Creates a network, and then sets what `CreateNetwork` has no fields for.
async fn create(
    member: &Member,
    wanted: CreateNetwork,
    mtu_auto: bool,
    description: Option<String>,
    origin: Option<&Origin>,
) -> Result<Network, DaemonError> {
    let network = expect_network(member.propose(Command::CreateNetwork(wanted), origin).await?)?;
    if !mtu_auto && description.is_none() {
        return Ok(network);
    }

    // MTU 0 means automatic.
    let mtu = mtu_auto.then_some(0);
    let settings = v1::ConfigureNetwork { network: network.id.0, mtu, description, ..Default::default() };
    expect_network(member.propose(Command::ConfigureNetwork(settings.into()), origin).await?)
}

/// Network service of the admin API.
#[derive(Debug)]
pub struct Networks(pub Arc<Daemon>);

#[tonic::async_trait]
impl NetworkService for Networks {
    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> Result<Response<v1::CreateNetworkResponse>, Status> {
        let origin = origin(&request);
        let member = self.0.member()?;
        let may_repeat = requests::may_repeat(&member, &request).await;
        let request = request.into_inner();

        let wait = request.wait;
        let mtu_auto = request.mtu_auto && request.mtu == 0;
        let description = Some(request.description.clone()).filter(|text| !text.is_empty());
        let wanted = parse_create(request)?;

        // A second command sets the description, so check the text before the network exists.
        if let Some(description) = &description {
            Network::check_description(description).map_err(DaemonError::from)?;
        }
        check_policy(&member, &wanted.labels)?;
        let mut warnings = creation_warnings(&member.replica(), &wanted);

        // The reports come first, so that the cluster compares each subnet with the newest routes and networks.
        let engines = if wait {
            Some(RunningEngines::ask_all(&self.0, &member).await)
        } else {
            responder::report_engine(&self.0, &member).await;
            None
        };

        let existing = member.replica().network_named(&wanted.name).filter(|_| may_repeat).cloned();
        let network = match &existing {
            Some(network) => {
                check_network(&member.replica(), network, &wanted, mtu_auto, description.as_deref())
                    .map_err(DaemonError::from)?;
                network.clone()
            }
            None => create(&member, wanted, mtu_auto, description, origin.as_ref()).await?,
        };

        warnings.extend(crate::features::encryption::api::creation_warnings(&member.replica(), &network));
        if let Some(engines) = engines {
            warnings.extend(engines.wait_for(&self.0, &member, &network).await?);
        }

        let answer = Response::new(v1::CreateNetworkResponse { network: Some((&network).into()), warnings });
        Ok(if existing.is_some() { requests::unchanged(answer) } else { answer })
    }

    async fn list_networks(
        &self,
        request: Request<v1::ListNetworksRequest>,
    ) -> Result<Response<v1::ListNetworksResponse>, Status> {
        let member = self.0.member()?;
        let (basis, counts) = member.read_counts(request.into_inner().read).await;
        let state = basis.state(&member);

        let networks = state.networks.values().filter(|network| !is_placeholder(&state, network)).map(|network| {
            let view = objects::network(&state, network);
            v1::NetworkView { endpoints: counts.get(&network.id).copied().unwrap_or(view.endpoints), ..view }
        });
        Ok(Response::new(v1::ListNetworksResponse { networks: networks.collect(), freshness: Some(basis.of(&state)) }))
    }

    async fn inspect_network(
        &self,
        request: Request<v1::InspectNetworkRequest>,
    ) -> Result<Response<v1::InspectNetworkResponse>, Status> {
        let request = request.into_inner();
        let member = self.0.member()?;
        let basis = member.read(request.read, ReadExtent::Network(&request.network)).await;
        let state = basis.state(&member);
        let network = objects::find_network(&state, &request.network)?;

        let endpoints = objects::endpoints(&state, state.containers_of_network(network.id));
        let leases = state.leases_of_network(network.id);
        let reserved = leases.filter(|lease| lease.state == LeaseState::Reserved);

        Ok(Response::new(v1::InspectNetworkResponse {
            network: Some(network.into()),
            one_interface: one_interface::is_wanted(network),
            endpoints: objects::with_dead_hosts(&member, endpoints),
            waiting_for: api::names(&state, network.switch.iter().flat_map(|switch| &switch.waiting)),
            data_path: data_paths(&member, &state).into_iter().find(|path| path.network == network.name),
            reserved: reserved.map(|lease| objects::lease(&state, lease)).filter_map(|view| view.lease).collect(),
            freshness: Some(basis.of(&state)),
        }))
    }

    async fn configure_network(
        &self,
        request: Request<v1::ConfigureNetworkRequest>,
    ) -> Result<Response<v1::ConfigureNetworkResponse>, Status> {
        let member = self.0.member()?;
        let origin = origin(&request);
        let request = request.into_inner();

        let warnings = label_warnings(&request.set_labels);
        check_policy(&member, &request.set_labels)?;
        let discover = request.discover.as_ref().map(parse_discover).transpose()?;

        let write = async |deadline| {
            let v1::ConfigureNetworkRequest { network, mtu, set_labels, remove_labels, description, encrypted, .. } =
                request.clone();
            let skipped_nodes = api::find_nodes(&member.replica(), &request.force)?;
            let skip = skipped_nodes.iter().map(|node| node.0).collect();
            let network = objects::find_network(&member.replica(), &network)?.id.0;

            let discover = discover.clone();
            let wanted = v1::ConfigureNetwork {
                network,
                mtu,
                set_labels,
                remove_labels,
                description,
                encrypted,
                skip,
                discover,
            };
            member.propose_until(deadline, Command::ConfigureNetwork(wanted.into()), origin.as_ref()).await
        };
        let mut network = expect_network(member.write_named(&request.network, write).await?)?;

        if request.encrypted.is_some() && !request.detach {
            network = api::switched(&member, &network).await?;
        }
        Ok(Response::new(v1::ConfigureNetworkResponse { network: Some((&network).into()), warnings }))
    }

    async fn remove_network(
        &self,
        request: Request<v1::RemoveNetworkRequest>,
    ) -> Result<Response<v1::RemoveNetworkResponse>, Status> {
        let member = self.0.member()?;
        let origin = origin(&request);
        let wanted = request.into_inner().network;

        let write = async |deadline| {
            let network = objects::find_network(&member.replica(), &wanted)?.id;
            let silent = removal::silent_holders(&member, &self.0.slot, network).await;
            removal::remove(&member, deadline, network, &silent, origin.as_ref()).await
        };
        let network = expect_network(member.write_named(&wanted, write).await?)?;
        Ok(Response::new(v1::RemoveNetworkResponse { network: Some((&network).into()) }))
    }

    async fn list_leases(
        &self,
        request: Request<v1::ListLeasesRequest>,
    ) -> Result<Response<v1::ListLeasesResponse>, Status> {
        let request = request.into_inner();
        let member = self.0.member()?;
        let basis = member.read(request.read, ReadExtent::Network(&request.network)).await;

        let state = basis.state(&member);
        let leases = select_leases(&state, &request)?;
        let leases = objects::leases_with_dead_hosts(&member, leases);
        Ok(Response::new(v1::ListLeasesResponse { leases, freshness: Some(basis.of(&state)) }))
    }

    async fn inspect_lease(
        &self,
        request: Request<v1::InspectLeaseRequest>,
    ) -> Result<Response<v1::InspectLeaseResponse>, Status> {
        let request = request.into_inner();
        let address: IpAddr = parse_address("an address", Reason::InvalidAddress, &request.address)?;
        let member = self.0.member()?;

        // An observer fetches only the objects of the address's network.
        let network = network_with(&member.view(), address).map(|network| network.name.clone());
        let basis = member.read(request.read, ReadExtent::Network(&network.unwrap_or_default())).await;

        let state = basis.state(&member);
        let lease = find_lease(&state, address)?;
        Ok(Response::new(v1::InspectLeaseResponse {
            lease: objects::leases_with_dead_hosts(&member, vec![objects::lease(&state, lease)]).pop(),
            freshness: Some(basis.of(&state)),
        }))
    }
}

fn expect_network(outcome: Outcome) -> Result<Network, DaemonError> {
    match outcome {
        Outcome::Network(network) => Ok(network),
        other => Err(DaemonError::unexpected(&other)),
    }
}

/// Refuses labels that set a policy or an egress mode while a node would ignore them.
fn check_policy(member: &Member, labels: &Labels) -> Result<(), DaemonError> {
    let checked = pontoon_rules::features::policy::check_level(&member.replica(), labels);
    checked.map_err(|refused| DaemonError::new(ErrorKind::FeatureLevel, refused.message, refused.hint))
}

/// Returns the reasons why a new network may be of no use. They are no refusals, because releases have accepted such
/// networks.
fn creation_warnings(state: &State, wanted: &CreateNetwork) -> Vec<String> {
    let name = &wanted.name;
    let mut warnings = label_warnings(&wanted.labels);

    if preflight::check_name(name).is_err() {
        warnings.push(format!(
            "Docker reserves the name {name}, so only pontoon attach can use the network; use another name for Docker"
        ));
    }
    if let Err(Rejection { hint, .. }) = preflight::check_encryption(state, wanted.encrypted, "--encrypted=off") {
        warnings.push(format!("no node has WireGuard, so the encrypted network {name} refuses all containers; {hint}"));
    }
    warnings
}

/// Returns a warning about a label without effect.
fn label_warnings(labels: &Labels) -> Vec<String> {
    let warning = |wrong: Rejection| format!("{}, and has no effect; {}", wrong.message, wrong.hint);
    Vec::from_iter(preflight::check_labels(labels).err().map(warning))
}

/// Returns the network that contains an address. Subnets do not overlap.
fn network_with(state: &State, address: IpAddr) -> Option<&Network> {
    state.networks.values().find(|network| network.subnets.iter().any(|subnet| subnet.cidr.contains(&address)))
}

/// Returns the lease of an address.
fn find_lease(state: &State, address: IpAddr) -> Result<&Lease, DaemonError> {
    let network = network_with(state, address);
    let not_found = |message| {
        let hint = "pontoon lease ls lists the leases; pontoon network ls lists the subnets";
        DaemonError::new(ErrorKind::LeaseNotFound, message, hint)
    };

    let Some(network) = network else {
        return Err(not_found(format!("no network has a subnet with the address {address}")));
    };

    state.leases.get(&(network.id, address)).ok_or_else(|| {
        not_found(format!("address {address} of network {:?} has no lease, and never had one", network.name))
    })
}

/// Returns the leases that match the request, sorted by network and address.
fn select_leases(state: &State, request: &v1::ListLeasesRequest) -> Result<Vec<v1::LeaseView>, DaemonError> {
    let network = match request.network.as_str() {
        "" => None,
        name => Some(objects::find_network(state, name)?.id),
    };
    let node = match request.node.as_str() {
        "" => None,
        name => Some(objects::find_node(state, name)?.id),
    };

    let wanted = v1::LeaseState::try_from(request.state).unwrap_or(v1::LeaseState::Unspecified);
    let has_state = |lease: &v1::Lease| match wanted {
        v1::LeaseState::Unspecified => !matches!(lease.state(), v1::LeaseState::Free | v1::LeaseState::Spare),
        wanted => lease.state() == wanted,
    };

    let unused = if wanted == v1::LeaseState::Spare { objects::unused_leases(state) } else { Vec::new() };
    let leases = state.leases.values().chain(&unused);
    let leases = leases.filter(|lease| network.is_none_or(|id| lease.network == id));
    let leases = leases.filter(|lease| node.is_none_or(|id| lease.node == Some(id)));
    let views = leases.map(|lease| objects::lease(state, lease));
    Ok(views.filter(|view| view.lease.as_ref().is_some_and(has_state)).collect())
}

/// Parses an address in a request. The error names the field and the value, and gives an example.
fn parse_address(what: &str, reason: Reason, text: &str) -> Result<IpAddr, DaemonError> {
    let hint = "use a value such as 10.0.0.2 or fd00::2";
    value::address(text).ok_or_else(|| DaemonError::new(reason, format!("{text:?} is not {what}"), hint))
}

/// Parses the prefixes in a field of a request.
fn parse_prefixes(what: &str, reason: Reason, texts: &[String]) -> Result<Vec<IpNet>, DaemonError> {
    let invalid = |text| DaemonError::new(reason, format!("{text:?} is not {what}"), "use a value such as 10.0.0.0/24");
    texts.iter().map(|text| value::trimmed(text).parse().map_err(|_| invalid(text))).collect()
}

fn parse_create(request: v1::CreateNetworkRequest) -> Result<CreateNetwork, DaemonError> {
    let subnets = parse_subnets(&request)?;
    let reservations = request.reservations.iter().map(|reservation| {
        let address = parse_address("an address", Reason::InvalidAddress, &reservation.address)?;
        Ok((reservation.name.clone(), address))
    });
    let reservations = reservations.collect::<Result<_, DaemonError>>()?;
    let vni = if request.vni == 0 { None } else { Some(parse_vni(request.vni)?) };

    Ok(CreateNetwork {
        subnets,
        reservations,
        name: request.name,
        mtu: (request.mtu != 0).then_some(request.mtu),
        vni,
        internal: request.internal,
        labels: request.labels,
        ipv6: request.ipv6,
        no_ipv4: request.no_ipv4,
        force: request.force,
        engine: None,
        encrypted: request.encrypted,
        multicast: request.multicast,
        discover: discovery::parse_prefixes(&request.discover)?,
    })
}

/// Parses label prefixes before the write, so that the log gets no invalid text.
fn parse_discover(typed: &v1::LabelPrefixes) -> Result<v1::LabelPrefixes, DaemonError> {
    Ok(v1::LabelPrefixes { prefixes: discovery::parse_prefixes(&typed.prefixes)? })
}

fn parse_vni(number: u32) -> Result<Vni, DaemonError> {
    Vni::new(number).ok_or_else(|| {
        let message = format!("VNI {number} is out of range");
        DaemonError::new(ErrorKind::InvalidVni, message, format!("use a number from 1 to {}", Vni::MAX))
    })
}

/// Parses the subnets, and assigns gateways and ranges to them by address family.
fn parse_subnets(request: &v1::CreateNetworkRequest) -> Result<Vec<WantedSubnet>, DaemonError> {
    let gateways: Vec<IpAddr> = request
        .gateways
        .iter()
        .map(|text| parse_address("a gateway", Reason::InvalidGateway, text))
        .collect::<Result<_, _>>()?;
    let ranges: Vec<IpNet> = parse_prefixes("a range", Reason::InvalidRange, &request.ip_ranges)?;
    let cidrs: Vec<IpNet> = parse_prefixes("a subnet", Reason::InvalidSubnet, &request.subnets)?;

    let families: Vec<Family> = cidrs.iter().map(|cidr| Family::of(cidr.addr())).collect();
    one_per_family("gateway", Reason::InvalidGateway, &gateways, Family::of, &families)?;
    one_per_family("range", Reason::InvalidRange, &ranges, |range| Family::of(range.addr()), &families)?;

    let subnets = cidrs.iter().zip(&families).map(|(cidr, family)| WantedSubnet {
        cidr: *cidr,
        gateway: gateways.iter().copied().find(|gateway| Family::of(*gateway) == *family),
        ip_range: ranges.iter().copied().find(|range| Family::of(range.addr()) == *family),
    });
    Ok(subnets.collect())
}

/// Checks that each value has the address family of a subnet, and that no family has two values.
fn one_per_family<T: Copy + ToString>(
    what: &str,
    reason: Reason,
    values: &[T],
    family: impl Fn(T) -> Family,
    subnets: &[Family],
) -> Result<(), DaemonError> {
    for (index, value) in values.iter().enumerate() {
        let text = value.to_string();
        if values[..index].iter().any(|earlier| family(*earlier) == family(*value)) {
            let message = format!("{what} {text} is the second {what} of its address family");
            return Err(DaemonError::new(reason, message, format!("use one {what} for each subnet")));
        }

        if !subnets.contains(&family(*value)) {
            let message = format!("no subnet has the address family of {what} {text}");
            return Err(DaemonError::new(reason, message, "add a subnet of this family with --subnet"));
        }
    }
    Ok(())
}
