//! A reader of the view learns of each changed object, from the log or from this host's table.

use std::convert::Infallible;

use pontoon_store::model::object::Labels;
use pontoon_store::model::state::{ObjectKey, State};

use super::host::TestHost;
use crate::reconcile::StatePosition;

/// Reads the view after each change, and compares the view with the previous one.
async fn check_changes(host: &TestHost) -> Infallible {
    let member = &host.member;
    let mut notices = member.changes();
    let mut position = StatePosition::default();
    let mut before = State::clone(&member.containers.view_since(member.store(), &mut position).0);

    loop {
        notices.changed().await.unwrap();
        let (view, changes) = member.containers.view_since(member.store(), &mut position);

        // The store tells no changes while it applies an entry.
        if let Some(changes) = changes {
            for id in before.endpoints.keys().chain(view.endpoints.keys()) {
                let has_changed = before.endpoints.get(id) != view.endpoints.get(id);
                assert!(!has_changed || changes.contains(&ObjectKey::Endpoint(*id)), "{id} is not in {changes:?}");
            }
        }
        before = State::clone(&view);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_changes_of_a_view_have_each_endpoint_that_differs_from_the_previous_view() {
    let host = TestHost::start().await;
    host.create_network("shop").await;

    let deploy = async {
        for name in ["web", "db", "web"] {
            host.docker.run(name, "shop", Labels::new()).await.unwrap();
            host.docker.remove(name).await.unwrap();
        }
        host.wait_for("the end of all endpoints", |log| log.endpoints.is_empty()).await;
    };

    tokio::select! {
        biased;
        never = check_changes(&host) => match never {},
        () = deploy => {}
    }
}
