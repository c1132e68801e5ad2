//! Tests of commands: results and rejections.

mod admins;
mod allocation;
mod clock;
mod clouds;
mod commands;
mod discovery;
mod encryption;
mod endpoints;
mod engines;
mod fuzz;
mod invariants;
mod leases;
mod limits;
mod lookups;
mod membership;
mod mtu;
mod networks;
mod nodes;
mod observers;
mod policies;
mod requests;
mod reserves;
mod services;
mod tokens;
mod voters;
mod voting;

use crate::apply::ObjectKey;
use crate::command::{Command, CreateEndpoint, CreateNetwork, Outcome, ReportNode, WantedSubnet};
use crate::entry::{Entry, RequestId};
pub(crate) use crate::fixtures::world::*;
use crate::fixtures::{admission, container, settings};
use crate::id::NodeId;
use crate::log_index::LogIndex;
use crate::object::{Endpoint, Network, Node};
use crate::rejection::Reason;
use crate::state::State;
