//! Observation and steps for the tables of all namespaces.

use std::collections::BTreeMap;
use std::mem;

use pontoon_rules::dataplane::desired::{Desired, Extent};
use pontoon_rules::dataplane::firewall::forward::Passage;
use pontoon_rules::dataplane::nft::{Family, Table};
use pontoon_rules::dataplane::object::{DockerUser, Firewall, Guard, Key, Object, Place};
use pontoon_rules::dataplane::observed::{Observed, SandboxState};
use pontoon_rules::dataplane::{guard, runtime_ports};
use pontoon_rules::features::services::has_zones;
use pontoon_store::model::object::Sandbox;

use super::Linux;
use crate::kernel::error::KernelError;
use crate::kernel::nft::{GuardSupport, Shapes, Tables};
use crate::kernel::socket::Netlink;
use crate::kernel::{netns, return_path, sysctl};

impl Linux {
    /// Calls `work` with the tables of a namespace that include a family.
    fn with_tables<T>(
        &mut self,
        place: &Place,
        family: Family,
        work: impl FnOnce(&mut Tables, &mut Shapes) -> Result<T, KernelError>,
    ) -> Result<T, KernelError> {
        let name = self.names.table();
        match place {
            _ if runtime_ports::has_table_at(place, family) => {
                let tables = match self.port_tables.take() {
                    Some(tables) => tables,
                    None => Tables::open(&netns::current()?, self.names.port_table())?,
                };
                work(self.port_tables.insert(tables), &mut self.shapes)
            }
            Place::Host => work(&mut self.host_tables, &mut self.shapes),
            Place::Overlay => {
                let tables = match self.overlay_tables.take() {
                    Some(tables) => tables,
                    None => Tables::open(&self.overlay()?.file, name)?,
                };
                work(self.overlay_tables.insert(tables), &mut self.shapes)
            }
            Place::Sandbox(sandbox) => {
                work(self.sandbox_tables.of(sandbox, self.names.client_table())?, &mut self.shapes)
            }
        }
    }

    /// Returns the tables of the host and of our namespace, and our rules in the host's chain `FORWARD`.
    pub(super) fn observe_tables(&mut self, desired: &Desired) -> Result<Vec<Object>, KernelError> {
        if let Some(Object::Table(table)) = desired.objects.get(&Key::Guard) {
            self.guard_rules = Some(table.without_elements());
        }

        let mut found = self.observe_ports(desired)?;
        if let Some(rules) = self.host_tables.observe_passage(Passage::Gateway, &self.names, &mut self.shapes)? {
            found.push(Object::DockerUser(rules));
        }
        if let Some(firewall) =
            self.host_tables.observe_firewall(desired.firewall(), &self.side_paths, &mut self.shapes)?
        {
            found.push(Object::Firewall(Box::new(firewall)));
        }
        self.opened.extend(self.host_tables.opened()?);
        if let Some(rules) = self.host_tables.observe_passage(Passage::Links, &self.names, &mut self.shapes)? {
            found.push(Object::DockerForward(rules));
        }

        found.extend(self.observe_in(&Place::Host, [Family::Ip, Family::Ip6], desired)?);
        if self.overlay.is_some() {
            found.extend(self.observe_in(&Place::Overlay, [Family::Inet, Family::Bridge], desired)?);
        }
        Ok(found)
    }

    /// Returns the tables for the ports of podman and CNI. A host without them reads the kernel only in its first pass.
    fn observe_ports(&mut self, desired: &Desired) -> Result<Vec<Object>, KernelError> {
        let is_desired = desired.objects.contains_key(&runtime_ports::KEY);
        self.host_tables.follow_ports(is_desired, &self.names)?;
        if !is_desired && self.port_tables.is_none() {
            return Ok(Vec::new());
        }

        let found = self.observe_in(&Place::Host, runtime_ports::FAMILIES, desired)?;
        if !is_desired && found.is_empty() {
            self.port_tables = None;
        }
        Ok(found)
    }

    /// Returns whether another program has changed rules in our namespace since the previous call.
    pub(super) fn take_disturbed(&mut self) -> bool {
        self.overlay_tables.as_mut().is_some_and(|tables| mem::take(&mut tables.disturbed))
    }

    /// Returns our tables of these families in a namespace, also the tables that are no longer desired.
    fn observe_in(
        &mut self,
        place: &Place,
        families: [Family; 2],
        desired: &Desired,
    ) -> Result<Vec<Object>, KernelError> {
        self.with_tables(place, families[0], |tables, shapes| {
            let mut found = Vec::new();
            for family in families {
                let unwanted = Table::without_rules(place.clone(), family, "former");
                let wanted = match desired.objects.get(&unwanted.key()) {
                    Some(Object::Table(table)) => table,
                    _ => &unwanted,
                };

                if let Some(table) = tables.observe(wanted, &desired.extent, shapes)? {
                    found.push(Object::Table(Box::new(table)));
                }
            }
            Ok(found)
        })
    }

    /// Adds the service tables and the return paths in containers. An error becomes the state of its container.
    pub(super) fn observe_clients(&mut self, desired: &Desired, observed: &mut Observed) {
        for (sandbox, &with_paths) in &desired.extent.clients {
            match self.observe_client(sandbox, with_paths, desired) {
                Ok(found) => found.into_iter().for_each(|object| observed.insert(object)),
                Err(error) => {
                    observed.sandboxes.entry(sandbox.clone()).or_insert(SandboxState::Unreachable(error.to_string()));
                }
            }
        }
    }

    /// Returns the service tables of a container, and with `with_paths` also its return paths.
    fn observe_client(
        &mut self,
        sandbox: &Sandbox,
        with_paths: bool,
        desired: &Desired,
    ) -> Result<Vec<Object>, KernelError> {
        let mut found = self.observe_in(&Place::Sandbox(sandbox.clone()), [Family::Ip, Family::Ip6], desired)?;

        if with_paths {
            let mut namespace = netns::open_sandbox(sandbox)?;
            let paths = return_path::list(&mut namespace.netlink, sandbox)
                .map_err(KernelError::netlink("list the routing rules"))?;
            found.extend(paths.into_iter().map(Object::ReturnPath));
        }
        Ok(found)
    }

    /// Returns an error unless the host has the tables that keep a host link from opening its network.
    pub(in crate::kernel) fn require_link_filter(&mut self, ipv6: bool) -> Result<(), KernelError> {
        if self.host_tables.has(Family::Ip)? && (!ipv6 || self.host_tables.has(Family::Ip6)?) {
            return Ok(());
        }
        Err(KernelError::Impossible("a host link needs the host's service table, which is missing".to_owned()))
    }

    pub(in crate::kernel) fn write_passage(
        &mut self,
        passage: Passage,
        rules: Option<&DockerUser>,
    ) -> Result<(), KernelError> {
        self.host_tables.write_passage(passage, rules, &self.names)
    }

    pub(super) fn guard_support(&mut self) -> &GuardSupport {
        self.guard_support.get_or_insert_with(|| self.shapes.test_guard())
    }

    /// Returns the number of frames that the guard table has dropped, by kind.
    pub(super) fn forged(&mut self) -> Result<BTreeMap<String, u64>, KernelError> {
        if self.overlay.is_none() || self.guard_support().unguarded.is_some() {
            return Ok(BTreeMap::new());
        }
        self.with_tables(&Place::Overlay, Family::Bridge, |tables, _| tables.forged())
    }

    /// Returns the netlink socket of our namespace, if the guard keeps the containers from the namespace's sockets.
    pub(super) fn guarded_overlay(&mut self) -> Result<&mut Netlink, KernelError> {
        let GuardSupport { unguarded, gap, .. } = self.guard_support().clone();
        let guard_rules = self.guard_rules.clone().unwrap_or_else(|| guard::table(gap.is_none()));

        for wanted in [guard_rules, guard::socket_table()] {
            if unguarded.is_some() || !self.overlay_has_rules(&wanted)? {
                let missing = "an encrypted network needs the guard table, which is missing";
                return Err(KernelError::Impossible(missing.to_owned()));
            }
        }
        Ok(&mut self.overlay()?.netlink)
    }

    /// Returns whether our namespace has a table with the rules of `wanted`.
    fn overlay_has_rules(&mut self, wanted: &Table) -> Result<bool, KernelError> {
        let rules_only = Extent { only: true, ..Extent::default() };
        let found = self.with_tables(&Place::Overlay, wanted.family, |tables, shapes| {
            tables.observe(wanted, &rules_only, shapes)
        })?;
        Ok(found.as_ref() == Some(wanted))
    }

    pub(in crate::kernel) fn write_firewall(&mut self, firewall: &Firewall) -> Result<(), KernelError> {
        self.host_tables.write_firewall(firewall, &self.side_paths, &mut self.shapes)?;
        // An earlier step has disabled forwarding on the interfaces that are no longer in the list.
        self.opened.clone_from(&firewall.opened);
        Ok(())
    }

    pub(in crate::kernel) fn remove_firewall(&mut self) -> Result<(), KernelError> {
        self.opened.clear();
        self.host_tables.remove(Family::Inet)
    }

    /// Writes a table. New rules in a container also get the sysctls that the rules need.
    pub(in crate::kernel) fn write_table(&mut self, from: Option<&Object>, to: &Table) -> Result<(), KernelError> {
        let from = if let Some(Object::Table(from)) = from { Some(from.as_ref()) } else { None };
        self.with_tables(&to.place, to.family, |tables, shapes| tables.write(from, to, shapes))?;

        let has_new_rules = from.is_none_or(|from| from.altered.is_some());
        if let Place::Sandbox(sandbox) = &to.place
            && has_new_rules
            && let Ok(namespace) = netns::open_sandbox(sandbox)
        {
            if from.is_none() {
                namespace.enter(sysctl::keep_tracked_connections)?;
            }
            if has_zones(to) {
                namespace.enter(sysctl::find_sockets_after_nat)?;
            }
        }
        Ok(())
    }

    pub(in crate::kernel) fn remove_table(&mut self, place: &Place, family: Family) -> Result<(), KernelError> {
        self.with_tables(place, family, |tables, _| tables.remove(family))
    }

    /// Writes both tables of a guard in the form of earlier releases.
    pub(in crate::kernel) fn write_guard(&mut self, guard: &Guard) -> Result<(), KernelError> {
        let table = guard.table(self.guard_support().gap.is_none());
        let table = table.ok_or_else(|| KernelError::Impossible("the guard has a malformed element".to_owned()))?;

        self.write_table(None, &table)?;
        self.write_table(None, &guard::socket_table())
    }
}
