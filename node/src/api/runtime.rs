//! The calls of the plugins for podman and CNI.

use std::path::Path;
use std::sync::Arc;

use pontoon_proto::v1::runtime_service_server::RuntimeService;
use pontoon_proto::{NAME_SERVER, v1};
use pontoon_rules::containers::engine_ports::EnginePorts;
use pontoon_rules::containers::labels::keys::PREFIX;
use pontoon_rules::containers::labels::meaning::check_labels;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::table::ContainerNames;
use pontoon_store::model::object::{Endpoint, Labels, Placement, Sandbox};
use pontoon_store::model::owner::Runtime;
use pontoon_store::model::rejection::Reason;
use tonic::{Request, Response, Status};

use super::endpoint::{parse_addresses, parse_mac, refuse_overlay};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::member::endpoints::attach::netns_error;
use crate::requests::{origin, run_to_completion};
use crate::runtime::{Departures, Interface, NewContainer};
use crate::{cni, kernel, podman, runtime};

/// Runtime service of the admin API.
#[derive(Debug)]
pub(crate) struct Runtimes {
    daemon: Arc<Daemon>,
    departures: Departures,
}

impl Runtimes {
    pub(crate) fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon, departures: Departures::default() }
    }

    /// Returns the member. At a boot, an engine can call before the daemon has resumed its membership.
    async fn member(&self) -> Result<Arc<Member>, DaemonError> {
        self.daemon.settled().await;
        self.daemon.member()
    }
}

#[tonic::async_trait]
impl RuntimeService for Runtimes {
    async fn start_container(
        &self,
        request: Request<v1::StartContainerRequest>,
    ) -> Result<Response<v1::StartContainerResponse>, Status> {
        let daemon = self.daemon.clone();
        let member = self.member().await?;

        let servers = request.metadata().get_all(NAME_SERVER).into_iter().filter_map(|value| value.to_str().ok());
        let servers = servers.map(str::to_owned).collect();

        let answer =
            run_to_completion(async move { start(&daemon, &member, request.into_inner(), servers).await }).await;
        if answer.as_ref().is_err_and(DaemonError::is_unanswered) {
            self.daemon.engine.quorum.record_refusal();
        }
        Ok(Response::new(answer?))
    }

    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Result<Response<v1::StopContainerResponse>, Status> {
        let interface = parse_interface(request.into_inner().interface)?;

        if let Ok(member) = self.member().await {
            run_to_completion(async move { runtime::stop(&member, &interface).await }).await?;
        }
        Ok(Response::new(v1::StopContainerResponse {}))
    }

    async fn stop_container_at_end(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Result<Response<v1::StopContainerResponse>, Status> {
        let interface = parse_interface(request.into_inner().interface)?;

        if let Ok(member) = self.member().await {
            run_to_completion(self.departures.clone().stop_at_end(member, interface)).await?;
        }
        Ok(Response::new(v1::StopContainerResponse {}))
    }

    async fn check_container(
        &self,
        request: Request<v1::CheckContainerRequest>,
    ) -> Result<Response<v1::CheckContainerResponse>, Status> {
        let request = request.into_inner();
        let interface = parse_interface(request.interface)?;
        let sandbox = open_sandbox(&self.daemon, &request.netns)?;

        let member = self.member().await?;
        let endpoint = runtime::check(&member, &interface, &sandbox).await?;
        Ok(Response::new(v1::CheckContainerResponse { addresses: prefixes(&member, &endpoint) }))
    }

    async fn collect_containers(
        &self,
        request: Request<v1::CollectContainersRequest>,
    ) -> Result<Response<v1::CollectContainersResponse>, Status> {
        let request = request.into_inner();

        if let Ok(member) = self.member().await {
            runtime::collect(&self.daemon, &member, Runtime::Cni, &request.network, &request.container_ids).await?;
        }
        Ok(Response::new(v1::CollectContainersResponse {}))
    }

    async fn check_network(
        &self,
        request: Request<v1::CheckNetworkRequest>,
    ) -> Result<Response<v1::CheckNetworkResponse>, Status> {
        let member = self.member().await?;

        runtime::usable_network(&self.daemon, &member, &request.get_ref().network).await?;
        Ok(Response::new(v1::CheckNetworkResponse {}))
    }

    async fn create_podman_network(
        &self,
        request: Request<v1::CreatePodmanNetworkRequest>,
    ) -> Result<Response<v1::CreatePodmanNetworkResponse>, Status> {
        let origin = origin(&request);
        let daemon = self.daemon.clone();
        let member = self.member().await?;
        member.containers.note_runtime();

        let wanted = request.into_inner().network;
        let work = async move { podman::create_network(&daemon, &member, &wanted, origin.as_ref()).await };
        Ok(Response::new(v1::CreatePodmanNetworkResponse { network: run_to_completion(work).await? }))
    }
}

async fn start(
    daemon: &Daemon,
    member: &Member,
    request: v1::StartContainerRequest,
    name_servers: Vec<String>,
) -> Result<v1::StartContainerResponse, DaemonError> {
    let interface = parse_interface(request.interface)?;
    let _turn = interface.take_turn(member).await;

    let Interface { runtime, network, container_id: id, ifname } = interface;
    let placement = Placement { sandbox: open_sandbox(daemon, &request.netns)?, ifname };
    let ports = EnginePorts::requested(&request.ports)?;
    let mac = (!request.mac.is_empty()).then(|| parse_mac(&request.mac)).transpose()?;
    let addresses = distinct(parse_addresses(&request.addresses)?);
    let network = runtime::usable_network(daemon, member, &network).await?;

    let mut described = match runtime {
        Runtime::Podman => podman::describe(member, &id, &request.name).await,
        _ => cni::describe(member, &id, &network.name).await?,
    };
    let name = Some(request.name).filter(|name| !name.is_empty()).or(described.name).unwrap_or_else(|| id.clone());
    let aliases = distinct([request.aliases, described.aliases].concat());

    check_labels(&member.replica(), &name, &own_labels(&request.labels))?;
    described.record.add_labels(request.labels);
    if runtime == Runtime::Podman {
        podman::check_project(member, &network, &id, &described.record.labels)?;
    }
    if runtime == Runtime::Cni {
        cni::add_servers(member, &id, network.id, &mut described.record, name_servers);
    }

    let names = ContainerNames { id, name, aliases };
    let new = NewContainer {
        runtime,
        names,
        placement,
        addresses,
        mac,
        ports,
        record: described.record,
        health: described.health,
    };
    let endpoint = runtime::start(daemon, member, &network, new).await?;

    Ok(v1::StartContainerResponse {
        addresses: prefixes(member, &endpoint),
        mac: endpoint.mac.to_string(),
        mtu: network.mtu,
    })
}

/// Returns Pontoon's labels in their stored form. The other labels stay on this host, and so have no limits.
fn own_labels(given: &Labels) -> Labels {
    let mut labels = ContainerLabels::new(given.clone(), |_, _| false).effective;
    labels.retain(|key, _| key.starts_with(PREFIX));
    labels
}

fn distinct<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items.dedup();
    items
}

fn parse_interface(interface: Option<v1::ContainerInterface>) -> Result<Interface, DaemonError> {
    let interface = interface.unwrap_or_default();
    let runtime = match interface.runtime() {
        v1::Runtime::Podman => Some(Runtime::Podman),
        v1::Runtime::Cni => Some(Runtime::Cni),
        v1::Runtime::Unspecified => None,
    };

    let v1::ContainerInterface { network, container_id, ifname, .. } = interface;
    let runtime = runtime.filter(|_| !container_id.is_empty()).ok_or_else(|| {
        DaemonError::new(Reason::InvalidName, "the request names no container", "set runtime and container_id")
    })?;
    Ok(Interface { runtime, network, container_id, ifname })
}

/// Opens the namespace of a container. In the host's namespace, a start would take over the names of the whole host.
fn open_sandbox(daemon: &Daemon, netns: &str) -> Result<Sandbox, DaemonError> {
    let refuse = |why: &str| {
        let hint = "use the absolute path of a container's network namespace";
        Err(DaemonError::new(ErrorKind::InvalidNetns, format!("cannot use the namespace {netns:?}: {why}"), hint))
    };
    if !Path::new(netns).is_absolute() {
        return refuse("the path is relative");
    }

    let sandbox = kernel::sandbox(netns).map_err(|error| netns_error(netns, &error))?;
    if sandbox.key == kernel::sandbox(&Sandbox::host().netns)?.key {
        return refuse("it is the host's own");
    }
    refuse_overlay(&daemon.config.names(), netns).map(|()| sandbox)
}

/// Returns the addresses of an endpoint with the lengths of their subnets.
fn prefixes(member: &Member, endpoint: &Endpoint) -> Vec<String> {
    let view = member.view();
    let subnets = view.networks.get(&endpoint.network).into_iter().flat_map(|network| &network.subnets);

    endpoint
        .addresses
        .iter()
        .zip(subnets)
        .map(|(address, subnet)| format!("{address}/{}", subnet.cidr.prefix_len()))
        .collect()
}
