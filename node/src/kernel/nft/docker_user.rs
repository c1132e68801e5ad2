//! The daemon's rules in Docker's chains `DOCKER-USER`. A comment marks the rules.

use pontoon_rules::nft::{Family, Table};
use pontoon_rules::object::{DockerUser, Place};

use super::socket::{Answer, Get};
use super::{Shapes, Tables, failed};
use crate::kernel::error::KernelError;

const CHAIN: &str = "DOCKER-USER";
const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];

impl Tables {
    pub(in crate::kernel) fn has_docker_user(&mut self, family: Family) -> Result<bool, KernelError> {
        let chains = self.socket.list(Get::Chain, family, "filter", None).map_err(failed("list Docker's chains"))?;
        Ok(chains.iter().any(|chain| chain.text(3) == CHAIN))
    }

    /// Returns our rules in a chain. nft stores a comment in attribute 7, behind a type and a length.
    fn marked(&mut self, family: Family, mark: &str) -> Result<Vec<Answer>, KernelError> {
        let rules =
            self.socket.list(Get::Rule, family, "filter", Some(CHAIN)).map_err(failed("list Docker's chain"))?;
        let is_ours = |rule: &Answer| rule.text(2) == CHAIN && rule.text(7).get(2..) == Some(mark);
        Ok(rules.into_iter().filter(is_ours).collect())
    }

    /// Returns our rules, if the chain for IPv4 has any.
    pub(in crate::kernel) fn observe_docker_user(
        &mut self,
        (gateway, mark): (&str, &str),
        shapes: &mut Shapes,
    ) -> Result<Option<DockerUser>, KernelError> {
        let mut found = DockerUser { gateway: gateway.to_owned(), complete: true };
        let rules = format!("chain {CHAIN} {{\n{}\n}}", found.rules(mark).join("\n"));
        let sample = Table::new(Place::Host, Family::Ip, CHAIN, Vec::new(), rules);
        for family in FAMILIES {
            let rules = self.marked(family, mark)?;
            if rules.is_empty() && family == Family::Ip {
                return Ok(None);
            }
            let has = |wanted: &Vec<Vec<u8>>| rules.iter().any(|rule| [rule.bytes(2), rule.bytes(4)] == **wanted);
            let complete = rules.len() == 2 && shapes.of(&sample)?.iter().filter(|of| has(of)).count() == 2;
            found.complete &= complete || !self.has_docker_user(family)?;
        }
        Ok(Some(found))
    }

    /// Replaces or removes our rules at the beginning of the chains.
    pub(in crate::kernel) fn write_docker_user(
        &mut self,
        wanted: Option<&DockerUser>,
        mark: &str,
    ) -> Result<(), KernelError> {
        let mut lines = Vec::new();
        for family in FAMILIES {
            let chain = format!("rule {family} filter {CHAIN}");
            lines.extend(
                self.marked(family, mark)?.iter().map(|rule| format!("delete {chain} handle {}\n", rule.number(3))),
            );
            if self.has_docker_user(family)? {
                lines
                    .extend(wanted.iter().flat_map(|of| of.rules(mark)).map(|rule| format!("insert {chain} {rule}\n")));
            }
        }
        if lines.is_empty() { Ok(()) } else { self.run("write our rules in DOCKER-USER", &lines.concat()).map(drop) }
    }
}
