//! Drafts: the networks, services and host links that this node has created while the log takes no report. The table
//! decides on a replica that has them already, and declares them in its next report.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::declaration::{Declaration, DraftLink, DraftNetwork};
use pontoon_model::host_link::{HostLink, ReportPorts};
use pontoon_model::id::{Mac, NetworkId, ServiceId};
use pontoon_model::level::DECLARATIONS;
use pontoon_model::object::{Endpoint, EndpointState, EngineNetwork, Family, Placement, Sandbox};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::report::Row;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use super::{Context, Holding, Step, Table};
use crate::containers::compose;
use crate::containers::labels::meaning::{parse, selector_of_service};

/// Lowest number that a node draws for a host link. The log gives numbers from 1 upwards.
const FIRST_DRAWN_LINK: u16 = 1 << 15;

impl Table {
    /// Adds a network that the log lacks, and returns its id.
    ///
    /// # Errors
    ///
    /// The log would refuse the network.
    pub fn declare_network(&mut self, context: Context<'_>, draft: DraftNetwork) -> Result<NetworkId, Rejection> {
        context.replica.check_draft(&draft)?;

        let network = NetworkId::drawn(context.random);
        let copy = draft.request.engine.clone().map(|engine| {
            Arc::new(EngineNetwork { network, node: engine.node, id: engine.id, containers: Vec::new() })
        });
        let declaration = Arc::new(Declaration { network: Some(draft), ..Declaration::default() });

        // No start must wait for a report.
        let mut holding = Holding { copy, declaration, ..Holding::default() };
        holding.stock.is_shared = true;
        holding.stock.drafted = Some(context.now.0);

        self.holdings.insert(network, Arc::new(holding));
        self.follow(context, network);
        Ok(network)
    }

    /// Returns the creation times of the networks that are drafts. A view would give them the time of the log's last entry.
    #[doc(hidden)]
    pub fn draft_times(&self) -> Vec<(NetworkId, Timestamp)> {
        let drafts = self.holdings.iter().filter(|(_, holding)| holding.declaration.network.is_some());
        drafts.filter_map(|(network, holding)| Some((*network, Timestamp(holding.stock.drafted?)))).collect()
    }

    /// Records the ports of this node's host link, and creates the link if necessary.
    ///
    /// # Errors
    ///
    /// The network is gone, or the node has no address for a new link.
    pub fn declare_link(&mut self, context: Context<'_>, ports: ReportPorts) -> Result<(), Rejection> {
        let replica = self.follow(context, ports.network);
        self.change(Context { replica: &replica, ..context }, ports.network, |step| step.declare_link(ports))
    }

    /// Forgets the drafts of a network that the replica has, or can no longer get. Returns the replica with the others.
    pub(super) fn with_drafts<'a>(
        &mut self,
        replica: Cow<'a, State>,
        context: Context<'_>,
        network: NetworkId,
    ) -> Cow<'a, State> {
        let Some(holding) = self.holdings.get_mut(&network) else { return replica };
        let awaited = replica.awaited(network, context.me, &holding.declaration);

        if holding.is_known_to(context) && awaited != *holding.declaration {
            let is_lost = holding.declaration.network.is_some() && !replica.networks.contains_key(&network);
            let holding = Arc::make_mut(holding);
            holding.declaration = Arc::new(awaited.clone());

            // An older replica would show the addresses of the forgotten drafts as unused.
            holding.stock.index = replica.applied_index.0;

            // The containers need no warning: the sync loop declares the network again, and moves them.
            if is_lost {
                self.holdings.remove(&network);
            }
        }
        State::with_declaration(replica, network, context.me, &awaited)
    }

    /// Removes a draft that the engine has removed, or that becomes the copy of another network. Returns the draft's id.
    pub(super) fn withdraw_draft(&mut self, copy: &EngineNetwork) -> Option<NetworkId> {
        let drafts = self.holdings.values().filter(|holding| holding.declaration.network.is_some());
        let is_replaced =
            |own: &&EngineNetwork| if own.network == copy.network { copy.is_removed() } else { own.id == copy.id };

        let draft = drafts.filter_map(|holding| holding.copy.as_deref()).find(is_replaced)?.network;
        self.holdings.remove(&draft);
        Some(draft)
    }
}

impl Holding {
    /// Returns the objects of this node that the log may lack.
    pub fn declaration(&self) -> &Declaration {
        &self.declaration
    }

    /// Returns whether this node creates the services and ports of its labels itself, because the log takes no report.
    pub fn declares(&self, replica: &State) -> bool {
        replica.has_level(DECLARATIONS) && (self.stock.is_shared || !self.declaration.is_empty())
    }
}

impl Step<'_> {
    /// Creates the missing services that the labels of this node's containers name.
    pub(super) fn declare_services(&mut self) {
        let Context { replica, now, random, .. } = self.context;
        if !self.holding.declares(replica) {
            return;
        }

        let names = self.holding.rows().filter_map(service_of);
        let missing = names.filter(|name| replica.service_named(self.network.id, name).is_none());
        let missing: BTreeSet<String> = missing.map(str::to_owned).collect();

        for name in missing {
            // The leader creates the service later.
            let Some(addresses) = self.take_unused_addresses() else { return };

            let services = &mut Arc::make_mut(&mut self.holding.declaration).services;
            services.push(VirtualService {
                id: ServiceId::drawn(random.wrapping_add(services.len() as u64)),
                network: self.network.id,
                selector: selector_of_service(&name),
                name: name.to_ascii_lowercase(),
                addresses,
                sticky: false,
                declared: true,
                published: Vec::new(),
                drained: Vec::new(),
                created: now,
                former_addresses: Vec::new(),
            });
        }
    }

    fn declare_link(&mut self, ports: ReportPorts) -> Result<(), Rejection> {
        let ReportPorts { network, node, ifname, open, taken } = ports;
        let Context { replica, random, .. } = self.context;

        let known = replica.host_links.get(&(network, node));
        let endpoint = match known.and_then(|link| replica.endpoints.get(&link.endpoint)) {
            Some(endpoint) => endpoint.clone(),
            None => self.new_link_endpoint(ifname)?,
        };

        let number = known.map_or(FIRST_DRAWN_LINK | random as u16, |link| link.number);
        let link = HostLink { network, node, endpoint: endpoint.id, number, exposure: None, open, taken };
        Arc::make_mut(&mut self.holding.declaration).link = Some(DraftLink { link, endpoint });
        Ok(())
    }

    fn new_link_endpoint(&mut self, ifname: String) -> Result<Endpoint, Rejection> {
        let addresses = self.take_unused_addresses().ok_or_else(|| {
            let message = format!("this host has no unused address of network {}", self.network.name);
            Rejection::new(Reason::NetworkFull, message, "the ports open when pontoon status shows a leader")
        })?;

        // An absent host may know the usual MAC as that of the address's last holder.
        Ok(Endpoint {
            state: EndpointState::Active,
            mac: Mac::drawn(self.context.random),
            placement: Some(Placement { sandbox: Sandbox::host(), ifname }),
            ..self.new_endpoint(HostLink::endpoint_name(self.node_name()), addresses)
        })
    }

    /// Takes one address of each subnet out of the stock.
    fn take_unused_addresses(&mut self) -> Option<Vec<IpAddr>> {
        let families = self.network.subnets.iter().map(|subnet| Family::of(subnet.cidr.addr()));
        let addresses: Vec<IpAddr> = families.map(|family| self.unused_address(family)).collect::<Option<_>>()?;

        self.holding.stock.free.retain(|free| !addresses.contains(&free.address));
        Some(addresses)
    }

    /// Returns the address that containers need least. The log gets a declaration before the rows, so the address must be
    /// unused there too.
    fn unused_address(&self, family: Family) -> Option<IpAddr> {
        let block = self.context.replica.blocks.get(&(self.network.id, self.context.me))?;
        let stock = &self.holding.stock;
        let is_usable = |address: &IpAddr| {
            block.addresses.contains(address) && !stock.chosen.contains(address) && self.is_assignable(*address, family)
        };

        let needs = self.holding.needs(self.context, self.network.id);
        let usable = stock.free.iter().rev().filter(|free| is_usable(&free.address));
        usable.min_by_key(|free| (needs.get(&free.address), free.last.is_some())).map(|free| free.address)
    }
}

/// Returns the name of the service that a container's labels declare.
fn service_of(row: &Row) -> Option<&str> {
    let labels = &row.workload.as_ref()?.labels;
    parse(labels).service.filter(|_| !compose::is_job(&row.endpoint.aliases, labels))
}
