//! Bad requests and large labels. These steps run on the containers of [`super::power`].

use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use anyhow::{Result, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;
use serde_json::json;

use super::SOON;
use super::caller::{Answer, Caller, filters};
use super::power::FRONT;
use crate::docker::{reaches, run_on};
use crate::metrics::scrape;
use crate::services::{items, mentions, shows};

/// Maximum number of connections of one caller.
const CONNECTIONS: usize = 128;
/// Number of requests whose answers do not fit into the buffer of a socket.
const UNREAD_REQUESTS: usize = 1000;

/// `rude` misbehaves, and `other` must get its answers meanwhile.
pub(super) fn bad_requests_harm_no_other_caller(cluster: &Cluster, rude: &Caller, other: &Caller) -> Result<()> {
    let is_served = || {
        let names = other.names("")?;
        ensure!(names == FRONT, "{names:?}");
        Ok(())
    };

    // The timeouts of these two connections run during the next steps.
    let half = rude.send("GET /containers/json HTTP/1.1\r\nHost: doc")?;
    let stalled = rude.send(&"GET /containers/json HTTP/1.1\r\nHost: docker\r\n\r\n".repeat(UNREAD_REQUESTS))?;
    is_served()?;

    malformed_requests_are_refused(rude)?;
    Answer::read(half)?.is_refusal(408, &[])?;
    is_served()?;

    is_disconnected(stalled)?;
    too_many_connections_are_refused(cluster, rude, is_served)?;

    let metrics = scrape(cluster, 0)?;
    for status in [200, 400, 403, 404, 408, 429, 431] {
        let count = metrics.get(&format!("pontoon_discovery_requests_total{{status=\"{status}\"}}"))?;
        ensure!(count >= 1.0, "no request with the status {status} counts");
    }
    Ok(())
}

fn malformed_requests_are_refused(rude: &Caller) -> Result<()> {
    for path in ["/containers/json", "/networks", "/events"] {
        let unknown = filters(&json!({ "colour": ["red"] }));
        rude.is_refused(&format!("GET {path}?{unknown}"), 400, &["invalid filter", "colour"])?;
        rude.is_refused(&format!("GET {path}?filters=%7B"), 400, &["invalid filter"])?;
    }

    let state = filters(&json!({ "status": ["asleep"] }));
    rude.is_refused(&format!("GET /containers/json?{state}"), 400, &["status=asleep", "running"])?;

    let oversized = format!("GET /_ping HTTP/1.1\r\nHost: docker\r\nCookie: {}\r\n\r\n", "x".repeat(17 << 10));
    Answer::read(rude.send(&oversized)?)?.is_refusal(431, &["16 KiB"])
}

/// Waits until the daemon closes a connection that has not taken its answers.
fn is_disconnected(mut stalled: UnixStream) -> Result<()> {
    wait_for("the end of the stalled connection", SOON, || {
        // Without any wanted event, `poll` reports only the end of the connection.
        let ended = poll(&mut [PollFd::new(stalled.as_fd(), PollFlags::empty())], PollTimeout::ZERO)?;
        ensure!(ended == 1, "the connection is open");
        Ok(())
    })?;

    // The unread requests turn the end into a reset, which follows the data.
    let mut received = Vec::new();
    let _ = stalled.read_to_end(&mut received);
    let answers = String::from_utf8_lossy(&received).matches("HTTP/1.1 200 ").count();
    ensure!((2..UNREAD_REQUESTS).contains(&answers), "the connection has ended after {answers} answers");
    Ok(())
}

fn too_many_connections_are_refused(
    cluster: &Cluster,
    rude: &Caller,
    other_is_served: impl Fn() -> Result<()>,
) -> Result<()> {
    let has_connections = |count: usize| {
        wait_for("the connections", SOON, || scrape(cluster, 0)?.is("pontoon_discovery_connections", count as f64))
    };
    has_connections(0)?;

    let streams = (0..CONNECTIONS).map(|_| rude.events("/events")).collect::<Result<Vec<_>>>()?;
    has_connections(CONNECTIONS)?;
    // The daemon can refuse the connection before the request, so the caller sends none.
    Answer::read(rude.send("")?)?.is_refusal(429, &["connections"])?;
    other_is_served()?;

    drop(streams);
    has_connections(0)?;
    rude.get("/info").map(drop)
}

pub(super) fn large_labels_hide_only_their_container(cluster: &Cluster, proxy: &Caller) -> Result<()> {
    let local = Caller::container(cluster, 1, "web")?;
    let labels = |kibibytes: usize| format!("-l pontoon.service=big -l demo.text={}", "x".repeat(kibibytes << 10));
    run_on(cluster, 1, "front", "too-big", &labels(33))?;
    run_on(cluster, 1, "front", "big", &labels(31))?;

    shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["too-big", "hidden from discovery"]))?;
    scrape(cluster, 1)?.is("pontoon_discovery_hidden_containers", 1.0)?;
    for caller in [proxy, &local] {
        caller.sees(&["big", "proxy", "web", "web"])?;
        caller.shows("big", "/Config/Labels/demo.text", &"x".repeat(31 << 10))?;
        caller.is_refused("GET /containers/too-big/json", 404, &["No such container"])?;
    }

    shows(cluster, 0, "service inspect big", |answer| {
        items(&answer["service"]["backends"]).any(|backend| backend["name"] == "too-big" && backend["state"] == "ready")
    })?;
    reaches(cluster, 0, "proxy", "too-big")?;

    cluster.engine(1).docker("rm -f big too-big")?;
    shows(cluster, 1, "status", |status| !mentions(&status["warnings"], &["hidden from discovery"]))?;
    proxy.sees(&FRONT)
}
