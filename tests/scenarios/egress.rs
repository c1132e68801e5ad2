//! Egress rules. The judge is the record of the [far side](FarSide), and an open network is the control.

mod closed;
mod commands;
mod diagnosis;
mod implied;
mod jobs;
mod lapses;
mod model;
mod name_servers;
mod names;
mod pasted;
mod reconnections;
mod resolvers;
mod seeded;
mod site;
mod suggestions;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, FarSide, IMAGE, Netns};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::{bind_next_port, time_limit};

use crate::docker::on_engines;
use crate::runtimes::create_network;

/// Time limit for actions that involve an engine and the cluster.
const SOON: Duration = Duration::from_secs(30);
/// Timeout for the answer of a stand-in server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Errors of a call that a filter rejects. A timeout is none of them.
const REFUSED: &[ErrorKind] = &[ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable, ErrorKind::PermissionDenied];
/// Option of `network create` for a network whose containers need egress rules.
const ENFORCE: &str = "--label pontoon.egress=enforce";

/// Runs a scenario with a far side, on hosts with an engine each.
fn with_far_side(engines: &[EngineKind], scenario: impl FnOnce(&mut Cluster, &FarSide) -> Result<()>) -> Result<()> {
    on_engines(engines, |cluster| {
        let far = FarSide::start(cluster)?;
        scenario(cluster, &far)
    })
}

/// Starts a container whose label has these rules, and returns its namespace. `options` name the network.
fn start(engine: &Docker, name: &str, options: &str, rules: &str) -> Result<Netns> {
    let label = format!("--label=pontoon.allow-out={rules}");
    let mut arguments = vec!["run", "--detach", "--name", name];
    arguments.extend(options.split_whitespace());
    arguments.extend((!rules.is_empty()).then_some(label.as_str()));
    arguments.push(IMAGE);

    engine.docker_args(&arguments)?;
    engine.netns(name)
}

/// Connects to a stand-in server, and checks its echo.
fn tcp(from: &Netns, address: IpAddr, port: u16) -> Result<TcpStream> {
    let timeout = time_limit(ANSWER_TIMEOUT);
    let stream = from.enter(|| Ok(TcpStream::connect_timeout(&(address, port).into(), timeout)?))?;
    stream.set_read_timeout(Some(timeout))?;

    echoes(&stream)?;
    Ok(stream)
}

/// Checks that a connection to a stand-in server works.
fn echoes(mut stream: &TcpStream) -> Result<()> {
    stream.write_all(b"?")?;
    Ok(stream.read_exact(&mut [0])?)
}

/// Sends one datagram to a stand-in server, and waits for its echo.
fn udp(from: &Netns, address: IpAddr, port: u16) -> Result<()> {
    let socket = from.enter(|| Ok(bind_next_port(address)?))?;
    socket.set_read_timeout(Some(time_limit(ANSWER_TIMEOUT)))?;
    socket.connect((address, port))?;

    socket.send(b"?")?;
    Ok(socket.recv(&mut [0]).map(drop)?)
}

/// Checks that a connection is rejected at once, and that no packet of the connection arrives.
fn is_refused(far: &FarSide, from: &Netns, address: IpAddr, port: u16) -> Result<()> {
    let earlier = far.arrivals()?.len();
    fails_as(tcp(from, address, port), REFUSED)?;

    let arrivals = far.arrivals()?.split_off(earlier);
    ensure!(arrivals.iter().all(|arrival| arrival.to != (address, port).into()), "packets have arrived: {arrivals:?}");
    Ok(())
}
