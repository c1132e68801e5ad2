//! Canned answers about services.

use pontoon_proto::v1::balancer_service_server::BalancerService;
use pontoon_proto::v1::*;
use serde_json::{Value, json};
use tonic::{Request, Response};

use super::{Answer, Canned};

fn service(name: &str, network: &str) -> ServiceView {
    let service = Some(VirtualService { name: name.into(), ..Default::default() });
    ServiceView { service, network_name: network.into(), ..Default::default() }
}

impl Canned {
    /// Records a request, and answers with the service `web` and a warning.
    async fn one_service(&self, request: Value) -> Answer<ServiceResponse> {
        self.meet(request["service"].as_str().unwrap_or_default()).await?;
        let warnings = self.record(&request);
        Ok(Response::new(ServiceResponse { service: Some(service("web", "a")), warnings, freshness: None }))
    }
}

#[tonic::async_trait]
impl BalancerService for Canned {
    async fn list_services(&self, request: Request<ListServicesRequest>) -> Answer<ListServicesResponse> {
        let warnings = self.record(request.get_ref());
        let mut services = vec![service("db", "a"), service("web", "a"), service("web", "b")];
        let port = Some(PublishedPort { port: "80/tcp".into(), ..Default::default() });
        services[1].ports.push(PortView { port, ..Default::default() });
        Ok(Response::new(ListServicesResponse { services, warnings, freshness: None }))
    }

    async fn create_service(&self, request: Request<CreateServiceRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }

    async fn inspect_service(&self, request: Request<InspectServiceRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }

    async fn drain_backend(&self, request: Request<DrainBackendRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }

    async fn remove_service(&self, request: Request<RemoveServiceRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }

    async fn publish_ports(&self, request: Request<PublishPortsRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }

    async fn unpublish_ports(&self, request: Request<UnpublishPortsRequest>) -> Answer<ServiceResponse> {
        self.one_service(json!(request.get_ref())).await
    }
}
