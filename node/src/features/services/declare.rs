//! Creates and removes the services, ports and movable addresses that labels declare. Only the leader does so.

use std::time::Duration;

use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::movable;
use pontoon_rules::features::services::declarations;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::model::state::State;
use pontoon_store::rt::Instant;

use crate::error::DaemonError;
use crate::member::{Member, WRITE_DEADLINE};

/// Proposes the commands that follow from labels, each after its grace period.
#[derive(Default)]
pub(super) struct Declarer {
    /// The few commands with a grace period, each with the time since which it is due. A new leader begins the times anew.
    waiting: Vec<(Command, Instant)>,
}

impl Declarer {
    pub(super) async fn run(&mut self, member: &Member) -> Result<(), DaemonError> {
        let leads = member.store().live_leader() == Some(member.raft_id());
        let due = if leads { due_commands(&member.replica()) } else { Vec::new() };

        // A command that is no longer due loses its time.
        let before = std::mem::take(&mut self.waiting);
        let origin = Origin { who: "pontoond".to_owned(), from: "labels of containers".to_owned() };
        let mut notes = Vec::new();
        for (command, grace) in due {
            let known = before.iter().find(|(earlier, _)| *earlier == command);
            let since = known.map_or_else(Instant::now, |(_, since)| *since);
            if !grace.is_zero() {
                self.waiting.push((command.clone(), since));
            }
            if since.elapsed() < grace {
                continue;
            }

            match member.propose_reserving(Instant::now() + WRITE_DEADLINE, command, Some(&origin)).await {
                Err(error) if error.is_unanswered() => return Err(error),
                Err(error) if !error.is_not_found() => {
                    let evidence = format!("a container's label has no effect: {}", error.message);
                    notes.push(Code::DeclarationRefused.with(evidence, error.hint));
                }
                _ => {}
            }
        }

        member.warnings.set(Code::DeclarationRefused, notes);
        Ok(())
    }
}

/// Returns the commands for services and movable addresses, each with its grace period.
fn due_commands(state: &State) -> Vec<(Command, Duration)> {
    [declarations(state).commands, movable::declarations(state).commands].concat()
}
