//! Processes that only exchange heartbeats over gRPC and TLS: the least that an idle cluster costs on a machine.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use nix::unistd::Pid;
use pem::Pem;
use pontoon_store::{Cadence, Timing};
use pontoon_tests::lab::{Background, Cluster};
use tempfile::NamedTempFile;
use tokio::runtime::Builder;
use tokio::time::sleep_until;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

/// Port of the followers.
const PORT: u16 = 7399;
/// Name in the followers' certificate.
const NAME: &str = "follower";

/// Role of one process.
#[derive(Debug, Args)]
pub(crate) struct Role {
    /// PEM file with the certificate and the key of the followers
    identity: PathBuf,
    /// Addresses of the followers; without addresses, this process is a follower
    followers: Vec<IpAddr>,
}

/// A leader and two followers, which end when this value is dropped.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    processes: [Background; 3],
    _identity: NamedTempFile,
}

impl Heartbeats {
    /// Starts the leader on the first host, and the followers on the next two hosts.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        let (made, identity) = (rcgen::generate_simple_self_signed([NAME.to_owned()])?, NamedTempFile::new()?);
        let parts = [
            Pem::new("CERTIFICATE", made.cert.der().to_vec()),
            Pem::new("PRIVATE KEY", made.signing_key.serialize_der()),
        ];
        fs::write(&identity, pem::encode_many(&parts))?;
        let (program, file) = (env::current_exe()?.display().to_string(), identity.path().display().to_string());
        let (hosts, args) = (cluster.hosts(), ["heartbeats", &file]);
        let follower = |host: usize| Background::serve(&hosts[host].netns, &PORT.to_string(), &program, &args);
        let (second, third) = (follower(1)?, follower(2)?);
        let addresses = [1, 2].map(|host| hosts[host].address.to_string());
        let leader = Background::start(&hosts[0].netns, &program, &[args, [&addresses[0], &addresses[1]]].concat())?;
        Ok(Self { processes: [leader, second, third], _identity: identity })
    }

    /// Returns the ids of the leader and of a follower.
    pub(crate) fn pids(&self) -> [Pid; 2] {
        [0, 1].map(|at| self.processes[at].pid())
    }

    /// Ends the processes. Fails if a process has ended before: its figures would be too low.
    pub(crate) fn stop(mut self) -> Result<()> {
        ensure!(self.processes.iter_mut().all(Background::runs), "a process of the heartbeats has ended early");
        Ok(())
    }
}

/// Runs one process until an error. gRPC's reflection serves as the stream, because it needs no service of our own.
pub(crate) fn run(role: &Role) -> Result<()> {
    let pem = fs::read(&role.identity)?;
    // The beats must be counted from the start of the runtime, as in the daemon.
    let cadence = Cadence::default();
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        if role.followers.is_empty() {
            return follow(&pem).await;
        }
        try_join_all(role.followers.iter().map(|follower| lead(*follower, &pem, cadence))).await.map(drop)
    })
}

async fn follow(pem: &[u8]) -> Result<()> {
    let mut server = Server::builder().tls_config(ServerTlsConfig::new().identity(Identity::from_pem(pem, pem)))?;
    let service = tonic_reflection::server::Builder::configure().build_v1()?;
    Ok(server.add_service(service).serve((Ipv4Addr::UNSPECIFIED, PORT).into()).await?)
}

async fn lead(follower: IpAddr, pem: &[u8], cadence: Cadence) -> Result<()> {
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)).domain_name(NAME);
    let channel = Endpoint::from_shared(format!("https://{follower}:{PORT}"))?.tls_config(tls)?.connect().await?;
    let heartbeats = stream::repeat(()).then(move |()| async move {
        sleep_until(cadence.after(Timing::default().heartbeat * 2)).await;
        ServerReflectionRequest {
            host: String::new(),
            message_request: Some(MessageRequest::ListServices(String::new())),
        }
    });
    let mut answers = ServerReflectionClient::new(channel).server_reflection_info(heartbeats).await?.into_inner();
    loop {
        answers.message().await?.context("the follower has ended the stream")?;
    }
}
