//! Names of the daemon's interfaces, namespace and tables.

use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, Vni};

/// Names that this daemon uses in its host's kernel. Several daemons on one host need distinct names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelNames {
    /// The daemon's own namespace, under `/run/netns`.
    pub netns: String,
    /// The gateway bridge, at most 15 bytes.
    pub gateway: String,
}

/// Name of the table that catches the DNS queries of a container. All daemons use this name.
pub const NAMES_TABLE: &str = "pontoon_names";
/// Name of the table that takes the place of [`NAMES_TABLE`] while the daemon is down.
pub const STANDBY_NAMES_TABLE: &str = "pontoon_names_standby";

impl Default for KernelNames {
    fn default() -> Self {
        Self { netns: "pontoon".into(), gateway: "pontoon_gw".into() }
    }
}

impl KernelNames {
    /// Returns the name of the daemon's nftables table, of the family `inet`: the name of the namespace, with `_` for
    /// characters that table names cannot have.
    pub fn table(&self) -> String {
        let clean = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let name: String = self.netns.chars().map(clean).collect();
        if name == "pontoon" { name } else { format!("pontoon_{name}") }
    }

    /// Returns the name of the daemon's tables in a container. `pontoon attach` also accepts the host's own namespace,
    /// so the name differs from [`Self::table`].
    pub fn client_table(&self) -> String {
        format!("{}_services", self.table())
    }

    /// Returns the name of the host's tables for the ports of podman and CNI. No [`Self::table`] has a dot.
    #[doc(hidden)]
    pub fn port_table(&self) -> String {
        format!("{}.ports", self.table())
    }

    /// Returns the name of the host's tables for egress rules.
    #[doc(hidden)]
    pub fn egress_table(&self) -> String {
        format!("{}.egress", self.table())
    }

    /// Returns the name of the host's table for the containers with one interface.
    #[doc(hidden)]
    pub fn one_interface_table(&self) -> String {
        format!("{}.one", self.table())
    }

    /// Returns whether a table is the daemon's. Each further table must be named [`Self::table`], a dot and a word.
    pub fn is_own_table(&self, name: &str) -> bool {
        let stem = name.split_once('.').map_or(name, |(stem, _)| stem);
        stem == self.table() || name == self.client_table() || [NAMES_TABLE, STANDBY_NAMES_TABLE].contains(&name)
    }

    /// Returns the comment that marks the daemon's rules in the chains of iptables.
    pub fn mark(&self) -> String {
        format!("pontoon:{}", self.netns)
    }

    /// Returns the hash of the namespace's name (FNV-1a, 32 bits).
    fn hash(&self) -> u32 {
        const OFFSET_BASIS: u32 = 0x811c_9dc5;
        const PRIME: u32 = 0x0100_0193;

        self.netns.bytes().fold(OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(PRIME))
    }

    /// Returns the interface group (IFLA_GROUP) that marks the daemon's bridges. The kernel sets group and name
    /// together, so that a bridge is never without its mark. Never 0, which is the default group, and at most 31 bits,
    /// because the kernel stores a signed integer.
    pub fn group(&self) -> u32 {
        (self.hash() & 0x7fff_ffff).max(1)
    }

    /// Returns the prefix of the daemon's interface names in the host's namespace: "pt" and four digits. The digits are
    /// the folded hash of the namespace's name, so that the endpoint's number still fits into 15 bytes.
    pub fn port_prefix(&self) -> String {
        let hash = self.hash();
        format!("pt{:04x}", (hash >> 16) ^ (hash & 0xffff))
    }

    /// Returns the name of the bridge port for an endpoint: on the gateway bridge if `egress` is true, otherwise on the
    /// overlay bridge.
    pub fn port(&self, egress: bool, endpoint: EndpointId) -> String {
        if egress { format!("{}{}", self.port_prefix(), digits(endpoint)) } else { format!("v{}", digits(endpoint)) }
    }

    /// Returns the temporary name of a container's overlay interface. The interface has this name in the host's
    /// namespace, until the engine moves the interface into the container.
    pub fn offer(&self, endpoint: EndpointId) -> String {
        format!("{}{}o", self.port_prefix(), digits(endpoint))
    }

    /// Returns the name of both ends of the fast card's veth pair.
    #[doc(hidden)]
    pub fn lift(&self) -> String {
        format!("{}-lift", self.port_prefix())
    }

    /// Returns the name of the host's own interface on a network.
    pub fn host_link(&self, vni: Vni) -> String {
        format!("{}h{:x}", self.port_prefix(), vni.get())
    }

    /// Returns the pattern of nft that matches each [`Self::host_link`].
    pub fn host_links(&self) -> String {
        format!("{}h*", self.port_prefix())
    }

    /// Returns whether an interface name is a [`Self::host_link`].
    pub fn is_host_link(&self, name: &str) -> bool {
        name.strip_prefix(&self.port_prefix()).is_some_and(|rest| rest.starts_with('h'))
    }

    /// Returns the endpoint to which an interface name belongs.
    pub fn endpoint_of_port(&self, egress: bool, name: &str) -> Option<EndpointId> {
        let prefix = if egress { self.port_prefix() } else { "v".into() };
        let digits = name.strip_prefix(&prefix)?;
        let number = u64::from_str_radix(digits, 16).ok().or_else(|| parse_base_62(digits))?;

        // The parsers also accept names that the daemon never gives, such as a number with leading zeros.
        let endpoint = EndpointId(number);
        (self.port(egress, endpoint) == name).then_some(endpoint)
    }
}

/// Digits of the ids in [`EndpointId::DRAWN`]. An interface's name has no room for their hexadecimal digits.
const BASE_62: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Number of digits of an id in base 62.
const BASE_62_LENGTH: u32 = 8;

/// Returns an endpoint's id as a part of an interface's name.
fn digits(EndpointId(id): EndpointId) -> String {
    if !EndpointId::DRAWN.contains(&id) {
        return format!("{id:x}");
    }

    let digit_at = |place| char::from(BASE_62[(id / 62_u64.pow(place) % 62) as usize]);
    (0..BASE_62_LENGTH).rev().map(digit_at).collect()
}

fn parse_base_62(digits: &str) -> Option<u64> {
    digits.bytes().try_fold(0_u64, |number, digit| {
        let value = BASE_62.iter().position(|known| *known == digit)?;
        number.checked_mul(62)?.checked_add(value as u64)
    })
}

/// Returns the name of a network's bridge.
pub fn bridge_name(vni: Vni) -> String {
    format!("br{vni}")
}

/// Returns the network of the bridge with this name.
pub fn bridge_named(name: &str) -> Option<Vni> {
    let vni = Vni::new(name.strip_prefix("br")?.parse().ok()?)?;
    (bridge_name(vni) == name).then_some(vni)
}

/// Returns the name of a network's VXLAN device.
pub fn vxlan_name(vni: Vni, transport: Transport) -> String {
    match transport {
        Transport::Plain => format!("vx{vni}"),
        Transport::Encrypted => format!("vxe{vni}"),
    }
}

/// Returns the network and the transport of the VXLAN device with this name.
pub fn vxlan_named(name: &str) -> Option<(Vni, Transport)> {
    let vni = Vni::new(name.trim_start_matches(char::is_alphabetic).parse().ok()?)?;
    let transport =
        [Transport::Plain, Transport::Encrypted].into_iter().find(|transport| vxlan_name(vni, *transport) == name)?;
    Some((vni, transport))
}
