//! Policies: the connections that the containers of a network may make (docs/decisions/policy.md).
//! [`pontoon_rules::features::policy`] decides, and the reconcile loop writes the rules.
//!
//! The state keeps egress rules among the rules of a network, so the warnings here cover both kinds.
//!
//! - `api`: `pontoon policy`, also for egress rules
//! - `introduction`: holds a start until the other hosts know the container
//! - `drops`: collects the refusals

pub(crate) mod api;
pub(crate) mod drops;
pub(crate) mod introduction;

use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::policy::{self, needs_rules};
use pontoon_store::model::owner::Owner;

use self::drops::Drops;
use crate::error::DaemonError;
use crate::identity::DROPS;
use crate::member::Member;
use crate::member::feature::{Concern, Feature, Start};
use crate::member::tasks::Tasks;
use crate::member::warnings::coded;

/// The feature.
#[derive(Default)]
pub(crate) struct Policies {
    /// A caller that also needs the view locks the view afterwards.
    pub(crate) drops: Mutex<Drops>,
}

#[tonic::async_trait]
impl Feature for Policies {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        let file = member.config.data_dir.join(DROPS);
        *self.drops.lock() = Drops::read(&file);

        tasks.run("drops", drops::run(member.clone(), member.config.names(), file));
    }

    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let endpoint = start.endpoint;
        // Multicast needs rules too.
        let has_rules = member.view().networks.get(&endpoint.network).is_some_and(needs_rules);

        // The process of `pontoon attach` already runs, so no wait would hold its first packet.
        if has_rules && endpoint.owner() == Owner::Engine {
            introduction::introduce(member, &member.slot, endpoint).await;
            member.table().wait_reported(endpoint).await;

            // A job can call, end and lose its row between two rounds of the collector.
            self.drops.lock().follow(member);
        }
        Ok(())
    }

    fn warnings(&self, _member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        if concern == Concern::Host {
            return Vec::new();
        }

        let state = reach.place.state;
        coded(Code::Policy, policy::notices(state, |_| true).into_iter().chain(policy::audit_notices(state))).collect()
    }
}
