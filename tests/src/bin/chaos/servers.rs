//! Checks of the running servers. The servers are found in the kernel, so that the checks work without the engines.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::ifaddrs::getifaddrs;
use parking_lot::Mutex;
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, Netns, OUTSIDE};
use rand::seq::IndexedRandom;

use crate::app::{self, PAGE, PORT, SERVICES};
use crate::podman;
use crate::record::{Kind, Record};

/// Timeout for a DNS answer, a connection and the answer of a server.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(700);
/// First byte of the addresses in the cluster's pool. Of the servers' networks, only the open one is there.
const POOL: u8 = 10;

/// The cgroup below which an engine has its containers.
#[derive(Debug, Clone)]
struct EngineGroup {
    path: PathBuf,
    is_podman: bool,
}

impl EngineGroup {
    fn of(cluster: &Cluster, host: usize) -> Option<Self> {
        let is_podman = podman::is_on(cluster, host);
        let path = if is_podman {
            cluster.booted(host).path("/sys/fs/cgroup/machine.slice")
        } else {
            cluster.hosts()[host].namespaces()?.path("/sys/fs/cgroup/docker")
        };
        Some(Self { path, is_podman })
    }
}

/// Engines of the hosts. A host that is off has `None`, or a path that leads nowhere.
#[derive(Debug)]
pub(crate) struct Hosts(Mutex<Vec<Option<EngineGroup>>>);

impl Hosts {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let hosts = Self(Mutex::default());
        hosts.update(cluster);
        hosts
    }

    /// Finds the cgroups again, after a power cut or a boot.
    pub(crate) fn update(&self, cluster: &Cluster) {
        *self.0.lock() = (0..cluster.hosts().len()).map(|host| EngineGroup::of(cluster, host)).collect();
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns the running servers of a host.
    pub(crate) fn servers(&self, host: usize) -> Vec<Server> {
        let Some(EngineGroup { path, is_podman }) = self.0.lock()[host].clone() else { return Vec::new() };
        let groups = fs::read_dir(path);
        groups.into_iter().flatten().filter_map(|group| Server::in_cgroup(&group.ok()?.path(), is_podman)).collect()
    }
}

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Server {
    pub(crate) container: String,
    pid: u32,
    is_podman: bool,
}

impl Server {
    fn in_cgroup(group: &Path, is_podman: bool) -> Option<Self> {
        let list = if is_podman { "container/cgroup.procs" } else { "cgroup.procs" };
        let processes = fs::read_to_string(group.join(list)).ok()?;
        let pid: u32 = processes.lines().next()?.parse().ok()?;
        // Before the start of the server, the process may still have the namespaces of its host.
        fs::read_to_string(format!("/proc/{pid}/comm")).ok().filter(|name| name == "httpd\n")?;
        let page = fs::read_to_string(format!("/proc/{pid}/root{PAGE}")).ok()?;
        Some(Self { container: page.split_whitespace().last()?.to_owned(), pid, is_podman })
    }

    pub(crate) fn netns(&self) -> Netns {
        Netns::of_process(self.pid)
    }

    /// Returns the container's addresses on the open network.
    pub(crate) fn addresses(&self) -> Result<Vec<Ipv4Addr>> {
        self.addresses_in(POOL)
    }

    /// Returns the container's addresses that begin with a byte.
    pub(crate) fn addresses_in(&self, first_byte: u8) -> Result<Vec<Ipv4Addr>> {
        self.netns().enter(|| {
            let addresses = getifaddrs()?.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
            Ok(addresses.filter(|address| address.octets()[0] == first_byte).collect())
        })
    }

    pub(crate) fn resolve(&self, name: &str) -> Result<Vec<IpAddr>> {
        // Podman gives a container the name server of its host.
        if self.is_podman {
            return DnsClient::of_server(self.netns(), OUTSIDE.into(), TIMEOUT)?.addresses(name);
        }
        DnsClient::in_netns(self.netns(), TIMEOUT)?.addresses(name)
    }

    /// Sends a request from this container, and returns the names of the server at an address.
    fn fetch(&self, address: IpAddr) -> Result<Vec<String>> {
        get(&self.netns(), SocketAddr::new(address, PORT), "/")
    }
}

/// Requests a path from a namespace, and returns the words of the answer.
pub(crate) fn get(client: &Netns, server: SocketAddr, path: &str) -> Result<Vec<String>> {
    let mut stream = client.enter(|| Ok(TcpStream::connect_timeout(&server, TIMEOUT)?))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let page = answer.split_once("\r\n\r\n").and_then(|(_, page)| page.strip_suffix('\n')).context("no page")?;
    Ok(page.split(' ').map(str::to_owned).collect())
}

/// Resolves a name in a container of a host. The name may lead nowhere, but each server that answers must have the name.
pub(crate) fn check_name(hosts: &Hosts, host: usize, name: &str, record: &Record) {
    let servers = hosts.servers(host);
    let Some(client) = servers.choose(&mut rand::rng()) else { return };
    for address in client.resolve(name).unwrap_or_default() {
        let Ok(names) = client.fetch(address) else { continue };
        if names.iter().any(|own| own == name) {
            record.pass(Kind::WrongName);
        } else if client.resolve(name).is_ok_and(|again| again.contains(&address)) {
            // The second query excludes that the address got another owner between the first query and the request.
            let (from, to) = (host + 1, names.join(" / "));
            record.fail(Kind::WrongName, format!("on h{from}, the name {name} leads to {address}, which is {to}"));
        }
    }
}

/// Checks that no two running containers have the same address.
pub(crate) fn check_addresses(hosts: &Hosts, record: &Record) {
    let servers = (0..hosts.count()).flat_map(|host| hosts.servers(host));
    let mut held: Vec<(Ipv4Addr, Server)> = Vec::new();
    for server in servers {
        for address in server.addresses().unwrap_or_default() {
            // The first holder may have ended since the look at its addresses.
            let holds = |other: &Server| other.addresses().is_ok_and(|addresses| addresses.contains(&address));
            match held.iter().find(|(known, other)| *known == address && holds(other)) {
                Some((_, other)) => {
                    let text = format!("{} and {} both have {address}", other.container, server.container);
                    record.fail(Kind::DoubleAddress, text);
                }
                None => record.pass(Kind::DoubleAddress),
            }
            held.push((address, server.clone()));
        }
    }
}

/// Checks that all containers of a host run.
pub(crate) fn all_run(hosts: &Hosts, host: usize) -> Result<()> {
    let running = hosts.servers(host);
    let mut missing: Vec<String> = SERVICES[host].iter().map(|service| app::container(service, host)).collect();
    missing.retain(|name| running.iter().all(|server| server.container != *name));
    ensure!(missing.is_empty(), "{missing:?} do not run");
    Ok(())
}

/// Checks that each name leads to all its containers, from every container.
pub(crate) fn all_answer(hosts: &Hosts) -> Result<()> {
    let count = hosts.count();
    for client in (0..count).flat_map(|host| hosts.servers(host)) {
        for name in app::names(count) {
            let from = || format!("{name} from {}", client.container);
            let addresses = client.resolve(name).with_context(from)?;
            let fetch = |&address: &IpAddr| client.fetch(address).with_context(|| format!("{} at {address}", from()));
            let pages = addresses.iter().map(fetch).collect::<Result<Vec<_>>>()?;
            let found: BTreeSet<String> = pages.into_iter().filter_map(|mut names| names.pop()).collect();
            ensure!(found == app::replicas(name, count), "{} leads to {found:?} at {addresses:?}", from());
        }
    }
    Ok(())
}
