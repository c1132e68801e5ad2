//! Network namespaces: opens, enters, creates and names them.

use std::fs::{self, File};
use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::nsid::{NsidAttribute, NsidMessage};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::fstatfs;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_store::model::object::Sandbox;

use super::error::KernelError;
use super::socket::Netlink;

/// Directory in which `ip netns` keeps the files of named namespaces.
pub(super) const DIRECTORY: &str = "/run/netns";

/// Maximum number of links, addresses or routes in a container's namespace. Above the limit, the namespace is not
/// inspected: a container with `NET_ADMIN` can create any number, and reading 10,000 entries takes about 10 ms of each
/// pass.
pub(super) const SANDBOX_ENTRIES: usize = 10_000;

/// Magic number of the file system for namespace files (linux/magic.h: NSFS_MAGIC).
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// Socket option for the cookie of a socket's namespace (asm-generic/socket.h: SO_NETNS_COOKIE).
const SO_NETNS_COOKIE: libc::c_int = 71;

/// Process id of the container engine. 0: unknown.
static ENGINE: AtomicI32 = AtomicI32::new(0);

/// Sets the process of the container engine. An engine with its own mounts, such as Docker from the snap, has the
/// namespaces of its containers only below this process's root. The host sees empty files at their paths.
pub(crate) fn set_engine_process(pid: i32) {
    ENGINE.store(pid, Ordering::Relaxed);
}

/// Returns the process of [`set_engine_process`].
pub(crate) fn engine_process() -> i32 {
    ENGINE.load(Ordering::Relaxed)
}

/// Opens the namespace that the engine sees at `path`.
fn open_in_engine(path: &Path) -> Option<File> {
    // A link such as /var/run would lead back to the root of this process.
    let path = fs::canonicalize(path).ok()?;
    let file = File::open(format!("/proc/{}/root{}", ENGINE.load(Ordering::Relaxed), path.display())).ok()?;
    if !path.starts_with(DIRECTORY) && is_namespace(&file) { Some(file) } else { None }
}

/// Open network namespace, with a netlink socket.
pub(super) struct Namespace {
    /// Open file. Keeps the namespace alive.
    pub(super) file: File,
    /// Netlink socket in the namespace.
    pub(super) netlink: Netlink,
}

/// Returns a function that converts an I/O error into a [`KernelError`] for this operation and path.
pub(super) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> KernelError {
    let path = path.to_owned();
    move |source| KernelError::Namespace { operation, path, source }
}

/// Opens the namespace at `path`. An error of kind `NotFound` means that the file does not exist.
pub(super) fn open(path: &Path) -> Result<File, KernelError> {
    let file = File::open(path).map_err(failed("open network namespace", path))?;
    if is_namespace(&file) {
        return Ok(file);
    }

    open_in_engine(path).ok_or_else(|| KernelError::NoNamespace { path: path.to_owned() })
}

/// Opens the namespace of the calling thread.
pub(super) fn current() -> Result<File, KernelError> {
    let path = Path::new("/proc/thread-self/ns/net");
    File::open(path).map_err(failed("open network namespace", path))
}

/// Runs a function in a namespace, on a new thread.
pub(super) fn run_in<T: Send>(file: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    on_new_thread(|| {
        setns(file.as_fd(), CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

/// Runs a function that changes the namespace of its thread. The calling thread keeps its namespace.
fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let joined = std::thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|_| Err(io::Error::other("its thread panicked")))
}

/// Opens a socket or reads a file in a namespace. The calling thread enters the namespace for this one call, which is
/// cheaper than the thread of [`run_in`].
pub(super) fn socket_in<T>(file: &File, open: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let home = File::open("/proc/thread-self/ns/net")?;
    setns(file.as_fd(), CloneFlags::CLONE_NEWNET)?;
    let socket = open();

    if let Err(error) = setns(home.as_fd(), CloneFlags::CLONE_NEWNET) {
        // The thread would take a container for the host.
        tracing::error!(%error, "cannot return to the host's network namespace");
        std::process::abort();
    }
    socket
}

impl Namespace {
    /// Opens the namespace at `path`. An error of kind `NotFound` means that the file does not exist.
    pub(super) fn open(path: &Path) -> Result<Self, KernelError> {
        Self::of_file(open(path)?).map_err(failed("enter network namespace", path))
    }

    fn of_file(file: File) -> io::Result<Self> {
        let netlink = socket_in(&file, Netlink::open)?;
        Ok(Self { file, netlink })
    }

    /// Creates a named namespace: `ip netns add NAME`.
    pub(super) fn create(path: &Path) -> Result<Self, KernelError> {
        let namespace = Self::unnamed().map_err(failed("create network namespace", path))?;
        namespace.mount(path)?;
        Ok(namespace)
    }

    /// Creates a namespace without a name. The kernel deletes the namespace after its last user.
    pub(super) fn unnamed() -> io::Result<Self> {
        let file = on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        Self::of_file(file)
    }

    /// Runs a function in the namespace, on a new thread.
    pub(super) fn enter<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, KernelError> + Send,
    ) -> Result<T, KernelError> {
        run_in(&self.file, work).map_err(failed("enter", Path::new("a network namespace")))?
    }

    /// Returns whether `path` names this namespace.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        is_at(&self.file, path)
    }

    /// Mounts the namespace on its file: `mount --bind /proc/self/fd/N PATH`. Replaces another namespace on the same
    /// file.
    pub(super) fn mount(&self, path: &Path) -> Result<(), KernelError> {
        share_directory().map_err(failed("prepare", Path::new(DIRECTORY)))?;
        unmount(path);
        File::create(path).map_err(failed("make", path))?;

        let source = PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd()));
        mount(Some(&source), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .map_err(|errno| failed("mount network namespace on", path)(errno.into()))
    }

    pub(super) fn key(&mut self) -> Result<String, KernelError> {
        key(&self.file, self.netlink.socket())
    }
}

/// Returns a namespace's key: the host's boot id and the kernel's cookie. The kernel reuses no cookie before a
/// reboot. Kernels before 5.14 have no cookie: the key then has the inode, which a later namespace can get again.
pub(super) fn key(file: &File, socket: &impl AsRawFd) -> Result<String, KernelError> {
    let boot = boot_id()?;

    let cookie = match cookie(socket) {
        Err(error) if error.raw_os_error() == Some(libc::ENOPROTOOPT) => file.metadata().map(|file| file.ino()),
        cookie => cookie,
    };
    let cookie = cookie.map_err(failed("read the cookie of", Path::new("a network namespace")))?;
    Ok(format!("{boot}:{cookie}"))
}

/// Returns the id that the namespace of a socket has given to another namespace: `ip netns list-id`.
pub(super) fn id_of(netlink: &mut Netlink, other: &File) -> Option<i32> {
    let mut request = NsidMessage::default();
    request.attributes.push(NsidAttribute::Fd(other.as_raw_fd().try_into().ok()?));

    let RouteNetlinkMessage::NewNsId(answer) = netlink.get(RouteNetlinkMessage::GetNsId(request)).ok()?? else {
        return None;
    };
    answer.attributes.into_iter().find_map(|attribute| match attribute {
        NsidAttribute::Id(id @ 0..) => Some(id),
        _ => None,
    })
}

/// Returns the id of this boot of the host. Reads the id only once.
pub(crate) fn boot_id() -> Result<&'static str, KernelError> {
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    if let Some(id) = BOOT_ID.get() {
        return Ok(id);
    }

    let path = Path::new("/proc/sys/kernel/random/boot_id");
    let text = fs::read_to_string(path).map_err(failed("read", path))?;
    Ok(BOOT_ID.get_or_init(|| text.trim().to_owned()))
}

/// Removes the name of a namespace: `ip netns del NAME`.
pub(super) fn remove(path: &Path) -> Result<(), KernelError> {
    unmount(path);
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

fn unmount(path: &Path) {
    // Several mounts can be stacked. The last call fails when no mount is left.
    while umount2(path, MntFlags::MNT_DETACH).is_ok() {}
}

/// Returns whether `path` names the same namespace as `file`.
pub(super) fn is_at(file: &File, path: &Path) -> bool {
    let Ok(own) = file.metadata() else { return false };
    let Ok(Ok(named)) = open(path).map(|named| named.metadata()) else { return false };
    own.dev() == named.dev() && own.ino() == named.ino()
}

/// Returns whether the file is a namespace file.
pub(super) fn is_namespace(file: &File) -> bool {
    #[allow(clippy::unnecessary_cast, reason = "the type differs between C libraries")]
    fstatfs(file).is_ok_and(|status| status.filesystem_type().0 as i64 == NSFS_MAGIC)
}

/// Makes the directory a shared mount, as `ip netns` does. Otherwise a namespace file stays mounted in other mount
/// namespaces and cannot be removed.
fn share_directory() -> io::Result<()> {
    fs::create_dir_all(DIRECTORY)?;

    let shared = MsFlags::MS_SHARED | MsFlags::MS_REC;
    let share = || mount(None::<&str>, DIRECTORY, None::<&str>, shared, None::<&str>);
    if share().is_err() {
        // Only a mount point can be shared.
        mount(Some(DIRECTORY), DIRECTORY, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        share()?;
    }
    Ok(())
}

/// Returns the cookie of a socket's namespace.
#[allow(unsafe_code, reason = "no crate in use wraps SO_NETNS_COOKIE")]
fn cookie(socket: &impl AsRawFd) -> io::Result<u64> {
    let mut value = 0_u64;
    let mut length = mem::size_of::<u64>() as libc::socklen_t;
    let fd = socket.as_raw_fd();

    // SAFETY: the descriptor is open for as long as `socket` lives. The value and its length are valid for writing,
    // and the length is the size of the value.
    let result =
        unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, SO_NETNS_COOKIE, (&raw mut value).cast(), &raw mut length) };
    if result == 0 { Ok(value) } else { Err(io::Error::last_os_error()) }
}

/// Returns the path and the key of the network namespace that a file names.
///
/// # Errors
/// When the file does not exist, is not a network namespace, or cannot be entered.
pub fn sandbox(netns: &str) -> Result<Sandbox, KernelError> {
    let mut namespace = Namespace::open(Path::new(netns))?;
    Ok(Sandbox { netns: netns.to_owned(), key: namespace.key()? })
}

/// Runs a function in the namespace of a sandbox.
///
/// # Errors
/// When the namespace cannot be entered, or the function fails.
pub fn in_sandbox<T: Send>(sandbox: &Sandbox, work: impl FnOnce() -> io::Result<T> + Send) -> Result<T, KernelError> {
    let namespace = open_sandbox(sandbox)?;
    run_in(&namespace.file, work).flatten().map_err(failed("work in network namespace", Path::new(&sandbox.netns)))
}

/// Runs a function in the daemon's own namespace.
///
/// # Errors
/// When the namespace cannot be entered, or the function fails.
pub fn in_overlay<T: Send>(names: &KernelNames, work: impl FnOnce() -> io::Result<T> + Send) -> Result<T, KernelError> {
    let path = Path::new(DIRECTORY).join(&names.netns);
    run_in(&open(&path)?, work).flatten().map_err(failed("work in network namespace", &path))
}

/// Opens a sandbox. Fails if the file now names another namespace.
pub(super) fn open_sandbox(sandbox: &Sandbox) -> Result<Namespace, KernelError> {
    let path = Path::new(&sandbox.netns);
    let mut namespace = Namespace::open(path)?;
    namespace.netlink.limit(SANDBOX_ENTRIES);
    check_key(sandbox, &namespace.file, namespace.netlink.socket())?;
    Ok(namespace)
}

/// Checks that an open namespace, with a socket in it, is the namespace of a sandbox.
pub(super) fn check_key(sandbox: &Sandbox, file: &File, socket: &impl AsRawFd) -> Result<(), KernelError> {
    let found = key(file, socket)?;
    if found == sandbox.key || sandbox.is_host() {
        return Ok(());
    }
    Err(KernelError::OtherNamespace { path: PathBuf::from(&sandbox.netns), expected: sandbox.key.clone(), found })
}
