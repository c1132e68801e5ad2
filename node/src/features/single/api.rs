//! The choice among the copies of a container.

use std::sync::Arc;

use pontoon_proto::v1;
use pontoon_proto::v1::single_service_server::SingleService;
use pontoon_rules::containers::labels::keys::SINGLE_LABEL;
use pontoon_store::model::rejection::Reason;
use tonic::{Request, Response, Status};
use tracing::info;

use super::rounds;
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::requests::run_to_completion;

/// Service of the admin API for the choice.
#[derive(Debug)]
pub(crate) struct Choices(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl SingleService for Choices {
    async fn choose(&self, request: Request<v1::ChooseRequest>) -> Result<Response<v1::ChooseResponse>, Status> {
        let member = self.0.member()?;
        let slot = self.0.slot.clone();
        let node = member.own_node().map(|node| node.name).unwrap_or_default();
        let container = find(&member, &node, &request.get_ref().container)?;

        let choice = async move {
            info!(container, "a user has chosen a container in place of its other copies");
            rounds::choose(&member, &slot, &container).await?;
            Ok(v1::ChooseResponse { warnings: warnings(&member, &container), container, node })
        };
        Ok(Response::new(run_to_completion(choice).await?))
    }
}

/// Returns the name of the container that the user means.
fn find(member: &Member, node: &str, wanted: &str) -> Result<String, DaemonError> {
    match &member.table().roles().called(wanted, &member.table().current())[..] {
        [only] => Ok(only.clone()),
        [] => {
            let message =
                format!("no container {wanted:?} has started on {node} with a volume or the label {SINGLE_LABEL}");
            let hint = "run the command on the host of the container, after a first attempt to start it there";
            Err(DaemonError::new(ErrorKind::NameNotFound, message, hint))
        }
        several => {
            let message = format!("several containers on {node} belong to a service {wanted:?}");
            Err(DaemonError::new(Reason::InvalidName, message, format!("name one of {}", several.join(", "))))
        }
    }
}

/// Returns the warnings about the hosts that have not followed the choice.
fn warnings(member: &Member, container: &str) -> Vec<String> {
    let roles = member.table().roles();
    let state = member.view();

    let silent = roles.excused_by(container).filter_map(|id| state.nodes.get(&id));
    let mut warnings: Vec<String> = silent
        .map(|node| {
            format!("node {} does not answer: a copy there can serve that host's clients until it does", node.name)
        })
        .collect();

    if !roles.serves(container) {
        warnings.push(format!("{container} does not serve yet, because another copy still does; see pontoon status"));
    }
    warnings
}
