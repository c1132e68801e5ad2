//! The columns and the filters of each list.

use super::filter::{LABEL, Matching};
use super::list::Schema;

/// `pontoon ps`. Most extras and filters have the names and the values of `docker ps`.
pub(crate) const CONTAINERS: Schema = Schema {
    columns: &["NAME", "NODE", "STATE", "NETWORKS", "ADDRESSES", "HEALTH", "SERVICES", "IMAGE", "CREATED", "PORTS"],
    extras: &["ID", "NAMES", "STATUS", "CREATED AT", "RUNNING FOR", "STATE", "PONTOON STATE", "NETWORKS", "LABELS"],
    filters: &[
        ("ancestor", &[]),
        ("exited", &[]),
        ("expose", &[]),
        ("health", &["starting", "healthy", "unhealthy", "unknown", "none"]),
        ("id", &[]),
        ("image", &[]),
        (LABEL, &[]),
        ("name", &[]),
        ("network", &[]),
        ("node", &[]),
        ("publish", &[]),
        ("service", &[]),
        ("state", &["pending", "active", "waiting", "stopped", "node-down"]),
        ("status", &["created", "running", "exited", "paused", "restarting", "removing", "dead"]),
    ],
    matching: Matching::Docker,
    quiet: "names",
};

/// `pontoon network ls`. The extras have the names and the values of `docker network ls`.
pub(crate) const NETWORKS: Schema = Schema {
    columns: &["ID", "NAME", "VNI", "SUBNET", "MTU", "INTERNAL", "ENCRYPTED", "CONTAINERS", "CREATED"],
    extras: &["DRIVER", "SCOPE", "INTERNAL", "IPV6", "LABELS", "CREATED AT"],
    filters: &[
        ("dangling", &["true", "false", "1", "0"]),
        ("driver", &[]),
        ("id", &[]),
        (LABEL, &[]),
        ("name", &[]),
        ("scope", &[]),
        ("type", &["custom", "builtin"]),
    ],
    matching: Matching::Plain,
    quiet: "names",
};

/// `pontoon node ls`.
pub(crate) const NODES: Schema = Schema {
    columns: &["ID", "NAME", "STATE", "ROLE", "ADDRESS", "VTEP", "VERSION", "JOINED"],
    extras: &[],
    filters: &[
        ("id", &[]),
        (LABEL, &[]),
        ("name", &[]),
        ("role", &["leader", "voter", "learner", "observer"]),
        ("state", &["joining", "ready", "down", "waiting", "older-disk"]),
    ],
    matching: Matching::Plain,
    quiet: "names",
};

/// `pontoon lease ls`.
pub(crate) const LEASES: Schema = Schema {
    columns: &["NETWORK", "ADDRESS", "STATE", "NAME", "NODE", "MAC", "SINCE"],
    extras: &[],
    filters: &[
        ("network", &[]),
        ("node", &[]),
        ("state", &["reserved", "pending", "active", "kept", "spare", "cooling", "free"]),
    ],
    matching: Matching::Plain,
    quiet: "addresses",
};

/// `pontoon token ls`.
pub(crate) const TOKENS: Schema = Schema {
    columns: &["ID", "ROLE", "USED", "STATE", "CREATED"],
    extras: &[],
    filters: &[("state", &["valid", "used", "ended", "revoked"])],
    matching: Matching::Plain,
    quiet: "ids",
};

/// `pontoon admin cert ls`.
pub(crate) const ADMINS: Schema = Schema {
    columns: &["ID", "NAME", "ROLE", "STATE", "CREATED"],
    extras: &[],
    filters: &[("name", &[]), ("role", &["viewer", "operator", "admin"]), ("state", &["valid", "ended"])],
    matching: Matching::Plain,
    quiet: "names",
};

/// `pontoon audit`.
pub(crate) const AUDIT: Schema = Schema {
    columns: &["INDEX", "TIME", "WHO", "FROM", "WHAT"],
    extras: &[],
    filters: &[("what", &[]), ("who", &[])],
    matching: Matching::Plain,
    quiet: "indexes",
};

/// `pontoon context ls`.
pub(crate) const CONTEXTS: Schema = Schema {
    columns: &["NAME", "CLUSTER", "ADMIN", "ROLE", "STATE"],
    extras: &["CURRENT"],
    filters: &[("cluster", &[]), ("name", &[]), ("role", &["viewer", "operator", "admin"])],
    matching: Matching::Plain,
    quiet: "names",
};

/// `pontoon service ls`.
pub(crate) const SERVICES: Schema = Schema {
    columns: &["ID", "NAME", "NETWORK", "ADDRESS", "READY", "PORTS", "CREATED"],
    extras: &[],
    filters: &[("id", &[]), ("name", &[]), ("network", &[])],
    matching: Matching::Plain,
    quiet: "names; NAME.NETWORK for a name that occurs on several networks",
};

/// `pontoon publish ls`.
pub(crate) const PORTS: Schema = Schema {
    columns: &["PORT", "TARGET", "SERVICE", "NETWORK", "OPEN ON", "TAKEN ON", "MISSING ON"],
    extras: &[],
    filters: &[("network", &[]), ("port", &[]), ("service", &[])],
    matching: Matching::Plain,
    quiet: "ports",
};

/// `pontoon address ls`.
pub(crate) const ADDRESSES: Schema =
    Schema { columns: &["ID", "NAME", "NETWORK", "ADDRESS", "SELECTOR", "SELECTED", "HOLDER"], ..SERVICES };

/// `pontoon expose`.
pub(crate) const EXPOSURES: Schema = Schema {
    columns: &["NETWORK", "NODE", "ADDRESS", "ALLOW IN", "ROUTE FOR"],
    extras: &[],
    filters: &[("network", &[]), ("node", &[])],
    matching: Matching::Plain,
    quiet: "the first address of a host",
};

/// Values of the filter `kind`: rules within a network, and rules for the outside.
const RULE_KINDS: &[&str] = &["policy", "egress"];

/// `pontoon policy ls`. In a template, the target of an egress rule is `.To`.
pub(crate) const RULES: Schema = Schema {
    columns: &["NETWORK", "MODE", "ID", "FROM", "TO", "PORTS", "CLIENTS", "SERVERS", "SOURCE"],
    extras: &["KIND"],
    filters: &[("id", &[]), ("kind", RULE_KINDS), ("network", &[]), ("source", &[])],
    matching: Matching::Plain,
    quiet: "ids; only the rules of commands have ids",
};

/// `pontoon policy drops`.
pub(crate) const DROPS: Schema = Schema {
    columns: &["FROM", "TO", "PORT", "PACKETS", "LAST", "ALLOWED NOW"],
    extras: &["KIND"],
    filters: &[("from", &[]), ("kind", RULE_KINDS), ("port", &[]), ("to", &[])],
    matching: Matching::Plain,
    quiet: "the names of the clients",
};

/// `pontoon connections`.
pub(crate) const CONNECTIONS: Schema = Schema {
    columns: &["NETWORK", "FROM", "TO", "PORT", "SERVICE", "OPEN", "CLOSED", "REFUSED"],
    extras: &[],
    filters: &[("from", &[]), ("network", &[]), ("port", &[]), ("service", &[]), ("to", &[])],
    matching: Matching::Plain,
    quiet: "the names of the clients",
};
