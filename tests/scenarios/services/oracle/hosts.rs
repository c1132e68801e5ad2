//! The firewalls of real hosts.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, OUTSIDE, Programs};
use pontoon_tests::wait_for;

use crate::services::{SOON, items};

const BUS: &str = "mkdir -p /run/dbus; dbus-daemon --system --fork";
/// Docker's proxy serves `-p` over IPv6, behind `INPUT`.
const PROXIED: &str = "for protocol in tcp udp; do";
const OWN_CHAIN: &str = r#"nft 'table inet site { chain forward {
    type filter hook forward priority 0; policy drop
    iifname "docker*" accept; oifname "docker*" accept; iifname "br-*" accept; oifname "br-*" accept
}; }'"#;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Firewall {
    Ufw,
    /// ufw with `default reject routed`.
    RejectingUfw,
    Firewalld,
    Legacy,
    /// A jump to a chain that ends with a reject.
    LastReject,
    OwnChain,
    /// No firewall, but systemd-resolved.
    Resolved,
}

/// The administrator of a host.
pub(crate) struct Admin {
    pub(crate) programs: Programs,
    pub(super) firewall: Firewall,
    host: usize,
}

/// Returns the commands in the manual's section on a firewall.
fn from_manual(section: &str) -> Result<&'static str> {
    let manual = include_str!("../../../../docs/firewalls.md");
    let text = manual.split("\n## ").find(|text| text.starts_with(section)).context("no such section")?;
    text.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).context("no commands")
}

/// Returns the commands for the firewall that `publish ls` prints.
pub(crate) fn advice(cluster: &Cluster, host: usize) -> Result<Vec<String>> {
    let answer = cluster.cli(host).run("publish ls")?;
    let cures = items(&answer["warnings"]).filter_map(|text| text.as_str()?.split_once("save the rules: "));
    Ok(cures.map(|(_, command)| command.to_owned()).collect())
}

impl Admin {
    /// Starts the firewall. As at a boot, the engine comes later.
    pub(crate) fn set_up(cluster: &Cluster, host: usize, firewall: Firewall) -> Result<Self> {
        let admin = Self { programs: Programs::new(cluster, &cluster.hosts()[host])?, firewall, host };

        let ufw = format!("{}{PROXIED} ufw allow 9000:9099/$protocol; done", from_manual("ufw")?);
        match firewall {
            Firewall::Ufw => admin.run(&format!("{ufw}; ufw --force enable"))?,
            Firewall::RejectingUfw => admin.run(&format!("{ufw}; ufw default reject routed; ufw --force enable"))?,
            Firewall::Firewalld => {
                admin.run(&format!("{BUS}; firewalld --nofork &"))?;
                wait_for("firewalld", SOON * 4, || admin.run("firewall-cmd --state"))?;
                admin.run(&format!("{PROXIED} firewall-cmd --permanent --add-port=9000-9099/$protocol; done"))?;
                admin.run(from_manual("firewalld")?)?;
            }
            Firewall::Legacy => {
                let script =
                    "for it in iptables ip6tables; do update-alternatives --set $it /usr/sbin/$it-legacy; done";
                ensure!(cluster.shell(host)?.args(["-ec", script]).output()?.status.success());
                admin.run(&format!("{script}; iptables -P FORWARD DROP"))?;
            }
            Firewall::LastReject => {
                admin.run("iptables -N SITE; iptables -A SITE -j REJECT; iptables -A FORWARD -j SITE")?;
                admin.run("iptables -A INPUT -i ens33 -m state --state NEW,UNTRACKED -j REJECT")?;
                admin.run("iptables -A OUTPUT -m state --state UNTRACKED -j REJECT")?;
                admin.run(from_manual("iptables")?)?;
            }
            Firewall::OwnChain => admin.run(OWN_CHAIN)?,
            Firewall::Resolved => {
                admin.run("echo DNSOverTLS=yes >>/etc/systemd/resolved.conf; mkdir -p /run/systemd")?;
                admin.run(&format!("{BUS}; /lib/systemd/systemd-resolved &"))?;
                wait_for("systemd-resolved", SOON * 4, || admin.run("resolvectl status"))?;
            }
        }
        Ok(admin)
    }

    pub(crate) fn run(&self, script: &str) -> Result<()> {
        self.programs.run(script).map(drop)
    }

    /// Types the commands that `publish ls` prints.
    pub(super) fn follow_advice(&self, cluster: &Cluster) -> Result<()> {
        // On a busy host, the daemon answers without its look at the firewall.
        let needs_none = matches!(self.firewall, Firewall::Firewalld | Firewall::LastReject | Firewall::Resolved);
        let commands = wait_for("the advice", SOON * 2, || {
            let commands = advice(cluster, self.host)?;
            ensure!(commands.is_empty() == needs_none, "{commands:?}");
            Ok(commands)
        })?;

        for command in &commands {
            println!("h{}# {command}", self.host + 1);
            self.run(command)?;
        }
        ensure!(advice(cluster, self.host)?.is_empty(), "a warning outlasts its cure");
        Ok(())
    }

    /// Types the commands that `doctor` prints for the containers' way out.
    pub(super) fn open_way_out(&self, cluster: &Cluster) -> Result<()> {
        let output = cluster.cli(self.host).command("doctor")?.output()?;
        let answer: serde_json::Value = serde_json::from_slice(&output.stdout)?;

        let cures = items(&answer["findings"]).filter_map(|finding| finding["cure"].as_str());
        cures.filter_map(|cure| cure.split_once("the answers to them: ")).try_for_each(|(_, command)| self.run(command))
    }

    pub(super) fn reload(&self) -> Result<()> {
        match self.firewall {
            Firewall::Ufw | Firewall::RejectingUfw => self.run("ufw reload"),
            Firewall::Firewalld => self.run("firewall-cmd --reload"),
            Firewall::OwnChain => self.run("(echo flush table inet site; nft list table inet site) | nft -f -"),
            Firewall::LastReject => self.run("iptables -D FORWARD -j SITE; iptables -A FORWARD -j SITE"),
            Firewall::Legacy | Firewall::Resolved => Ok(()),
        }
    }

    /// Uses the engine's own iptables, which can read all of the engine's rules.
    pub(super) fn save_and_restore(&self, cluster: &Cluster) -> Result<()> {
        let script = "for it in iptables ip6tables; do $it-save >/tmp/rules; $it-restore </tmp/rules; done";
        let output = cluster.shell(self.host)?.args(["-ec", script]).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Refuses the outside host at a port, with the manual's rule.
    pub(super) fn refuse(&self, port: u16) -> Result<()> {
        let rule = from_manual("Filter a published port")?.replace("eth0", "ens33").replace("443", &port.to_string());
        ensure!(rule.contains(&OUTSIDE.to_string()), "{rule}");
        self.run(&rule)
    }

    pub(super) fn undo_refusal(&self) -> Result<()> {
        self.run("iptables -D DOCKER-USER 1")
    }
}
