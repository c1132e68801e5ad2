//! Creation and settings of a cluster.

use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pontoon_proto::v1;

use super::{Changing, list};
use crate::audit;
use crate::codec::CodecError;
use crate::codec::field::{Field, field, message};
use crate::command::{Action, FoundCluster, Outcome, highest};
use crate::encryption::Encryption;
use crate::id::ClusterId;
use crate::level::{ENCRYPTION, MOVES, PATHS, SITES, TOKENS, VOTING};
use crate::object::{Cluster, Family, Pool};
use crate::rejection::{Reason, Rejection};
use crate::subnet::overlap;
use crate::time::millis;

/// Maximum number of pools.
const MAX_POOLS: usize = 16;
/// Maximum prefix length of a pool's subnets: a longer prefix has no room for containers.
const MAX_POOL_PREFIX: u8 = 30;
/// Minimum prefix length of a pool.
const MIN_POOL_PREFIX: u8 = 8;
/// Allowed time before an unreachable voter is replaced: 5 s to 30 days.
const REPLACE_AFTER: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_secs(30 * 24 * 3_600);

field!(Box<Cluster> as Option<v1::Cluster>, Option<CodecError>, |cluster| (**cluster).encode(), |wire| {
    Field::decode(wire).map(Box::new)
});
message!(FoundCluster = v1::FoundCluster, "found_cluster" { cluster, node, sealed_key });

impl Action for FoundCluster {
    fn feature_level(&self) -> u32 {
        if self.sealed_key.is_empty() { 1 } else { TOKENS }
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("made the cluster with", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { cluster: ref wanted, ref node, ref sealed_key } = *self;
        if let Some(cluster) = &change.state.cluster {
            return Err(Rejection::new(
                Reason::AlreadyFounded,
                format!("there is a cluster already: {}", cluster.id),
                "see `pontoon status`; `pontoon leave` takes this node out of it",
            ));
        }
        check_settings(wanted)?;

        let cluster = Cluster {
            created: change.now,
            feature_level: node.feature_level,
            underlay: Family::of(node.data_addr),
            ..Cluster::clone(wanted)
        };
        let node = change.checked_node(node, &cluster, None)?;

        change.put(cluster);
        if !sealed_key.is_empty() {
            change.put_sealed_key(sealed_key);
        }
        change.put(node.clone());
        Ok(Outcome::Node(node))
    }
}

/// Arguments of [`crate::command::Command::ConfigureCluster`]. `None` keeps a setting.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ConfigureCluster {
    /// Maximum number of voters: 1, 3 or 5. 0: depends on the number of nodes.
    pub voters: Option<u32>,
    /// Time before an unreachable voter is replaced. Zero: [`Cluster::REPLACE_AFTER`].
    pub replace_after: Option<Duration>,
    /// True to unlock the cluster: the key that encrypts the authority's key is on the disks again.
    pub lock_off: bool,
    /// True to switch the fast path on, false to switch the fast path off.
    pub fast_path: Option<bool>,
    /// Rule for the encryption of networks.
    pub encryption: Option<Encryption>,
    /// Number of days between two rotations of all tunnel keys. 0: only on request.
    pub rotate_keys_days: Option<u32>,
}

message!(ConfigureCluster = v1::ConfigureCluster, "configure_cluster" {
    voters, replace_after: replace_after_ms, lock_off, fast_path, encryption, rotate_keys_days
});

impl Action for ConfigureCluster {
    fn feature_level(&self) -> u32 {
        let encrypts = self.encryption.is_some() || self.rotate_keys_days.is_some();
        highest([(encrypts, ENCRYPTION), (self.fast_path.is_some(), PATHS), (self.lock_off, MOVES), (true, VOTING)])
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        Some("changed the settings of the cluster".to_owned())
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Some(mut cluster) = change.state.cluster.clone() else {
            return Err(Rejection::new(Reason::NotFounded, "there is no cluster yet", "use `pontoon init`"));
        };

        if let Some(voters) = self.voters {
            cluster.voters = match u8::try_from(voters) {
                Ok(0) => None,
                Ok(limit @ (1 | 3 | 5)) => Some(limit),
                _ => {
                    let message = format!("a cluster cannot have {voters} voters");
                    let hint = "use auto, 1, 3 or 5: an even number stands no more losses than one less";
                    return Err(Rejection::new(Reason::InvalidCluster, message, hint));
                }
            };
        }

        if let Some(wait) = self.replace_after {
            if !wait.is_zero() && !REPLACE_AFTER.contains(&wait) {
                let message = format!("a voter cannot be replaced after {} ms without an answer", millis(wait));
                let hint = "use 5s to 720h: one that restarts must not be replaced";
                return Err(Rejection::new(Reason::InvalidCluster, message, hint));
            }
            cluster.replace_after = Some(wait).filter(|wait| !wait.is_zero());
        }

        if let Some(rule) = self.encryption {
            change.check_rule(rule)?;
            cluster.encryption = rule;
        }
        if let Some(days) = self.rotate_keys_days {
            cluster.rotations.every_days = (days != 0).then_some(days);
        }
        cluster.locked &= !self.lock_off;
        cluster.fast_path = self.fast_path.unwrap_or(cluster.fast_path);

        if change.state.cluster.as_ref() != Some(&cluster) {
            change.put(cluster.clone());
        }
        Ok(Outcome::Cluster(cluster))
    }
}

/// Arguments of [`crate::command::Command::ConfigurePools`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigurePools {
    /// Pools to add. A pool replaces the pool with the same range.
    pub add: Vec<Pool>,
    /// Ranges of the pools to remove.
    pub remove: Vec<Ipv4Net>,
}

message!(ConfigurePools = v1::ConfigurePools, "configure_pools" { add, remove });

impl Action for ConfigurePools {
    fn feature_level(&self) -> u32 {
        SITES
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        Some("changed the pools".to_owned())
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Some(mut cluster) = change.state.cluster.clone() else {
            return Err(Rejection::new(Reason::NotFounded, "there is no cluster yet", "use `pontoon init`"));
        };
        if let Some(unknown) = self.remove.iter().find(|cidr| cluster.pools.iter().all(|pool| pool.cidr != **cidr)) {
            let hint = format!("use one of {}", list(cluster.pools.iter().map(|pool| pool.cidr.to_string())));
            return Err(Rejection::new(Reason::InvalidCluster, format!("there is no pool {unknown}"), hint));
        }

        cluster.pools.retain(|pool| !self.remove.contains(&pool.cidr));
        for pool in &self.add {
            match cluster.pools.iter_mut().find(|known| known.cidr == pool.cidr) {
                Some(known) => *known = *pool,
                None => cluster.pools.push(*pool),
            }
        }
        check_settings(&cluster)?;

        if change.state.cluster.as_ref() != Some(&cluster) {
            change.put(cluster.clone());
        }
        Ok(Outcome::Cluster(cluster))
    }
}

fn check_settings(cluster: &Cluster) -> Result<(), Rejection> {
    let refuse = |message: String, hint: &str| Err(Rejection::new(Reason::InvalidCluster, message, hint));

    if cluster.id == ClusterId(0) {
        return refuse("a cluster's id cannot be 0".to_owned(), "use a random one");
    }
    if cluster.vxlan_port == 0 {
        return refuse("VXLAN cannot use UDP port 0".to_owned(), "use 4789 or another free port");
    }
    if cluster.pools.is_empty() || cluster.pools.len() > MAX_POOLS {
        let message = format!("a cluster cannot have {} pools", cluster.pools.len());
        return refuse(message, "use 1 to 16, such as 10.0.0.0/8 in /24s");
    }

    for (at, pool) in cluster.pools.iter().enumerate() {
        check_pool(pool)?;
        let overlaps = |other: &&Pool| overlap(IpNet::V4(other.cidr), IpNet::V4(pool.cidr));
        if let Some(other) = cluster.pools.iter().take(at).find(overlaps) {
            return refuse(format!("pool {} overlaps pool {}", pool.cidr, other.cidr), "leave one of them out");
        }
    }
    check_pool6(cluster.pool6)
}

fn check_pool(pool: &Pool) -> Result<(), Rejection> {
    let Pool { cidr, prefix } = *pool;
    let refuse = |message: String, hint: String| Err(Rejection::new(Reason::InvalidCluster, message, hint));

    if cidr.trunc() != cidr {
        return refuse(format!("pool {cidr} has host bits set"), format!("use {}", cidr.trunc()));
    }

    // 0.0.0.0/8 means "this network". Multicast begins at 224.0.0.0, and the reserved addresses follow.
    let special = cidr.network().is_loopback()
        || cidr.network().is_link_local()
        || cidr.network().octets()[0] == 0
        || cidr.network().octets()[0] >= 224;
    if special || cidr.prefix_len() < MIN_POOL_PREFIX {
        let hint = "use a private range, such as 10.0.0.0/8".to_owned();
        return refuse(format!("pool {cidr} has addresses that containers cannot have"), hint);
    }

    if prefix < cidr.prefix_len() || prefix > MAX_POOL_PREFIX {
        let hint = format!("use a prefix length of {} to {MAX_POOL_PREFIX}", cidr.prefix_len().min(MAX_POOL_PREFIX));
        return refuse(format!("pool {cidr} cannot be cut into /{prefix}s"), hint);
    }
    Ok(())
}

fn check_pool6(pool: Ipv6Net) -> Result<(), Rejection> {
    let local = pool.network().octets()[0] == 0xfd;
    if local && pool.prefix_len() == 48 && pool.trunc() == pool {
        return Ok(());
    }
    let message = format!("IPv6 pool {pool} is not a /48 of fd00::/8 (RFC 4193)");
    Err(Rejection::new(Reason::InvalidCluster, message, "use one with 40 random bits, such as fd12:3456:789a::/48"))
}
