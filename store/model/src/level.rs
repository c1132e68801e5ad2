//! Feature levels. A cluster accepts a command only if every member knows the command's level.

/// Highest feature level of this version. A command kind from a later version has a higher level, and is proposed only
/// once every member reports that level.
pub const FEATURE_LEVEL: u32 = 19;

/// Lowest feature level with container engines.
pub const ENGINES: u32 = 2;

/// Lowest feature level with settings for the voters, and with nodes that only vote.
pub const VOTING: u32 = 3;

/// Lowest feature level with observers: nodes outside the Raft membership.
pub const OBSERVERS: u32 = 4;

/// Lowest feature level with node certificates and join tokens.
pub const TOKENS: u32 = 5;

/// Lowest feature level with node replacement, address changes, admins and the audit log.
pub const MOVES: u32 = 6;

/// Lowest feature level that allows the names and labels of engines, and that stores their specs. From
/// this level on, a released address can be reused some seconds after every ready node has applied the release.
pub const AS_WRITTEN: u32 = 7;

/// Lowest feature level at which the hash of the state contains no texts for people. Two versions of the daemon may
/// word a text differently, and members of both versions must agree on the hash during an upgrade.
pub const WORDED_FREELY: u32 = 8;

/// Lowest feature level at which the first report of a node ends the node's join attempt. A voter-only node reports
/// nothing else that shows that the node has a log.
pub const ATTEMPT_ENDS: u32 = 8;

/// Lowest feature level with the setting for the fast path, path MTUs, and changes of a network.
pub const PATHS: u32 = 9;

/// Lowest feature level with encrypted networks, and with nodes behind NAT.
pub const ENCRYPTION: u32 = 10;

/// Lowest feature level with the health and the exposed ports of containers.
pub const HEALTH: u32 = 11;

/// Lowest feature level with networks without IPv4.
pub const IPV6_ONLY: u32 = 11;

/// Lowest feature level with spares.
pub const SPARES: u32 = 12;

/// Lowest feature level at which two answers lack the labels and lists of their object: the kept answer to a removal,
/// and the answer to [`crate::command::Command::LabelNode`].
pub const SHORT_ANSWERS: u32 = 12;

/// Lowest feature level with changes of the pools, with subnets by size, and with [`crate::object::HostRoute::is_advisory`].
pub const SITES: u32 = 13;

/// Lowest feature level at which the name of an admin may be a mail address, or have letters outside ASCII.
pub const PERSONAL_NAMES: u32 = 13;

/// Lowest feature level at which all members accept an admin with an ECDSA key.
pub const ECDSA_ADMINS: u32 = 13;

/// Lowest feature level with services, published ports, hosts on networks, and labels of containers.
pub const BALANCING: u32 = 14;

/// Lowest feature level with policies, multicast and movable addresses.
pub const POLICIES: u32 = 15;

/// Lowest feature level with blocks of addresses, and with reports of containers.
pub const BLOCKS: u32 = 16;

/// Lowest feature level with host addresses in published ports, and with more than 64 ports in a service.
pub(crate) const PORT_MAPPINGS: u32 = 16;

/// Lowest feature level with discovery.
pub const DISCOVERY: u32 = 17;

/// Lowest feature level with relays. From this level on, a node behind NAT may share its address with other nodes,
/// answers inquiries over its own connections, and makes new networks encrypted by default.
pub const RELAYS: u32 = 18;

/// Lowest feature level at which the former addresses of a container lead to the container, and at which the age of a
/// host chooses the addresses of its block.
pub const FORMER_ADDRESSES: u32 = 19;

/// Lowest feature level at which a host can take the fixed addresses of a dead host.
pub const TAKEOVERS: u32 = 19;

/// Lowest feature level with listings of the containers on a host's network, and with the host name and the restart
/// count in a listing.
pub const HOST_LISTINGS: u32 = 19;

/// Lowest feature level at which the other hosts learn that a container has switched IPv6 off.
pub const IPV6_SWITCHES: u32 = 19;

/// Lowest feature level at which the time of the log can go back.
pub const REWIND: u32 = 19;

/// Lowest feature level at which the addresses of a host that was removed in its absence are given out last.
pub(crate) const ABANDONED_ADDRESSES: u32 = 19;

/// Lowest feature level at which an automatic MTU rises again.
pub(crate) const RISING_MTUS: u32 = 19;

/// Lowest feature level at which probes decide whether plain VXLAN reaches a node with a public address for its tunnels,
/// and at which such nodes may have the same private address.
pub const CLOUDS: u32 = 19;

/// Lowest feature level at which all nodes answer probes that travel in TCP.
pub const CHECKSUM_PROBES: u32 = 19;

/// Lowest feature level at which each leader takes warnings with codes.
pub const WARNING_CODES: u32 = 19;

/// Lowest feature level at which a row stores its owner, and at which the endpoints of `pontoon attach` are rows.
pub const OWNERS: u32 = 19;

/// Lowest feature level at which a host creates networks, services and host links without a majority.
pub const DECLARATIONS: u32 = 19;

/// Lowest feature level with the containers of podman and CNI.
pub const RUNTIMES: u32 = 19;

/// Lowest feature level with egress rules.
pub const EGRESS_RULES: u32 = 19;
