//! Watching the cluster's objects through the admin API.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use pontoon_proto::v1;
use pontoon_proto::v1::watch_service_server::WatchService;
use pontoon_store::model::admin::Role;
use tonic::{Request, Response, Status};

use super::access::kinds;
use crate::daemon::Daemon;
use crate::error::DaemonError;

/// Watch service of the admin API.
#[derive(Debug)]
pub struct Watch(pub Arc<Daemon>);

#[tonic::async_trait]
impl WatchService for Watch {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let member = self.0.member()?;
        let watching = self.0.slot.watching().clone();

        // `Access` always sets the role.
        let role = request.extensions().get::<Role>().copied().unwrap_or(Role::Viewer);
        let request = request.into_inner();
        let request = v1::WatchRequest { kinds: kinds(request.kinds, role)?, ..request };

        let events = member.store().watch(request, self.0.stop.clone(), watching).await;
        let events = events.map_err(DaemonError::from)?;
        let responses = events.map(|event| event.map_err(|error| Status::from(DaemonError::from(error))));
        Ok(Response::new(Box::pin(responses)))
    }
}
