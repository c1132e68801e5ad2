//! Gathers the facts about a connection that leaves the networks.

use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::why::{Caller, Silence, WalkStep};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::Inquiry;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

impl Inquiry {
    /// Returns the steps of a call. `absent`: the answer if the question is about a container after all.
    pub(super) async fn call(&mut self, absent: WalkStep) -> Result<Vec<WalkStep>, WalkStep> {
        let Some(caller) = self.knowing(|known| known.caller(&self.question)) else { return Err(absent) };
        let found = self.resolve(&caller).await;
        let mut callee = self.knowing(|known| known.callee(&self.question, &caller, found.as_ref(), absent))?;

        let is_outside = matches!(caller, Caller::Outside);
        if is_outside && callee.owner.is_none() {
            let request = v1::InquireRequest { address: callee.address.to_string(), ..Default::default() };
            let answers = self.ask_all(None, request).await;
            callee.owner = answers.into_iter().find(|(_, answer)| answer.has_address).map(|(node, _)| node.id);
        }
        let call = self.knowing(|known| known.call(&self.question, &caller, callee, self.may_leave))?;

        let probe = v1::InquireRequest { probe: Some(call.probe()), ..Default::default() };
        let backends = Vec::from_iter(call.backends().into_iter().map(|(way, questions)| self.gather(way, questions)));
        let (answer, backends) = tokio::join!(self.ask(call.sender(), probe), join_all(backends));
        let result = answer.and_then(|answer| answer.probe.ok_or(Silence::Older));

        if is_outside {
            self.warnings
                .push("the probes come from a node: a firewall may treat other clients differently".to_owned());
        }
        Ok(call.walk(&result, &backends))
    }

    /// Looks the called name up as the caller does. For the outside, this host's resolver stands in.
    async fn resolve(&self, caller: &Caller) -> Option<v1::Resolution> {
        let name = self.question.called_name()?;

        match caller {
            Caller::Container(client) => {
                self.ask_end(client.endpoint.node, client.resolving(name)).await.ok()?.resolution
            }
            Caller::Outside if self.knowing(|known| known.called_node(&self.question).is_some()) => None,
            Caller::Outside => {
                let mut found = Vec::from_iter(timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await.ok()?.ok()?);
                found.sort();
                Some(v1::Resolution {
                    addresses: found.iter().map(|at| at.ip().to_string()).collect(),
                    ..Default::default()
                })
            }
        }
    }
}
