//! A call of a container under egress rules, on the node that the user has asked.

use pontoon_model::policy::PolicyMode;
use pontoon_proto::v1::{JudgeEgressRequest, JudgeEgressResponse, Resolution, StepKind};

use super::{Call, Callee};
use crate::diagnosis::why::names::HOST_NAMES;
use crate::diagnosis::why::{ClusterFacts, End, NoAnswer, Question, WalkStep, hosts, until_failure};
use crate::features::egress::rights::mode_of;

/// The word for the client's own host, as in a rule. A name that resolves takes precedence.
const HOST: &str = "host";

impl ClusterFacts<'_> {
    pub(super) fn egress_mode(&self, client: &End) -> PolicyMode {
        mode_of(self.state, &self.interfaces(&client.endpoint))
    }

    pub(in crate::diagnosis::why) fn is_restricted(&self, client: &End) -> bool {
        self.egress_mode(client) != PolicyMode::Off
    }

    /// Returns the address of the client's host, if a restricted client calls `host`.
    pub(super) fn own_host(&self, question: &Question, client: &End) -> Option<std::net::IpAddr> {
        let node = self.state.nodes.get(&client.endpoint.node)?;
        (question.to.name == HOST && self.is_restricted(client)).then(|| node.advertise.ip())
    }

    /// Returns the question about the client's egress rules. `callee` is `None` for a name without an address. Returns
    /// `None` if the rules play no part.
    #[doc(hidden)]
    pub fn egress_question(
        &self,
        question: &Question,
        client: &End,
        found: Option<&Resolution>,
        callee: Option<&Callee>,
    ) -> Option<JudgeEgressRequest> {
        let name = &question.to.name;
        let (name, addresses) = match (found, callee) {
            _ if !self.is_restricted(client) => return None,
            (Some(found), _) if !found.addresses.is_empty() => (found.answered.clone(), found.addresses.clone()),
            (_, Some(callee)) => (String::new(), vec![callee.address.to_string()]),
            (Some(_), None) if !self.is_cluster_name(name) && !HOST_NAMES.contains(&name.as_str()) => {
                (name.clone(), Vec::new())
            }
            (_, None) => return None,
        };

        let port = question.port.map(|port| port.to_string()).unwrap_or_default();
        Some(JudgeEgressRequest { endpoint: client.endpoint.id.0, name, addresses, port })
    }
}

impl End {
    /// Returns the step for a host that has not answered [`ClusterFacts::egress_question`].
    #[doc(hidden)]
    pub fn unjudged(&self, silence: NoAnswer) -> WalkStep {
        hosts::silent(&self.node, silence, "cannot test the egress rules: ")
    }

    /// Returns the step for a host that has not answered [`Self::resolving`].
    #[doc(hidden)]
    pub fn unasked(&self, silence: NoAnswer) -> WalkStep {
        hosts::silent(&self.node, silence, "cannot test the connection: ")
    }
}

impl Call {
    /// Adds the step of the egress rules. Returns all steps if no probe may follow: the filter would record the probe.
    #[doc(hidden)]
    pub fn add_egress(&mut self, judged: JudgeEgressResponse) -> Option<Vec<WalkStep>> {
        // The first step has the name or the address.
        self.known.insert(1, judged.step?.into());
        if judged.unprobed.is_empty() {
            return None;
        }

        let probe = WalkStep::untested(StepKind::Probe, format!("no probe was sent, because {}", judged.unprobed));
        Some(until_failure(self.known.iter().cloned().chain([probe]).collect()))
    }
}
