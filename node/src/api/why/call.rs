//! Gathers the facts about a connection that leaves the networks.

use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::diagnosis::advertised::is_private;
use pontoon_rules::diagnosis::why::{CallSource, End, NoAnswer, WalkStep};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{FACTS_TIMEOUT, Investigation};

/// Maximum time for a lookup with this host's resolver.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

impl Investigation {
    /// Returns the steps of a call. `absent`: the answer if the question is about a container after all.
    pub(super) async fn walk_call(&mut self, absent: WalkStep) -> Result<Vec<WalkStep>, WalkStep> {
        let Some(caller) = self.with_facts(|facts| facts.caller(&self.question)) else { return Err(absent) };
        let mut resolution = self.resolve(&caller).await?;
        let mut judged = self.judge_egress(&caller, resolution.as_ref(), &absent).await?;
        if let Some(found) = &mut resolution {
            self.open_address(&caller, found, &mut judged, &absent).await?;
            found.addresses.sort_by_key(|address| *address != judged.address);
        }

        // The egress rules can be the reason for a name without an address.
        let callee = self.with_facts(|facts| facts.callee(&self.question, &caller, resolution.as_ref(), absent));
        let mut callee = match (callee, &judged.step) {
            (Ok(callee), _) => callee,
            (Err(_), Some(refusal)) => return Err(refusal.clone().into()),
            (Err(unresolved), None) => {
                return Err(self.test_upstream(&caller, resolution.as_ref()).await.unwrap_or(unresolved));
            }
        };

        // A host can have addresses that the state does not know.
        let is_outside = matches!(caller, CallSource::Outside);
        if is_outside && callee.owner.is_none() {
            let request = v1::InquireRequest { address: callee.address.to_string(), ..Default::default() };
            let answers = self.ask_all(None, request).await;
            callee.owner = answers.into_iter().find(|(_, answer)| answer.has_address).map(|(node, _)| node.id);
        }
        let address = callee.address;
        let may_be_container = !is_outside && callee.owner.is_none() && is_private(address);
        let mut call = self.with_facts(|facts| facts.call(&self.question, &caller, callee, self.may_probe_outside))?;
        if let Some(steps) = call.add_egress(judged) {
            return Ok(steps);
        }

        let probe = v1::InquireRequest { probe: Some(call.probe()), ..Default::default() };
        let backend_tests =
            Vec::from_iter(call.backends().into_iter().map(|(pair, questions)| self.gather(pair, questions)));
        let (answer, mut backend_facts) = tokio::join!(self.ask(call.sender(), probe), join_all(backend_tests));
        let result = answer.and_then(|answer| answer.probe.ok_or(NoAnswer::Older));

        let backends = call.backends().into_iter().zip(&mut backend_facts);
        join_all(Vec::from_iter(backends.map(|((pair, questions), facts)| self.check_queue(pair, questions, facts))))
            .await;

        if is_outside {
            let warning = "the probes come from a node: a firewall may treat other clients differently";
            self.warnings.push(warning.to_owned());
        }
        let steps = call.walk(&result, &backend_facts);
        if !may_be_container {
            return Ok(steps);
        }

        let answers = self.ask_all(None, v1::InquireRequest { connections: true, ..Default::default() }).await;
        let samples = answers.into_iter().filter_map(|(_, answer)| answer.connections);
        let samples: Vec<_> = samples.flat_map(|sample| sample.default_routes).collect();
        Ok(self.with_facts(|facts| facts.with_default_routes(&self.question, (&caller, address), &samples, steps)))
    }

    /// Looks an allowed name up as the client's program does, and judges the call again. Only then can a probe pass.
    async fn open_address(
        &self,
        caller: &CallSource,
        found: &mut v1::Resolution,
        judged: &mut v1::JudgeEgressResponse,
        absent: &WalkStep,
    ) -> Result<(), WalkStep> {
        let CallSource::Container(client) = caller else { return Ok(()) };
        let Some(lookup) = client.opening_lookup(found, judged) else { return Ok(()) };
        let answer = self.repeat_lookup(client, &lookup).await;
        let Some(answer) = answer.filter(|answer| !answer.addresses.is_empty()) else { return Ok(()) };

        // A server can give other addresses each time.
        found.addresses = answer.addresses;
        *judged = self.judge_egress(caller, Some(found), absent).await?;
        if client.opening_lookup(found, judged).is_some() {
            self.with_facts(|facts| facts.blame_lookup(client, found, judged));
        }
        Ok(())
    }

    /// Returns the step for an outside name without an address, if the name server behind Docker's resolver fails.
    async fn test_upstream(&self, caller: &CallSource, found: Option<&v1::Resolution>) -> Option<WalkStep> {
        let CallSource::Container(client) = caller else { return None };
        let lookup = self.with_facts(|facts| facts.upstream_lookup(&self.question, client, found?))?;

        let answer = self.repeat_lookup(client, &lookup).await?;
        self.with_facts(|facts| facts.failed_upstream(client, &lookup.name, &answer))
    }

    /// Sends a lookup that counts as the client's own. `None`: the user is a viewer, or the client's daemon cannot.
    async fn repeat_lookup(&self, client: &End, lookup: &v1::RepeatLookupRequest) -> Option<v1::RepeatLookupResponse> {
        let node = self.may_probe_outside.then_some(client.endpoint.node)?;
        self.daemon.slot.call(node, lookup, FACTS_TIMEOUT).await.ok()?
    }

    /// Asks the client's host about the egress rules. The answer is empty if the rules play no part.
    async fn judge_egress(
        &self,
        caller: &CallSource,
        found: Option<&v1::Resolution>,
        absent: &WalkStep,
    ) -> Result<v1::JudgeEgressResponse, WalkStep> {
        let CallSource::Container(client) = caller else { return Ok(v1::JudgeEgressResponse::default()) };
        let request = self.with_facts(|facts| {
            let callee = facts.callee(&self.question, caller, found, absent.clone()).ok();
            facts.egress_question(&self.question, client, found, callee.as_ref())
        });
        let Some(request) = request else { return Ok(v1::JudgeEgressResponse::default()) };

        let node = client.endpoint.node;
        let answer = self.await_node(node, self.daemon.slot.call(node, &request, FACTS_TIMEOUT)).await;
        answer.and_then(|answer| answer.ok_or(NoAnswer::Older)).map_err(|silence| client.unjudged(silence))
    }

    /// Looks the called name up as the caller does. For the outside, this host's resolver stands in.
    async fn resolve(&self, caller: &CallSource) -> Result<Option<v1::Resolution>, WalkStep> {
        let Some(name) = self.question.called_name() else { return Ok(None) };

        Ok(match caller {
            CallSource::Container(client) => {
                let facts = self.ask_end(client.endpoint.node, client.resolving(name)).await;
                facts.map_err(|silence| client.unasked(silence))?.resolution
            }
            // The state has the address of a node.
            CallSource::Outside if self.with_facts(|facts| facts.called_node(&self.question).is_some()) => None,
            CallSource::Outside => {
                let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await else { return Ok(None) };
                let mut found = Vec::from_iter(found);
                found.sort();

                let addresses = found.iter().map(|address| address.ip().to_string()).collect();
                Some(v1::Resolution { addresses, ..Default::default() })
            }
        })
    }
}
