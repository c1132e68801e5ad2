//! Client for Docker's API that keeps its connection, as proxies do.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Netns};
use serde_json::Value;

use super::{DEADLINE, NETWORK, labels};

/// A socket with Docker's API.
pub(super) struct Socket {
    pub(super) path: PathBuf,
    /// Network namespace of the socket's host. The discovery socket knows its caller by the namespace.
    pub(super) host: Netns,
    /// Number of running containers that the socket must show.
    pub(super) containers: usize,
}

/// Cost of a list, and of an inspection of each container.
pub(super) struct Reload {
    /// Time of the list on a new connection.
    pub(super) list: Duration,
    /// Time of all inspections.
    pub(super) inspections: Duration,
    /// Size of all bodies.
    pub(super) bytes: usize,
}

impl Socket {
    /// Returns the discovery socket of a cluster's first host.
    pub(super) fn discovery(cluster: &Cluster, containers: usize) -> Self {
        Self { path: cluster.engine(0).discovery_socket(), host: cluster.hosts()[0].netns.clone(), containers }
    }

    /// Lists and inspects the containers. Fails if an answer is incomplete.
    pub(super) fn reload(&self) -> Result<Reload> {
        self.host.enter(|| self.reload_here()).with_context(|| format!("a reload at {}", self.path.display()))
    }

    fn reload_here(&self) -> Result<Reload> {
        let start = Instant::now();
        let stream = UnixStream::connect(&self.path)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        let mut connection = Connection(BufReader::new(stream));
        let listed = connection.get("/containers/json")?;
        let list = start.elapsed();

        let entries: Vec<Value> = serde_json::from_slice(&listed)?;
        ensure!(entries.len() == self.containers, "the list has {} of {} containers", entries.len(), self.containers);
        let path = |entry: &Value| Some(format!("/containers/{}/json", entry["Id"].as_str()?));
        let paths: Vec<String> = entries.iter().map(path).collect::<Option<_>>().context("a container has no id")?;

        let start = Instant::now();
        let inspected = paths.iter().map(|path| connection.get(path)).collect::<Result<Vec<_>>>()?;
        let inspections = start.elapsed();

        for (entry, body) in entries.iter().zip(&inspected) {
            check(entry, &serde_json::from_slice(body)?)?;
        }
        Ok(Reload { list, inspections, bytes: listed.len() + inspected.iter().map(Vec::len).sum::<usize>() })
    }
}

/// Checks that a container's entry in the list and its inspection both have what a proxy needs for a route.
fn check(entry: &Value, inspection: &Value) -> Result<()> {
    let name = inspection["Name"].as_str().context("an inspection has no name")?.trim_start_matches('/');
    ensure!(entry["Id"] == inspection["Id"], "{name} is not the requested container {}", entry["Id"]);
    ensure!(entry["State"] == "running" && inspection["State"]["Running"] == true, "{name} does not run");

    for answer in [entry, inspection] {
        let address = answer["NetworkSettings"]["Networks"][NETWORK]["IPAddress"].as_str();
        ensure!(address.is_some_and(|address| !address.is_empty()), "{name} has no address");
    }

    for (key, value) in labels(name) {
        let has_label = entry["Labels"][&key] == value && inspection["Config"]["Labels"][&key] == value;
        ensure!(has_label, "{name} lacks the label {key}={value}");
    }
    Ok(())
}

/// A connection with HTTP/1.1.
struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Sends a request, and returns the body of the answer.
    fn get(&mut self, path: &str) -> Result<Vec<u8>> {
        self.0.get_mut().write_all(format!("GET /v1.44{path} HTTP/1.1\r\nHost: docker\r\n\r\n").as_bytes())?;

        let status = self.line()?;
        let mut length = None;
        loop {
            let line = self.line()?;
            let Some((name, value)) = line.split_once(':') else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.trim().parse()?);
            }
        }

        let mut body = Vec::new();
        match length {
            Some(length) => self.append(&mut body, length)?,
            None => self.append_chunks(&mut body)?,
        }

        ensure!(status.starts_with("HTTP/1.1 200"), "{path}: {status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    /// Reads a body with `Transfer-Encoding: chunked`, which the engine uses for long answers.
    fn append_chunks(&mut self, body: &mut Vec<u8>) -> Result<()> {
        loop {
            let length = usize::from_str_radix(&self.line()?, 16).context("a chunk has no length")?;
            self.append(body, length)?;
            self.line()?;

            if length == 0 {
                return Ok(());
            }
        }
    }

    fn append(&mut self, body: &mut Vec<u8>, length: usize) -> Result<()> {
        let start = body.len();
        body.resize(start + length, 0);
        Ok(self.0.read_exact(&mut body[start..])?)
    }

    /// Reads a line, and returns the line without its end.
    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the server has closed the connection");

        line.truncate(line.trim_end().len());
        Ok(line)
    }
}
