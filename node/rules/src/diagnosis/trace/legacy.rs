//! The rules of iptables-legacy that depend on the source. No trace shows whether the probes have passed them.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_proto::v1::{NotableRule, RuleEffect};

/// Returns the rules of `iptables-legacy-save` that may treat other clients differently from the probes' source.
#[doc(hidden)]
pub fn legacy_rules(saved: &str, source: IpAddr) -> Vec<NotableRule> {
    saved.lines().filter_map(|line| notable(line, source)).collect()
}

fn notable(line: &str, source: IpAddr) -> Option<NotableRule> {
    let (chain, rule) = line.strip_prefix("-A ")?.split_once(' ')?;
    let value = |option: &str| rule.split(' ').skip_while(|word| *word != option).nth(1);
    let is_of_docker = chain.starts_with("DOCKER") && chain != "DOCKER-USER";
    if is_of_docker || ["-s", "--src-range", "--match-set"].into_iter().all(|option| value(option).is_none()) {
        return None;
    }

    let subnet = value("-s").and_then(|subnet| subnet.parse::<IpNet>().ok());
    let effect = match value("-j")? {
        "DROP" | "REJECT" => RuleEffect::BansSources,
        "ACCEPT" | "RETURN" if subnet.is_some_and(|subnet| subnet.contains(&source)) => RuleEffect::TrustsSource,
        _ => return None,
    };

    let chain = format!("{chain} of iptables-legacy");
    Some(NotableRule { effect: effect.into(), chain, rule: rule.to_owned(), handle: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_for_some_sources_is_notable() {
        for (line, expected) in [
            (
                "-A f2b-web -s 203.0.113.9/32 -j REJECT --reject-with icmp-port-unreachable",
                Some(RuleEffect::BansSources),
            ),
            ("-A DOCKER-USER -m set --match-set banned src -j DROP", Some(RuleEffect::BansSources)),
            ("-A INPUT -s 192.0.2.0/24 -j ACCEPT", Some(RuleEffect::TrustsSource)),
            ("-A INPUT -s 198.51.100.0/24 -j ACCEPT", None),
            ("-A INPUT -p tcp --dport 23 -j DROP", None),
            ("-A DOCKER-ISOLATION-STAGE-1 ! -s 172.19.0.0/16 -o br-1 -j DROP", None),
        ] {
            let found = legacy_rules(line, [192, 0, 2, 1].into());
            assert_eq!(found.first().map(NotableRule::effect), expected, "{line}");
        }
    }
}
