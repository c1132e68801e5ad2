//! A client of Docker's API in a network namespace.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Netns};
use pontoon_tests::{time_limit, wait_for};
use serde_json::Value;

use super::SOON;
use crate::docker::recipes::percent_encoded;
use crate::services::items;

/// A process that connects to a socket with Docker's API.
pub(crate) struct Caller {
    pub(super) netns: Netns,
    socket: PathBuf,
}

impl Caller {
    /// Returns a process in a namespace as a caller of a socket.
    pub(crate) fn new(netns: Netns, socket: PathBuf) -> Self {
        Self { netns, socket }
    }

    /// Returns a container as a caller of its host's discovery socket.
    pub(crate) fn container(cluster: &Cluster, host: usize, name: &str) -> Result<Self> {
        let engine = cluster.engine(host);
        Ok(Self { netns: engine.netns(name)?, socket: engine.discovery_socket() })
    }

    /// Returns a caller of a host's real engine.
    pub(super) fn of_engine(cluster: &Cluster, host: usize) -> Self {
        Self { netns: cluster.hosts()[host].netns.clone(), socket: cluster.engine(host).socket() }
    }

    /// Opens a connection, and sends a text.
    pub(super) fn send(&self, text: &str) -> Result<UnixStream> {
        let mut stream = self.netns.enter(|| Ok(UnixStream::connect(&self.socket)?))?;
        stream.set_read_timeout(Some(time_limit(SOON)))?;

        stream.write_all(text.as_bytes())?;
        Ok(stream)
    }

    /// Sends a request such as `GET /info`. With HTTP/1.0, the answer has no chunks.
    pub(super) fn request(&self, line: &str) -> Result<Answer> {
        let stream = self.send(&format!("{line} HTTP/1.0\r\n\r\n"))?;
        Answer::read(stream).with_context(|| format!("`{line}` from {}", self.netns.name()))
    }

    /// Returns the JSON at a path.
    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        let answer = self.request(&format!("GET {path}"))?;
        ensure!(answer.status == 200, "{path}: {answer:?}");

        serde_json::from_str(&answer.body).with_context(|| format!("{path}: {answer:?}"))
    }

    /// Checks that a request gets Docker's form of an error, with this status and these words.
    pub(crate) fn is_refused(&self, line: &str, status: u16, words: &[&str]) -> Result<()> {
        self.request(line)?.is_refusal(status, words).with_context(|| format!("`{line}` from {}", self.netns.name()))
    }

    /// Returns the sorted names in a list of containers. `query` has the parameters of the list.
    pub(crate) fn names(&self, query: &str) -> Result<Vec<String>> {
        let list = self.get(&format!("/containers/json?{query}"))?;
        let names = items(&list).filter_map(|entry| entry["Names"][0].as_str()?.strip_prefix('/'));

        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    /// Waits until the running containers have exactly these sorted names.
    pub(crate) fn sees(&self, expected: &[&str]) -> Result<()> {
        wait_for(&format!("{} to see {expected:?}", self.netns.name()), SOON, || {
            let names = self.names("")?;
            ensure!(names == expected, "the list has {names:?}");
            Ok(())
        })
    }

    /// Waits until a field in the inspection of a container has a value. `field` is a JSON pointer.
    pub(crate) fn shows(&self, container: &str, field: &str, value: &str) -> Result<()> {
        wait_for(&format!("{field} of {container} to be {value}"), SOON, || {
            let inspection = self.get(&format!("/containers/{container}/json"))?;
            ensure!(inspection.pointer(field).is_some_and(|found| found == value), "{inspection}");
            Ok(())
        })
    }

    /// Subscribes to events. The subscription is in effect at the return.
    pub(crate) fn events(&self, path: &str) -> Result<Events> {
        let mut reader = BufReader::new(self.send(&format!("GET {path} HTTP/1.0\r\n\r\n"))?);

        let head = read_head(&mut reader)?;
        ensure!(status_of(&head)? == 200, "{path}: {head}");
        Ok(Events(reader))
    }
}

/// A response. The head is in lower case.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: String,
}

impl Answer {
    /// Reads a response. A server that refuses a request can reset the connection after the body.
    pub(super) fn read(stream: UnixStream) -> Result<Self> {
        let mut reader = BufReader::new(stream);
        let head = read_head(&mut reader)?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());

        let mut body = String::new();
        reader.take(length.unwrap_or(u64::MAX)).read_to_string(&mut body)?;
        Ok(Self { status: status_of(&head)?, head, body })
    }

    /// Checks that the response is Docker's form of an error, with this status and these words.
    pub(super) fn is_refusal(&self, status: u16, words: &[&str]) -> Result<()> {
        ensure!(self.status == status, "not {status}: {self:?}");
        ensure!(self.head.contains("content-type: application/json"), "{self:?}");

        let error: Value = serde_json::from_str(&self.body).with_context(|| format!("{self:?}"))?;
        let message = error["message"].as_str().with_context(|| format!("no message: {self:?}"))?;
        ensure!(words.iter().all(|word| message.contains(word)), "the message lacks one of {words:?}: {message}");
        Ok(())
    }
}

fn read_head(reader: &mut impl BufRead) -> Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the connection has ended after {head:?}");
    }

    Ok(head.to_lowercase())
}

fn status_of(head: &str) -> Result<u16> {
    Ok(head.split(' ').nth(1).context("no status")?.parse()?)
}

/// A stream of events.
pub(crate) struct Events(BufReader<UnixStream>);

impl Events {
    /// Reads up to the end of the stream.
    pub(super) fn until_end(mut self) -> Result<()> {
        self.0.read_to_end(&mut Vec::new()).map(drop).context("the stream has not ended")
    }

    /// Reads up to an action of a container, and returns all events read.
    pub(crate) fn until(&mut self, action: &str, name: &str) -> Result<Vec<Value>> {
        let mut read = Vec::new();

        for line in self.0.by_ref().lines() {
            let line = line.with_context(|| format!("no {action} of {name} after {read:#?}"))?;
            let event: Value = serde_json::from_str(&line)?;
            let is_wanted = event["Action"] == action && event["Actor"]["Attributes"]["name"] == name;

            read.push(event);
            if is_wanted {
                return Ok(read);
            }
        }
        bail!("the stream has ended without {action} of {name}, after {read:#?}")
    }
}

/// Returns the parameter `filters` of a query.
pub(super) fn filters(filters: &Value) -> String {
    format!("filters={}", percent_encoded(&filters.to_string()))
}
