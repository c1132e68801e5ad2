//! DNS for the processes of an exposed host. Each listener has the names of one network, and forwards nothing.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hickory_proto::op::ResponseCode;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_proto::HOST_DNS_PORT;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::dns::{Directory, domain};
use pontoon_store::model::id::NetworkId;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::answer::{Reaction, RoundRobin, Transport, answer, find, read, refusal};
use super::serve::{receive, write};
use super::{RECOVERY_TIMEOUT, RETRY_DELAY, Resolver, is_recent};
use crate::member::Member;
use crate::periodic::PERIOD;

/// Maximum number of TCP connections of a listener.
const MAX_CONNECTIONS: usize = 64;
/// Maximum length of a query by UDP, in bytes.
const MAX_QUERY_BYTES: usize = 4096;
/// Maximum time for a run of resolvectl.
const RESOLVECTL_TIMEOUT: Duration = Duration::from_secs(2);

/// The names of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Zone {
    pub(crate) network: NetworkId,
    domain: String,
    ifname: String,
    address: IpAddr,
}

/// Returns a zone for each network on which this host is exposed.
pub(crate) fn zones(member: &Member, names: &KernelNames) -> Vec<Zone> {
    let state = member.state();
    let zones = state.links_on(member.node()).filter(|link| link.exposure.is_some()).filter_map(|link| {
        let (network, address) =
            (state.networks.get(&link.network)?, *state.endpoints.get(&link.endpoint)?.addresses.first()?);
        Some(Zone { network: network.id, domain: domain(network), ifname: names.host_link(network.vni), address })
    });
    zones.collect()
}

impl Zone {
    /// Makes systemd-resolved send the queries of the domain to the listener. Returns false without systemd-resolved.
    pub(crate) async fn register(&self) -> bool {
        self.resolvectl("default-route", &["no"]).await
            && self.resolvectl("llmnr", &["no"]).await
            && self.resolvectl("dnsovertls", &["no"]).await
            && self.resolvectl("domain", &[&format!("~{}", self.domain)]).await
            && self.resolvectl("dns", &[&self.address.to_string()]).await
    }

    /// resolvectl sends the index of the interface. In another namespace, that index would name a foreign interface.
    async fn resolvectl(&self, verb: &str, values: &[&str]) -> bool {
        let [init, own] = ["/proc/1/ns/net", "/proc/thread-self/ns/net"].map(|path| fs::read_link(path).ok());
        if init != own || !Path::new("/run/systemd/resolve/io.systemd.Resolve").exists() {
            return false;
        }
        let run = Command::new("resolvectl").args([verb, &self.ifname]).args(values).kill_on_drop(true).output();
        matches!(timeout(RESOLVECTL_TIMEOUT, run).await, Ok(Ok(output)) if output.status.success())
    }
}

/// A zone with its listener.
#[derive(Default)]
struct Served {
    listener: Option<AbortOnDropHandle<()>>,
    /// Index of the interface at the latest registration. systemd-resolved forgets the settings with the interface.
    index: Option<u32>,
    /// Time of the latest registration, if it has failed.
    failed: Option<Instant>,
}

/// Keeps a listener for each zone. Looks at the zones after each change of `rounds`.
pub(crate) async fn run<T>(
    member: &Arc<Member>,
    resolver: &Arc<Resolver>,
    names: &KernelNames,
    mut rounds: watch::Receiver<T>,
) {
    let mut all = BTreeMap::<Zone, Served>::new();
    while rounds.changed().await.is_ok() {
        let (wanted, mut notes) = (zones(member, names), Vec::new());
        let gone: Vec<_> = all.extract_if(.., |zone, _| !wanted.contains(zone)).collect();
        for (zone, _) in gone {
            zone.resolvectl("revert", &[]).await;
        }
        for zone in wanted {
            let (served, index) = (all.entry(zone.clone()).or_default(), if_nametoindex(zone.ifname.as_str()).ok());
            if served.listener.is_none() {
                let (member, resolver) = (member.clone(), resolver.clone());
                match (Listener { member, resolver, zone: zone.clone(), round_robin: RoundRobin::default() }).start() {
                    Ok(listener) => served.listener = Some(listener),
                    Err(error) => notes.push(format!(
                        "cannot answer the names in {}: {error}; free port {HOST_DNS_PORT}",
                        zone.domain
                    )),
                }
            }
            if served.index != index || served.failed.is_some_and(|failed| failed.elapsed() > PERIOD) {
                (served.index, served.failed) = (index, (!zone.register().await).then(Instant::now));
            }
        }
        member.own.services.set_notes("names", notes);
    }
}

struct Listener {
    member: Arc<Member>,
    resolver: Arc<Resolver>,
    zone: Zone,
    round_robin: RoundRobin,
}

impl Listener {
    fn start(self) -> io::Result<AbortOnDropHandle<()>> {
        let address = SocketAddr::new(self.zone.address, HOST_DNS_PORT);
        let bind = |kind| -> io::Result<Socket> {
            let socket = Socket::new(Domain::for_address(address), kind, None)?;
            // The interface may come later.
            setsockopt(&socket, sockopt::IpFreebind, &true)?;
            socket.set_reuse_address(kind == Type::STREAM)?;
            socket.set_nonblocking(true)?;
            socket.bind(&address.into()).map(|()| socket)
        };
        let (udp, tcp) = (UdpSocket::from_std(bind(Type::DGRAM)?.into())?, bind(Type::STREAM)?);
        tcp.listen(libc::SOMAXCONN)?;
        Ok(AbortOnDropHandle::new(tokio::spawn(Arc::new(self).serve(udp, TcpListener::from_std(tcp.into())?))))
    }

    async fn serve(self: Arc<Self>, udp: UdpSocket, tcp: TcpListener) {
        is_recent(self.member.store(), RECOVERY_TIMEOUT).await;
        let (mut buffer, mut connections) = (vec![0; MAX_QUERY_BYTES], JoinSet::new());
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                received = udp.recv_from(&mut buffer) => {
                    let Ok((length, from)) = received else { continue };
                    if let Reaction::Answer(bytes, _) = self.respond(&buffer[..length], Transport::Udp) {
                        // A response that the kernel rejects is lost, like any datagram.
                        let _ = udp.send_to(&bytes, from).await;
                    }
                }
                accepted = tcp.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => drop(connections.spawn(self.clone().connection(stream))),
                    Err(_) => sleep(RETRY_DELAY).await,
                },
            }
        }
    }

    async fn connection(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        while let Reaction::Answer(bytes, _) = self.respond(&receive(&mut stream).await?, Transport::Tcp) {
            write(&mut stream, &bytes).await?;
        }
        Ok(())
    }

    fn respond(&self, message: &[u8], by: Transport) -> Reaction {
        let mut query = match read(message) {
            Ok(query) if query.name() == Some(&self.zone.domain) => return answer(&query, by, Vec::new()),
            Ok(query) => query,
            Err(reaction) => return reaction,
        };
        let inside =
            query.name().and_then(|name| name.strip_suffix(&self.zone.domain)?.strip_suffix('.')).map(str::to_owned);
        let missing = if inside.is_some() { ResponseCode::NXDomain } else { ResponseCode::Refused };
        inside.into_iter().for_each(|name| query.redirect(name));
        let services = self.member.own.services.facts();
        let found = self.resolver.with_facts(&self.member, |own, ended| {
            let state = self.member.state();
            let directory = Directory::of_network(&state, state.networks.get(&self.zone.network)?, ended);
            find(&query, &directory.with(own).with_services(&services), &self.round_robin)
        });
        found.map_or_else(|| refusal(&query, missing), |found| answer(&query, by, found))
    }
}
