//! Threaded NAPI. In this mode, the decryption for a peer can stall for good (CVE-2026-52945). Earlier versions of
//! pontoond and some kernels switch the mode on.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::null;

use nix::errno::Errno;

// linux/mount.h
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;

/// `echo 0 >/sys/class/net/DEVICE/threaded`, for a device in the calling thread's namespace. The file exists since
/// Linux 5.12, and the device needs a peer.
pub(in crate::kernel) fn stop_threads(device: &str) -> io::Result<()> {
    let sysfs = mount_sysfs()?;
    let path = format!("/proc/self/fd/{}/class/net/{device}/threaded", sysfs.as_raw_fd());

    match fs::read_to_string(&path) {
        Ok(mode) if mode.trim() != "0" => fs::write(path, "0"),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Mounts the sysfs of the calling thread's network namespace, on no folder. /sys has only the host's interfaces.
#[allow(unsafe_code, reason = "nix does not wrap fsopen, fsconfig and fsmount")]
fn mount_sysfs() -> io::Result<OwnedFd> {
    // SAFETY: the only pointers are a C string and null pointers. fsopen and fsmount return new descriptors, which
    // nothing else owns.
    unsafe {
        let owned = |result| Errno::result(result).map(|fd: libc::c_long| OwnedFd::from_raw_fd(fd as RawFd));

        let context = owned(libc::syscall(libc::SYS_fsopen, c"sysfs".as_ptr(), FSOPEN_CLOEXEC))?;
        Errno::result(libc::syscall(
            libc::SYS_fsconfig,
            context.as_raw_fd(),
            FSCONFIG_CMD_CREATE,
            null::<u8>(),
            null::<u8>(),
            0,
        ))?;
        Ok(owned(libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), FSMOUNT_CLOEXEC, 0))?)
    }
}
