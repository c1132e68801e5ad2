//! Round trips and connections to an address that the kernel may translate. One thread serves both ends.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;
use nix::time::ClockId;
use pontoon_tests::lab::Netns;
use pontoon_tests::wait_for;

use super::READY;
use crate::path::processor::{nanoseconds, nanoseconds_on};

/// Time after which a packet counts as lost.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A client, the address that the client calls, and the sockets of the backend.
pub(super) struct Route {
    name: &'static str,
    client: Netns,
    target: SocketAddr,
    listener: TcpListener,
    udp: UdpSocket,
}

impl Route {
    /// Listens in `backend` on the port of `target`, and waits until the route works. Each route to a backend needs a
    /// port of its own.
    pub(super) fn open(name: &'static str, client: &Netns, backend: &Netns, target: SocketAddr) -> Result<Self> {
        let local = (Ipv4Addr::UNSPECIFIED, target.port());
        let (listener, udp) = backend.enter(|| Ok((TcpListener::bind(local)?, UdpSocket::bind(local)?)))?;
        setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(TIMEOUT.as_secs().try_into()?, 0))?;
        udp.set_read_timeout(Some(TIMEOUT))?;
        let route = Self { name, client: client.clone(), target, listener, udp };
        wait_for(name, READY, || client.enter(|| Ok(route.connect()?)))?;
        Ok(route)
    }

    /// Returns the processor time of a round trip with UDP and with TCP, in nanoseconds.
    pub(super) fn round_trips(&self) -> Result<Vec<f64>> {
        let (udp, [server, client]) = self.client.enter(|| Ok((UdpSocket::bind("0.0.0.0:0")?, self.connect()?)))?;
        udp.connect(self.target)?;
        udp.set_read_timeout(Some(TIMEOUT))?;
        let datagrams = nanoseconds(|| {
            udp.send(&[0; 64])?;
            let (_, sender) = self.udp.recv_from(&mut [0; 64])?;
            self.udp.send_to(&[0; 64], sender)?;
            udp.recv(&mut [0; 64]).map(drop)
        })?;
        for stream in [&server, &client] {
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
        }
        let pass = |mut from: &TcpStream, mut to: &TcpStream| {
            from.write_all(&[0; 64]).and_then(|()| to.read_exact(&mut [0; 64]))
        };
        Ok(vec![datagrams, nanoseconds(|| pass(&client, &server).and_then(|()| pass(&server, &client)))?])
    }

    /// Returns the rate of new connections, per second.
    pub(super) fn connection_rate(&self) -> Result<Vec<f64>> {
        self.client.enter(|| Ok(vec![1e9 / nanoseconds_on(ClockId::CLOCK_MONOTONIC, || self.connect().map(drop))?]))
    }

    /// Connects from the thread's namespace, and returns the ends of the server and of the client. The server's end
    /// closes first, so that `TIME_WAIT` does not use up the client's ports.
    fn connect(&self) -> io::Result<[TcpStream; 2]> {
        let client = TcpStream::connect_timeout(&self.target, TIMEOUT)?;
        Ok([self.listener.accept()?.0, client])
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
