//! Admins and the audit log.

use std::time::Duration;

use super::{World, admission, named};
use crate::admin::{Admin, Audited, CreateAdmin, Origin, Role};
use crate::command::{Command, Outcome};
use crate::entry::{Entry, RequestId};
use crate::id::{AdminId, NodeId};
use crate::log_index::LogIndex;
use crate::object::Cluster;
use crate::rejection::Reason;

const HOUR: Duration = Duration::from_secs(3_600);

fn create(name: &str, key: u8) -> CreateAdmin {
    CreateAdmin { name: name.into(), role: Role::Operator, public_key: [key; 32], life: HOUR }
}

fn admin(world: &mut World, wanted: CreateAdmin) -> Admin {
    match world.ok(Command::CreateAdmin(wanted)) {
        Outcome::Admin(admin) => admin,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_admin_is_let_in_and_locked_out() {
    let mut world = World::founded();
    let alice = admin(&mut world, create("alice", 7));
    assert_eq!((alice.role, alice.until), (Role::Operator, world.now + HOUR));
    assert_eq!(world.state.admin_with_key(&[7; 32]), Some(&alice));
    let refused = |world: &mut World, wanted: CreateAdmin, reason, texts: &[&str]| {
        world.refused(Command::CreateAdmin(wanted), reason, texts);
    };
    refused(&mut world, create("alice", 8), Reason::AdminNameTaken, &["alice", "admin cert rm alice"]);
    refused(&mut world, create("bob", 7), Reason::InvalidAdmin, &["bob", "another has it"]);
    refused(&mut world, create("bo b", 8), Reason::InvalidName, &["bo b"]);
    for life in [Duration::ZERO, Duration::from_millis(59_999), 11 * 365 * 24 * HOUR] {
        refused(&mut world, CreateAdmin { life, ..create("bob", 8) }, Reason::InvalidAdmin, &["bob", "ms"]);
    }
    world.ok(Command::RemoveAdmin(alice.id));
    assert_eq!(world.state.admin_with_key(&[7; 32]), None);
    world.refused(Command::RemoveAdmin(alice.id), Reason::AdminNotFound, &["admin cert ls"]);
}

/// An expired admin stays listed until a new admin has the same name.
#[test]
fn one_that_has_ended_makes_room_for_its_name() {
    let mut world = World::founded();
    let old = admin(&mut world, create("alice", 7));
    world.now += HOUR;
    assert_eq!(world.state.admins.len(), 1);
    let new = admin(&mut world, create("alice", 8));
    assert_eq!(world.state.admins.keys().copied().collect::<Vec<AdminId>>(), [new.id]);
    assert!(new.id > old.id);
}

fn by(world: &mut World, who: &str, command: Command) -> Result<Outcome, crate::rejection::Rejection> {
    world.index += 1;
    let request = RequestId { node: NodeId(2), run: 9, seq: world.index };
    let origin = Some(Origin { who: who.into(), from: "192.0.2.7".into() });
    world
        .state
        .apply(LogIndex(world.index), &Entry { time: world.now, request, command, origin, settled: LogIndex::ZERO })
        .result
}

#[test]
fn only_successful_commands_with_an_author_are_audited() {
    let mut world = World::founded();
    world.network(named("nobody-asked"));
    by(&mut world, "alice", Command::CreateNetwork(named("web"))).unwrap();
    let index = world.index;
    by(&mut world, "alice", Command::CreateNetwork(named("web"))).unwrap_err();
    by(&mut world, "a\nb", Command::AdmitNode(admission(2))).unwrap();
    by(&mut world, &"x".repeat(500), Command::CreateAdmin(create("bob", 7))).unwrap();
    by(&mut world, "alice", Command::DropAuthorities).ok();
    let audit_log: Vec<&Audited> = world.state.audit.values().collect();
    let texts: Vec<&str> = audit_log.iter().map(|audited| audited.what.as_str()).collect();
    assert_eq!(texts, ["created network web", "joined as node n2", "let in bob as operator"]);
    let Audited { origin, .. } = audit_log[0].clone();
    assert_eq!(
        audit_log[0],
        &Audited { index: LogIndex(index), time: world.now, node: NodeId(2), origin, what: texts[0].into() }
    );
    assert_eq!((audit_log[0].origin.who.as_str(), audit_log[0].origin.from.as_str()), ("alice", "192.0.2.7"));
    assert_eq!(audit_log[1].origin.who, "ab");
    assert_eq!(audit_log[2].origin.who.len(), 128);
}

#[test]
fn the_latest_are_kept() {
    let mut world = World::founded();
    let node = world.node(1).id;
    let label = |number: usize| Command::LabelNode {
        node,
        set: [("k".to_owned(), number.to_string())].into(),
        remove: Vec::new(),
    };
    for number in 0..Audited::MAX_ENTRIES + 3 {
        by(&mut world, "alice", label(number)).unwrap();
    }
    by(&mut world, "alice", label(Audited::MAX_ENTRIES + 2)).unwrap();
    assert_eq!(world.state.audit.len(), Audited::MAX_ENTRIES);
    let last = world.state.audit.last_key_value().map(|(index, _)| *index);
    assert_eq!(last, Some(LogIndex(world.index - 1)), "what has changed nothing pushes nothing out");
}

/// A node without support for the audit log would have a different state.
#[test]
fn nothing_is_kept_below_feature_level_6() {
    let mut world = World::founded();
    world.state.cluster = world.state.cluster.take().map(|cluster| Cluster { feature_level: 5, ..cluster });
    by(&mut world, "alice", Command::CreateNetwork(named("web"))).unwrap();
    assert!(world.state.audit.is_empty());
}
