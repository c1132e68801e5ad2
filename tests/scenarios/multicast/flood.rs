//! Noisy containers. The floods have a pace, so that other tests keep their share of the processors.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;
use pontoon_tests::elapse;

use super::peer::Peer;

/// Destination of floods: the group of all hosts.
pub(super) const ALL_HOSTS: (Ipv4Addr, u16) = (Ipv4Addr::new(224, 0, 0, 1), 5009);
/// Frames in a batch: up to ten times the limit, and a batch alone exhausts the burst.
pub(super) const BATCH: usize = 250;
/// Pause between two batches.
const PAUSE: Duration = Duration::from_millis(25);
/// Time in which a limit regains its burst. A sender that stalls for longer loses the rest of its share.
const REFILL: Duration = Duration::from_millis(200);

/// Calls `send` in batches, with the number of the call. Returns the number of calls and the seconds that have passed.
/// A stall counts towards `duration` only up to [`REFILL`].
pub(super) fn flood(duration: Duration, batch: usize, send: impl Fn(usize) -> Result<()>) -> Result<(usize, f64)> {
    let start = Instant::now();
    let mut sent = 0;
    let mut flooded = Duration::ZERO;

    while flooded < duration {
        let begun = Instant::now();
        (sent..sent + batch).try_for_each(&send)?;
        sent += batch;
        elapse(PAUSE);
        flooded += begun.elapsed().min(REFILL);
    }
    Ok((sent, start.elapsed().as_secs_f64()))
}

/// Sends one request of an ARP scan over unused addresses.
pub(super) fn scan(peer: &Peer, number: usize) -> Result<()> {
    peer.send_arp(peer.ipv4, Ipv4Addr::new(10, 9, 0, 100 + u8::try_from(number % 100)?))
}
