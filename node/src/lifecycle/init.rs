//! Founding a cluster.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ipnet::{Ipv4Net, Ipv6Net};
use pontoon_proto::value::trimmed;
use pontoon_proto::{DEFAULT_PEER_PORT, JoinToken, v1};
use pontoon_rules::doctor::{self, Finding};
use pontoon_rules::observed::HostFacts;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, FEATURE_LEVEL, Outcome};
use pontoon_store::model::encryption::{Encryption, Rotations};
use pontoon_store::model::id::{ClusterId, FOUNDER, NodeId};
use pontoon_store::model::object::{Cluster, Family, Node, Pool, TokenRole};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::time::Timestamp;
use pontoon_store::{Authority, AuthorityError, Certificate, ClusterKey, Store, hello};
use tracing::info;

use super::{Entrant, admission, enter, entrant, first_advertise, open_store, outside_any_cluster, parse_address};
use crate::daemon::Daemon;
use crate::diagnosis::advice;
use crate::error::{DaemonError, ErrorKind};
use crate::identity::{Credentials, DataDir, Membership};
use crate::lifecycle::token;
use crate::member::monitors::switching;
use crate::{docker, kernel};

/// Timeout for the founding: one election with a single node, and one write.
const FOUND_DEADLINE: Duration = Duration::from_secs(10);

/// Timeout for a seed host to report its cluster.
const SEED_DEADLINE: Duration = Duration::from_secs(2);

/// Identity and keys of a new cluster.
pub(super) struct New {
    pub(super) id: ClusterId,
    pub(super) authority: Authority,
    pub(super) cluster_key: ClusterKey,
}

impl New {
    pub(super) fn random() -> Result<Self, DaemonError> {
        let id = ClusterId(rand::random());
        Ok(Self { id, authority: Authority::found(id)?, cluster_key: ClusterKey::random()? })
    }

    pub(super) fn sealed_key(&self) -> Vec<u8> {
        self.authority.seal(&self.cluster_key)
    }

    pub(super) fn membership(&self, node: &Node) -> Membership {
        Membership { cluster: self.id, node: node.id, raft_id: node.raft_id, observer: false }
    }

    pub(super) fn token(&self, advertise: SocketAddr) -> JoinToken {
        token::random(self.authority.certificate(), vec![advertise])
    }

    pub(super) fn credentials(self, certificate: Certificate) -> Credentials {
        Credentials { certificate, cluster_key: Some(self.cluster_key) }
    }
}

/// Creates a cluster with this node as its first member.
pub async fn init(
    daemon: &Arc<Daemon>,
    request: v1::InitRequest,
    origin: Option<&Origin>,
) -> Result<v1::InitResponse, DaemonError> {
    let mut data = outside_any_cluster(daemon).await?;
    let advertise = first_advertise(daemon, &request.advertise)?;
    let entrant = Entrant { voter_only: request.voter_only, ..entrant(&request.name, advertise, &request.data_addr)? };
    refuse_a_second(&data, &request.seeds).await?;
    let (pools, mut warnings) = choose_pools(daemon, &request.pools).await?;
    let new = New::random()?;
    let cluster = Cluster {
        id: new.id,
        created: Timestamp(0),
        pools,
        pool6: random_ula(),
        vxlan_port: daemon.config.vxlan_port,
        feature_level: FEATURE_LEVEL,
        underlay: Family::of(entrant.data_addr),
        voters: None,
        replace_after: None,
        authorities: vec![new.authority.certificate().to_vec()],
        cross_signed: Vec::new(),
        authority: 1,
        locked: false,
        fast_path: true,
        encryption: Encryption::Off,
        rotations: Rotations::default(),
    };
    let token = new.token(entrant.advertise);
    data.remove_store()?;
    data.set_cluster_key(new.cluster_key.clone());
    let unnamed = Membership { cluster: new.id, node: NodeId(0), raft_id: FOUNDER, observer: false };
    let store = open_store(daemon, &data, unnamed).await?;
    let founding = Founding { cluster, sealed_key: new.sealed_key(), token: &token, uses: request.token_uses, origin };
    let founded = found(&store, &data, founding, &entrant).await;
    let (store, (node, certificate)) = clean_up_on_error(store, &data, founded).await?;
    let membership = new.membership(&node);
    data.enter(membership, BTreeMap::new(), new.credentials(certificate))?;
    info!(cluster = %membership.cluster, node = %node.id, name = node.name, "created a cluster");
    let member = enter(daemon, &mut data, store)?;
    switching::first_key(&member).await;
    let node = member.ready().await.unwrap_or(node);
    let cluster_id = membership.cluster.to_string();
    warnings.extend(doctor::pools(&member.store().state()).map(Finding::warning_text));
    warnings.extend(advice::before_join(&member).await.map(Finding::warning_text));
    if advertise.ip().is_loopback() {
        let cure = "before another host joins, run pontoon node move --advertise ADDR and pontoon token create";
        warnings.push(format!("no other host can reach this node at {advertise}: {cure}"));
    }
    Ok(v1::InitResponse { cluster_id, node: Some((&node).into()), join_token: token.to_string(), warnings })
}

/// Returns the requested pools, or else a pool that this host does not use. Warns if that pool is not the usual one.
async fn choose_pools(daemon: &Daemon, requested: &[v1::Pool]) -> Result<(Vec<Pool>, Vec<String>), DaemonError> {
    let mut used = docker::read_pools(daemon).await;
    if !requested.is_empty() {
        return Ok((requested.iter().map(parse_pool).collect::<Result<_, _>>()?, Vec::new()));
    }
    let facts = kernel::facts_now(&daemon.config.names(), &HostFacts::default(), None)?;
    used.extend(facts.routes.iter().map(|route| route.destination));
    let pool = Pool::with_room(&used).unwrap_or(Pool::DEFAULT);
    let warning = format!(
        "this host or its Docker uses most of {}, so networks get their subnets from {}; pontoon cluster set changes the \
         pools",
        Pool::DEFAULT.cidr,
        pool.cidr
    );
    Ok((vec![pool], Vec::from_iter((pool != Pool::DEFAULT).then_some(warning))))
}

/// Returns an error if one of the seed hosts already belongs to a cluster.
async fn refuse_a_second(data: &DataDir, seeds: &[String]) -> Result<(), DaemonError> {
    let seeds = seeds.iter().map(|seed| parse_address(seed, DEFAULT_PEER_PORT));
    let seeds = seeds.collect::<Result<Vec<_>, _>>()?;
    let requests = seeds.iter().map(|seed| hello(data.key(), *seed, SEED_DEADLINE));
    let answers = join_all(requests).await;
    let found = seeds.iter().zip(answers).find_map(|(seed, answer)| Some((seed, answer.as_ref().ok()?.cluster?)));
    let Some((seed, cluster)) = found else { return Ok(()) };
    let message = format!("created no cluster: the node at {seed} is already in cluster {cluster}");
    let hint = "join this cluster: pontoon token create on a node of the cluster prints the command";
    Err(DaemonError::new(ErrorKind::ClusterExists, message, hint))
}

/// Initial content of a new cluster.
struct Founding<'a> {
    cluster: Cluster,
    sealed_key: Vec<u8>,
    /// Join token for further hosts, with the number of its uses.
    token: &'a JoinToken,
    uses: u32,
    origin: Option<&'a Origin>,
}

async fn found(
    store: &Store,
    data: &DataDir,
    founding: Founding<'_>,
    entrant: &Entrant,
) -> Result<(Node, Certificate), DaemonError> {
    store.initialize(entrant.advertise).await?;
    let node = admission(data, entrant, Some(FOUNDER), 0);
    let Founding { cluster, sealed_key, token, uses, origin } = founding;
    let command = Command::FoundCluster { cluster: cluster.into(), node, sealed_key };
    let node = match store.propose(command.by(origin), FOUND_DEADLINE).await? {
        Outcome::Node(node) => node,
        other => return Err(DaemonError::unexpected(&other)),
    };
    let certificate = welcome(store, &node, (token, uses), origin).await?;
    Ok((node, certificate))
}

/// Returns the store and the value in `begun`. If `begun` is an error, shuts down the store and removes its files.
pub(super) async fn clean_up_on_error<T>(
    store: Store,
    data: &DataDir,
    begun: Result<T, DaemonError>,
) -> Result<(Store, T), DaemonError> {
    match begun {
        Ok(begun) => Ok((store, begun)),
        Err(error) => {
            store.shutdown().await;
            data.remove_store()?;
            Err(error)
        }
    }
}

/// Adds the join token to a new cluster, and returns the certificate of its first node.
pub(super) async fn welcome(
    store: &Store,
    node: &Node,
    (token, uses): (&JoinToken, u32),
    origin: Option<&Origin>,
) -> Result<Certificate, DaemonError> {
    store.propose(token::creation(token, TokenRole::Voter, uses, Duration::ZERO).by(origin), FOUND_DEADLINE).await?;
    store.certify(node.id).map_err(|error| {
        DaemonError::bug(format!("cannot issue a certificate for this node: {}", pontoon_store::error_chain(&error)))
    })
}

impl From<AuthorityError> for DaemonError {
    fn from(error: AuthorityError) -> Self {
        Self::bug(format!(
            "cannot create the certificate authority of the cluster: {}",
            pontoon_store::error_chain(&error)
        ))
    }
}

/// Parses a pool of a request. Without a prefix length, the pool has /24s, or is one smaller subnet.
pub(crate) fn parse_pool(pool: &v1::Pool) -> Result<Pool, DaemonError> {
    let invalid =
        |what: String| DaemonError::new(Reason::InvalidCluster, what, "use a range such as 10.0.0.0/8, in /24s");
    let cidr: Ipv4Net =
        trimmed(&pool.cidr).parse().map_err(|_| invalid(format!("{:?} is not an IPv4 prefix", pool.cidr)))?;
    let prefix = u8::try_from(pool.prefix).map_err(|_| invalid(format!("{} is not a prefix length", pool.prefix)))?;
    Ok(Pool { cidr, prefix: if prefix == 0 { cidr.prefix_len().max(24) } else { prefix } })
}

/// Returns a random /48 of fd00::/8, with 40 random bits (RFC 4193, section 3.2).
fn random_ula() -> Ipv6Net {
    let [a, b, c, d, e] = rand::random::<[u8; 5]>();
    let pair = |high, low| u16::from_be_bytes([high, low]);
    Ipv6Net::new_assert(Ipv6Addr::new(pair(0xfd, a), pair(b, c), pair(d, e), 0, 0, 0, 0, 0), 48)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_pool_is_a_unique_local_prefix() {
        let (first, second) = (random_ula(), random_ula());
        assert_eq!((first.addr().segments()[0] >> 8, first.prefix_len()), (0xfd, 48));
        assert_eq!(first.trunc(), first);
        assert_ne!(first, second);
    }
}
