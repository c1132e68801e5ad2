//! Messages about members with an outdated data folder.

use std::collections::BTreeSet;

use pontoon_proto::ShellCommand;
use pontoon_store::model::id::RaftId;
use pontoon_store::model::state::State;
use pontoon_store::{RollbackStatus, StoreStatus};

/// Advice for a member with an outdated data folder.
const OUTDATED_HINT: &str = "the node neither votes nor confirms writes; once a majority of the voters answers without \
                             the node, it joins again by itself with a new Raft id; containers keep their network and \
                             their leases";

/// Message about a member that takes no part in Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RollbackNotice {
    /// Description of the problem.
    pub(crate) evidence: String,
    /// Advice, or the expected recovery.
    pub(crate) cure: String,
}

/// Returns the members that take no part in Raft: this node, and members with an outdated data folder that have
/// recently contacted this node.
pub(crate) fn apart(state: &State, status: &StoreStatus) -> Vec<RollbackNotice> {
    let mut notices = Vec::from_iter(own_notice(state, status));
    for id in &status.rewound {
        let name = node_name(state, *id);
        notices.push(RollbackNotice {
            evidence: format!("node {name}: the data folder is older than the entries that the node has confirmed"),
            cure: OUTDATED_HINT.to_owned(),
        });
    }
    notices
}

/// Returns the members with an outdated data folder, including this node.
pub(super) fn older(status: &StoreStatus) -> BTreeSet<RaftId> {
    let own = matches!(status.standing, RollbackStatus::Rewound { .. }).then_some(status.raft_id);
    status.rewound.iter().copied().chain(own).collect()
}

/// Returns the message about this node; `None` if its data folder is current.
fn own_notice(state: &State, status: &StoreStatus) -> Option<RollbackNotice> {
    let notice = match &status.standing {
        RollbackStatus::Sound => return None,
        RollbackStatus::Alone { reason } => RollbackNotice {
            evidence: format!("{reason}: this node is the only member, so all later changes are lost"),
            cure: "if a later backup exists, restore the backup on a new node (pontoon restore)".to_owned(),
        },
        RollbackStatus::Waiting { for_members, copied } => {
            let names: Vec<String> = for_members.iter().map(|id| node_name(state, *id)).collect();
            let names = if names.is_empty() { "the other members".to_owned() } else { names.join(", ") };
            let cause = if *copied { "this data folder is a copy" } else { "this host has just started" };
            RollbackNotice {
                evidence: format!("{cause}: this node waits for a report from {names} about its confirmed entries"),
                cure: format!("start pontoond on {names}, and allow its port"),
            }
        }
        RollbackStatus::CatchingUp { .. } => {
            let evidence =
                "this data folder is a copy: this node follows the leader, and votes when it has the complete log";
            let cure = "wait until a majority of the other voters has a leader";
            RollbackNotice { evidence: evidence.to_owned(), cure: cure.to_owned() }
        }
        RollbackStatus::Rewound { reason } => {
            RollbackNotice { evidence: reason.clone(), cure: outdated_cure(state, status) }
        }
    };
    Some(notice)
}

/// Returns the advice for this node, whose data folder is outdated.
fn outdated_cure(state: &State, status: &StoreStatus) -> String {
    let is_me = |id: &RaftId| *id == status.raft_id;
    if status.members.keys().all(is_me) {
        let name = node_name(state, status.raft_id);
        let join = ShellCommand::new("pontoon join TOKEN").option("--replace", name);
        return format!("this node no longer knows the other members: run pontoon leave --force here, then {join}");
    }

    if status.voters.iter().all(is_me) {
        return "this node is the only voter, so no other node can admit it again: pontoon recover --force on another \
                node creates a new cluster from the data of that node"
            .to_owned();
    }

    OUTDATED_HINT.to_owned()
}

fn node_name(state: &State, id: RaftId) -> String {
    state.node_with_raft_id(id).map_or_else(|| format!("member {id}"), |node| node.name.clone())
}
