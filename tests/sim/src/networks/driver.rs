//! The driver's answers about pools and networks, as in `ipam.rs` and `network.rs` of `node/src/docker`.

use ipnet::IpNet;
use pontoon_rules::engine::networks::{NetworkAnswer, NetworkEvent, NewNetwork, PoolMeaning, PoolRequest, PoolSource};
use pontoon_rules::engine::{Creation, Removal, SeenNetwork, placeholder_of, removal_command, survives_prune};
use pontoon_store::model::command::{ClaimSubnet, Command, CreateNetwork, EngineRef, Outcome, WantedSubnet};
use pontoon_store::model::declaration::DraftNetwork;
use pontoon_store::model::id::{NetworkId, Vni};
use pontoon_store::model::object::{EngineSpec, Family, Labels, Network};
use pontoon_store::model::rejection::Reason;

use super::engine::pool_of;
use super::host::{Failure, Host, Turn};

impl Turn<'_> {
    /// Returns the pool for a new network. `cidr`: the subnet that the user has named.
    pub(super) fn request_pool(&mut self, cidr: Option<IpNet>) -> Result<IpNet, Failure> {
        if let Some(known) = cidr.filter(|cidr| self.needs_no_claim(*cidr)) {
            return Ok(known);
        }

        let claim = ClaimSubnet { node: self.host.node, family: Family::V4, cidr, ip_range: None };
        match self.report_routes().and_then(|()| self.propose(Command::ClaimSubnet(claim))) {
            Ok(Outcome::Claim(claim)) => {
                let source = if cidr.is_some() { PoolSource::Given } else { PoolSource::Chosen };
                self.record_network(NetworkEvent::Offered(claim.cidr, source));
                Ok(claim.cidr)
            }
            Ok(other) => unreachable!("a claim has the outcome {other:?}"),
            Err(Failure::Unanswered) if cidr.is_none() => self.local_pool(),
            Err(failure) => Err(failure),
        }
    }

    fn needs_no_claim(&mut self, cidr: IpNet) -> bool {
        self.host.view().network_with_subnet(cidr).is_some() || matches!(self.meaning(cidr), PoolMeaning::Network(_))
    }

    fn local_pool(&mut self) -> Result<IpNet, Failure> {
        let random = self.world.rng.below(1 << 32) as u32;
        let request = PoolRequest { family: Family::V4, prefix: None, routes: Vec::new(), random };

        match self.record_network(NetworkEvent::Requested(request)) {
            NetworkAnswer::Pool(pool) => Ok(pool),
            _ => Err(Failure::Driver("the host has no reserve".to_owned())),
        }
    }

    pub(super) fn release_pool(&mut self, cidr: IpNet) {
        let answer = self.record_network(NetworkEvent::Released(cidr));

        if answer == NetworkAnswer::Unclaimed && self.host.view().network_with_subnet(cidr).is_none() {
            // After a failure, the claim expires.
            let _ = self.propose(Command::ReleaseClaim { node: self.host.node, cidr });
        }
    }

    /// Begins a user's network. The driver does not learn the name.
    pub(super) fn create_network(&mut self, id: &str, pool: IpNet, vni: Option<Vni>) -> Result<(), Failure> {
        if self.with_rows(|rows, context| rows.with_false_pool(context, pool).is_some()) {
            return Err(Failure::Driver(format!("the engine keeps {pool} for another network")));
        }

        let source = self.host.rows.source_of(pool);
        let is_local = source == PoolSource::Local;
        let mut wanted = CreateNetwork {
            name: id.to_owned(),
            subnets: vec![WantedSubnet { cidr: pool, gateway: None, ip_range: None }],
            vni,
            engine: Some(EngineRef { node: self.host.node, id: id.to_owned() }),
            ..CreateNetwork::default()
        };
        let mut settings = wanted.clone();
        settings.subnets.retain(|_| source == PoolSource::Given);

        let original = self.original_of(&settings);
        if let Some(original) = &original {
            let creation = Creation { request: &settings, labels: &Labels::new(), written: &EngineSpec::default() };
            creation.amend(&self.host.view(), original)?;
            wanted.subnets.retain(|_| source == PoolSource::Chosen);
            wanted.vni = None;
        } else if is_local {
            self.check_local(&wanted)?;
        }

        let needs_log = !is_local && !wanted.subnets.is_empty();
        let new = NewNetwork::requested((&settings).into(), is_local).with_original(original.map(|found| found.id));
        let new = if needs_log { new } else { new.as_copy() };
        self.record_network(NetworkEvent::Created(id.to_owned(), vec![pool], new));

        if needs_log { self.propose_or_go_on_alone(id, Command::CreateNetwork(wanted)) } else { Ok(()) }
    }

    fn check_local(&self, wanted: &CreateNetwork) -> Result<(), Failure> {
        if wanted.vni.is_some() {
            return Err(Failure::Unanswered);
        }

        match self.host.view().check_draft(&DraftNetwork { request: wanted.clone(), written: EngineSpec::default() }) {
            Err(refusal) if refusal.reason != Reason::SubnetOverlap => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Returns the network with a requested subnet or the requested VNI, if the engine lacks the network.
    fn original_of(&mut self, wanted: &CreateNetwork) -> Option<Network> {
        self.with_rows(|rows, context| {
            let by_subnet = wanted.subnets.iter().find_map(|subnet| context.view.network_with_subnet(subnet.cidr));
            let by_vni = context.view.networks.values().find(|network| Some(network.vni) == wanted.vni);
            by_subnet.or(by_vni).filter(|found| !found.provisional && !rows.has_copy(context, found.id)).cloned()
        })
    }

    /// Writes a command of a creation. Without an answer, the host finishes the creation itself if it can.
    pub(super) fn propose_or_go_on_alone(&mut self, id: &str, command: Command) -> Result<(), Failure> {
        match self.propose(command) {
            Err(Failure::Unanswered) if self.with_rows(|rows, context| rows.may_become_draft(context, id)) => {
                self.record_network(NetworkEvent::Unanswered(id.to_owned()));
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Removes a network from the engine. The engine ignores the driver's failures.
    pub(super) fn remove_network(&mut self, network: &SeenNetwork, removal: Removal) {
        let id = &network.id;
        self.event(format_args!("the engine removes {} ({removal:?})", network.name));
        self.release_pool(pool_of(network));
        self.record_network(NetworkEvent::Removing(id.clone()));

        let _ = self.remove_copy(id, removal);
        self.host.engine.networks.retain(|other| other.id != *id);
        self.record_network(NetworkEvent::RemovalAnswered(id.clone()));

        if let Some(placeholder) = placeholder_of(&self.host.view(), self.host.node, id) {
            let _ = self.propose(Command::RemoveNetwork { network: placeholder.id });
        }
    }

    fn remove_copy(&mut self, id: &str, removal: Removal) -> Result<(), Failure> {
        let Some(network) = self.host.network_of(id) else { return Ok(()) };

        if !network.draft && !network.provisional {
            self.record_network(NetworkEvent::Vacated(id.to_owned(), network.id, removal));
        }
        if !network.draft && self.remove_from_cluster(&network, removal) {
            self.world.record.count("removed networks");
            return Ok(());
        }
        self.forget_copy(network.id)
    }

    /// Returns whether the log has removed the network.
    fn remove_from_cluster(&mut self, network: &Network, removal: Removal) -> bool {
        if self.refresh().is_err() || self.world.hosts.iter().any(|other| self.may_use_unseen(other, network.id)) {
            return false;
        }
        if removal == Removal::Pruned && survives_prune(&self.host.view(), self.host.node, network, self.world.now) {
            return false;
        }

        // The driver waits until the log knows that the containers are gone.
        self.sync();
        self.report();
        self.propose(removal_command(&self.host.replica, network.id)).is_ok()
    }

    /// Returns whether another host has a block, and cannot confirm that the log has all its containers.
    fn may_use_unseen(&self, other: &Host, network: NetworkId) -> bool {
        let reports = other.table.unreported(&other.replica, other.node);
        let has_news = reports.iter().any(|report| report.network == network && report.changes_containers());

        self.host.replica.block_holders(network).any(|holder| holder == other.node) && (other.is_cut_off || has_news)
    }
}
