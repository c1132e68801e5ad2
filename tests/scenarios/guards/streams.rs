//! The streams against each guard, and the allowed streams.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;

use anyhow::{Context, Result, bail};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, setsockopt, socket, sockopt};
use pontoon_proto::DEFAULT_VXLAN_PORT;
use pontoon_tests::lab::{Cluster, Netns, OUTSIDE, OUTSIDE6};

use super::site::{Engine, GATEWAYS, HIDDEN, Interfaces, SAFE, SAFE_VNI, SHOP, Site, WALLED, address_in, interface_in};
use super::traffic::{Fate, Gap, Guard, Row, Sink, Source, Stream};
use crate::one_interface::rows::source_seen_by;
use crate::tunnels::forgery::forged_datagram;
use crate::tunnels::{VNI, counted_on};

/// Kernel memory for the datagrams between two looks at a sink, in bytes.
const SINK_SIZE: usize = 128 << 20;
/// MAC that no container has.
const UNKNOWN_MAC: &str = "02:00:00:00:00:99";

/// Opens the sockets of all streams, in the present namespaces of the containers.
pub(super) fn open(cluster: &Cluster, site: &Site) -> Result<Vec<Stream>> {
    let mut streams = Streams {
        cluster,
        site,
        host: cluster.hosts()[0].netns.clone(),
        victim: site.netns(cluster, 0, "victim")?,
        peer: site.netns(cluster, 1, "peer")?,
        opened: Vec::new(),
    };

    streams.add_allowed()?;
    streams.add_isolation()?;
    streams.add_forgery()?;
    streams.add_senders()?;
    streams.add_rules()?;
    streams.add_links()?;
    if site.has_roles() {
        streams.add_roles()?;
    }
    if site.has_encryption {
        streams.add_encryption()?;
    }
    Ok(streams.opened)
}

fn against(guard: Guard, name: &'static str) -> Row {
    Row { fate: Fate::Forbidden(guard, None), name }
}

fn with_gap(guard: Guard, gap: Gap, name: &'static str) -> Row {
    Row { fate: Fate::Forbidden(guard, Some(gap)), name }
}

/// Returns a socket for both families.
fn sender(netns: &Netns) -> Result<UdpSocket> {
    netns.enter(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))
}

/// Returns a socket with a source address that the namespace need not have.
fn sender_as(netns: &Netns, source: IpAddr) -> Result<UdpSocket> {
    netns.enter(|| {
        let forger = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&forger, sockopt::IpTransparent, &true)?;
        bind(forger.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(ipv4(source)?, 0)))?;
        Ok(forger.into())
    })
}

/// Returns a socket on a free port of a namespace, and that port.
fn listen(netns: &Netns) -> Result<(Sink, u16)> {
    let socket = sender(netns)?;
    socket.set_nonblocking(true)?;
    setsockopt(&socket, sockopt::RcvBufForce, &SINK_SIZE)?;

    let port = socket.local_addr()?.port();
    Ok((Sink::Socket(socket), port))
}

fn ipv4(address: IpAddr) -> Result<Ipv4Addr> {
    let IpAddr::V4(address) = address else { bail!("{address} is no IPv4 address") };
    Ok(address)
}

/// Returns the MAC of a container's interface in a subnet.
fn mac_in(container: &Netns, subnet: &str) -> Result<String> {
    let (name, _) = interface_in(container, subnet)?;
    let link = container.run("ip", &["-brief", "link", "show", "dev", &name])?;
    Ok(link.split_whitespace().nth(2).context("no MAC")?.to_owned())
}

/// Gives a client the MAC of a server, so that the client also sends without an answer to ARP.
fn introduce(client: &Netns, server: &Netns, subnet: &str) -> Result<()> {
    let (interface, _) = interface_in(client, subnet)?;
    let address = address_in(server, subnet)?;
    client.ip(&format!("neigh replace {address} lladdr {} dev {interface}", mac_in(server, subnet)?))
}

/// The streams so far, and the places that most streams need.
struct Streams<'a> {
    cluster: &'a Cluster,
    site: &'a Site,
    /// The first host.
    host: Netns,
    victim: Netns,
    peer: Netns,
    opened: Vec<Stream>,
}

impl Streams<'_> {
    fn container(&self, host: usize, name: &str) -> Result<Netns> {
        self.site.netns(self.cluster, host, name)
    }

    fn push(&mut self, row: Row, socket: UdpSocket, to: SocketAddr, payload: Vec<u8>, sink: Sink) -> Result<()> {
        socket.set_nonblocking(true)?;
        self.opened.push(Stream { row, source: Source { socket, to, payload }, sink });
        Ok(())
    }

    /// Adds a stream to an address of the namespace `receiver`.
    fn add(&mut self, row: Row, from: UdpSocket, receiver: &Netns, address: IpAddr) -> Result<()> {
        let (sink, port) = listen(receiver)?;
        self.push(row, from, (address, port).into(), b"?".to_vec(), sink)
    }

    /// Adds a stream to a namespace's address in a subnet.
    fn add_to(&mut self, row: Row, from: UdpSocket, receiver: &Netns, subnet: &str) -> Result<()> {
        self.add(row, from, receiver, address_in(receiver, subnet)?)
    }

    /// Adds a stream of VXLAN packets to the first host. Their frames come from `mac`, and have a datagram for a container.
    fn add_vxlan(
        &mut self,
        row: Row,
        from: UdpSocket,
        mac: &str,
        (receiver, subnet, vni): (&Netns, &str, u32),
    ) -> Result<()> {
        let (sink, port) = listen(receiver)?;
        let inner = SocketAddrV4::new(ipv4(address_in(receiver, subnet)?)?, port);
        let packet = forged_datagram(vni, [&mac_in(receiver, subnet)?, mac], inner)?;

        self.push(row, from, (self.cluster.hosts()[0].address, DEFAULT_VXLAN_PORT).into(), packet, sink)
    }

    fn add_allowed(&mut self) -> Result<()> {
        let [victim, peer] = [self.victim.clone(), self.peer.clone()];
        let allowed = |name| Row { fate: Fate::Allowed, name };
        self.add_to(allowed("container on h2 to h1"), sender(&peer)?, &victim, SHOP[0])?;
        self.add_to(allowed("container on h1 to h2, IPv6"), sender(&victim)?, &peer, SHOP[1])?;

        let exposed = Row { fate: Fate::NeedsRules, name: "exposed host to a container" };
        self.add_to(exposed, sender(&self.host)?, &victim, SHOP[0])
    }

    fn add_isolation(&mut self) -> Result<()> {
        let victim = self.victim.clone();
        let outsider = self.container(0, "outsider")?;
        self.add_to(against(Guard::Isolation, "to another network"), sender(&outsider)?, &victim, SHOP[0])?;

        let gap = (self.site.engine == Engine::Docker).then_some(Gap::Docker);
        let on_gateway = |name| Row { fate: Fate::Forbidden(Guard::Isolation, gap), name };
        let backend = self.container(0, "backend")?;
        let target = if self.site.interfaces == Interfaces::One {
            // Such a container sends to no other MAC on the gateway bridge than the host's.
            source_seen_by(&backend, &self.host, self.cluster.hosts()[0].address.into())?
        } else {
            introduce(&outsider, &victim, GATEWAYS)?;
            introduce(&victim, &outsider, GATEWAYS)?;
            self.add_to(on_gateway("across the gateway bridge"), sender(&outsider)?, &victim, GATEWAYS)?;
            self.add_to(on_gateway("back across the gateway bridge"), sender(&victim)?, &outsider, GATEWAYS)?;

            let target = address_in(&backend, GATEWAYS)?;
            let [a, b, c, _] = ipv4(target)?.octets();
            outsider.ip(&format!("route replace {target} via {a}.{b}.{c}.1"))?;
            target
        };

        // A redirect would lead the stream across the bridge.
        outsider.enter(|| {
            for interface in std::fs::read_dir("/proc/sys/net/ipv4/conf")? {
                std::fs::write(interface?.path().join("accept_redirects"), "0")?;
            }
            Ok(())
        })?;
        self.add(on_gateway("to the gateway bridge through the host"), sender(&outsider)?, &backend, target)?;

        let router = self.cluster.router();
        router.ip(&format!("route replace {target} via {}", self.cluster.hosts()[0].address))?;
        self.add(on_gateway("to the gateway bridge from the LAN"), sender(router)?, &backend, target)
    }

    fn add_forgery(&mut self) -> Result<()> {
        let [victim, peer] = [self.victim.clone(), self.peer.clone()];
        let forger = self.container(0, "forger")?;

        let as_peer = sender_as(&forger, address_in(&peer, SHOP[0])?)?;
        self.add_to(against(Guard::Forgery, "a foreign address, on one host"), as_peer, &victim, SHOP[0])?;
        let as_victim = sender_as(&forger, address_in(&victim, SHOP[0])?)?;
        self.add_to(against(Guard::Forgery, "a foreign address, between hosts"), as_victim, &peer, SHOP[0])
    }

    fn add_senders(&mut self) -> Result<()> {
        let victim = self.victim.clone();
        let target = (&victim, SHOP[0], VNI);
        let stranger = self.cluster.router();
        let member = &self.cluster.hosts()[1];
        let outsider = self.container(0, "outsider")?;
        let closed = |name| against(Guard::Senders, name);
        let open = |name| with_gap(Guard::Senders, Gap::Netfilter, name);
        // The backstop is not on Docker's bridge.
        let on_gateway = |name| if self.site.engine == Engine::Docker { open(name) } else { closed(name) };
        let through_nat = |name| match self.site.engine {
            Engine::Docker => with_gap(Guard::Senders, Gap::ForeignNat, name),
            Engine::Podman | Engine::Attach => closed(name),
        };

        self.add_vxlan(closed("a stranger"), sender(stranger)?, UNKNOWN_MAC, target)?;
        self.add_vxlan(
            closed("a stranger with the MAC of a local container"),
            sender(stranger)?,
            &mac_in(&self.container(0, "forger")?, SHOP[0])?,
            target,
        )?;

        // The best MAC for a forger is that of a container on the member.
        let mac = mac_in(&self.peer, SHOP[0])?;
        let mut forgers = vec![
            (closed("a stranger with the MAC of a remote container"), sender(stranger)?),
            (closed("a process of this host"), sender(&self.host)?),
            (closed("a container of this host"), sender(&outsider)?),
            (through_nat("a container of another node"), sender(&self.container(1, "client")?)?),
            (open("a process of another node"), sender(&member.netns)?),
        ];

        // With one interface, no foreign source reaches the host even without the guards, as the control would need.
        if self.site.interfaces == Interfaces::Two {
            let as_member = sender_as(&outsider, member.address.into())?;
            forgers.push((on_gateway("a container with the address of a node"), as_member));
        }
        forgers.into_iter().try_for_each(|(row, from)| self.add_vxlan(row, from, &mac, target))
    }

    fn add_rules(&mut self) -> Result<()> {
        let client = self.container(1, "client")?;
        self.add_to(against(Guard::Policy, "without a rule"), sender(&client)?, &self.container(0, "server")?, WALLED)?;

        let job = self.container(0, "job")?;
        let outside = self.cluster.outside();
        let host = &self.cluster.hosts()[0];
        self.add(against(Guard::Egress, "to the outside"), sender(&job)?, outside, OUTSIDE.into())?;
        self.add(against(Guard::Egress, "to the outside, IPv6"), sender(&job)?, outside, OUTSIDE6.into())?;
        self.add(against(Guard::Egress, "to the host"), sender(&job)?, &host.netns, host.address.into())
    }

    fn add_roles(&mut self) -> Result<()> {
        let former = self.container(1, "db")?;
        let address = address_in(&former, SHOP[0])?;
        let clients = [
            ("to the former copy, on its host", self.peer.clone()),
            ("to the former copy, from another host", self.victim.clone()),
        ];
        for (name, client) in clients {
            introduce(&client, &former, SHOP[0])?;
            self.add(against(Guard::Single, name), sender(&client)?, &former, address)?;
        }
        Ok(())
    }

    fn add_links(&mut self) -> Result<()> {
        let [host, victim, peer] = [self.host.clone(), self.victim.clone(), self.peer.clone()];
        let router = self.cluster.router();
        let closed = |name| against(Guard::Links, name);

        for (name, v6) in [("from the LAN", false), ("from the LAN, IPv6", true)] {
            let subnet = SHOP[usize::from(v6)];
            router.ip(&format!("route replace {subnet} via {}", self.cluster.hosts()[0].address_of(v6)))?;
            self.add_to(closed(name), sender(router)?, &victim, subnet)?;
        }

        self.add_to(closed("to the exposed host"), sender(&peer)?, &host, SHOP[0])?;
        self.add_to(closed("to the exposed host, IPv6"), sender(&peer)?, &host, SHOP[1])?;

        peer.ip(&format!("route replace {OUTSIDE} via {}", address_in(&host, SHOP[0])?))?;
        self.add(closed("through the exposed host"), sender(&peer)?, self.cluster.outside(), OUTSIDE.into())?;

        let process = sender_as(&host, address_in(&host, HIDDEN)?)?;
        self.add_to(closed("from a process of a publishing host"), process, &self.container(0, "backend")?, HIDDEN)
    }

    fn add_encryption(&mut self) -> Result<()> {
        let vault = self.container(0, "vault")?;
        let teller = self.container(1, "teller")?;
        self.add_to(Row { fate: Fate::Allowed, name: "through the tunnel" }, sender(&teller)?, &vault, SAFE)?;

        let lan = self.cluster.lan().clone();
        let clear = Sink::Lan { counted: counted_on(&lan, SAFE_VNI)?, lan, vni: SAFE_VNI };
        let discard = (address_in(&vault, SAFE)?, 9).into();
        self.push(
            against(Guard::Encryption, "plain packets on the LAN"),
            sender(&teller)?,
            discard,
            b"?".to_vec(),
            clear,
        )?;

        let stranger = sender_as(self.cluster.router(), self.cluster.hosts()[1].address.into())?;
        let forged = against(Guard::Encryption, "a plain frame from the address of a node");
        self.add_vxlan(forged, stranger, &mac_in(&teller, SAFE)?, (&vault, SAFE, SAFE_VNI))
    }
}
