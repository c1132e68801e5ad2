//! The fields and the filters of events.

use super::*;

/// Returns the events of a stream that opens at one view, and ends at another view.
fn stream(query: &str, before: &View, after: &View) -> Result<Vec<Value>, ApiError> {
    let Call::Events(query) = Call::parse("GET", &format!("/events?{query}"))? else { panic!("{query}") };
    let lines = [query.opening(before)?, query.changes(before, after, 5)].concat();
    Ok(serde_json::Deserializer::from_slice(&lines).into_iter().map(Result::unwrap).collect())
}

#[test]
fn the_past_has_the_latest_start_or_end_of_each_container_that_has_run() {
    let mut host = Host::new();
    host.local("new", &["net1"]).listed.status = "created".into();
    let job = &mut host.local("job", &["net1"]).listed;
    job.status = "exited".into();
    job.finished_ns = 4;
    job.exit_code = 3;

    let events = stream("since=0", &host.view(), &host.view()).unwrap();
    let fields = |event: &Value| json!([event["id"], event["status"], event["Actor"]["Attributes"]["exitCode"]]);
    let expected = json!([["proxy-1", "start", null], ["job-3", "die", "3"]]);
    assert_eq!(Value::from_iter(events.iter().map(fields)), expected);
}

#[test]
fn filters_select_the_single_event_of_a_new_health() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    host.listing(app).name = "wiki".into();
    host.listing(app).image = "nginx:1".into();
    let before = host.view();
    host.listing(app).service.health = Some(Health::Healthy);
    let after = host.view();

    let count = |query: &str| stream(query, &before, &after).map(|events| events.len());
    assert_eq!(count(""), Ok(1), "the container keeps its connection");

    for (filter, matching, other) in [
        ("event", "health_status", "health"),
        ("event", "health_status: healthy", "health_status: unhealthy"),
        ("container", "app-2", "app-3"),
        ("container", "wik", "iki"),
        ("container", "wiki@node2", "wiki@node1"),
        ("image", "nginx", "redis"),
        ("image", "nginx:1", "nginx:2"),
        ("scope", "local", "swarm"),
    ] {
        let counts = [matching, other].map(|value| count(&format!(r#"filters={{"{filter}":["{value}"]}}"#)));
        assert_eq!(counts, [Ok(1), Ok(0)], "{filter}={matching}");
    }

    let refusal = count(r#"filters={"label":["password"]}"#).unwrap_err();
    assert!(refusal.message.contains("no network of the caller shares this label"), "{refusal:?}");
}
