//! The BPF program of a namespace (`node/bpf/steer.c`): its maps, and the pin that lets the program outlive the daemon.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;

use aya::maps::{Array, Map, MapError, SockMap};
use aya::programs::SkLookup;
use aya::programs::links::FdLink;
use aya::{Ebpf, EbpfError};
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use sha2::{Digest, Sha256};
use tracing::warn;

use super::{Ports, failed};
use crate::kernel::bpf::{self, BPF_ANY};
use crate::kernel::error::KernelError;
use crate::kernel::netns;

/// BPF program, compiled by `make bpf`. Aligned, because the loader reads the bytes as ELF structures.
static PROGRAM: &[u8] = aya::include_bytes_aligned!("../../../bpf/steer.o");

/// Keys of the maps `SOCKETS` and `PORTS`.
const UDP: u32 = 0;
const TCP: u32 = 1;
const SINK: u32 = 2;
/// Only key of the map `SEALED`.
const SEALED_KEY: u32 = 0;

/// Mount point of the file system with the pins.
const PINS: &str = "/run/pontoon-bpf";
/// Start of the name of a [`Seal`]'s pin.
const SEAL_PREFIX: &str = "seal-";

/// True if [`PINS`] is mounted.
static HAS_PINS: LazyLock<bool> = LazyLock::new(|| {
    let failed = |error: &io::Error| warn!(%error, "cannot mount {PINS}: a restart of pontoond interrupts names");
    mount_pins().inspect_err(failed).is_ok()
});

/// Socket that nobody reads. It takes the queries that have no listener, so that their clients repeat them.
static SINK_SOCKET: LazyLock<Option<UdpSocket>> = LazyLock::new(|| {
    let failed = |error: &io::Error| warn!(%error, "cannot open a socket: a restart of pontoond refuses DNS queries");
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).inspect_err(failed).ok()
});

/// BPF program, attached to a namespace. A pinned program stays until `unpin`. Another program is detached when
/// this value is dropped.
#[derive(Debug)]
pub struct Program {
    loaded: Ebpf,
    link: FdLink,
}

impl Program {
    /// Attaches the program to a namespace.
    pub(super) fn attach(
        namespace: &File,
        ports: Ports,
        udp: &UdpSocket,
        tcp: &TcpListener,
    ) -> Result<Self, EbpfError> {
        let mut loaded = bpf::load(PROGRAM)?;

        let mut port_map = Array::try_from(map(&mut loaded, "PORTS"))?;
        port_map.set(UDP, &u32::from(ports.udp), BPF_ANY)?;
        port_map.set(TCP, &u32::from(ports.tcp), BPF_ANY)?;
        let mut sockets = SockMap::try_from(map(&mut loaded, "SOCKETS"))?;
        sockets.set(UDP, udp, BPF_ANY)?;
        sockets.set(TCP, tcp, BPF_ANY)?;

        let link = attach(&mut loaded, "steer", namespace)?;
        Ok(Self { loaded, link })
    }

    /// Pins the program, and thereby detaches the previous daemon's program in the namespace at `netns`.
    pub(super) fn pinned(mut self, netns: &Path) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        if !*HAS_PINS {
            return Ok(self);
        }
        add_sink(&mut self.loaded)?;

        let pin = pin_of(netns, false);
        // There is no previous program at the first start of a container.
        let _ = fs::remove_file(&pin);
        let link = self.link.pin(&pin)?.into();
        Ok(Self { link, ..self })
    }

    /// Removes the pin of the namespace at `netns`, and so gives the names back to Docker.
    pub(crate) fn unpin(netns: &Path) {
        // Without the file, no program is pinned.
        let _ = fs::remove_file(pin_of(netns, false));
    }

    /// Returns the sink as the standard output of a child. A socket ends with its last process.
    pub(crate) fn sink() -> io::Result<Stdio> {
        let Some(sink) = &*SINK_SOCKET else { return Ok(Stdio::null()) };
        Ok(OwnedFd::from(sink.try_clone()?).into())
    }

    /// Detaches the programs of earlier daemons, in all namespaces except those at `kept`.
    pub(crate) fn unpin_others<'a>(kept: impl Iterator<Item = &'a Path>) {
        unpin_others(kept, false);
    }
}

/// Program that keeps all queries of a namespace from Docker's resolver. Only [`Seal::lift`] and the end of the namespace
/// end a seal.
#[derive(Debug)]
pub(crate) struct Seal {
    loaded: Ebpf,
    pin: PathBuf,
}

impl Seal {
    /// Seals the namespace at `netns`, in place of the seal of a previous daemon.
    pub(crate) fn begin(netns: &Path) -> Result<Self, KernelError> {
        Self::pinned(&netns::open(netns)?, pin_of(netns, true)).map_err(failed("close Docker's resolver in", netns))
    }

    fn pinned(namespace: &File, pin: PathBuf) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        if !*HAS_PINS {
            return Err(format!("cannot mount {PINS}").into());
        }

        let mut loaded = bpf::load(PROGRAM)?;
        set_sealed(&mut loaded, true)?;
        add_sink(&mut loaded)?;

        // The rename leaves no moment without a pin. A killed daemon can have left the new pin behind.
        let new_pin = format!("{}-new", pin.display());
        let _ = fs::remove_file(&new_pin);
        attach(&mut loaded, "seal", namespace)?.pin(&new_pin)?;
        fs::rename(new_pin, &pin)?;
        Ok(Self { loaded, pin })
    }

    /// Opens Docker's resolver again.
    pub(crate) fn lift(mut self) {
        // Either step is enough, but the kernel detaches an unpinned program only some milliseconds later.
        let _ = set_sealed(&mut self.loaded, false);
        let _ = fs::remove_file(self.pin);
    }

    /// Lifts the seals of earlier daemons, in all namespaces except those at `kept`.
    pub(crate) fn lift_others<'a>(kept: impl Iterator<Item = &'a Path>) {
        unpin_others(kept, true);
    }
}

/// Removes either the pins of seals or the other pins, except for the namespaces at `kept`.
fn unpin_others<'a>(kept: impl Iterator<Item = &'a Path>, of_seals: bool) {
    let kept: BTreeSet<PathBuf> = kept.map(|netns| pin_of(netns, of_seals)).collect();

    // Without the folder, there is no pin. The kernel's own files in the folder have a dot in their names.
    for entry in fs::read_dir(PINS).into_iter().flatten().flatten() {
        let pin = entry.path();
        let is_seal = entry.file_name().to_string_lossy().starts_with(SEAL_PREFIX);
        if is_seal == of_seals && pin.extension().is_none() && !kept.contains(&pin) {
            let _ = fs::remove_file(pin);
        }
    }
}

fn attach(loaded: &mut Ebpf, function: &str, namespace: &File) -> Result<FdLink, EbpfError> {
    let lookup: &mut SkLookup = loaded.program_mut(function).expect("the program has this function").try_into()?;
    lookup.load()?;

    let link = lookup.attach(namespace)?;
    Ok(lookup.take_link(link)?.into())
}

fn add_sink(loaded: &mut Ebpf) -> Result<(), MapError> {
    let Some(sink) = &*SINK_SOCKET else { return Ok(()) };
    SockMap::try_from(map(loaded, "SOCKETS"))?.set(SINK, sink, BPF_ANY)
}

fn map<'a>(loaded: &'a mut Ebpf, name: &str) -> &'a mut Map {
    loaded.map_mut(name).expect("the program has this map")
}

fn set_sealed(loaded: &mut Ebpf, is_sealed: bool) -> Result<(), MapError> {
    Array::try_from(map(loaded, "SEALED"))?.set(SEALED_KEY, &u32::from(is_sealed), BPF_ANY)
}

/// Returns the pin for the namespace at `netns`. The file system allows no dot in a name.
fn pin_of(netns: &Path, is_seal: bool) -> PathBuf {
    let digest = hex::encode(&Sha256::digest(netns.as_os_str().as_encoded_bytes())[..16]);
    Path::new(PINS).join(if is_seal { format!("{SEAL_PREFIX}{digest}") } else { digest })
}

fn mount_pins() -> io::Result<()> {
    fs::create_dir_all(PINS)?;
    if statfs(PINS)?.filesystem_type() != BPF_FS_MAGIC {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("pontoon"), PINS, Some("bpf"), flags, Some("mode=700"))?;
    }
    Ok(())
}
