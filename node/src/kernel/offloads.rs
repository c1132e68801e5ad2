//! Features of a network interface: `ethtool -k NAME`. Commands and layouts are from linux/ethtool.h.

use std::io;
use std::os::fd::AsRawFd;

use pontoon_rules::diagnosis::doctor::Offload;
use socket2::{Domain, Socket, Type};

const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GFEATURES: u32 = 0x3a;
const ETH_SS_FEATURES: u32 = 4;

/// Length of the header of `struct ethtool_gstrings`, in words of 32 bits: command, string set and number of names.
const NAMES_HEADER_WORDS: usize = 3;
/// Length of a feature's name, in words.
const NAME_WORDS: usize = 8;

/// Length of the header of `struct ethtool_gfeatures`, in words: command and number of blocks.
const STATES_HEADER_WORDS: usize = 2;
/// Position of the number of blocks in that header.
const BLOCK_COUNT_WORD: usize = 1;

/// Number of features in a block. Each feature has a bit in each word of the block.
const BLOCK_FEATURES: usize = 32;
/// Length of a block, in words: the bits for available, requested, active and never changed.
const BLOCK_WORDS: usize = 4;
/// Position of the word for the features that can be changed.
const AVAILABLE_WORD: usize = 0;
/// Position of the word for the features that are on.
const ACTIVE_WORD: usize = 2;

/// Returns the features of an interface in the calling thread's namespace.
#[allow(unsafe_code, reason = "no crate in use wraps SIOCETHTOOL")]
pub(super) fn list(ifname: &str) -> io::Result<Vec<Offload>> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (place, byte) in ifr_name.iter_mut().zip(ifname.bytes()) {
        *place = byte as libc::c_char;
    }

    // Not a function of its own, because the safety depends on the sizes in the three calls.
    let ask = |header: &[u32], words: usize| {
        let mut buffer = [header, &vec![0; words]].concat();
        let ifr_ifru = libc::__c_anonymous_ifr_ifru { ifru_data: buffer.as_mut_ptr().cast() };
        let mut request = libc::ifreq { ifr_name, ifr_ifru };
        // SAFETY: the request and the buffer live until the call returns. Each buffer below has room for its answer:
        // the kernel writes at most the requested number of blocks, and has at most 32 names for each block.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(buffer) }
    };

    // The kernel answers a request for no blocks with the number of blocks.
    let blocks = ask(&[ETHTOOL_GFEATURES, 0], 0)?[BLOCK_COUNT_WORD];
    let states = ask(&[ETHTOOL_GFEATURES, blocks], blocks as usize * BLOCK_WORDS)?;
    let names = ask(&[ETHTOOL_GSTRINGS, ETH_SS_FEATURES, 0], blocks as usize * BLOCK_FEATURES * NAME_WORDS)?;

    let names = names[NAMES_HEADER_WORDS..].chunks(NAME_WORDS);
    Ok(names.enumerate().map(|(number, name)| feature(number, name, &states[STATES_HEADER_WORDS..])).collect())
}

/// Returns the feature with this number and name. `blocks`: the states of all features.
fn feature(number: usize, name: &[u32], blocks: &[u32]) -> Offload {
    let name = name.iter().flat_map(|word| word.to_ne_bytes()).take_while(|byte| *byte != 0);
    let block = &blocks[number / BLOCK_FEATURES * BLOCK_WORDS..];
    let bit = 1 << (number % BLOCK_FEATURES);

    Offload {
        name: name.map(char::from).collect(),
        changeable: block[AVAILABLE_WORD] & bit != 0,
        on: block[ACTIVE_WORD] & bit != 0,
    }
}
