//! A lookup as the programs of a container make it, from the calling thread's namespace. The order is that of glibc.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use pontoon_proto::v1::Resolution;
use pontoon_rules::diagnosis::why::RESOLVER;
use resolv_conf::Config;

use super::transport::DNS_PORT;
use crate::kernel::connection::connected;
use crate::kernel::container_files::ContainerRoot;

/// Maximum time for all queries. The servers share it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of addresses from `/etc/hosts`.
const MAX_ADDRESSES: usize = 16;
/// Maximum length of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 4096;

/// Queries that wait for their responses.
static PENDING: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

/// Returns whether a message is a query of this module. Such a query must open nothing, and is no drop.
pub(super) fn is_own(message: &[u8]) -> bool {
    PENDING.lock().iter().any(|own| own == message)
}

/// The files of a container's resolver.
pub(crate) struct ResolverFiles {
    /// Text of `/etc/hosts`.
    hosts: String,
    /// Content of `/etc/resolv.conf`.
    config: Config,
    /// Name servers behind Docker's resolver, as Docker 26 and later list them in a comment.
    upstream: String,
}

impl ResolverFiles {
    pub(crate) fn read(root: &ContainerRoot) -> io::Result<Self> {
        Ok(Self::parse(&root.read("/etc/hosts")?, &root.read("/etc/resolv.conf")?))
    }

    /// Returns the files as Docker writes them.
    pub(crate) fn usual() -> Self {
        Self::parse(b"", format!("nameserver {RESOLVER}").as_bytes())
    }

    fn parse(hosts: &[u8], resolv_conf: &[u8]) -> Self {
        let (mut config, _) = Config::parse_with_errors(resolv_conf);
        config.glibc_normalize();

        let text = String::from_utf8_lossy(resolv_conf);
        let listed = text.lines().find_map(|line| line.strip_prefix("# ExtServers: ")).unwrap_or_default();
        let words = listed.split(['[', ']', '(', ')', ' ']);
        let servers: Vec<&str> = words.filter(|word| word.parse::<IpAddr>().is_ok()).take(MAX_ADDRESSES).collect();

        Self { hosts: String::from_utf8_lossy(hosts).into_owned(), config, upstream: servers.join(", ") }
    }

    /// Returns the addresses of a name in `/etc/hosts`.
    fn in_hosts(&self, name: &str) -> Vec<String> {
        let addresses = self.hosts.lines().filter_map(|line| address_in_line(line, name));
        addresses.take(MAX_ADDRESSES).map(|address| address.to_string()).collect()
    }

    /// Returns the search domains, in their order.
    pub(super) fn search_domains(&self) -> impl Iterator<Item = &str> {
        let domains = self.config.get_last_search_or_domain().map(|domain| domain.trim_matches('.'));
        domains.filter(|domain| !domain.is_empty())
    }

    /// Returns the names to ask for, in their order.
    fn candidates(&self, name: &str) -> Vec<String> {
        let mut names: Vec<String> = self.search_domains().map(|domain| format!("{name}.{domain}")).collect();

        // The option `ndots` decides whether the name itself comes before the search domains.
        let has_enough_dots = name.matches('.').count() >= self.config.ndots as usize;
        names.insert(if has_enough_dots { 0 } else { names.len() }, name.to_owned());
        names
    }

    /// Returns the addresses of a name. Asks for IPv6 addresses only if there is no IPv4 address.
    pub(crate) fn resolve(&self, name: &str) -> Resolution {
        let addresses = self.in_hosts(name);
        let mut found = Resolution { from_hosts: !addresses.is_empty(), addresses, ..Resolution::default() };
        found.upstream.clone_from(&self.upstream);
        let end = Instant::now() + LOOKUP_TIMEOUT;

        for name in self.candidates(name) {
            let Ok(name) = Name::from_labels(name.split('.').map(str::as_bytes)) else { continue };
            for kind in [RecordType::A, RecordType::AAAA] {
                if found.addresses.is_empty() {
                    self.ask_in_turn(&Query::query(name.clone(), kind), end, &mut found);
                }
            }
        }
        found
    }

    /// Asks the servers in their order. Only a server's failure leads to the next server. "No such name" is final.
    fn ask_in_turn(&self, query: &Query, end: Instant, found: &mut Resolution) {
        let servers = self.config.get_nameservers_or_local();
        let share = LOOKUP_TIMEOUT / servers.len() as u32;

        for server in servers.into_iter().map(IpAddr::from) {
            let timeout = end.saturating_duration_since(Instant::now()).min(share);
            if found.silent.contains(&server.to_string()) || timeout.is_zero() {
                continue;
            }
            let answer = match ask(server, query, timeout) {
                Ok(answer) => answer,
                Err(error) => {
                    if found.silent.is_empty() {
                        found.unanswered = query.name().to_string().trim_end_matches('.').to_owned();
                    }
                    found.silent.push(server.to_string());
                    if error.kind() == io::ErrorKind::ConnectionRefused {
                        found.refused.push(server.to_string());
                    }
                    continue;
                }
            };

            found.server = server.to_string();
            found.addresses =
                answer.answers.iter().filter_map(|record| Some(record.data.ip_addr()?.to_string())).collect();
            if !found.addresses.is_empty() {
                found.answered = query.name().to_lowercase().to_ascii().trim_end_matches('.').to_owned();
            }
            if matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain) {
                return;
            }
        }
    }
}

/// Returns the address in a line of `/etc/hosts`, if the line has this name.
fn address_in_line(line: &str, name: &str) -> Option<IpAddr> {
    let without_comment = line.split('#').next()?;
    let mut words = without_comment.split_whitespace();
    let address = words.next()?.parse().ok()?;
    words.any(|word| word.eq_ignore_ascii_case(name)).then_some(address)
}

/// Sends a query by UDP, and waits for the response.
fn ask(server: IpAddr, query: &Query, timeout: Duration) -> io::Result<Message> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(query.clone());

    let socket = connected((server, DNS_PORT).into(), timeout)?;
    let bytes = message.to_vec().map_err(io::Error::other)?;
    let mut answer = [0; MAX_RESPONSE_BYTES];

    PENDING.lock().push(bytes.clone());
    let length = socket.send(&bytes).and_then(|_| socket.recv(&mut answer));
    PENDING.lock().retain(|own| *own != bytes);

    Message::from_vec(&answer[..length?]).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_files_decide_the_addresses_and_the_order_of_the_names() {
        let hosts = b"# 10.0.0.1 db\n10.0.0.2\tone DB # cache\r\nnone db\n\xff\nfd00::2 db";
        let files = ResolverFiles::parse(hosts, b"nonsense\nsearch lan .\noptions ndots:1");

        assert_eq!(files.in_hosts("db"), ["10.0.0.2", "fd00::2"]);
        assert!(files.in_hosts("cache").is_empty());
        assert_eq!(files.candidates("db"), ["db.lan", "db"]);
        assert_eq!(files.candidates("db.app"), ["db.app", "db.app.lan"]);
    }

    proptest! {
        #[test]
        fn no_file_causes_unbounded_work(text in "(nameserver |search |options ndots:|1.1.1.1 |db |[0-9%#\n]|.){0,200}") {
            let files = ResolverFiles::parse(text.as_bytes(), text.as_bytes());
            prop_assert!(files.in_hosts("db").len() <= MAX_ADDRESSES && files.candidates("db").len() <= 7);
        }
    }
}
