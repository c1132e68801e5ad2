//! The roles after damage to the disk. The rows in the log have a copy of each role.

use pontoon_model::id::NetworkId;
use pontoon_model::object::Endpoint;
use pontoon_model::report::Row;

use super::history::{History, Served};
use super::own::OwnContainer;
use super::rival::{Phase, Role};
use super::roles::{Roles, guarded_rows, has_row, placed};
use super::volumes::Volumes;
use crate::containers::table::{Context, Table};

impl Roles {
    /// Takes the roles that are missing from the rows of a table that was just read or rebuilt. A waiting container
    /// would otherwise count as new, and forget that it is stale.
    pub fn recover(&mut self, table: &Table) {
        for (row, role) in decided_rows(table) {
            if self.containers.values().all(|own| own.id != row.endpoint.container_id) {
                let recovered = self.recovered(table, row, role);
                self.containers.entry(row.endpoint.name.clone()).or_insert(recovered);
            }
        }
    }

    /// Lets a table that went back in time catch up with the log, and returns the roles for that table; `None` if nothing
    /// went back. The roles share the table's file.
    ///
    /// Call this before each change. A decision on an old role can raise its generation, and so hide the later role.
    pub fn after_reversal(&self, context: Context<'_>, table: &mut Table) -> Option<Self> {
        let is_reverted = table.catch_up(context) || has_missed_a_generation(table, context);

        is_reverted.then(|| {
            let mut roles = self.clone();
            roles.catch_up(&Table::from_replica(context, |_| false));
            roles
        })
    }

    /// Takes each role that is newer in the rows of the log.
    pub(super) fn catch_up(&mut self, logged: &Table) {
        for (row, role) in decided_rows(logged) {
            let name = &row.endpoint.name;
            let mut recovered = OwnContainer { volumes: Volumes::of(row), ..self.recovered(logged, row, role) };
            let is_same = |other: &String, own: &OwnContainer| other == name || own.id == recovered.id;
            if self.all().any(|(other, own)| is_same(other, own) && recency(own) >= recency(&recovered)) {
                continue;
            }

            // A renamed project has taken the role with its generation along. Its former name must not win the tie.
            let is_former_name = |other: &String, own: &OwnContainer| {
                own.role.phase.holds()
                    && own.role.generation == recovered.role.generation
                    && !has_row(logged, other, own)
                    && own.is_copy_of(other, name, &recovered)
            };

            let is_outdated =
                |other: &String, own: &mut OwnContainer| is_same(other, own) || is_former_name(other, own);
            let mut outdated = Vec::from_iter(self.containers.extract_if(.., is_outdated));
            outdated.extend(self.removed.remove_entry(name));

            for (former_name, former) in outdated {
                if let Some(volumes) = &recovered.volumes {
                    self.keep_stale_volumes(&former_name, &former, volumes);
                }
                recovered.untold.extend(former.untold);
            }
            self.containers.insert(name.clone(), recovered);
        }
    }

    /// Returns the container of a row, with the role and the history in that row.
    fn recovered(&self, table: &Table, row: &Row, mut role: Role) -> OwnContainer {
        // A row does not tell whether the host has booted since.
        if role.phase == Phase::Serving {
            role.phase = Phase::Confirming;
        }

        let mut history = row.workload.as_ref().map(History::of).unwrap_or_default();
        if let Served::Since(begin) = history.served {
            history.served = Served::Until(begin.max(self.checked));
        }

        let mut own = placed(OwnContainer { history, ..OwnContainer::new(role) }, table, row);
        own.exempt = own.id.clone().filter(|_| own.role.is_unmanaged());
        own.guess_history();
        own
    }
}

/// Returns whether a report that the table has not counted gives a container a later generation. By its number alone, one
/// such report looks like a crash before the answer.
fn has_missed_a_generation(table: &Table, Context { replica, me, .. }: Context<'_>) -> bool {
    let logged_role = |own: &Endpoint| {
        let logged = replica.endpoints.get(&own.id).filter(|logged| logged.container_id == own.container_id)?;
        Role::of(replica.workload(logged)?)
    };
    let is_uncounted = |network: NetworkId| replica.report_count(network, me) > table.holdings[&network].stock.reports;

    // This runs at each change of the table, so the usual case must not read the rows.
    if !table.holdings.keys().copied().any(is_uncounted) {
        return false;
    }

    guarded_rows(table).any(|(row, role)| {
        is_uncounted(row.endpoint.network)
            && logged_role(&row.endpoint).is_some_and(|logged| logged.generation > role.generation)
    })
}

/// Returns the rows of the containers that their host has decided on.
fn decided_rows(table: &Table) -> impl Iterator<Item = (&Row, Role)> {
    guarded_rows(table).filter(|(_, role)| role.phase != Phase::New)
}

/// Returns the key that orders the records of one container in time. Only a new generation ends the staleness of data.
fn recency(own: &OwnContainer) -> (u64, bool) {
    (own.role.generation, own.history.is_stale)
}
