//! Hosts behind a router with NAT. The lab's LAN and its router play the internet.
//!
//! ```text
//! h2 192.168.1.20 ── 192.168.1.1 home 198.51.100.18 ──┐
//! h3 192.168.1.20 ── 192.168.1.1 home 198.51.100.34 ──┤ router ── lan ── h1 192.168.140.200
//! ```

use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::{LAN_INTERFACE, Lab, Netns};

/// Behaviour of a home's router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nat {
    /// Keeps the source ports, and drops the packets of strangers.
    KeepsPorts,
    /// Keeps the source ports, but accepts packets for itself. Such a packet occupies its port.
    Unfiltered,
    /// Chooses a random port for each connection, so no hole can be punched.
    RandomPorts,
}

/// A home. All homes have the same private addresses.
#[derive(Debug)]
pub struct Home {
    /// The router. Its public interface is `wan`.
    pub router: Netns,
    /// Address of the lab's router on the home's line.
    gateway: Ipv4Addr,
    /// Present public address.
    pub public: Ipv4Addr,
}

impl Home {
    /// Moves hosts from the LAN into a new home.
    ///
    /// # Errors
    ///
    /// The list is empty, or a link or a rule cannot be created.
    pub fn new(lab: &Lab, hosts: &[usize], nat: Nat) -> Result<Self> {
        let number = u8::try_from(*hosts.first().context("a home needs a host")?)?;
        let router = lab.netns(&format!("home{number}"))?;
        let gateway = Ipv4Addr::new(198, 51, 100, 16 * number + 1);

        lab.router().ip_batch(&[
            &format!("link add home{number} up type veth peer name wan netns {}", router.name()),
            &format!("addr add {gateway}/28 dev home{number}"),
        ])?;
        router.ip_batch(&["link set wan up", "link add lan up type bridge", "addr add 192.168.1.1/24 dev lan"])?;
        router.run("sysctl", &["-qw", "net.ipv4.ip_forward=1"])?;
        router.run("nft", &[&rules(nat)])?;

        for (host, last) in hosts.iter().zip(20..) {
            lab.hosts()[*host].netns.ip_batch(&[
                &format!("link del {LAN_INTERFACE}"),
                &format!("link add {LAN_INTERFACE} up type veth peer name port{host} netns {}", router.name()),
                &format!("addr add 192.168.1.{last}/24 dev {LAN_INTERFACE}"),
                "route add default via 192.168.1.1",
            ])?;
            router.ip(&format!("link set port{host} master lan up"))?;
        }

        let mut home = Self { router, gateway, public: gateway };
        home.renumber()?;
        Ok(home)
    }

    /// Gives the home the next public address. The router forgets its connections.
    ///
    /// # Errors
    ///
    /// The address cannot be set.
    pub fn renumber(&mut self) -> Result<()> {
        self.public = Ipv4Addr::from_bits(self.public.to_bits() + 1);
        self.router.ip("-4 addr flush dev wan")?;
        self.router.ip_batch(&[
            &format!("addr add {}/28 dev wan", self.public),
            &format!("route add default via {}", self.gateway),
        ])
    }
}

fn rules(nat: Nat) -> String {
    let ports = if nat == Nat::RandomPorts { "fully-random" } else { "" };
    let strangers = "iifname wan ct state new drop;";
    let own_filter = if nat == Nat::Unfiltered { "" } else { strangers };

    format!(
        "table ip home {{
            chain nat {{ type nat hook postrouting priority 100; oifname wan masquerade {ports}; }}
            chain input {{ type filter hook input priority 0; {own_filter} }}
            chain forward {{ type filter hook forward priority 0; {strangers} }}
        }}"
    )
}
