//! Movable addresses in the admin API.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_proto::v1::address_service_server::AddressService;
use pontoon_proto::{ShellCommand, shell_word, v1, value};
use pontoon_rules::movable::{MOVABLE_LABEL, declarations, selected};
use pontoon_rules::multicast::hosts;
use pontoon_rules::services::{Candidates, ServiceFacts};
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::movable::{CreateMovable, MovableAddress, RemoveMovable};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::selector::{Selector, Term};
use pontoon_store::model::state::State;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::access::origin;
use super::inquiry::{ask, settle};
use super::service::addresses;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::objects::find_network;
use crate::member::read::ReadBasis;
use crate::member::{Member, WRITE_DEADLINE};

type Answer = Result<Response<v1::AddressResponse>, Status>;

/// Address service of the admin API.
#[derive(Debug)]
pub(crate) struct Addresses(pub(crate) Arc<Daemon>);

#[tonic::async_trait]
impl AddressService for Addresses {
    async fn create_address(&self, request: Request<v1::CreateAddressRequest>) -> Answer {
        let (member, end) = (self.0.member()?, Instant::now() + WRITE_DEADLINE);
        member.refresh().await?;
        let command = creation(&member.store().state(), request.get_ref())?;
        let outcome = member.propose_reserving(end, command, origin(&request).as_ref()).await?;
        let Outcome::MovableAddress(movable) = outcome else { return Err(DaemonError::unexpected(&outcome).into()) };
        let nodes = hosts(&member.read_services(None).await.look(&member), movable.network);
        let unsettled = settle(&self.0, &member, &nodes, movable.selector.keys().count() > 0).await;
        let (basis, own) = (member.read_services(None).await, member.own.services.facts());
        let view = view(&basis.look(&member), &own, &movable, &[]);
        let warnings = problem(&movable, &view).into_iter().chain(unsettled).collect();
        Ok(Response::new(v1::AddressResponse { address: Some(view), warnings }))
    }

    async fn list_addresses(
        &self,
        request: Request<v1::ListAddressesRequest>,
    ) -> Result<Response<v1::ListAddressesResponse>, Status> {
        let (member, v1::ListAddressesRequest { network, read }) = (self.0.member()?, request.into_inner());
        let basis = member.read_services(read).await;
        let movables: Vec<MovableAddress> = match &*basis.look(&member) {
            state if network.is_empty() => state.movables.values().cloned().collect(),
            state => state.movables_of(find_network(state, &network)?.id).cloned().collect(),
        };
        let (addresses, mut warnings) = self.with_holders(&member, &basis, &movables).await;
        let state = basis.look(&member);
        warnings.extend(movables.iter().zip(&addresses).filter_map(|(movable, view)| problem(movable, view)));
        let declared = declarations(&state);
        warnings.extend(declared.warnings.into_iter().map(|warning| warning.text));
        warnings.extend(declared.commands.iter().filter_map(|(command, _)| match command {
            Command::CreateMovable(new) => {
                Some(format!("label {MOVABLE_LABEL}={} has no reservation yet: see pontoon status", new.name))
            }
            _ => None,
        }));
        Ok(Response::new(v1::ListAddressesResponse { addresses, freshness: Some(basis.of(&state)), warnings }))
    }

    async fn remove_address(&self, request: Request<v1::RemoveAddressRequest>) -> Answer {
        let member = self.0.member()?;
        member.refresh().await?;
        let basis = member.read_services(None).await;
        let movable = find(&basis.look(&member), &request.get_ref().address)?.clone();
        check_undeclared(&basis.look(&member), &movable)?;
        let (mut views, warnings) = self.with_holders(&member, &basis, std::slice::from_ref(&movable)).await;
        if let Some(holder) = views.iter().flat_map(|view| &view.holders).next().filter(|_| !request.get_ref().force) {
            let message = format!("movable address {} cannot be removed: container {holder} has it", movable.name);
            return Err(
                DaemonError::new(Reason::AddressTaken, message, "stop its containers first, or use --force").into()
            );
        }
        let command = Command::RemoveMovable(RemoveMovable { network: movable.network, movable: movable.id });
        member.propose(command, origin(&request).as_ref()).await?;
        Ok(Response::new(v1::AddressResponse { address: views.pop(), warnings }))
    }
}

impl Addresses {
    /// Returns the views with their holders. Also returns warnings about the hosts.
    async fn with_holders(
        &self,
        member: &Member,
        basis: &ReadBasis,
        movables: &[MovableAddress],
    ) -> (Vec<v1::AddressView>, Vec<String>) {
        let (holders, warnings) = holders(&self.0, member, basis, movables).await;
        let (own, state) = (member.own.services.facts(), basis.look(member));
        (movables.iter().map(|movable| view(&state, &own, movable, &holders)).collect(), warnings)
    }
}

/// Asks the hosts of some movable addresses for the holders. Also returns warnings about the hosts.
pub(super) async fn holders(
    daemon: &Daemon,
    member: &Member,
    basis: &ReadBasis,
    movables: &[MovableAddress],
) -> (Vec<v1::MovableHolder>, Vec<String>) {
    let nodes = movables.iter().flat_map(|movable| hosts(&basis.look(member), movable.network)).collect();
    let request = v1::InquireRequest { holders: true, ..Default::default() };
    let answers = ask(daemon, member, &nodes, request, "a holder may be missing").await;
    (answers.given.into_iter().flat_map(|answer| answer.holders).collect(), answers.warnings)
}

fn creation(state: &State, request: &v1::CreateAddressRequest) -> Result<Command, DaemonError> {
    let (network, name) = (find_network(state, &request.network)?.id, request.name.to_ascii_lowercase());
    MovableAddress::check_name(&name)?;
    let selector = if request.selector.is_empty() {
        Selector(vec![Term::Name(name.clone())])
    } else {
        Selector::parse(&request.selector)?
    };
    let addresses = addresses(&request.addresses)?;
    Ok(Command::CreateMovable(CreateMovable { network, name, selector, addresses, declared: false }))
}

fn view(state: &State, own: &ServiceFacts, movable: &MovableAddress, holders: &[v1::MovableHolder]) -> v1::AddressView {
    let network_name = state.networks.get(&movable.network).map(|network| network.name.clone()).unwrap_or_default();
    let mut view = v1::AddressView { address: Some(movable.into()), network_name, ..Default::default() };
    for container in selected(&Candidates::of(state, movable.network, own, &BTreeSet::new()), movable) {
        let (endpoint, node) = (container.endpoint, state.nodes.get(&container.endpoint.node));
        let text = format!("{} on {}", container.name, node.map_or("?", |node| &node.name));
        let holder = v1::MovableHolder { movable: movable.id.0, endpoint: endpoint.id.0 };
        view.holders.extend(holders.contains(&holder).then(|| text.clone()));
        view.selected.extend(endpoint.is_up().then_some(text));
    }
    view
}

fn problem(MovableAddress { name, selector, declared, .. }: &MovableAddress, view: &v1::AddressView) -> Option<String> {
    let network = &view.network_name;
    if view.holders.len() > 1 {
        return Some(format!(
            "several containers have movable address {name}: {}",
            pontoon_rules::movable::RIVALS_CURE
        ));
    }
    (view.selected.is_empty() && !declared).then(|| {
        let inspect = ShellCommand::new("pontoon network inspect").arg(network);
        format!("movable address {name}: {selector} matches no container on network {network}; see {inspect}")
    })
}

/// Refuses the removal of an address that a label would create again.
fn check_undeclared(state: &State, movable: &MovableAddress) -> Result<(), DaemonError> {
    let own = ServiceFacts::default();
    let all = selected(&Candidates::of(state, movable.network, &own, &BTreeSet::new()), movable);
    let Some(container) = all.first().filter(|_| movable.declared) else { return Ok(()) };
    let message = format!("the label {MOVABLE_LABEL} of container {} declares {}", container.name, movable.name);
    Err(DaemonError::new(Reason::DeclaredByLabel, message, "remove the containers with this label first"))
}

/// Returns the object for `NAME`, `NAME.NETWORK`, an address or an id.
fn find<'a>(state: &'a State, wanted: &str) -> Result<&'a MovableAddress, DaemonError> {
    let full_name =
        |of: &MovableAddress| format!("{}.{}", of.name, state.networks.get(&of.network).map_or("?", |on| &on.name));
    let is_meant = |of: &&MovableAddress| {
        [&of.name, &full_name(of)].iter().any(|name| name.eq_ignore_ascii_case(wanted))
            || value::address(wanted).is_some_and(|address| of.addresses.contains(&address))
    };
    match state.movables.values().filter(is_meant).collect::<Vec<_>>()[..] {
        [only] => Ok(only),
        [] => state.movables.values().find(|of| wanted.parse() == Ok(of.id.0)).ok_or_else(|| {
            DaemonError::new(
                Reason::AddressNotFound,
                format!("there is no movable address {wanted:?}"),
                "see pontoon address ls",
            )
        }),
        ref several => {
            let names: Vec<String> = several.iter().map(|of| shell_word(&full_name(of))).collect();
            let message = format!("{} networks have a movable address {wanted}", names.len());
            Err(DaemonError::new(Reason::InvalidName, message, format!("use {}", names.join(" or "))))
        }
    }
}
