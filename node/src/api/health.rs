//! Health checks (`grpc.health.v1.Health`). The daemon itself is always serving. The services that write are serving
//! unless the verdict is a failure.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use pontoon_proto::v1;
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::status;
use crate::daemon::Daemon;

/// Interval of the checks for a watcher.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Services that write.
const WRITING: [&str; 4] = [
    v1::token_service_server::SERVICE_NAME,
    v1::node_service_server::SERVICE_NAME,
    v1::network_service_server::SERVICE_NAME,
    v1::endpoint_service_server::SERVICE_NAME,
];

/// Health service of the admin API.
#[derive(Debug)]
pub(crate) struct HealthChecks(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl Health for HealthChecks {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(check(&self.0, writes(request.get_ref())?).await))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let writes = writes(request.get_ref())?;

        // The stream sends the first status at once, and afterwards only changes.
        let changes = stream::unfold((self.0.clone(), None), move |(daemon, sent)| async move {
            loop {
                let answer = check(&daemon, writes).await;
                if Some(answer) != sent {
                    return Some((Ok(answer), (daemon, Some(answer))));
                }
                sleep(WATCH_INTERVAL).await;
            }
        });

        Ok(Response::new(changes.take_until(self.0.stop.clone().cancelled_owned()).boxed()))
    }
}

/// Returns whether the request names a service that writes. The empty name stands for the daemon.
fn writes(request: &HealthCheckRequest) -> Result<bool, Status> {
    match request.service.as_str() {
        "" => Ok(false),
        name if WRITING.contains(&name) => Ok(true),
        _ => Err(Status::not_found("service not registered")),
    }
}

async fn check(daemon: &Daemon, writes: bool) -> HealthCheckResponse {
    let fails = writes && status::fails(daemon).await;
    let status = if fails { ServingStatus::NotServing } else { ServingStatus::Serving };
    HealthCheckResponse { status: status.into() }
}
