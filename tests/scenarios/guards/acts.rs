//! The ordinary acts of an administrator.

use std::fmt;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, LAN_INTERFACE, Programs};
use pontoon_tests::wait_for;

use super::site::{Engine, GATEWAYS, HOSTS, SOON, Site, route_everything, shell};
use super::streams;
use super::traffic::{Gap, Traffic};

/// The rules of Debian's /etc/nftables.conf, which `systemctl reload nftables` loads.
const NFTABLES_CONF: &str = "flush ruleset
table inet filter {
    chain input { type filter hook input priority filter; }
    chain forward { type filter hook forward priority filter; }
    chain output { type filter hook output priority filter; }
}";
const FLUSH_IPTABLES: &str =
    "for it in iptables ip6tables; do for table in raw mangle nat filter; do $it -t $table -F; done; done";
const RELOAD_IPTABLES: &str = "for it in iptables ip6tables; do $it-save >/tmp/rules; $it-restore </tmp/rules; done";
/// Both firewalls allow everything, so that they hide no open guard.
const UFW: &str =
    "ufw default allow incoming; ufw default allow routed; ufw --force enable; ufw reload; ufw --force disable";
const START_FIREWALLD: &str = "mkdir -p /run/dbus; [ -e /run/dbus/pid ] || dbus-daemon --system --fork
    sed -i 's/^DefaultZone=.*/DefaultZone=trusted/' /etc/firewalld/firewalld.conf
    firewalld --nofork --nopid & echo $! >/run/firewalld-of-the-lab";
const RELOAD_NETWORKS: &str = "network reload --all";
/// Containers on h1 that connect to a further network.
const CONNECTED: [&str; 2] = ["job", "server"];

/// An act. The acts on nftables and iptables and the upgrade concern both hosts, and the others only h1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    FlushNftables,
    /// A number of flushes. Without the daemons, a saved copy of the rules is loaded between two flushes.
    FlushOften(usize),
    ReloadNftables,
    /// The reload of a file with a flush, and with NAT for the containers.
    ReloadWithNat,
    /// The reload of a file with NAT that replaces only its own tables, as docs/firewalls.md advises.
    ReloadOwnTable,
    FlushIptables,
    ReloadIptables,
    /// `ufw enable`, `reload` and `disable`.
    Ufw,
    /// The start, a reload and the stop of firewalld.
    Firewalld,
    /// The containers keep running.
    RestartEngine,
    RestartContainers,
    /// `network connect` and `disconnect`.
    ConnectNetwork,
    /// `podman network reload`.
    ReloadNetworks,
    FillDisk,
    Upgrade,
}

/// State of the daemons during an act.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Daemons {
    Running,
    Stopped,
}

impl Act {
    fn removes_all_rules(self) -> bool {
        matches!(self, Self::FlushNftables | Self::FlushOften(_) | Self::ReloadNftables | Self::ReloadWithNat)
    }

    fn removes_rules_of_docker(self) -> bool {
        self.removes_all_rules() || matches!(self, Self::FlushIptables | Self::Firewalld)
    }

    /// Returns whether the act may open a gap.
    pub(super) fn opens(self, gap: Gap) -> bool {
        match gap {
            Gap::Netfilter => self.removes_all_rules(),
            Gap::ForeignNat => self == Self::ReloadWithNat,
            // A starting engine writes its rules anew.
            Gap::Docker => self.removes_rules_of_docker() || self == Self::RestartEngine,
        }
    }
}

#[derive(Default)]
pub(super) struct Administrator {
    /// The firewalls on h1, from their first use on.
    programs: Option<Programs>,
}

impl Administrator {
    /// Carries out an act, and then brings the site back to its usual state.
    pub(super) fn carry_out(
        &mut self,
        cluster: &mut Cluster,
        site: &Site,
        traffic: &mut Traffic,
        act: Act,
        daemons: Daemons,
    ) -> Result<()> {
        if daemons == Daemons::Stopped {
            HOSTS.into_iter().try_for_each(|host| cluster.daemon(host).term().map(drop))?;
        }

        self.act(cluster, site, traffic, act, daemons)?;
        traffic.goes_on().context("the traffic between containers")?;

        if daemons == Daemons::Stopped {
            HOSTS.into_iter().try_for_each(|host| cluster.daemon(host).up())?;
        }
        restore(cluster, site, traffic, act)?;
        traffic.settles()
    }

    fn act(
        &mut self,
        cluster: &mut Cluster,
        site: &Site,
        traffic: &mut Traffic,
        act: Act,
        daemons: Daemons,
    ) -> Result<()> {
        match act {
            Act::FlushNftables => nft(cluster, "flush ruleset"),
            Act::FlushOften(times) => flush_often(cluster, traffic, times, daemons),
            Act::ReloadNftables => nft(cluster, NFTABLES_CONF),
            Act::ReloadWithNat => nft(cluster, &with_own_nat(NFTABLES_CONF)),
            Act::ReloadOwnTable => {
                let filter = NFTABLES_CONF.replace("flush ruleset", "table inet filter\ndelete table inet filter");
                nft(cluster, &with_own_nat(&filter))
            }
            Act::FlushIptables => HOSTS.into_iter().try_for_each(|host| shell(cluster, host, FLUSH_IPTABLES)),
            Act::ReloadIptables => HOSTS.into_iter().try_for_each(|host| shell(cluster, host, RELOAD_IPTABLES)),
            Act::Ufw => self.programs(cluster)?.run(UFW).map(drop),
            Act::Firewalld => cycle_firewalld(self.programs(cluster)?),
            Act::RestartEngine if site.engine == Engine::Podman => shell(cluster, 0, "systemctl restart podman"),
            // Docker's start waits for the daemon, which its unit starts on a real host.
            Act::RestartEngine => cluster.engine_mut(0).stop().and_then(|_| cluster.engine_mut(0).spawn()),
            Act::RestartContainers => {
                let database = if site.has_roles() { "db" } else { "" };
                let line = format!("restart victim forger outsider server job backend {database}");
                replace_interfaces(cluster, site, traffic, &line)
            }
            Act::ConnectNetwork => connect(cluster, daemons),
            Act::ReloadNetworks if daemons == Daemons::Stopped => {
                cluster.podman(0).refuses(RELOAD_NETWORKS, &["cannot reach pontoond"]).map(drop)
            }
            Act::ReloadNetworks => replace_interfaces(cluster, site, traffic, RELOAD_NETWORKS),
            Act::FillDisk => fill_disk(cluster, site, daemons),
            Act::Upgrade => {
                cluster.daemons().iter_mut().for_each(|daemon| daemon.options_mut().program = None);
                Ok(())
            }
        }
    }

    fn programs(&mut self, cluster: &Cluster) -> Result<&Programs> {
        let programs = match self.programs.take() {
            Some(programs) => programs,
            None => Programs::new(cluster, &cluster.hosts()[0])?,
        };
        Ok(self.programs.insert(programs))
    }
}

/// Undoes the lasting effects of an act. The daemons run.
fn restore(cluster: &mut Cluster, site: &Site, traffic: &mut Traffic, act: Act) -> Result<()> {
    if site.engine == Engine::Docker && act == Act::RestartEngine {
        cluster.engine_mut(0).wait_ready()?;
    }
    if let (Act::FillDisk, Some(disk)) = (act, &site.disk) {
        traffic.goes_on()?;
        disk.empty()?;
    }
    cluster.wait_all_ready()?;

    // Only a restart gives Docker its rules back.
    if site.engine == Engine::Docker && act.removes_rules_of_docker() {
        HOSTS.into_iter().try_for_each(|host| cluster.engine_mut(host).stop().map(drop))?;
        cluster.start_engines()?;
    }
    route_everything(cluster)
}

/// Runs a command of the first host's engine that gives the containers new interfaces, and moves the streams there.
fn replace_interfaces(cluster: &Cluster, site: &Site, traffic: &mut Traffic, line: &str) -> Result<()> {
    cluster.client(0).docker(line)?;
    traffic.replace(|| wait_for("the new interfaces", SOON, || streams::open(cluster, site)))
}

/// Returns a file of rules with one more table, by which the containers keep their way out.
fn with_own_nat(file: &str) -> String {
    format!(
        "{file}
table inet own_nat
delete table inet own_nat
table inet own_nat {{
    chain leaving {{
        type nat hook postrouting priority srcnat
        ip saddr {GATEWAYS} oifname {LAN_INTERFACE} masquerade
    }}
}}"
    )
}

/// Runs a script of nft on both hosts.
fn nft(cluster: &Cluster, script: &str) -> Result<()> {
    cluster.hosts().iter().try_for_each(|host| host.netns.run("nft", &[script]).map(drop))
}

fn flush_often(cluster: &Cluster, traffic: &mut Traffic, times: usize, daemons: Daemons) -> Result<()> {
    let saved = |host: usize| cluster.file(&format!("rules-{host}")).display().to_string();
    for host in HOSTS {
        std::fs::write(saved(host), cluster.hosts()[host].netns.run("nft", &["list ruleset"])?)?;
    }

    for _ in 0..times {
        nft(cluster, "flush ruleset")?;
        if daemons == Daemons::Stopped {
            traffic.goes_on()?;
            for host in HOSTS {
                cluster.hosts()[host].netns.run("nft", &["--file", &saved(host)])?;
            }
        }
        traffic.settles()?;
    }
    Ok(())
}

fn cycle_firewalld(programs: &Programs) -> Result<()> {
    programs.run(START_FIREWALLD)?;
    wait_for("firewalld", SOON, || programs.run("firewall-cmd --state"))?;
    programs.run("firewall-cmd --reload; kill $(cat /run/firewalld-of-the-lab)")?;

    let has_ended = "! grep -qs firewalld /proc/$(cat /run/firewalld-of-the-lab)/cmdline";
    wait_for("the end of firewalld", SOON, || programs.run(has_ended)).map(drop)
}

fn connect(cluster: &Cluster, daemons: Daemons) -> Result<()> {
    for container in CONNECTED {
        let connected = cluster.client(0).try_docker(&format!("network connect spare {container}"))?;
        match connected {
            Ok(_) => cluster.client(0).docker(&format!("network disconnect spare {container}")).map(drop)?,
            Err(error) => ensure!(daemons == Daemons::Stopped, "{error}"),
        }
    }
    Ok(())
}

/// Fills the disk of the first daemon. A running daemon gets a reason to write; a stopped daemon starts on the full disk.
fn fill_disk(cluster: &Cluster, site: &Site, daemons: Daemons) -> Result<()> {
    site.disk.as_ref().context("the site has no disk")?.leave(0)?;

    if daemons == Daemons::Running {
        // Each command may fail.
        for change in ["connect", "disconnect"] {
            let _ = cluster.client(0).try_docker(&format!("network {change} spare job"))?;
        }
        let _ = cluster.cli(0).try_run("node label h1 disk=full")?;
    }
    Ok(())
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FlushOften(times) => return write!(f, "{times} times nft flush ruleset"),
            Self::FlushNftables => "nft flush ruleset",
            Self::ReloadNftables => "reload of nftables",
            Self::ReloadWithNat => "reload of nftables with NAT",
            Self::ReloadOwnTable => "reload of nftables without a flush",
            Self::FlushIptables => "iptables -F",
            Self::ReloadIptables => "iptables-restore",
            Self::Ufw => "ufw enable, reload, disable",
            Self::Firewalld => "start, reload and stop of firewalld",
            Self::RestartEngine => "restart of the engine",
            Self::RestartContainers => "restart of the containers",
            Self::ConnectNetwork => "network connect",
            Self::ReloadNetworks => "podman network reload",
            Self::FillDisk => "full disk",
            Self::Upgrade => "upgrade",
        })
    }
}

impl fmt::Display for Daemons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Running { "with pontoond" } else { "without pontoond" })
    }
}
