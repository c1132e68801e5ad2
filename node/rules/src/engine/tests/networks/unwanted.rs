//! Tests of the networks that a user has removed, and that the log still has.

use super::*;

/// Returns a host whose user has just removed `app`.
fn after(removal: Removal) -> Host {
    let mut host = Host::new();
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    host.record(NetworkEvent::Vacated(COPY.to_owned(), host.app.id, removal));
    host
}

/// Returns whether the engine gets `app` now, and the seconds until it does so.
fn returns(host: &Host, is_unwanted: bool) -> (bool, Option<u64>) {
    let mut plan = host.plan(Vec::new(), Vec::new(), true);
    host.rows.hold_back(host.context(), &SeenEngine::default(), |_| is_unwanted, &mut plan);

    let is_due = plan.due.steps.iter().any(|step| matches!(step, EngineStep::Create(_)));
    (is_due, plan.delay.map(|delay| delay.as_secs_f64().round() as u64))
}

#[test]
fn an_unused_network_stays_away_while_it_is_unwanted() {
    for removal in [Removal::Named, Removal::Pruned] {
        let mut host = after(removal);
        host.world.now += Duration::from_secs(86_400);

        assert_eq!(returns(&host, true), (false, None), "{removal:?}");
        assert_eq!(returns(&host, false), (true, None), "{removal:?}");
    }
}

#[test]
fn a_stopped_container_of_this_host_leaves_the_name_to_a_successor_first() {
    let mut host = after(Removal::Named);
    let own = host.world.runs(host.world.me, &host.app, "c1");
    host.world.stops(&own);
    assert!(host.rows.gives_way(host.context(), &host.app));
    assert_eq!(returns(&host, true), (false, Some(6)));

    host.world.now += Duration::from_secs(6);
    assert_eq!(returns(&host, true), (true, None));
}

#[test]
fn a_network_with_a_container_of_another_host_returns_at_once() {
    let mut host = after(Removal::Named);
    let remote = host.world.runs(host.world.other, &host.app, "c1");
    host.world.stops(&remote);

    assert!(!host.rows.gives_way(host.context(), &host.app));
    assert_eq!(returns(&host, true), (true, None));
}

#[test]
fn a_network_of_compose_gives_no_way() {
    let mut host = after(Removal::Named);
    host.use_compose();

    assert!(!host.rows.gives_way(host.context(), &host.world.state.networks[&host.app.id]));
}
