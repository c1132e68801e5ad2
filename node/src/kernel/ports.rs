//! The processes on a UDP port of the host, from the tables of `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::IpAddr;

use pontoon_rules::diagnosis::doctor::PortHolder;

use super::address::ip_from_bytes;

/// Columns in `/proc/net/udp` and `/proc/net/tcp`, counted from 0 (proc(5)).
pub(super) const LOCAL_ADDRESS_COLUMN: usize = 1;
pub(super) const STATE_COLUMN: usize = 3;
const INODE_COLUMN: usize = 9;

/// Number of hexadecimal digits in a 32-bit word.
const WORD_DIGITS: usize = 8;

/// Socket in a table of the kernel.
struct BoundSocket {
    address: IpAddr,
    /// Inode by which the descriptors in `/proc/PID/fd` name the socket.
    inode: u64,
}

/// Returns the sockets on a UDP port in the host's namespace, with their processes: `ss -ulnp sport = :PORT`.
///
/// # Errors
/// When the kernel's tables cannot be read.
pub(super) fn holders(port: u16) -> io::Result<Vec<PortHolder>> {
    let mut sockets = Vec::new();
    for table in tables("/proc/self/net/udp")? {
        // The first line names the columns.
        sockets.extend(table.lines().skip(1).filter_map(|line| parse(line, port)));
    }
    if sockets.is_empty() {
        return Ok(Vec::new());
    }

    let mut processes = processes(&sockets);
    let holder = |socket: BoundSocket| PortHolder { address: socket.address, process: processes.remove(&socket.inode) };
    Ok(sockets.into_iter().map(holder).collect())
}

/// Reads a table of IPv4, and its table of IPv6 if the kernel has IPv6.
fn tables(path: &str) -> io::Result<Vec<String>> {
    let mut tables = Vec::new();
    for path in [path.to_owned(), format!("{path}6")] {
        match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            table => tables.push(table?),
        }
    }
    Ok(tables)
}

/// Returns the socket in a line of `/proc/net/udp` or `/proc/net/udp6`, if the socket has this port.
fn parse(line: &str, port: u16) -> Option<BoundSocket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let (address, local_port) = columns.get(LOCAL_ADDRESS_COLUMN)?.split_once(':')?;
    if u16::from_str_radix(local_port, 16).ok()? != port {
        return None;
    }

    Some(BoundSocket { address: parse_address(address)?, inode: columns.get(INODE_COLUMN)?.parse().ok()? })
}

/// Parses an address. The kernel prints addresses as 32-bit words in native byte order.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..text.len()).step_by(WORD_DIGITS) {
        let word = u32::from_str_radix(text.get(start..start + WORD_DIGITS)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    ip_from_bytes(&bytes)
}

/// Returns the id and the name of the processes that use the sockets, by inode. Skips processes that end meanwhile.
fn processes(sockets: &[BoundSocket]) -> BTreeMap<u64, (u32, String)> {
    let mut found = BTreeMap::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };

        for file in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let Some(inode) = fs::read_link(file.path()).ok().and_then(|target| inode_of(target.to_str()?)) else {
                continue;
            };
            if sockets.iter().any(|socket| socket.inode == inode) {
                let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
                found.insert(inode, (pid, name.trim().to_owned()));
            }
        }
    }
    found
}

/// Returns the inode of a socket from its link target in `/proc/PID/fd`.
fn inode_of(target: &str) -> Option<u64> {
    target.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn a_socket_of_this_process_is_found() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let socket = UdpSocket::bind(address).unwrap();
            let local = socket.local_addr().unwrap();
            let found = holders(local.port()).unwrap();
            let mine = found.iter().find(|holder| holder.address == local.ip());
            let (pid, name) = mine.and_then(|holder| holder.process.clone()).unwrap();
            assert_eq!(pid, std::process::id(), "{found:?}");
            assert!(!name.is_empty());
            drop(socket);
            assert!(!holders(local.port()).unwrap().iter().any(|holder| holder.address == local.ip()));
        }
    }

    #[test]
    fn only_sockets_have_inodes_here() {
        assert_eq!(inode_of("socket:[4711]"), Some(4711));
        for other in ["pipe:[4711]", "socket:[]", "/dev/null", "socket:[4711"] {
            assert_eq!(inode_of(other), None, "{other}");
        }
    }
}
