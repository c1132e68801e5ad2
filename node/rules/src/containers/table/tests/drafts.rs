//! Networks, services and ports that the second host creates while it is cut off.

use pontoon_model::command::EngineRef;
use pontoon_model::declaration::DraftNetwork;
use pontoon_model::object::{EndpointState, EngineSpec};
use pontoon_model::service::VirtualService;

use super::*;
use crate::containers::takeover::DeadHost;
use crate::features::services::{anticipate_ports, check_ports, declarations, port_losses};

impl Site {
    /// Returns a site whose network is the second host's draft `shop`.
    pub(super) fn with_draft() -> Self {
        let mut site = Self::new(2, "10.0.0.0/24");
        site.draft();
        site
    }

    fn draft(&mut self) {
        let node = self.nodes[1];
        let request = CreateNetwork {
            vni: self.world.state.reserve_vni(node),
            engine: Some(EngineRef { node, id: "new".to_owned() }),
            ..with_subnets("shop", &["10.208.0.0/24"])
        };

        let context = self.context(1, &self.world.state);
        let id = self.tables[1].declare_network(context, DraftNetwork { request, written: EngineSpec::default() });
        self.network = self.view_with_ports(1).networks[&id.unwrap()].clone();
    }

    fn view_with_ports(&self, host: usize) -> State {
        let mut view = self.world.state.clone();
        for report in self.tables[host].unreported(&self.world.state, self.nodes[host]) {
            view.lay_over(&report);
        }

        anticipate_ports(&mut view, self.nodes[host]);
        view
    }

    /// Runs a backend of the service `web` with a published port.
    pub(super) fn serve(&mut self, host: usize) -> Endpoint {
        let id = self.run(host, "web").id;
        let endpoint = self.tables[host].holdings[&self.network.id].row(id).unwrap().endpoint.clone();

        let labels = [("pontoon.service", "web"), ("pontoon.publish", "8080:80")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.step(host, Event::Labelled(Workload::of(&endpoint, labels.into(), false)));
        endpoint
    }

    fn service(&self, host: usize) -> VirtualService {
        self.view_with_ports(host).service_named(self.network.id, "web").unwrap().clone()
    }

    /// Runs the leader's next commands for the labels.
    pub(super) fn lead(&mut self) {
        for (command, _) in declarations(&self.world.state).commands {
            self.world.ok(command);
        }
    }
}

#[test]
fn a_draft_has_the_time_of_its_creation() {
    let site = Site::with_draft();

    assert_eq!(site.tables[1].draft_times(), [(site.network.id, site.world.now)]);
}

#[test]
fn the_log_takes_a_draft_with_the_addresses_that_its_host_uses() {
    let mut site = Site::with_draft();
    let web = site.serve(1);
    let service = site.service(1);

    let open = [service.published[0].port].into();
    let ports = ReportPorts { network: web.network, node: web.node, ifname: "link".into(), open, taken: [].into() };
    let context = Context { random: 999, ..site.context(1, &site.world.state) };
    site.tables[1].declare_link(context, ports).unwrap();
    let before = site.view_with_ports(1);

    assert_eq!(site.report(1), 2);
    let log = &site.world.state;
    assert_eq!(log.check(), []);
    assert_eq!(
        log.networks[&web.network],
        Network { draft: false, created: log.networks[&web.network].created, ..site.network.clone() }
    );
    assert_eq!(log.services[&(web.network, service.id)].addresses, service.addresses);
    assert_eq!(log.endpoints[&web.id].addresses, web.addresses);
    assert_eq!(log.host_links, before.host_links);
    assert!(site.tables[1].holdings[&web.network].declaration().is_empty());
}

#[test]
fn a_draft_keeps_its_containers_beside_a_namesake_until_it_becomes_the_copy() {
    let mut site = Site::with_draft();
    let web = site.serve(1);
    let late = site.next_report(1).unwrap();
    let namesake = site.world.network(named("shop"));

    site.world.refused(Command::ReportContainers(late), Reason::NetworkNameTaken, &["shop"]);
    assert_eq!(site.report(1), 0);
    assert!(site.view_with_ports(1).endpoints.contains_key(&web.id));

    let copy = EngineNetwork { network: namesake.id, node: web.node, id: "new".into(), containers: Vec::new() };
    site.network = namesake;
    site.step(1, Event::Copied(copy, BTreeSet::new()));
    assert!(!site.view_with_ports(1).networks.contains_key(&web.network));
}

#[test]
fn a_draft_leaves_the_view_when_the_log_gives_its_subnet_away() {
    let mut site = Site::with_draft();
    site.serve(1);
    site.world.network(with_subnets("chosen", &["10.208.0.0/16"]));

    assert_eq!(site.view_with_ports(1), site.world.state);
    assert_eq!(site.report(1), 0);
    assert!(!site.tables[1].holdings.contains_key(&site.network.id));
}

#[test]
fn a_removed_draft_never_reaches_the_log() {
    let mut site = Site::with_draft();
    site.step(1, Event::Copied(EngineNetwork::removed(site.network.id, site.nodes[1]), BTreeSet::new()));

    assert_eq!(site.report(1), 0);
}

#[test]
fn a_service_from_both_sides_of_a_cut_keeps_both_addresses() {
    let mut site = Site::new(2, "10.0.0.0/24");
    site.serve(1);
    site.step(1, Event::Shared);
    let second = site.service(1).addresses;

    site.serve(0);
    site.report(0);
    site.lead();
    let first = site.service(0).addresses;

    site.report(1);
    assert_eq!(site.service(0).addresses, first);
    assert_eq!(site.service(0).former_addresses, second);
}

#[test]
fn the_label_of_another_host_opens_no_port_before_the_log() {
    let mut site = Site::new(2, "10.0.0.0/24");
    site.serve(0);
    site.report(0);
    site.lead();

    assert_eq!(site.service(0).published.len(), 1);
    assert_eq!(site.service(1).published, []);
}

#[test]
fn a_renamed_project_gets_the_port_when_its_predecessor_is_gone() {
    let mut site = Site::new(2, "10.0.0.0/24");
    let old = site.serve(1);
    site.report(1);
    site.lead();
    site.lead();

    let old_network = site.network.clone();
    site.draft();
    let new = site.serve(1);
    let holders = |site: &Site| Vec::from_iter(site.view_with_ports(1).published().map(|(service, _)| service.network));
    assert_eq!(holders(&site), [old.network]);

    site.network = old_network;
    site.remove(1, &old);
    assert_eq!(holders(&site), [new.network]);
}

#[test]
fn a_draft_outlasts_the_copy_of_another_network() {
    let mut site = Site::with_draft();
    let draft = site.network.id;
    site.network = site.world.network(named("other"));
    let copy =
        EngineNetwork { network: site.network.id, node: site.nodes[1], id: "other".into(), containers: Vec::new() };
    site.step(1, Event::Copied(copy, BTreeSet::new()));

    assert!(site.view_with_ports(1).networks.contains_key(&draft));
}

#[test]
fn a_drafted_link_is_active_with_a_drawn_mac_and_a_number_from_the_upper_half() {
    for (random, number) in [(1000, 33_768), (40_000, 40_000)] {
        let mut site = pair();
        let old = site.tables[0].clone();
        site.link(random, "8080/tcp").unwrap();

        let draft = site.holding().declaration().link.as_ref().unwrap();
        assert_eq!(draft.link.number, number);
        assert_eq!((draft.endpoint.state, draft.endpoint.mac), (EndpointState::Active, Mac::drawn(random)));
        assert_eq!(site.holding().stock.get(draft.endpoint.addresses[0]), None);
        assert!(site.tables[0].needs_synced_replica(&old));
    }
}

#[test]
fn a_drafted_link_takes_no_address_that_a_user_has_chosen() {
    let mut site = Site::new(2, "10.0.0.0/28");
    let db = site.try_run(0, "db", chosen("10.0.0.2")).unwrap();
    site.fill(0);
    site.remove(0, &db);

    assert_eq!(site.link(999, "8080/tcp").unwrap_err().reason, Reason::NetworkFull);
}

#[test]
fn the_addresses_of_a_merged_draft_are_former_addresses_while_one_of_its_containers_runs() {
    let mut site = Site::with_draft();
    let old = site.serve(1);
    let service = site.service(1);
    let before = site.tables[1].clone();

    site.network = site.world.network(named("shop"));
    let copy = EngineNetwork { network: site.network.id, node: old.node, id: "new".into(), containers: Vec::new() };
    site.step(1, Event::Copied(copy, BTreeSet::new()));
    site.report(1);
    let mut past = PastAddresses::default();
    past.add_removed(&before, &site.tables[1]);

    // The namesake on the draft's own host comes first.
    site.world.ok(site.grant(0, None));
    site.run(0, "web");
    site.report(0);

    let new = site.serve(1);
    site.report(1);
    site.lead();
    let mut view = site.world.state.clone();
    past.lay_over(&mut view, old.node);
    assert_eq!(view.endpoints[&new.id].former_addresses, old.addresses);
    assert_eq!(view.service_named(new.network, "web").unwrap().former_addresses, service.addresses);

    view.networks.get_mut(&new.network).unwrap().subnets[0].cidr = "10.208.0.0/24".parse().unwrap();
    assert_eq!(past.of_drafts(&view, old.node), [], "the network has these addresses itself");

    site.stop(1, &new);
    site.report(1);
    assert_eq!(past.of_drafts(&site.world.state, old.node), []);
}

impl Site {
    /// Runs and reports a backend of the service `web` of a Compose project.
    fn serve_project(&mut self, host: usize, project: &str) -> Endpoint {
        let endpoint = self.serve(host);
        let row = self.tables[host].holdings[&endpoint.network].row(endpoint.id).unwrap();
        let mut workload = row.workload.clone().unwrap();

        workload.labels.insert("com.docker.compose.project".into(), project.into());
        self.step(host, Event::Labelled(workload));
        self.report(host);
        endpoint
    }

    /// Lets the leader follow the labels. Returns the network of each published port.
    fn publishers(&mut self) -> Vec<NetworkId> {
        for _ in 0..3 {
            // A service outlasts its ports by minutes.
            let commands = declarations(&self.world.state).commands.into_iter().map(|(command, _)| command);
            for command in commands.filter(|command| !matches!(command, Command::RemoveService(_))) {
                self.world.ok(command);
            }
        }
        self.world.state.published().map(|(service, _)| service.network).collect()
    }

    /// Returns a site on which the project `old` of the first host has a port.
    fn with_old_project() -> (Self, Endpoint) {
        let mut site = Self::new(2, "10.0.0.0/24");
        let old = site.serve_project(0, "old");
        assert_eq!(site.publishers(), [old.network]);
        (site, old)
    }

    /// Lets a host record and report the ports that its containers have lost. Returns the number of these containers.
    fn record_losses(&mut self, host: usize) -> usize {
        let losses = port_losses(&self.world.state, self.nodes[host]);
        for workload in &losses {
            self.step(host, Event::Labelled(workload.clone()));
        }
        self.report(host);
        losses.len()
    }
}

#[test]
fn a_container_that_runs_without_its_port_never_gets_the_port() {
    let (mut site, old) = Site::with_old_project();
    let old_network = site.network.clone();
    site.draft();
    site.serve_project(1, "staging");
    assert_eq!(site.publishers(), [old.network]);
    assert_eq!([site.record_losses(1), site.record_losses(1)], [1, 0]);

    site.network = old_network;
    assert_eq!(site.record_losses(0), 0);
    site.remove(0, &old);
    site.report(0);
    assert_eq!(site.publishers(), []);

    let warnings = declarations(&site.world.state).warnings;
    assert!(warnings.len() == 1 && warnings[0].text.ends_with("restart the container to publish the port"));
}

#[test]
fn a_takeover_frees_the_port_without_a_majority_and_the_old_host_does_not_get_it_back() {
    let (mut site, old) = Site::with_old_project();
    let old_network = site.network.clone();
    site.draft();
    let new_network = site.network.clone();
    let new = site.serve(1);

    let refusal = |site: &Site| {
        let view = site.view_with_ports(1);
        check_ports(&view, &view.endpoints[&new.id], false).refusal
    };
    assert!(refusal(&site).unwrap().cure.contains("`pontoon node takeover n1`"));

    let state = &site.world.state;
    let takeovers = DeadHost::new(state, new.node, &state.nodes[&old.node]).takeovers(&[], true, None).unwrap();
    let context = site.context(1, &site.world.state);
    site.tables[1].take_over(context, &takeovers);
    assert_eq!(refusal(&site), None);

    let open = ["8080/tcp".parse().unwrap()].into();
    let ports = ReportPorts { network: new.network, node: new.node, ifname: "link".into(), open, taken: [].into() };
    let context = site.context(1, &site.world.state);
    site.tables[1].declare_link(context, ports).unwrap();

    // The old host boots, and its container starts with another address before the log has the takeover.
    site.network = old_network.clone();
    site.stop(0, &old);
    site.serve_project(0, "old");

    for network in [new_network, old_network] {
        site.network = network;
        site.report(1);
    }
    assert_eq!(port_losses(&site.world.state, new.node), []);
    assert_eq!(site.publishers(), [new.network]);
    assert_eq!(site.record_losses(0), 1);
}

#[test]
fn a_takeover_leaves_the_containers_alone_whose_port_the_taker_has_too() {
    let (mut site, old) = Site::with_old_project();
    let new = site.serve_project(1, "old");

    let state = &site.world.state;
    assert_eq!(DeadHost::new(state, new.node, &state.nodes[&old.node]).takeovers(&[], true, None), Ok(Vec::new()));
}
