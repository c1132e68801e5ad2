//! A program with the habits of real servers, for the containers of `scenarios/application.rs`.
//!
//! `peer serve NAME…` calls each name once at its start, and then serves HTTP. [`Peer::answer`] lists the requests.
//! `peer job NAME…` makes the same calls, prints a line for each, and ends. The name `db` stands for PostgreSQL, and
//! every other name for a peer. Names go through the C library, unless a function says otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;
use pontoon_tests::call::{get, log_in};
use pontoon_tests::lab::dns::question;

/// Port on all addresses.
const PORT: u16 = 9000;
/// Port on the address of the host name.
const NAMED_PORT: u16 = 3000;
/// Name and port of PostgreSQL.
const DATABASE: (&str, u16) = ("db", 5432);
/// Volume with a file for each stored address. Replicas share the volume.
const STORE: &str = "/data";
/// Maximum number of rounds in [`in_turn`]. A random order misses one of four replicas once in 1000 requests.
const TURNS: usize = 32;
/// Timeout for a DNS answer, as in usual stub resolvers.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a server.
struct Peer {
    /// Random number that tells this process from all others.
    instance: u32,
    /// Listener on the address of the host name.
    named: Result<TcpListener>,
    /// Results of the calls at the start, by name.
    first_calls: BTreeMap<String, OnceLock<Result<String>>>,
    /// Addresses of the names that are resolved only once.
    resolved: Mutex<BTreeMap<String, IpAddr>>,
}

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.split_first() {
        Some((mode, names)) if mode == "serve" => serve(names),
        Some((mode, names)) if mode == "job" => {
            job(names);
            Ok(())
        }
        _ => bail!("usage: peer serve|job NAME…"),
    }
}

fn job(names: &[String]) {
    thread::scope(|scope| {
        for name in names {
            scope.spawn(move || println!("{name} {}", introduce(name).unwrap_or_else(|error| format!("{error:#}"))));
        }
    });
}

fn serve(names: &[String]) -> Result<()> {
    let host_name = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    let peer = &Peer {
        instance: rand::random(),
        named: TcpListener::bind((&*host_name, NAMED_PORT)).with_context(|| format!("cannot bind {host_name}")),
        first_calls: names.iter().map(|name| (name.clone(), OnceLock::new())).collect(),
        resolved: Mutex::default(),
    };
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;

    thread::scope(|scope| {
        for (name, result) in &peer.first_calls {
            scope.spawn(|| result.get_or_init(|| introduce(name)));
        }
        for listener in peer.named.iter().chain([&listener]) {
            scope.spawn(move || {
                for stream in listener.incoming().flatten() {
                    scope.spawn(move || peer.respond(&stream));
                }
            });
        }
    });
    Ok(())
}

impl Peer {
    fn respond(&self, mut stream: &TcpStream) -> Result<()> {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1)).context("no request")?;

        let answer = match self.answer(path, stream.peer_addr()?.ip().to_canonical()) {
            Ok(body) => format!("HTTP/1.0 200 OK\r\n\r\n{body}"),
            Err(error) => format!("HTTP/1.0 500 Failed\r\n\r\n{error:#}"),
        };
        Ok(stream.write_all(answer.as_bytes())?)
    }

    fn answer(&self, path: &str, caller: IpAddr) -> Result<String> {
        match path.split('/').skip(1).collect::<Vec<_>>()[..] {
            // Requests of other peers.
            ["instance"] => Ok(self.instance.to_string()),
            ["address"] => Ok(borrow(&self.named)?.local_addr()?.ip().to_string()),
            ["caller"] => confirmed_name(caller),

            // Requests of the judge. Each causes a call of the name.
            ["resolved", name] => identify(name, self.resolve_once(name)?),
            ["stored", name] => identify(name, stored_address(name)?),
            ["advertised", name] => identify(name, advertised_address(name)?),
            ["named", name] => get((resolve(name)?, NAMED_PORT).into(), "/instance"),
            ["introduce", name] => introduce(name),
            ["turns", first, second] => in_turn([first, second]),

            ["first", name] => borrow(self.first_calls.get(name).context("no such call")?.wait()).cloned(),
            ["forget", name] => self.forget(name),
            _ => bail!("unknown request {path}"),
        }
    }

    fn resolve_once(&self, name: &str) -> Result<IpAddr> {
        let mut resolved = self.resolved.lock();
        if !resolved.contains_key(name) {
            resolved.insert(name.to_owned(), resolve(name)?);
        }
        Ok(resolved[name])
    }

    fn forget(&self, name: &str) -> Result<String> {
        self.resolved.lock().remove(name);

        let file = Path::new(STORE).join(name);
        if file.exists() {
            fs::remove_file(file)?;
        }
        Ok(String::new())
    }
}

fn borrow<T>(result: &Result<T>) -> Result<&T> {
    result.as_ref().map_err(|error| anyhow!("{error:#}"))
}

fn resolve(name: &str) -> Result<IpAddr> {
    let mut addresses = (name, 0).to_socket_addrs().with_context(|| format!("cannot resolve {name}"))?;
    Ok(addresses.next().with_context(|| format!("{name} has no address"))?.ip())
}

/// Returns the instance of the peer at an address. Returns `db` if PostgreSQL admits this client there.
fn identify(name: &str, address: IpAddr) -> Result<String> {
    if name == DATABASE.0 {
        log_in((address, DATABASE.1).into())?;
        return Ok(name.to_owned());
    }
    get((address, PORT).into(), "/instance")
}

/// Calls a server that looks up its callers. Returns the name that a peer has found, or `db` after a login.
fn introduce(name: &str) -> Result<String> {
    let address = resolve(name)?;
    if name == DATABASE.0 { identify(name, address) } else { get((address, PORT).into(), "/caller") }
}

/// Asks a peer for its own address, as the clients of Kafka or of a Valkey cluster do.
fn advertised_address(name: &str) -> Result<IpAddr> {
    Ok(get((resolve(name)?, PORT).into(), "/address")?.parse()?)
}

/// Returns the address that a peer has advertised at the first contact. The address outlives this container.
fn stored_address(name: &str) -> Result<IpAddr> {
    let file = Path::new(STORE).join(name);
    if !file.exists() {
        let address = advertised_address(name)?;
        fs::write(&file, address.to_string())?;
        return Ok(address);
    }
    Ok(fs::read_to_string(file)?.parse()?)
}

/// Returns the reverse name of an address, if that name leads back to the address.
fn confirmed_name(address: IpAddr) -> Result<String> {
    let name = match &records(&Name::from(address).to_ascii(), RecordType::PTR)?[0] {
        RData::PTR(name) => name.0.to_ascii().trim_end_matches('.').to_owned(),
        other => bail!("the reverse name of {address} is {other}"),
    };

    let confirmed = resolve(&name)?.to_canonical();
    ensure!(confirmed == address, "{address} is called {name}, but that name leads to {confirmed}");
    Ok(name)
}

/// Looks two names up in turn, and takes the first address of each answer, as Node does. Returns a line for each name,
/// with the sorted instances at these addresses.
fn in_turn(names: [&str; 2]) -> Result<String> {
    let mut chosen = [BTreeSet::new(), BTreeSet::new()];
    for _ in 0..TURNS {
        let mut has_chosen_all = true;
        for (name, addresses) in names.iter().zip(&mut chosen) {
            let records = records(name, RecordType::A)?;
            addresses.extend(records[0].ip_addr());
            has_chosen_all &= addresses.len() >= records.len();
        }
        if has_chosen_all {
            break;
        }
    }

    let mut lines = Vec::new();
    for (name, addresses) in names.iter().zip(chosen) {
        let mut instances = addresses.into_iter().map(|address| identify(name, address)).collect::<Result<Vec<_>>>()?;
        instances.sort();
        lines.push(instances.join(" "));
    }
    Ok(lines.join("\n"))
}

/// Returns the first name server of the container.
fn name_server() -> Result<IpAddr> {
    let file = fs::read_to_string("/etc/resolv.conf")?;
    Ok(file.lines().find_map(|line| line.strip_prefix("nameserver ")).context("no name server")?.parse()?)
}

/// Returns at least one record, directly from the name server. The C library would sort the addresses, and Rust has
/// no call for reverse names.
fn records(name: &str, kind: RecordType) -> Result<Vec<RData>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    socket.connect(SocketAddr::new(name_server()?, 53))?;
    socket.send(&question(name, kind)?.to_vec()?)?;

    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).with_context(|| format!("no answer for {name}"))?;
    let answer = Message::from_vec(&buffer[..length])?;
    ensure!(!answer.answers.is_empty(), "{name} has no {kind} record");
    Ok(answer.answers.iter().map(|record| record.data.clone()).collect())
}
