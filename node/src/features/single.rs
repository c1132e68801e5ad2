//! Roles: one serving copy of each container with a volume or the label `pontoon.single` (docs/decisions/single.md).
//! [`pontoon_rules::containers::single`] decides. The roles are in the file of the table, so that a role and its rows change
//! together.
//!
//! - `api`: `pontoon choose`
//! - `rounds`: decides which of this host's containers serve
//! - `removals`: ends the roles of removed containers whose data is gone
//! - `rivals`: exchanges the roles with the other nodes
//! - `resets`: ends the connections to a container that has lost its role

pub(crate) mod api;
mod removals;
mod resets;
mod rivals;
mod rounds;

use std::sync::Arc;

use pontoon_proto::v1::{CallRequest, ListRivalsRequest, ListRivalsResponse};
use pontoon_rules::containers::single;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_store::NodeMethod;
use pontoon_store::model::owner::Owner;
use prost::Message;

use self::rivals::ExchangeRivals;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::feature::{Concern, Feature, Start};
use crate::member::tasks::Tasks;
use crate::member::warnings::coded;
use crate::requests::request_of;

/// The feature.
pub(crate) struct Single;

#[tonic::async_trait]
impl Feature for Single {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        tasks.run("resets", resets::run(member.clone()));

        let member = member.clone();
        tasks.with_engine(move |tasks| {
            tasks.run_reporting("single", |task| rounds::run(member.clone(), member.slot.clone(), task));
        });
    }

    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        // A namespace of `pontoon attach` takes no role.
        if start.endpoint.owner() != Owner::Engine {
            return Ok(());
        }
        rounds::decide_before_start(member, &member.slot, start.endpoint).await
    }

    fn warnings(&self, member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        if concern == Concern::Host {
            return Vec::new();
        }

        let state = reach.place.state;
        let waiting = coded(Code::ContainerWaits, single::notices(state, &member.paths().dead_hosts()));
        waiting.chain(coded(Code::SharedName, single::shared_names(state))).collect()
    }

    async fn answer(self: Arc<Self>, member: &Member, call: &CallRequest) -> Result<Option<Vec<u8>>, DaemonError> {
        Ok(match call.method.as_str() {
            ListRivalsRequest::NAME => Some(ListRivalsResponse { rivals: member.table().rivals() }.encode_to_vec()),
            ExchangeRivals::NAME => Some(rivals::answer(member, request_of(call)?).await?.encode_to_vec()),
            _ => None,
        })
    }
}
