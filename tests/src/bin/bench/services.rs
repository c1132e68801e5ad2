//! Cost of services and published ports, compared with direct connections, Docker's `-p` and Swarm's virtual address.

pub(crate) mod changes;

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use pontoon_proto::v1::CreateServiceRequest;
use pontoon_proto::v1::balancer_service_client::BalancerServiceClient;
use pontoon_tests::lab::{Cluster, Engine, EngineKind, IMAGE, Netns, Options, run_with};
use pontoon_tests::{Section, socket, wait_for};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::docker::swarm;
use crate::path::{PONTOON, only_switch};
use crate::route::{HEADER, READY, ROUNDS, Route, compare};

/// Number of concurrent requests that create services.
const CONCURRENCY: usize = 32;
/// File that exists while the kernel has IPVS.
const IPVS: &str = "/proc/net/ip_vs";

type Balancer = BalancerServiceClient<Channel>;

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let mut table = Vec::new();
    run_with(Options { hosts: 2, engines: vec![EngineKind::Suite("trixie"); 2], ..Options::default() }, |cluster| {
        cluster.form()?;
        only_switch(cluster.lan())?;
        let balancer = Balancer::new(runtime.block_on(socket::connect(&cluster.daemon(0).socket()))?);
        let with_services = |count: usize| {
            let network = format!("with{count}");
            let pair = Pair::on_new_network(cluster, &network)?;
            let address = runtime.block_on(create_services(&balancer, &network, count))?;
            anyhow::Ok((pair, address))
        };
        let (pair, service) = with_services(1)?;
        table = beside_direct(cluster, &pair, service)?;
        let mut sizes = vec![pair.route("1 service", service, 8002)?];
        for (name, count) in [("100 services", 100), ("1,000 services", 1000)] {
            let (pair, service) = with_services(count)?;
            sizes.push(pair.route(name, service, 8002)?);
        }
        table.extend(compare(("services on the network", sizes))?);
        table.extend(compare(("from outside", published(cluster)?))?);
        Ok(())
    })?;
    Ok(costs(table))
}

fn costs(rows: Vec<Vec<String>>) -> Section {
    Section {
        title: "Cost of a service and of a published port",
        how: format!(
            "Two hosts with Docker 26.1 and the fast path. The client and the only backend are containers on \
             different hosts; the outside client is behind a router. One thread has the sockets of both ends, so its \
             processor time covers the whole path. A round trip carries 64 bytes each way, and its processor time is \
             in nanoseconds. For the rate, the thread connects, accepts and closes both ends, without data; the rate \
             uses the wall clock. Medians of {ROUNDS} rounds in turn. A ratio is the row's time over that of its \
             group's first row, or Pontoon's time over Swarm's. Swarm's services have a row only on a kernel with IPVS."
        ),
        header: HEADER.to_vec(),
        rows,
    }
}

/// Creates the services `service1`, `service2` and so on, for the containers with the alias `backend`. Returns the
/// address of the last service, which is created after all others.
async fn create_services(balancer: &Balancer, network: &str, count: usize) -> Result<IpAddr> {
    let create = async |number: usize| {
        let request = CreateServiceRequest {
            name: format!("service{number}"),
            network: network.to_owned(),
            selector: vec!["alias=backend".to_owned()],
            ..CreateServiceRequest::default()
        };
        anyhow::Ok(balancer.clone().create_service(request).await?.into_inner())
    };
    stream::iter(1..count).map(&create).buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>().await?;
    let service = create(count).await?.service.and_then(|view| view.service).context("the answer has no service")?;
    Ok(service.addresses.first().context("the service has no address")?.parse()?)
}

/// A client on the first host, and a backend on the second host.
struct Pair {
    client: Netns,
    backend: Netns,
    /// Address of the backend.
    address: IpAddr,
}

impl Pair {
    fn on_new_network(cluster: &Cluster, network: &str) -> Result<Self> {
        let number = cluster.cli(0).run("network ls")?["networks"].as_array().map_or(0, Vec::len);
        cluster.cli(0).run(&format!("network create {network} --subnet 10.{}.0.0/20 --wait", 70 + number))?;
        let backend = format!("{network}-backend");
        start(cluster.engine(1), &backend, &format!("--net {network} --network-alias backend"))?;
        Self::with_backend(cluster, network, &backend)
    }

    /// Starts a client for a running backend.
    fn with_backend(cluster: &Cluster, network: &str, backend: &str) -> Result<Self> {
        let inspect = format!("inspect -f {{{{.NetworkSettings.Networks.{network}.IPAddress}}}} {backend}");
        Ok(Self {
            client: start(cluster.engine(0), &format!("{network}-client"), &format!("--net {network}"))?,
            backend: cluster.engine(1).netns(backend)?,
            address: cluster.engine(1).docker(&inspect)?.parse()?,
        })
    }

    fn route(&self, name: &'static str, address: IpAddr, port: u16) -> Result<Route> {
        Route::open(name, &self.client, &self.backend, (address, port).into())
    }

    fn direct(&self, name: &'static str) -> Result<Route> {
        self.route(name, self.address, 8000)
    }
}

/// Starts a container and returns its namespace.
fn start(engine: &Engine, name: &str, options: &str) -> Result<Netns> {
    engine.docker(&format!("run -d --name {name} {options} {IMAGE}"))?;
    engine.netns(name)
}

/// Returns the rows that compare a service with direct connections and with Swarm.
fn beside_direct(cluster: &Cluster, pair: &Pair, service: IpAddr) -> Result<Vec<Vec<String>>> {
    let (theirs, virtual_address) = swarm_service(cluster)?;
    let own = vec![
        pair.direct("direct, same client")?,
        pair.route("through a service", service, 8001)?,
        Pair::on_new_network(cluster, "plain")?.direct("direct, network without services")?,
    ];
    let mut rows = compare(("from a container", own))?;
    rows.extend(compare(("direct", vec![pair.direct(PONTOON)?, theirs.direct("Swarm")?]))?);

    if Path::new(IPVS).exists() {
        let balanced = vec![pair.route(PONTOON, service, 8001)?, theirs.route("Swarm", virtual_address, 8001)?];
        rows.extend(compare(("through a service", balanced))?);
    }
    Ok(rows)
}

/// Creates a Swarm service with one task, and a client. Also returns the virtual address.
fn swarm_service(cluster: &Cluster) -> Result<(Pair, IpAddr)> {
    swarm(cluster)?;
    let engine = cluster.engine(1);
    let options = "--detach --no-resolve-image --network swarm --constraint node.hostname==h2";
    cluster.engine(0).docker(&format!("service create --name theirs {options} {IMAGE}"))?;
    let task = wait_for("Swarm's task", READY, || {
        engine.docker("ps -q -f name=theirs")?.lines().next().map(str::to_owned).context("the task does not run")
    })?;
    let service = engine.get("/services/theirs")?;
    let prefix = service["Endpoint"]["VirtualIPs"][0]["Addr"].as_str().and_then(|prefix| prefix.split_once('/'));
    let (address, _) = prefix.with_context(|| format!("no virtual address in {service}"))?;
    Ok((Pair::with_backend(cluster, "swarm", &task)?, address.parse()?))
}

/// Returns the routes from the outside host to containers of the second host.
fn published(cluster: &Cluster) -> Result<Vec<Route>> {
    let (cli, engine) = (cluster.cli(0), cluster.engine(1));
    engine.docker("network create own-bridge")?;
    let theirs = start(engine, "mapped", "--net own-bridge -p 8000:8000/tcp -p 8000:8000/udp")?;
    cli.run("network create edge --subnet 10.69.0.0/24 --wait")?;
    let ours = start(engine, "published", "--net edge")?;
    cli.run("service create published --network edge")?;
    cli.run("publish add published 8001/tcp 8001/udp 8002/tcp 8002/udp")?;
    let route = |name, backend, host: usize, port: u16| {
        Route::open(name, cluster.outside(), backend, (cluster.hosts()[host].address, port).into())
    };
    Ok(vec![
        route("Docker's `-p`, user's bridge", &theirs, 1, 8000)?,
        route("published port, backend on the host", &ours, 1, 8001)?,
        route("published port, backend on another host", &ours, 0, 8002)?,
    ])
}
