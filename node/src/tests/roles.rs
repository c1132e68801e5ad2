//! The file with the table and the roles goes back in time.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_rules::containers::single::{Roles, Round};
use pontoon_store::model::object::Labels;
use pontoon_store::model::state::State;
use pontoon_store::model::workload::Workload;

use super::host::TestHost;
use crate::features::single::Single;

async fn wait_for_role(host: &TestHost, role: &str) {
    let has_role = |own: &Workload| own.labels.get("role.pontoon").is_some_and(|label| label == role);
    host.wait_for(role, |log: &State| log.workloads.values().any(has_role)).await;
}

async fn choose(host: &TestHost) {
    let member = &host.member;
    let outages = member.paths().outages();

    let choice =
        |roles: &mut Roles| roles.choose("db", &Round::of(&member.view(), member.node(), &outages, &BTreeMap::new()));
    member.table().change_roles(choice).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_decision_gets_the_roles_of_a_reverted_table() {
    let host = TestHost::start_with(vec![Arc::new(Single)]).await;
    host.create_network("shop").await;
    host.docker.run("db", "shop", Labels::from([("pontoon.single".to_owned(), "true".to_owned())])).await.unwrap();
    wait_for_role(&host, "serving 1 db").await;

    let table = host.member.table();
    let earlier_table = Arc::unwrap_or_clone(table.current());
    let earlier_roles = table.roles();

    for role in ["serving 4 db", "serving 7 db"] {
        choose(&host).await;
        wait_for_role(&host, role).await;
    }

    // The table's lock is fair, so the decision comes before the reporter has seen the earlier table.
    let mut seen = serde_json::Value::Null;
    let decision = table.change_roles(|roles| seen = serde_json::to_value(roles).unwrap());
    tokio::try_join!(biased; table.revert(earlier_table, earlier_roles), decision).unwrap();

    assert_eq!(seen["containers"]["db"]["role"]["generation"], 7, "{seen}");
    wait_for_role(&host, "serving 7 db").await;
}
