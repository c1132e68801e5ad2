//! Round trips and connections to an address that the kernel may translate. One thread serves both ends.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;
use nix::time::ClockId;
use pontoon_tests::lab::Netns;
use pontoon_tests::wait_for;

use crate::path::processor::{nanoseconds, nanoseconds_on};
use crate::path::{Group, Unit, rows};

/// Number of measurements on each route.
pub(crate) const ROUNDS: usize = 41;
/// Timeout until a change works on all hosts.
pub(crate) const READY: Duration = Duration::from_secs(60);
/// Time after which a packet counts as lost.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a connection counts as blocked. A connection in the lab takes less than a millisecond.
const BLOCKED: Duration = Duration::from_millis(300);
/// Heads of the columns of [`compare`].
pub(crate) const HEADER: [&str; 8] =
    ["", "path", "UDP round trip", "ratio", "TCP round trip", "ratio", "connections/s", "ratio"];

/// Measures the routes of a group in turn, and returns a row for each route.
pub(crate) fn compare(group: Group<Route>) -> Result<Vec<Vec<String>>> {
    rows(&[group], &[(ROUNDS, Unit::Time, Route::round_trips), (ROUNDS, Unit::Rate, Route::connection_rate)])
}

/// A client, the address that the client calls, and the sockets of the backend.
pub(crate) struct Route {
    name: &'static str,
    client: Netns,
    target: SocketAddr,
    listener: TcpListener,
    udp: UdpSocket,
}

impl Route {
    /// Listens in `backend` on the port of `target`. Each route to a backend needs a port of its own.
    pub(crate) fn listen(name: &'static str, client: &Netns, backend: &Netns, target: SocketAddr) -> Result<Self> {
        let local = (Ipv4Addr::UNSPECIFIED, target.port());
        let (listener, udp) = backend.enter(|| Ok((TcpListener::bind(local)?, UdpSocket::bind(local)?)))?;
        setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(TIMEOUT.as_secs().try_into()?, 0))?;
        udp.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { name, client: client.clone(), target, listener, udp })
    }

    /// Listens as [`Route::listen`] does, and waits until the route works.
    pub(crate) fn open(name: &'static str, client: &Netns, backend: &Netns, target: SocketAddr) -> Result<Self> {
        let route = Self::listen(name, client, backend, target)?;
        wait_for(name, READY, || client.enter(|| Ok(route.connect()?)))?;
        Ok(route)
    }

    /// Checks that a connection times out, and that no datagram arrives meanwhile.
    pub(crate) fn expect_blocked(self) -> Result<()> {
        let connected = self.client.enter(|| {
            UdpSocket::bind("0.0.0.0:0")?.send_to(&[0], self.target)?;
            Ok(TcpStream::connect_timeout(&self.target, BLOCKED).map(drop).map_err(|error| error.kind()))
        })?;
        ensure!(connected == Err(io::ErrorKind::TimedOut), "{self}: TCP is not blocked: {connected:?}");
        self.udp.set_nonblocking(true)?;
        ensure!(self.udp.recv(&mut [0]).is_err(), "{self}: UDP is not blocked");
        Ok(())
    }

    /// Returns the processor time of a round trip with UDP and with TCP, in nanoseconds.
    fn round_trips(&self) -> Result<Vec<f64>> {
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
    fn connection_rate(&self) -> Result<Vec<f64>> {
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
