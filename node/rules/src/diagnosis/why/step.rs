//! A step with its result, and the further question that can make the result more exact.

use std::net::IpAddr;

use pontoon_proto::v1::{self, Level, StepKind};

use super::{Comparison, Confirmation, SharedName};
use crate::diagnosis::trace::{Located, TracePlan};
use crate::diagnosis::way::GUESS;

/// A step with its result.
#[derive(Debug, Clone, PartialEq)]
pub struct WalkStep {
    /// The step as the API returns it.
    pub(super) message: v1::WhyStep,
    pub(super) follow_up: Option<Box<FollowUp>>,
    pub(super) silent_node: Option<Box<SilentNode>>,
    /// Further test of a connection that has opened.
    pub(super) confirmation: Option<Box<Confirmation>>,
    /// Further test of a failed call to the outside.
    pub(super) comparison: Option<Box<Comparison>>,
    /// The called name, if it also leads to other containers than the server.
    pub(super) shared_name: Option<Box<SharedName>>,
}

/// Name of a node whose daemon gets no connection.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SilentNode(pub(super) String);

/// A question that costs too much for a connection that works.
#[derive(Debug, Clone, PartialEq)]
pub enum FollowUp {
    /// Where do the probes end? [`WalkStep::locate`] takes the answer.
    Trace(TracePlan),
    /// What do the engines know of a container? [`Missing::explain`] takes the answer.
    Engines(Missing),
    /// Which container had an address? [`WalkStep::name_last_holder`] takes the answer.
    History(IpAddr),
}

/// A container to look for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// Name, alias, service or id.
    pub name: String,
    /// Name of the only node to ask.
    pub node: Option<String>,
}

impl From<v1::WhyStep> for WalkStep {
    fn from(message: v1::WhyStep) -> Self {
        Self { message, follow_up: None, silent_node: None, confirmation: None, comparison: None, shared_name: None }
    }
}

impl WalkStep {
    fn new(kind: StepKind, level: Level, evidence: String, cure: String) -> Self {
        let message = v1::WhyStep { kind: kind.into(), level: level.into(), evidence, cure, commands: Vec::new() };
        message.into()
    }

    pub(super) fn ok(kind: StepKind, evidence: impl Into<String>) -> Self {
        Self::new(kind, Level::Ok, evidence.into(), String::new())
    }

    pub(super) fn untested(kind: StepKind, reason: impl Into<String>) -> Self {
        Self::new(kind, Level::Unspecified, reason.into(), String::new())
    }

    pub(super) fn failure(kind: StepKind, evidence: impl Into<String>, cure: impl Into<String>) -> Self {
        Self::new(kind, Level::Failure, evidence.into(), cure.into())
    }

    /// Adds a command for a node, or for any node.
    pub(super) fn run(mut self, node: &str, line: impl Into<String>) -> Self {
        self.message.commands.push(v1::CureCommand { node_name: node.to_owned(), line: line.into() });
        self
    }

    /// Turns a failure into a warning if the connection works all the same.
    pub(super) fn tolerated(mut self, works: bool) -> Self {
        if works && self.fails() {
            self.message.set_level(Level::Warning);
        }
        self
    }

    pub(super) fn followed_by(self, follow_up: impl Into<Option<FollowUp>>) -> Self {
        Self { follow_up: follow_up.into().map(Box::new), ..self }
    }

    pub(super) fn fails(&self) -> bool {
        self.message.level() == Level::Failure
    }

    /// Returns the question that can make this step more exact.
    pub fn follow_up(&self) -> Option<&FollowUp> {
        self.follow_up.as_deref()
    }

    /// Replaces the step's guess with the result of its trace.
    pub fn locate(&mut self, located: Located) {
        // Of the steps with a trace, only a datagram without an answer is untested.
        let is_silent_datagram = self.message.level() == Level::Unspecified;
        let sees_server = matches!(self.follow_up(), Some(FollowUp::Trace(plan)) if plan.ends_in_container());

        // Of the steps with a trace, only a connection that ends with a reset is ok. Some servers end each one so.
        let is_reset = self.message.level() == Level::Ok;

        match located {
            Located::Lost(losses) if is_reset && losses.iter().all(|loss| loss.cure.starts_with(GUESS)) => {}
            Located::Lost(losses) => {
                if is_reset {
                    *self = Self::failure(StepKind::Probe, "a connection opens, but its next packet gets a reset", "");
                }
                if is_silent_datagram {
                    *self = Self::failure(StepKind::Probe, "an empty datagram does not arrive", "");
                }

                let places: Vec<&str> = losses.iter().map(|loss| loss.evidence.as_str()).collect();
                let mut cures: Vec<&str> = losses.iter().map(|loss| loss.cure.as_str()).collect();
                cures.dedup();

                self.message.evidence += &format!("; {}", places.join("; "));
                self.message.cure = cures.join("; ");
                self.message.commands = losses.into_iter().filter_map(|loss| loss.command).collect();
                self.message.commands.dedup();
            }
            Located::Passed if is_silent_datagram && sees_server => {
                *self =
                    Self::ok(StepKind::Probe, "an empty datagram arrives; without an answer, the way back is untested");
            }
            Located::Passed | Located::Unknown => {}
        }
    }
}

/// Returns the steps up to the first failure.
pub(super) fn until_failure(mut steps: Vec<WalkStep>) -> Vec<WalkStep> {
    if let Some(failed) = steps.iter().position(WalkStep::fails) {
        steps.truncate(failed + 1);
    }
    steps
}
