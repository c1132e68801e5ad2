//! Certificates of nodes.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::v1;
use thiserror::Error;
use tonic::Status;

use crate::model::admin::Admin;
use crate::model::command::RotateAuthority;
use crate::model::id::NodeId;
use crate::model::object::Cluster;
use crate::model::state::State;
use crate::rt::timeout;
use crate::store::Store;
use crate::tls::{AdminKey, Authority, AuthorityError, Certificate, ClusterKey};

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

impl Store {
    /// Issues a certificate for a node, with the public key from the state.
    ///
    /// # Errors
    ///
    /// The node is unknown, or this node cannot open the authority's key.
    pub fn certify(&self, node: NodeId) -> Result<Certificate, CertifyError> {
        let key = self.issuing_key()?;
        let public = self.state().nodes.get(&node).map(|node| node.public_key).ok_or(CertifyError::NoNode(node))?;
        let (authority, cluster) = self.open_authority(&key)?;
        Ok(with_authorities(authority.issue(node, &public, (self.0.options.clock)())?, cluster))
    }

    /// Issues this node's certificate for clients without Ed25519, unless the present one is still right.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_for_clients(&self) -> Result<(), CertifyError> {
        let own = self.node();
        let address = self.state().nodes.get(&own).map(|node| node.advertise.ip());
        let Some(address) = address.filter(|address| self.key().address_for_clients() != Some(*address)) else {
            return Ok(());
        };
        let (authority, cluster) = self.open_authority(&self.issuing_key()?)?;
        let (certificate, key) = authority.issue_for_clients(address, (self.0.options.clock)())?;
        self.key().certify_for_clients(address, vec![certificate, cluster.cross_signed], &key);
        Ok(())
    }

    /// Checks that this node can issue certificates.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot issue certificates.
    pub fn can_certify(&self) -> Result<(), CertifyError> {
        self.open_authority(&self.issuing_key()?).map(drop)
    }

    /// Issues a certificate for an admin with an ECDSA key.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_admin_key(&self, admin: &Admin, key: &AdminKey) -> Result<Certificate, CertifyError> {
        let ((authority, cluster), now) = (self.open_authority(&self.issuing_key()?)?, (self.0.options.clock)());
        let own = authority.issue_to_admins_key(&admin.name, (&admin.public_key, &key.0), now, admin.until)?;
        Ok(with_authorities(own, cluster))
    }

    /// Issues a certificate for an admin with an Ed25519 key.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_admin(&self, admin: &Admin) -> Result<Certificate, CertifyError> {
        let (authority, cluster) = self.open_authority(&self.issuing_key()?)?;
        let Admin { name, public_key, until, .. } = admin;
        let own = authority.issue_to_admin(name, public_key, (self.0.options.clock)(), *until)?;
        Ok(with_authorities(own, cluster))
    }

    /// Issues a certificate for a node, or requests the certificate from a peer. The request is necessary in two cases:
    /// this node cannot issue certificates, or a peer has rejected this node's own certificate. In the second case,
    /// this node may only know an outdated authority.
    ///
    /// # Errors
    ///
    /// No member issues a certificate in time.
    pub fn certificate_of(&self, node: NodeId) -> BoxFuture<'_, Result<Certificate, Status>> {
        Box::pin(async move {
            let issued = self.certify(node).map_err(|error| Status::unavailable(crate::error_chain(&error)));
            match issued {
                Ok(certificate) if !self.is_certificate_rejected() => Ok(certificate),
                issued => {
                    let late = format!("no member has issued a certificate for node {node} in time");
                    let answer = timeout(ISSUE_TIMEOUT * 3, self.certificate_of_others(node)).await;
                    answer.unwrap_or_else(|_| Err(Status::unavailable(late))).or(issued)
                }
            }
        })
    }

    /// Returns whether a member has rejected this node's current certificate, and no call has succeeded since then.
    pub fn is_certificate_rejected(&self) -> bool {
        self.channels().is_certificate_rejected()
    }

    async fn certificate_of_others(&self, node: NodeId) -> Result<Certificate, Status> {
        let mut reason = "this cluster has no other member".to_owned();
        for (id, peer) in self.peers() {
            if id == self.id() {
                continue;
            }
            let Ok(mut client) = self.channels().join_client(id.0, &peer) else { continue };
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
    /// authority's key is encrypted with the current cluster key, or with `locks`. `locks` is a new cluster key that no
    /// disk may contain.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn next_authority(&self, locks: Option<&ClusterKey>) -> Result<RotateAuthority, CertifyError> {
        let key = self.issuing_key()?;
        let ((before, _), next) = (self.open_authority(&key)?, Authority::found(self.cluster())?);
        let (certificate, cross_signed) = (next.certificate().to_vec(), before.cross(&next)?);
        let sealed_key = next.seal(locks.unwrap_or(&key));
        Ok(RotateAuthority { certificate, cross_signed, sealed_key, locks: locks.is_some() })
    }

    /// Returns the cluster key, if this node may issue certificates.
    fn issuing_key(&self) -> Result<ClusterKey, CertifyError> {
        if self.observes() {
            return Err(CertifyError::Observer);
        }
        self.cluster_key().ok_or(CertifyError::NoKey)
    }

    /// Decrypts the authority's key. Returns the authority, and the cluster settings from the same state.
    fn open_authority(&self, key: &ClusterKey) -> Result<(Authority, Cluster), CertifyError> {
        let (sealed, cluster) = {
            let state = self.state();
            (state.sealed_key.clone(), state.cluster.clone().ok_or(CertifyError::NoAuthority)?)
        };
        if sealed.is_empty() {
            return Err(CertifyError::NoAuthority);
        }
        Ok((Authority::open(self.cluster(), &sealed, key)?, cluster))
    }

    /// Returns the cluster key, if this node has the key.
    fn cluster_key(&self) -> Option<ClusterKey> {
        self.0.options.cluster_key.get()
    }

    /// Returns the cluster key for a newcomer. Returns `None` if the cluster is locked, because no disk may contain the
    /// key then.
    pub(crate) fn cluster_key_of_newcomers(&self) -> Option<ClusterKey> {
        let locked = self.state().cluster.as_ref().is_some_and(|cluster| cluster.locked);
        self.cluster_key().filter(|_| !locked)
    }

    /// Returns whether a cluster key decrypts the authority's key.
    pub fn opens(&self, key: &ClusterKey) -> bool {
        self.open_authority(key).is_ok()
    }

    /// Returns whether the cluster is locked and this member does not have the cluster key yet. `state` is the state of
    /// this store.
    pub fn is_locked(&self, state: &State) -> bool {
        let locked = state.cluster.as_ref().is_some_and(|cluster| cluster.locked);
        locked && !self.observes() && self.cluster_key().is_none()
    }

    /// Returns whether this member lacks the cluster key although the cluster is not locked. `state` is the state of
    /// this store.
    pub fn lacks_key(&self, state: &State) -> bool {
        let unlocked = state.cluster.as_ref().is_some_and(|cluster| !cluster.locked);
        unlocked
            && !state.sealed_key.is_empty()
            && !self.observes()
            && self.is_known_in(state)
            && self.cluster_key().is_none()
    }
}

/// Adds the cluster's authorities to a certificate.
fn with_authorities(own: Vec<u8>, cluster: Cluster) -> Certificate {
    let Cluster { authorities, cross_signed, authority, .. } = cluster;
    Certificate { own, authorities, cross_signed, authority }
}
