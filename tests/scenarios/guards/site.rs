//! Two hosts on which all guards are in use at once.
//!
//! | network | settings | containers on h1 | containers on h2 |
//! |---|---|---|---|
//! | `shop` | h1 is exposed | `victim` with `-p`, `forger`, the serving `db` | `peer`, the former `db` |
//! | `other` | | `outsider` | |
//! | `walled` | a policy without rules | `server` | `client` |
//! | `jail` | egress rules that allow nothing | `job` | |
//! | `hidden` | a published port | `backend` | |
//! | `safe` | encrypted | `vault` | `teller` |

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use pontoon_tests::lab::{
    Cluster, DaemonOptions, Disk, EngineKind, EnginesStart, IMAGE, LAN_INTERFACE, Netns, Options, Software, run_with,
};
use pontoon_tests::wait_for;

use crate::runtimes::create_network;
use crate::services::{mentions, shows};
use crate::tunnels::VNI;

/// Time limit for actions that involve an engine and the cluster.
pub(super) const SOON: Duration = Duration::from_secs(60);

pub(super) const HOSTS: [usize; 2] = [0, 1];
/// Subnets of the network `shop`, for IPv4 and IPv6.
pub(super) const SHOP: [&str; 2] = ["10.9.0.0/24", "fd00:9::/64"];
pub(super) const WALLED: &str = "10.9.2.0/24";
pub(super) const HIDDEN: &str = "10.9.4.0/24";
pub(super) const SAFE: &str = "10.9.5.0/24";
/// Range with the subnets of the gateway bridges.
pub(super) const GATEWAYS: &str = "172.16.0.0/12";
/// VNI of the network `safe`, whose plain packets the LAN counts.
pub(super) const SAFE_VNI: u32 = VNI + 1;

const SINGLE: &str = "--label pontoon.single=true";

/// Removes the rules of a host, and everything that stands in for them.
pub(super) const OPEN_HOST: &str = r"
nft flush ruleset
for device in $(ip -o link | grep -oE '^[0-9]+: (pt|pontoon_gw)[^:@]*' | cut -d' ' -f2); do
    tc qdisc del dev $device clsact || true
    ip link set dev $device type bridge_slave isolated off || true
done";

/// Program that starts the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Engine {
    Docker,
    Podman,
    /// `pontoon attach`.
    Attach,
}

/// Number of interfaces of a container on one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interfaces {
    /// All networks have the option `one-interface`.
    One,
    Two,
}

pub(super) struct Site {
    pub(super) engine: Engine,
    pub(super) interfaces: Interfaces,
    pub(super) has_encryption: bool,
    /// Disk of the first daemon, with Docker.
    pub(super) disk: Option<Disk>,
    /// Namespaces of `pontoon attach`, by name.
    attached: BTreeMap<&'static str, Netns>,
}

impl Site {
    /// Runs a scenario on a new site. `program`: the daemon, if it is not the current one.
    pub(super) fn run(
        (engine, interfaces): (Engine, Interfaces),
        has_encryption: bool,
        program: Option<&'static str>,
        scenario: impl FnOnce(&mut Cluster, &Self) -> Result<()>,
    ) -> Result<()> {
        let daemon = DaemonOptions { program, ..DaemonOptions::default() };
        let mut options = Options { hosts: HOSTS.len(), daemon, ..Options::default() };
        match engine {
            Engine::Docker => options.engines = vec![EngineKind::NEWEST; HOSTS.len()],
            Engine::Podman => options.booted = vec![Software::PODMAN; HOSTS.len()],
            Engine::Attach => {}
        }

        run_with(Options { engines_start: EnginesStart::ByHand, ..options }, |cluster| {
            let disk = if engine == Engine::Docker { Some(start_docker(cluster)?) } else { None };
            let mut site = Self { engine, interfaces, has_encryption, disk, attached: BTreeMap::new() };
            count_plain_packets(cluster)?;
            route_everything(cluster)?;
            cluster.form()?;

            site.create_networks(cluster)?;
            site.start_containers(cluster)?;
            Self::open_links(cluster)?;
            scenario(cluster, &site)
        })
    }

    fn create_networks(&self, cluster: &Cluster) -> Result<()> {
        let mut networks = vec![
            ("shop", format!("--vni {VNI} --ipv6 --subnet {} --subnet {}", SHOP[0], SHOP[1])),
            ("other", "--subnet 10.9.1.0/24".to_owned()),
            ("walled", format!("--subnet {WALLED} --label pontoon.policy=enforce")),
            ("jail", "--subnet 10.9.3.0/24 --ipv6 --label pontoon.egress=enforce".to_owned()),
            ("hidden", format!("--subnet {HIDDEN}")),
            ("spare", "--subnet 10.9.6.0/24".to_owned()),
        ];
        if self.has_encryption {
            networks.push(("safe", format!("--subnet {SAFE} --vni {SAFE_VNI} --encrypted")));
        }

        if self.interfaces == Interfaces::One {
            networks.iter_mut().for_each(|(_, options)| options.push_str(" --one-interface"));
        }

        networks.into_iter().try_for_each(|(name, options)| match self.engine {
            Engine::Attach => cluster.cli(0).run(&format!("network create {name} {options}")).map(drop),
            Engine::Docker | Engine::Podman => create_network(cluster, name, &options),
        })
    }

    fn start_containers(&mut self, cluster: &Cluster) -> Result<()> {
        let port = if self.engine == Engine::Attach { "" } else { "-p 8080:80" };
        let mut containers = vec![
            (1, "peer", "shop", ""),
            (1, "client", "walled", ""),
            (0, "victim", "shop", port),
            (0, "forger", "shop", ""),
            (0, "outsider", "other", ""),
            (0, "server", "walled", ""),
            (0, "job", "jail", ""),
            (0, "backend", "hidden", ""),
        ];
        if self.has_roles() {
            containers.extend([(1, "db", "shop", SINGLE), (0, "db", "shop", SINGLE)]);
        }
        if self.has_encryption {
            containers.extend([(0, "vault", "safe", ""), (1, "teller", "safe", "")]);
        }

        for (host, name, network, options) in containers {
            if self.engine == Engine::Attach {
                let container = cluster.container(host, name)?;
                cluster.attach(&container, network, options)?;
                self.attached.insert(name, container.netns);
            } else {
                cluster.client(host).docker(&format!("run -d --net {network} --name {name} {options} {IMAGE}"))?;
            }
        }

        if self.has_roles() {
            // The copy on h2 has served, and loses its role.
            wait_for("the choice", SOON, || cluster.cli(0).run("choose db"))?;
            shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["db on h2 waits"]))?;
        }
        Ok(())
    }

    /// Returns whether the containers can have the label `pontoon.single`.
    pub(super) fn has_roles(&self) -> bool {
        self.engine != Engine::Attach
    }

    /// Gives h1 a link to the network `shop`, and a link for a published port.
    fn open_links(cluster: &Cluster) -> Result<()> {
        let cli = cluster.cli(0);
        cli.run("expose shop")?;
        cli.run("service create web --network hidden --select name=backend")?;
        cli.run("publish add web 8081:80")?;

        wait_for("the link of the port", SOON, || address_in(&cluster.hosts()[0].netns, HIDDEN)).map(drop)
    }

    /// Returns the present namespace of a container.
    pub(super) fn netns(&self, cluster: &Cluster, host: usize, name: &str) -> Result<Netns> {
        match self.attached.get(name) {
            Some(netns) => Ok(netns.clone()),
            None => cluster.client(host).netns(name),
        }
    }
}

/// Starts engines whose containers outlast a restart. Returns the disk of the first daemon.
fn start_docker(cluster: &mut Cluster) -> Result<Disk> {
    for host in HOSTS {
        cluster.engine_mut(host).args_mut().push("--live-restore".to_owned());
    }
    cluster.start_engines()?;

    let disk = Disk::under(cluster, 0)?;
    // Docker would otherwise switch forwarding on, and close the chain `FORWARD`.
    route_everything(cluster)?;
    for tool in ["iptables", "ip6tables"] {
        HOSTS.into_iter().try_for_each(|host| shell(cluster, host, &format!("{tool} -P FORWARD ACCEPT")))?;
    }
    Ok(disk)
}

/// Makes the LAN count the plain packets of the network `safe`, except those of the forger on the router.
fn count_plain_packets(cluster: &Cluster) -> Result<()> {
    let rule = format!("iifname != prouter udp dport 4789 @th,96,24 {SAFE_VNI} counter");
    let chain = format!("chain v{SAFE_VNI} {{ type filter hook prerouting priority 0; {rule}; }}");
    cluster.lan().run("nft", &[&format!("table bridge lab {{ {chain}; }}")]).map(drop)
}

/// Makes the hosts and the router forward all packets, so that only a guard stops a stream.
pub(super) fn route_everything(cluster: &Cluster) -> Result<()> {
    let script = "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
        echo 0 | tee /proc/sys/net/ipv4/conf/all/rp_filter /proc/sys/net/ipv4/conf/default/rp_filter";
    let script = format!("{script} /proc/sys/net/ipv4/conf/{LAN_INTERFACE}/rp_filter");

    let hosts = cluster.hosts().iter().map(|host| &host.netns);
    hosts.chain([cluster.router()]).try_for_each(|netns| netns.run("sh", &["-ec", &script]).map(drop))
}

/// Runs a script on a host with an engine, with the programs of that host.
pub(super) fn shell(cluster: &Cluster, host: usize, script: &str) -> Result<()> {
    let output = cluster.shell(host)?.args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Stops the daemons, and removes the guards that no command switches off.
pub(super) fn remove_guards(cluster: &mut Cluster) -> Result<()> {
    for host in HOSTS {
        cluster.daemon(host).term()?;
        cluster.hosts()[host].netns.run("sh", &["-ec", OPEN_HOST])?;
        cluster.overlay(host).run("nft", &["flush ruleset"])?;
        cluster.overlay(host).ip(&format!("link set dev vx{VNI} type vxlan nolearning"))?;
    }
    Ok(())
}

/// Returns a namespace's address in a subnet.
pub(super) fn address_in(netns: &Netns, subnet: &str) -> Result<IpAddr> {
    Ok(interface_in(netns, subnet)?.1)
}

/// Returns the name of a namespace's interface in a subnet, and its address there.
pub(super) fn interface_in(netns: &Netns, subnet: &str) -> Result<(String, IpAddr)> {
    let subnet: IpNet = subnet.parse()?;
    let with_address = |interface: InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        let address = v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))?;
        subnet.contains(&address).then_some((interface.interface_name, address))
    };

    let found = netns.enter(|| Ok(getifaddrs()?.find_map(with_address)))?;
    found.with_context(|| format!("{} has no address in {subnet}", netns.name()))
}
