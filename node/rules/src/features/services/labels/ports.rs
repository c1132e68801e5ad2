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
use crate::containers::compose::project;
use crate::containers::declarations::Comparison;
use crate::containers::labels::keys::PUBLISH_LABEL;
use crate::containers::workloads::describe;
use crate::features::services::projects::port_networks;

/// Time for which a port stays published after its last container, unless a running container waits for it.
const PORT_GRACE: Duration = Duration::from_secs(5);
/// Time for which a free port waits for its service on a better network of the container.
const BETTER_NETWORK_TIMEOUT: Duration = Duration::from_secs(10);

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

    /// Returns whether one of the `others` comes from this project under a new name, and takes the port over.
    fn gives_way(&self, state: &State, others: &[Self], dead: &BTreeSet<NodeId>) -> bool {
        let is_renamed = |new: &&Self| {
            new.service.name == self.service.name
                && new.service.network != self.service.network
                && project(new.labels) != project(self.labels)
        };
        let runs = |new: &&Self| new.endpoint.is_up() && !dead.contains(&new.endpoint.node);

        // The log learns of a takeover without a majority when the old host is back, and the open port is the evidence.
        // The old host's link still has the port too, so only the younger service counts.
        let has_taken_over = |new: &Self| {
            let link = state.host_links.get(&(new.service.network, new.endpoint.node));
            link.is_some_and(|link| link.open.contains(&new.port.port))
                && (new.service.created, new.service.id) > (self.service.created, self.service.id)
        };

        others
            .iter()
            .filter(is_renamed)
            .filter(runs)
            .any(|new| dead.contains(&self.endpoint.node) || has_taken_over(new))
    }
}

/// The reason why adjacent ports of a container do not get their wish.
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
    fn add(&mut self, wish: &Wish<'a>, notice: Notice) {
        let Wish { endpoint, service, .. } = *wish;
        let port = wish.port.port;

        // A problem of the preceding port grows into a range, and keeps its notice.
        let preceding = self.0.remove(&(Port { number: port.number - 1, ..port }, endpoint.id));
        self.0.insert((port, endpoint.id), preceding.unwrap_or(Problem { endpoint, service, first: port, notice }));
    }

    /// Adds the wishes that conflict with a published port. `met`: the wishes that the port fulfils.
    fn add_conflicts(
        &mut self,
        state: &State,
        service: &VirtualService,
        published: &PublishedPort,
        met: &[Wish<'a>],
        unmet: &[Wish<'a>],
    ) {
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

            let notice = Notice::new(
                format!("label {PUBLISH_LABEL}={} has no effect: service {name} publishes {published}", wish.port),
                format!("use another port, or {cure}"),
            );
            self.add(wish, notice);
        }
    }
}

impl Comparison {
    /// Adds the commands and warnings for all ports. A published port stays while any container asks for the port,
    /// unless a renamed project has taken over from a `dead` host.
    pub(super) fn add_ports(
        &mut self,
        state: &State,
        mut wishes: BTreeMap<Port, Vec<Wish<'_>>>,
        dead: &BTreeSet<NodeId>,
    ) {
        let mut problems = Problems::default();

        for (service, published) in state.published() {
            let is_met = |wish: &Wish<'_>| wish.leads_to(service, published.target);
            let (met, unmet): (Vec<_>, Vec<_>) = wishes.remove(&published.port).into_iter().flatten().partition(is_met);

            if published.declared && met.iter().all(|wish| wish.gives_way(state, &unmet, dead)) {
                let ports = [published.port].into();
                let removal = UnpublishPorts { network: service.network, service: service.id, ports, declared: true };
                let grace = if unmet.iter().any(|wish| wish.endpoint.is_up()) { Duration::ZERO } else { PORT_GRACE };
                self.add_port_command(Command::UnpublishPorts(removal), grace);
                continue;
            }

            self.follow_addresses(state, service, published, &met, &mut problems);
            problems.add_conflicts(state, service, published, &met, &unmet);
        }

        // Only the wishes for ports that no service publishes are left.
        for wishes in wishes.values() {
            self.add_free_port(state, wishes, dead);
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
        met: &[Wish<'a>],
        problems: &mut Problems<'a>,
    ) {
        let follows_labels = published.declared && met.iter().any(|wish| wish.endpoint.is_up());
        let addresses = if follows_labels { wished_addresses(met.iter()) } else { published.addresses.clone() };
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

            let notice = Notice::new(
                format!(
                    "label {PUBLISH_LABEL}={} does not decide the port's addresses: service {name} publishes \
                     {wanted}",
                    wish.port
                ),
                cure,
            );
            problems.add(wish, notice);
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

    /// Gives a free port to the container of the first wish that does not give way, on its best network.
    fn add_free_port(&mut self, state: &State, wishes: &[Wish<'_>], dead: &BTreeSet<NodeId>) {
        let first = wishes.iter().find(|wish| !wish.gives_way(state, wishes, dead));
        let Some(Wish { endpoint, labels, service, port }) = first else { return };
        if state.needs_port(port.port) {
            let notice = Notice::new(
                format!("label {PUBLISH_LABEL}={port} has no effect: pontoond needs the port"),
                "use another one",
            );
            return self.warn(state, endpoint, Some(service), notice);
        }

        let is_own = |wish: &&Wish<'_>| wish.endpoint.node == endpoint.node && wish.endpoint.name == endpoint.name;
        for (rank, network) in port_networks(state, endpoint, labels).into_iter().enumerate() {
            let Some(wish) = wishes.iter().filter(is_own).find(|wish| wish.service.network == network.id) else {
                continue;
            };

            let alike = wishes.iter().filter(|other| other.leads_to(wish.service, wish.port.target));
            let ports = vec![PublishedPort { addresses: wished_addresses(alike), ..wish.port.clone() }];
            let publication = PublishPorts { network: network.id, service: wish.service.id, ports };

            let delay = if rank == 0 { Duration::ZERO } else { BETTER_NETWORK_TIMEOUT };
            return self.add_port_command(Command::PublishPorts(publication), delay);
        }
    }
}

/// Returns the addresses of all wishes, because the containers of each host can name that host's address. A stopped
/// container must not open a running one. So a stopped container keeps only its named addresses, and only on a host
/// without a running container.
fn wished_addresses<'a>(wishes: impl Iterator<Item = &'a Wish<'a>> + Clone) -> HostAddresses {
    let running_hosts: BTreeSet<NodeId> =
        wishes.clone().filter(|wish| wish.endpoint.is_up()).map(|wish| wish.endpoint.node).collect();

    let counts_while_stopped = |wish: &Wish<'_>| {
        running_hosts.is_empty() || !running_hosts.contains(&wish.endpoint.node) && !has_wildcard(&wish.port)
    };
    let counting = wishes.filter(|wish| wish.endpoint.is_up() || counts_while_stopped(wish));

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
