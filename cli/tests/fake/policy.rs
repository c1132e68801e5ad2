//! Canned answers about policies and movable addresses.

use pontoon_proto::v1::address_service_server::AddressService;
use pontoon_proto::v1::policy_service_server::PolicyService;
use pontoon_proto::v1::*;
use tonic::{Request, Response};

use super::{Answer, Canned};

fn rule(id: u64, to: &str) -> PolicyRule {
    let ports = vec!["53/udp".into(), "icmp".into()];
    PolicyRule { id, from: vec!["name=web".into()], to: vec![to.into()], ports, ..Default::default() }
}

fn policy() -> PolicyView {
    let view = |rule, origin: &str| RuleView {
        rule: Some(rule),
        origin: origin.into(),
        clients: 1,
        servers: 2,
        server_names: vec!["db-1".into()],
        client_names: vec![],
    };
    let rules =
        vec![view(rule(57, "name=db"), "command"), view(rule(0, "label=pontoon.allow=web:53/udp,icmp"), "label")];
    PolicyView { network_name: "a".into(), mode: PolicyMode::Audit.into(), rules, ..Default::default() }
}

fn egress_rule(id: u64, out: &str) -> PolicyRule {
    PolicyRule { out: out.into(), ..rule(id, "outside") }
}

/// Returns the network `out`, which has only egress rules.
fn restricted() -> PolicyView {
    let view = |rule, origin: &str| RuleView {
        rule: Some(rule),
        origin: origin.into(),
        clients: 2,
        client_names: vec!["job-1".into()],
        ..Default::default()
    };
    PolicyView {
        network_name: "out".into(),
        egress_mode: PolicyMode::Enforce.into(),
        egress_rules: vec![view(egress_rule(58, "host"), "command"), view(egress_rule(0, "*.lan"), "label")],
        ..Default::default()
    }
}

fn address(network: &str, declared: bool) -> AddressView {
    let (selector, addresses) = (vec!["name=db".into()], vec!["10.0.1.200".into()]);
    let address = MovableAddress { id: 9, name: "db".into(), selector, addresses, declared, ..Default::default() };
    let selected = vec!["db on h1".into(), "db on h2".into()];
    AddressView { address: Some(address), network_name: network.into(), selected, holders: vec!["db on h2".into()] }
}

#[tonic::async_trait]
impl PolicyService for Canned {
    async fn set_policy_mode(&self, request: Request<SetPolicyModeRequest>) -> Answer<PolicyResponse> {
        Ok(Response::new(PolicyResponse { policy: Some(policy()), warnings: self.record(request.get_ref()) }))
    }

    async fn create_rule(&self, request: Request<CreateRuleRequest>) -> Answer<PolicyResponse> {
        Ok(Response::new(PolicyResponse { policy: Some(policy()), warnings: self.record(request.get_ref()) }))
    }

    async fn set_egress_mode(&self, request: Request<SetPolicyModeRequest>) -> Answer<PolicyResponse> {
        Ok(Response::new(PolicyResponse { policy: Some(restricted()), warnings: self.record(request.get_ref()) }))
    }

    async fn create_egress_rule(&self, request: Request<CreateEgressRuleRequest>) -> Answer<PolicyResponse> {
        Ok(Response::new(PolicyResponse { policy: Some(restricted()), warnings: self.record(request.get_ref()) }))
    }

    async fn remove_rules(&self, request: Request<RemoveRulesRequest>) -> Answer<PolicyResponse> {
        Ok(Response::new(PolicyResponse { policy: Some(policy()), warnings: self.record(request.get_ref()) }))
    }

    async fn list_policies(&self, request: Request<ListPoliciesRequest>) -> Answer<ListPoliciesResponse> {
        let closed = PolicyView { network_name: "b".into(), mode: PolicyMode::Enforce.into(), ..Default::default() };
        let policies = match request.get_ref().network.as_str() {
            "" => vec![policy(), closed],
            "out" => vec![restricted()],
            _ => vec![policy()],
        };
        Ok(Response::new(ListPoliciesResponse { policies, freshness: None, warnings: self.record(request.get_ref()) }))
    }

    /// The suggestion has the requested name in its selector, too.
    async fn list_drops(&self, request: Request<ListDropsRequest>) -> Answer<ListDropsResponse> {
        let party = |name: &str, node: &str| Party { name: name.into(), node_name: node.into(), ..Default::default() };
        let (from, to) = (Some(party("outside", "")), Some(party("db", "h2")));
        let request = request.into_inner();
        let has_egress = request.network == "out";
        let query =
            EgressDrop { from: to.clone(), out: "a.lan".into(), packets: 2, age_ms: 150_000, ..Default::default() };
        Ok(Response::new(ListDropsResponse {
            egress_mode: PolicyMode::Off.into(),
            egress_drops: Vec::from_iter(has_egress.then_some(query)),
            egress_suggestions: Vec::from_iter(has_egress.then(|| egress_rule(0, "[fd00::1]"))),
            suggested_labels: vec![SuggestedLabel {
                containers: vec!["job-1".into(), "job-2".into()],
                key: "pontoon.allow-out".into(),
                value: "host:80; a.lan:443/tcp".into(),
            }],
            suggestions_beside_labels: Vec::from_iter(has_egress.then(|| egress_rule(0, "b.lan"))),
            mode: PolicyMode::Audit.into(),
            drops: vec![PolicyDrop { from, to, port: "53/udp".into(), packets: 3, age_ms: 150_000, allowed: false }],
            suggestions: vec![rule(0, &format!("label={}", request.network))],
            warnings: self.record(&request),
            network_name: request.network,
        }))
    }
}

#[tonic::async_trait]
impl AddressService for Canned {
    async fn create_address(&self, request: Request<CreateAddressRequest>) -> Answer<AddressResponse> {
        let warnings = self.record(request.get_ref());
        Ok(Response::new(AddressResponse { address: Some(address("a", false)), warnings }))
    }

    async fn list_addresses(&self, request: Request<ListAddressesRequest>) -> Answer<ListAddressesResponse> {
        let (addresses, warnings) = (vec![address("a", false), address("b", true)], self.record(request.get_ref()));
        Ok(Response::new(ListAddressesResponse { addresses, freshness: None, warnings }))
    }

    async fn remove_address(&self, request: Request<RemoveAddressRequest>) -> Answer<AddressResponse> {
        self.meet(&request.get_ref().address).await?;
        let warnings = self.record(request.get_ref());
        Ok(Response::new(AddressResponse { address: Some(address("a", false)), warnings }))
    }
}
