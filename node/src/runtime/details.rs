//! Keeps the details of the runtimes' containers equal to their rows and records.

use std::sync::Arc;

use pontoon_rules::containers::runtime::detail_changes;

use crate::member::Member;
use crate::periodic::changed;

/// Follows the table and the records. Never returns.
pub(crate) async fn follow(member: &Member) {
    let mut changes = member.changes();
    let mut records = member.containers.records.changes();

    loop {
        changes.borrow_and_update();
        records.borrow_and_update();
        let table = member.table().get();
        let networks = member.view().networks.len();

        if table.is_some() {
            member.containers.records.retain(|| {
                member.table().current().runtime_rows().filter_map(|row| row.endpoint.container_id.clone()).collect()
            });
        }
        publish(member);

        // Most changes of the view are those of other hosts. After a crash, the replica can get a network late.
        while member.table().get() == table && member.view().networks.len() == networks {
            tokio::select! {
                () = changed(&mut changes) => {}
                _ = records.changed() => break,
            }
        }
    }
}

/// Updates the details now.
fn publish(member: &Member) {
    let table = member.table().current();
    let records = member.containers.records.all();
    let known = member.local_endpoints.details();

    let changes = detail_changes(&known, &member.view(), &table, &records);
    if !changes.is_empty() {
        member.local_endpoints.details.send_modify(|details| Arc::make_mut(details).update(changes));
    }
}
