//! The rows of podman and CNI.

use pontoon_model::object::Placement;
use pontoon_model::owner::Runtime;

use super::*;
use crate::containers::seen::SeenEngine;
use crate::engine::{EngineStep, Orphan, plan};

impl Site {
    /// Starts a container on the first host. The id also names the namespace.
    fn start_with(&mut self, runtime: Runtime, id: &str, name: &str, ports: &[&str]) -> Result<Endpoint, Reason> {
        let request = Request { name: Some(name.into()), ..ANY };
        let Answer::Address(address) = self.step(0, Event::Requested(request)) else { panic!("no address") };

        let new = RuntimeStart {
            runtime,
            start: Start { engine_id: format!("e{}", self.steps), addresses: vec![address], mac: None },
            names: ContainerNames { id: id.into(), name: name.into(), aliases: Vec::new() },
            placement: Placement {
                sandbox: Sandbox { netns: id.into(), key: id.into() },
                ifname: format!("eth{}", self.network.id),
            },
            ports: ports.iter().map(ToString::to_string).collect(),
            service: Default::default(),
            labels: Default::default(),
        };
        let context = self.context(0, &self.world.state);
        match self.tables[0].start_in_runtime(context, self.network.id, new).map_err(|refusal| refusal.reason)? {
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
