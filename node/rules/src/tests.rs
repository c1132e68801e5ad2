//! Tests and properties of the plan.

mod access;
mod announcements;
mod clients;
mod egress;
mod egress_rules;
mod encryption;
mod events;
mod fast_path;
mod firewall;
mod fuzz;
mod ipv6_switch;
mod labels;
mod link_objects;
mod mtu;
mod names;
mod nft_scripts;
mod objects;
mod outer_ports;
mod pasted;
mod ping;
mod policy;
mod relay;
mod renewal;
mod repairs;
mod routes;
mod runtimes;
mod scopes;
mod services;
mod switching;
mod why;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::fixtures;
use pontoon_model::id::{EndpointId, Mac, NetworkId, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Endpoint, EndpointState, EngineNetwork, Family, Network, Node};
use pontoon_model::state::State;
use proptest::prelude::*;

use crate::containers::facts::ContainerFacts;
use crate::dataplane::desired::Desired;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::Table;
use crate::dataplane::object::{BridgeUse, Ipv6, Key, Kind, Object, Veth};
use crate::dataplane::observed::{Forwarding6, HostFacts, Observed, SandboxState};
pub(crate) use crate::fixtures::*;
use crate::reconcile::diff::{Step, plan};
use crate::reconcile::drift::drift;
use crate::reconcile::inputs::{Inputs, desired};
use crate::reconcile::memory::Memory;

fn want(state: &State) -> Desired {
    want_with(state, &facts())
}

fn want_with(state: &State, facts: &HostFacts) -> Desired {
    desired(state, ME, &KernelNames::default(), facts)
}

fn inputs_with(state: &State, facts: (&HostFacts, &ContainerFacts), ending: &[EndpointId]) -> Inputs {
    Inputs::with_own_facts(state, ME, &KernelNames::default(), facts, &ending.iter().copied().collect())
}

fn endpoint_mut(state: &mut State, id: u64) -> &mut Endpoint {
    state.endpoints.get_mut(&EndpointId(id)).unwrap()
}

/// Gives the first network to this node's engine.
fn add_engine_network(state: &mut State) {
    let known = EngineNetwork { network: NetworkId(1), node: ME, id: "n1".into(), containers: Vec::new() };
    state.engine_networks.insert((known.network, ME), known);
}

fn veth_of(desired: &Desired, is_egress: bool, id: u64) -> &Veth {
    let Object::Veth(veth) = &desired.objects[&Key::Veth(is_egress, EndpointId(id))] else { panic!("no veth") };
    veth
}

fn table_at<'a>(desired: &'a Desired, key: &Key) -> &'a Table {
    let Some(Object::Table(table)) = desired.objects.get(key) else { panic!("no table at {key:?}") };
    table
}

/// Returns the keys in a set, each with spaces between its parts.
fn keys_in(table: &Table, set: &str) -> Vec<String> {
    let elements = table.elements.keys().filter(|element| element.set == set);
    elements.map(|element| Vec::from_iter(element.key.iter().map(ToString::to_string)).join(" ")).collect()
}

/// Asserts that the texts contain these parts, one part in each text.
#[track_caller]
fn contain(texts: &[String], parts: &[&str]) {
    assert!(
        texts.len() == parts.len() && texts.iter().zip(parts).all(|(text, part)| text.contains(part)),
        "{texts:#?}"
    );
}

fn texts(steps: &[Step]) -> Vec<String> {
    steps.iter().map(ToString::to_string).collect()
}

/// Executes a plan and asserts that no step is left.
fn settle(kernel: &mut Memory, desired: &Desired) -> Vec<Step> {
    let steps = plan(desired, &kernel.observed(desired));
    for step in &steps {
        kernel.carry_out(step).unwrap_or_else(|error| panic!("{step}: {error}\nof {:#?}", texts(&steps)));
    }
    let left = plan(desired, &kernel.observed(desired));
    assert!(left.is_empty(), "left: {:#?}\nafter: {:#?}", texts(&left), texts(&steps));
    steps
}

#[test]
fn an_endpoint_of_an_engine_is_offered_until_it_is_placed() {
    let net = network(1, false, false);
    let placed = Endpoint { engine_id: Some("e2".into()), ..endpoint(2, &net, 1, 2, None) };
    let offered = Endpoint { placement: None, ..placed.clone() };
    let mut kernel = Memory::default();
    let texts = texts(&settle(&mut kernel, &want(&state(vec![net.clone()], vec![offered]))));
    let offer = "create veth v2 of endpoint 2 (bridge br65537, mtu 1450, up, peer ptb3fa2o 02:42:0a:00:01:04 mtu 1450 down \
                 left to an engine)";
    assert!(texts.iter().any(|text| text == offer), "{texts:#?}");
    assert!(!texts.iter().any(|text| text.contains("address 10.0.1")), "the engine gives it its address: {texts:#?}");
    let desired = want(&state(vec![net], vec![placed]));
    assert_eq!(desired.sandboxes.len(), 1);
    // The engine has moved the interface, and has set its name and address.
    let moved = desired
        .objects
        .iter()
        .filter(|(key, _)| matches!(key, Key::Veth(..) | Key::Address(..) | Key::SubnetRoute(..)));
    kernel.objects.extend(moved.map(|(key, object)| (key.clone(), object.clone())));
    assert_eq!(settle(&mut kernel, &desired), [], "nothing is left to do");
}

#[test]
fn an_endpoint_is_made_in_order() {
    let net = network(1, false, false);
    let state = state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, Some(2)), endpoint(3, &net, 2, 3, Some(2))]);
    let mut kernel = Memory::default();
    let desired = desired(&state, ME, &KernelNames::default(), &HostFacts { forwarding4: true, ..facts() });
    let mut texts = texts(&settle(&mut kernel, &desired));
    texts.retain(|text| !text.contains("16777215"));
    let expected = [
        "create our namespace",
        "create firewall table (port 4789, 2 VNIs, 3 members, NAT for 172.18.0.0/16, NAT for fd00:1:2:3::/64)",
        "create guard table (8 elements)",
        "create socket guard table (0 elements)",
        "create bridge pontoon_gw (02:42:ac:12:00:01, mtu 1500, up)",
        "create bridge br65537 (0a:50:01:00:01:01, mtu 1450, up)",
        "create VXLAN device vx65537 (VNI 65537, local 192.168.140.201, port 4789, learning, 0e:50:01:00:01:01, \
         mtu 1450, bridge br65537, up)",
        "create IPv4 forwarding of pontoon_gw",
        "create IPv6 forwarding of ens33",
        "create IPv6 forwarding of pontoon_gw",
        "create veth v2 of endpoint 2 (bridge br65537, mtu 1450, up, peer eth1 in /run/netns/c2 02:42:0a:00:01:04 mtu \
         1450 up)",
        "create veth pt0c5e2 of endpoint 2 (bridge pontoon_gw, mtu 1500, up, isolated, peer eth9 in /run/netns/c2 \
         02:42:ac:12:00:02 mtu 1500 up)",
        "create address 172.18.0.1/16 of pontoon_gw on the host (broadcast 172.18.255.255)",
        "create address fd00:1:2:3::1/64 of pontoon_gw on the host",
        "create address 10.0.1.4/24 of eth1 in /run/netns/c2 (broadcast 10.0.1.255)",
        "create address 172.18.0.2/16 of eth9 in /run/netns/c2 (broadcast 172.18.255.255)",
        "create address fd00:1:2:3::2/64 of eth9 in /run/netns/c2",
        "create route to 172.18.0.0/16 dev pontoon_gw on the host (source 172.18.0.1)",
        "create route to fd00:1:2:3::/64 dev pontoon_gw on the host",
        "create route to 10.0.1.0/24 dev eth1 in /run/netns/c2 (source 10.0.1.4)",
        "create route to 172.18.0.0/16 dev eth9 in /run/netns/c2 (source 172.18.0.2)",
        "create route to fd00:1:2:3::/64 dev eth9 in /run/netns/c2",
        "create default route via 172.18.0.1 dev eth9 in /run/netns/c2",
        "create default route via fd00:1:2:3::1 dev eth9 in /run/netns/c2",
        "create fdb 02:42:0a:00:01:05 of VNI 65537 (VTEP 192.168.140.202)",
        "create neighbour 10.0.1.5 of VNI 65537 (02:42:0a:00:01:05)",
        "create station 02:42:ac:12:00:02 of port pt0c5e2 (172.18.0.2, fd00:1:2:3::2)",
    ];
    let prefix = KernelNames::default().port(true, EndpointId(2));
    let expected: Vec<String> = expected.iter().map(|e| e.replace("pt0c5e2", &prefix)).collect();
    assert_eq!(texts, expected);
}

#[test]
fn an_internal_network_brings_no_way_out() {
    let net = network(1, true, true);
    let state = state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, None)]);
    let outside = |k: &&Key| matches!(k, Key::Veth(true, _) | Key::Route(..) | Key::Bridge(BridgeUse::Gateway));
    assert_eq!(want(&state).objects.keys().filter(outside).count(), 0);
}

#[test]
fn an_endpoint_that_moves_is_replaced_not_removed() {
    let mut state = small_state();
    let mut kernel = Memory::default();
    settle(&mut kernel, &want(&state));
    let moved = state.endpoints.get_mut(&EndpointId(13)).unwrap();
    moved.node = NodeId(3);
    state.reindex();
    let steps = settle(&mut kernel, &want(&state));
    assert_eq!(
        texts(&steps),
        ["change fdb 02:42:0a:00:01:0f of VNI 65537 (VTEP 192.168.140.202) to fdb 02:42:0a:00:01:0f of VNI 65537 \
         (VTEP 192.168.140.203)"]
    );
}

#[test]
fn objects_in_an_absent_sandbox_are_left_alone() {
    let state = small_state();
    let desired = want(&state);
    for absent in [SandboxState::Vanished("gone".into()), SandboxState::Unreachable("no".into())] {
        let mut kernel = Memory::default();
        kernel.absent.insert(sandbox(11), absent);
        let steps = settle(&mut kernel, &desired);
        assert!(steps.iter().all(|s| s.object().sandbox() != Some(&sandbox(11))), "{:#?}", texts(&steps));
        assert!(steps.iter().any(|s| s.object().sandbox() == Some(&sandbox(12))));
    }
}

#[test]
fn forwarding_is_opened_only_where_it_is_off() {
    let state = small_state();
    let with = |facts: &HostFacts| desired(&state, ME, &KernelNames::default(), facts);
    let opened = |d: &Desired| d.firewall().unwrap().opened.iter().map(|(_, name)| name.clone()).collect::<Vec<_>>();
    let on = HostFacts { forwarding4: true, forwarding6: Forwarding6::On, ..facts() };
    assert_eq!(opened(&with(&on)), Vec::<String>::new());
    assert_eq!(opened(&with(&facts())), ["ens33", "pontoon_gw", "ens33", "pontoon_gw"]);
    let old = HostFacts { forwarding4: true, forwarding6: Forwarding6::Off, ..facts() };
    assert_eq!(opened(&with(&old)), Vec::<String>::new());
    assert_eq!(with(&old).notes.len(), 1);
}

#[test]
fn repairs_are_drift_and_changes_are_not() {
    let mut state = small_state();
    let mut kernel = Memory::default();
    settle(&mut kernel, &want(&state));
    let established = want(&state).objects;
    let kinds = |kernel: &Memory, desired: &Desired| -> Vec<Kind> {
        let observed = kernel.observed(desired);
        let steps = plan(desired, &observed);
        drift(&established, &observed, &steps).into_iter().map(|(kind, _)| kind).collect()
    };
    assert_eq!(kinds(&kernel, &want(&state)), []);

    let net = network(1, true, false);
    let new = endpoint(14, &net, 3, 14, None);
    state.endpoints.insert(new.id, new);
    state.endpoints.remove(&EndpointId(12));
    state.reindex();
    assert_eq!(kinds(&kernel, &want(&state)), [], "the state changed");

    let mut damaged = kernel.clone();
    damaged.remove(&Key::Neighbour(net.vni, Transport::Plain, "10.0.1.15".parse().unwrap()));
    assert_eq!(kinds(&damaged, &want(&small_state())), [Kind::Neighbour]);

    // A new VTEP requires a new tunnel, which loses its entries. The loss is no drift.
    state = small_state();
    state.nodes.get_mut(&ME).unwrap().data_addr = "192.168.140.99".parse().unwrap();
    let desired = want(&state);
    assert!(plan(&desired, &kernel.observed(&desired)).len() > 3);
    assert_eq!(kinds(&kernel, &desired), []);

    // An object that is not desired, and that an earlier pass would have removed, is drift.
    let mut damaged = kernel;
    let Some(Object::Neighbour(mut n)) =
        damaged.objects.get(&Key::Neighbour(net.vni, Transport::Plain, "10.0.1.15".parse().unwrap())).cloned()
    else {
        panic!("no neighbour")
    };
    n.address = "10.0.1.99".parse().unwrap();
    damaged.objects.insert(Object::Neighbour(n.clone()).key(), Object::Neighbour(n));
    assert_eq!(kinds(&damaged, &want(&small_state())), [Kind::Neighbour]);
}

#[test]
fn names_fit_and_are_told_apart() {
    let names = KernelNames::default();
    let other = KernelNames { netns: "pontoon2".into(), ..names.clone() };
    assert_ne!(names.port_prefix(), other.port_prefix());
    assert_ne!(names.table(), other.table());
    for id in [1, 0xfff_ffff, 0xf_ffff_ffff] {
        for egress in [false, true] {
            let name = names.port(egress, EndpointId(id));
            assert!(name.len() <= 15, "{name}");
            assert_eq!(names.endpoint_of_port(egress, &name), Some(EndpointId(id)));
        }
    }
    for stranger in ["veth1234", "v", "v01", "vG", "eth0"] {
        assert_eq!(names.endpoint_of_port(false, stranger), None, "{stranger}");
    }
}

/// Changes an object as a user with `ip` could.
fn damage(object: &mut Object, how: u8) {
    match object {
        Object::Flood(flood) => flood.vtep = Ipv4Addr::new(192, 0, 2, how).into(),
        Object::DockerForward(rules) => rules.complete = false,
        Object::ReturnPath(path) => path.gateway = None,
        Object::LinkRoute(route) => route.interface = None,
        Object::Namespace(n) => n.mounted = false,
        Object::Firewall(f) => f.altered = Some("3 rules".into()),
        Object::DockerUser(d) => d.complete = false,
        Object::Guard(_) => panic!("no longer desired"),
        Object::Table(g) => match how % 2 {
            0 => g.altered = Some("3 rules".into()),
            _ => g.elements.clear(),
        },
        Object::Bridge(b) => match how % 3 {
            0 => b.up = false,
            1 => b.obedient = true,
            _ => b.deaf = true,
        },
        Object::Vxlan(v) => match how % 5 {
            0 => v.up = false,
            4 => v.port_altered = true,
            1 => v.bridge = None,
            2 => v.tunnel.misses = true,
            _ => v.mtu += 1,
        },
        Object::Veth(v) => match how % 6 {
            0 => v.port.up = false,
            4 => v.port.altered = true,
            5 => v.peer.iter_mut().for_each(|p| p.ipv6 = Ipv6::Obedient),
            1 => v.port.bridge = None,
            2 => v.peer.iter_mut().for_each(|p| p.mtu += 1),
            _ => v.peer.iter_mut().for_each(|p| p.ifname = "renamed".into()),
        },
        Object::Address(a) => a.broadcast = Some(Ipv4Addr::BROADCAST),
        Object::SubnetRoute(c) => c.source = Some("10.0.1.200".parse().unwrap()),
        Object::Route(r) => {
            r.gateway = Some("172.18.99.99".parse().unwrap());
            match how % 3 {
                0 => {}
                1 => r.foreign = true,
                _ => (r.foreign, r.metric) = (true, 77),
            }
        }
        Object::Fdb(f) => match how % 2 {
            0 => f.vtep = None,
            _ => f.on_bridge = false,
        },
        Object::Neighbour(n) => n.mac = Mac::new([2, 0, 0, 0, 0, 9]).unwrap(),
        Object::Station(s) => s.addresses.clear(),
        Object::Accelerator(a) => a.attached = false,
        Object::Shortcut(s) => s.local = !s.local,
        Object::WireGuard(w) => match how % 3 {
            0 => w.key = None,
            1 => w.up = false,
            _ => w.mtu += 1,
        },
        Object::WireGuardPeer(p) => match how % 2 {
            0 => p.preshared = true,
            _ => p.allowed.clear(),
        },
        Object::Forwarding(_) | Object::TunnelRoute(_) => {}
    }
}

proptest! {
    /// A single plan restores the desired objects, from any state and after any damage.
    #[test]
    fn a_plan_converges(
        before in encryption::any_state(),
        after in encryption::any_state(),
        fast in any::<(bool, bool)>(),
        hits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
    ) {
        let mut kernel = Memory { facts: facts(), ..Memory::default() };
        settle(&mut kernel, &fast_path::want_if(fast.0, &before));
        for (at, how) in hits {
            if kernel.objects.is_empty() {
                break;
            }
            let key = at.get(&kernel.objects.keys().cloned().collect::<Vec<_>>()).clone();
            if how % 3 == 0 {
                kernel.remove(&key);
            } else if let Some(mut object) = kernel.objects.remove(&key) {
                damage(&mut object, how / 3);
                kernel.objects.insert(object.key(), object);
            }
        }
        settle(&mut kernel, &fast_path::want_if(fast.1, &after));
        kernel.objects.retain(|_, object| !matches!(object, Object::Route(route) if route.foreign));
        prop_assert_eq!(&kernel.objects, &fast_path::want_if(fast.1, &after).objects);
    }

    /// A plan has no steps if the desired objects exist.
    #[test]
    fn a_plan_of_the_same_is_empty(state in encryption::any_state(), fast in any::<bool>()) {
        let desired = fast_path::want_if(fast, &state);
        let observed = Observed { objects: desired.objects.clone(), ..Observed::default() };
        prop_assert!(plan(&desired, &observed).is_empty());
    }

    /// An empty desired state removes all objects.
    #[test]
    fn nothing_desired_leaves_nothing(state in encryption::any_state(), fast in any::<bool>()) {
        let mut kernel = Memory::default();
        settle(&mut kernel, &fast_path::want_if(fast, &state));
        settle(&mut kernel, &Desired::default());
        prop_assert!(kernel.objects.is_empty());
    }
}
