//! Listeners of the daemon: the admin socket, the plugin socket, the discovery socket, the peer port, the status page
//! and the metrics port.

mod authority;

use std::fs::Permissions;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use nix::sys::socket::sockopt::{AcceptConn, IpFreebind, SockType as TypeOf, TcpMaxSeg};
use nix::sys::socket::{SockType, getsockopt, setsockopt};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Group, chown};
use pontoon_proto::v1::address_service_server::AddressServiceServer;
use pontoon_proto::v1::admin_service_server::AdminServiceServer;
use pontoon_proto::v1::balancer_service_server::BalancerServiceServer;
use pontoon_proto::v1::cluster_service_server::ClusterServiceServer;
use pontoon_proto::v1::connection_service_server::ConnectionServiceServer;
use pontoon_proto::v1::container_service_server::ContainerServiceServer;
use pontoon_proto::v1::diagnosis_service_server::DiagnosisServiceServer;
use pontoon_proto::v1::endpoint_service_server::EndpointServiceServer;
use pontoon_proto::v1::event_service_server::EventServiceServer;
use pontoon_proto::v1::exposure_service_server::ExposureServiceServer;
use pontoon_proto::v1::name_service_server::NameServiceServer;
use pontoon_proto::v1::network_service_server::NetworkServiceServer;
use pontoon_proto::v1::node_service_server::NodeServiceServer;
use pontoon_proto::v1::policy_service_server::PolicyServiceServer;
use pontoon_proto::v1::runtime_service_server::RuntimeServiceServer;
use pontoon_proto::v1::single_service_server::SingleServiceServer;
use pontoon_proto::v1::takeover_service_server::TakeoverServiceServer;
use pontoon_proto::v1::token_service_server::TokenServiceServer;
use pontoon_proto::v1::watch_service_server::WatchServiceServer;
use pontoon_proto::v1::why_service_server::WhyServiceServer;
use pontoon_store::Connection;
use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;
use tower::layer::layer_fn;
use tracing::{info, warn};

use self::authority::AdminConnection;
use crate::api::access::Access;
use crate::api::admin::Admins;
use crate::api::cluster::Cluster;
use crate::api::connections::Connections;
use crate::api::containers::ContainerApi;
use crate::api::doctor::Diagnosis;
use crate::api::endpoint::Endpoints;
use crate::api::events::Events;
use crate::api::health::HealthChecks;
use crate::api::network::Networks;
use crate::api::node::Nodes;
use crate::api::runtime::Runtimes;
use crate::api::takeover::Takeovers;
use crate::api::token::Tokens;
use crate::api::watch::Watch;
use crate::api::why::Explanations;
use crate::api::{post, responder};
use crate::config::{Config, DiscoveryConfig};
use crate::daemon::Daemon;
use crate::features::dns::api::NameQueries;
use crate::features::movable::api::Addresses;
use crate::features::policy::api::PolicyApi;
use crate::features::services::api::ServiceApi;
use crate::features::services::exposure::Exposures;
use crate::features::single::api::Choices;

/// Maximum size of a request on the admin socket, in bytes.
const MAX_ADMIN_REQUEST: usize = 1 << 20;

/// Maximum number of remote admin connections that wait to be served.
pub(crate) const ADMINS: usize = 16;

/// Interval and timeout of HTTP/2 pings to clients of the admin socket. Clients without a reply are disconnected,
/// because a suspended client would occupy memory.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of concurrent requests and watchers per connection to the admin socket. Further requests wait.
const MAX_STREAMS: u32 = 4_096;

/// Umask for a unix socket with mode 0660: for the owner and the group.
const GROUP_UMASK: Mode = Mode::from_bits_truncate(0o117);

/// Umask for a unix socket with mode 0666: for all users.
const PUBLIC_UMASK: Mode = Mode::from_bits_truncate(0o111);

/// Unix socket of the daemon.
#[derive(Debug)]
pub struct DaemonSocket {
    /// Name for error messages.
    name: &'static str,
    /// Command-line option with the path.
    option: &'static str,
    /// Umask during the creation of the socket.
    umask: Mode,
}

const ADMIN: DaemonSocket = DaemonSocket { name: "admin", option: "--socket", umask: GROUP_UMASK };
const PLUGIN: DaemonSocket = DaemonSocket { name: "Docker plugin", option: "--docker-plugin", umask: GROUP_UMASK };

/// Tools run as any user of their container. The caller's network namespace, not the mode, restricts the answers.
const DISCOVERY: DaemonSocket = DaemonSocket { name: "discovery", option: "--discovery-socket", umask: PUBLIC_UMASK };

/// Name of a plugin socket that the supervisor passes (`FileDescriptorName=` of a socket unit).
const PASSED_PLUGIN: &str = "docker-plugin";

/// Name of a discovery socket that the supervisor passes.
const PASSED_DISCOVERY: &str = "discovery";

/// Errors of the daemon's listeners.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The peer port cannot be opened.
    #[error(
        "cannot listen on {address} for other members: {source}; stop the program that uses the port, or use another \
         address with --listen"
    )]
    Peer {
        /// Address to listen on.
        address: SocketAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The port of the status page cannot be opened.
    #[error(
        "cannot serve the status page at {address}: {why}; {}, or use another address with --page (off: no page)",
        port_cure(.why)
    )]
    Page {
        /// Address to listen on.
        address: SocketAddr,
        /// Error of the operating system.
        why: io::Error,
    },
    /// The metrics port cannot be opened.
    #[error(
        "cannot serve the metrics at {address}: {why}; {}, or use another address with --metrics (off: no metrics)",
        port_cure(.why)
    )]
    Metrics {
        /// Address to listen on.
        address: SocketAddr,
        /// Error of the operating system.
        why: io::Error,
    },
    /// A unix socket cannot be created.
    #[error("cannot create the {} socket {path}: {source}; use another path with {}", .socket.name, .socket.option)]
    Unix {
        /// The socket.
        socket: &'static DaemonSocket,
        /// Path of the socket.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another daemon answers at the socket.
    #[error("another pontoond answers at {path}; stop the other pontoond, or use another path with {}", .socket.option)]
    UnixInUse {
        /// The socket.
        socket: &'static DaemonSocket,
        /// Path of the socket.
        path: PathBuf,
    },
    /// A file of another kind is at the path of the socket.
    #[error(
        "{path} is not a socket, and pontoond does not replace the file with the {} socket; use another path with {}",
        .socket.name, .socket.option
    )]
    NoSocket {
        /// The socket.
        socket: &'static DaemonSocket,
        /// Path of the socket.
        path: PathBuf,
    },
    /// The file descriptor from the supervisor cannot be used as plugin socket.
    #[error(
        "cannot serve Docker at the socket passed as {PASSED_PLUGIN}: {source}; pass a listening unix stream socket, \
         as pontoond-docker.socket does, or no socket"
    )]
    Passed {
        /// Error of the check.
        source: io::Error,
    },
    /// The file descriptor from the supervisor cannot be used as discovery socket.
    #[error(
        "cannot serve discovery at the socket passed as {PASSED_DISCOVERY}: {source}; pass a listening unix stream \
         socket, as pontoond-discovery.socket does, or no socket"
    )]
    PassedDiscovery {
        /// Error of the check.
        source: io::Error,
    },
    /// A server has failed.
    #[error("the {listener} failed: {source}")]
    Broke {
        /// Name of the listener.
        listener: &'static str,
        /// Error of the server.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Returns the cure for a port that cannot be opened.
fn port_cure(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => "give this host the address",
        io::ErrorKind::PermissionDenied => "give pontoond CAP_NET_BIND_SERVICE",
        _ => "stop the program that uses the port",
    }
}

/// Maximum TCP segment on the peer port, in bytes, for both directions. Such a segment fits a path MTU of 1280. The
/// report of a path that loses large packets must itself cross that path.
const PEER_MSS: u32 = 1220;

/// Length of the queue of a TCP listener, as tokio's own listeners have it.
const BACKLOG: u32 = 128;

/// Opens a TCP port. Without IPv6, "all addresses" falls back to IPv4.
async fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if address.ip().is_unspecified() && error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        result => result,
    }
}

/// Opens a TCP port at an address that the host does not have yet.
fn bind_ahead(address: SocketAddr) -> io::Result<TcpListener> {
    warn!(%address, "no interface of this host has the address: the port opens when the address appears");

    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    setsockopt(&socket, IpFreebind, &true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Opens the peer port. A VPN or DHCP may bring the address after the daemon's start.
pub async fn bind_peer(address: SocketAddr) -> Result<TcpListener, ServeError> {
    let bound = match bind_tcp(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => bind_ahead(address),
        bound => bound,
    };

    let with_mss = bound.and_then(|listener| {
        setsockopt(&listener, TcpMaxSeg, &PEER_MSS)?;
        Ok(listener)
    });
    with_mss.map_err(|source| ServeError::Peer { address, source })
}

/// Opens the port of the status page.
pub async fn bind_page(address: SocketAddr) -> Result<TcpListener, ServeError> {
    bind_tcp(address).await.map_err(|why| ServeError::Page { address, why })
}

/// Opens the metrics port.
pub async fn bind_metrics(address: SocketAddr) -> Result<TcpListener, ServeError> {
    bind_tcp(address).await.map_err(|why| ServeError::Metrics { address, why })
}

/// Name of the group with access to the admin socket. Members of the group have the same rights on the socket as root.
const ADMIN_GROUP: &str = "pontoon";

/// Opens the admin socket for root and the group.
pub fn bind_admin(path: &Path) -> Result<UnixListener, ServeError> {
    let listener = bind_unix(path, &ADMIN)?;

    match Group::from_name(ADMIN_GROUP) {
        Ok(Some(group)) => {
            if let Err(error) = chown(path, None, Some(group.gid)) {
                warn!(
                    %error,
                    path = %path.display(),
                    "only root can use the admin socket: cannot change its group to {ADMIN_GROUP}"
                );
            }
        }
        Ok(None) => {}
        Err(error) => warn!(%error, "only root can use the admin socket: cannot find the group {ADMIN_GROUP}"),
    }

    Ok(listener)
}

/// Opens Docker's plugin socket, for root and root's group. Prefers a socket from the supervisor, because requests may
/// have waited on that socket since before the daemon's start. Must be called only once.
pub fn bind_plugin(path: &Path) -> Result<UnixListener, ServeError> {
    let unusable = |source| ServeError::Passed { source };
    match passed(PASSED_PLUGIN).map_err(unusable)? {
        Some(fd) => listener(fd).map_err(unusable),
        None => bind_unix(path, &PLUGIN),
    }
}

/// Opens the plugin socket again. Returns `None` if something listens at the path, or if the path is not available.
pub(crate) fn reopen_plugin(path: &Path) -> Option<UnixListener> {
    bind_unix(path, &PLUGIN).ok()
}

/// Opens the discovery socket, for all users. Prefers a socket from the supervisor, because the mounts of that socket
/// survive a restart of the daemon. Returns `None` if the socket is off, or if its path is not available. Must be called
/// only once, and after [`bind_plugin`], which stops a second daemon.
pub(crate) fn bind_discovery(config: &Config) -> Option<UnixListener> {
    let docker = config.docker.as_ref()?;
    let opened = open_discovery(docker.discovery.as_ref()?, docker.has_default_plugin());

    opened.inspect_err(|error| warn!("serving no discovery: {error}")).ok()?
}

/// Takes the supervisor's discovery socket, or creates the socket. `is_main_daemon`: true if this daemon has the
/// default plugin socket. Another daemon may be a test instance, and must leave the default path to the main daemon.
fn open_discovery(discovery: &DiscoveryConfig, is_main_daemon: bool) -> Result<Option<UnixListener>, ServeError> {
    let unusable = |source| ServeError::PassedDiscovery { source };
    if let Some(fd) = passed(PASSED_DISCOVERY).map_err(unusable)? {
        return listener(fd).map(Some).map_err(unusable);
    }

    if !discovery.given && !is_main_daemon {
        info!("serving no discovery: with --docker-plugin, name the socket with --discovery-socket");
        return Ok(None);
    }

    // `docker run -v` creates an empty folder at a missing path. `bind_unix` reports all other obstacles.
    if std::fs::remove_dir(&discovery.path).is_ok() {
        info!(path = %discovery.path.display(), "replacing an empty folder with the discovery socket");
    }
    bind_unix(&discovery.path, &DISCOVERY).map(Some)
}

/// Returns the file descriptor that the supervisor has passed under this name (sd_listen_fds(3)).
#[allow(unsafe_code, reason = "a descriptor from the environment is a number")]
fn passed(name: &str) -> io::Result<Option<OwnedFd>> {
    let mut passed = sd_notify::listen_fds_with_names()?;
    let found = passed.find(|(_, known)| known == name);
    // SAFETY: LISTEN_PID confirms that the descriptor is for this process, listen_fds has found it open, and no other
    // code takes it.
    Ok(found.map(|(fd, _)| unsafe { OwnedFd::from_raw_fd(fd) }))
}

/// Converts a file descriptor to a listener. Fails if the descriptor is not a listening unix stream socket.
fn listener(fd: OwnedFd) -> io::Result<UnixListener> {
    let is_listener = getsockopt(&fd, AcceptConn)? && getsockopt(&fd, TypeOf)? == SockType::Stream;
    let listener = std::os::unix::net::UnixListener::from(fd);
    if !is_listener || listener.local_addr().is_err() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a listening unix stream socket"));
    }

    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Creates a unix socket. Replaces a stale socket, but no socket with a listener and no other file.
fn bind_unix(path: &Path, socket: &'static DaemonSocket) -> Result<UnixListener, ServeError> {
    let failed = |source| ServeError::Unix { socket, path: path.into(), source };
    if UnixStream::connect(path).is_ok() {
        return Err(ServeError::UnixInUse { socket, path: path.into() });
    }

    if let Some(dir) = path.parent() {
        make_public(dir).map_err(failed)?;
    }

    match std::fs::symlink_metadata(path) {
        // Left by an earlier daemon.
        Ok(found) if found.file_type().is_socket() => std::fs::remove_file(path).map_err(failed)?,
        Ok(_) => return Err(ServeError::NoSocket { socket, path: path.into() }),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        Err(_) => {}
    }

    // The umask gives the socket its final mode at once, so no other user can connect early. The umask applies to the
    // whole process, whose other files are in a folder that only root can enter.
    let before = umask(socket.umask);
    let listener = UnixListener::bind(path);
    umask(before);
    listener.map_err(failed)
}

/// Creates the folder of a socket and its parents, accessible to everybody. The mode of the socket restricts access.
fn make_public(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists() && !dir.as_os_str().is_empty()).collect();
    for dir in missing.into_iter().rev() {
        std::fs::create_dir(dir)?;
        // `create_dir` applies the umask, so set the mode explicitly.
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Describes the services of the admin API, and the details of its errors.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    let mut builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(pontoon_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET);

    let standard = ["grpc.health.v1.Health", "grpc.reflection.v1.ServerReflection"];
    for name in standard.into_iter().chain(pontoon_proto::ADMIN_SERVICES.split(' ')) {
        builder = builder.with_service_name(name);
    }
    builder
}

/// Serves the admin API until `stop`, on the admin socket and to remote administrators.
pub async fn serve_admin(
    daemon: Arc<Daemon>,
    listener: UnixListener,
    remote_connections: mpsc::Receiver<Connection>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let failed =
        |source: Box<dyn std::error::Error + Send + Sync>| ServeError::Broke { listener: "admin socket", source };
    let reflection_v1 = reflection().build_v1().map_err(|error| failed(error.into()))?;
    let reflection_v1alpha = reflection().build_v1alpha().map_err(|error| failed(error.into()))?;

    responder::serve(&daemon);
    tokio::spawn(post::run(daemon.clone()));

    let access = {
        let daemon = daemon.clone();
        layer_fn(move |inner| Access { daemon: daemon.clone(), inner })
    };
    let server = Server::builder()
        .max_concurrent_streams(Some(MAX_STREAMS))
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .layer(access)
        .add_service(reflection_v1)
        .add_service(reflection_v1alpha)
        .add_service(HealthServer::new(HealthChecks(daemon.clone())))
        .add_service(AdminServiceServer::new(Admins(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(ClusterServiceServer::new(Cluster(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(TokenServiceServer::new(Tokens(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(NodeServiceServer::new(Nodes(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(NetworkServiceServer::new(Networks(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(EndpointServiceServer::new(Endpoints(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(
            BalancerServiceServer::new(ServiceApi(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST),
        )
        .add_service(PolicyServiceServer::new(PolicyApi(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(AddressServiceServer::new(Addresses(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(
            ConnectionServiceServer::new(Connections(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST),
        )
        .add_service(
            RuntimeServiceServer::new(Runtimes::new(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST),
        )
        .add_service(
            ContainerServiceServer::new(ContainerApi(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST),
        )
        .add_service(TakeoverServiceServer::new(Takeovers(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(WhyServiceServer::new(Explanations(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(ExposureServiceServer::new(Exposures(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(NameServiceServer::new(NameQueries(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(SingleServiceServer::new(Choices(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(EventServiceServer::new(Events(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(WatchServiceServer::new(Watch(daemon.clone())).max_decoding_message_size(MAX_ADMIN_REQUEST))
        .add_service(DiagnosisServiceServer::new(Diagnosis(daemon)).max_decoding_message_size(MAX_ADMIN_REQUEST));

    let remote_connections = ReceiverStream::new(remote_connections).map(Ok::<_, io::Error>);
    let remote = server.clone().serve_with_incoming_shutdown(remote_connections, stop.clone().cancelled_owned());
    let local_connections = UnixListenerStream::new(listener).map_ok(AdminConnection::from);
    let local = server.serve_with_incoming_shutdown(local_connections, stop.cancelled_owned());

    futures::future::try_join(local, remote).await.map_err(|error| failed(error.into()))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net;

    use clap::Parser;

    use super::*;
    use crate::config::{CommandLine, load};

    #[tokio::test]
    async fn only_a_listening_unix_stream_socket_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let taken = listener(net::UnixListener::bind(&path).unwrap().into()).unwrap();
        let (client, accepted) = tokio::join!(tokio::net::UnixStream::connect(&path), taken.accept());
        assert!(client.is_ok() && accepted.is_ok());

        let (stream, _other) = net::UnixStream::pair().unwrap();
        let (datagram, _other) = net::UnixDatagram::pair().unwrap();
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let file = std::fs::File::open("/dev/null").unwrap();
        let others: [OwnedFd; 4] = [stream.into(), datagram.into(), tcp.into(), file.into()];
        for other in others {
            assert!(listener(other).is_err());
        }
    }

    #[tokio::test]
    async fn only_a_socket_makes_way_for_a_socket() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/folder/socket");
        drop(bind_unix(&path, &ADMIN).unwrap());
        drop(bind_unix(&path, &ADMIN).unwrap());
        let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o660, 0o755));
        let file = dir.path().join("notes");
        std::fs::write(&file, "of somebody").unwrap();
        let error = bind_unix(&file, &ADMIN).unwrap_err().to_string();
        assert!(error.contains("is not a socket") && error.contains("--socket"), "{error}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "of somebody");
    }

    /// Returns the configuration of a daemon with this discovery socket.
    fn with_discovery(path: &Path, given: bool) -> Config {
        let mut config = load(CommandLine::parse_from(["pontoond", "--config", "/dev/null"])).unwrap();
        config.docker.as_mut().unwrap().discovery = Some(DiscoveryConfig { path: path.into(), given });
        config
    }

    #[tokio::test]
    async fn the_discovery_socket_is_public_and_replaces_only_an_empty_folder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("docker.sock");
        let config = with_discovery(&path, true);

        std::fs::create_dir_all(path.join("notes")).unwrap();
        assert!(bind_discovery(&config).is_none() && path.join("notes").exists());

        std::fs::remove_dir(path.join("notes")).unwrap();
        assert!(bind_discovery(&config).is_some());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o666);
    }

    #[tokio::test]
    async fn a_taken_discovery_socket_stays_with_its_listener() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("docker.sock");
        let _first = bind_discovery(&with_discovery(&path, false)).unwrap();

        for given in [false, true] {
            assert!(bind_discovery(&with_discovery(&path, given)).is_none());
        }
    }

    #[tokio::test]
    async fn a_daemon_with_another_plugin_socket_leaves_the_default_discovery_socket_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("docker.sock");

        for given in [false, true] {
            let mut config = with_discovery(&path, given);
            config.docker.as_mut().unwrap().plugin = dir.path().join("plugin.sock");

            assert_eq!(bind_discovery(&config).is_some(), given);
            assert_eq!(path.exists(), given);
        }
    }

    #[test]
    fn nothing_is_passed_unless_the_environment_says_so() {
        assert!(passed(PASSED_PLUGIN).unwrap().is_none());
    }
}
