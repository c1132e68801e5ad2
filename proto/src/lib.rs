//! Pontoon's gRPC API and the messages of its log, generated from `pontoon/v1/*.proto`.

mod checked;
mod context;
mod json;
mod printable;
mod shell;
mod token;
mod unlock;
pub mod value;

pub use context::{ContextError, ContextFile};
pub use json::ShortName;
pub use printable::{one_line, printable};
pub use shell::{ShellCommand, shell_word};
pub use token::{JoinToken, Secret, TokenError};
pub use tonic::Code;
pub use unlock::{UnlockKey, UnlockKeyError};

/// Package `pontoon.v1`.
#[allow(missing_docs, missing_debug_implementations, unreachable_pub, reason = "generated code")]
#[allow(clippy::all, clippy::pedantic, clippy::allow_attributes_without_reason, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("pontoon.v1");
}

impl v1::Problem {
    /// Returns the evidence and the cure as one text, as in [`v1::StatusResponse::warnings`].
    pub fn text(&self) -> String {
        if self.cure.is_empty() { self.located() } else { format!("{}; {}", self.located(), self.cure) }
    }

    /// Returns the evidence, after the name of the other node that has found it.
    pub fn located(&self) -> String {
        if self.node.is_empty() { self.evidence.clone() } else { format!("on node {}: {}", self.node, self.evidence) }
    }
}

impl v1::Member {
    /// Returns the node's role in the Raft cluster.
    pub fn role(&self) -> &'static str {
        match (self.leader, self.voter, self.observer) {
            (true, ..) => "leader",
            (false, true, _) => "voter",
            (false, false, false) => "learner",
            (false, false, true) => "observer",
        }
    }
}

impl v1::EndpointView {
    /// Returns the state for tables, such as `active`, `active (unhealthy)` or `node down`.
    pub fn condition(&self) -> String {
        let Some(endpoint) = &self.endpoint else { return String::new() };
        let health = endpoint.service.as_ref().map_or(0, |service| service.health);
        condition(short_name::<v1::EndpointState>(endpoint.state), health, self.node_down)
    }
}

impl v1::LeaseView {
    /// Returns the state for tables, such as `active`, `active (unhealthy)`, `waiting` or `node down`.
    pub fn condition(&self) -> String {
        let Some(lease) = &self.lease else { return String::new() };
        if self.waiting && !self.node_down {
            return "waiting".to_owned();
        }
        condition(short_name::<v1::LeaseState>(lease.state), self.health, self.node_down)
    }
}

fn condition(state: String, health: i32, node_down: bool) -> String {
    match health {
        _ if node_down && state == "active" => "node down".to_owned(),
        0 => state,
        health => format!("{state} ({})", short_name::<v1::Health>(health)),
    }
}

/// Returns the short name of an enumeration value, or the number if this program does not know the value.
pub fn short_name<E: TryFrom<i32> + ShortName>(number: i32) -> String {
    E::try_from(number).map_or_else(|_| number.to_string(), |value| value.short_name())
}

/// Metadata keys of calls between members.
pub mod metadata {
    /// Cluster id of the caller.
    pub const CLUSTER: &str = "pontoon-cluster";
    /// Raft id of the caller.
    pub const FROM: &str = "pontoon-from";
    /// Raft id of the expected receiver.
    pub const TO: &str = "pontoon-to";
    /// Time of the caller's clock, in milliseconds since the Unix epoch. An error about an untrusted certificate shows
    /// this time, because a wrong clock may be the cause.
    pub const TIME: &str = "pontoon-time";
    /// Sent with an error: the caller is not a node of the cluster, and the cluster does not need the caller's vote.
    pub const REMOVED: &str = "pontoon-removed";
    /// Sent with an error: the caller has used an old Raft id. The value is the current Raft id of the caller's node.
    pub const RAFT_ID: &str = "pontoon-raft-id";
    /// Sent with a failed admission: the reason, as listed in docs/api.md.
    pub const REASON: &str = "pontoon-reason";
}

/// All services and messages, as an encoded `FileDescriptorSet`. For clients without the `.proto` files.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Full names of the services of the admin API, separated by spaces.
pub const ADMIN_SERVICES: &str = env!("ADMIN_SERVICES");

/// Maximum size of a message that a daemon accepts, in bytes. Log entries and batches have much lower limits.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// Maximum size of one part of a backup during transfer, in bytes.
pub const BACKUP_PART_BYTES: usize = 512 << 10;

/// Default TCP port for connections between members.
pub const DEFAULT_PEER_PORT: u16 = 7300;

/// Key in the metadata of a request that creates something. The request also succeeds if the object is as requested.
pub const IF_MISSING: &str = "pontoon-if-missing";

/// Key in the metadata of the answer to such a request, if the object was as requested.
pub const UNCHANGED: &str = "pontoon-unchanged";

/// Key in the metadata of `StartContainer`, once for each name server that the engine gives to the container.
pub const NAME_SERVER: &str = "pontoon-name-server";

/// Start of a plugin's error that can end without a user. Engines keep only the text of an error.
#[doc(hidden)]
pub const UNANSWERED: &str = "Pontoon cannot answer now: ";

/// Default UDP port for VXLAN (RFC 7348, section 5).
pub const DEFAULT_VXLAN_PORT: u16 = 4789;

/// Default first UDP port of the WireGuard tunnels. WireGuard's usual port, 51820, stays free for a VPN of the host.
pub const DEFAULT_TUNNEL_PORT: u16 = 51871;

/// Port at which an exposed host answers its own DNS queries. A rule leads port 53 there, so that another server
/// can still bind port 53 on all addresses.
pub const HOST_DNS_PORT: u16 = 7353;

/// First search domain of podman's containers. Without this domain, the host's `db.corp.example` would win over `db`.
#[doc(hidden)]
pub const PODMAN_DOMAIN: &str = "dns.podman";

impl v1::Network {
    /// Returns whether the network is encrypted, for tables: `yes`, `no`, `switching on` or `switching off`.
    pub fn encryption(&self) -> &'static str {
        match (self.encrypted, &self.switch) {
            (true, None) => "yes",
            (false, None) => "no",
            (true, Some(_)) => "switching on",
            (false, Some(_)) => "switching off",
        }
    }
}
