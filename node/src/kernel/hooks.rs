//! Programs that stay at an interface without their daemon. Since Linux 6.6, they are attached through TCX, which costs
//! a packet a third of a tc filter, and needs no qdisc. All calls must run in the namespace of the interface.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use aya::programs::{ProgramFd, ProgramInfo, SchedClassifier, TcAttachType, loaded_programs};

use super::bpf::Failure;
use super::fast_path::filter::{self, Filter, Hook};
use super::link::{self, Link};
use super::socket::Netlink;

// Commands, places and flags of linux/bpf.h.
const BPF_PROG_ATTACH: i32 = 8;
const BPF_PROG_DETACH: i32 = 9;
const BPF_TCX_INGRESS: u32 = 46;
const BPF_TCX_EGRESS: u32 = 47;
const BPF_F_REPLACE: u32 = 1 << 2;
const BPF_F_BEFORE: u32 = 1 << 3;

/// The hooks of the interfaces of a namespace.
pub(super) struct Hooks {
    pub(super) netlink: Netlink,
    /// The filter that takes the place of TCX.
    filter: Filter,
    has_tcx: bool,
}

impl Hooks {
    pub(super) fn open(filter: Filter) -> io::Result<Self> {
        let has_tcx = SchedClassifier::query_tcx(c"lo", TcAttachType::Ingress).is_ok();
        Ok(Self { netlink: Netlink::open()?, filter, has_tcx })
    }

    /// Returns whether a hook of a link has the program of any daemon.
    pub(super) fn has_program(&mut self, link: &Link, hook: Hook) -> Result<bool, Failure> {
        self.unless_gone(link, |this| {
            if this.has_tcx {
                return Ok(this.program(link, hook)?.is_some());
            }
            Ok(filter::program(&mut this.netlink, this.filter, hook)?.is_some())
        })
    }

    /// Returns the program of any daemon at a hook of a link.
    pub(super) fn program(&mut self, link: &Link, hook: Hook) -> Result<Option<ProgramInfo>, Failure> {
        if !self.has_tcx {
            let id = filter::program(&mut self.netlink, self.filter, hook)?;
            return Ok(id.and_then(|id| loaded_programs().flatten().find(|program| program.id() == id)));
        }

        let side = if matches!(hook, Hook::Ingress(_)) { TcAttachType::Ingress } else { TcAttachType::Egress };
        let (_, programs) = SchedClassifier::query_tcx(link.index, side)?;
        Ok(programs.into_iter().find(|program| program.name().starts_with(prefix(self.filter))))
    }

    /// Attaches a program, in the place of an earlier one and without a gap.
    pub(super) fn attach(&mut self, link: &Link, hook: Hook, program: &ProgramFd) -> Result<(), Failure> {
        self.unless_gone(link, |this| {
            if !this.has_tcx {
                return Ok(filter::set(&mut this.netlink, this.filter, hook, program)?);
            }

            let new = program.as_fd().as_raw_fd();
            let attached = match this.program(link, hook)?.map(|earlier| earlier.fd()).transpose()? {
                Some(earlier) => tcx(BPF_PROG_ATTACH, hook, new, BPF_F_REPLACE, earlier.as_fd().as_raw_fd()),
                // A program of somebody else could end the chain.
                None => tcx(BPF_PROG_ATTACH, hook, new, BPF_F_BEFORE, 0),
            };

            match attached {
                // The hook already has this very program.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                other => Ok(other?),
            }
        })
    }

    /// Detaches the program of any daemon. Returns whether the hook had one.
    pub(super) fn detach(&mut self, link: &Link, hook: Hook) -> Result<bool, Failure> {
        self.unless_gone(link, |this| {
            if this.has_tcx {
                let Some(program) = this.program(link, hook)? else { return Ok(false) };
                tcx(BPF_PROG_DETACH, hook, program.fd()?.as_fd().as_raw_fd(), 0, 0)?;
            } else {
                let Some(_) = filter::program(&mut this.netlink, this.filter, hook)? else { return Ok(false) };
                filter::delete(&mut this.netlink, this.filter, hook)?;
            }
            Ok(true)
        })
    }

    /// Ignores the failure of a step if its link has gone meanwhile, as at the end of a container.
    fn unless_gone<T: Default>(
        &mut self,
        link: &Link,
        step: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        step(self).or_else(|error| match link::at(&mut self.netlink, link.index) {
            Ok(None) => Ok(T::default()),
            _ => Err(format!("{}: {error}", link.name).into()),
        })
    }
}

/// Returns the start of the names of a filter's programs. The ports of the swap can also have a program of the fast path.
fn prefix(filter: Filter) -> &'static [u8] {
    if matches!(filter, Filter::Swap) { b"pontoon_swap" } else { b"pontoon_" }
}

/// Runs a command of `bpf(2)` for a hook of TCX. `program` and `replaced` are file descriptors.
#[allow(unsafe_code, reason = "aya attaches to TCX only through a link, which ends with its process")]
fn tcx(command: i32, hook: Hook, program: i32, flags: u32, replaced: i32) -> io::Result<()> {
    let side = if matches!(hook, Hook::Ingress(_)) { BPF_TCX_INGRESS } else { BPF_TCX_EGRESS };
    // The first fields of `union bpf_attr` for these commands. The kernel takes the other fields as 0.
    let attributes = [hook.index(), program.cast_unsigned(), side, flags, replaced.cast_unsigned()];

    // SAFETY: The kernel only reads the array, whose size is passed, and which has no pointer.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), size_of_val(&attributes)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
