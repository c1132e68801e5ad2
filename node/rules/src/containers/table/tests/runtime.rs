//! The rows of podman and CNI.

use pontoon_model::level::RUNTIMES;
use pontoon_model::object::{Labels, Placement};
use pontoon_model::owner::Runtime;

use super::*;
use crate::containers::details::{ContainerDetails, Details};
use crate::containers::runtime::{ContainerRecord, Records, detail_changes};
use crate::containers::seen::SeenEngine;
use crate::engine::{EngineStep, Orphan, plan};

impl Site {
    /// Starts a container on the first host. The id also names the namespace.
    fn start_with(&mut self, runtime: Runtime, id: &str, name: &str, ports: &[&str]) -> Result<Endpoint, Reason> {
        self.try_start(runtime, id, name, ports).map_err(|refusal| refusal.reason)
    }

    fn try_start(&mut self, runtime: Runtime, id: &str, name: &str, ports: &[&str]) -> Result<Endpoint, Rejection> {
        let request = Request { name: Some(name.into()), ..ANY };
        let Answer::Address(address) = self.step(0, Event::Requested(request)) else { panic!("no address") };

        let new = RuntimeStart {
            runtime,
            start: Start { engine_id: format!("e{}", self.steps), addresses: vec![address], mac: None },
            names: ContainerNames { id: id.into(), name: name.into(), aliases: Vec::new() },
            placement: Placement {
                sandbox: Sandbox { netns: id.into(), key: id.into() },
                ifname: format!("eth{}", self.network.id.0 % 100),
            },
            ports: ports.iter().map(ToString::to_string).collect(),
            service: Default::default(),
            labels: Default::default(),
        };
        let context = self.context(0, &self.world.state);
        match self.tables[0].start_in_runtime(context, self.network.id, new)? {
            Answer::Endpoint(endpoint) => Ok(*endpoint),
            other => panic!("{other:?}"),
        }
    }

    fn block_request(&mut self) -> Option<ReportContainers> {
        self.step(0, Event::Replicated);
        self.tables[0].block_request(self.context(0, &self.world.state), self.network.id)
    }

    /// Goes on with a network that no Docker has.
    fn switch_network(&mut self) {
        self.network = self.world.network(with_subnets("other", &["10.0.1.0/24"]));
        let request = self.block_request().unwrap();
        self.world.ok(Command::ReportContainers(request));
    }
}

#[test]
fn a_host_without_docker_gets_its_block_with_one_write() {
    let mut site = pair();
    site.switch_network();

    assert_eq!(site.block_request(), None);
    assert_eq!(site.report(0), 0);
    site.start_with(Runtime::Cni, "a", "web", &[]).unwrap();
}

#[test]
fn only_podman_keeps_a_stopped_row_and_each_name_gets_its_address_back() {
    for (runtime, rows) in [(Runtime::Podman, 1), (Runtime::Cni, 0)] {
        let mut site = pair();
        let first = site.start_with(runtime, "a", "web", &[]).unwrap();
        site.report(0);
        assert_eq!(site.world.state.endpoints[&first.id].runtime, Some(runtime));

        site.stop(0, &first);
        site.report(0);
        assert_eq!(site.world.state.endpoints.len(), rows);
        assert_eq!(site.start_with(runtime, "b", "web", &[]).unwrap().addresses, first.addresses);
    }
}

#[test]
fn no_engine_takes_the_name_of_another_engine_s_running_container() {
    let mut site = pair();
    site.run(0, "db");
    assert_eq!(site.start_with(Runtime::Podman, "a", "db", &[]), Err(Reason::EndpointNameTaken));

    let web = site.start_with(Runtime::Cni, "b", "web", &[]).unwrap();
    assert_eq!(site.start_with(Runtime::Cni, "c", "web", &[]), Err(Reason::EndpointNameTaken));
    site.run(0, "web");
    site.report(0);
    assert_eq!(site.world.state.endpoints[&web.id].name, "web");
}

#[test]
fn a_container_has_one_way_out_and_its_ports_on_all_networks() {
    let mut site = pair();
    let first = site.start_with(Runtime::Podman, "a", "web", &["0.0.0.0:80-81->80-81/tcp"]).unwrap();
    site.switch_network();
    let second = site.start_with(Runtime::Podman, "a", "web", &["0.0.0.0:80-81->80-81/tcp"]).unwrap();

    assert_eq!(site.start_with(Runtime::Cni, "b", "db", &["127.0.0.1:81->80/tcp"]), Err(Reason::PortTaken));
    let other = site.start_with(Runtime::Cni, "b", "db", &["127.0.0.1:81->80/udp"]).unwrap();
    assert_eq!([first.egress_host, second.egress_host, other.egress_host], [Some(2), Some(2), Some(3)]);
}

#[test]
fn the_scan_of_docker_ends_no_row_of_podman() {
    let mut site = pair();
    site.start_with(Runtime::Podman, "a", "web", &[]).unwrap();
    let stopped = site.start_with(Runtime::Podman, "b", "db", &[]).unwrap();
    site.stop(0, &stopped);
    site.report(0);

    let planned = plan(&site.world.state, site.nodes[0], &SeenEngine::default());
    assert!(!planned.steps.iter().any(|step| matches!(step, EngineStep::Forget { .. })), "{planned:?}");
    assert!(!planned.orphans.iter().any(|orphan| matches!(orphan, Orphan::Endpoint(..))), "{planned:?}");
}

#[test]
fn the_request_for_a_block_waits_until_each_node_knows_runtimes() {
    let mut site = pair();
    site.network = site.world.network(named("other"));
    assert!(site.block_request().unwrap().has_runtime);

    site.world = site.world.at_level(RUNTIMES - 1);
    assert_eq!(site.block_request(), None);
}

#[test]
fn a_container_starts_on_a_network_that_the_log_lacks() {
    // The host with the draft becomes the first host.
    let mut site = Site::with_draft();
    site.nodes.reverse();
    site.tables.reverse();

    assert_eq!(site.start_with(Runtime::Podman, "a", "web", &[]).unwrap().addresses, [ip("10.208.0.128")]);
}

#[test]
fn a_full_gateway_bridge_refuses_a_container_by_its_name() {
    let mut site = pair();
    let node = site.world.state.nodes.get_mut(&site.nodes[0]).unwrap();
    node.egress_subnets = vec!["172.18.0.0/30".parse().unwrap()];
    site.start_with(Runtime::Cni, "a", "web", &[]).unwrap();

    let refusal = site.try_start(Runtime::Cni, "b", "db", &[]).unwrap_err();
    assert_eq!(refusal.message, "the gateway bridge of node n1 has no free address for container db");
}

#[test]
fn a_container_gets_no_port_that_its_host_has_opened_for_a_service() {
    for (open, wanted, refusal) in [
        ("8080/tcp", "0.0.0.0:8080->80/tcp", Some(Reason::PortTaken)),
        ("8080/tcp", "192.168.140.1:8080->80/tcp", Some(Reason::PortTaken)),
        ("8080/tcp", "0.0.0.0:8081->80/tcp", None),
        ("9090/tcp", "0.0.0.0:8080->80/tcp", None),
    ] {
        let mut site = Site::new(1, "10.0.0.0/28");
        site.serve(0);
        site.report(0);
        site.lead();
        site.lead();
        site.link(999, open).unwrap();

        assert_eq!(site.start_with(Runtime::Cni, "a", "db", &[wanted]).err(), refusal, "{open} {wanted}");
    }
}

#[test]
fn the_details_follow_the_rows_of_a_runtime_and_leave_docker_s_containers_alone() {
    let mut site = pair();
    let web = site.start_with(Runtime::Podman, "a", "web", &[]).unwrap();
    let given = Labels::from([("pontoon.service".into(), "web".into())]);
    let mut record = ContainerRecord::new([("pontoon.publish".into(), "22".into())].into(), "nginx".into(), None);
    record.add_labels(given.clone());
    let records = Records::from([("a".into(), Arc::new(record))]);
    let changes = |site: &Site, known: &Details| detail_changes(known, &site.world.state, &site.tables[0], &records);

    let mut details = Details::default();
    details.apply([("of-docker".into(), Some(ContainerDetails::default()))].into());
    details.update(changes(&site, &details));
    assert!(details.containers()["a"].is_running);
    assert_eq!(details.container_on(&web).unwrap().labels.effective, given);
    assert_eq!(changes(&site, &details), [].into());

    site.stop(0, &web);
    let stopped = ContainerDetails { name: "web".into(), runtime: Some(Runtime::Podman), ..Default::default() };
    assert_eq!(changes(&site, &details), [("a".into(), Some(stopped))].into());

    site.remove(0, &web);
    assert_eq!(changes(&site, &details), [("a".into(), None)].into());
}

#[test]
fn the_labels_of_a_row_stand_in_for_a_lost_record() {
    let web = pair().start_with(Runtime::Cni, "a", "web", &[]).unwrap();
    let labels = Labels::from([("pontoon.service".into(), "web".into())]);
    let row = Row { workload: Some(Workload::of(&web, labels.clone(), false)), ..Row::of(web) };

    let expected = ContainerRecord { labels, is_partial: true, ..Default::default() };
    assert_eq!(*ContainerRecord::of(&row, &Records::new()), expected);
}
