//! Follows the movable addresses in this node's containers: records each move, and warns of a second holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::events::of_holder;
use pontoon_rules::movable::{RIVALS_CURE, rivals, selected};
use pontoon_rules::services::Candidates;
use pontoon_store::StoreSlot;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::movable::MovableAddress;
use pontoon_store::model::object::Endpoint;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::kernel;
use crate::member::Member;
use crate::periodic::changed;

const PERIOD: Duration = Duration::from_secs(1);
/// Number of periods between two questions to the other hosts. During a move, both containers can have the address.
const PERIODS_TO_ASK: u32 = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Source of the warnings.
const NOTES: &str = "holders";

/// An address in a container of this node.
struct Holding {
    movable: MovableAddress,
    endpoint: Endpoint,
}

/// Holdings by the ids of the address and of the endpoint.
type Holdings = BTreeMap<[u64; 2], Holding>;

/// Runs until the member stops. A cluster without movable addresses has no rounds.
pub(crate) async fn run(member: Arc<Member>, slot: StoreSlot) {
    member.unless_stopped(rounds(&member, &slot)).await;
}

async fn rounds(member: &Arc<Member>, slot: &StoreSlot) {
    let mut applied = member.store().applied();
    let mut before = look(member).await;
    // A conflict begins with a new holder, so only a change makes this node ask.
    let mut countdown = PERIODS_TO_ASK;

    loop {
        if countdown == 0 && before.is_empty() && member.store().state().movables.is_empty() {
            changed(&mut applied).await;
        }
        sleep(PERIOD).await;

        let now = look(member).await;
        if now.keys().ne(before.keys()) {
            record(member, &before, &now);
            countdown = PERIODS_TO_ASK;
        } else if countdown == 1 {
            countdown = if is_alone(member, slot, &now).await { 0 } else { PERIODS_TO_ASK };
        } else {
            countdown = countdown.saturating_sub(1);
        }
        before = now;
    }
}

async fn look(member: &Arc<Member>) -> Holdings {
    let looking = member.clone();
    let found = spawn_blocking(move || own(&looking)).await.unwrap_or_default();

    let view = member.view();
    let holding = |holder: &v1::MovableHolder| {
        let movable = view.movables.values().find(|movable| movable.id.0 == holder.movable)?.clone();
        let endpoint = view.endpoints.get(&EndpointId(holder.endpoint))?.clone();
        Some(([holder.movable, holder.endpoint], Holding { movable, endpoint }))
    };
    found.iter().filter_map(holding).collect()
}

fn record(member: &Member, before: &Holdings, now: &Holdings) {
    for (these, others, has_taken) in [(before, now, false), (now, before, true)] {
        for (_, Holding { movable, endpoint }) in these.iter().filter(|(key, _)| !others.contains_key(*key)) {
            member.events.add(of_holder(&member.store().state(), movable, endpoint, has_taken));
        }
    }
}

/// Asks the hosts of the selected containers, and sets the warnings. Returns true if all deny a second holder.
async fn is_alone(member: &Member, slot: &StoreSlot, holdings: &Holdings) -> bool {
    let nodes = candidates(member, holdings);
    let request = || v1::InquireRequest { holders: true, ..Default::default() };
    let living = &nodes - &*member.dead_hosts();
    let answers =
        join_all(Vec::from_iter(living.iter().map(|node| slot.inquire(*node, request(), ANSWER_TIMEOUT)))).await;
    let holders: Vec<v1::MovableHolder> = answers.iter().flatten().flat_map(|answer| answer.holders.clone()).collect();

    let warning = |Holding { movable, .. }: &Holding| {
        let names = rivals(&member.view(), movable, &holders).join(", ");
        let address = movable.addresses.first().filter(|_| !names.is_empty())?;
        Some(format!("several containers hold the movable address {address}: {names}; {RIVALS_CURE}"))
    };
    let warnings: BTreeSet<String> = holdings.values().filter_map(warning).collect();

    let is_alone = warnings.is_empty() && answers.iter().flatten().count() == nodes.len();
    member.own.services.set_notes(NOTES, warnings);
    is_alone
}

fn candidates(member: &Member, holdings: &Holdings) -> BTreeSet<NodeId> {
    let own = member.own.services.facts();
    let view = member.view();

    let of = |Holding { movable, .. }: &Holding| {
        selected(&Candidates::of(&view, movable.network, &own, &BTreeSet::new()), movable)
    };
    holdings.values().flat_map(of).map(|container| container.endpoint.node).collect()
}

/// Looks into the selected containers of this node. A container that has just ended has no address.
pub(crate) fn own(member: &Member) -> Vec<v1::MovableHolder> {
    let (own, mut looks) = (member.own.services.facts(), Vec::new());
    let view = member.view();
    for network in view.networks.values().filter(|network| network.multicast) {
        let containers = Candidates::of(&view, network.id, &own, &BTreeSet::new());
        for movable in view.movables_of(network.id) {
            let endpoints = selected(&containers, movable).into_iter().map(|container| container.endpoint);
            for endpoint in endpoints.filter(|endpoint| endpoint.node == member.node()) {
                let holder = v1::MovableHolder { movable: movable.id.0, endpoint: endpoint.id.0 };
                let sandbox = endpoint.sandbox().or(own.sandboxes.get(&endpoint.id));
                looks.extend(sandbox.map(|sandbox| (holder, sandbox.clone(), movable.addresses.clone())));
            }
        }
    }
    drop(view);
    looks.retain(|(_, sandbox, wanted)| {
        kernel::addresses_in(sandbox).is_ok_and(|all| all.iter().any(|of| wanted.contains(of)))
    });
    looks.into_iter().map(|(holder, ..)| holder).collect()
}
