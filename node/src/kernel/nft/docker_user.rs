//! Reads and writes the daemon's rules in the table `filter` of iptables. A comment marks the rules.
//! [`pontoon_rules::dataplane::firewall::forward`] chooses the rules.

use pontoon_rules::dataplane::firewall::PortClients;
use pontoon_rules::dataplane::firewall::forward::{DOCKER_USER, ForwardRule, HostFilter, Passage};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::nft::{Family, Table};
use pontoon_rules::dataplane::object::{DockerUser, Place};

use super::listing::{digest, nested};
use super::socket::{Answer, Get, text};
use super::{Shapes, Tables, failed};
use crate::kernel::error::KernelError;
use crate::kernel::socket::attributes;
use crate::kernel::uapi::{
    NFTA_CHAIN_NAME, NFTA_CHAIN_POLICY, NFTA_DATA_VERDICT, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_IMMEDIATE_DATA,
    NFTA_MATCH_NAME, NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS, NFTA_RULE_HANDLE, NFTA_RULE_USERDATA, NFTA_VERDICT_CHAIN,
    NFTA_VERDICT_CODE,
};

const FORWARD: &str = "FORWARD";
/// First chain of ufw after the user's rules. From here on, ufw logs each packet as blocked, and applies its default.
const UFW_DEFAULTS: [&str; 2] = ["ufw-after-logging-forward", "ufw6-after-logging-forward"];
const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];

/// Path from an expression to the chain of its verdict.
const JUMP_TARGET: [u16; 4] = [NFTA_EXPR_DATA, NFTA_IMMEDIATE_DATA, NFTA_DATA_VERDICT, NFTA_VERDICT_CHAIN];
/// Path from an expression to the code of its verdict.
const VERDICT_CODE: [u16; 4] = [NFTA_EXPR_DATA, NFTA_IMMEDIATE_DATA, NFTA_DATA_VERDICT, NFTA_VERDICT_CODE];
/// Path from an expression to the name of its match or target of iptables.
const EXTENSION_NAME: [u16; 2] = [NFTA_EXPR_DATA, NFTA_MATCH_NAME];

/// The table `filter` of one family, as far as it concerns one passage.
struct FilterListing {
    filter: HostFilter,
    has_forward_chain: bool,
    /// Handle of Docker's jump to `DOCKER-USER`.
    docker_jump: Option<u64>,
    /// Handle of the rule that ends `FORWARD` for the packets that Docker has not accepted.
    last_refusal: Option<u64>,
    /// True if a rule of ours stands behind that rule, or lets the clients of ports skip foreign rules.
    is_misplaced: bool,
    /// True if the passage is the gateway bridge, and has ports. Its way in then comes last, as that of the links does.
    has_ports: bool,
    /// The daemon's rules for the passage.
    ours: Vec<Answer>,
}

impl Tables {
    /// Returns whether a family has the chain `DOCKER-USER`.
    pub(in crate::kernel) fn has_docker_user(&mut self) -> Result<bool, KernelError> {
        for family in FAMILIES {
            if self.filter_chains(family)?.iter().any(|chain| chain.text(NFTA_CHAIN_NAME) == DOCKER_USER) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fits the later reads and writes of the firewall and of `FORWARD` to the ports of podman and CNI.
    pub(in crate::kernel) fn follow_ports(&mut self, has_ports: bool, names: &KernelNames) -> Result<(), KernelError> {
        self.port_clients = if has_ports { PortClients::Ipv4 } else { PortClients::Nobody };
        if has_ports {
            let ipv6 = self.list_filter(Family::Ip6, Passage::Gateway, names)?;
            self.port_clients = ipv6.filter.port_clients(ipv6.last_refusal.is_some());
        }
        Ok(())
    }

    fn filter_chains(&mut self, family: Family) -> Result<Vec<Answer>, KernelError> {
        self.socket.list(Get::Chain, family, "filter", None).map_err(failed("list Docker's chains"))
    }

    fn filter_rules(&mut self, family: Family, chain: &str) -> Result<Vec<Answer>, KernelError> {
        let rules =
            self.socket.list(Get::Rule, family, "filter", Some(chain)).map_err(failed("list Docker's rules"))?;
        Ok(rules.into_iter().filter(|rule| rule.text(NFTA_RULE_CHAIN) == chain).collect())
    }

    /// Returns the position of the first rule that refuses all packets, or leads to a chain with such an end.
    fn first_refusal(&mut self, family: Family, rules: &[Answer]) -> Result<Option<usize>, KernelError> {
        let last_of_docker = rules.iter().rposition(opens_ports).unwrap_or(rules.len());

        for (position, rule) in rules.iter().enumerate() {
            let refuses = match plain_jump(rule).filter(|_| position > last_of_docker) {
                Some(chain) if UFW_DEFAULTS.contains(&chain.as_str()) => true,
                Some(chain) if ["DOCKER", "ufw-", "ufw6-"].iter().any(|own| chain.starts_with(own)) => false,
                Some(chain) => {
                    // A chain that returns some packets is a filter, such as a list of allowed countries.
                    let inner = self.filter_rules(family, &chain)?;
                    inner.last().is_some_and(refuses_all) && !inner.iter().any(returns)
                }
                None => refuses_all(rule),
            };
            if refuses {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    fn list_filter(
        &mut self,
        family: Family,
        passage: Passage,
        names: &KernelNames,
    ) -> Result<FilterListing, KernelError> {
        let mut rules = self.filter_rules(family, FORWARD)?;
        let docker_jump = rules.iter().find(|rule| is_docker_jump(rule)).map(|rule| rule.number(NFTA_RULE_HANDLE));

        let has_ports = passage == Passage::Gateway && self.port_clients != PortClients::Nobody;
        // Over IPv6, `-p` goes through a proxy, which such a host usually closes in `INPUT`.
        let refusal = if has_ports || (family == Family::Ip && passage == Passage::Links) {
            self.first_refusal(family, &rules)?
        } else {
            None
        };
        let unreached = match refusal {
            Some(position) => from_last_refusal(&rules, position),
            None => &[],
        };
        let last_refusal = unreached.first().map(|rule| rule.number(NFTA_RULE_HANDLE));
        let is_shadowed = unreached.iter().any(|rule| passage_of(rule, names) == Some(passage));
        let is_early = has_ports && skips_foreign_rules(&rules[..rules.len() - unreached.len()], names);

        // Earlier releases have left the accepts of the gateway bridge in `DOCKER-USER`.
        if passage == Passage::Gateway {
            rules.extend(self.filter_rules(family, DOCKER_USER)?);
        }
        rules.retain(|rule| passage_of(rule, names) == Some(passage));

        let chains = self.filter_chains(family)?;
        let chain = |name: &str| chains.iter().find(|chain| chain.text(NFTA_CHAIN_NAME) == name);
        let filter = HostFilter {
            family,
            has_user_chain: chain(DOCKER_USER).is_some(),
            has_docker_jump: docker_jump.is_some(),
            has_accepts: rules.iter().any(is_forward_accept),
            drops_input: chain("INPUT")
                .is_some_and(|input| input.bytes(NFTA_CHAIN_POLICY) == libc::NF_DROP.to_be_bytes()),
        };
        Ok(FilterListing {
            filter,
            has_forward_chain: chain(FORWARD).is_some(),
            docker_jump,
            last_refusal,
            is_misplaced: is_shadowed || is_early,
            has_ports,
            ours: rules,
        })
    }

    /// Returns the rules of a passage, if a family has any.
    pub(in crate::kernel) fn observe_passage(
        &mut self,
        passage: Passage,
        names: &KernelNames,
        shapes: &mut Shapes,
    ) -> Result<Option<DockerUser>, KernelError> {
        let listings = [self.list_filter(Family::Ip, passage, names)?, self.list_filter(Family::Ip6, passage, names)?];
        if listings.iter().all(|listing| listing.ours.is_empty()) {
            return Ok(None);
        }

        let gateway = match passage {
            Passage::Gateway => names.gateway.clone(),
            Passage::Links => names.host_links(),
        };
        let mut found = DockerUser { gateway, complete: true };

        let shape = shapes.of(&sample(&found, &names.mark()))?;
        for listing in listings {
            let rules: Option<Vec<ForwardRule>> = listing.ours.iter().map(|rule| identify(rule, shape)).collect();
            found.complete &= rules == Some(listing.filter.rules(passage)) && !listing.is_misplaced;
        }
        Ok(Some(found))
    }

    /// Replaces or removes the rules of a passage in both families, in one transaction.
    pub(in crate::kernel) fn write_passage(
        &mut self,
        passage: Passage,
        wanted: Option<&DockerUser>,
        names: &KernelNames,
    ) -> Result<(), KernelError> {
        let mut script = String::new();
        for family in FAMILIES {
            let listing = self.list_filter(family, passage, names)?;
            for rule in &listing.ours {
                let chain = rule.text(NFTA_RULE_CHAIN);
                let handle = rule.number(NFTA_RULE_HANDLE);
                script += &format!("delete rule {family} filter {chain} handle {handle}\n");
            }
            if let Some(interfaces) = wanted {
                script += &listing.additions(passage, interfaces, &names.mark());
            }
        }

        if script.is_empty() {
            return Ok(());
        }
        self.run("write our rules in FORWARD", &script)?;
        Ok(())
    }
}

impl FilterListing {
    /// Returns the script that adds the rules of a passage.
    fn additions(&self, passage: Passage, interfaces: &DockerUser, mark: &str) -> String {
        let chain = format!("{} filter {FORWARD}", self.filter.family);
        let rules = self.filter.rules(passage);
        let comes_last =
            |rule: ForwardRule| rule.comes_last(passage) || (self.has_ports && rule == ForwardRule::AcceptInbound);
        let mut script = String::new();

        // iptables creates a built-in chain only at its first use.
        if !self.has_forward_chain && !rules.is_empty() {
            script += &format!("add chain {chain} {{ type filter hook forward priority 0; }}\n");
        }

        // Each of these rules lands in front of the rule that was added before.
        let insert = match self.docker_jump {
            Some(handle) => format!("add rule {chain} position {handle}"),
            None => format!("insert rule {chain}"),
        };
        for rule in rules.iter().rev().filter(|rule| !comes_last(**rule)) {
            script += &format!("{insert} {}\n", rule.text(interfaces, mark));
        }

        let append = match self.last_refusal {
            Some(handle) => format!("insert rule {chain} position {handle}"),
            None => format!("add rule {chain}"),
        };
        for rule in rules.iter().filter(|rule| comes_last(**rule)) {
            script += &format!("{append} {}\n", rule.text(interfaces, mark));
        }
        script
    }
}

/// Returns whether both accepts of the gateway bridge stand together, and a foreign rule follows.
fn skips_foreign_rules(rules: &[Answer], names: &KernelNames) -> bool {
    let is_accept = |rule: &Answer| passage_of(rule, names) == Some(Passage::Gateway) && is_forward_accept(rule);
    let accepts = rules.windows(2).position(|pair| pair.iter().all(is_accept));

    accepts.is_some_and(|position| rules[position..].iter().any(|rule| passage_of(rule, names).is_none()))
}

/// Returns a table with all rules that a passage can have.
fn sample(interfaces: &DockerUser, mark: &str) -> Table {
    let rules = ForwardRule::ALL.map(|rule| rule.text(interfaces, mark)).join("\n");
    let chains = format!("chain {DOCKER_USER} {{\n}}\nchain {FORWARD} {{\n{rules}\n}}");
    Table::new(Place::Host, Family::Ip, FORWARD, Vec::new(), chains)
}

/// Returns the rule of the [`sample`] that equals a rule in the kernel.
fn identify(rule: &Answer, sample_shape: &[u64]) -> Option<ForwardRule> {
    let seen = digest([rule.bytes(NFTA_RULE_CHAIN), rule.bytes(NFTA_RULE_EXPRESSIONS)]);

    // The shape of the sample ends with the digests of its rules.
    let mut known = sample_shape.iter().rev().zip(ForwardRule::ALL.into_iter().rev());
    known.find(|(digest, _)| **digest == seen).map(|(_, rule)| rule)
}

/// Returns the attributes of each expression in a rule.
fn expressions(rule: &Answer) -> impl Iterator<Item = &[u8]> {
    attributes(rule.bytes(NFTA_RULE_EXPRESSIONS)).map(|(_, expression)| expression)
}

/// Returns whether an expression has this text at a path.
fn has_text(expression: &[u8], path: &[u16], wanted: &str) -> bool {
    nested(expression, path).is_some_and(|found| text(found) == wanted)
}

fn is_kind(expression: &[u8], kind: &str) -> bool {
    has_text(expression, &[NFTA_EXPR_NAME], kind)
}

fn has_verdict(expression: &[u8], code: libc::c_int) -> bool {
    nested(expression, &VERDICT_CODE) == Some(&code.to_be_bytes())
}

/// Returns whether a rule jumps to `DOCKER-USER` without a condition.
fn is_docker_jump(rule: &Answer) -> bool {
    plain_jump(rule).is_some_and(|chain| chain == DOCKER_USER)
}

/// Returns the chain to which a rule jumps without a condition.
fn plain_jump(rule: &Answer) -> Option<String> {
    let first = expressions(rule).find(|expression| !is_kind(expression, "counter"))?;
    nested(first, &JUMP_TARGET).map(text)
}

/// Returns the rules from the refusal at a position on. Returns none if that refusal also closes Docker's ports.
fn from_last_refusal(rules: &[Answer], position: usize) -> &[Answer] {
    let (reached, unreached) = rules.split_at(position);
    let is_last =
        reached.iter().any(is_docker_jump) && reached.iter().any(opens_ports) && !unreached.iter().any(opens_ports);
    if is_last { unreached } else { &[] }
}

/// Docker's jumps to `DOCKER` and to `DOCKER-FORWARD` accept the connections to its ports.
fn opens_ports(rule: &Answer) -> bool {
    let mut chains = expressions(rule).filter_map(|expression| nested(expression, &JUMP_TARGET)).map(text);
    chains.any(|chain| chain == "DOCKER" || chain == "DOCKER-FORWARD")
}

/// Returns whether a rule has the verdict `return`.
fn returns(rule: &Answer) -> bool {
    expressions(rule).any(|expression| has_verdict(expression, libc::NFT_RETURN))
}

/// Returns whether a rule rejects or drops without a condition.
fn refuses_all(rule: &Answer) -> bool {
    for expression in expressions(rule) {
        let is_comment = is_kind(expression, "match") && has_text(expression, &EXTENSION_NAME, "comment");
        if is_comment || is_kind(expression, "counter") {
            continue;
        }

        return is_kind(expression, "reject")
            || (is_kind(expression, "target") && has_text(expression, &EXTENSION_NAME, "REJECT"))
            || (is_kind(expression, "immediate") && has_verdict(expression, libc::NF_DROP));
    }
    false
}

/// Returns whether one of the daemon's rules is an accept in `FORWARD`. Its other rules there are jumps.
fn is_forward_accept(rule: &Answer) -> bool {
    rule.text(NFTA_RULE_CHAIN) == FORWARD && !mentions(rule, NFTA_RULE_EXPRESSIONS, DOCKER_USER)
}

/// Returns whether the raw bytes of an attribute contain a word.
fn mentions(rule: &Answer, attribute: u16, word: &str) -> bool {
    rule.bytes(attribute).windows(word.len()).any(|part| part == word.as_bytes())
}

/// Returns the passage of a rule. `None`: the rule is foreign.
fn passage_of(rule: &Answer, names: &KernelNames) -> Option<Passage> {
    // nft keeps a comment beside the expressions. `iptables-restore` turns the comment into an expression.
    let comment = format!("{}\0", names.mark());
    if !mentions(rule, NFTA_RULE_USERDATA, &comment) && !mentions(rule, NFTA_RULE_EXPRESSIONS, &comment) {
        return None;
    }

    let is_of_links = mentions(rule, NFTA_RULE_EXPRESSIONS, names.host_links().trim_end_matches('*'));
    Some(if is_of_links { Passage::Links } else { Passage::Gateway })
}
