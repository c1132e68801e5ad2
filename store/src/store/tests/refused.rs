//! Refused commands. The leader writes no log entry for a command that is certain to be refused.

use std::sync::atomic::AtomicBool;

use super::*;
use crate::model::entry::{Entry, RequestId};
use crate::model::id::NetworkId;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;

fn named(name: &str) -> Command {
    Command::CreateNetwork(CreateNetwork { name: name.into(), ..CreateNetwork::default() })
}

fn last_index(daemon: &Daemon) -> LogIndex {
    // Raft can answer a write before its status has the entry.
    let status = daemon.store().status();
    status.last_index.max(status.applied_index)
}

fn rejection(result: Result<Outcome, ProposeError>) -> Rejection {
    let Err(ProposeError::Rejected(rejection)) = result else { panic!("not refused: {result:?}") };
    rejection
}

/// A log entry costs a write on every disk, and wakes the task that proposed the command.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_command_leaves_no_log_entry() {
    let daemons = three().await;
    daemons[0].create("web").await.unwrap();
    let presence = |node: &crate::model::object::Node| node.state == NodeState::Ready;
    until("everybody is ready", || daemons[0].store().state().nodes.values().all(presence)).await;
    let lead = &daemons[leader(&daemons)];
    let before = last_index(lead);
    for daemon in &daemons {
        for _ in 0..20 {
            assert_eq!(rejection(daemon.create("web").await).reason, Reason::NetworkNameTaken);
            // The daemon already has the state for which the command was refused.
            assert_eq!(daemon.networks(), ["web"]);
        }
    }
    assert_eq!(last_index(lead), before, "refusals are in the log");
    let counted = daemons.each_ref().map(|daemon| daemon.store().refused());
    assert_eq!(counted, [(); 3].map(|()| BTreeMap::from([(Reason::NetworkNameTaken, 20)])));
}

/// Each refusal takes all acknowledged writes into account, on every member.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_not_refused_for_what_is_over() {
    let daemons = three().await;
    for round in 0..60 {
        let [maker, remover, other] = [round, round + 1, round + 2].map(|at| &daemons[at % 3]);
        let Outcome::Network(network) = maker.create("web").await.unwrap() else { panic!("no network") };
        let remove = Command::RemoveNetwork { network: network.id };
        assert_eq!(rejection(other.create("web").await).reason, Reason::NetworkNameTaken, "round {round}");
        remover.store().propose(remove.clone(), DEADLINE).await.unwrap();
        assert_eq!(rejection(other.store().propose(remove, DEADLINE).await).reason, Reason::NetworkNotFound);
    }
}

/// A log entry that is not yet applied may free the name that the command needs. The leader therefore applies the whole
/// log before a refusal.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_waits_for_what_is_under_way() {
    let daemons = three().await;
    let lead = &daemons[leader(&daemons)];
    for round in 0..60 {
        let Outcome::Network(network) = lead.create("web").await.unwrap() else { panic!("no network") };
        let store = lead.store();
        let request = RequestId { node: NodeId(998), run: 78, seq: round as u64 + 1 };
        let remove = Command::RemoveNetwork { network: network.id };
        let entry = Entry { time: Timestamp(0), request, command: remove, origin: None, settled: LogIndex::ZERO };
        let before = last_index(lead);
        let bytes = crate::codec::encode_entry(&entry);
        let written = tokio::spawn(async move { store.jobs.role.in_raft().unwrap().raft.write(bytes).await });
        until("it is in the log", || last_index(lead) > before).await;
        lead.create("web").await.expect("the network was about to go");
        written.await.unwrap().unwrap().1.unwrap();
        let network = lead.store().state().network_named("web").unwrap().id;
        lead.store().propose(Command::RemoveNetwork { network }, DEADLINE).await.unwrap();
    }
}

/// An earlier attempt of the request may still reach the log after the refusal. The refusal is therefore written as a
/// log entry, and its stored answer prevents the earlier attempt from being applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_refused_by_an_entry() {
    let daemons = three().await;
    let lead = &daemons[leader(&daemons)];
    let Outcome::Network(network) = lead.create("web").await.unwrap() else { panic!("no network") };
    let store = lead.store();
    let request = RequestId { node: NodeId(999), run: 77, seq: 1 };
    let entry = Entry { time: Timestamp(0), request, command: named("web"), origin: None, settled: LogIndex::ZERO };
    let ask = async |open: bool| match store.jobs.leader_writer.propose(entry.clone(), &AtomicBool::new(open)).await {
        Proposed::Done { result, .. } => result.unwrap_err().reason,
        other => panic!("{other:?}"),
    };
    let before = last_index(lead);
    assert_eq!(ask(false).await, Reason::NetworkNameTaken);
    assert_eq!(last_index(lead), before);
    assert_eq!(ask(true).await, Reason::NetworkNameTaken);
    assert_eq!(last_index(lead), before + 1);
    store.propose(Command::RemoveNetwork { network: network.id }, DEADLINE).await.unwrap();
    assert_eq!(ask(false).await, Reason::NetworkNameTaken, "that is what the request was answered");
    let gone = Command::RemoveNetwork { network: NetworkId(u64::MAX) };
    let answered = Entry { command: gone, ..entry.clone() };
    let Proposed::Done { result, .. } = store.jobs.leader_writer.propose(answered, &AtomicBool::new(false)).await
    else {
        panic!("not done")
    };
    assert_eq!(result.unwrap_err().reason, Reason::NetworkNameTaken, "the request counts, not the command");
}
