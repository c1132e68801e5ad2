//! Options of the daemon. A flag has priority over an environment variable, the environment variable over the
//! configuration file, and the file over the default.

mod awaited;
pub mod manual;
mod underlay;
pub mod units;
pub(crate) mod value;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{env, fmt, fs, io};

use clap::{Args, CommandFactory, FromArgMatches, Parser, ValueEnum};
use ipnet::IpNet;
use pontoon_proto::value::{switch, text, trimmed};
use pontoon_proto::{DEFAULT_PEER_PORT, DEFAULT_TUNNEL_PORT, DEFAULT_VXLAN_PORT};
use serde::{Deserialize, Deserializer};
use thiserror::Error;
use tracing_subscriber::EnvFilter;

pub use awaited::Awaited;
use awaited::{Listeners, PeerPort};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::features::encryption::TunnelOptions;
#[doc(hidden)]
pub use underlay::UnderlayOptions;
use value::{FromText, from_file, interface_in};

/// Default path of the configuration file. The file is optional.
pub const DEFAULT_FILE: &str = "/etc/pontoon/pontoon.toml";

/// Default filter of the log.
const DEFAULT_LOG_LEVEL: &str = "info,openraft=error,netlink_proto=off";

/// Cure for a wrong log level.
const LOG_LEVEL_HINT: &str = "use error, warn, info, debug or trace, or directives such as info,pontoon_store=debug";

/// Default port of the status page: the next port after [`DEFAULT_PEER_PORT`].
const DEFAULT_PAGE_PORT: u16 = DEFAULT_PEER_PORT + 1;

/// Port of the metrics if the option names none.
const DEFAULT_METRICS_PORT: u16 = DEFAULT_PEER_PORT + 2;

/// Default socket of Docker's API.
const DOCKER_SOCKET: &str = "/run/docker.sock";

/// Default socket of the Docker plugin.
const PLUGIN_SOCKET: &str = "/run/docker/plugins/pontoon.sock";

/// Default discovery socket. Containers may mount the folder, so the folder must not contain the admin socket.
const DISCOVERY_SOCKET: &str = "/run/pontoon-discovery/docker.sock";

/// Maximum length of the namespace's name, in bytes.
const MAX_NETNS_NAME: usize = 200;

/// Maximum length of an interface's name, in bytes. IFNAMSIZ is 16 with the closing zero (linux/if.h).
const MAX_INTERFACE_NAME: usize = 15;

/// All arguments of `pontoond`.
#[derive(Debug, Parser)]
#[command(name = "pontoond", version, about = "Pontoon's daemon: one on each host")]
#[command(after_help = "Example:\n  pontoond --listen ens33 --metrics :7302 --check-config")]
#[non_exhaustive]
pub struct Arguments {
    /// Configuration of the daemon.
    #[command(flatten)]
    pub command_line: CommandLine,

    #[command(flatten)]
    underlay: UnderlayOptions,

    /// Write the files for systemd below this folder, such as /usr/local/lib, and exit
    #[arg(long, value_name = "FOLDER")]
    pub units: Option<PathBuf>,

    /// Check the options and the configuration file, print the result, and exit
    #[arg(long)]
    pub check_config: bool,

    /// Examine this host for pontoon doctor, and exit
    #[arg(long, hide = true)]
    pub examine: bool,

    /// Run as the standby resolver of the parent process, while this file has the own process id
    #[arg(long, hide = true, value_name = "FILE")]
    pub standby_resolver: Option<PathBuf>,

    /// Text of `--listen`, which may name a missing interface.
    #[arg(skip)]
    listen: Option<String>,
}

impl Arguments {
    /// Parses the arguments and the environment of this process, and exits after an error. An empty variable sets
    /// nothing.
    pub fn of_process() -> Self {
        let patient = |option: clap::Arg| {
            if option.get_id() == "listen" { option.value_parser(awaited::peer_port) } else { option }
        };
        let matches = Self::command().mut_args(ignore_empty_variable).mut_args(patient).get_matches();

        let listen = matches.get_raw("listen").and_then(|mut values| Some(values.next()?.to_str()?.to_owned()));
        Self { listen, ..Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) }
    }

    /// As [`load`], and also returns the options that wait for an interface.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or a value is not allowed.
    pub fn load(self) -> Result<(Config, Vec<Awaited>), ConfigError> {
        self.load_all().map(|(config, awaited, _)| (config, awaited))
    }

    /// As [`Self::load`], and also returns the options that [`Config`] lacks.
    #[doc(hidden)]
    pub fn load_all(self) -> Result<(Config, Vec<Awaited>, UnderlayOptions), ConfigError> {
        let (config, awaited, in_file) = load_with(self.command_line, self.listen)?;
        Ok((config, awaited, self.underlay.or(in_file)))
    }
}

/// Detaches an option from its environment variable, if the variable is empty.
fn ignore_empty_variable(option: clap::Arg) -> clap::Arg {
    let value = option.get_env().and_then(|name| env::var(name).ok());
    if value.is_some_and(|value| trimmed(&value).is_empty()) { option.env(None::<&str>) } else { option }
}

/// The command line of `pontoond`.
#[derive(Debug, Parser)]
#[command(name = "pontoond", version, about = "Pontoon's daemon: one on each host")]
pub struct CommandLine {
    /// Configuration file (TOML; keys are the options below, with _ for -) [default: /etc/pontoon/pontoon.toml]
    #[arg(long, env = "PONTOON_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Write the manual pages into this folder, and exit
    #[arg(long, hide = true, value_name = "FOLDER")]
    pub man: Option<PathBuf>,

    /// Options that the file can also set.
    #[command(flatten)]
    pub options: Options,
}

/// Options from flags, the environment or the file. `None`: the source does not set the option.
#[derive(Debug, Default, Clone, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// Folder for all durable data [default: /var/lib/pontoon]
    #[arg(long, env = "PONTOON_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Admin socket [default: /run/pontoon/pontoon.sock]
    #[arg(long, env = "PONTOON_SOCKET", value_name = "PATH")]
    pub socket: Option<PathBuf>,

    /// Address or interface, and TCP port, for the other nodes [default: port 7300 on all addresses]
    #[arg(long, env = "PONTOON_LISTEN", value_name = "ADDR:PORT", value_parser = SocketAddr::from_text)]
    #[serde(default, deserialize_with = "peer_port_from_file")]
    pub listen: Option<SocketAddr>,

    /// UDP port of VXLAN, for a cluster that this daemon creates [default: 4789]
    #[arg(long, env = "PONTOON_VXLAN_PORT", value_name = "PORT", value_parser = u16::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub vxlan_port: Option<u16>,

    /// First of the two UDP ports for encrypted traffic [default: 51871]
    #[arg(long, env = "PONTOON_TUNNEL_PORT", value_name = "PORT", value_parser = u16::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub tunnel_port: Option<u16>,

    /// Public address or DNS name at which the other nodes reach these two ports [default: the data address]
    #[arg(id = "tunnel_addr", long = "tunnel-addr", env = "PONTOON_TUNNEL_ADDR", value_name = "ADDR")]
    #[arg(value_parser = TunnelHost::from_text)]
    #[serde(rename = "tunnel_addr", default, deserialize_with = "from_file")]
    pub tunnel_host: Option<TunnelHost>,

    /// Replaces `tunnel_host`, for programs that set the options themselves.
    #[arg(skip)]
    #[serde(skip)]
    pub tunnel_addr: Option<IpAddr>,

    /// Network namespace of the overlay bridges [default: pontoon]
    #[arg(long, env = "PONTOON_NETNS", value_name = "NAME", value_parser = String::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub netns: Option<String>,

    /// Bridge for the external traffic of containers [default: pontoon_gw]
    #[arg(long, env = "PONTOON_GATEWAY_BRIDGE", value_name = "NAME", value_parser = String::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub gateway_bridge: Option<String>,

    /// IPv4 subnet of the gateway bridge [default: the first free of 172.18.0.0/16 to 172.31.0.0/16, then of the /20s
    /// of 192.168.0.0/16]
    #[arg(long, env = "PONTOON_EGRESS_SUBNET", value_name = "CIDR", value_parser = IpNet::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub egress_subnet: Option<IpNet>,

    /// Forward the frames of containers past the bridges, where the kernel can [default: on]
    #[arg(long, env = "PONTOON_FAST_PATH", value_name = "on|off", value_parser = Switch::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub fast_path: Option<Switch>,

    /// Socket of Docker's API; "off": do not work with Docker [default: /run/docker.sock]
    #[arg(long, env = "PONTOON_DOCKER", value_name = "PATH|off")]
    #[serde(default, deserialize_with = "from_file")]
    pub docker: Option<PathBuf>,

    /// Socket of this daemon's Docker drivers; the file name is the driver name [default:
    /// /run/docker/plugins/pontoon.sock]
    #[arg(long, env = "PONTOON_DOCKER_PLUGIN", value_name = "PATH")]
    pub docker_plugin: Option<PathBuf>,

    /// Read-only socket with Docker's API that shows the containers of all hosts; "off": no socket [default:
    /// /run/pontoon-discovery/docker.sock]
    #[arg(long, env = "PONTOON_DISCOVERY_SOCKET", value_name = "PATH|off")]
    #[serde(default, deserialize_with = "from_file")]
    pub discovery_socket: Option<PathBuf>,

    /// Address and port of the status page for browsers; "off": no page [default: 127.0.0.1:7301]
    #[arg(long, env = "PONTOON_PAGE", value_name = "ADDR:PORT|off")]
    #[serde(default, deserialize_with = "from_file")]
    pub page: Option<String>,

    /// Address and port of the metrics for Prometheus; "off": no metrics [default: off]
    #[arg(long, env = "PONTOON_METRICS", value_name = "ADDR:PORT|off")]
    #[serde(default, deserialize_with = "from_file")]
    pub metrics: Option<String>,

    /// Format of the log lines [default: text] [possible values: text, json]
    #[arg(long, env = "PONTOON_LOG_FORMAT", value_name = "FORMAT", value_parser = LogFormat::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    pub log_format: Option<LogFormat>,

    /// Log level, or directives such as info,pontoon_store=debug [default: info,openraft=error,netlink_proto=off]
    #[arg(long, env = "PONTOON_LOG_LEVEL", value_name = "SPEC")]
    pub log_level: Option<String>,
}

fn peer_port_from_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    Ok(from_file(deserializer)?.map(|PeerPort(address)| address))
}

/// Value of an option that is on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Switch {
    /// On
    On,
    /// Off
    Off,
}

/// Value of `--tunnel-addr`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelHost {
    /// A fixed address.
    Address(IpAddr),
    /// A DNS name whose address may change, or an interface that has no address yet.
    Name(String),
}

/// Format of the log lines.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people
    #[default]
    Text,
    /// JSON, with an object per line
    Json,
}

/// Effective configuration of the daemon.
#[derive(Debug, Clone)]
pub struct Config {
    /// Data folder.
    pub data_dir: PathBuf,
    /// Admin socket.
    pub socket: PathBuf,
    /// Address and port of the peer port. Port 0: the kernel chooses the port.
    pub listen: SocketAddr,
    /// UDP port of VXLAN for a cluster that this daemon founds.
    pub vxlan_port: u16,
    /// Ports and public address of the tunnels.
    pub tunnel: TunnelOptions,
    /// DNS name that has the public address of the tunnels.
    pub tunnel_name: Option<String>,
    /// Network namespace of the overlay bridges.
    pub netns: String,
    /// Name of the gateway bridge.
    pub gateway_bridge: String,
    /// Subnet of the gateway bridge. `None`: the daemon chooses a free subnet.
    pub egress_subnet: Option<IpNet>,
    /// True if this host may use the fast path. The cluster's setting must be on, too.
    pub fast_path: bool,
    /// Sockets for Docker. `None`: the daemon does not work with Docker.
    pub docker: Option<DockerConfig>,
    /// Address of the status page. `None`: there is no status page.
    pub page: Option<PageConfig>,
    /// Address and port of the metrics. Port 0: the kernel chooses the port. `None`: there are no metrics.
    pub metrics: Option<SocketAddr>,
    /// Format of the log lines.
    pub log_format: LogFormat,
    /// Log level, or directives such as `info,pontoon_store=debug`.
    pub log_level: String,
}

/// Sockets between this daemon and Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerConfig {
    /// Socket of Docker's API.
    pub socket: PathBuf,
    /// Socket of this daemon's Docker plugin.
    pub plugin: PathBuf,
    /// Discovery socket. `None`: the daemon serves no discovery.
    pub discovery: Option<DiscoveryConfig>,
}

impl DockerConfig {
    /// Returns whether the plugin socket has its default path. Only one daemon of a host can have this path.
    pub(crate) fn has_default_plugin(&self) -> bool {
        self.plugin == Path::new(PLUGIN_SOCKET)
    }
}

/// Path of the discovery socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveryConfig {
    /// Path of the socket.
    pub path: PathBuf,
    /// True if an option sets the path.
    pub given: bool,
}

/// Address of the status page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageConfig {
    /// Address and port. Port 0: the kernel chooses the port.
    pub address: SocketAddr,
    /// True if an option sets the address.
    pub given: bool,
}

impl Config {
    /// Returns the names that this daemon uses in the host's kernel.
    pub fn names(&self) -> KernelNames {
        KernelNames { netns: self.netns.clone(), gateway: self.gateway_bridge.clone() }
    }

    /// Returns the discovery socket. `None`: the socket is off, or the daemon does not work with Docker.
    pub fn discovery(&self) -> Option<&DiscoveryConfig> {
        self.docker.as_ref()?.discovery.as_ref()
    }
}

/// Prints the options in the form of the file.
impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = |path: &Path| path.display().to_string();
        let or_off = |value: Option<String>| Some(value.unwrap_or_else(|| "off".to_owned()));
        let options = [
            ("data_dir", Some(path(&self.data_dir))),
            ("socket", Some(path(&self.socket))),
            ("listen", Some(self.listen.to_string())),
            ("vxlan_port", Some(self.vxlan_port.to_string())),
            ("tunnel_port", Some(self.tunnel.port.to_string())),
            ("tunnel_addr", self.tunnel.public_addr.map(|address| address.to_string()).or(self.tunnel_name.clone())),
            ("netns", Some(self.netns.clone())),
            ("gateway_bridge", Some(self.gateway_bridge.clone())),
            ("egress_subnet", self.egress_subnet.map(|subnet| subnet.to_string())),
            ("fast_path", or_off(self.fast_path.then(|| "on".to_owned()))),
            ("docker", or_off(self.docker.as_ref().map(|docker| path(&docker.socket)))),
            ("docker_plugin", self.docker.as_ref().map(|docker| path(&docker.plugin))),
            ("discovery_socket", or_off(self.discovery().map(|discovery| path(&discovery.path)))),
            ("page", or_off(self.page.map(|page| page.address.to_string()))),
            ("metrics", or_off(self.metrics.map(|address| address.to_string()))),
            ("log_format", Some(format!("{:?}", self.log_format).to_lowercase())),
            ("log_level", Some(self.log_level.clone())),
        ];

        for (key, value) in options {
            if let Some(value) = value {
                writeln!(f, "{key} = {}", toml::Value::String(value))?;
            }
        }
        Ok(())
    }
}

/// Error in the configuration.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}: {source}; or use another file with --config")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        source: io::Error,
    },
    /// The file is not TOML, or has an unknown key.
    #[error("invalid configuration file {path}: {source}")]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// Position and cause of the error. For an unknown key, the text lists the known keys.
        source: Box<toml::de::Error>,
    },
    /// The value of an option is not allowed.
    #[error("{option}: invalid value {value:?}: {why}")]
    Value {
        /// Name of the option.
        option: &'static str,
        /// Value of the option.
        value: String,
        /// Description of the allowed values.
        why: &'static str,
    },
}

/// Reads the configuration file, and combines the file with the command line. Without `--config`, the function reads
/// [`DEFAULT_FILE`] if this file exists. Warnings go to standard error, because the log does not exist yet.
pub fn load(command_line: CommandLine) -> Result<Config, ConfigError> {
    load_with(command_line, None).map(|(config, ..)| config)
}

/// `listen`: the text of the flag or of the variable.
fn load_with(
    command_line: CommandLine,
    listen: Option<String>,
) -> Result<(Config, Vec<Awaited>, UnderlayOptions), ConfigError> {
    let (file, listen_in_file, underlay) = match &command_line.config {
        Some(path) => read_file(path)?,
        None if Path::new(DEFAULT_FILE).exists() => read_file(Path::new(DEFAULT_FILE))?,
        None => Default::default(),
    };

    let given = command_line.options;
    let listeners = Listeners {
        listen: if given.listen.is_some() { listen } else { listen_in_file },
        page: given.page.clone().or(file.page.clone()),
        metrics: given.metrics.clone().or(file.metrics.clone()),
    };
    let config = resolve(given, file)?;
    let awaited = listeners.awaited(&config);

    let missing = awaited.iter().map(|one| format!("{}: {}", one.warning(), Awaited::CURE));
    for warning in warnings(&config).into_iter().chain(missing) {
        eprintln!("pontoond: warning: {warning}");
    }
    Ok((config, awaited, underlay))
}

/// Returns the options in a file, and the text of `listen`.
fn read_file(path: &Path) -> Result<(Options, Option<String>, UnderlayOptions), ConfigError> {
    let read_error = |source| ConfigError::Read { path: path.into(), source };
    let bytes = fs::read(path).map_err(read_error)?;
    let text = text(&bytes).map_err(|error| read_error(io::Error::new(io::ErrorKind::InvalidData, error)))?;

    let parse_error = |source| ConfigError::Parse { path: path.into(), source: Box::new(source) };
    let mut values: toml::Table = toml::from_str(&text).map_err(parse_error)?;
    let listen = values.get("listen").and_then(|value| Some(value.as_str()?.to_owned()));
    let underlay = toml::from_str(&text).map_err(parse_error)?;

    // `Options` rejects the keys of the underlay. Only the text gives an error its line.
    let removed = UnderlayOptions::KEYS.map(|key| values.remove(key));
    let options = if removed.iter().any(Option::is_some) { values.try_into() } else { toml::from_str(&text) };
    Ok((options.map_err(parse_error)?, listen, underlay))
}

/// Combines the flags and variables in `given` with the file and the defaults, and checks the result.
pub(crate) fn resolve(given: Options, file: Options) -> Result<Config, ConfigError> {
    let tunnel_host = given.tunnel_addr.map(TunnelHost::Address).or(given.tunnel_host).or(file.tunnel_host);
    let (public_addr, tunnel_name) = match tunnel_host {
        Some(TunnelHost::Address(address)) => (Some(address), None),
        Some(TunnelHost::Name(name)) => (None, Some(name)),
        None => (None, None),
    };

    let config = Config {
        data_dir: given.data_dir.or(file.data_dir).map_or_else(|| "/var/lib/pontoon".into(), value::path),
        socket: socket_path(given.socket.or(file.socket), "/run/pontoon/pontoon.sock"),
        listen: given.listen.or(file.listen).unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, DEFAULT_PEER_PORT).into()),
        vxlan_port: given.vxlan_port.or(file.vxlan_port).unwrap_or(DEFAULT_VXLAN_PORT),
        tunnel: TunnelOptions {
            port: given.tunnel_port.or(file.tunnel_port).unwrap_or(DEFAULT_TUNNEL_PORT),
            public_addr,
        },
        tunnel_name,
        netns: given.netns.or(file.netns).unwrap_or_else(|| "pontoon".into()),
        gateway_bridge: given.gateway_bridge.or(file.gateway_bridge).unwrap_or_else(|| "pontoon_gw".into()),
        egress_subnet: given.egress_subnet.or(file.egress_subnet),
        fast_path: given.fast_path.or(file.fast_path) != Some(Switch::Off),
        docker: docker(
            given.docker.or(file.docker),
            given.docker_plugin.or(file.docker_plugin),
            discovery(given.discovery_socket.or(file.discovery_socket))?,
        ),
        page: page(given.page.or(file.page))?,
        metrics: metrics(given.metrics.or(file.metrics))?,
        log_format: given.log_format.or(file.log_format).unwrap_or_default(),
        log_level: log_level(given.log_level.or(file.log_level))?,
    };

    check(&config)?;
    Ok(config)
}

/// Returns the path of a socket. The path may be written as an address for clients.
fn socket_path(given: Option<PathBuf>, default: &str) -> PathBuf {
    let path = given.map_or_else(|| default.into(), value::path);
    match path.to_str().and_then(|text| text.strip_prefix("unix://")) {
        Some(bare) => bare.into(),
        None => path,
    }
}

/// Returns the sockets for Docker. Instead of a path, `socket` may be `off`, or `on` for the default socket.
fn docker(
    socket: Option<PathBuf>,
    plugin: Option<PathBuf>,
    discovery: Option<DiscoveryConfig>,
) -> Option<DockerConfig> {
    let plugin = socket_path(plugin, PLUGIN_SOCKET);
    let socket = socket_path(socket, DOCKER_SOCKET);

    match switch(&socket.to_string_lossy()) {
        Ok(true) => Some(DockerConfig { socket: DOCKER_SOCKET.into(), plugin, discovery }),
        Ok(false) => None,
        Err(_) => Some(DockerConfig { socket, plugin, discovery }),
    }
}

/// Returns the discovery socket. Instead of a path, `option` may be `off`, or `on` for the default path.
fn discovery(option: Option<PathBuf>) -> Result<Option<DiscoveryConfig>, ConfigError> {
    let given = option.is_some();
    let path = socket_path(option, DISCOVERY_SOCKET);
    let value = path.to_string_lossy().into_owned();

    match switch(&value) {
        Ok(true) => Ok(Some(DiscoveryConfig { path: DISCOVERY_SOCKET.into(), given })),
        Ok(false) => Ok(None),
        Err(_) if path.is_absolute() && !value.ends_with('/') => Ok(Some(DiscoveryConfig { path, given })),
        Err(_) => {
            let why = "use the absolute path of a file, such as /run/pontoon-discovery/docker.sock, or off";
            Err(ConfigError::Value { option: "discovery-socket", value, why })
        }
    }
}

/// Returns a warning for each value that is probably a mistake. Releases have started with such values, so a refusal
/// would stop the daemon at an upgrade.
fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();

    let plugin = config.docker.as_ref().map(|docker| ("docker-plugin", &docker.plugin));
    for (option, path) in plugin.into_iter().chain([("socket", &config.socket)]) {
        let text = path.to_string_lossy();
        if switch(&text).is_ok() || text.starts_with("~/") {
            warnings.push(format!("{option}: {text:?} counts as a path in the current folder: use an absolute path"));
        }
    }

    if let Some(DockerConfig { socket, .. }) = &config.docker {
        let text = socket.to_string_lossy();
        let is_word = !text.contains(['/', '.']) && !socket.exists();
        if is_word || text.contains("://") {
            warnings.push(format!("docker: {text:?} is no unix socket: use a path such as {DOCKER_SOCKET}, or off"));
        }
    }

    if value::log_level(&config.log_level).is_none() {
        warnings.push(format!("log-level: {:?} has an unknown word: {LOG_LEVEL_HINT}", config.log_level));
    }
    warnings
}

fn page(given: Option<String>) -> Result<Option<PageConfig>, ConfigError> {
    let Some(value) = given else {
        return Ok(Some(PageConfig { address: (Ipv4Addr::LOCALHOST, DEFAULT_PAGE_PORT).into(), given: false }));
    };

    let why = "use an address and a port, such as 127.0.0.1:7301, or off";
    let listen = address("page", value, DEFAULT_PAGE_PORT, why)?;
    Ok(listen.map(|address| PageConfig { address, given: true }))
}

fn metrics(given: Option<String>) -> Result<Option<SocketAddr>, ConfigError> {
    let Some(value) = given else { return Ok(None) };

    let why = "use an address and a port, such as 127.0.0.1:7302, or off";
    address("metrics", value, DEFAULT_METRICS_PORT, why)
}

/// Returns the address and the port in a value. `on` stands for loopback, and `off` or a missing interface for
/// no address.
fn address(
    option: &'static str,
    value: String,
    port: u16,
    why: &'static str,
) -> Result<Option<SocketAddr>, ConfigError> {
    match switch(&value) {
        Ok(true) => Ok(Some((Ipv4Addr::LOCALHOST, port).into())),
        Ok(false) => Ok(None),
        Err(_) => match value::socket_address(&value, port) {
            None if interface_in(&value).is_none() => Err(ConfigError::Value { option, value, why }),
            address => Ok(address),
        },
    }
}

fn log_level(given: Option<String>) -> Result<String, ConfigError> {
    let given = given.filter(|text| !text.trim().is_empty());
    let Some(value) = given else { return Ok(DEFAULT_LOG_LEVEL.into()) };

    if let Some(level) = value::log_level(&value) {
        return Ok(level);
    }

    // The filter takes an unknown word for the only source to log. The default keeps the other sources.
    if EnvFilter::try_new(&value).is_ok() {
        return Ok(format!("{DEFAULT_LOG_LEVEL},{value}"));
    }
    Err(ConfigError::Value { option: "log-level", value, why: LOG_LEVEL_HINT })
}

fn check(config: &Config) -> Result<(), ConfigError> {
    let refuse = |option, value: &dyn ToString, why| Err(ConfigError::Value { option, value: value.to_string(), why });

    if config.vxlan_port == 0 {
        return refuse("vxlan-port", &config.vxlan_port, "use a port from 1 to 65535");
    }
    if matches!(config.tunnel.port, 0 | u16::MAX) {
        return refuse(
            "tunnel-port",
            &config.tunnel.port,
            "use a port from 1 to 65534: the tunnels also need the next port",
        );
    }
    if let Some(address) = config.tunnel.public_addr
        && (address.is_unspecified() || address.is_multicast())
    {
        return refuse("tunnel-addr", &address, "use an address that the other hosts can send to");
    }

    if !is_plain_name(&config.netns, MAX_NETNS_NAME) {
        return refuse("netns", &config.netns, "use a file name of letters, digits, '.', '_' and '-'");
    }
    if !is_plain_name(&config.gateway_bridge, MAX_INTERFACE_NAME) {
        return refuse("gateway-bridge", &config.gateway_bridge, "use an interface name of at most 15 bytes");
    }

    match config.egress_subnet {
        Some(IpNet::V4(net)) if net.trunc() == net && (8..=28).contains(&net.prefix_len()) => Ok(()),
        Some(net) => refuse("egress-subnet", &net, "use an IPv4 prefix of /8 to /28 without host bits"),
        None => Ok(()),
    }
}

/// Returns whether a name is safe as the name of a file or an interface.
fn is_plain_name(name: &str, max_bytes: usize) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !name.is_empty() && name.len() <= max_bytes && !name.starts_with('.') && name.bytes().all(is_plain)
}

#[cfg(test)]
mod tests;
