//! The processes on a UDP port of the host, from the tables of `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pontoon_rules::doctor::PortHolder;

/// Returns the sockets on a UDP port in the host's namespace, with their processes: `ss -ulnp sport = :PORT`.
///
/// # Errors
/// When the kernel's tables cannot be read.
pub(super) fn holders(port: u16) -> io::Result<Vec<PortHolder>> {
    let sockets: Vec<_> = tables("/proc/self/net/udp")?.iter().flat_map(|table| parse(table, port)).collect();
    let mut processes = if sockets.is_empty() { BTreeMap::new() } else { processes(&sockets) };
    Ok(sockets.into_iter().map(|(address, inode)| PortHolder { address, process: processes.remove(&inode) }).collect())
}

/// Reads a table of IPv4, and its table of IPv6 if the kernel has IPv6.
fn tables(path: &str) -> io::Result<Vec<String>> {
    let read = [path.to_owned(), format!("{path}6")].into_iter().map(fs::read_to_string);
    read.filter(|table| !table.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)).collect()
}

/// Returns the address and inode of each socket on a port, from a table of the kernel (`/proc/net/udp`,
/// `/proc/net/udp6`).
fn parse(table: &str, port: u16) -> Vec<(IpAddr, u64)> {
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, at) = fields.get(1)?.split_once(':')?;
        let inode = fields.get(9)?.parse().ok()?;
        (u16::from_str_radix(at, 16).ok()? == port).then_some(())?;
        Some((parse_address(address)?, inode))
    };
    table.lines().skip(1).filter_map(socket).collect()
}

/// Parses an address. The kernel prints addresses as 32-bit words in native byte order.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for at in (0..text.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => Some(Ipv4Addr::from(v4).into()),
        Err(_) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into()),
    }
}

/// Returns the processes that use the sockets, by inode. Skips processes that end meanwhile.
fn processes(sockets: &[(IpAddr, u64)]) -> BTreeMap<u64, (u32, String)> {
    let mut found = BTreeMap::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        for file in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let Some(inode) = fs::read_link(file.path()).ok().and_then(|target| inode_of(target.to_str()?)) else {
                continue;
            };
            if sockets.iter().any(|(_, socket)| *socket == inode) {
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
