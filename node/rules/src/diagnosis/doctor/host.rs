//! Checks of this host: kernel, ports and forwarding.

use std::net::{IpAddr, SocketAddr};

use pontoon_model::id::NodeId;
use pontoon_model::object::Family;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::cluster::{ClusterView, Greeting};
use super::firewall::{forward_with_iptables, open_forwarding};
use super::{Check, Finding, Offload, Severity};
use crate::dataplane::egress::{DOCKER_GATEWAY, lacking_ipv6};
use crate::dataplane::observed::{Forwarding6, HostFacts};

/// Cure for a Docker host that does not forward IPv4.
pub(super) const ENABLE_FORWARDING: &str =
    "sysctl -w net.ipv4.ip_forward=1, and write the setting to a file in /etc/sysctl.d";

/// A feature that the daemon needs from the kernel or from a tool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Distinguishable network namespaces.
    Namespaces,
    /// Bridges.
    Bridge,
    /// VXLAN devices.
    Vxlan,
    /// Pairs of virtual interfaces.
    Veth,
    /// nftables, with the daemon's own table.
    Nftables,
    /// BPF programs that choose the socket of a packet. Without these programs, containers cannot resolve the names of
    /// containers on other hosts.
    DnsRedirect,
    /// The rules of services and published ports.
    Services,
    /// The rules of policies and of multicast.
    Policies,
}

impl Feature {
    fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "network namespaces",
            Self::Bridge => "bridge",
            Self::Vxlan => "VXLAN",
            Self::Veth => "veth",
            Self::Nftables => "nftables",
            Self::DnsRedirect => "DNS redirect",
            Self::Services => "service rules",
            Self::Policies => "policy rules",
        }
    }

    fn cure(self) -> &'static str {
        match self {
            Self::Namespaces => "use Linux 5.10 or later, with CONFIG_NET_NS",
            Self::Bridge => "modprobe bridge, or use a kernel with CONFIG_BRIDGE",
            Self::Vxlan => "modprobe vxlan, or use a kernel with CONFIG_VXLAN",
            Self::Veth => "modprobe veth, or use a kernel with CONFIG_VETH",
            Self::Nftables => {
                "install the package nftables; modprobe nf_tables nft_ct nft_masq, or use a kernel with \
                 CONFIG_NF_TABLES_INET, CONFIG_NFT_CT, CONFIG_NFT_NAT and CONFIG_NFT_MASQ"
            }
            Self::Policies => crate::features::policy::CURE,
            Self::Services => {
                "modprobe -a nft_nat nft_numgen nft_hash nft_reject_ipv4 nft_socket nf_conntrack_netlink, or use a kernel \
                 with CONFIG_NFT_NAT, CONFIG_NFT_NUMGEN, CONFIG_NFT_HASH, CONFIG_NFT_REJECT, CONFIG_NFT_SOCKET, \
                 CONFIG_NF_CONNTRACK_ZONES and CONFIG_NF_CT_NETLINK"
            }
            Self::DnsRedirect => {
                "use Linux 5.10 or later, with CONFIG_BPF_SYSCALL, and allow pontoond to call bpf(2); otherwise \
                 containers reach containers of other hosts only by address"
            }
        }
    }
}

/// Result of a test of a feature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureTest {
    /// Tested feature.
    pub feature: Feature,
    /// Reason for the failure. `None`: the feature works.
    pub error: Option<String>,
}

/// Checks whether the kernel has all necessary features.
pub fn kernel(release: &str, trials: &[FeatureTest]) -> Vec<Finding> {
    let failed = trials.iter().filter_map(|trial| {
        let (name, error) = (trial.feature.name(), trial.error.as_ref()?);
        let evidence = format!("Linux {release}: {name} cannot be used: {error}");
        Some(Finding::failure(Check::Kernel, evidence, trial.feature.cure()).about(name))
    });
    let failed: Vec<Finding> = failed.collect();
    if !failed.is_empty() {
        return failed;
    }
    let names: Vec<&str> = trials.iter().map(|trial| trial.feature.name()).collect();
    vec![Finding::ok(Check::Kernel, format!("Linux {release}: {} work", names.join(", ")))]
}

/// Checks whether this daemon answers on its peer port. `greeting`: the answer at the advertise address, and whether
/// the address belongs to this host.
pub fn peer_port(
    listen: SocketAddr,
    place: Option<&ClusterView<'_>>,
    greeting: Option<(&Result<Greeting, String>, bool)>,
) -> Finding {
    let listens = format!("this daemon listens on {listen}");
    let node = place.and_then(|place| place.state.nodes.get(&place.me));
    let subject = format!("{}/tcp", listen.port());
    let (Some(place), Some(node), Some((greeting, local))) = (place, node, greeting) else {
        return Finding::ok(Check::Ports, listens).about(subject);
    };
    let (address, cure) = (node.advertise, "start pontoond with a --listen address that matches the advertise address");
    let finding = match greeting {
        Ok(greeting) if place.is(greeting, node.id) => {
            Finding::ok(Check::Ports, format!("this daemon answers at {address} and listens on {listen}"))
        }
        Ok(greeting) => {
            let evidence = format!("{listens}, but at {address} answers {} instead", greeting.who());
            Finding::failure(Check::Ports, evidence, cure)
        }
        Err(why) if local => {
            let cure = format!("{cure}, and allow its port on this host");
            Finding::failure(Check::Ports, format!("{listens}, but {why}"), cure)
        }
        Err(why) => {
            let evidence = format!("{listens}, but {why}; {} is not an address of this host", address.ip());
            let cure = "run pontoon doctor on another node: if the other node reaches this node, there is no problem";
            Finding::warning(Check::Ports, evidence, cure)
        }
    };
    finding.about(subject)
}

/// A UDP socket on the VXLAN port, in the host's network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortHolder {
    /// Local address of the socket.
    pub address: IpAddr,
    /// Id and name of the process that owns the socket. `None`: the socket belongs to the kernel.
    pub process: Option<(u32, String)>,
}

/// A VXLAN device of another program. The daemon's own VXLAN devices are not in the host's network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VxlanDevice {
    /// Name.
    pub name: String,
    /// VNI.
    pub vni: u32,
    /// UDP port.
    pub port: u16,
}

/// Checks whether the VXLAN port is free for the kernel's devices, and whether a foreign device has the VNI of a
/// network.
pub fn vxlan_port(
    port: u16,
    underlay: Family,
    state: Option<&State>,
    holders: &[PortHolder],
    devices: &[VxlanDevice],
) -> Vec<Finding> {
    let own = |holder: &&PortHolder| Family::of(holder.address) == underlay;
    let kernels = holders.iter().filter(own).any(|h| h.process.is_none() && h.address.is_unspecified());
    // A program's socket on [::] also occupies the IPv4 port.
    let both =
        |holder: &PortHolder| underlay == Family::V4 && holder.address.is_ipv6() && holder.address.is_unspecified();
    let other = holders.iter().find(|holder| own(holder) || (both(holder) && holder.process.is_some()));
    let finding = match other {
        _ if kernels => Finding::ok(Check::Ports, format!("VXLAN devices of this kernel use UDP port {port}")),
        Some(holder) => {
            let (who, what) = match &holder.process {
                Some((pid, name)) => (format!("process {pid} ({name})"), format!("stop process {pid}")),
                None => ("an unknown program".to_owned(), "stop that program".to_owned()),
            };
            let evidence = format!("{who} uses UDP port {port} on {}: VXLAN cannot use the port", holder.address);
            let list = ShellCommand::new("ss -ulpn").arg(format!("sport = :{port}"));
            Finding::failure(Check::Ports, evidence, format!("{what} ({list} lists it)"))
        }
        None => Finding::ok(Check::Ports, format!("UDP port {port} is free for VXLAN")),
    };
    let networks = state.into_iter().flat_map(|state| state.networks.values());
    let taken = networks.filter_map(|network| {
        let device = devices.iter().find(|device| device.port == port && device.vni == network.vni.get())?;
        let evidence = format!(
            "VXLAN device {} of this host uses VNI {} and port {port}, but network {} needs both",
            device.name, device.vni, network.name
        );
        let delete = ShellCommand::new("ip link del").value(&device.name);
        let cure = format!("{delete}, or create the network again with another --vni");
        Some(Finding::failure(Check::Ports, evidence, cure).about(&device.name))
    });
    std::iter::once(finding.about(format!("{port}/udp"))).chain(taken).collect()
}

/// A chain for forwarded packets with the policy `drop`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// Family, table and chain.
    pub name: String,
    /// Gateway bridges in the rules of the chain's table.
    pub gateways: Vec<String>,
}

/// Observations of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostLook {
    /// Facts about the host.
    pub facts: HostFacts,
    /// Chains that drop forwarded packets unless a rule accepts them.
    pub chains: Vec<Chain>,
    /// True if Docker has its own chains in nftables.
    pub docker_rules: bool,
    /// Rules of iptables-legacy for forwarded packets, which nftables does not show. `None`: this host has no such
    /// table. Empty: the rules could not be listed.
    pub legacy_filter: Option<Vec<String>>,
    /// Sockets on the VXLAN port.
    pub holders: Vec<PortHolder>,
    /// VXLAN devices in the host's network namespace.
    pub devices: Vec<VxlanDevice>,
    /// Name and features of the interface with the data address. `None`: the kernel does not report the features.
    pub offloads: Option<(String, Vec<Offload>)>,
}

/// Checks whether Docker's own firewall rules exist while Docker runs. Without these rules, the published ports of
/// Docker's containers do not work, and the containers cannot reach other networks. Docker creates the rules when
/// Docker starts. If another program deletes the rules later, Docker creates them again only after a reload of
/// firewalld.
pub fn docker_rules(look: &HostLook) -> Option<Finding> {
    // nft does not show the rules of iptables-legacy.
    if look.docker_rules || look.legacy_filter.is_some() {
        return None;
    }
    let evidence = "Docker runs, but its firewall rules are missing: published ports and the outgoing connections of \
                    its containers do not work (as intended if dockerd was started with --iptables=false)";
    Some(Finding::warning(Check::Forwarding, evidence, "systemctl restart docker").about("Docker"))
}

/// Checks whether containers can connect to the outside. `gateway`: Pontoon's gateway bridge. `docker`: true if this
/// host has Docker, which uses `docker_gwbridge` instead.
pub fn forwarding(look: &HostLook, gateway: &str, docker: bool, place: Option<&ClusterView<'_>>) -> Vec<Finding> {
    let facts = &look.facts;
    let mut found = Vec::new();
    if docker && !facts.forwarding4 {
        let evidence = "net.ipv4.ip_forward is 0: Docker's containers cannot connect to the outside";
        found.push(Finding::warning(Check::Forwarding, evidence, ENABLE_FORWARDING));
    }
    if facts.gateway_taken {
        let evidence = format!(
            "interface {gateway} exists, but does not belong to Pontoon: containers attached with pontoon attach \
             cannot connect to the outside, and Docker's containers cannot over IPv6"
        );
        let cure = "remove or rename the interface, or start pontoond with another --gateway-bridge";
        let finding = Finding::failure(Check::Forwarding, evidence, cure).about(gateway);
        // With Docker, this is only a warning: Docker's containers use the gateway bridge only for IPv6.
        found.push(if docker { Finding { level: Severity::Warning, ..finding } } else { finding });
    }
    let bridge = if docker { DOCKER_GATEWAY } else { gateway };
    found.extend(closed_chains(look, bridge, Family::V4));
    found.extend(legacy_filter(look, bridge, docker));
    let dual = place.is_some_and(|place| has_ipv6_way_out(place.state, place.me));
    let lacks = place.is_some_and(|place| !lacking_ipv6(place.state, place.me, facts).is_empty());
    let needs_ipv6 = lacks || !docker && dual;
    if needs_ipv6 {
        let more: Vec<_> = closed_chains(look, gateway, Family::V6).filter(|chain| !found.contains(chain)).collect();
        found.extend(more);
    }
    if needs_ipv6 && facts.forwarding6 == Forwarding6::Off {
        let evidence = "net.ipv6.conf.all.forwarding is 0, and this kernel cannot forward IPv6 for single interfaces: \
                        containers cannot connect to the outside over IPv6";
        let cure = "sysctl -w net.ipv6.conf.all.forwarding=1, or use Linux 6.17 or later; if this host gets its routes \
                    from router advertisements, first set net.ipv6.conf.INTERFACE.accept_ra=2";
        found.push(Finding::warning(Check::Forwarding, evidence, cure));
    }
    if found.is_empty() {
        found.push(Finding::ok(Check::Forwarding, forwards(facts, docker)));
    }
    found
}

/// Warns of each chain that drops a bridge's packets of this family.
fn closed_chains(look: &HostLook, bridge: &str, family: Family) -> impl Iterator<Item = Finding> {
    // Docker's own chain accepts traffic of Docker's bridges. The daemon's rules in DOCKER-USER accept traffic of the
    // gateway bridge.
    let is_dockers = |chain: &Chain| look.facts.docker_user && chain.name == "ip filter FORWARD";
    let other_family = if family == Family::V4 { "ip6 " } else { "ip " };
    let closed = move |chain: &&Chain| {
        !chain.name.starts_with(other_family) && !is_dockers(chain) && !chain.gateways.iter().any(|name| name == bridge)
    };
    look.chains.iter().filter(closed).map(move |chain| {
        let evidence = format!(
            "chain {} drops forwarded packets, and no rule names {bridge}: containers may be unable to connect to the \
             outside",
            chain.name
        );
        let opening = open_forwarding(&chain.name, bridge, look.legacy_filter.is_some());
        let cure = format!("accept packets from {bridge} and the answers to them: {opening}");
        Finding::warning(Check::Forwarding, evidence, cure).about(&chain.name)
    })
}

/// Warns of rules of iptables-legacy that may drop packets from containers to the outside.
fn legacy_filter(look: &HostLook, bridge: &str, docker: bool) -> Option<Finding> {
    let rules = look.legacy_filter.as_ref()?;
    // If Docker does not write its rules to nftables, the legacy filter is Docker's own and accepts traffic of Docker's
    // bridges.
    let dockers = docker && !look.facts.docker_user;
    let opening = format!("-i {bridge} -j ACCEPT");
    let harmless = |rule: &String| rule == "-P FORWARD ACCEPT" || rule.ends_with("-j ACCEPT");
    let lets_all_through = !rules.is_empty() && rules.iter().all(harmless);
    // The rule that accepts the bridge's packets counts only if no earlier rule can drop the packets.
    let mut first = rules.iter().filter(|rule| rule.starts_with("-A")).take_while(|rule| harmless(rule));
    if dockers || lets_all_through || first.any(|rule| *rule == format!("-A FORWARD {opening}")) {
        return None;
    }
    let evidence = "chain FORWARD of iptables-legacy, which nft does not show, drops forwarded packets, or may do so: \
                    containers may be unable to connect to the outside";
    let commands = forward_with_iptables(ShellCommand::new("iptables-legacy"), bridge);
    let cure = format!("accept packets from {bridge} and the answers to them: {commands}");
    Some(Finding::warning(Check::Forwarding, evidence, cure).about("iptables-legacy"))
}

/// Returns whether a container of this node has an IPv6 address and an egress interface.
fn has_ipv6_way_out(state: &State, me: NodeId) -> bool {
    let v6 = |address: &IpAddr| address.is_ipv6();
    state.endpoints_of_node(me).any(|endpoint| endpoint.egress.is_some() && endpoint.addresses.iter().any(v6))
}

fn forwards(facts: &HostFacts, docker: bool) -> String {
    let opened: Vec<&str> = facts.opened.iter().filter(|(f, _)| *f == Family::V4).map(|(_, n)| n.as_str()).collect();
    match (facts.forwarding4, docker) {
        (true, true) => "net.ipv4.ip_forward is 1; Docker forwards the packets of its containers".to_owned(),
        (true, false) => "net.ipv4.ip_forward is 1".to_owned(),
        (false, _) if opened.is_empty() => {
            "net.ipv4.ip_forward is 0: pontoond enables forwarding for single interfaces when a container needs it"
                .to_owned()
        }
        (false, _) => {
            format!("net.ipv4.ip_forward is 0, but enabled for {}, because containers need it", opened.join(", "))
        }
    }
}
