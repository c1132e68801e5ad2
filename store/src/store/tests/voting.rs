//! Replacement, promotion and demotion of voters, and handover of leadership.

use futures::FutureExt;
use pontoon_timing::bench_bound;

use crate::model::command::ConfigureCluster;
use crate::model::object::Voting;

use super::*;

/// Number of handovers for the measurement.
const HAND_OVERS: usize = 10;
/// Maximum time of the fastest handover. An election would begin after 540 ms without a leader.
const QUICK: Duration = Duration::from_millis(300);
/// Minimum of the setting `replace-after`.
const REPLACE_AFTER: Duration = Duration::from_secs(5);

async fn four() -> Vec<Daemon> {
    let mut daemons = Vec::from(three().await);
    let fourth = Daemon::start(4).await;
    fourth.join(&daemons[0]).await;
    fourth.report().await;
    daemons.push(fourth);
    daemons
}

async fn vote(through: &Store, node: &Store, voting: Voting) {
    through.propose(Command::SetVoting { node: node.node(), voting }, DEADLINE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over_without_an_election() {
    let daemons = three().await;
    let mut took = Vec::new();
    for _ in 0..HAND_OVERS {
        let first = daemons[leader(&daemons)].store();
        let start = Instant::now();
        first.resign().await;
        took.push(start.elapsed());
        // Raft announces the new leader a moment before the full status.
        let has_resigned = first.jobs.role.in_raft().unwrap().raft.wait_leader(|leader| leader != Some(first.id().0));
        assert_eq!(has_resigned.now_or_never(), Some(true));
        until("all know the new leader", || {
            daemons.iter().all(|daemon| daemon.store().status().leader.is_some_and(|id| id != first.id()))
        })
        .await;
        daemons[1].store().read_barrier(DEADLINE).await.unwrap();
    }
    took.sort();
    println!("{took:?}");
    bench_bound(took[0], QUICK);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_gone_is_replaced_and_comes_back_without_a_vote() {
    let mut daemons = four().await;
    let first = leader(&daemons[..3]);
    let (lead, fourth) = (daemons[first].store(), daemons[3].store());
    until("there are three voters", || lead.status().voters.len() == 3).await;
    let settings = ConfigureCluster {
        voters: None,
        replace_after: Some(REPLACE_AFTER),
        lock_off: false,
        fast_path: None,
        ..Default::default()
    };
    lead.propose(Command::ConfigureCluster(settings), DEADLINE).await.unwrap();
    let gone = (first + 1) % 3;
    let node = daemons[gone].store().node();
    let killed = Instant::now();
    let id = daemons[gone].kill().await;
    until("it is seen to be down", || !lead.outlook().is_empty()).await;
    let outlook = lead.outlook();
    assert_eq!((outlook[0].voter, outlook[0].successor, outlook[0].demoted), (id, Some(fourth.id()), false));
    assert!(outlook[0].silent.is_some(), "the leader counts");
    until("the fourth votes", || lead.status().voters.contains(&fourth.id())).await;
    until("it is counted", || lead.status().replaced_voters == 1).await;
    assert!(killed.elapsed() > REPLACE_AFTER, "{:?}", killed.elapsed());
    let status = lead.status();
    assert_eq!((status.voters.len(), status.voters.contains(&id)), (3, false));
    assert!(lead.state().nodes.contains_key(&node), "it is a node of the cluster still");
    daemons[gone].restart(id).await;
    until("it is back", || lead.state().nodes[&node].state == NodeState::Ready).await;
    let back = daemons[gone].store();
    back.read_barrier(DEADLINE).await.unwrap();
    // The membership in the status can be behind the state.
    assert!(back.wait_voting(id, false, PATIENCE).await);
    assert!(!back.status().voters.contains(&id) && lead.outlook().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_demoted_hands_over_and_votes_no_more() {
    let daemons = four().await;
    let first = leader(&daemons[..3]);
    let (lead, other, fourth) = (daemons[first].store(), daemons[(first + 1) % 3].store(), daemons[3].store());
    until("there are three voters", || other.status().voters.len() == 3).await;
    vote(&fourth, &lead, Voting::Demoted).await;
    assert!(other.wait_voting(lead.id(), false, PATIENCE).await);
    // The others can complete the change before the old leader hears of the new leader.
    assert!(lead.wait_voting(lead.id(), false, PATIENCE).await && !lead.status().is_leader);
    let status = other.status();
    assert!(status.voters.len() == 3 && status.voters.contains(&fourth.id()), "{status:?}");
    until("it is to be an observer", || lead.jobs.role.is_changing()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_is_not_spared_while_the_rest_would_not_go_on() {
    let mut daemons = four().await;
    let first = leader(&daemons[..3]);
    let (lead, other) = (daemons[first].store(), daemons[(first + 1) % 3].store());
    until("there are three voters", || lead.status().voters.len() == 3).await;
    for stays in [false, true] {
        lead.spare(other.id(), stays).await.unwrap();
        other.spare(other.id(), stays).await.unwrap();
    }
    daemons[3].kill().await;
    let third = (first + 2) % 3;
    daemons[third].kill().await;
    until("the fourth is down", || lead.state().nodes.values().filter(|n| n.state == NodeState::Down).count() == 2)
        .await;
    for stays in [false, true] {
        for member in [&lead, &other] {
            let error = member.spare(other.id(), stays).await.unwrap_err();
            assert_eq!(error.down, [daemons[third].name.clone()]);
            assert!(error.to_string().contains("no other node"), "{error}");
        }
    }
    // The voter continues to vote, although the demotion was accepted.
    vote(&lead, &other, Voting::Demoted).await;
    until("it is known", || lead.outlook().iter().any(|outlook| outlook.demoted)).await;
    let outlook = lead.outlook().into_iter().find(|outlook| outlook.demoted).unwrap();
    assert_eq!((outlook.voter, outlook.successor), (other.id(), None));
    assert!(lead.status().voters.contains(&other.id()));
}

/// Starts a cluster of two nodes. The first node is the only voter.
async fn two() -> [Daemon; 2] {
    let daemons = [Daemon::start(1).await, Daemon::start(2).await];
    daemons[0].found().await;
    daemons[1].join(&daemons[0]).await;
    daemons[1].report().await;
    daemons
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_vote_is_handed_over_and_returns_only_to_a_promoted_node_that_has_restarted() {
    let mut daemons = two().await;
    let (first, second) = (daemons[0].store(), daemons[1].store());
    assert_eq!(second.hand_over_vote().await.unwrap(), None);
    vote(&first, &first, Voting::Promoted).await;
    assert_eq!(first.hand_over_vote().await.unwrap().as_deref(), Some("host-2"));
    daemons[1].create("meanwhile").await.unwrap();
    let node = first.node();
    until("the first is down", || second.state().nodes[&node].state == NodeState::Down).await;
    assert!(second.status().voters.iter().eq([&second.id()]), "{:?}", second.status());

    drop(first);
    let id = daemons[0].kill().await;
    daemons[0].restart(id).await;
    assert!(second.wait_voting(id, true, PATIENCE).await);
    // The second node still leads, without a vote.
    until("the first knows of its vote", || daemons[0].store().status().voters.iter().eq([&id])).await;
    assert_eq!(daemons[0].store().hand_over_vote().await.unwrap().as_deref(), Some("host-2"));
    daemons[0].kill().await;
    daemons[1].create("later").await.unwrap();
    assert_eq!(daemons[1].networks(), ["meanwhile", "later"]);
}

/// The leader still counts the dead node as reachable. A change of the voters would wait for that node.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_vote_stays_if_the_other_node_has_just_died() {
    let mut daemons = two().await;
    daemons[1].kill().await;
    let handed = daemons[0].store().hand_over_vote().await;
    assert!(matches!(handed, Err(crate::HandOverError::NoSuccessor)), "{handed:?}");
    daemons[0].create("alone").await.unwrap();
}
