//! Certificates of nodes.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use thiserror::Error;
use tonic::Status;

use crate::model::admin::Admin;
use crate::model::command::RotateAuthority;
use crate::model::id::NodeId;
use crate::model::object::Cluster;
use crate::model::state::State;
use crate::model::time::Timestamp;
use crate::raft::channel::Channels;
use crate::rt::timeout;
use crate::store::{LocalNode, StoreOptions};
use crate::tls::{AdminKey, Authority, AuthorityError, Certificate, ClusterKey, HeldKey};

/// Maximum time for a member to issue a certificate.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason why no certificate was issued.
#[derive(Debug, Error)]
pub enum CertifyError {
    /// This node is an observer, and observers do not have the authority's key.
    #[error("this node is an observer, and does not have the key of the cluster's authority: use a voter or a learner")]
    Observer,
    /// This node does not have the cluster key, which encrypts the authority's key.
    #[error(
        "this node does not have the key that decrypts the key of the cluster's authority: if the cluster is locked, \
         run pontoon cluster unlock"
    )]
    NoKey,
    /// The cluster was founded by a version without certificates.
    #[error("this cluster has no certificate authority, because an old version of pontoond created the cluster")]
    NoAuthority,
    /// The cluster does not have this node.
    #[error("this cluster has no node {0}")]
    NoNode(NodeId),
    /// The authority cannot issue the certificate.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// Issues certificates with the cluster's authority.
pub(crate) struct Certifier {
    local: Arc<LocalNode>,
    channels: Channels,
    cluster_key: HeldKey,
    clock: fn() -> Timestamp,
}

impl Certifier {
    pub(crate) fn new(options: &StoreOptions, local: &Arc<LocalNode>, channels: &Channels) -> Self {
        Self {
            local: Arc::clone(local),
            channels: channels.clone(),
            cluster_key: options.cluster_key.clone(),
            clock: options.clock,
        }
    }

    /// Issues a certificate for a node, with the public key from the state.
    pub(crate) fn certify(&self, node: NodeId) -> Result<Certificate, CertifyError> {
        let key = self.issuing_key()?;
        let public =
            self.local.state().nodes.get(&node).map(|node| node.public_key).ok_or(CertifyError::NoNode(node))?;

        let (authority, cluster) = self.open_authority(&key)?;
        let own = authority.issue(node, &public, (self.clock)())?;
        Ok(with_authorities(own, cluster))
    }

    /// Issues this node's certificate for clients without Ed25519, unless the present one is still right.
    pub(crate) fn certify_for_clients(&self) -> Result<(), CertifyError> {
        let own = self.local.node();
        let address = self.local.state().nodes.get(&own).map(|node| node.advertise.ip());
        let Some(address) = address else { return Ok(()) };
        if self.local.key().address_for_clients() == Some(address) {
            return Ok(());
        }

        let (authority, cluster) = self.open_authority(&self.issuing_key()?)?;
        let (certificate, key) = authority.issue_for_clients(address, (self.clock)())?;
        self.local.key().certify_for_clients(address, vec![certificate, cluster.cross_signed], &key);
        Ok(())
    }

    /// Checks that this node can issue certificates.
    pub(crate) fn can_certify(&self) -> Result<(), CertifyError> {
        self.open_authority(&self.issuing_key()?)?;
        Ok(())
    }

    /// Issues a certificate for an admin with an ECDSA key.
    pub(crate) fn certify_admin_key(&self, admin: &Admin, key: &AdminKey) -> Result<Certificate, CertifyError> {
        let (authority, cluster) = self.open_authority(&self.issuing_key()?)?;
        let now = (self.clock)();
        let own = authority.issue_to_admins_key(&admin.name, (&admin.public_key, &key.0), now, admin.until)?;
        Ok(with_authorities(own, cluster))
    }

    /// Issues a certificate for an admin with an Ed25519 key.
    pub(crate) fn certify_admin(&self, admin: &Admin) -> Result<Certificate, CertifyError> {
        let (authority, cluster) = self.open_authority(&self.issuing_key()?)?;
        let Admin { name, public_key, until, .. } = admin;
        let own = authority.issue_to_admin(name, public_key, (self.clock)(), *until)?;
        Ok(with_authorities(own, cluster))
    }

    /// Issues a certificate for a node, or requests the certificate from a peer.
    pub(crate) async fn certificate_of(&self, node: NodeId) -> Result<Certificate, Status> {
        let issued = self.certify(node).map_err(|error| Status::unavailable(crate::error_chain(&error)));
        // After a rejection of its own certificate, this node may only know an outdated authority.
        if issued.is_ok() && !self.channels.is_certificate_rejected() {
            return issued;
        }

        let late = format!("no member has issued a certificate for node {node} in time");
        let answer = timeout(ISSUE_TIMEOUT * 3, self.certificate_of_others(node)).await;
        answer.unwrap_or_else(|_| Err(Status::unavailable(late))).or(issued)
    }

    /// Asks one peer after another for the certificate of a node.
    async fn certificate_of_others(&self, node: NodeId) -> Result<Certificate, Status> {
        let mut reason = "this cluster has no other member".to_owned();
        for (id, peer) in self.local.other_peers() {
            let Ok(mut client) = self.channels.join_client(id.0, &peer) else { continue };
            match timeout(ISSUE_TIMEOUT, client.certify(v1::CertifyRequest { node_id: node.0 })).await {
                Ok(Ok(answer)) => {
                    let certificate = answer.into_inner().certificate;
                    return certificate
                        .map(Into::into)
                        .ok_or_else(|| Status::internal("a member has sent no certificate"));
                }
                Ok(Err(status)) => reason = format!("{}: {}", peer.address, status.message()),
                Err(_) => reason = format!("{} does not answer", peer.address),
            }
        }
        Err(Status::unavailable(format!("no member has issued a certificate for node {node}: {reason}")))
    }

    /// Creates a new authority, and returns the arguments of the command that replaces the current authority. The new
    /// authority's key is encrypted with `locks`, or else with the current cluster key.
    pub(crate) fn next_authority(&self, locks: Option<&ClusterKey>) -> Result<RotateAuthority, CertifyError> {
        let key = self.issuing_key()?;
        let (current, _) = self.open_authority(&key)?;
        let next = Authority::found(self.local.cluster())?;

        let certificate = next.certificate().to_vec();
        let cross_signed = current.cross(&next)?;
        let sealed_key = next.seal(locks.unwrap_or(&key));
        Ok(RotateAuthority { certificate, cross_signed, sealed_key, locks: locks.is_some() })
    }

    /// Returns the cluster key, if this node may issue certificates.
    fn issuing_key(&self) -> Result<ClusterKey, CertifyError> {
        if self.local.observes() {
            return Err(CertifyError::Observer);
        }
        self.cluster_key.get().ok_or(CertifyError::NoKey)
    }

    /// Decrypts the authority's key. Returns the authority, and the cluster settings from the same state.
    fn open_authority(&self, key: &ClusterKey) -> Result<(Authority, Cluster), CertifyError> {
        let (sealed, cluster) = {
            let state = self.local.state();
            (state.sealed_key.clone(), state.cluster.clone().ok_or(CertifyError::NoAuthority)?)
        };
        if sealed.is_empty() {
            return Err(CertifyError::NoAuthority);
        }

        Ok((Authority::open(self.local.cluster(), &sealed, key)?, cluster))
    }

    /// Returns the cluster key for a newcomer. Returns `None` if the cluster is locked, because no disk may contain the
    /// key then.
    pub(crate) fn cluster_key_of_newcomers(&self) -> Option<ClusterKey> {
        let locked = self.local.state().cluster.as_ref().is_some_and(|cluster| cluster.locked);
        self.cluster_key.get().filter(|_| !locked)
    }

    /// Returns whether a cluster key decrypts the authority's key.
    pub(crate) fn opens(&self, key: &ClusterKey) -> bool {
        self.open_authority(key).is_ok()
    }

    /// Returns whether the cluster is locked and this member does not have the cluster key yet.
    pub(crate) fn is_locked(&self, state: &State) -> bool {
        let locked = state.cluster.as_ref().is_some_and(|cluster| cluster.locked);
        locked && !self.local.observes() && self.cluster_key.get().is_none()
    }

    /// Returns whether this member lacks the cluster key although the cluster is not locked.
    pub(crate) fn lacks_key(&self, state: &State) -> bool {
        let unlocked = state.cluster.as_ref().is_some_and(|cluster| !cluster.locked);
        unlocked
            && !state.sealed_key.is_empty()
            && !self.local.observes()
            && self.local.is_known_in(state)
            && self.cluster_key.get().is_none()
    }
}

/// Adds the cluster's authorities to a certificate.
fn with_authorities(own: Vec<u8>, cluster: Cluster) -> Certificate {
    let Cluster { authorities, cross_signed, authority, .. } = cluster;
    Certificate { own, authorities, cross_signed, authority }
}
