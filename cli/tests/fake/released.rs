//! Reflection of an earlier release.

use tonic::{Request, Response, Status, Streaming};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::server_reflection_server::ServerReflection;
use tonic_reflection::pb::v1::{FileDescriptorResponse, ServerReflectionRequest, ServerReflectionResponse};

use super::Answer;

/// Commits of the releases, oldest first. Each has the symbols that the command asks for, and that the next release added.
const ADDED_AFTER: [(&str, &[&str]); 4] = [
    (
        "089c671",
        &[
            "ConfigureRequest.encryption",
            "ConfigureRequest.fast_path",
            "ConfigureRequest.rotate_keys_days",
            "CreateNetworkRequest.encrypted",
            "CreateNetworkRequest.no_ipv4",
            "JoinRequest.behind_nat",
        ],
    ),
    (
        "c5b1424",
        &[
            "AttachRequest.labels",
            "ClusterService.ConfigurePools",
            "ClusterService.Reset",
            "CreateNetworkRequest.description",
            "CreateNetworkRequest.mtu_auto",
            "CreateNetworkRequest.multicast",
            "ObjectKind.OBJECT_KIND_HOST_LINK",
            "ObjectKind.OBJECT_KIND_MOVABLE_ADDRESS",
            "ObjectKind.OBJECT_KIND_POLICY_RULE",
            "ObjectKind.OBJECT_KIND_VIRTUAL_SERVICE",
            "ObjectKind.OBJECT_KIND_WORKLOAD",
            "PolicyService",
        ],
    ),
    (
        "7469cc8",
        &[
            "ConfigureNetworkRequest.discover",
            "CreateNetworkRequest.discover",
            "ObjectKind.OBJECT_KIND_BLOCK",
            "ObjectKind.OBJECT_KIND_LISTING",
        ],
    ),
    (
        "2dace9c0",
        &[
            "ContainerService",
            "InspectNetworkResponse.one_interface",
            "ListDropsResponse.suggested_labels",
            "Node.reaches_all",
            "PolicyService.SetEgressMode",
        ],
    ),
];

/// API of a release, as the symbols that the release lacks.
pub(super) struct ReleasedApi(Vec<&'static str>);

impl ReleasedApi {
    pub(super) fn of(commit: &str) -> Self {
        let release = ADDED_AFTER.iter().position(|(known, _)| *known == commit).unwrap();
        Self(ADDED_AFTER[release..].iter().flat_map(|(_, symbols)| *symbols).copied().collect())
    }

    fn has(&self, symbol: &str) -> bool {
        symbol.strip_prefix("pontoon.v1.").is_some_and(|name| !self.0.contains(&name))
    }
}

#[tonic::async_trait]
impl ServerReflection for ReleasedApi {
    type ServerReflectionInfoStream = tokio_stream::Once<Result<ServerReflectionResponse, Status>>;

    async fn server_reflection_info(
        &self,
        request: Request<Streaming<ServerReflectionRequest>>,
    ) -> Answer<Self::ServerReflectionInfoStream> {
        let question = request.into_inner().message().await?.and_then(|request| request.message_request);
        let answer = match question {
            Some(MessageRequest::FileContainingSymbol(symbol)) if self.has(&symbol) => {
                let found = MessageResponse::FileDescriptorResponse(FileDescriptorResponse::default());
                Ok(ServerReflectionResponse { message_response: Some(found), ..Default::default() })
            }
            _ => Err(Status::not_found("no such symbol")),
        };
        Ok(Response::new(tokio_stream::once(answer)))
    }
}
