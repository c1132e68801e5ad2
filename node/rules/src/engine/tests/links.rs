//! Tests of links: names that only one container can resolve.

use super::*;

/// A container's link in Docker takes precedence over a name of the cluster.
#[test]
fn links_are_known_by_endpoint() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &[]);
    for (n, id) in [(2, "e1"), (3, "e2")] {
        let address = IpAddr::from([10, 0, 0, n]);
        world.hold(world.me, web.id, Some(address), "").unwrap();
        world.endpoint(world.me, web.id, address, id).unwrap();
    }
    let mut linked = container("linked", &[("w", "e1")]);
    linked.attachments[0].links = [("db".to_owned(), "mydb".to_owned())].into();
    let seen = SeenEngine { containers: vec![linked, container("plain", &[("w", "e2")])], ..SeenEngine::default() };
    let found = links(&world.state, world.me, &seen);
    let id = |engine_id: &str| world.state.endpoint_of_engine(world.me, engine_id).unwrap().id;
    assert_eq!(found[&id("e1")], [("db".to_owned(), "mydb".to_owned())].into());
    assert_eq!(found[&id("e2")], BTreeMap::new());
    let unanswered = SeenEngine { unanswered: ["e1".to_owned()].into(), ..seen };
    assert!(!links(&world.state, world.me, &unanswered).contains_key(&id("e1")), "the engine has not told them");
}
