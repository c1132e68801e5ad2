//! The clients of a server process: `ss -xtp`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage};
use netlink_packet_sock_diag::unix::nlas::Nla;
use netlink_packet_sock_diag::unix::{ShowFlags, StateFlags, UnixRequest};
use netlink_packet_sock_diag::{SockDiagMessage, inet};
use pontoon_store::model::object::Family;

use super::{container_sockets, netns, sock_diag};

/// The clients of a server, apart from this process and the server itself.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// Processes with a connection to a unix socket of the server.
    pub(crate) local: Vec<Caller>,
    /// True if such a connection belongs to no visible process.
    pub(crate) has_hidden: bool,
    /// The server's TCP ports that have a client.
    pub(crate) tcp_ports: BTreeSet<u16>,
}

/// A process at the other end of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Caller {
    /// The program and its arguments.
    pub(crate) words: Vec<String>,
    /// The working directory.
    pub(crate) folder: PathBuf,
    /// Value of the variable that [`callers`] was asked for.
    pub(crate) variable: Option<String>,
    /// A path of the program's file, also if the process runs in a container.
    pub(crate) executable: PathBuf,
    /// True if the process can pass on the requests of others: it has a further socket, or a pipe as its input.
    pub(crate) can_relay: bool,
}

/// Returns the clients of a process. Blocks.
pub(crate) fn callers(server: i32, variable: &str) -> io::Result<Callers> {
    let server = PathBuf::from(format!("/proc/{server}"));
    let served = sockets_of(&server)?;
    let tcp_ports = netns::socket_in(&File::open(server.join("ns/net"))?, || connected_ports(&served))?;
    let mut found = Callers { tcp_ports, ..Callers::default() };

    // Both ends of a unix connection are in the network namespace of its client.
    for processes in processes_by_namespace()?.values() {
        let Some(namespace) = processes.iter().find_map(|process| File::open(process.join("ns/net")).ok()) else {
            continue;
        };
        let connected = || netns::socket_in(&namespace, || clients_of(&served));

        let clients = connected()?;
        if clients.is_empty() {
            continue;
        }

        let foreign = &(&clients - &served) - &sockets_of(Path::new("/proc/self"))?;
        let mut unowned = foreign.clone();
        for process in processes.iter().filter(|_| !foreign.is_empty()) {
            // The connection of an unreadable process stays without an owner.
            if let Ok(Some((caller, sockets))) = caller(process, &foreign, variable) {
                unowned = &unowned - &sockets;
                found.local.push(caller);
            }
        }

        // A connection can have ended during the search.
        found.has_hidden |= !unowned.is_empty() && !unowned.is_disjoint(&connected()?);
    }
    Ok(found)
}

/// Returns the folders of the processes in `/proc`, by their network namespace.
fn processes_by_namespace() -> io::Result<BTreeMap<PathBuf, Vec<PathBuf>>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();

    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let is_process = entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok());

        if is_process && let Ok(namespace) = fs::read_link(entry.path().join("ns/net")) {
            found.entry(namespace).or_default().push(entry.path());
        }
    }
    Ok(found)
}

/// Describes a process, if it has one of the sockets `clients`. Also returns its sockets.
fn caller(process: &Path, clients: &BTreeSet<u32>, variable: &str) -> io::Result<Option<(Caller, BTreeSet<u32>)>> {
    let sockets = sockets_of(process)?;
    if sockets.is_disjoint(clients) {
        return Ok(None);
    }

    // The output of a service is a socket of the journal.
    let target = |number: u8| fs::read_link(process.join(format!("fd/{number}"))).unwrap_or_default();
    let outputs = BTreeSet::from_iter([1, 2].into_iter().filter_map(|number| inode(&target(number))));
    let has_input = inode(&target(0)).is_some() || target(0).to_string_lossy().starts_with("pipe:");

    let environment = texts(&process.join("environ"))?;
    let value = environment.iter().find_map(|entry| entry.strip_prefix(variable)?.strip_prefix('='));
    let caller = Caller {
        words: texts(&process.join("cmdline"))?,
        folder: fs::read_link(process.join("cwd"))?,
        variable: value.map(str::to_owned),
        executable: process.join("exe"),
        can_relay: has_input || !(&sockets - &outputs).is_subset(clients),
    };
    Ok(Some((caller, sockets)))
}

/// Returns the other ends of those `sockets` that a listener has accepted, by inode, in the calling thread's namespace.
fn clients_of(sockets: &BTreeSet<u32>) -> io::Result<BTreeSet<u32>> {
    let mut request = NetlinkMessage::from(SockDiagMessage::UnixRequest(UnixRequest {
        state_flags: StateFlags::ESTABLISHED,
        inode: 0,
        show_flags: ShowFlags::PEER | ShowFlags::VFS,
        cookie: [0xff; 8],
    }));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();

    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);

    // An accepted socket has the file of its listener. A closed peer has the inode 0.
    let client = |answer: SockDiagMessage| match answer {
        SockDiagMessage::UnixResponse(end) if end.nlas.iter().any(|nla| matches!(nla, Nla::Vfs(_))) => {
            end.peer().filter(|peer| *peer != 0 && sockets.contains(&end.header.inode))
        }
        _ => None,
    };
    Ok(dump(&bytes)?.into_iter().filter_map(client).collect())
}

/// Returns the TCP ports at which one of these sockets listens, and another one has a connection.
fn connected_ports(sockets: &BTreeSet<u32>) -> io::Result<BTreeSet<u16>> {
    let ports = |states: fn() -> inet::StateFlags| -> io::Result<BTreeSet<u16>> {
        let of_family = |family| dump(&container_sockets::request(family, states(), None));
        let port = |answer: SockDiagMessage| match answer {
            SockDiagMessage::InetResponse(own) if sockets.contains(&own.header.inode) => {
                Some(own.header.socket_id.source_port)
            }
            _ => None,
        };
        Ok(of_family(Family::V4)?.into_iter().chain(of_family(Family::V6)?).filter_map(port).collect())
    };

    // A host can have very many connections, and most servers have no port.
    let listening = ports(|| inet::StateFlags::LISTEN)?;
    if listening.is_empty() {
        return Ok(listening);
    }
    Ok(&listening & &ports(|| inet::StateFlags::ESTABLISHED | inet::StateFlags::CLOSE_WAIT)?)
}

fn dump(request: &[u8]) -> io::Result<Vec<SockDiagMessage>> {
    sock_diag::dump(request, usize::MAX).ok_or_else(|| io::Error::other("the kernel lists no sockets"))
}

/// Returns the inodes of a process's sockets.
fn sockets_of(process: &Path) -> io::Result<BTreeSet<u32>> {
    let targets = fs::read_dir(process.join("fd"))?.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    Ok(targets.filter_map(|target| inode(&target)).collect())
}

/// Returns the inode in the target of a file descriptor, if that is a socket.
fn inode(target: &Path) -> Option<u32> {
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

/// Reads a file of `/proc` in which a NUL ends each text.
fn texts(path: &Path) -> io::Result<Vec<String>> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).split_terminator('\0').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn only_an_accepted_connection_has_a_client() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();

        let file = |stream: UnixStream| File::from(OwnedFd::from(stream));
        let inode = |file: &File| u32::try_from(file.metadata().unwrap().ino()).unwrap();
        let client = file(UnixStream::connect(&path).unwrap());
        let server = file(listener.accept().unwrap().0);

        assert!(sockets_of(Path::new("/proc/self")).unwrap().contains(&inode(&server)));
        assert_eq!(clients_of(&[inode(&server)].into()).unwrap(), [inode(&client)].into());
        assert_eq!(clients_of(&[inode(&client)].into()).unwrap(), [].into());
    }
}
