//! Observation and steps for the tables of all namespaces.

use std::collections::BTreeMap;
use std::mem;

use pontoon_rules::desired::{Desired, Extent};
use pontoon_rules::guard::{self, Guard};
use pontoon_rules::nft::{Family, Table};
use pontoon_rules::object::{Firewall, Key, Object, Place};

use super::Linux;
use crate::kernel::error::KernelError;
use crate::kernel::netns;
use crate::kernel::nft::{Shapes, Tables};
use crate::kernel::socket::Netlink;

impl Linux {
    /// Calls `work` with the tables of a namespace. The socket for a sandbox closes at once, so that the namespace can end.
    fn with_tables<T>(
        &mut self,
        place: &Place,
        work: impl FnOnce(&mut Tables, &mut Shapes) -> Result<T, KernelError>,
    ) -> Result<T, KernelError> {
        let name = self.names.table();
        match place {
            Place::Host => work(&mut self.host_tables, &mut self.shapes),
            Place::Overlay => {
                let tables =
                    self.overlay_tables.take().map_or_else(|| Tables::open(&self.overlay()?.file, name), Ok)?;
                work(self.overlay_tables.insert(tables), &mut self.shapes)
            }
            Place::Sandbox(sandbox) => {
                work(&mut Tables::open(&netns::open_sandbox(sandbox)?.file, name)?, &mut self.shapes)
            }
        }
    }

    /// Returns the tables and the rules in Docker's chain, and whether another program has changed rules in our namespace.
    /// Looks for a table in a sandbox only if the table is desired, or was desired in the extent.
    pub(super) fn observe_tables(&mut self, desired: &Desired) -> Result<(Vec<Object>, bool), KernelError> {
        let (gateway, mark) = (&self.names.gateway, self.names.mark());
        let rules = self.host_tables.observe_docker_user((gateway, &mark), &mut self.shapes)?;
        let firewall = self.host_tables.observe_firewall(desired.firewall(), &mut self.shapes)?;
        self.opened.extend(self.host_tables.opened()?);
        let mut found = Vec::from_iter(rules.map(Object::DockerUser));
        found.extend(firewall.map(Box::new).map(Object::Firewall));
        let own = [Family::Bridge, Family::Inet].map(|family| (Place::Overlay, family));
        let keys = desired.objects.keys().chain(desired.extent.lookups().into_iter().flatten());
        let others = keys.filter_map(|key| match key {
            Key::Table(place @ Place::Sandbox(_), family) => Some((place.clone(), *family)),
            _ => None,
        });
        let own = own.into_iter().filter(|_| self.overlay.is_some());
        for (place, family) in own.chain(others).collect::<std::collections::BTreeSet<_>>() {
            let unwanted = Table::without_rules(place.clone(), family, "former");
            let wanted =
                if let Some(Object::Table(table)) = desired.objects.get(&unwanted.key()) { table } else { &unwanted };
            match self.with_tables(&place, |tables, shapes| tables.observe(wanted, &desired.extent, shapes)) {
                // The observation of the sandbox reports the reason.
                Err(_) if place != Place::Overlay => {}
                table => found.extend(table?.map(Box::new).map(Object::Table)),
            }
        }
        Ok((found, self.overlay_tables.as_mut().is_some_and(|tables| mem::take(&mut tables.disturbed))))
    }

    pub(super) fn guard_support(&mut self) -> &(Option<String>, Option<String>) {
        self.guard_support.get_or_insert_with(|| self.shapes.test_guard())
    }

    /// Returns the number of frames that the guard table has dropped, by kind.
    pub(super) fn forged(&mut self) -> Result<BTreeMap<String, u64>, KernelError> {
        if self.overlay.is_none() || self.guard_support().0.is_some() {
            return Ok(BTreeMap::new());
        }
        self.with_tables(&Place::Overlay, |tables, _| tables.forged())
    }

    /// Returns the netlink socket of our namespace, if the guard keeps the containers from the namespace's sockets.
    pub(super) fn guarded_overlay(&mut self) -> Result<&mut Netlink, KernelError> {
        let (refusal, gap) = self.guard_support().clone();
        let rules_only = Extent { only: true, ..Extent::default() };
        for wanted in [guard::table(gap.is_none()), guard::socket_table()] {
            let observe = |tables: &mut Tables, shapes: &mut Shapes| tables.observe(&wanted, &rules_only, shapes);
            if refusal.is_some() || self.with_tables(&Place::Overlay, observe)?.as_ref() != Some(&wanted) {
                let missing = "an encrypted network needs the guard table, which is missing";
                return Err(KernelError::Impossible(missing.to_owned()));
            }
        }
        Ok(&mut self.overlay()?.netlink)
    }

    pub(in crate::kernel) fn write_firewall(&mut self, firewall: &Firewall) -> Result<(), KernelError> {
        self.host_tables.write_firewall(firewall, &mut self.shapes)?;
        // An earlier step has disabled forwarding on the interfaces that are no longer in the list.
        self.opened.clone_from(&firewall.opened);
        Ok(())
    }

    pub(in crate::kernel) fn remove_firewall(&mut self) -> Result<(), KernelError> {
        self.opened.clear();
        self.host_tables.remove(Family::Inet)
    }

    pub(in crate::kernel) fn write_table(&mut self, from: Option<&Object>, to: &Table) -> Result<(), KernelError> {
        let from = if let Some(Object::Table(from)) = from { Some(from.as_ref()) } else { None };
        self.with_tables(&to.place, |tables, shapes| tables.write(from, to, shapes))
    }

    pub(in crate::kernel) fn remove_table(&mut self, place: &Place, family: Family) -> Result<(), KernelError> {
        self.with_tables(place, |tables, _| tables.remove(family))
    }

    /// Writes both tables of a guard in the form of earlier releases.
    pub(in crate::kernel) fn write_guard(&mut self, guard: &Guard) -> Result<(), KernelError> {
        let table = guard.table(self.guard_support().1.is_none());
        let table = table.ok_or_else(|| KernelError::Impossible("the guard has a malformed element".to_owned()))?;
        [table, guard::socket_table()].iter().try_for_each(|table| self.write_table(None, table))
    }
}
