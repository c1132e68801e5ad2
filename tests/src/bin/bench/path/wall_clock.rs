//! Throughput and latency of a path, with iperf3 and sockperf.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use pontoon_tests::lab::Background;
use serde_json::Value;

use super::Path;
use super::processor::udp_sockets;

/// Number of packets in a measurement of UDP. The measurement is short, because the speed of a shared machine changes
/// from second to second.
pub(super) const PACKETS: u32 = 5000;
/// Time after which a packet counts as lost.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of bytes in a measurement of TCP.
pub(super) const BYTES: &str = "128M";
/// Duration of a measurement of the latency, in seconds.
pub(super) const SECONDS: &str = "1";
/// Port of iperf3.
const IPERF: &str = "5201";
/// Port of sockperf.
const SOCKPERF: &str = "11111";
/// Payload of a small packet, in bytes.
const SMALL: &str = "64";

/// Measures one figure while both processors are awake.
pub(super) fn awake(path: &Path, measure: fn(&Path) -> Result<f64>) -> Result<Vec<f64>> {
    // These loops run only while a processor would sleep. Waking a processor takes longer than a packet's whole path.
    let awake = |cpu: usize| {
        Background::start(
            &path.client,
            "taskset",
            &["-c", &cpu.to_string(), "chrt", "--idle", "0", "sh", "-c", "while :; do :; done"],
        )
    };
    let _loops = [awake(0)?, awake(1)?];
    Ok(vec![measure(path)?])
}

/// Returns the TCP throughput at the receiver, in Gbit/s.
pub(super) fn tcp(path: &Path) -> Result<f64> {
    let answer = iperf(path, &["--bytes", BYTES])?;
    let bits = answer["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.with_context(|| format!("iperf3 printed {answer}"))? / 1e9)
}

/// Returns the rate of received UDP packets, per second.
pub(super) fn udp(path: &Path) -> Result<f64> {
    let answer = iperf(path, &["--udp", "--length", SMALL, "--bitrate", "0", "--blockcount", &PACKETS.to_string()])?;
    let sum = &answer["end"]["sum"];
    let field = |name: &str| sum[name].as_f64().with_context(|| format!("iperf3 printed no {name}: {sum}"));
    Ok((field("packets")? - field("lost_packets")?) / field("seconds")?)
}

/// Returns the rate of UDP packets to a receiver that never sleeps, per second. No packet then waits for a wake-up.
pub(super) fn udp_polled(path: &Path) -> Result<f64> {
    let [client, server] = udp_sockets(path)?;
    server.set_nonblocking(true)?;
    let send = || {
        run_on(0)?;
        let begin = Instant::now();
        (0..PACKETS).try_for_each(|_| client.send(&[0; 64]).map(drop))?;
        Ok(begin)
    };
    let receive = || {
        run_on(1)?;
        let (end, mut received) = (Instant::now() + TIMEOUT, 0);
        while received < PACKETS {
            ensure!(Instant::now() < end, "{received} of {PACKETS} packets have arrived");
            received += u32::from(server.recv(&mut [0; 64]).is_ok());
        }
        Ok(Instant::now())
    };
    let [end, begin]: [Result<Instant>; 2] = thread::scope(|scope| {
        [scope.spawn(receive), scope.spawn(send)]
            .map(|side| side.join().map_err(|_| anyhow!("a thread has panicked"))?)
    });
    Ok(f64::from(PACKETS) / (end? - begin?).as_secs_f64())
}

/// Binds the calling thread to one processor.
fn run_on(processor: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(processor)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

fn iperf(path: &Path, args: &[&str]) -> Result<Value> {
    let _server = Background::serve(&path.server, IPERF, "iperf3", &["--server", "--port", IPERF])?;
    let address = path.address.to_string();
    let all = ["--client", &address, "--port", IPERF, "--affinity", "0,1", "--json"];
    let text = path.client.run("iperf3", &[&all, args].concat())?;
    serde_json::from_str(&text).with_context(|| format!("iperf3 printed {text:?}"))
}

/// Returns the median latency in one direction, in microseconds.
pub(super) fn latency(path: &Path) -> Result<f64> {
    let address = path.address.to_string();
    let place = ["--tcp", "--ip", &address, "--port", SOCKPERF];
    let server = [&["-c", "1", "sockperf", "server"][..], &place].concat();
    let _server = Background::serve(&path.server, SOCKPERF, "taskset", &server)?;
    let client = ["-c", "0", "sockperf", "ping-pong", "--msg-size", SMALL, "--time", SECONDS];
    let text = path.client.run("taskset", &[&client[..], &place].concat())?;
    let value = text.lines().find_map(|line| line.split_once("percentile 50.000 ="));
    Ok(value.with_context(|| format!("sockperf printed {text}"))?.1.trim().parse()?)
}
