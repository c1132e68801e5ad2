//! Rotation of the authority that issues the nodes' certificates.

use crate::command::{Outcome, RotateAuthority};
use crate::id::NodeId;
use crate::object::{Cluster, Node, NodeCertificate, NodeState};
use crate::rejection::{Reason, Rejection};
use crate::time::Timestamp;

use super::{Changing, list};

impl Changing<'_> {
    pub(super) fn rotate_authority(&mut self, new: &RotateAuthority) -> Result<Outcome, Rejection> {
        let cluster = self.cluster()?.clone();
        let Some(issuing) = cluster.authorities.last().cloned() else {
            let message = "this cluster has no authority: it was founded by a version before there were any";
            return Err(Rejection::new(Reason::AuthorityInUse, message, "make the cluster anew"));
        };
        if cluster.authorities.len() > 1 {
            return Err(self.in_use("the authority cannot be exchanged: it was a moment ago"));
        }
        self.put_sealed_key(&new.sealed_key);
        // Live tokens refer to the previous authority, so they are revoked.
        let live: Vec<_> = self.state.tokens.values().filter(|token| token.revoked.is_none()).cloned().collect();
        for mut token in live {
            token.revoked = Some(self.now);
            self.put_token(token);
        }
        let cluster = Cluster {
            authorities: vec![issuing, new.certificate.clone()],
            cross_signed: new.cross_signed.clone(),
            authority: cluster.authority + 1,
            locked: cluster.locked || new.locks,
            ..cluster
        };
        self.put_cluster(cluster.clone());
        Ok(Outcome::Cluster(cluster))
    }

    pub(super) fn drop_authorities(&mut self) -> Result<Outcome, Rejection> {
        let cluster = self.cluster()?.clone();
        if self.behind().next().is_some() {
            return Err(self.in_use("the authority before is needed still"));
        }
        let cluster = Cluster { authorities: cluster.authorities.last().cloned().into_iter().collect(), ..cluster };
        if self.state.cluster.as_ref() != Some(&cluster) {
            self.put_cluster(cluster.clone());
        }
        Ok(Outcome::Cluster(cluster))
    }

    pub(super) fn report_certificate(
        &mut self,
        id: NodeId,
        authority: u32,
        until: Timestamp,
    ) -> Result<Outcome, Rejection> {
        let old = self.node(id)?;
        // On disk, the number 0 means that the node has no certificate.
        let certificate = (authority != 0).then_some(NodeCertificate { authority, until });
        let node = Node { certificate, ..old.clone() };
        if node != *old {
            self.put_node(node);
        }
        Ok(Outcome::Done)
    }

    fn cluster(&self) -> Result<&Cluster, Rejection> {
        let missing = || Rejection::new(Reason::NotFounded, "there is no cluster yet", "use `pontoon init`");
        self.state.cluster.as_ref().ok_or_else(missing)
    }

    fn behind(&self) -> impl Iterator<Item = &Node> {
        self.state.without_new_certificate()
    }

    fn in_use(&self, what: &str) -> Rejection {
        let waited_for = list(self.behind().map(|node| node.name.clone()));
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
