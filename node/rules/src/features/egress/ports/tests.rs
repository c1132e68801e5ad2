use pontoon_model::id::{EndpointId, NetworkId, NodeId, RuleId};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Endpoint, EndpointState};
use pontoon_model::owner::Runtime;
use pontoon_model::policy::{Peers, PolicyRule, Target, Traffic};
use pontoon_model::state::State;

use super::*;
use crate::containers::seen::{NetworkKind, Observation, SeenAttachment, SeenContainer, SeenNetwork};
use crate::dataplane::naming::KernelNames;
use crate::fixtures;

/// A host with the enforced network 1 and the open network 2.
#[derive(Default)]
struct Host {
    state: State,
    seen: SeenPorts,
    engine: SeenEngine,
    bindings: Bindings,
    now: Timestamp,
}

fn sender(host: u8, is_confirmed: bool) -> Sender {
    Sender { mac: [2, 0, 0, 0, 0, host], addresses: vec![[172, 18, 0, host].into()], is_confirmed }
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

impl Host {
    fn new() -> Self {
        let networks = vec![fixtures::network(1, false, false), fixtures::network(2, false, false)];
        let mut host = Self { state: fixtures::state(networks, Vec::new()), ..Self::default() };
        host.set_mode("enforce");
        host
    }

    fn set_mode(&mut self, mode: &str) {
        let network = self.state.networks.get_mut(&NetworkId(1)).unwrap();
        network.labels.insert(PolicyMode::EGRESS_LABEL.into(), mode.into());
    }

    fn add(&mut self, endpoint: Endpoint) {
        self.state.endpoints.insert(endpoint.id, endpoint);
        self.state.reindex();
    }

    fn join(&mut self, id: u64, network: u64, place: u64) {
        let plain = fixtures::endpoint(id, &self.state.networks[&NetworkId(network)], 1, place, None);
        self.add(Endpoint { engine_id: Some(format!("e{id}")), container_id: Some(format!("c{place}")), ..plain });
    }

    fn stop(&mut self, id: u64) {
        self.add(Endpoint { state: EndpointState::Stopped, ..self.state.endpoints[&EndpointId(id)].clone() });
    }

    fn port(&mut self, name: &str, place: Option<u64>, address: Option<u8>) {
        let netns = place.map(|place| fixtures::sandbox(place).netns);
        self.seen.docker.insert(name.into(), SeenPort { netns, sender: address.map(|host| sender(host, false)) });
    }

    fn containers(&self) -> HostContainers {
        let node = &self.state.nodes[&NodeId(1)];
        let joined = |own: &Endpoint| self.bindings.netns_of(own.engine_id.as_ref()?).cloned();
        HostContainers::of(&self.state, node, &KernelNames::default(), &fixtures::facts(), joined)
    }

    /// Returns the first restricted container.
    fn container(&self) -> Restricted {
        self.containers().restricted.into_values().next().unwrap()
    }

    /// Returns the plan of a daemon that has just read the bindings from their file.
    fn plan(&mut self) -> PortPlan {
        self.bindings = serde_json::from_str(&serde_json::to_string(&self.bindings).unwrap()).unwrap();
        let host = self.containers();

        self.bindings.follow(&host, &self.seen, &self.engine, self.now);
        self.bindings.plan(&host, &self.seen)
    }
}

#[test]
fn unknown_ports_are_held_while_an_enforced_container_lacks_its_port() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    host.port("veth1", None, None);
    host.port("veth2", Some(2), None);
    host.port("tap0", None, None);
    assert_eq!(host.plan().released, Some(set(&["tap0", "veth2"])));

    // The row of a starting container has no sandbox.
    host.add(host.state.endpoints[&EndpointId(10)].clone().unplaced());
    assert!(host.plan().released.is_some());

    host.port("veth1", Some(1), None);
    assert_eq!(host.plan(), PortPlan { closed: set(&["veth1"]), ..PortPlan::default() });

    host.port("veth1", Some(1), Some(5));
    let plan = host.plan();
    assert_eq!((&plan.bound["veth1"].sender, plan.closed.len()), (&sender(5, false), 0));

    host.join(11, 1, 3);
    assert_eq!(host.plan().released, Some(set(&["tap0", "veth2"])));
    host.stop(11);
    assert_eq!(host.plan().released, None);

    host.seen.docker.remove("veth1");
    assert!(host.plan().released.is_some());
}

#[test]
fn an_audit_holds_and_closes_nothing() {
    let mut host = Host::new();
    host.set_mode("audit");
    host.join(10, 1, 1);
    assert_eq!(host.plan(), PortPlan::default());

    host.port("veth1", Some(1), None);
    assert_eq!(host.plan(), PortPlan::default());
}

#[test]
fn the_engine_decides_who_has_an_address() {
    let mut host = Host::new();
    for place in [1, 2] {
        host.join(10 + place, 1, place);
        host.port(&format!("veth{place}"), Some(place), Some(5));
    }
    assert_eq!(host.plan().closed, set(&["veth1", "veth2"]));

    host.bindings.confirm([("veth2".into(), sender(5, true))].into());
    assert_eq!(host.bindings.unconfirmed(&host.containers()), [("veth1".into(), "c1".into())].into());
    assert_eq!(host.plan().closed, set(&["veth1"]));

    host.bindings.confirm([("veth1".into(), sender(6, true))].into());
    assert_eq!(host.plan().bound["veth1"].sender, sender(6, true));
    assert_eq!(host.plan().sources("/run/netns/c1"), [IpAddr::from([172, 18, 0, 6])]);
}

#[test]
fn a_port_stays_closed_until_the_engine_runs_its_container_without_the_network() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    host.join(11, 2, 1);
    host.port("veth1", Some(1), Some(5));
    assert_eq!(host.plan().bound.len(), 1);

    host.stop(10);
    assert_eq!(host.plan(), PortPlan { closed: set(&["veth1"]), ..PortPlan::default() });

    host.now += LEAVING_TIME;
    assert_eq!(host.plan().closed.len(), 1);

    let running = SeenContainer { id: "c1".into(), ..SeenContainer::default() };
    let attached = SeenAttachment { endpoint: "e10".into(), ..SeenAttachment::default() };
    for (idle, attachments) in [(true, Vec::new()), (false, vec![attached])] {
        host.engine.containers = vec![SeenContainer { idle, attachments, ..running.clone() }];
        assert_eq!(host.plan().closed, set(&["veth1"]), "{idle}");
    }

    host.engine.containers = vec![running];
    assert_eq!(host.plan(), PortPlan::default());
    assert_eq!(host.bindings, Bindings::default());
}

#[test]
fn an_own_port_is_bound_before_it_exists_and_closed_until_it_is_gone() {
    let mut host = Host::new();
    host.add(fixtures::endpoint(10, &host.state.networks[&NetworkId(1)], 1, 1, Some(2)));
    host.seen.own = host.plan().bound.into_keys().collect();
    assert_eq!(host.seen.own.len(), 1);

    host.stop(10);
    assert_eq!(host.plan().closed, host.seen.own);

    host.seen.own.clear();
    assert_eq!(host.plan(), PortPlan::default());
}

#[test]
fn the_port_of_a_runtime_stays_closed_for_a_moment_after_its_enforced_network() {
    let mut host = Host::new();
    for (id, network) in [(10, 1), (11, 2)] {
        host.join(id, network, 1);
        let joined = host.state.endpoints[&EndpointId(id)].clone();
        host.add(Endpoint { runtime: Some(Runtime::Podman), egress_host: Some(2), ..joined });
    }
    assert_eq!(host.plan().bound.len(), 1);

    host.stop(10);
    assert_eq!(host.plan().closed, [KernelNames::default().port(true, EndpointId(11))].into());

    host.now += LEAVING_TIME;
    assert_eq!(host.plan(), PortPlan::default());
}

#[test]
fn only_an_older_view_with_other_settings_is_refused() {
    let mut host = Host::new();
    let editions = Editions::default().next(&host.state, [NetworkId(1)].into_iter());
    assert!(editions.is_ahead_of(&State::default()));

    for (index, mode, is_ahead) in [(6, "enforce", false), (6, "audit", true), (7, "audit", false), (8, "audit", false)]
    {
        host.state.applied_index = LogIndex(index);
        host.set_mode(mode);
        assert_eq!(editions.is_ahead_of(&host.state), is_ahead, "{index} {mode}");
    }
}

#[test]
fn an_edition_changes_only_with_the_mode_or_the_rules() {
    let net = NetworkId(1);
    let mut host = Host::new();
    for id in [1, 2].map(RuleId) {
        let rule = PolicyRule::derived(net, Peers::Any, Peers::Outside, vec![Traffic::All]);
        host.state.rules.insert((net, id), PolicyRule { id, out: Some(Target::Host), ..rule });
    }
    let first = Editions::default().next(&host.state, [net].into_iter());
    let next = |host: &Host| first.next(&host.state, [net].into_iter());

    host.state.applied_index = LogIndex(8);
    assert!(next(&host).agrees_on(&first, net));

    host.state.rules.remove(&(net, RuleId(1)));
    assert!(!next(&host).agrees_on(&first, net));

    host.set_mode("audit");
    assert_eq!([first.enforces(net), next(&host).enforces(net)], [true, false]);
}

#[test]
fn only_a_running_container_on_a_network_with_a_mode_is_restricted() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    host.join(11, 2, 2);
    assert_eq!([1, 2].map(|node| has_restricted(&host.state, NodeId(node))), [true, false]);

    host.stop(10);
    assert!(!has_restricted(&host.state, NodeId(1)));

    host.state.networks.remove(&NetworkId(2));
    host.join(10, 1, 1);
    assert!(has_restricted(&host.state, NodeId(1)));
}

#[test]
fn a_container_on_an_internal_network_causes_no_hold() {
    let mut host = Host::new();
    host.state.networks.get_mut(&NetworkId(1)).unwrap().internal = true;
    host.join(10, 1, 1);
    assert_eq!(host.plan(), PortPlan::default());
}

#[test]
fn an_audit_binds_an_own_port() {
    let mut host = Host::new();
    host.set_mode("audit");
    host.add(fixtures::endpoint(10, &host.state.networks[&NetworkId(1)], 1, 1, Some(2)));
    assert_eq!(Vec::from_iter(host.plan().bound.into_keys()), [KernelNames::default().port(true, EndpointId(10))]);
}

#[test]
fn an_audited_network_does_not_open_the_port_of_a_stopping_container() {
    let mut host = Host::new();
    host.state.networks.get_mut(&NetworkId(2)).unwrap().labels.insert(PolicyMode::EGRESS_LABEL.into(), "audit".into());
    host.join(10, 1, 1);
    host.join(11, 2, 1);
    host.port("veth1", Some(1), Some(5));
    assert_eq!(host.plan().bound.len(), 1);

    host.stop(10);
    let plan = host.plan();
    assert_eq!(plan, PortPlan { closed: set(&["veth1"]), ..PortPlan::default() });
    assert_eq!(host.bindings.unbound("/run/netns/c1", &host.container(), &plan), None);
}

#[test]
fn a_started_container_without_a_known_address_is_a_problem() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    let text = "container c10 has no way out, because Docker has not told its address on docker_gwbridge; run \
                docker restart c10";
    let problem = Problem { kind: ProblemKind::Unbound, endpoints: vec![EndpointId(10)], text: text.into() };

    for (address, expected) in [(None, Some(problem)), (Some(5), None)] {
        host.port("veth1", Some(1), address);
        let plan = host.plan();
        assert_eq!(host.bindings.unbound("/run/netns/c1", &host.container(), &plan), expected);
    }
}

fn texts(problems: Vec<Problem>) -> Vec<String> {
    problems.into_iter().map(|problem| problem.text).collect()
}

#[test]
fn a_network_of_docker_with_its_own_way_out_is_a_bypass() {
    let mut observation = Observation::default();
    let mut attachments = Vec::new();
    for name in ["ours", "docker_gwbridge", "internal", "swarm", "bridge"] {
        let id = format!("id-{name}");
        attachments.push(SeenAttachment { network: id.clone(), ..<_>::default() });
        observation.kinds.insert(id.clone(), NetworkKind { internal: name == "internal", of_swarm: name == "swarm" });
        observation.seen.networks.push(SeenNetwork { id, name: name.into(), ours: name == "ours", ..<_>::default() });
    }
    let mut host = Host::new();
    host.join(10, 1, 1);
    let bypass = "container c10 bypasses its egress rules through network bridge; give that network the driver \
                  pontoon, or run docker network disconnect bridge c10";

    for (id, idle, expected) in [("c2", false, &[][..]), ("c1", true, &[]), ("c1", false, &[bypass])] {
        let listed = SeenContainer { id: id.into(), idle, attachments: attachments.clone(), ..<_>::default() };
        observation.seen.containers = vec![listed];
        assert_eq!(texts(host.container().other_networks(&observation)), expected, "{id} {idle}");
    }

    // The row of a starting container may still have the id of an earlier container.
    let starting = Restricted { endpoints: vec![host.container().endpoints.remove(0).unplaced()], ..host.container() };
    assert_eq!(starting.other_networks(&observation), []);
}

#[test]
fn a_default_route_past_the_filtered_bridges_is_a_bypass() {
    let mut host = Host::new();
    host.join(10, 1, 1);

    for (runtime, ifname, bridge, network) in [
        (None, "eth1", None, None),
        (None, "eth5", Some("pontoon_gw"), None),
        (None, "eth5", Some("docker_gwbridge"), None),
        (None, "eth5", Some("docker0"), Some("the network of docker0")),
        (None, "eth5", None, Some("another network")),
        (Some(Runtime::Podman), "eth5", Some("docker_gwbridge"), Some("the network of docker_gwbridge")),
    ] {
        let mut container = host.container();
        container.endpoints[0].runtime = runtime;
        let ways = [WayOut { ifname: ifname.into(), bridge: bridge.map(str::to_owned) }];

        let cure = "disconnect the container from that network";
        let expected =
            network.map(|on| format!("container c10 bypasses its egress rules through \"eth5\", on {on}; {cure}"));
        assert_eq!(texts(container.other_interfaces(&ways, "pontoon_gw")), expected.as_slice(), "{ways:?}");
    }
}

#[test]
fn an_outer_port_takes_the_binding_and_dockers_port_stays_closed() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    host.port("veth1", Some(1), Some(5));
    host.port("veth2", Some(2), None);
    for outer in ["veth1-pt", "veth2-pt", "veth3-pt"] {
        host.port(outer, None, None);
    }

    let plan = host.plan();
    assert_eq!(Vec::from_iter(plan.bound.keys()), ["veth1-pt"]);
    assert_eq!(plan.closed, set(&["veth1", "veth3-pt"]));
    assert_eq!(host.bindings.unbound_notice(&fixtures::sandbox(1).netns, &host.container(), &plan), None);

    // A hold spares the outer port of an open container, and no other.
    host.join(11, 1, 3);
    assert_eq!(host.plan().released, Some(set(&["veth2", "veth2-pt"])));

    host.stop(10);
    assert_eq!(host.plan().closed, set(&["veth1", "veth1-pt", "veth3-pt"]));
}

#[test]
fn only_an_enforced_sandbox_is_confined() {
    for (mode, is_confined) in [("enforce", true), ("audit", false)] {
        let mut host = Host::new();
        host.set_mode(mode);
        host.join(10, 1, 1);
        host.plan();

        let expected = is_confined.then(|| (fixtures::sandbox(1).netns, set(&["e10"])));
        assert_eq!(host.bindings.confined(), expected.into_iter().collect());
    }
}

#[test]
fn the_own_port_of_a_container_of_docker_stays_closed_as_long_as_dockers_port() {
    let mut host = Host::new();
    host.join(10, 1, 1);
    host.join(12, 1, 2);
    host.port("veth1", Some(1), Some(5));
    host.plan();

    host.stop(10);
    host.stop(12);
    host.plan();
    host.now += LEAVING_TIME;
    host.plan();
    assert_eq!(Vec::from_iter(host.bindings.sandboxes.into_keys()), [fixtures::sandbox(1).key]);
}

#[test]
fn the_warning_about_too_many_addresses_names_the_container() {
    let mut host = Host::new();
    host.join(10, 1, 1);

    assert!(host.container().overflow_notice().evidence.starts_with("container c10 has received more than"));
}
