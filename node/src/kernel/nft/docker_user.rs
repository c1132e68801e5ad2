//! The daemon's rules in the chains in which Docker filters forwarded packets. A comment marks the rules.

use pontoon_rules::nft::{Family, Table};
use pontoon_rules::object::{DockerUser, Place};

use super::listing::digest;
use super::socket::{Answer, Get};
use super::{Shapes, Tables, failed};
use crate::kernel::error::KernelError;

/// Chain for the rules of the gateway bridge, which come first there.
pub(in crate::kernel) const DOCKER_USER: &str = "DOCKER-USER";
/// Chain for the rules of the host links. These rules come last, so an administrator's filters in [`DOCKER_USER`] apply
/// to published ports as they do to Docker's own.
pub(in crate::kernel) const FORWARD: &str = "FORWARD";
const FAMILIES: [Family; 2] = [Family::Ip, Family::Ip6];

impl Tables {
    pub(in crate::kernel) fn has_docker_user(&mut self, family: Family) -> Result<bool, KernelError> {
        let chains = self.socket.list(Get::Chain, family, "filter", None).map_err(failed("list Docker's chains"))?;
        Ok(chains.iter().any(|chain| chain.text(3) == DOCKER_USER))
    }

    /// Returns our rules in a chain. nft stores a comment in attribute 7, behind a type and a length.
    fn marked(&mut self, family: Family, chain: &str, mark: &str) -> Result<Vec<Answer>, KernelError> {
        let rules =
            self.socket.list(Get::Rule, family, "filter", Some(chain)).map_err(failed("list Docker's chain"))?;
        let is_ours = |rule: &Answer| rule.text(2) == chain && rule.text(7).get(2..) == Some(mark);
        Ok(rules.into_iter().filter(is_ours).collect())
    }

    /// Returns our rules, if the chain for IPv4 has any.
    pub(in crate::kernel) fn observe_docker_user(
        &mut self,
        chain: &'static str,
        (gateway, mark): (&str, &str),
        shapes: &mut Shapes,
    ) -> Result<Option<DockerUser>, KernelError> {
        let mut found = DockerUser { gateway: gateway.to_owned(), complete: true };
        let rules = format!("chain {chain} {{\n{}\n}}", found.rules(mark).join("\n"));
        let sample = Table::new(Place::Host, Family::Ip, chain, Vec::new(), rules);
        for family in FAMILIES {
            let rules = self.marked(family, chain, mark)?;
            if rules.is_empty() && family == Family::Ip {
                return Ok(None);
            }
            let has = |wanted: &u64| rules.iter().any(|rule| digest([rule.bytes(2), rule.bytes(4)]) == *wanted);
            let complete = rules.len() == 2 && shapes.of(&sample)?.iter().filter(|of| has(of)).count() == 2;
            found.complete &= complete || !self.has_docker_user(family)?;
        }
        Ok(Some(found))
    }

    /// Replaces or removes our rules in the chains of both families.
    pub(in crate::kernel) fn write_docker_user(
        &mut self,
        chain: &str,
        wanted: Option<&DockerUser>,
        mark: &str,
    ) -> Result<(), KernelError> {
        let (mut lines, verb) = (Vec::new(), if chain == FORWARD { "add" } else { "insert" });
        for family in FAMILIES {
            let place = format!("rule {family} filter {chain}");
            lines.extend(
                self.marked(family, chain, mark)?
                    .iter()
                    .map(|rule| format!("delete {place} handle {}\n", rule.number(3))),
            );
            if self.has_docker_user(family)? {
                lines
                    .extend(wanted.iter().flat_map(|of| of.rules(mark)).map(|rule| format!("{verb} {place} {rule}\n")));
            }
        }
        if lines.is_empty() {
            Ok(())
        } else {
            self.run(&format!("write our rules in {chain}"), &lines.concat()).map(drop)
        }
    }
}
