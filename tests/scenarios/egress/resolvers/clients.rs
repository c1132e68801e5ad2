//! The clients in one container: single queries, the resolvers of tests/callers, and HAProxy.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::op::{Edns, Message, ResponseCode};
use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
use hickory_proto::rr::rdata::svcb::SvcParamValue;
use hickory_proto::rr::{RData, Record, RecordType};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pontoon_tests::lab::dns::{DnsClient, question};
use pontoon_tests::lab::{Cluster, Docker, Namespaces, Netns};
use pontoon_tests::{time_limit, wait_for};

use super::zone::{DOMAIN, PORT, program};
use crate::egress::names::address_of;
use crate::egress::{ANSWER_TIMEOUT, SOON, tcp};

/// Name of each container. No /etc/hosts has this name.
pub(super) const ALIAS: &str = "myself";
/// The client's part of each cookie.
const CLIENT_COOKIE: [u8; 8] = *b"12345678";

/// The cookie with which a client begins (RFC 7873).
#[derive(Debug, Clone, Copy)]
pub(super) enum Cookie {
    None,
    /// Only the client's part.
    New,
    /// With a server's part, as from a time without the daemon.
    Old,
}

/// One use of names.
#[derive(Debug)]
pub(super) enum Probe {
    /// A single query. `size` is `None` without EDNS.
    Query { name: String, kind: RecordType, size: Option<u16>, cookie: Cookie, by_tcp: bool },
    /// One process of a program of tests/callers.
    Lookups { program: &'static str, names: Vec<String> },
    /// HAProxy with the SRV records of a pool.
    Haproxy { pool: u8, size: u16, by_tcp: bool },
}

/// The result of a [`Probe`] whose calls have all succeeded.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) lines: BTreeSet<String>,
    /// True if the response by UDP was incomplete.
    pub(super) is_truncated: bool,
}

/// A container.
pub(super) struct Client {
    host: Namespaces,
    process: String,
    netns: Netns,
    /// First server of its resolv.conf.
    server: IpAddr,
    /// Address of [`ALIAS`]. `None` on the bridge, which is no oracle for that name: Docker omits the cookie.
    own: Option<IpAddr>,
    /// Place for HAProxy's files.
    files: PathBuf,
    /// Addresses that [`Self::call`] has reached. They stay open, so a second call would only cost time.
    reached: RefCell<BTreeSet<IpAddr>>,
}

impl Client {
    /// Takes the container that has the name of its network.
    pub(super) fn new(cluster: &Cluster, engine: &Docker, name: &str, is_judged: bool) -> Result<Self> {
        let process = engine.get(&format!("/containers/{name}/json"))?["State"]["Pid"].to_string();
        let file = fs::read_to_string(engine.namespaces().path(format!("/proc/{process}/root/etc/resolv.conf")))?;
        let server = file.lines().find_map(|line| line.strip_prefix("nameserver ")).context("no name server")?;

        Ok(Self {
            host: engine.namespaces(),
            process,
            netns: engine.netns(name)?,
            server: server.parse()?,
            own: is_judged.then(|| address_of(engine, name, name)).transpose()?,
            files: cluster.file("haproxy"),
            reached: RefCell::default(),
        })
    }

    pub(super) fn try_out(&self, probe: &Probe) -> Result<Outcome> {
        match probe {
            Probe::Query { name, kind, size, cookie, by_tcp } => {
                let cookie = match cookie {
                    Cookie::None => Vec::new(),
                    Cookie::New => CLIENT_COOKIE.to_vec(),
                    Cookie::Old => [&CLIENT_COOKIE[..], &[1; 16]].concat(),
                };
                let client = DnsClient::of_server(self.netns.clone(), self.server, SOON)?;
                let is_judged = self.own.is_some();
                self.query(&mut Stub { client, size: *size, cookie, by_tcp: *by_tcp, is_judged }, name, *kind)
            }
            Probe::Lookups { program, names } => self.look_up(program, names),
            Probe::Haproxy { pool, size, by_tcp } => self.run_haproxy(*pool, *size, *by_tcp),
        }
    }

    fn call(&self, addresses: impl Iterator<Item = IpAddr>) -> Result<()> {
        let mut new = addresses.filter(|to| self.reached.borrow_mut().insert(*to));
        new.try_for_each(|to| tcp(&self.netns, to, PORT).map(drop).with_context(|| format!("calling {to}")))
    }

    /// Asks for a name, and calls the addresses of the answer and the additional ones.
    fn query(&self, stub: &mut Stub, name: &str, kind: RecordType) -> Result<Outcome> {
        let mut response = stub.ask(name, kind)?;
        let is_truncated = response.metadata.truncation;
        if is_truncated {
            stub.by_tcp = true;
            response = stub.ask(name, kind)?;
        }

        // BIND also adds the address of the zone's server, which has no rule.
        let additional = response.additionals.iter().filter(|record| record.name.num_labels() > 1);
        self.call(response.answers.iter().chain(additional).flat_map(ipv4_addresses))?;

        if let Some(own) = self.own {
            let found = stub.ask(ALIAS, RecordType::A).context(ALIAS)?;
            ensure!(found.answers.iter().flat_map(ipv4_addresses).eq([own]), "{found}");
        }

        let code = response.metadata.response_code;
        ensure!(matches!(code, ResponseCode::NoError | ResponseCode::NXDomain), "{response}");
        let records = response.answers.iter().map(|record| format!("{} {}", record.name, record.data).to_lowercase());
        Ok(Outcome { lines: records.chain([code.to_string()]).collect(), is_truncated })
    }

    /// Runs a program that calls each address of these names, and asks for the container after the first name.
    fn look_up(&self, program: &str, names: &[String]) -> Result<Outcome> {
        let mut names = Vec::from_iter(names.iter().map(String::as_str));
        if self.own.is_some() {
            names.insert(1, ALIAS);
        }

        let mut command = self.host.command("nsenter");
        command.args(["--target", &self.process, "--mount", "--net", "--uts", &format!("/callers/{program}")]);
        command.args([&time_limit(SOON).as_millis().to_string(), "call"]);
        let output =
            command.args(names.iter().flat_map(|name| ["tcp*".into(), (*name).into(), PORT.to_string()])).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success() && text.lines().count() == names.len(), "{output:?}");

        let mut lines = BTreeSet::new();
        for (name, line) in names.into_iter().zip(text.lines()) {
            if let Some(own) = self.own.filter(|_| name == ALIAS) {
                // The container has no server.
                ensure!(line == format!("{own} refused"), "{name}: {line}");
                continue;
            }

            let works = |result: &str| result.ends_with(" answered") || result.parse::<IpAddr>().is_ok();
            ensure!(
                if name.starts_with("missing") { line == "unknown" } else { line.split(',').all(works) },
                "{name}: {line}"
            );
            lines.extend(line.split(',').map(|result| format!("{name} {result}")));
        }
        Ok(Outcome { lines, ..Outcome::default() })
    }

    /// Lets HAProxy find the servers of a pool, and calls them.
    fn run_haproxy(&self, pool: u8, size: u16, by_tcp: bool) -> Result<Outcome> {
        let socket = self.files.with_extension("sock");
        let config = self.files.with_extension("cfg");
        let transport = if by_tcp { "tcp@" } else { "" };
        let lines = [
            format!("global\n nbthread 1\n maxconn 16\n stats socket {}", socket.display()),
            "defaults\n timeout connect 5s\n timeout server 5s\n timeout client 5s".to_owned(),
            format!("resolvers dns\n nameserver own {transport}{}:53\n accepted_payload_size {size}", self.server),
            " timeout resolve 100ms\n timeout retry 1s".to_owned(),
            format!("backend pool\n server-template s {pool} _proxy{pool}._tcp.{DOMAIN} resolvers dns init-addr none"),
            " default-server resolve-prefer ipv4\n".to_owned(),
        ];
        fs::write(&config, lines.join("\n"))?;

        // The lab's guard does not know the container's namespace, so the program also ends by itself.
        let mut command = Command::new("timeout");
        command.arg((2 * time_limit(SOON)).as_secs().to_string()).args(program("haproxy")?);
        command.args(["-q", "-db", "-f"]).arg(&config).stdin(Stdio::null());
        let mut haproxy = self.netns.enter(|| Ok(command.spawn()?))?;

        let servers = wait_for("HAProxy's servers", SOON, || {
            let servers = servers_of_haproxy(&socket)?;
            ensure!(servers.len() == usize::from(pool), "{servers:?}");
            Ok(servers)
        });
        kill(Pid::from_raw(haproxy.id().cast_signed()), Signal::SIGTERM)?;
        haproxy.wait()?;

        let servers = servers?;
        self.call(servers.iter().copied())?;
        Ok(Outcome { lines: servers.iter().map(IpAddr::to_string).collect(), ..Outcome::default() })
    }
}

/// Returns the addresses that HAProxy has for its servers.
fn servers_of_haproxy(socket: &Path) -> Result<BTreeSet<IpAddr>> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(b"show servers state\n")?;

    Ok(io::read_to_string(stream)?.lines().filter_map(|line| line.split(' ').nth(4)?.parse().ok()).collect())
}

/// Returns the addresses in a record, also the hints.
fn ipv4_addresses(record: &Record) -> Vec<IpAddr> {
    let RData::HTTPS(service) = &record.data else {
        return Vec::from_iter(record.data.ip_addr().filter(IpAddr::is_ipv4));
    };

    let hints = service.0.svc_params.iter().filter_map(|(_, value)| match value {
        SvcParamValue::Ipv4Hint(hints) => Some(&hints.0),
        _ => None,
    });
    hints.flatten().map(|hint| hint.0.into()).collect()
}

/// A resolver that treats cookies as RFC 7873, section 5.3, demands.
struct Stub {
    client: DnsClient,
    size: Option<u16>,
    /// Value of the option; empty for a client without cookies.
    cookie: Vec<u8>,
    by_tcp: bool,
    /// False on the bridge, whose resolver may drop a cookie or exceed the size.
    is_judged: bool,
}

impl Stub {
    fn ask(&mut self, name: &str, kind: RecordType) -> Result<Message> {
        for _ in 0..2 {
            let mut query = question(name, kind)?;
            if let Some(size) = self.size {
                let mut edns = Edns::new();
                if !self.cookie.is_empty() {
                    edns.options_mut().insert(EdnsOption::Unknown(EdnsCode::Cookie.into(), self.cookie.clone()));
                }
                query.set_edns(edns.set_max_payload(size).clone());
            }

            let response = Message::from_vec(&self.exchange(&query.to_vec()?)?)?;
            ensure!(response.metadata.id == query.metadata.id, "{response}");
            match response.edns.as_ref().and_then(|edns| edns.option(EdnsCode::Cookie)) {
                Some(EdnsOption::Unknown(_, value)) if value.starts_with(&CLIENT_COOKIE) => {
                    self.cookie.clone_from(value)
                }
                _ => {
                    let is_expected = self.size.is_some() && self.cookie.len() > CLIENT_COOKIE.len();
                    ensure!(!(self.is_judged && is_expected), "the response lacks the cookie");
                }
            }

            if response.metadata.response_code != ResponseCode::BADCOOKIE {
                return Ok(response);
            }
        }
        bail!("the server refuses its own cookie")
    }

    fn exchange(&self, query: &[u8]) -> Result<Vec<u8>> {
        if !self.by_tcp {
            self.client.send(query)?;
            let response = self.client.receive()?;

            // EDNS has no size below 512 bytes, so a cookie can exceed such a size.
            let limit = usize::from(self.size.unwrap_or_default()).max(512 + self.cookie.len() + 4);
            ensure!(!self.is_judged || response.len() <= limit, "the response has {} bytes", response.len());
            return Ok(response);
        }

        let mut stream = self.client.connect()?;
        stream.write_all(&[&u16::try_from(query.len())?.to_be_bytes()[..], query].concat())?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut response)?;
        Ok(response)
    }
}
