//! The commands that the label `pontoon.publish` causes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::port::{HostAddresses, Port};
use pontoon_model::service::{PublishPorts, PublishedPort, UnpublishPorts, VirtualService};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::cluster::notice::Notice;
use crate::containers::declarations::Comparison;
use crate::containers::labels::keys::PUBLISH_LABEL;
use crate::containers::workloads::describe;
use crate::features::services::projects::port_networks;

/// Time for which a port stays published after its last container, unless another container starts with the port.
const PORT_GRACE: Duration = Duration::from_secs(5);
/// Time for which a free port waits for its service on a better network of the container.
const BETTER_NETWORK_TIMEOUT: Duration = Duration::from_secs(10);

/// A port that the label of a container asks for.
pub(super) struct Request<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) labels: &'a Labels,
    pub(super) service: &'a VirtualService,
    pub(super) port: PublishedPort,
}

impl Request<'_> {
    fn leads_to(&self, service: &VirtualService, target: u16) -> bool {
        self.service.id == service.id && self.port.target == target
    }
}

/// The reason why adjacent ports of a container are not published as requested.
struct Problem<'a> {
    endpoint: &'a Endpoint,
    service: &'a VirtualService,
    /// First port of the range.
    first: Port,
    notice: Notice,
}

/// Problems by their last port and their container, so that a range gets one warning.
#[derive(Default)]
struct Problems<'a>(BTreeMap<(Port, EndpointId), Problem<'a>>);

impl<'a> Problems<'a> {
    fn add(&mut self, request: &Request<'a>, notice: Notice) {
        let Request { endpoint, service, .. } = *request;
        let port = request.port.port;

        // A problem of the preceding port grows into a range, and keeps its notice.
        let preceding = self.0.remove(&(Port { number: port.number - 1, ..port }, endpoint.id));
        self.0.insert((port, endpoint.id), preceding.unwrap_or(Problem { endpoint, service, first: port, notice }));
    }

    /// Adds the requests that conflict with a published port. `met`: the requests that the port fulfils.
    fn add_conflicts(
        &mut self,
        state: &State,
        service: &VirtualService,
        published: &PublishedPort,
        met: &[Request<'a>],
        unmet: &[Request<'a>],
    ) {
        // A container on several networks needs its port on one network only.
        let identity =
            |request: &Request<'_>| (request.endpoint.node, request.endpoint.name.clone(), request.port.target);
        let served: BTreeSet<_> = met.iter().map(identity).collect();

        for request in unmet.iter().filter(|request| !served.contains(&identity(request))) {
            let name = state.full_name(service);
            let cure = match met.first().filter(|_| published.declared) {
                Some(_) if request.service.name == service.name && request.service.id != service.id => {
                    format!("connect the container to the network of {name}")
                }
                Some(older) => format!("change the label of {}", describe(state, older.endpoint)),
                None => format!("run {}", ShellCommand::new("pontoon publish rm").arg(&name).arg(published.port)),
            };

            let notice = Notice::new(
                format!("label {PUBLISH_LABEL}={} has no effect: service {name} publishes {published}", request.port),
                format!("use another port, or {cure}"),
            );
            self.add(request, notice);
        }
    }

    /// Adds the ports that running containers have lost.
    fn add_lost(&mut self, state: &State, mut lost: Vec<Request<'a>>) {
        let publishers: BTreeMap<Port, &VirtualService> =
            state.published().map(|(service, published)| (published.port, service)).collect();
        let mut listed = BTreeSet::new();

        lost.sort_by_key(|request| request.port.port);
        for request in lost.iter().filter(|request| request.endpoint.is_up()) {
            // A container gets one warning, not one for each of its networks.
            if !listed.insert((request.endpoint.node, &request.endpoint.name, request.port.port)) {
                continue;
            }

            let (why, cure) = match publishers.get(&request.port.port) {
                Some(service) => (
                    format!("service {} has the port for other containers", state.full_name(service)),
                    "use another port, or restart the container when the port is free",
                ),
                None => ("another service has had the port".to_owned(), "restart the container to publish the port"),
            };
            self.add(
                request,
                Notice::new(format!("label {PUBLISH_LABEL}={} has no effect: {why}", request.port), cure),
            );
        }
    }
}

impl Comparison {
    /// Adds the commands and warnings for all ports. A published port stays while any container asks for the port.
    /// The `lost` ports only cause warnings.
    pub(super) fn add_ports<'a>(
        &mut self,
        state: &State,
        mut requests: BTreeMap<Port, Vec<Request<'a>>>,
        lost: Vec<Request<'a>>,
    ) {
        let mut problems = Problems::default();
        problems.add_lost(state, lost);

        for (service, published) in state.published() {
            let is_met = |request: &Request<'_>| request.leads_to(service, published.target);
            let (met, unmet): (Vec<_>, Vec<_>) =
                requests.remove(&published.port).into_iter().flatten().partition(is_met);

            if published.declared && met.is_empty() {
                let ports = [published.port].into();
                let removal = UnpublishPorts { network: service.network, service: service.id, ports, declared: true };

                // As with Docker, a container that starts on an unused port gets the port at once.
                let grace =
                    if unmet.iter().any(|request| request.endpoint.is_up()) { Duration::ZERO } else { PORT_GRACE };
                self.add_port_command(Command::UnpublishPorts(removal), grace);
                continue;
            }

            self.follow_addresses(state, service, published, &met, &mut problems);
            problems.add_conflicts(state, service, published, &met, &unmet);
        }

        // Only the requests for ports that no service publishes are left.
        for requests in requests.values() {
            self.add_free_port(state, requests);
        }

        for ((last, _), Problem { endpoint, service, first, mut notice }) in problems.0 {
            if first != last {
                notice.cure = format!("{}; likewise for the ports up to {last}", notice.cure);
            }
            self.warn(state, endpoint, Some(service), notice);
        }
    }

    /// Gives a published port the addresses of its labels. Warns of each label whose addresses do not count.
    fn follow_addresses<'a>(
        &mut self,
        state: &State,
        service: &VirtualService,
        published: &PublishedPort,
        met: &[Request<'a>],
        problems: &mut Problems<'a>,
    ) {
        let follows_labels = published.declared && met.iter().any(|request| request.endpoint.is_up());
        let addresses = if follows_labels { requested_addresses(met.iter()) } else { published.addresses.clone() };
        let wanted = PublishedPort { addresses, ..published.clone() };

        let is_overruled = |request: &&Request<'_>| {
            !has_wildcard(&request.port)
                && (has_wildcard(&wanted) || !wanted.addresses.covers_all(&request.port.addresses))
        };
        for request in met.iter().filter(is_overruled) {
            let name = state.full_name(service);
            let cure = match published.declared {
                true => "name an address in the labels of all its containers".to_owned(),
                false => format!("run {}", ShellCommand::new("pontoon publish rm").arg(&name).arg(published.port)),
            };

            let notice = Notice::new(
                format!(
                    "label {PUBLISH_LABEL}={} does not decide the port's addresses: service {name} publishes \
                     {wanted}",
                    request.port
                ),
                cure,
            );
            problems.add(request, notice);
        }

        if wanted != *published {
            // The address of one host outlasts the replacement of that host's container.
            let loses_host = !has_wildcard(published) && published.addresses.covers_all(&wanted.addresses);
            let change = PublishPorts { network: service.network, service: service.id, ports: vec![wanted] };
            let delay = if loses_host { PORT_GRACE } else { Duration::ZERO };
            self.add_port_command(Command::PublishPorts(change), delay);
        }
    }

    /// Adds the command for one port. A range gets one command, also if ports of the other protocol lie in between.
    fn add_port_command(&mut self, command: Command, delay: Duration) {
        for (earlier, earlier_delay) in self.commands.iter_mut().rev().take(2) {
            if *earlier_delay == delay && extend_range(earlier, &command) {
                return;
            }
        }
        self.commands.push((command, delay));
    }

    /// Gives a free port to a running container, on its best network. A container that still starts comes last, because
    /// its start can fail.
    fn add_free_port(&mut self, state: &State, requests: &[Request<'_>]) {
        let first = requests
            .iter()
            .filter(|request| request.endpoint.is_up())
            .min_by_key(|request| !request.endpoint.is_placed());
        let Some(Request { endpoint, labels, service, port }) = first else { return };
        if state.needs_port(port.port) {
            let notice = Notice::new(
                format!("label {PUBLISH_LABEL}={port} has no effect: pontoond needs the port"),
                "use another one",
            );
            return self.warn(state, endpoint, Some(service), notice);
        }

        let is_own =
            |request: &&Request<'_>| request.endpoint.node == endpoint.node && request.endpoint.name == endpoint.name;
        for (rank, network) in port_networks(state, endpoint, labels).into_iter().enumerate() {
            let Some(request) = requests.iter().filter(is_own).find(|request| request.service.network == network.id)
            else {
                continue;
            };

            let alike = requests.iter().filter(|other| other.leads_to(request.service, request.port.target));
            let ports = vec![PublishedPort { addresses: requested_addresses(alike), ..request.port.clone() }];
            let publication = PublishPorts { network: network.id, service: request.service.id, ports };

            let delay = if rank == 0 { Duration::ZERO } else { BETTER_NETWORK_TIMEOUT };
            return self.add_port_command(Command::PublishPorts(publication), delay);
        }
    }
}

/// Returns the addresses of all requests, because the containers of each host can name that host's address. A stopped
/// container must not open a running one. So a stopped container keeps only its named addresses, and only on a host
/// without a running container.
fn requested_addresses<'a>(requests: impl Iterator<Item = &'a Request<'a>> + Clone) -> HostAddresses {
    let running_hosts: BTreeSet<NodeId> =
        requests.clone().filter(|request| request.endpoint.is_up()).map(|request| request.endpoint.node).collect();

    let counts_while_stopped = |request: &Request<'_>| {
        running_hosts.is_empty() || !running_hosts.contains(&request.endpoint.node) && !has_wildcard(&request.port)
    };
    let counting = requests.filter(|request| request.endpoint.is_up() || counts_while_stopped(request));

    counting.map(|request| request.port.addresses.clone()).reduce(|all, next| all.union(&next)).unwrap_or_default()
}

fn has_wildcard(port: &PublishedPort) -> bool {
    port.addresses.listed().iter().any(|address| address.is_unspecified())
}

/// Adds the port of `next` to a command that ends just before this port. Returns whether that was possible.
fn extend_range(command: &mut Command, next: &Command) -> bool {
    let follows = |last: &Port, next: &Port| last.protocol == next.protocol && last.number == next.number - 1;

    match (command, next) {
        (Command::PublishPorts(range), Command::PublishPorts(next)) if range.service == next.service => {
            let ends = range.ports.last().zip(next.ports.first());
            let fits =
                ends.is_some_and(|(last, next)| follows(&last.port, &next.port) && last.addresses == next.addresses);
            if fits {
                range.ports.extend_from_slice(&next.ports);
            }
            fits
        }
        (Command::UnpublishPorts(range), Command::UnpublishPorts(next)) if range.service == next.service => {
            let fits = range.ports.last().zip(next.ports.first()).is_some_and(|(last, next)| follows(last, next));
            if fits {
                range.ports.extend(&next.ports);
            }
            fits
        }
        _ => false,
    }
}
