//! `init`, `join` and `cluster`.

use jiff::SignedDuration;
use pontoon_proto::ShortName;
use pontoon_proto::v1::{Cluster, ConfigureRequest, InitResponse, JoinResponse};

use super::token::invite;
use super::{block, list};

/// Default time without an answer after which a voter is replaced.
const DEFAULT_REPLACE_AFTER: SignedDuration = SignedDuration::from_mins(5);

/// Formats a new cluster, with instructions for joining.
pub(crate) fn init(answer: &InitResponse, uses: u32) -> String {
    let node = answer.node.clone().unwrap_or_default();
    format!(
        "Created cluster {} with node {} (id {}).\n\n{}\n\nThis token is valid for 24 hours. For more tokens, run pontoon token create.\n",
        answer.cluster_id,
        node.name,
        node.id,
        invite(&answer.join_token, uses)
    )
}

/// Formats the joined cluster.
pub(crate) fn join(answer: &JoinResponse) -> String {
    let node = answer.node.clone().unwrap_or_default();
    let mut text = format!("Node {} (id {}) is in cluster {}.\n", node.name, node.id, answer.cluster_id);

    if node.behind_nat {
        text += "This host is behind NAT: it never votes, and reaches other sites on encrypted networks.\n";
    }
    text
}

/// Formats the settings that a request has changed.
pub(crate) fn settings(request: &ConfigureRequest, has_pools: bool, cluster: &Cluster) -> String {
    let mut lines = Vec::from_iter(has_pools.then(|| ("Pools", pools(cluster))));
    if request.voters.is_some() || request.replace_after_ms.is_some() {
        lines.push(("Voters", voters(cluster)));
    }
    if request.fast_path.is_some() {
        lines.push(("Fast path", if cluster.fast_path_off { "off" } else { "on" }.to_owned()));
    }
    if request.encryption.is_some() || request.rotate_keys_days.is_some() {
        lines.push(("Encryption", encryption(cluster)));
    }
    block(&lines)
}

/// Formats the pools.
pub(super) fn pools(cluster: &Cluster) -> String {
    let mut pools: Vec<_> = cluster.pools.iter().map(|pool| format!("{} in /{}", pool.cidr, pool.prefix)).collect();
    pools.extend((!cluster.pool6.is_empty()).then(|| cluster.pool6.clone()));
    list(&pools)
}

/// Formats the settings for encryption.
pub(super) fn encryption(cluster: &Cluster) -> String {
    let rule = cluster.encryption().short_name();
    match cluster.rotate_keys_days {
        0 => rule,
        1 => format!("{rule}; new keys every day"),
        days => format!("{rule}; new keys every {days} days"),
    }
}

/// Formats the settings for voters.
pub(crate) fn voters(cluster: &Cluster) -> String {
    let most = match cluster.voters {
        0 => "depending on the number of nodes".to_owned(),
        most => format!("{most} at most"),
    };
    let after = match cluster.replace_after_ms {
        0 => DEFAULT_REPLACE_AFTER,
        millis => SignedDuration::from_millis(i64::try_from(millis).unwrap_or(i64::MAX)),
    };
    format!("{most}; replaced after {after:#} without an answer")
}

/// Formats the unlock key of a cluster that is about to be locked.
pub(crate) fn unlock_key(key: &str) -> String {
    format!(
        "Store this key outside the hosts of the cluster; after a restart, a daemon needs the key to issue \
         certificates:\n\n    {key}\n\nOn each voter, and after each restart of its daemon: pontoon cluster unlock\n"
    )
}
