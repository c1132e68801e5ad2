//! Creates and removes the services, ports and movable addresses that labels declare. Only the leader does so.

use std::collections::BTreeMap;

use pontoon_rules::movable;
use pontoon_rules::services::declarations;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::state::State;
use tokio::time::Instant;

use crate::error::DaemonError;
use crate::member::{Member, WRITE_DEADLINE};

/// Time since which each command is due, by the command as text. A new leader begins the times anew.
#[derive(Default)]
pub(super) struct Declarer(BTreeMap<String, Instant>);

impl Declarer {
    pub(super) async fn run(&mut self, member: &Member) -> Result<(), DaemonError> {
        let leads = member.store().live_leader() == Some(member.raft_id());
        let commands = |state: &State| [declarations(state).commands, movable::declarations(state).commands].concat();
        let due = if leads { commands(&member.store().state()) } else { Vec::new() };
        let (before, mut notes) = (std::mem::take(&mut self.0), Vec::new());
        let origin = Origin { who: "pontoond".to_owned(), from: "labels of containers".to_owned() };
        for (command, grace) in due {
            let key = format!("{command:?}");
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            self.0.insert(key, since);
            if since.elapsed() < grace {
                continue;
            }
            match member.propose_reserving(Instant::now() + WRITE_DEADLINE, command, Some(&origin)).await {
                Err(error) if error.is_unanswered() => return Err(error),
                Err(error) if !error.is_not_found() => {
                    notes.push(format!("a container's label has no effect: {}; {}", error.message, error.hint));
                }
                _ => {}
            }
        }
        member.own.services.set_notes("declarations", notes);
        Ok(())
    }
}
