//! Rotation of the authority that issues the nodes' certificates.

use pontoon_proto::v1;

use super::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, DropAuthorities, Outcome, ReportCertificate};
use crate::level::{MOVES, TOKENS};
use crate::object::{Cluster, Node, NodeCertificate, NodeState};
use crate::rejection::{Reason, Rejection};

/// Arguments of [`crate::command::Command::RotateAuthority`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateAuthority {
    /// Certificate of the new authority (X.509, DER).
    pub certificate: Vec<u8>,
    /// Certificate of the new authority, cross-signed by the previous authority.
    pub cross_signed: Vec<u8>,
    /// Encrypted key of the new authority.
    pub sealed_key: Vec<u8>,
    /// True if the rotation locks the cluster: the key that encrypts the authority's key is on no disk.
    pub locks: bool,
}

message!(RotateAuthority = v1::RotateAuthority { certificate, cross_signed: crossed, sealed_key, locks });

impl Action for RotateAuthority {
    fn feature_level(&self) -> u32 {
        if self.locks { MOVES } else { TOKENS }
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        Some("exchanged the authority".to_owned())
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let cluster = change.cluster()?.clone();
        let Some(issuing) = cluster.authorities.last().cloned() else {
            let message = "this cluster has no authority: it was founded by a version before there were any";
            return Err(Rejection::new(Reason::AuthorityInUse, message, "make the cluster anew"));
        };
        if cluster.authorities.len() > 1 {
            return Err(change.in_use("the authority cannot be exchanged: it was a moment ago"));
        }

        change.put_sealed_key(&self.sealed_key);

        // Live tokens refer to the previous authority, so they are revoked.
        let live: Vec<_> = change.state.tokens.values().filter(|token| token.revoked.is_none()).cloned().collect();
        for mut token in live {
            token.revoked = Some(change.now);
            change.put(token);
        }

        let cluster = Cluster {
            authorities: vec![issuing, self.certificate.clone()],
            cross_signed: self.cross_signed.clone(),
            authority: cluster.authority + 1,
            locked: cluster.locked || self.locks,
            ..cluster
        };
        change.put(cluster.clone());
        Ok(Outcome::Cluster(cluster))
    }
}

message!(DropAuthorities = v1::DropAuthorities {});

impl Action for DropAuthorities {
    fn feature_level(&self) -> u32 {
        TOKENS
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let cluster = change.cluster()?.clone();
        if change.state.without_new_certificate().next().is_some() {
            return Err(change.in_use("the authority before is needed still"));
        }

        let cluster = Cluster { authorities: cluster.authorities.last().cloned().into_iter().collect(), ..cluster };
        if change.state.cluster.as_ref() != Some(&cluster) {
            change.put(cluster.clone());
        }
        Ok(Outcome::Cluster(cluster))
    }
}

message!(ReportCertificate = v1::ReportCertificate { node, authority, until: until_ms });

impl Action for ReportCertificate {
    fn feature_level(&self) -> u32 {
        TOKENS
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node: id, authority, until } = *self;
        let old = change.node(id)?;
        // On disk, the number 0 means that the node has no certificate.
        let certificate = (authority != 0).then_some(NodeCertificate { authority, until });
        let node = Node { certificate, ..old.clone() };
        if node != *old {
            change.put(node);
        }
        Ok(Outcome::Done)
    }
}

impl Changing<'_> {
    fn cluster(&self) -> Result<&Cluster, Rejection> {
        let missing = || Rejection::new(Reason::NotFounded, "there is no cluster yet", "use `pontoon init`");
        self.state.cluster.as_ref().ok_or_else(missing)
    }

    /// Returns the rejection of a command that must wait for the end of the previous authority.
    fn in_use(&self, what: &str) -> Rejection {
        let waited_for = list(self.state.without_new_certificate().map(|node| node.name.clone()));
        let message = match waited_for.as_str() {
            "" => format!("{what}, and the one before is believed still"),
            names => format!("{what}, and {names} have certificates of the one before"),
        };
        Rejection::new(Reason::AuthorityInUse, message, "they renew themselves in a moment: see `pontoon status`")
    }
}

impl super::State {
    /// Returns the reachable nodes that have not reported a certificate of the current authority. A node that is down
    /// renews the certificate after returning.
    pub fn without_new_certificate(&self) -> impl Iterator<Item = &Node> {
        let number = self.cluster.as_ref().map_or(0, |cluster| cluster.authority);
        let is_new = move |node: &Node| node.certificate.map_or(0, |certificate| certificate.authority) == number;
        self.nodes.values().filter(move |node| node.state != NodeState::Down && !is_new(node))
    }
}
