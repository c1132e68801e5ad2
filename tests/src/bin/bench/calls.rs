//! Time that a driver takes for the calls of a container's start. The benchmark calls the driver as an engine does.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Engine, IMAGE};
use pontoon_tests::{Section, elapse};
use serde_json::{Value, json};

use crate::least::DRIVER;
use crate::stats::{median, ms, number};

/// Number of starts for each figure.
const STARTS: usize = 15;
/// Pause after a start, in which the daemon finishes its work.
const CALM: Duration = Duration::from_millis(300);

/// Returns the rows for an engine with the networks `ours` and `least`, which have no container.
pub(crate) fn rows(engine: &Engine, version: &str) -> Result<Vec<Vec<String>>> {
    let row = |case: &str| {
        let (ours, least) = (starts(engine, "pontoon", "ours")?, starts(engine, DRIVER, "least")?);
        anyhow::Ok(vec![version.to_owned(), case.to_owned(), number(ours), number(least), number(ours - least)])
    };
    let first = row("the first on its host")?;
    engine.docker(&format!("run -d --net ours --name resident {IMAGE}"))?;
    let further = row("a further one")?;
    engine.docker("rm -f resident")?;
    Ok(vec![first, further])
}

pub(crate) fn section(rows: Vec<Vec<String>>) -> Section {
    Section {
        title: "The driver's share of `docker run`",
        how: format!(
            "Two runs of `docker run` differ by more than a driver takes. The benchmark therefore sends the engine's \
             three calls to the plugin socket itself: RequestAddress, CreateEndpoint and Join. An engine works for \
             about 3 ms before Join, and Pontoon makes the interfaces meanwhile; the benchmark does not pause. \
             The host is the cluster's only voter. Milliseconds, medians of {STARTS} starts."
        ),
        header: vec!["engine", "container", "Pontoon", "minimal driver", "difference"],
        rows,
    }
}

/// Returns the median time of the calls for one start, in milliseconds.
fn starts(engine: &Engine, driver: &str, network: &str) -> Result<f64> {
    let inspect = |field: &str| engine.docker(&format!("network inspect -f {{{{{field}}}}} {network}"));
    let (id, config): (_, Value) = (inspect(".Id")?, serde_json::from_str(&inspect(".IPAM.Config|json")?)?);
    let start = |_| {
        elapse(CALM);
        let endpoint = format!("{:016x}{:048}", rand::random::<u64>(), 0);
        let mut request = json!({ "NetworkID": id, "EndpointID": endpoint });
        let begin = Instant::now();
        let held = call(engine, driver, "IpamDriver.RequestAddress", &json!({ "PoolID": config[0]["Subnet"] }))?;
        request["Interface"] = json!({ "Address": held["Address"] });
        call(engine, driver, "NetworkDriver.CreateEndpoint", &request)?;
        call(engine, driver, "NetworkDriver.Join", &request)?;
        let took = begin.elapsed();
        call(engine, driver, "NetworkDriver.DeleteEndpoint", &request)?;
        Ok(ms(took))
    };
    Ok(median(&(0..STARTS).map(start).collect::<Result<Vec<_>>>()?))
}

fn call(engine: &Engine, driver: &str, method: &str, request: &Value) -> Result<Value> {
    let mut socket = UnixStream::connect(engine.namespaces().path(format!("/run/docker/plugins/{driver}.sock")))?;
    let (body, mut answer) = (request.to_string(), String::new());
    socket.write_all(format!("POST /{method} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    socket.read_to_string(&mut answer)?;
    let answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n").context("no body")?.1)?;
    ensure!(answer["Err"].is_null() && answer["Error"].is_null(), "{method}: {answer}");
    Ok(answer)
}
