//! Each limit allows its maximum and rejects the next value.

use std::ops::Range;
use std::time::Duration;

use super::*;
use crate::admin::{Admin, CreateAdmin, Role};
use crate::command::{ConfigureCluster, CreateToken};
use crate::hash::TokenHash;
use crate::id::{AdminId, Vni};
use crate::name;
use crate::object::{Cluster, EngineSpec, Labels, Pool, Token, TokenRole};

const DAY: Duration = Duration::from_hours(24);
const MILLISECOND: Duration = Duration::from_millis(1);

#[track_caller]
pub(super) fn has_maximum(maximum: usize, mut accepts: impl FnMut(usize) -> bool) {
    assert!(!accepts(maximum + 1), "more than {maximum} is accepted");
    assert!(accepts(maximum), "{maximum} is rejected");
}

impl World {
    /// Returns `true` if the command would succeed. The state stays unchanged.
    pub(super) fn accepts(&self, command: Command) -> bool {
        let request = RequestId { node: NodeId(0), run: 8, seq: 1 };
        self.state.refusal(&Entry { time: self.now, request, command, origin: None, settled: LogIndex::ZERO }).is_none()
    }
}

fn admin(name: &str, key: u8, life: Duration) -> Command {
    Command::CreateAdmin(CreateAdmin { name: name.into(), role: Role::Viewer, public_key: [key; 32], life })
}

fn token(secret: u8, life: Duration) -> Command {
    Command::CreateToken(CreateToken { hash: TokenHash([secret; 32]), role: TokenRole::Voter, uses: 1, life })
}

fn accepts_pools(cidrs: impl IntoIterator<Item = String>) -> bool {
    let pools = cidrs.into_iter().map(|cidr| Pool { cidr: cidr.parse().unwrap(), prefix: 24 }).collect();
    let cluster = Cluster { pools, ..settings() };
    World::new().accepts(Command::FoundCluster { cluster: cluster.into(), node: admission(1), sealed_key: Vec::new() })
}

#[test]
fn texts_have_a_maximum_length() {
    let text = |length| "x".repeat(length);
    let label = |key, value| Labels::from([(text(key), text(value))]);
    has_maximum(80, |n| !name::shown(&text(n)).contains('…'));
    has_maximum(15, |n| name::check_ifname(&text(n)).is_ok());
    has_maximum(9, |n| name::check_text("version", &text(n), 9).is_ok());
    has_maximum(128, |n| name::check_labels("node", &label(n, 1)).is_ok());
    has_maximum(512, |n| name::check_labels("node", &label(1, n)).is_ok());
    has_maximum(65_536, |n| {
        name::check_written("web", &EngineSpec { options: label(n, 0), ..EngineSpec::default() }).is_ok()
    });
}

#[test]
fn lists_have_a_maximum_length() {
    let (world, web) = World::with_network();
    has_maximum(64, |n| {
        name::check_labels("node", &(0..n).map(|key| (key.to_string(), String::new())).collect()).is_ok()
    });
    has_maximum(16, |n| accepts_pools((0..n).map(|pool| format!("10.{pool}.0.0/16"))));
    has_maximum(Endpoint::MAX_ALIASES, |n| {
        let aliases = vec!["db".into(); n];
        world.accepts(Command::CreateEndpoint(CreateEndpoint { aliases, ..world.container(&web, 1, "c1") }))
    });
    has_maximum(1024, |n| {
        let reservations =
            on("10.9.0.0/16").cidr.hosts().skip(1).take(n).map(|host| (host.to_string(), host)).collect();
        world.accepts(Command::CreateNetwork(CreateNetwork { reservations, ..with_subnets("db", &["10.9.0.0/16"]) }))
    });
}

#[test]
fn a_vni_has_24_bits() {
    has_maximum(0xff_ffff, |n| Vni::new(n.try_into().unwrap()).is_some());
}

#[test]
fn a_pool_has_no_special_addresses() {
    for cidr in ["0.1.0.0/16", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/8"] {
        assert!(!accepts_pools([cidr.to_owned()]), "{cidr}");
    }
}

#[test]
fn periods_have_the_documented_maximum_and_default() {
    let (world, days) = (World::founded(), |n: usize| DAY * n.try_into().unwrap());
    has_maximum(3650, |n| world.accepts(admin("alice", 1, days(n))));
    has_maximum(365, |n| world.accepts(token(1, days(n))));
    has_maximum(30, |n| {
        world
            .accepts(Command::ConfigureCluster(ConfigureCluster { replace_after: Some(days(n)), ..Default::default() }))
    });
    assert_eq!(
        [Admin::DEFAULT_LIFE, Token::DEFAULT_LIFE, settings().replace_after()],
        [days(90), DAY, Duration::from_mins(5)]
    );
}

#[test]
fn an_expired_admin_stays_until_the_list_is_full() {
    let mut world = World::founded();
    world.ok(admin("expired", 1, DAY));
    world.now += DAY;
    let Outcome::Admin(valid) = world.ok(admin("valid", 2, DAY)) else { panic!("an admin") };
    assert_eq!(world.state.admins.len(), 2);
    world.state.admins.extend((1002..2000).map(AdminId).map(|id| (id, Admin { id, ..valid.clone() })));
    world.ok(admin("last", 3, DAY));
    assert_eq!((world.state.admins.len(), world.state.admin_with_key(&[1; 32])), (1000, None));
    assert!(!world.accepts(admin("surplus", 4, DAY)));
}

#[test]
fn a_token_counts_against_the_limit_for_a_week_after_its_end() {
    let mut world = World::founded();
    let Outcome::Token(mut copy) = world.ok(token(7, DAY)) else { panic!("a token") };
    for number in 1..1000_u16 {
        copy.hash.0[..2].copy_from_slice(&number.to_be_bytes());
        world.state.tokens.insert(copy.id(), copy.clone());
    }
    world.now += 8 * DAY - MILLISECOND;
    assert!(!world.accepts(token(8, DAY)));
    world.now += MILLISECOND;
    assert!(world.accepts(token(8, DAY)));
}

#[test]
fn the_limit_of_labels_applies_to_the_result_of_a_change() {
    let mut world = World::founded();
    let node = world.node(1).id;
    let label = |keys: Range<usize>, remove: &str| {
        let set = keys.map(|key| (key.to_string(), String::new())).collect();
        Command::LabelNode { node, set, remove: vec![remove.into()] }
    };
    world.ok(label(0..60, "absent"));

    has_maximum(65, |end| world.accepts(label(58..end, "0")));

    world.ok(label(0..0, "0"));
    assert_eq!(world.node(1).labels.len(), 59);
}
