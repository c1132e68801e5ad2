use bollard::models::EventActor;
use pontoon_store::model::id::{EndpointId, Epoch};

use super::*;
use crate::member::journal::Journal;

#[test]
fn irrelevant_events_trigger_no_check() {
    use EventMessageTypeEnum::{CONTAINER, NETWORK};
    let (containers, everything) = (Some(CheckScope::Containers), Some(CheckScope::Everything));
    for (typ, action, container, look) in [
        (CONTAINER, "create", "", containers),
        (CONTAINER, "start", "", containers),
        (CONTAINER, "die", "", containers),
        (CONTAINER, "destroy", "", containers),
        (CONTAINER, "rename", "", containers),
        (CONTAINER, "exec_create: /bin/true", "", None),
        (CONTAINER, "exec_start: /bin/true", "", None),
        (CONTAINER, "exec_die", "", None),
        (CONTAINER, "health_status: healthy", "", containers),
        (CONTAINER, "pause", "", containers),
        (CONTAINER, "attach", "", None),
        (NETWORK, "connect", "fresh", None),
        (NETWORK, "connect", "running", containers),
        (NETWORK, "disconnect", "fresh", containers),
        (NETWORK, "disconnect", "running", containers),
        // The engine does not name the container.
        (NETWORK, "connect", "", containers),
        (NETWORK, "create", "", everything),
        (NETWORK, "destroy", "", everything),
        (NETWORK, "prune", "", everything),
    ] {
        let attributes = (!container.is_empty()).then(|| [("container".to_owned(), container.to_owned())].into());
        let actor = Some(EventActor { id: None, attributes });
        let event = EventMessage { typ: Some(typ), action: Some(action.to_owned()), actor, ..EventMessage::default() };
        assert_eq!(look_for(&event, |container| container == "fresh"), look, "{action} {container}");
    }
}

/// R1: a container that needed more than 20 s to publish its ports lost its endpoint and did not start.
/// R3: a write was committed after the engine had received an error, and the lease stayed forever.
#[test]
fn a_container_that_starts_slowly_keeps_its_endpoint_until_the_engine_ends_it() {
    let dir = tempfile::tempdir().unwrap();
    let own = OwnEndpoints::new(Arc::new(Journal::open(&dir.path().join("journal")).unwrap()));
    let orphan = Orphan::Endpoint(EndpointId(1), Epoch(1), "e1".to_owned());
    let usual = grace(&own, &orphan);
    own.joins(EndpointId(1), "e1", String::new());
    assert!(grace(&own, &orphan) >= usual * 5);
    own.forget_starting();
    assert_eq!(grace(&own, &orphan), usual);
    own.joins(EndpointId(1), "e1", String::new());
    own.ended_in_engine("e1");
    assert!(grace(&own, &orphan).is_zero());
    let [ended, slow] = ["e1", "e2"].map(|id| Orphan::Unstarted(EndpointId(1), Epoch(1), id.to_owned()));
    assert_eq!(grace(&own, &ended), Duration::ZERO);
    assert!(grace(&own, &slow) > Duration::from_secs(60), "a container may take long to start");
}
