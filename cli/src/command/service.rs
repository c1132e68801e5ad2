//! `pontoon service` and `publish`.

use jiff::Timestamp;
use pontoon_proto::v1::{
    CreateServiceRequest, DrainBackendRequest, InspectServiceRequest, ListServicesRequest, ListServicesResponse,
    PublishPortsRequest, PublishedPort, RemoveServiceRequest, ServiceResponse, ServiceView, UnpublishPortsRequest,
};

use super::repeat::Creation;
use super::{each, line};
use crate::args::{
    CreateServiceArgs, DrainArgs, ListArgs, PublishCommand, ReadArgs, ServiceCommand, lists, port_facts,
};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(command: &ServiceCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        ServiceCommand::Create(args) => create(args, session, output).await,
        ServiceCommand::Ls(args) => {
            let mut answer = list(args, session, output).await?;
            output.select(lists::SERVICES.sieve(&args.list), &mut answer.services, |view| {
                let Some(service) = &view.service else { return Vec::new() };
                vec![
                    ("id", service.id.to_string()),
                    ("name", service.name.clone()),
                    ("network", view.network_name.clone()),
                ]
            });
            output.list(&args.list, &answer, || render::service::list(&answer.services, Timestamp::now()))
        }
        ServiceCommand::Inspect { services, read } => {
            each(&services.names(), output, async |service| inspect(service, *read, session, output).await).await;
            Ok(())
        }
        ServiceCommand::Drain(args) => drain(args, session, output).await,
        ServiceCommand::Rm(services) => {
            each(&services.names(), output, async |service| remove(service, session, output).await).await;
            Ok(())
        }
    }
}

pub(super) async fn publish(command: &PublishCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        PublishCommand::Add { service, ports, nodes, repeat } => {
            let request = PublishPortsRequest { service: service.name(), ports: ports.clone(), nodes: nodes.clone() };
            let creation = Creation { session, output, option: *repeat };
            let send = async |request| session.balancer().publish_ports(request).await;
            let answer = creation.call(Kind::WORK, "opening ports", request, send).await?;
            print(&answer, output, |_| render::service::ports(answer.service.as_slice()).text())
        }
        PublishCommand::Ls(args) => {
            let mut answer = list(args, session, output).await?;
            let mut sieve = lists::PORTS.sieve(&args.list);
            for view in &mut answer.services {
                let own =
                    vec![("network", view.network_name.clone()), ("service", render::service::name(view).to_owned())];
                let mut passes =
                    |published: &PublishedPort| sieve.passes([own.clone(), port_facts(&published.port)].concat());
                view.ports.retain(|view| view.port.as_ref().is_some_and(&mut passes));
            }
            answer.services.retain(|view| !view.ports.is_empty());

            output.unmatched(&sieve);
            output.list(&args.list, &answer, || render::service::ports(&answer.services))
        }
        PublishCommand::Rm { service, ports } => {
            let request = UnpublishPortsRequest { service: service.name(), ports: ports.clone() };
            let answer =
                session.call(Kind::WRITE, "closing ports", session.balancer().unpublish_ports(request)).await?;
            print(&answer, output, |_| ports.iter().map(|port| line(port)).collect())
        }
    }
}

async fn create(args: &CreateServiceArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = CreateServiceRequest {
        name: args.name.clone(),
        network: args.network.clone(),
        selector: args.selector.clone(),
        addresses: args.addresses.clone(),
        sticky: args.sticky,
    };

    let waiting = format!("creating service {}", args.name);
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.balancer().create_service(request).await;
    let answer = creation.call(Kind::WRITE, &waiting, request, send).await?;
    print(&answer, output, name_line)
}

/// Reads the services, and prints the warnings of the answer.
async fn list(args: &ListArgs, session: &Session, output: &Output) -> Result<ListServicesResponse, Failure> {
    let network = args.network.clone().unwrap_or_default();
    let request = ListServicesRequest { network, read: Some(args.read.into()), backends: false };
    let answer = session.call(Kind::READ, "listing services", session.balancer().list_services(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.warnings(&answer.warnings);
    Ok(answer)
}

async fn inspect(service: &str, read: ReadArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = InspectServiceRequest { service: service.to_owned(), read: Some(read.into()) };
    let waiting = format!("reading service {service}");
    let answer = session.call(Kind::READ, &waiting, session.balancer().inspect_service(request)).await?;

    output.freshness(answer.freshness.as_ref());
    print(&answer, output, |view| render::service::inspect(view, Timestamp::now()))
}

async fn drain(args: &DrainArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = DrainBackendRequest {
        service: args.service.name(),
        container: args.container.clone(),
        node: args.node.clone().unwrap_or_default(),
        undo: args.undo,
    };

    let waiting = format!("changing backend {}", args.container);
    let answer = session.call(Kind::WRITE, &waiting, session.balancer().drain_backend(request)).await?;
    print(&answer, output, |_| line(&args.container))
}

async fn remove(service: &str, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RemoveServiceRequest { service: service.to_owned() };
    let waiting = format!("removing service {service}");
    let answer = session.call(Kind::WRITE, &waiting, session.balancer().remove_service(request)).await?;
    print(&answer, output, name_line)
}

/// Prints an answer and its warnings.
fn print(answer: &ServiceResponse, output: &Output, text: impl FnOnce(&ServiceView) -> String) -> Result<(), Failure> {
    output.warnings(&answer.warnings);
    output.message(answer, || answer.service.as_ref().map(text).unwrap_or_default())
}

fn name_line(view: &ServiceView) -> String {
    line(render::service::name(view))
}
