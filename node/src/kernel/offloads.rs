//! Features of a network interface: `ethtool -k NAME`. Commands and layouts are from linux/ethtool.h.

use std::io;
use std::os::fd::AsRawFd;

use socket2::{Domain, Socket, Type};

use pontoon_rules::doctor::Offload;

const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GFEATURES: u32 = 0x3a;
const ETH_SS_FEATURES: u32 = 4;

/// Length of a feature's name, in words of 32 bits.
const NAME_WORDS: usize = 8;
/// Length of the state of 32 features, in words: the bits for available, requested, active and never changed.
const BLOCK_WORDS: usize = 4;

/// Returns the features of an interface in the calling thread's namespace.
#[allow(unsafe_code, reason = "no crate in use wraps SIOCETHTOOL")]
pub(super) fn list(ifname: &str) -> io::Result<Vec<Offload>> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    ifr_name.iter_mut().zip(ifname.bytes()).for_each(|(place, byte)| *place = byte as libc::c_char);
    let ask = |header: &[u32], words: usize| {
        let mut buffer = [header, &vec![0; words]].concat();
        let ifr_ifru = libc::__c_anonymous_ifr_ifru { ifru_data: buffer.as_mut_ptr().cast() };
        let mut request = libc::ifreq { ifr_name, ifr_ifru };
        // SAFETY: the request and the buffer live until the call returns. Each buffer below has room for its answer:
        // the kernel writes at most the requested number of blocks, and has at most 32 names for each block.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(buffer) }
    };
    let blocks = ask(&[ETHTOOL_GFEATURES, 0], 0)?[1];
    let states = ask(&[ETHTOOL_GFEATURES, blocks], blocks as usize * BLOCK_WORDS)?;
    let names = ask(&[ETHTOOL_GSTRINGS, ETH_SS_FEATURES, 0], blocks as usize * 32 * NAME_WORDS)?;
    let feature = |(number, name): (usize, &[u32])| {
        let name = name.iter().flat_map(|word| word.to_ne_bytes()).take_while(|byte| *byte != 0);
        let bit = |word: usize| states[2 + number / 32 * BLOCK_WORDS + word] >> (number % 32) & 1 == 1;
        Offload { name: name.map(char::from).collect(), changeable: bit(0), on: bit(2) }
    };
    Ok(names[3..].chunks(NAME_WORDS).enumerate().map(feature).collect())
}
