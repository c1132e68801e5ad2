//! `pontoon upgrade check`.

use pontoon_proto::v1::container_service_client::ContainerServiceClient;
use pontoon_proto::v1::watch_response::Event;
use pontoon_proto::v1::{
    DescribeContainersRequest, DescribeContainersResponse, ListNodesRequest, ObjectKind, StatusRequest, StatusResponse,
    WatchRequest,
};
use serde::Serialize;
use tonic::{Code, Response};

use super::watch::symbol_of;
use crate::failure::Failure;
use crate::output::Output;
use crate::render::upgrade::steps::{self, Inventory, UpgradeStep};
use crate::render::upgrade::{outlook, text};
use crate::session::{Kind, MAX_ANSWER_BYTES, Session, Symbol};

/// Output for programs.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    status: &'a StatusResponse,
    upgrade_steps: &'a [UpgradeStep],
}

/// Prints the state of a rolling upgrade, and the containers that need an upgrade step. Returns an error if no node should
/// be stopped now.
pub(super) async fn check(session: &Session, output: &Output) -> Result<(), Failure> {
    let status = session.call(Kind::READ, "reading the status", session.cluster().status(StatusRequest {})).await?;
    let listed =
        session.call(Kind::READ, "asking the leader", session.nodes().list_nodes(ListNodesRequest::default())).await;
    let fresh = listed.ok().and_then(|listed| listed.freshness).unwrap_or_default();
    let mut outlook = outlook(&status, &fresh);

    let mut upgrade_steps = Vec::new();
    if fresh.linearizable && session.has(Symbol(&symbol_of(ObjectKind::Workload))).await? {
        let mut inventory = read_objects(session).await?;
        let described = describe_containers(session).await?;
        inventory.descriptions = described.containers;

        upgrade_steps = steps::find(&inventory);
        outlook.remarks.extend(steps::gap(&inventory));
        outlook
            .remarks
            .extend(described.warnings.iter().map(|why| format!("the upgrade steps may be incomplete: {why}")));
    }

    let report = Report { status: &status, upgrade_steps: &upgrade_steps };
    output.message(&report, || text(&status, &outlook) + &steps::text(&upgrade_steps))?;

    match outlook.in_the_way.as_slice() {
        [] => Ok(()),
        reasons => {
            let hint = "solve this problem first; pontoon status and pontoon doctor show details";
            Err(Failure::local("NOT_NOW", format!("do not stop a node now: {}", reasons.join("; ")), hint))
        }
    }
}

/// Reads the objects with a watch, which the daemons of earlier releases serve too.
async fn read_objects(session: &Session) -> Result<Inventory, Failure> {
    let request = WatchRequest { kinds: Inventory::KINDS.map(Into::into).into(), ..WatchRequest::default() };
    let mut events = session.call(Kind::READ, "reading the containers", session.watch().watch(request)).await?;

    let mut inventory = Inventory::default();
    while let Some(Event::Snapshot(part)) = session.next(&mut events).await?.and_then(|message| message.event) {
        part.objects.into_iter().filter_map(|wrapped| wrapped.object).for_each(|object| inventory.add(object));
        if part.last {
            break;
        }
    }
    Ok(inventory)
}

/// Asks the hosts for the labels of Compose that the cluster's state lacks.
async fn describe_containers(session: &Session) -> Result<DescribeContainersResponse, Failure> {
    let request = DescribeContainersRequest { label_keys: steps::ENGINE_LABELS.map(str::to_owned).into() };
    let mut client = ContainerServiceClient::new(session.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);

    let call = async {
        match client.describe_containers(request).await {
            Err(status) if [Code::PermissionDenied, Code::Unimplemented].contains(&status.code()) => {
                let warnings =
                    vec!["the labels of Compose need the role admin, and pontoond 0.5.0 or later".to_owned()];
                Ok(Response::new(DescribeContainersResponse { warnings, ..Default::default() }))
            }
            answer => answer,
        }
    };
    session.call(Kind::READ, "asking the hosts", call).await
}
