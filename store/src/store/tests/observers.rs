//! Observers: nodes outside the Raft membership.

use std::collections::BTreeSet;

use pontoon_timing::bench_bound;

use super::*;
use crate::model::command::MoveNode;
use crate::model::log_index::LogIndex;
use crate::model::object::Voting;
use crate::model::state::State;
use crate::watch::{WatchReason, Watching};

/// Maximum time until a write is visible on an observer, in a debug build on a busy machine.
const SOON: Duration = Duration::from_secs(2);

impl Daemon {
    /// Takes the role that the leader has assigned.
    async fn change_role(&self) {
        let old = self.store();
        let Ok(role) = tokio::time::timeout(PATIENCE, old.other_role()).await else {
            panic!("nobody wants it to change")
        };
        let (members, requests) = (old.peers(), old.requests());
        match role {
            NextRole::Observer { raft_id } => {
                let seed = old.state().clone();
                old.shutdown().await;
                for part in ["log", "state", "snapshots"] {
                    std::fs::remove_dir_all(self.dir.path().join(part)).unwrap();
                }
                let options = StoreOptions { members, requests, ..self.options(raft_id) };
                self.slot.set(Some(Store::observe(options, Some(seed)).await.unwrap()));
            }
            NextRole::Member => {
                let store = Store::open(StoreOptions { members, requests, ..self.options(old.id()) }).await.unwrap();
                self.slot.set(Some(store.clone()));
                let known = *old.applied().borrow();
                let caught_up = tokio::time::timeout(PATIENCE, store.jobs.reader.wait_applied(known)).await;
                assert!(caught_up.is_ok(), "it gets no log");
                old.shutdown().await;
            }
        }
    }

    pub(super) async fn observe_again(&mut self, id: RaftId, members: BTreeMap<RaftId, RaftPeer>) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.serve(listener);
        self.run += 100;
        let options = StoreOptions { members, ..self.options(id) };
        self.slot.set(Some(Store::observe(options, None).await.unwrap()));
    }

    /// Stops the daemon without a handover, as a member or as an observer.
    pub(super) async fn vanish(&mut self) -> RaftId {
        let store = self.store();
        if !store.observes() {
            return self.kill().await;
        }
        self.slot.set(None);
        self.free_port().await;
        store.jobs.lifecycle.ending().cancel();
        for task in store.jobs.lifecycle.tasks.lock().await.drain(..) {
            task.await.unwrap();
        }
        store.id()
    }

    /// Stops the observer without a handover, and deletes its copy of the state.
    async fn vanish_with_its_copy(&mut self) -> RaftId {
        let id = self.vanish().await;
        std::fs::remove_dir_all(self.dir.path().join("observed")).unwrap();
        id
    }
}

async fn vote(through: &Store, node: NodeId, voting: Voting) {
    through.propose(Command::SetVoting { node, voting }, DEADLINE).await.unwrap();
}

/// Starts three voters and an observer that is ready.
pub(super) async fn three_and_an_observer() -> Vec<Daemon> {
    let mut daemons = Vec::from(three().await);
    let fourth = Daemon::start(4).await;
    fourth.join(&daemons[0]).await;
    fourth.report().await;
    vote(&daemons[0].store(), fourth.store().node(), Voting::Demoted).await;
    fourth.change_role().await;
    assert!(fourth.store().observes());
    daemons.push(fourth);
    daemons
}

/// Returns the state without the parts that watchers never receive.
fn objects(daemon: &Daemon) -> State {
    let mut state = daemon.store().state().clone();
    state.sessions.clear();
    // Only members have these parts.
    state.sealed_key.clear();
    state.audit.clear();
    state
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_reads_and_writes_like_any_node() {
    let daemons = three_and_an_observer().await;
    let (fourth, lead) = (&daemons[3], daemons[leader(&daemons)].store());
    let node = fourth.store().node();
    fourth.create("from-observer").await.unwrap();
    assert!(fourth.networks().contains(&"from-observer".to_owned()), "a write is seen by whoever has made it");
    daemons[1].create("from-member").await.unwrap();
    fourth.store().read_barrier(SOON).await.unwrap();
    assert!(fourth.networks().contains(&"from-member".to_owned()), "a read sees what was acknowledged before");
    daemons[0].store().read_barrier(DEADLINE).await.unwrap();
    fourth.store().read_barrier(DEADLINE).await.unwrap();
    until("it has all objects", || objects(fourth) == objects(&daemons[0])).await;
    let audited = |daemon: &Daemon| daemon.store().state().audit.len();
    assert!(audited(&daemons[0]) > 0 && audited(fourth) == 0, "an observer asks a member who has done what");
    until("it is in the membership no more", || lead.status().members.len() == 3).await;
    until("the leader hears of it", || {
        lead.status().observers.get(&fourth.store().id()).is_some_and(|(_, at)| *at > LogIndex::ZERO)
    })
    .await;
    assert_eq!(lead.state().nodes[&node].state, NodeState::Ready);
    // The observer counts every member as a voter until an answer has a committed membership.
    until("the observer knows the voters", || fourth.store().status().voters.len() == 3).await;
    let known = fourth.store().status();
    assert_eq!((known.leader, known.voters.len(), known.state_hash), (Some(lead.id()), 3, None));
}

/// Waits until a follower gets a new heartbeat of the observer, which is the last daemon.
async fn until_a_follower_hears(daemons: &[Daemon]) {
    let observer = daemons.last().unwrap().store().id();
    // A former leader may still get a heartbeat that another member has forwarded.
    let since = Instant::now() + Duration::from_millis(300);
    let hears = |store: Store| {
        let age = store.status().observers.get(&observer).map(|(age, _)| *age);
        store.jobs.local.leader().is_some() && !store.jobs.local.leads() && age.is_some_and(|age| age < since.elapsed())
    };
    until("a follower gets the heartbeats", || daemons.iter().filter_map(|daemon| daemon.slot.get()).any(hears)).await;
}

/// An observer's member may win an election. The leader must not answer the heartbeats of many observers.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_moves_its_heartbeats_away_from_the_leader() {
    let mut daemons = three_and_an_observer().await;
    for next in daemons[..3].iter().map(Daemon::store) {
        let end = Instant::now() + PATIENCE;
        while !next.jobs.local.leads() {
            assert!(Instant::now() < end, "no handover");
            for voter in daemons[..3].iter().map(Daemon::store) {
                voter.jobs.local.consensus().unwrap().raft.hand_over(|id| id == next.id()).await;
            }
        }
        until_a_follower_hears(&daemons).await;
    }
    // The observer may try the dead member first.
    daemons[2].kill().await;
    daemons[0].create("after-the-election").await.unwrap();
    until_a_follower_hears(&daemons).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_fetches_only_the_wanted_network() {
    let daemons = three_and_an_observer().await;
    for name in ["wanted", "other"] {
        daemons[3].create(name).await.unwrap();
    }
    // A member must have both networks, or the observer tries again without the filter.
    until("every member has the networks", || daemons.iter().all(|daemon| daemon.networks().len() == 2)).await;
    for (name, expected) in [("wanted", 1), ("removed", 2)] {
        let filter = v1::WatchRequest { networks: vec![name.to_owned()], ..v1::WatchRequest::default() };
        assert_eq!(daemons[3].store().fetch(filter, DEADLINE).await.unwrap().networks.len(), expected, "{name}");
    }
}

/// A member with many streams delays progress events for a second.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_of_a_busy_member_reads_without_delay() {
    let daemons = three_and_an_observer().await;
    daemons.iter().for_each(|daemon| _ = daemon.slot.watching().now.inc_by(1000));
    let (member, observer) = (daemons[0].store(), daemons[3].store());
    observer.read_barrier(DEADLINE).await.unwrap();
    let begun = tokio::time::Instant::now();
    for _ in 0..20 {
        let irrelevant = Command::LabelNode { node: member.node(), set: [].into(), remove: Vec::new() };
        member.propose(irrelevant, DEADLINE).await.unwrap();
        observer.read_barrier(DEADLINE).await.unwrap();
    }
    bench_bound(begun.elapsed(), Duration::from_secs(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_observer_votes_and_a_demoted_voter_observes() {
    let daemons = three_and_an_observer().await;
    let fourth = &daemons[3];
    let (node, id) = (fourth.store().node(), fourth.store().id());
    vote(&fourth.store(), node, Voting::Promoted).await;
    fourth.change_role().await;
    assert!(fourth.store().id() == id && !fourth.store().observes());
    assert!(fourth.store().wait_voting(id, true, PATIENCE).await);
    fourth.create("while-it-votes").await.unwrap();
    vote(&fourth.store(), node, Voting::Demoted).await;
    fourth.change_role().await;
    assert!(fourth.store().id() > id && fourth.store().observes(), "an id that had a log is not used again");
    assert_eq!(fourth.networks(), ["while-it-votes"], "it goes on with what it had");
    fourth.create("while-it-observes").await.unwrap();
    until("the others know the voters", || daemons[0].store().status().voters.len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_keeps_its_state_while_all_members_are_down() {
    let mut daemons = three_and_an_observer().await;
    until("the observer knows the new membership", || daemons[3].store().peers().len() == 3).await;
    daemons[3].create("kept").await.unwrap();
    let members = daemons[3].store().peers();
    for daemon in &mut daemons[..3] {
        daemon.vanish().await;
    }
    let id = daemons[3].vanish().await;
    daemons[3].observe_again(id, BTreeMap::new()).await;
    let store = daemons[3].store();
    assert_eq!(daemons[3].networks(), ["kept"]);
    assert_eq!(store.peers(), members, "it knows whom to ask");
    let error = store.read_barrier(SOON).await.unwrap_err();
    assert!(error.to_string().contains("host-1"), "{error}");
    assert!(matches!(daemons[3].create("lost").await, Err(ProposeError::NoQuorum { missing }) if missing.len() == 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_goes_on_at_another_member() {
    let mut daemons = three_and_an_observer().await;
    for round in 0..3 {
        let id = daemons[round].vanish().await;
        daemons[3].create(&format!("round-{round}")).await.unwrap();
        daemons[round].restart(id).await;
        daemons[round].store().read_barrier(PATIENCE).await.unwrap();
    }
    assert_eq!(daemons[3].networks(), ["round-0", "round-1", "round-2"]);
}

/// Each watcher leaves its messages unread. The unread messages must not block the connection that brings changes to
/// the observer.
#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_take_nothing_do_not_hold_an_observer_up() {
    let daemons = three_and_an_observer().await;
    daemons[0].create_many(200, 400).await;
    let observer = daemons[3].store();
    until("the observer has them", || daemons[3].networks().len() == 200).await;
    let mut watchers = Vec::new();
    for _ in 0..30 {
        let request = pontoon_proto::v1::WatchRequest::default();
        watchers.push(observer.watch(request, observer.jobs.lifecycle.ending(), Watching::default()).await.unwrap());
    }
    for number in 0..20 {
        daemons[0].create(&format!("more-{number}")).await.unwrap();
    }
    until("the observer goes on", || daemons[3].networks().len() == 220).await;
    drop(watchers);
}

/// The observer has lost its copy of the state, and knows every member only by an outdated Raft id.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_knows_all_members_by_earlier_ids_finds_them() {
    let mut daemons = three_and_an_observer().await;
    daemons[0].create("there").await.unwrap();
    let members = daemons[3].store().peers();
    let id = daemons[3].vanish_with_its_copy().await;
    let earlier = members.into_iter().map(|(id, peer)| (RaftId(id.0 + 1_000), peer)).collect();
    daemons[3].observe_again(id, earlier).await;
    daemons[3].store().read_barrier(PATIENCE).await.unwrap();
    assert_eq!(daemons[3].networks(), ["there"]);
}

/// With an empty membership, the observer would have no member to ask.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_rejects_an_empty_membership() {
    let mut daemons = three_and_an_observer().await;
    let members = daemons[3].store().peers();
    for daemon in &mut daemons[..3] {
        daemon.vanish().await;
    }
    let id = daemons[3].vanish_with_its_copy().await;
    daemons[3].observe_again(id, members.clone()).await;
    let store = daemons[3].store();
    let membership = Some(pontoon_proto::v1::Membership::default());
    let answer =
        pontoon_proto::v1::AttendResponse { term: 9, leader: 1, membership, membership_log_id: None, committed: None };
    store.jobs.local.observing().unwrap().take_status(answer).unwrap();
    assert_eq!(store.status().leader, Some(RaftId(1)));
    assert_eq!(store.peers(), members);
}

/// Observers avoid the leader, which has other work to do. After a start, an observer must first find out which member
/// leads.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_starts_follows_the_leader_last() {
    let mut daemons = three_and_an_observer().await;
    let members = daemons[3].store().peers();
    let mut have_led = BTreeSet::new();
    while have_led.len() < 3 {
        let leading = leader(&daemons[..3]);
        have_led.insert(leading);
        let id = daemons[3].vanish().await;
        let follows = |daemon: &Daemon| daemon.slot.watching().now.get() > 0;
        until("nobody is followed", || !daemons[..3].iter().any(follows)).await;
        daemons[3].observe_again(id, members.clone()).await;
        until("it follows", || daemons[..3].iter().any(follows)).await;
        assert!(!follows(&daemons[leading]), "it follows host-{}, which leads", leading + 1);
        let leads = daemons[leading].store();
        leads.resign().await;
        let knows = |daemon: &Daemon| daemon.store().status().leader.is_some_and(|id| id != leads.id());
        until("all know the new leader", || daemons[..3].iter().all(knows)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_is_too_far_behind_begins_anew() {
    let mut daemons = three_and_an_observer().await;
    daemons[0].create("before").await.unwrap();
    let members = daemons[3].store().peers();
    let id = daemons[3].vanish().await;
    let State { networks, .. } = objects(&daemons[0]);
    let network = *networks.keys().next().unwrap();
    daemons[0].store().propose(Command::RemoveNetwork { network }, DEADLINE).await.unwrap();
    daemons[0].create("meanwhile").await.unwrap();
    // A restarted member cannot send the changes from before its restart. The observer must therefore fetch the whole
    // state. Without the flush, the member would apply the entries again, and have their changes.
    for daemon in &mut daemons[..3] {
        daemon.store().read_barrier(PATIENCE).await.unwrap();
        let id = daemon.flush_and_kill().await;
        daemon.restart(id).await;
        daemon.store().read_barrier(PATIENCE).await.unwrap();
    }
    let compacted: u64 = daemons.iter().map(|daemon| daemon.slot.watching().compacted.get()).sum();
    daemons[3].observe_again(id, members).await;
    daemons[3].store().read_barrier(PATIENCE).await.unwrap();
    assert_eq!(daemons[3].networks(), ["meanwhile"]);
    assert!(daemons.iter().map(|daemon| daemon.slot.watching().compacted.get()).sum::<u64>() > compacted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_retired_while_it_was_away_learns_of_it() {
    let mut daemons = Vec::from(three().await);
    let mut fourth = Daemon::start(4).await;
    fourth.join(&daemons[0]).await;
    fourth.report().await;
    let node = fourth.store().node();
    let id = fourth.kill().await;
    vote(&daemons[0].store(), node, Voting::Demoted).await;
    until("it is retired", || daemons[0].store().state().nodes[&node].raft_id != id).await;
    until("it is out", || !daemons[0].store().status().members.contains_key(&id)).await;
    fourth.restart(id).await;
    fourth.change_role().await;
    assert!(fourth.store().observes());
    fourth.create("back").await.unwrap();
    daemons.push(fourth);
    until("it is heard of", || daemons[0].store().state().nodes[&node].state == NodeState::Ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_was_removed_says_so() {
    let daemons = three_and_an_observer().await;
    let store = daemons[3].store();
    daemons[0].store().propose(Command::RemoveNode { node: store.node(), force: false }, DEADLINE).await.unwrap();
    until("it knows", || store.removed().is_some()).await;
    let error = daemons[3].create("refused").await.unwrap_err();
    assert!(matches!(&error, ProposeError::Stopped { reason } if reason.contains("removed")), "{error}");
    store.expel(store.id(), DEADLINE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_is_away_is_down_and_ready_when_it_is_back() {
    let mut daemons = three_and_an_observer().await;
    let node = daemons[3].store().node();
    let members = daemons[3].store().peers();
    let is = |daemons: &[Daemon], state| daemons[0].store().state().nodes[&node].state == state;
    assert!(is(&daemons, NodeState::Ready), "also while it changed");
    let id = daemons[3].vanish().await;
    until("it is down", || is(&daemons, NodeState::Down)).await;
    daemons[3].observe_again(id, members).await;
    until("it is ready", || is(&daemons, NodeState::Ready)).await;
}

/// Without a member, a watch fails with `NoQuorum`.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_knows_whether_a_member_answers() {
    let mut daemons = three_and_an_observer().await;
    let observer = daemons[3].store();
    until("a member answers the observer", || observer.is_connected()).await;
    for member in &mut daemons[..3] {
        member.vanish().await;
    }
    until("the observer notices that no member answers", || !observer.is_connected()).await;
    let watched = observer.watch(Default::default(), CancellationToken::new(), Watching::default()).await;
    let Err(error) = watched else { panic!("no member can answer") };
    assert_eq!(error.reason(), WatchReason::NoQuorum, "{error}");
}

/// Otherwise the leader would retire the learner and add the node again, in an endless loop.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_learner_is_not_down_while_it_opens_its_log() {
    let daemons = three_and_an_observer().await;
    let (lead, node) = (daemons[leader(&daemons)].store(), daemons[3].store().node());
    let is_down = || lead.state().nodes[&node].state == NodeState::Down;
    until("the observer to be ready", || !is_down()).await;
    vote(&lead, node, Voting::Auto).await;
    daemons[3].store().other_role().await;
    let down = tokio::time::timeout(lead.jobs.options.timing.down_after * 2, until("the node to be down", is_down));
    assert!(down.await.is_err(), "the node is down, although the node sends heartbeats");
}

/// No member calls an observer, so an observer that takes over the old address never finds the only member again.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_joins_just_after_a_move_keeps_the_new_address() {
    let server = Daemon::start(1).await;
    server.found().await;
    let store = server.store();
    let move_to = |advertise| {
        let moved = MoveNode { node: store.node(), advertise, data_addr: server.data_addr };
        store.propose(Command::MoveNode(moved), DEADLINE)
    };

    let closed = TcpListener::bind((own_loopback(), 0)).await.unwrap().local_addr().unwrap();
    move_to(closed).await.unwrap();
    until("the membership has the old address", || store.peers()[&FOUNDER].address == closed.to_string()).await;
    let _frozen_membership = store.jobs.upkeep.change_lock().lock().await;
    move_to(server.address).await.unwrap();

    let home = Daemon::start(2).await;
    let node = AdmitNode { behind_nat: true, ..home.admission() };
    let admitted = admit(&home.key, server.address, &node, DEADLINE).await.unwrap();
    home.key.certify(admitted.certificate).unwrap();
    let options = StoreOptions { members: admitted.members, ..home.options(admitted.raft_id) };
    let observer = Store::observe(options, None).await.unwrap();

    until("a heartbeat is answered", || observer.jobs.local.leader().is_some()).await;
    assert_eq!(observer.peers()[&FOUNDER], server.peer());
    until("the observer has the state", || observer.state().nodes.contains_key(&admitted.node)).await;
}

/// Starts an observer that no connection reaches.
async fn behind_nat(number: u8, hub: &Daemon) -> Daemon {
    let mut home = Daemon::start(number).await;
    let node = AdmitNode { behind_nat: true, ..home.admission() };
    let admitted = admit(&home.key, hub.address, &node, DEADLINE).await.unwrap();
    home.key.certify(admitted.certificate).unwrap();

    let options = StoreOptions { members: admitted.members, ..home.options(admitted.raft_id) };
    home.slot.set(Some(Store::observe(options, None).await.unwrap()));
    home.report().await;
    home.free_port().await;
    home
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_reaches_a_node_behind_nat_and_tells_of_an_unknown_method() {
    let hub = Daemon::start(1).await;
    hub.found().await;
    let called = behind_nat(2, &hub).await;
    let caller = behind_nat(3, &hub).await;
    let node = called.store().node();

    let known = v1::ListRivalsResponse { rivals: vec![v1::Rival::default()] };
    let encoded = prost::Message::encode_to_vec(&known);
    called.slot.answer_calls(move |call| {
        let response = (call.method == "ListRivals").then(|| encoded.clone());
        Box::pin(async move { Ok(response) })
    });

    let calls = async {
        while hub.slot.call(node, &v1::ListRivalsRequest {}, DEADLINE).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for daemon in [&hub, &caller, &called] {
            let rivals = daemon.slot.call(node, &v1::ListRivalsRequest {}, DEADLINE).await.unwrap();
            assert_eq!(rivals.as_ref(), Some(&known));
            assert_eq!(daemon.slot.call(node, &v1::ListTakeoversRequest {}, DEADLINE).await.unwrap(), None);
        }
    };
    tokio::select! {
        biased;
        ended = timeout(PATIENCE, calls) => assert!(ended.is_ok(), "the hub has got no connection"),
        () = called.slot.keep_reverse_connections() => unreachable!(),
    }
}
