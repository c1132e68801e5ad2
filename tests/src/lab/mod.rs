//! Hosts on one LAN, as network namespaces of this machine, with a router and an outside host.
//!
//! ```text
//!  h1 ens33 192.168.140.200, fd00:140::200 ──┐
//!  h2 ens33 192.168.140.201, fd00:140::201 ──┤ lan (bridge) ── router 192.168.140.1, fd00:140::1
//!  h3 ens33 192.168.140.202, fd00:140::202 ──┘                    └─ 203.0.113.1 ── outside 203.0.113.10
//! ```
//!
//! Every namespace and folder of a lab has the lab's own prefix, so that any number of labs can run in parallel. The
//! lab never touches the machine's own network namespace: all links are between namespaces of the lab.
//!
//! Hosts share the machine's file system and process ids. Therefore, every daemon has its own data folder, socket and
//! overlay namespace. A host with a Docker Engine also has its own `/run`, host name and cgroup: its [`Namespaces`]. A
//! [`Machine`] shares nothing: the host boots the root file system of a Debian release. A [`BootedHost`] is such a
//! machine in a [`Cluster`].

mod booted;
mod cli;
mod clock;
mod cluster;
mod cni;
mod compose;
pub mod consul;
mod container;
mod daemon;
mod disk;
pub mod dns;
mod docker;
mod engine;
pub mod far_side;
mod guard;
mod home;
mod journal;
mod ledger;
pub mod linux;
mod machine;
mod netns;
mod pause;
mod ping;
mod plugin;
mod programs;
mod room;
mod transfer;
mod unit;

use std::env;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};

pub use booted::{BootedHost, Software};
pub use cli::{Cli, CliError, program};
pub use clock::{Clock, faketime};
pub use cluster::{Cluster, EnginesStart, Options, run, run_with};
pub use cni::CniCall;
pub use compose::{ComposeVersion, Project, python_with_docker_py};
pub use container::{Attached, Container};
pub use daemon::{Daemon, DaemonOptions};
pub use disk::Disk;
pub use docker::{DISCOVERY_SOCKET, Docker, DockerError};
pub use engine::{Engine, EngineKind, IMAGE, setup_path};
pub use far_side::FarSide;
pub use home::{Home, Nat};
pub use journal::{Journal, while_writing};
pub use ledger::Ledger;
pub use machine::Machine;
pub use netns::Netns;
pub use ping::{PingReport, Pinger};
pub use plugin::{Answer, Plugin};
pub use programs::Programs;
pub use room::Namespaces;
pub use transfer::{Background, Transfer};
pub use unit::with_unit_capabilities;

use guard::Guard;
use room::Holder;

/// Name of every host's interface on the LAN.
pub const LAN_INTERFACE: &str = "ens33";
/// Address of the router on the LAN. The router is no Pontoon host.
pub const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 168, 140, 1);
/// IPv6 address of the router on the LAN.
pub const ROUTER6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x140, 0, 0, 0, 0, 0, 1);
/// Address of the host behind the router (RFC 5737).
pub const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
/// IPv6 address of the host behind the router (RFC 3849).
pub const OUTSIDE6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0x113, 0, 0, 0, 0, 0x10);

/// Number of labs that this process has created.
static LABS: AtomicU32 = AtomicU32::new(0);

/// Hosts on one LAN. The drop of a lab ends all processes in its namespaces and removes the namespaces.
#[derive(Debug)]
pub struct Lab {
    prefix: String,
    dir: PathBuf,
    lan: Netns,
    router: Netns,
    outside: Netns,
    hosts: Vec<Host>,
    // Dropped last, because the guard removes the namespaces and the folder.
    _guard: Guard,
}

/// A host of the lab.
#[derive(Debug)]
pub struct Host {
    /// Name: h1, h2, …
    pub name: String,
    /// Network namespace.
    pub netns: Netns,
    /// Address on the LAN.
    pub address: Ipv4Addr,
    /// IPv6 address on the LAN.
    pub address6: Ipv6Addr,
    /// Name of the host's port in the LAN's namespace.
    port: String,
    /// Process that keeps the host's [`Namespaces`] open. Not set for a host without own mounts.
    holder: OnceLock<Holder>,
}

impl Host {
    /// Returns the host's IPv4 or IPv6 address on the LAN.
    pub fn address_of(&self, v6: bool) -> IpAddr {
        if v6 { self.address6.into() } else { self.address.into() }
    }

    /// Returns the namespaces of the host's own mounts, host name and cgroup. `None` if the host has only a network
    /// namespace.
    pub fn namespaces(&self) -> Option<Namespaces> {
        self.holder.get().map(Holder::namespaces)
    }

    /// Returns the host's [`Namespaces`], and creates the namespaces if necessary. Daemons that are created afterwards
    /// run in these namespaces.
    ///
    /// # Errors
    ///
    /// A mount or the cgroup cannot be created.
    pub fn ensure_namespaces(&self) -> Result<Namespaces> {
        if let Some(namespaces) = self.namespaces() {
            return Ok(namespaces);
        }
        let holder = Holder::of_host(&self.name, &self.netns)?;
        Ok(self.holder.get_or_init(|| holder).namespaces())
    }
}

/// Creates the folder of a new lab, and returns the lab's prefix with it. A reboot in the middle of a test leaves a
/// folder behind, and a later process may have the same ID.
fn make_folder() -> Result<(String, PathBuf)> {
    loop {
        let prefix = format!("pt{:x}-{}", process::id(), LABS.fetch_add(1, Ordering::Relaxed));
        let dir = env::temp_dir().join(format!("pontoon-{prefix}"));
        match std::fs::create_dir(&dir) {
            Ok(()) => return Ok((prefix, dir)),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error).with_context(|| format!("cannot make the lab's folder {}", dir.display())),
        }
    }
}

impl Lab {
    /// Creates a lab with 1 to 100 hosts.
    ///
    /// # Errors
    ///
    /// The user is not root, or a namespace or link cannot be created.
    pub fn new(hosts: usize) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "the lab makes network namespaces: run the tests as root");
        ensure!((1..=100).contains(&hosts), "a lab has 1 to 100 hosts, not {hosts}");
        let (prefix, dir) = make_folder()?;
        let guard = Guard::new(&prefix, &dir)?;
        let netns = |name: &str| Netns::create(&format!("{prefix}-{name}"));
        let mut lab = Self {
            lan: netns("lan")?,
            router: netns("router")?,
            outside: netns("outside")?,
            hosts: Vec::new(),
            _guard: guard,
            prefix,
            dir,
        };
        lab.make_underlay()?;
        for index in 0..hosts {
            let host = lab.make_host(index)?;
            lab.hosts.push(host);
        }
        Ok(lab)
    }

    /// Returns the prefix of all names in this lab.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the lab's folder.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the hosts.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the namespace of the LAN's bridge.
    pub fn lan(&self) -> &Netns {
        &self.lan
    }

    /// Returns the router between the LAN and the outside host.
    pub fn router(&self) -> &Netns {
        &self.router
    }

    /// Returns the outside host.
    pub fn outside(&self) -> &Netns {
        &self.outside
    }

    /// Creates an additional namespace in the lab.
    ///
    /// # Errors
    ///
    /// The namespace exists, or cannot be created.
    pub fn netns(&self, name: &str) -> Result<Netns> {
        Netns::create(&format!("{}-{name}", self.prefix))
    }

    /// Disconnects a host from the LAN.
    ///
    /// # Errors
    ///
    /// The link cannot be set.
    pub fn cut(&self, host: usize) -> Result<()> {
        self.lan.run("ip", &["link", "set", &self.hosts[host].port, "down"]).map(drop)
    }

    /// Reconnects a host to the LAN.
    ///
    /// # Errors
    ///
    /// The link cannot be set.
    pub fn heal(&self, host: usize) -> Result<()> {
        self.lan.run("ip", &["link", "set", &self.hosts[host].port, "up"]).map(drop)
    }

    /// Drops the IP packets from the first host of each pair to the second host, and no other packets.
    ///
    /// # Errors
    ///
    /// nft fails.
    pub fn drop_between(&self, pairs: &[(usize, usize)]) -> Result<()> {
        let rule = |&(from, to): &(usize, usize)| {
            format!("iifname {} oifname {} ether type != arp drop;", self.hosts[from].port, self.hosts[to].port)
        };
        let rules: String = pairs.iter().map(rule).collect();
        // On Linux 6.1, `br_netfilter` skips a chain at priority 0.
        let table =
            format!("table bridge cuts {{ chain forward {{ type filter hook forward priority -200; {rules} }}; }}");
        self.lan.run("nft", &[&format!("add table bridge cuts; delete table bridge cuts; {table}")]).map(drop)
    }

    /// Removes the link, the processes and the namespaces of a host with own [`Namespaces`].
    fn cut_power(&mut self, host: usize) -> Result<()> {
        let host = &mut self.hosts[host];
        // The link goes first, so that no peer learns of closed connections.
        self.lan.ip(&format!("link del {}", host.port))?;
        host.holder.take().context("the host has no engine, or is off")?.kill_host(&host.netns)?;
        host.netns.remove()
    }

    /// Cuts the power of a host with a [`Machine`], and gives the host a new network namespace.
    ///
    /// # Errors
    ///
    /// The namespace or its link cannot be replaced.
    pub fn reset(&mut self, host: usize, machine: Machine) -> Result<()> {
        self.cut_machine(host, machine)?;
        self.renew_netns(host)
    }

    /// Removes the link, the processes and the namespaces of a host with a [`Machine`].
    fn cut_machine(&self, host: usize, machine: Machine) -> Result<()> {
        let old = &self.hosts[host];
        self.lan.ip(&format!("link del {}", old.port))?;
        drop(machine);
        room::kill_group(&old.netns)?;
        old.netns.remove()
    }

    fn renew_netns(&mut self, host: usize) -> Result<()> {
        self.hosts[host] = self.make_host(host)?;
        Ok(())
    }

    /// Gives a host new namespaces after [`Lab::cut_power`].
    fn power_on(&mut self, host: usize) -> Result<Namespaces> {
        self.renew_netns(host)?;
        let namespaces = self.hosts[host].ensure_namespaces()?;
        namespaces.renew_boot_id()?;
        Ok(namespaces)
    }

    /// Sets the maximum packet size to and from a host, in bytes. Larger packets are dropped silently. The default is
    /// 1500.
    ///
    /// # Errors
    ///
    /// The link cannot be set.
    pub fn narrow(&self, host: usize, mtu: u32) -> Result<()> {
        self.lan.run("ip", &["link", "set", &self.hosts[host].port, "mtu", &mtu.to_string()]).map(drop)
    }

    fn make_underlay(&self) -> Result<()> {
        self.lan.ip("link add br0 up type bridge")?;
        self.plug("prouter", &self.router)?;
        self.router.ip_batch(&[
            &format!("link set {LAN_INTERFACE} up"),
            &format!("addr add {ROUTER}/24 dev {LAN_INTERFACE}"),
            &format!("addr add {ROUTER6}/64 dev {LAN_INTERFACE} nodad"),
            &format!("link add out0 type veth peer name eth0 netns {}", self.outside.name()),
            "addr add 203.0.113.1/24 dev out0",
            "addr add 2001:db8:113::1/64 dev out0 nodad",
            "link set out0 up",
        ])?;
        self.router.run("sysctl", &["-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])?;
        self.outside.ip_batch(&[
            &format!("addr add {OUTSIDE}/24 dev eth0"),
            &format!("addr add {OUTSIDE6}/64 dev eth0 nodad"),
            "link set eth0 up",
            "route add default via 203.0.113.1",
            "route add default via 2001:db8:113::1",
        ])
    }

    fn make_host(&self, index: usize) -> Result<Host> {
        // The first 50 hosts have the addresses from 200, and the others those from 100.
        let last = u8::try_from(if index < 50 { 200 + index } else { 50 + index })?;
        let address = Ipv4Addr::new(192, 168, 140, last);
        // Both addresses end in the same digits: 192.168.140.200 and fd00:140::200.
        let address6 = format!("fd00:140::{last}").parse()?;
        let name = format!("h{}", index + 1);
        let netns = self.netns(&name)?;
        let port = format!("p{}", index + 1);
        self.plug(&port, &netns)?;
        // A new namespace inherits the machine's setting, but a host without containers does not forward.
        netns.run("sysctl", &["-qw", "net.ipv4.ip_forward=0"])?;
        netns.ip_batch(&[
            // The MAC stays the same after a power cut.
            &format!("link set {LAN_INTERFACE} address 52:54:00:00:00:{last:02x} up"),
            &format!("addr add {address}/24 dev {LAN_INTERFACE}"),
            &format!("addr add {address6}/64 dev {LAN_INTERFACE} nodad"),
            &format!("route add default via {ROUTER}"),
            &format!("route add default via {ROUTER6}"),
        ])?;
        Ok(Host { name, netns, address, address6, port, holder: OnceLock::new() })
    }

    /// Connects a namespace to the LAN. The namespace's interface is still down.
    fn plug(&self, port: &str, netns: &Netns) -> Result<()> {
        let name = netns.name();
        self.lan.ip(&format!("link add {port} up master br0 type veth peer name {LAN_INTERFACE} netns {name}"))
    }
}
