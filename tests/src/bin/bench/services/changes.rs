//! Time until a change of backends is in the kernel of every client.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::errno::Errno;
use nix::libc::NFNLGRP_NFTABLES;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use pontoon_proto::v1::DrainBackendRequest;
use pontoon_tests::lab::{Cluster, Netns, run};
use pontoon_tests::socket::connect;
use pontoon_tests::{Section, elapse, wait_for};
use tokio::runtime::Runtime;

use super::{Balancer, READY, create_services};
use crate::stats::spread;
use crate::writer::Writer;

/// Number of services.
const SERVICES: usize = 100;
/// Number of clients, all on one host.
const CLIENTS: usize = 100;
/// Number of backends of each service.
const BACKENDS: usize = 3;
/// Number of drains. Each drain is undone before the next drain.
const DRAINS: u64 = 21;
/// Pause after a write, in which the daemons finish their work.
const CALM: Duration = Duration::from_millis(250);
/// Size of the buffer for notifications, in bytes. The kernel sends at most 8 KiB at once (`NLMSG_GOODSIZE`).
const BUFFER: usize = 8192;

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let mut times = [const { Vec::new() }; 3];
    run(|cluster| {
        let leader = cluster.leader()?;
        let admin = cluster.daemon(leader).socket();
        let mut balancer = Balancer::new(runtime.block_on(connect(&admin))?);
        let mut writer = runtime.block_on(Writer::label(&admin, 0))?;
        cluster.cli(leader).run("network create app --internal --subnet 10.70.0.0/22")?;
        let service = runtime.block_on(create_services(&balancer, "app", SERVICES))?;
        let monitors = populate(cluster, leader, service)?;
        for round in 0..DRAINS {
            let start = Instant::now();
            runtime.block_on(writer.write(round))?;
            times[2].push(start.elapsed());
            elapse(CALM);
            for undo in [false, true] {
                let (service, container) = (format!("service{SERVICES}"), "backend0".to_owned());
                let request = DrainBackendRequest { service, container, node: String::new(), undo };
                let change = || Ok(runtime.block_on(balancer.drain_backend(request)).map(drop)?);
                times[usize::from(undo)].push(until_all_have(&monitors, change)?);
            }
        }
        Ok(())
    })?;
    let row = |(name, times): (&str, Vec<Duration>)| [name.to_owned()].into_iter().chain(spread(times)).collect();
    let names = ["a drain is in every client's kernel", "its undo is in every client's kernel", "a label is committed"];
    Ok(Section {
        title: "A change of backends",
        how: format!(
            "Three nodes, and a network with {SERVICES} services of {BACKENDS} backends each. A follower has {CLIENTS} \
             clients from `pontoon attach`. The leader gets the request to drain a backend of one service. The time \
             ends when nftables has announced the change in the namespace of every client. The time begins before the \
             request, and so includes the commit; the last row shows a commit alone. {DRAINS} times each. Milliseconds."
        ),
        header: vec!["from the request until", "min", "p50", "max"],
        rows: names.into_iter().zip(times).map(row).collect(),
    })
}

/// Attaches the backends on one follower, and the clients on the other follower. Returns a monitor for each client.
fn populate(cluster: &Cluster, leader: usize, service: IpAddr) -> Result<Vec<Monitor>> {
    for number in 0..BACKENDS {
        cluster.attach(&cluster.container((leader + 1) % 3, &format!("backend{number}"))?, "app", "--alias backend")?;
    }
    let client = |number| {
        let (client, _) = cluster.attached((leader + 2) % 3, &format!("client{number}"), "app")?;
        wait_for("the service", READY, || client.netns.reaches(service, 1))?;
        Ok(client.netns)
    };
    let clients = (0..CLIENTS).map(client).collect::<Result<Vec<_>>>()?;
    clients.iter().map(|client| Monitor::open(client, service)).collect()
}

/// Makes a change, and returns the time until every client has the change.
fn until_all_have(monitors: &[Monitor], change: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let took = thread::scope(|scope| {
        let end = scope.spawn(|| monitors.iter().try_for_each(Monitor::wait).map(|()| Instant::now()));
        let start = Instant::now();
        change()?;
        anyhow::Ok(end.join().map_err(|_| anyhow!("a thread has panicked"))?? - start)
    })?;
    elapse(CALM);
    monitors.iter().try_for_each(Monitor::expect_silence)?;
    Ok(took)
}

/// Notifications of nftables about a service in one namespace, as from `nft monitor`.
struct Monitor {
    socket: OwnedFd,
    /// Address of the service, which is part of the key of each changed element.
    service: [u8; 4],
}

impl Monitor {
    fn open(netns: &Netns, service: IpAddr) -> Result<Self> {
        let IpAddr::V4(service) = service else { bail!("the service has no IPv4 address") };
        let (flags, protocol) = (SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkNetFilter);
        let socket = netns.enter(|| Ok(socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?))?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, 1 << (NFNLGRP_NFTABLES - 1)))?;
        setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(READY.as_secs().try_into()?, 0))?;
        Ok(Self { socket, service: service.octets() })
    }

    /// Receives a batch of notifications, and returns whether the batch names the service.
    fn receive(&self, flags: MsgFlags) -> nix::Result<bool> {
        let mut buffer = [0; BUFFER];
        let length = recv(self.socket.as_raw_fd(), &mut buffer, flags)?;
        Ok(buffer[..length].chunks(4).any(|word| word == self.service))
    }

    /// Waits for a change of the service. The kernel announces a transaction after the transaction has taken effect.
    fn wait(&self) -> Result<()> {
        while !self.receive(MsgFlags::empty()).context("a client has not got the change")? {}
        Ok(())
    }

    /// Checks that the service has not changed again. Otherwise the measurement has ended too early.
    fn expect_silence(&self) -> Result<()> {
        loop {
            match self.receive(MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EAGAIN) => return Ok(()),
                changed => ensure!(!changed?, "a client has got the change in several parts"),
            }
        }
    }
}
