//! The commands that the label `pontoon.publish` causes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::port::{HostAddresses, Port};
use pontoon_model::state::State;
use pontoon_model::virtual_service::{PublishPorts, PublishedPort, UnpublishPorts, VirtualService};
use pontoon_proto::ShellCommand;

use super::{Declarations, PUBLISH_LABEL};
use crate::services::projects::port_networks;
use crate::services::warnings::describe;

/// Time for which a port stays published after its last container, unless a running container waits for it.
const PORT_GRACE: Duration = Duration::from_secs(5);
/// Time for which a free port waits for its service on a better network of the container.
const NETWORK_PATIENCE: Duration = Duration::from_secs(10);

/// A port that the label of a container asks for.
pub(super) struct Wish<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) labels: &'a Labels,
    pub(super) service: &'a VirtualService,
    pub(super) port: PublishedPort,
}

impl Wish<'_> {
    fn leads_to(&self, service: &VirtualService, target: u16) -> bool {
        self.service.id == service.id && self.port.target == target
    }
}

impl Declarations {
    /// A published port stays while any container asks for the port.
    pub(super) fn add_ports(&mut self, state: &State, mut wishes: BTreeMap<Port, Vec<Wish<'_>>>) {
        for (service, published) in state.published() {
            let is_met = |wish: &Wish<'_>| wish.leads_to(service, published.target);
            let (met, unmet): (Vec<_>, Vec<_>) = wishes.remove(&published.port).into_iter().flatten().partition(is_met);
            if published.declared && met.is_empty() {
                let ports = [published.port].into();
                let removal = UnpublishPorts { network: service.network, service: service.id, ports, declared: true };
                let grace = if unmet.iter().any(|wish| wish.endpoint.is_up()) { Duration::ZERO } else { PORT_GRACE };
                self.add_port_command(Command::UnpublishPorts(removal), grace);
                continue;
            }
            self.follow_addresses(state, service, published, &met);

            // A container on several networks needs its port on one network only.
            let identity = |wish: &Wish<'_>| (wish.endpoint.node, wish.endpoint.name.clone(), wish.port.target);
            let served: BTreeSet<_> = met.iter().map(identity).collect();
            for wish in unmet.iter().filter(|wish| !served.contains(&identity(wish))) {
                let name = state.full_name(service);
                let cure = match met.first().filter(|_| published.declared) {
                    Some(_) if wish.service.name == service.name && wish.service.id != service.id => {
                        format!("connect the container to the network of {name}")
                    }
                    Some(older) => format!("change the label of {}", describe(state, older.endpoint)),
                    None => format!("run {}", ShellCommand::new("pontoon publish rm").arg(&name).arg(published.port)),
                };
                let text = format!(
                    "label {PUBLISH_LABEL}={} has no effect: service {name} publishes {published}; use another port, or {cure}",
                    wish.port
                );
                self.warn(state, wish.endpoint, Some(wish.service), &text);
            }
        }
        wishes.values().for_each(|wishes| self.add_free_port(state, wishes));
    }

    /// Gives a published port the addresses of its labels. Warns of each label whose addresses do not count.
    fn follow_addresses(
        &mut self,
        state: &State,
        service: &VirtualService,
        published: &PublishedPort,
        met: &[Wish<'_>],
    ) {
        let addresses = if published.declared { wished_addresses(met.iter()) } else { published.addresses.clone() };
        let wanted = PublishedPort { addresses, ..published.clone() };

        let is_overruled = |wish: &&Wish<'_>| {
            !has_wildcard(&wish.port) && (has_wildcard(&wanted) || !wanted.addresses.covers_all(&wish.port.addresses))
        };
        for wish in met.iter().filter(is_overruled) {
            let name = state.full_name(service);
            let cure = match published.declared {
                true => "name an address in the labels of all its containers".to_owned(),
                false => format!("run {}", ShellCommand::new("pontoon publish rm").arg(&name).arg(published.port)),
            };
            let text = format!(
                "label {PUBLISH_LABEL}={} does not decide the port's addresses: service {name} publishes {wanted}; {cure}",
                wish.port
            );
            self.warn(state, wish.endpoint, Some(service), &text);
        }

        if wanted != *published {
            // The address of one host outlasts the replacement of that host's container.
            let loses_host = !has_wildcard(published) && published.addresses.covers_all(&wanted.addresses);
            let change = PublishPorts { network: service.network, service: service.id, ports: vec![wanted] };
            self.add_port_command(Command::PublishPorts(change), if loses_host { PORT_GRACE } else { Duration::ZERO });
        }
    }

    /// Adds the command for one port. A range gets one command, also if ports of the other protocol lie in between.
    fn add_port_command(&mut self, command: Command, delay: Duration) {
        let mut latest = self.commands.iter_mut().rev().take(2).filter(|(_, other)| *other == delay);
        if !latest.any(|(range, _)| extend_range(range, &command)) {
            self.commands.push((command, delay));
        }
    }

    /// A free port goes to the container of the first wish, on its best network.
    fn add_free_port(&mut self, state: &State, wishes: &[Wish<'_>]) {
        let Some(Wish { endpoint, labels, service, port }) = wishes.first() else { return };
        if state.needs_port(port.port) {
            let text = format!("label {PUBLISH_LABEL}={port} has no effect: pontoond needs the port; use another one");
            return self.warn(state, endpoint, Some(service), &text);
        }

        let is_own = |wish: &&Wish<'_>| wish.endpoint.node == endpoint.node && wish.endpoint.name == endpoint.name;
        for (rank, network) in port_networks(state, endpoint, labels).into_iter().enumerate() {
            if let Some(wish) = wishes.iter().filter(is_own).find(|wish| wish.service.network == network.id) {
                let alike = wishes.iter().filter(|other| other.leads_to(wish.service, wish.port.target));
                let ports = vec![PublishedPort { addresses: wished_addresses(alike), ..wish.port.clone() }];
                let publication = PublishPorts { network: network.id, service: wish.service.id, ports };
                let delay = if rank == 0 { Duration::ZERO } else { NETWORK_PATIENCE };
                return self.add_port_command(Command::PublishPorts(publication), delay);
            }
        }
    }
}

/// Returns the addresses of all wishes, because the containers of each host can name that host's address. Beside a running
/// container, a stopped one keeps no port open at all addresses.
fn wished_addresses<'a>(wishes: impl Iterator<Item = &'a Wish<'a>> + Clone) -> HostAddresses {
    let has_running = wishes.clone().any(|wish| wish.endpoint.is_up());
    let counting = wishes.filter(|wish| !has_running || wish.endpoint.is_up() || !has_wildcard(&wish.port));

    counting.map(|wish| wish.port.addresses.clone()).reduce(|all, next| all.union(&next)).unwrap_or_default()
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
            range.ports.extend(next.ports.iter().filter(|_| fits).cloned());
            fits
        }
        (Command::UnpublishPorts(range), Command::UnpublishPorts(next)) if range.service == next.service => {
            let fits = range.ports.last().zip(next.ports.first()).is_some_and(|(last, next)| follows(last, next));
            range.ports.extend(next.ports.iter().filter(|_| fits));
            fits
        }
        _ => false,
    }
}
