//! Network sysctls of the calling thread's network namespace.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use pontoon_rules::dataplane::object::Ipv6;
use pontoon_rules::dataplane::observed::Forwarding6;
use pontoon_store::model::object::Family;

use super::error::KernelError;

const ROOT: &str = "/proc/sys/net";
const FORWARDING4: &str = "ipv4/ip_forward";

// Modes of `rp_filter` (RFC 3704).
const RP_FILTER_STRICT: &str = "1";
const RP_FILTER_LOOSE: &str = "2";

/// Setting of connection tracking for TCP.
struct TrackingSetting {
    /// Name behind `nf_conntrack_tcp_`.
    name: &'static str,
    /// The kernel's default.
    default: &'static str,
    wanted: &'static str,
}

/// Settings for [`keep_tracked_connections`]. Timeouts are in seconds.
const TRACKING_SETTINGS: [TrackingSetting; 3] = [
    TrackingSetting { name: "be_liberal", default: "0", wanted: "1" },
    TrackingSetting { name: "timeout_close_wait", default: "60", wanted: "3600" },
    TrackingSetting { name: "timeout_established", default: "432000", wanted: "2000000" },
];

/// A number that the daemon reads every few seconds. Its file stays open, because the kernel's lookup of a path in
/// [`ROOT`] passes an entry of each network namespace. The file belongs to the namespace of the first reader.
#[derive(Debug)]
pub(crate) struct OpenSysctl {
    path: PathBuf,
    file: OnceLock<File>,
}

impl OpenSysctl {
    /// `name`: the path below [`ROOT`].
    pub(super) fn new(name: &str) -> Self {
        Self { path: Path::new(ROOT).join(name), file: OnceLock::new() }
    }

    /// `sysctl net.ipv4.ip_forward`
    pub(crate) fn forwarding4() -> Self {
        Self::new(FORWARDING4)
    }

    /// Returns the present value; `None` if it cannot be read.
    pub(super) fn number(&self) -> Option<u64> {
        let file = match self.file.get() {
            Some(file) => file,
            None => File::open(&self.path).map(|file| self.file.get_or_init(|| file)).ok()?,
        };

        let mut text = [0; 24];
        let length = file.read_at(&mut text, 0).ok()?;
        str::from_utf8(&text[..length]).ok()?.trim().parse().ok()
    }

    /// Changes the value.
    pub(super) fn set(&self, value: u64) -> Result<(), KernelError> {
        write_text(&self.path, &value.to_string())
    }
}

/// Returns whether a switch is on, or `None` if the switch does not exist.
fn read(path: &Path) -> Result<Option<bool>, KernelError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim() != "0")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(KernelError::Sysctl { operation: "read", path: path.to_owned(), source }),
    }
}

fn write(path: &Path, on: bool) -> Result<(), KernelError> {
    write_text(path, if on { "1" } else { "0" })
}

fn write_text(path: &Path, value: &str) -> Result<(), KernelError> {
    fs::write(path, value).map_err(|source| KernelError::Sysctl { operation: "write", path: path.to_owned(), source })
}

/// Returns the kernel's release: `uname -r`.
pub fn release() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// Returns whether the kernel is older than a version.
pub(super) fn is_release_before(version: [u32; 2]) -> bool {
    release().split(['.', '-']).map_while(|number| number.parse::<u32>().ok()).lt(version)
}

/// `sysctl net.ipv4.ip_early_demux=0`, before Linux 6.7. Those kernels keep the socket that they have found before
/// their NAT changed the source port, so the second connection from one port would reach the socket of the first.
pub(super) fn find_sockets_after_nat() -> Result<(), KernelError> {
    if is_release_before([6, 7]) { write(&Path::new(ROOT).join("ipv4/ip_early_demux"), false) } else { Ok(()) }
}

/// Returns the file of the switch that drops IPv4 packets to one host in a frame to many, as RFC 1122 advises.
fn unicast_in_broadcasts(ifname: &str) -> PathBuf {
    Path::new(ROOT).join("ipv4/conf").join(ifname).join("drop_unicast_in_l2_multicast")
}

/// `sysctl -w net.ipv4.conf.NAME.drop_unicast_in_l2_multicast=1`
pub(super) fn drop_unicast_in_broadcasts(ifname: &str) -> Result<(), KernelError> {
    write(&unicast_in_broadcasts(ifname), true)
}

/// Gives that switch the value of a new interface.
pub(super) fn reset_unicast_in_broadcasts(ifname: &str) -> Result<(), KernelError> {
    write(&unicast_in_broadcasts(ifname), read(&unicast_in_broadcasts("default"))?.unwrap_or(false))
}

/// Returns the file that switches forwarding on an interface.
fn switch(family: Family, ifname: &str) -> PathBuf {
    let (family, name) = match family {
        Family::V4 => ("ipv4", "forwarding"),
        Family::V6 => ("ipv6", "force_forwarding"),
    };
    Path::new(ROOT).join(family).join("conf").join(ifname).join(name)
}

/// Returns whether packets from the interface are forwarded: `sysctl net.ipv4.conf.NAME.forwarding`, or
/// `net.ipv6.conf.NAME.force_forwarding`. Returns false for a missing interface.
pub(super) fn forwards(family: Family, ifname: &str) -> Result<bool, KernelError> {
    Ok(read(&switch(family, ifname))?.unwrap_or(false))
}

/// Enables or disables forwarding on an interface: `sysctl -w net.ipv4.conf.NAME.forwarding=1`. Does not disable
/// forwarding while forwarding is on for the whole host, because other programs then need the setting, too.
pub(super) fn set_forwarding(family: Family, ifname: &str, on: bool) -> Result<(), KernelError> {
    let path = switch(family, ifname);
    if !on && (host_forwards(family)? || read(&path)?.is_none()) {
        return Ok(());
    }
    write(&path, on)
}

fn host_forwards(family: Family) -> Result<bool, KernelError> {
    match family {
        Family::V4 => forwarding4(),
        Family::V6 => Ok(forwarding6()? == Forwarding6::On),
    }
}

/// `sysctl net.ipv4.ip_forward`
pub(super) fn forwarding4() -> Result<bool, KernelError> {
    Ok(read(&Path::new(ROOT).join(FORWARDING4))?.unwrap_or(false))
}

/// Returns the IPv6 forwarding mode: on for the whole host (`sysctl net.ipv6.conf.all.forwarding`), possible for single
/// interfaces, or off.
pub(super) fn forwarding6() -> Result<Forwarding6, KernelError> {
    let all = Path::new(ROOT).join("ipv6/conf/all");
    Ok(match (read(&all.join("forwarding"))?, read(&all.join("force_forwarding"))?) {
        (Some(true), _) => Forwarding6::On,
        (_, Some(_)) => Forwarding6::PerInterface,
        _ => Forwarding6::Off,
    })
}

fn bridge_switches() -> [PathBuf; 3] {
    ["iptables", "ip6tables", "arptables"].map(|name| Path::new(ROOT).join(format!("bridge/bridge-nf-call-{name}")))
}

/// Returns whether the bridges of the calling thread's namespace pass frames to iptables: `sysctl net.bridge`.
pub(super) fn bridges_call_iptables() -> Result<bool, KernelError> {
    for path in bridge_switches() {
        if read(&path)? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Disables iptables for bridged frames in the calling thread's namespace: `sysctl -w
/// net.bridge.bridge-nf-call-iptables=0`, and likewise for IPv6 and ARP. The switches exist only with the module
/// `br_netfilter`.
pub(super) fn keep_bridges_from_iptables() -> Result<(), KernelError> {
    for path in bridge_switches() {
        if read(&path)? == Some(true) {
            write(&path, false)?;
        }
    }
    Ok(())
}

/// Sets the IPv6 mode of an interface in the calling thread's namespace: `sysctl -w net.ipv6.conf.NAME.accept_ra=0`,
/// `accept_redirects` in both families, and `disable_ipv6`. An interface with an MTU below 1280 has no IPv6 switches.
pub(super) fn set_ipv6(ifname: &str, ipv6: Ipv6) -> Result<(), KernelError> {
    let redirects = Path::new(ROOT).join("ipv4/conf").join(ifname).join("accept_redirects");
    let conf = Path::new(ROOT).join("ipv6/conf").join(ifname);
    let wanted = [
        (redirects, false),
        (conf.join("accept_ra"), false),
        (conf.join("accept_redirects"), false),
        (conf.join("disable_ipv6"), ipv6 == Ipv6::Off),
    ];

    for (path, on) in wanted {
        if read(&path)?.is_some_and(|current| current != on) {
            write(&path, on)?;
        }
    }
    Ok(())
}

/// Lets TCP in the calling thread's namespace try smaller segments when large segments get lost (RFC 4821): `sysctl -w
/// net.ipv4.tcp_mtu_probing=1`. Keeps every value other than the default, 0.
pub(super) fn enable_mtu_probing() -> Result<(), KernelError> {
    switch_on("ipv4/tcp_mtu_probing")
}

/// Stops the kernel from giving link-local addresses to interfaces that gain IPv6 in the calling thread's namespace:
/// `sysctl -w net.ipv6.conf.default.addr_gen_mode=1`.
pub(super) fn forbid_link_local_addresses() -> Result<(), KernelError> {
    switch_on("ipv6/conf/default/addr_gen_mode")
}

/// Accepts packets on an interface although the route to their source takes another interface (RFC 3704, section 2.4):
/// `sysctl -w net.ipv4.conf.NAME.rp_filter=2`. A new namespace inherits the strict mode of its host.
pub(super) fn loosen_reverse_path(ifname: &str) -> Result<(), KernelError> {
    let [all, path] = ["all", ifname].map(|name| Path::new(ROOT).join("ipv4/conf").join(name).join("rp_filter"));

    // The kernel uses the larger of both values.
    let mode = [&all, &path].into_iter().flat_map(fs::read_to_string).max();
    if mode.is_some_and(|mode| mode.trim() == RP_FILTER_STRICT) {
        write_text(&path, RP_FILTER_LOOSE)?;
    }
    Ok(())
}

/// Returns whether the calling thread's namespace answers no ping of a family.
pub(super) fn ignores_pings(is_ipv6: bool) -> bool {
    let name = if is_ipv6 { "ipv6/icmp/echo_ignore_all" } else { "ipv4/icmp_echo_ignore_all" };
    matches!(read(&Path::new(ROOT).join(name)), Ok(Some(true)))
}

/// Returns the mode of `rp_filter` that counts for an interface: the larger of its own and that of `all`.
pub(super) fn reverse_path_filter(ifname: &str) -> u32 {
    let mode = |name| fs::read_to_string(Path::new(ROOT).join("ipv4/conf").join(name).join("rp_filter")).ok();
    ["all", ifname].into_iter().filter_map(|name| mode(name)?.trim().parse().ok()).max().unwrap_or_default()
}

/// Lets the replies of backends pass the reverse path filter of a host link: `sysctl -w
/// net.ipv4.conf.NAME.src_valid_mark=1 net.ipv4.conf.NAME.rp_filter=2`. Marked replies then pass even the strict mode,
/// which udev may set later. Replies with a mark of the host need the loose mode, so the daemon restores it.
pub(super) fn check_reverse_path_by_mark(ifname: &str) -> Result<(), KernelError> {
    let conf = Path::new(ROOT).join("ipv4/conf").join(ifname);
    write(&conf.join("src_valid_mark"), true)?;
    write_text(&conf.join("rp_filter"), RP_FILTER_LOOSE)
}

/// Returns whether a host link has the settings of [`check_reverse_path_by_mark`].
pub(super) fn checks_reverse_path_by_mark(ifname: &str) -> bool {
    let conf = Path::new(ROOT).join("ipv4/conf").join(ifname);
    let is_loose = fs::read_to_string(conf.join("rp_filter")).is_ok_and(|mode| mode.trim() == RP_FILTER_LOOSE);

    is_loose && matches!(read(&conf.join("src_valid_mark")), Ok(Some(true)))
}

/// Makes connection tracking in the calling thread's namespace keep the translation of a TCP connection: after a
/// segment beyond the window, for an hour after one side has closed, and for 23 idle days. Keeps values other than the
/// defaults.
pub(super) fn keep_tracked_connections() -> Result<(), KernelError> {
    for TrackingSetting { name, default, wanted } in TRACKING_SETTINGS {
        let path = Path::new(ROOT).join(format!("netfilter/nf_conntrack_tcp_{name}"));
        if fs::read_to_string(&path).is_ok_and(|current| current.trim() == default) {
            write_text(&path, wanted)?;
        }
    }
    Ok(())
}

/// Writes 1 to a sysctl that exists and is 0.
fn switch_on(name: &str) -> Result<(), KernelError> {
    let path = Path::new(ROOT).join(name);
    if read(&path)? == Some(false) { write(&path, true) } else { Ok(()) }
}
