//! Processor time of a path. One thread sends and receives. The kernel carries each packet through both hosts within
//! the thread's system call, so the thread's time is the cost of the whole path.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{setsockopt, sockopt};
use nix::time::ClockId;

use super::Path;
use crate::stats::median;

/// Number of batches in a measurement. The median omits batches that another process has interrupted. A
/// measurement is short, because the speed of a shared machine changes from second to second.
const BATCHES: usize = 5;
/// Number of operations in a batch.
const BATCH: u32 = 100;
/// Size of the socket buffers, in bytes. A write must never wait, because the same thread reads.
const BUFFER: usize = 8 << 20;
/// Time after which a packet counts as lost.
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(3));

/// Returns the nanoseconds for a UDP packet of 64 bytes, for its round trip, and for 64 KiB of TCP.
pub(super) fn measure(path: &Path) -> Result<[f64; 3]> {
    let [client, server] = udp_sockets(path)?;
    let pass = |from: &UdpSocket, to: &UdpSocket| from.send(&[0; 64]).and_then(|_| to.recv(&mut [0; 64])).map(drop);
    let one_way = nanoseconds(|| pass(&client, &server))?;
    let round_trip = nanoseconds(|| pass(&client, &server).and_then(|()| pass(&server, &client)))?;
    Ok([one_way, round_trip, tcp(path)?])
}

/// Returns the connected sockets of the client and of the server.
pub(super) fn udp_sockets(path: &Path) -> Result<[UdpSocket; 2]> {
    let server = path.server.enter(|| Ok(UdpSocket::bind((path.address, 0))?))?;
    let client = path.client.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    for (socket, peer) in [(&client, &server), (&server, &client)] {
        socket.connect(peer.local_addr()?)?;
        socket.set_read_timeout(TIMEOUT)?;
        setsockopt(socket, sockopt::RcvBufForce, &BUFFER)?;
    }
    Ok([client, server])
}

/// Returns the nanoseconds to open, accept and close a connection.
pub(super) fn connection(path: &Path) -> Result<f64> {
    let listener = path.server.enter(|| Ok(TcpListener::bind((path.address, 0))?))?;
    let server = listener.local_addr()?;

    // The server's end closes first, so that `TIME_WAIT` does not use up the client's ports.
    path.client.enter(|| nanoseconds(|| TcpStream::connect(server).and_then(|_client| listener.accept().map(drop))))
}

/// Returns the nanoseconds for 64 KiB of TCP.
pub(super) fn tcp(path: &Path) -> Result<f64> {
    let listener = path.server.enter(|| Ok(TcpListener::bind((path.address, 0))?))?;
    setsockopt(&listener, sockopt::RcvBufForce, &BUFFER)?;
    let mut sender = path.client.enter(|| Ok(TcpStream::connect(listener.local_addr()?)?))?;
    setsockopt(&sender, sockopt::SndBufForce, &BUFFER)?;
    sender.set_nodelay(true)?;
    let (mut receiver, _) = listener.accept()?;
    receiver.set_read_timeout(TIMEOUT)?;
    let mut bytes = vec![0; 64 << 10];
    nanoseconds(|| sender.write_all(&bytes).and_then(|()| receiver.read_exact(&mut bytes)))
}

/// Returns the median processor time of an operation.
pub(crate) fn nanoseconds(operation: impl FnMut() -> std::io::Result<()>) -> Result<f64> {
    nanoseconds_on(ClockId::CLOCK_THREAD_CPUTIME_ID, operation)
}

/// Returns the median time of an operation on a clock.
pub(crate) fn nanoseconds_on(clock: ClockId, mut operation: impl FnMut() -> std::io::Result<()>) -> Result<f64> {
    let clock = || clock.now().map(Duration::from);
    let batch = |_| {
        let start = clock()?;
        (0..BATCH).try_for_each(|_| operation())?;
        Ok((clock()? - start).as_secs_f64() * 1e9 / f64::from(BATCH))
    };
    Ok(median(&(0..BATCHES).map(batch).collect::<Result<Vec<_>>>()?))
}
