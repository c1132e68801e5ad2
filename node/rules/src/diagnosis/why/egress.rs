//! The step of the client's egress rules. The client's host decides it, because only that host knows the addresses
//! that the container has received.

use std::net::IpAddr;

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::policy::{PolicyMode, Target, Traffic};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{JudgeEgressRequest, JudgeEgressResponse, StepKind};

use super::WalkStep;
use super::labels::{clause_about, rule_cure};
use crate::containers::labels::allow_out;
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::diagnosis::warnings::{Code, Warning};
use crate::features::egress::drops::{endpoints_with, exact_target, targets_for};
use crate::features::egress::rights::{Destination, Permit, Rights, identity_of};
use crate::features::egress::surroundings::Zone;

/// An address that a container calls, as its host knows the address.
#[derive(Debug, Clone)]
pub struct CalledAddress {
    /// Address.
    pub address: IpAddr,
    /// Kind of the address.
    pub zone: Zone,
    /// Names for which the container has received the address.
    pub names: Vec<String>,
    /// Source address of the container's route. `None`: the container has no route.
    pub source: Option<IpAddr>,
}

/// A container under egress rules, as its host knows the container.
#[derive(Debug)]
pub struct RestrictedClient<'a> {
    /// Name of the container.
    name: &'a str,
    /// Term that selects the container in a rule of `network`.
    selector: String,
    /// Network with the strictest mode.
    network: &'a Network,
    rights: Rights,
    /// Clause about the container's label with egress rules.
    label: Option<String>,
    /// The container's addresses at filtered ports.
    sources: &'a [IpAddr],
    /// Problems of the filter that concern the container.
    problems: &'a [Warning],
}

/// Result of the rules for one address.
struct Ruling {
    step: WalkStep,
    /// Reason why no probe may be sent. Empty: a probe passes.
    unprobed: String,
}

impl<'a> RestrictedClient<'a> {
    /// Returns the container on an endpoint. `None`: its egress mode is off.
    pub fn on(
        state: &'a State,
        endpoint: &'a Endpoint,
        sources: &'a [IpAddr],
        problems: &'a [Warning],
    ) -> Option<Self> {
        let endpoints = endpoints_with(state, endpoint);
        let networks = endpoints.iter().filter_map(|own| Some((*own, state.networks.get(&own.network)?)));
        let (endpoint, network) = networks.max_by_key(|(_, network)| network.egress_mode())?;

        (network.egress_mode() != PolicyMode::Off).then(|| Self {
            name: &endpoint.name,
            selector: identity_of(state, endpoint).selector(),
            network,
            rights: Rights::of(state, &endpoints),
            label: clause_about(&identity_of(state, endpoint), ALLOW_OUT_LABEL, |text| {
                allow_out::parse(text).find_map(Result::err)
            }),
            sources,
            problems,
        })
    }

    /// Compares a call with the rules. A client tries each address, so the best result counts.
    pub fn judge(&self, request: &JudgeEgressRequest, addresses: &[CalledAddress]) -> JudgeEgressResponse {
        let traffic = request.port.parse().unwrap_or(Traffic::Icmp);
        let name = Some(request.name.as_str()).filter(|name| !name.is_empty());

        if addresses.is_empty() {
            let refused = name.filter(|name| self.is_enforced() && !self.rights.allows_name(name));
            let step = refused.and_then(exact_target).map(|target| {
                self.lacks_rule(&format!("{} to look up {target}", self.name), &[target], traffic).message
            });
            return JudgeEgressResponse { step, ..Default::default() };
        }

        let rulings = addresses.iter().filter_map(|to| Some((to.address, self.rule_on(to, name, traffic)?)));
        let best = rulings.min_by_key(|(_, ruling)| (ruling.step.fails(), !ruling.unprobed.is_empty()));
        best.map_or_else(JudgeEgressResponse::default, |(address, Ruling { step, unprobed })| JudgeEgressResponse {
            step: Some(step.message),
            address: address.to_string(),
            unprobed,
        })
    }

    fn is_enforced(&self) -> bool {
        self.rights.mode == PolicyMode::Enforce
    }

    /// Returns the result for one address. `None`: no packet to the address leaves the container.
    fn rule_on(&self, to: &CalledAddress, name: Option<&str>, traffic: Traffic) -> Option<Ruling> {
        let CalledAddress { address, zone, .. } = *to;
        let source = to.source.filter(|source| *source != address && !address.is_loopback())?;
        if let Some(ruling) = self.without_filter(source) {
            return Some(ruling);
        }

        // The lookup of a real client adds its name to the address. The lookup of this diagnosis has not.
        let asked = Vec::from_iter(name.map(str::to_owned));
        let after_lookup = Destination { address, zone, names: &asked };
        let present = self.rights.rule_for(Destination { names: &to.names, ..after_lookup }, traffic);

        let Some((target, permit)) = present.or_else(|| self.rights.rule_for(after_lookup, traffic)) else {
            let mut targets = targets_for(after_lookup);
            targets.extend(name.filter(|name| !self.rights.allows_name(name)).and_then(exact_target));
            targets.dedup();

            let idle = self.idle_rule(after_lookup, traffic).unwrap_or_default();
            let call = format!("{traffic} from {} to {address}{}{idle}", self.name, self.exclusion(zone));
            let unprobed = "the audit lets the call pass without a rule, and would record a probe".to_owned();
            return Some(Ruling { step: self.lacks_rule(&call, &targets, traffic), unprobed });
        };

        let rule = origin(permit);
        let step =
            match name.filter(|name| !self.is_enforced() && !self.rights.allows_name(name)).and_then(exact_target) {
                Some(name) => self.lacks_rule(&format!("{} to look up {name}", self.name), &[name], traffic),
                None => WalkStep::ok(StepKind::Egress, format!("{rule} allows {traffic} to {target}")),
            };
        let unprobed = match present {
            Some(_) => String::new(),
            None => {
                format!("{address} opens when {} itself looks the name up, at the server of its resolv.conf", self.name)
            }
        };
        Some(Ruling { step, unprobed })
    }

    /// Returns the result for packets from `source` if the rules do not decide them.
    fn without_filter(&self, source: IpAddr) -> Option<Ruling> {
        let problem = |code: Code| self.problems.iter().find(|problem| problem.code == code);
        let step_of = |problem: &Warning| WalkStep::failure(StepKind::Egress, &problem.evidence, &problem.cure);

        let step = match (problem(Code::EgressFilter), problem(Code::EgressUnfiltered)) {
            (Some(broken), _) => step_of(broken),
            _ if self.sources.contains(&source) => return None,
            (None, Some(way)) => step_of(way),
            (None, None) => WalkStep::failure(
                StepKind::Egress,
                format!("{} calls from {source}, and its egress rules do not cover that address", self.name),
                "remove the interface, the address or the route that the container has added",
            ),
        };
        // Only a probe tells whether such a call works.
        Some(Ruling { step: step.tolerated(true), unprobed: String::new() })
    }

    /// Returns the clause that tells why a wide rule of the container omits an address in `zone`.
    fn exclusion(&self, zone: Zone) -> &'static str {
        let is_wide = |target: &Target| matches!(target, Target::Internet | Target::Wildcard(_));

        match zone {
            Zone::Host => ", an address of its host",
            Zone::Reserved => ", which only a rule with an address opens",
            Zone::Private if self.rights.permits.keys().any(is_wide) => {
                ", which is not on the internet, so no wildcard opens it"
            }
            Zone::Private | Zone::Internet => "",
        }
    }

    /// Returns the clause about a rule for the called name that cannot open the name's address.
    fn idle_rule(&self, to: Destination<'_>, traffic: Traffic) -> Option<String> {
        let name = to.names.first()?;
        let (target, permit) = self.rights.rule_for(Destination { zone: Zone::Internet, ..to }, traffic)?;
        Some(format!(
            "; {} allows {target}, but {name} leads to an address that this target cannot open",
            origin(permit)
        ))
    }

    /// Returns the step for a missing rule, with a command for each target. In an audit, the step is only a warning.
    fn lacks_rule(&self, call: &str, targets: &[Target], traffic: Traffic) -> WalkStep {
        let network = &self.network.name;
        let label = self.label.as_deref().unwrap_or_default();
        let evidence = format!("no egress rule of network {network} ({}) allows {call}{label}", self.rights.mode);
        let cure = rule_cure(traffic, self.label.is_some());
        let step = WalkStep::failure(StepKind::Egress, evidence, cure).tolerated(!self.is_enforced());

        targets.iter().fold(step, |step, target| {
            let allow = ShellCommand::new("pontoon policy allow").arg(network).option("--from", &self.selector);
            step.run("", allow.option("--out", target).option("--port", traffic))
        })
    }
}

/// Names the origin of a rule.
fn origin(permit: &Permit) -> String {
    permit.rule.map_or_else(|| format!("the label {ALLOW_OUT_LABEL}"), |id| format!("rule {id}"))
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::Level;

    use super::*;
    use crate::fixtures::{endpoint, network, state};

    fn called(address: &str, zone: Zone) -> CalledAddress {
        CalledAddress { address: address.parse().unwrap(), zone, names: Vec::new(), source: "172.18.0.2".parse().ok() }
    }

    /// Judges a call to port 443, from a container with a rule for `*.example.org`.
    fn judge(mode: PolicyMode, name: &str, addresses: &[CalledAddress]) -> JudgeEgressResponse {
        let permit = Permit { rule: None, ports: vec!["443".parse().unwrap()] };
        let client = RestrictedClient {
            name: "api",
            selector: "name=api".to_owned(),
            network: &network(1, false, false),
            rights: Rights { mode, permits: [("*.example.org".parse().unwrap(), [permit].into())].into() },
            label: None,
            sources: &["172.18.0.2".parse().unwrap()],
            problems: &[Code::EgressUnfiltered.with("api is on network side", "disconnect it")],
        };
        client.judge(&JudgeEgressRequest { name: name.into(), port: "443/tcp".into(), ..Default::default() }, addresses)
    }

    #[test]
    fn the_best_address_counts_and_only_an_open_one_gets_a_probe() {
        let mut addresses = [called("192.168.1.2", Zone::Private), called("198.51.100.1", Zone::Internet)];
        let answer = judge(PolicyMode::Enforce, "a.example.org", &addresses);
        assert_eq!(answer.step.unwrap().evidence, "the label pontoon.allow-out allows 443/tcp to *.example.org");
        assert_eq!(
            answer.unprobed,
            "198.51.100.1 opens when api itself looks the name up, at the server of its resolv.conf"
        );

        addresses[1].names.push("a.example.org".to_owned());
        let answer = judge(PolicyMode::Enforce, "", &addresses);
        assert_eq!([answer.address, answer.unprobed], ["198.51.100.1", ""]);

        addresses[0] = called("198.51.100.2", Zone::Internet);
        assert_eq!(judge(PolicyMode::Enforce, "a.example.org", &addresses).address, "198.51.100.1");
    }

    #[test]
    fn a_missing_rule_has_the_commands_that_open_the_call() {
        for (mode, name, zone, level, targets) in [
            (PolicyMode::Enforce, "pay.example", None, Level::Failure, "pay.example"),
            (PolicyMode::Enforce, "", Some(Zone::Private), Level::Failure, "192.168.1.2"),
            (PolicyMode::Enforce, "a.example.org", Some(Zone::Private), Level::Failure, "a.example.org"),
            (PolicyMode::Enforce, "a.example.org", Some(Zone::Host), Level::Failure, "host"),
            (PolicyMode::Audit, "own.example", Some(Zone::Host), Level::Warning, "host own.example"),
        ] {
            let step = judge(mode, name, zone.map(|zone| called("192.168.1.2", zone)).as_slice()).step.unwrap();
            let printed = step.commands.iter().filter_map(|command| command.line.rsplit(' ').nth(2));
            assert_eq!((step.level(), &*Vec::from_iter(printed).join(" ")), (level, targets));
        }
    }

    #[test]
    fn the_rules_decide_only_what_reaches_the_filter() {
        let from = |source: &str| {
            let to = CalledAddress { source: source.parse().ok(), ..called("198.51.100.1", Zone::Internet) };
            judge(PolicyMode::Enforce, "", &[to]).step.map(|step| (step.level(), step.evidence))
        };

        assert_eq!(from("172.19.0.2"), Some((Level::Warning, "api is on network side".to_owned())));
        assert_eq!(from("no route"), None);
        assert_eq!(from("198.51.100.1"), None);
        assert_eq!(judge(PolicyMode::Enforce, "", &[called("127.0.0.1", Zone::Reserved)]).step, None);
        assert_eq!(judge(PolicyMode::Enforce, "missing.example.org", &[]).step, None);
    }

    #[test]
    fn an_audit_warns_of_a_forbidden_name_for_an_open_address() {
        let open = [CalledAddress { names: vec!["a.example.org".into()], ..called("198.51.100.1", Zone::Internet) }];
        let step = |name| judge(PolicyMode::Audit, name, &open).step.unwrap();

        assert_eq!(step("a.example.org").level(), Level::Ok);
        assert!(step("pay.example").evidence.ends_with("(audit) allows api to look up pay.example"));
    }

    #[test]
    fn a_refusal_tells_why_a_wildcard_omits_the_address() {
        for (address, zone, clause) in [
            ("172.18.0.1", Zone::Host, "an address of its host"),
            ("192.168.1.2", Zone::Private, "which is not on the internet, so no wildcard opens it"),
        ] {
            let step = judge(PolicyMode::Enforce, "a.example.org", &[called(address, zone)]).step.unwrap();
            let rule = "the label pontoon.allow-out allows *.example.org, but a.example.org leads to an address";
            assert!(step.evidence.contains(&format!("{address}, {clause}; {rule}")), "{step:?}");
        }
    }

    #[test]
    fn the_strictest_network_of_a_container_restricts_it() {
        let open = network(1, false, false);
        let mut strict = network(2, false, false);
        strict.labels.insert(PolicyMode::EGRESS_LABEL.into(), "enforce".into());
        let on_both = endpoint(2, &open, 1, 2, None);
        let free = endpoint(6, &open, 1, 6, None);
        let endpoints = vec![on_both.clone(), endpoint(4, &strict, 1, 2, None), free.clone()];
        let state = state(vec![open, strict], endpoints);
        let sources = ["172.18.0.2".parse().unwrap()];
        assert!(RestrictedClient::on(&state, &free, &sources, &[]).is_none());

        let client = RestrictedClient::on(&state, &on_both, &sources, &[]).unwrap();
        let step = client.judge(&JudgeEgressRequest::default(), &[called("192.168.1.2", Zone::Private)]).step.unwrap();
        assert_eq!(step.evidence, "no egress rule of network net2 (enforce) allows icmp from c4 to 192.168.1.2");
        assert_eq!(step.cure, "ask for TO:PORT, or add a rule for ping");
    }
}
