//! Tests of the rows of an engine's networks. The daemon restarts after each event.

mod local;
mod returns;
mod unwanted;

use ipnet::IpNet;
use pontoon_model::object::WrittenSubnet;

use super::*;
use crate::containers::compose;
use crate::engine::networks::{
    NetworkAnswer, NetworkContext, NetworkEvent, NetworkPlan, NetworkRefusal, NetworkTable, NewNetwork, PoolMeaning,
    PoolSource,
};

const COPY: &str = "0123456789abcdef";

/// A host whose cluster has the network `app` with the subnet 10.0.0.0/24.
struct Host {
    world: World,
    rows: NetworkTable,
    app: Network,
}

impl Host {
    fn new() -> Self {
        let mut world = World::new();
        let app = world.network("app");
        Self { world, rows: NetworkTable::default(), app }
    }

    /// The engine has a copy of `app` with the false pool 10.0.1.0/24. Only the engine knows the pool.
    fn with_false_pool() -> Self {
        let mut host = Self::new();
        host.world.reported(host.world.me, &host.app, COPY, &["web"]);
        host.record(NetworkEvent::Listed(vec![listed(COPY, "app", 1)]));
        host
    }

    /// Returns a host on which Compose removes the network by its name. The engine has not answered yet.
    fn during_compose_down() -> Self {
        let mut host = Self::with_false_pool();
        host.use_compose();
        host.record(NetworkEvent::Removing(COPY.to_owned()));
        host.record(NetworkEvent::Vacated(COPY.to_owned(), host.app.id, Removal::Named));
        host
    }

    fn context(&self) -> NetworkContext<'_> {
        NetworkContext { view: &self.world.state, me: self.world.me, now: self.world.now }
    }

    fn record(&mut self, event: NetworkEvent) -> NetworkAnswer {
        let context = NetworkContext { view: &self.world.state, me: self.world.me, now: self.world.now };
        step_and_restart(&mut self.rows, context, event)
    }

    fn meaning(&self, number: u8) -> PoolMeaning {
        self.rows.meaning(self.context(), pool(number))
    }

    fn plan(&self, networks: Vec<SeenNetwork>, containers: Vec<SeenContainer>, has_majority: bool) -> NetworkPlan {
        self.rows.plan(self.context(), &SeenEngine { networks, containers, ..SeenEngine::default() }, has_majority)
    }

    /// Returns the seconds until an empty engine gets `app`.
    fn absence(&self) -> Option<u64> {
        self.plan(Vec::new(), Vec::new(), true).delay.map(|delay| delay.as_secs_f64().round() as u64)
    }

    /// Returns whether an engine without `app` gets the network now.
    fn gets_copy(&self, seen: &SeenEngine) -> bool {
        let mut plan = self.rows.plan(self.context(), seen, true);
        self.rows.leave_to_compose(self.context(), seen, &mut plan);
        plan.due.steps.iter().any(|step| matches!(step, EngineStep::Create(_)))
    }

    /// Returns the view's `app`, for a change without a command.
    fn app_mut(&mut self) -> &mut Network {
        self.world.state.networks.get_mut(&self.app.id).unwrap()
    }

    /// Gives `app` the labels of a recent Compose, long after its creation.
    fn use_compose(&mut self) {
        let labels = [compose::PROJECT, "com.docker.compose.config-hash"].map(|key| (key.to_owned(), "x".to_owned()));
        self.app_mut().labels = labels.into();
        self.world.now += Duration::from_secs(3600);
    }
}

/// Records an event, and keeps only what the disk has afterwards.
pub(super) fn step_and_restart(
    rows: &mut NetworkTable,
    context: NetworkContext<'_>,
    event: NetworkEvent,
) -> NetworkAnswer {
    let before = rows.clone();
    let mut changed = rows.clone();
    let answer = changed.step(context, event);

    for (key, row) in changed.changes_since(&before) {
        rows.apply(key.to_owned(), serde_json::from_str(&serde_json::to_string(&row).unwrap()).unwrap());
    }
    answer
}

fn pool(number: u8) -> IpNet {
    format!("10.0.{number}.0/24").parse().unwrap()
}

fn listed(id: &str, name: &str, number: u8) -> SeenNetwork {
    let subnet = WrittenSubnet { subnet: pool(number).to_string(), ..WrittenSubnet::default() };
    SeenNetwork { written: EngineSpec { subnets: vec![subnet], ..EngineSpec::default() }, ..own(id, name) }
}

fn created(id: &str, number: u8, has_handles: bool) -> NetworkEvent {
    let new = NewNetwork::requested((&CreateNetwork::default()).into(), has_handles);
    NetworkEvent::Created(id.to_owned(), vec![pool(number)], new)
}

#[test]
fn a_false_pool_means_the_network_of_its_copy_also_when_another_network_has_the_subnet() {
    let mut host = Host::with_false_pool();
    assert_eq!(host.meaning(1), PoolMeaning::Network(host.app.id));
    assert_eq!(host.rows.with_false_pool(host.context(), pool(1)), Some(&host.app));

    let other = host.world.network("other");
    assert_eq!(other.subnets[0].cidr, pool(1));
    assert_eq!(host.meaning(1), PoolMeaning::Network(host.app.id));

    let planned = host.plan(vec![listed(COPY, "app", 1)], vec![container("web", &[(COPY, "")])], true).due;
    assert_eq!(planned.steps, []);
    assert!(planned.problems[0].contains("cannot get network other"), "{planned:?}");

    // After a recovery, the first plan can come before the report of the copy.
    host.world.ok(gone(host.app.id, host.world.me));
    assert_eq!(host.plan(vec![listed(COPY, "app", 1)], vec![container("web", &[(COPY, "")])], true).due.steps, []);
}

#[test]
fn an_unused_copy_with_a_false_pool_is_replaced_only_with_a_majority() {
    let host = Host::with_false_pool();
    let orphans =
        |containers, has_majority| host.plan(vec![listed(COPY, "app", 1)], containers, has_majority).due.orphans;

    assert_eq!(orphans(Vec::new(), true), [Orphan::Lost(host.app.id)].into());
    assert_eq!(orphans(Vec::new(), false), [].into());
    assert_eq!(orphans(vec![container("web", &[(COPY, "")])], true), [].into());
}

#[test]
fn a_copy_that_compose_has_created_is_not_replaced_before_its_first_container() {
    for is_of_compose in [false, true] {
        let mut host = Host::new();
        if is_of_compose {
            host.use_compose();
        }
        host.record(created(COPY, 1, false));
        host.world.reported(host.world.me, &host.app, COPY, &[]);
        host.record(NetworkEvent::Listed(vec![listed(COPY, "app", 1)]));

        assert_eq!(host.plan(vec![listed(COPY, "app", 1)], Vec::new(), true).due.orphans.is_empty(), is_of_compose);
    }
}

#[test]
fn the_absence_of_a_removed_network_can_be_ended() {
    let mut host = Host::during_compose_down();
    host.record(NetworkEvent::RemovalAnswered(COPY.to_owned()));
    host.world.ok(gone(host.app.id, host.world.me));

    host.rows.end_absence(COPY);
    assert_eq!(host.absence(), None);
}

#[test]
fn a_handle_gives_addresses_once_its_network_is_a_copy() {
    let mut host = Host::new();
    assert_eq!(host.meaning(9), PoolMeaning::Unknown);

    host.record(NetworkEvent::Offered(pool(9), PoolSource::Local));
    assert_eq!(host.meaning(9), PoolMeaning::Offered);

    host.record(created(COPY, 9, true));
    assert_eq!(host.meaning(9), PoolMeaning::Unnamed);
    assert!(host.rows.awaits_report(&host.world.state, COPY));

    let planned = host.plan(vec![listed(COPY, "app", 9)], Vec::new(), false).due;
    let [EngineStep::Report(copy)] = &planned.steps[..] else { panic!("{planned:?}") };
    host.world.ok(Command::ReportEngineNetwork(copy.clone()));
    assert_eq!(host.meaning(9), PoolMeaning::Network(host.app.id));

    host.world.ok(Command::RemoveNetwork { network: host.app.id });
    host.rows = NetworkTable::default();
    host.record(NetworkEvent::Listed(vec![listed(COPY, "app", 9)]));
    assert_eq!(host.meaning(9), PoolMeaning::NotInCluster);
}

#[test]
fn the_copy_of_a_wiped_disk_is_no_copy() {
    let mut host = Host::with_false_pool();
    assert!(host.rows.has_copy(host.context(), host.app.id));

    host.record(NetworkEvent::Listed(Vec::new()));
    assert!(!host.rows.has_copy(host.context(), host.app.id));
    assert!(!NetworkTable::default().has_copy(host.context(), host.app.id));
}

#[test]
fn a_new_network_keeps_its_request_through_an_old_list_and_a_long_restart() {
    let mut host = Host::new();
    host.record(created(COPY, 1, false));
    host.record(NetworkEvent::Listed(Vec::new()));

    host.world.now += Duration::from_secs(3600);
    host.record(NetworkEvent::Listed(vec![listed(COPY, "app", 1)]));
    assert!(host.rows.new_network(COPY).and_then(NewNetwork::request).is_some());
}

#[test]
fn the_late_release_of_a_removed_network_leaves_the_claim_of_its_successor() {
    let mut host = Host::with_false_pool();
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    host.record(NetworkEvent::RemovalAnswered(COPY.to_owned()));
    host.record(NetworkEvent::Offered(pool(1), PoolSource::Chosen));

    assert_eq!(host.record(NetworkEvent::Released(pool(1))), NetworkAnswer::Done);
    assert_eq!(host.rows.source_of(pool(1)), PoolSource::Chosen);
    assert_eq!(host.record(NetworkEvent::Released(pool(1))), NetworkAnswer::Unclaimed);
    assert_eq!(host.meaning(1), PoolMeaning::Unknown);
}

#[test]
fn a_removed_network_of_compose_stays_away_for_its_time_and_leaves_no_row() {
    let mut host = Host::during_compose_down();
    host.record(NetworkEvent::RemovalAnswered(COPY.to_owned()));
    assert!(host.rows.has_removed_copy(host.context(), host.app.id));

    host.world.ok(gone(host.app.id, host.world.me));
    assert_eq!(host.absence(), Some(13));

    // An older list still has the removed network.
    host.world.now += Duration::from_secs(30);
    let planned = host.plan(vec![listed(COPY, "app", 1)], Vec::new(), true);
    assert!(matches!(planned.due.steps[..], [EngineStep::Create(_)]), "{planned:?}");

    let mut expected = NetworkTable::default();
    let list = NetworkEvent::Listed(vec![listed("new", "app", 0)]);
    expected.step(host.context(), list.clone());
    host.world.reported(host.world.me, &host.app, "new", &[]);
    host.record(list.clone());
    host.record(list);
    assert_eq!(host.rows, expected);
}

#[test]
fn a_refused_network_gives_no_address_and_its_removal_keeps_the_name_free() {
    let mut host = Host::new();
    host.use_compose();
    host.record(created(COPY, 1, false));
    host.world.made(host.world.me, COPY).unwrap();
    let steps = |host: &Host| host.plan(vec![listed(COPY, "app", 1)], Vec::new(), true).due.steps;
    assert!(matches!(steps(&host)[..], [EngineStep::Name { .. }]));

    let refusal = NetworkRefusal::new("app", host.app.id, "differs", "undo".to_owned());
    host.record(NetworkEvent::Refused(COPY.to_owned(), refusal.clone()));
    assert_eq!(Vec::from_iter(host.rows.refusals(&host.world.state)), [&refusal]);
    assert!(!host.rows.awaits_report(&host.world.state, COPY));
    assert_eq!(host.meaning(1), PoolMeaning::Refused(refusal));
    assert_eq!(steps(&host), []);

    // The engine stops listing a network before it announces the removal.
    assert_eq!(host.plan(Vec::new(), Vec::new(), true).due.steps, []);

    // The refusal ends with either network.
    let mut without_app = host.world.state.clone();
    without_app.networks.remove(&host.app.id);
    assert_eq!(host.rows.refusals(&without_app).count(), 0);

    host.record(NetworkEvent::Removing(COPY.to_owned()));
    assert_eq!(host.rows.refusals(&host.world.state).count(), 0);
    assert_eq!(host.absence(), Some(13));
}

#[test]
fn a_network_with_the_subnet_of_another_name_is_refused_and_stays() {
    let mut host = Host::new();
    let new = NewNetwork::default().with_original(Some(host.app.id)).as_copy();
    host.record(NetworkEvent::Created(COPY.to_owned(), vec![pool(0)], new));
    host.record(NetworkEvent::Listed(vec![listed(COPY, "renamed", 0)]));

    let PoolMeaning::Refused(refusal) = host.meaning(0) else { panic!("{:?}", host.meaning(0)) };
    assert!(refusal.message.contains("renamed starts no container: network app has its subnet"), "{refusal:?}");
    assert_eq!(host.plan(vec![listed(COPY, "renamed", 0)], Vec::new(), true), NetworkPlan::default());

    host.world.ok(Command::RemoveNetwork { network: host.app.id });
    assert_eq!(host.meaning(0), PoolMeaning::NotInCluster);
}

#[test]
fn only_the_own_copy_needs_no_comparison_of_its_settings() {
    let host = Host::new();
    let mut rows = NetworkTable::default();
    for event in
        [NetworkEvent::CopyRequested(Box::new(host.app.clone())), created("own", 0, false), created("user", 0, false)]
    {
        rows.step(host.context(), event);
    }
    rows.step(host.context(), NetworkEvent::Removing("own".to_owned()));
    assert!(rows.awaits_report(&host.world.state, "own"), "the removal must find the network of the copy");

    rows.step(host.context(), created("own", 0, false));
    rows.step(host.context(), NetworkEvent::CopyAnswered(Some("own".to_owned())));
    assert!(rows.new_network("own").is_none() && rows.new_network("user").is_some());
    assert!(rows.requested_copy_with(pool(0)).is_none());
}

#[test]
fn a_failed_creation_ends_only_its_own_new_row() {
    let mut host = Host::with_false_pool();
    host.record(created("failed", 2, false));
    host.record(created("other", 3, false));

    host.record(NetworkEvent::Failed("failed".to_owned()));
    host.record(NetworkEvent::Failed(COPY.to_owned()));
    assert_eq!([1, 2, 3].map(|number| host.rows.has_pool(pool(number))), [true, false, true]);
}

#[test]
fn the_release_of_a_pool_without_a_network_ends_its_claim() {
    let mut host = Host::new();
    host.record(NetworkEvent::Offered(pool(1), PoolSource::Chosen));

    assert_eq!(host.record(NetworkEvent::Released(pool(1))), NetworkAnswer::Unclaimed);
    assert_eq!(host.rows, NetworkTable::default());
}

#[test]
fn an_id_of_more_than_128_bytes_gets_no_row() {
    for (length, count) in [(128, 1), (129, 0)] {
        let id = "a".repeat(length);
        for event in [created(&id, 1, false), NetworkEvent::Removing(id)] {
            let mut host = Host::new();
            host.record(event);
            assert_eq!(host.rows.changes_since(&NetworkTable::default()).count(), count, "{length}");
        }
    }
}

#[test]
fn a_repeated_removal_keeps_the_answer_and_the_cause() {
    let mut host = Host::with_false_pool();
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    assert!(!host.rows.has_removed_copy(host.context(), host.app.id));

    host.record(NetworkEvent::Vacated(COPY.to_owned(), host.app.id, Removal::Pruned));
    host.record(NetworkEvent::RemovalAnswered(COPY.to_owned()));
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    assert!(host.rows.has_removed_copy(host.context(), host.app.id));
    assert_eq!(host.rows.removal_of(host.app.id), Some(Removal::Pruned));
    assert_eq!(Vec::from_iter(host.rows.vacated_ids()), [COPY]);
}

#[test]
fn a_removed_copy_is_lost_only_after_the_report_that_its_containers_are_gone() {
    let mut host = Host::with_false_pool();
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    let due = |host: &Host| host.plan(vec![listed(COPY, "app", 1)], Vec::new(), true).due;

    let empty = EngineNetwork { network: host.app.id, node: host.world.me, id: COPY.to_owned(), containers: vec![] };
    assert_eq!(due(&host), EnginePlan { steps: vec![EngineStep::Report(empty.clone())], ..EnginePlan::default() });

    host.world.ok(Command::ReportEngineNetwork(empty));
    assert_eq!(due(&host), EnginePlan { orphans: [Orphan::Lost(host.app.id)].into(), ..EnginePlan::default() });
}

#[test]
fn only_compose_creates_a_network_with_a_generated_name_unless_it_would_compare_a_copy() {
    for (name, has_hash, is_old_engine, gets_copy) in [
        ("x_default", true, false, true),
        ("x_default", true, true, false),
        ("x_default", false, false, false),
        ("proxy", false, true, true),
    ] {
        let mut host = Host::new();
        host.use_compose();
        let app = host.app_mut();
        app.name = name.to_owned();
        app.labels.insert("com.docker.compose.network".to_owned(), "default".to_owned());
        app.labels.retain(|key, _| has_hash || key != "com.docker.compose.config-hash");

        let mut seen = SeenEngine { needs_ipv4: is_old_engine, ..SeenEngine::default() };
        assert_eq!(host.gets_copy(&seen), gets_copy, "{name} {has_hash} {is_old_engine}");

        seen.containers.push(container("web", &[("old", "")]));
        seen.containers[0].attachments[0].name = name.to_owned();
        assert!(host.gets_copy(&seen), "a stopped container needs {name}");
    }
}

#[test]
fn a_network_stays_away_after_the_down_of_an_older_compose() {
    for (is_older, removal) in [(true, Removal::Named), (true, Removal::Pruned), (false, Removal::Named)] {
        let mut host = Host::with_false_pool();
        host.use_compose();
        if is_older {
            host.record(NetworkEvent::UsedByOlderCompose(COPY.to_owned()));
        }
        let orphans = host.plan(vec![listed(COPY, "app", 1)], Vec::new(), true).due.orphans;
        assert_eq!(orphans.is_empty(), is_older, "only a recent Compose can use the replacement of its network");

        host.record(NetworkEvent::Removing(COPY.to_owned()));
        host.record(NetworkEvent::Vacated(COPY.to_owned(), host.app.id, removal));
        host.world.ok(gone(host.app.id, host.world.me));
        host.world.now += Duration::from_secs(3600);
        assert_eq!(host.gets_copy(&SeenEngine::default()), !is_older || removal == Removal::Pruned);
    }
}

#[test]
fn the_pool_of_a_new_network_means_the_network_with_that_subnet_unless_the_host_has_chosen_it() {
    for (number, is_local, means_app) in [(0, false, true), (0, true, false), (9, false, false)] {
        let mut host = Host::new();
        host.record(created(COPY, number, is_local));

        let expected = if means_app { PoolMeaning::Network(host.app.id) } else { PoolMeaning::Unnamed };
        assert_eq!(host.meaning(number), expected, "{number} {is_local}");
    }
}

#[test]
fn a_new_network_is_meant_for_its_original_or_without_the_log_for_its_namesake() {
    let host = Host::new();
    let app = Some(host.app.id);
    let new = |is_local| NewNetwork::requested((&CreateNetwork::default()).into(), is_local);

    for (new, name, expected) in [
        (new(false).with_original(app), "app", None),
        (new(false).with_original(app).as_copy(), "app", app),
        (new(true), "app", app),
        (new(true), "other", None),
    ] {
        assert_eq!(new.meant_for(&host.world.state, name), expected, "{new:?} {name}");
    }
}
