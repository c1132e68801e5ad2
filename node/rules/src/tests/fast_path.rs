//! Objects and steps of the fast path.

use pontoon_model::workload::Workload;

use super::*;
use crate::dataplane::fast_path::{MAX_SHORTCUTS, data_paths};
use crate::dataplane::naming::vxlan_name;
use crate::dataplane::observed::Support;

/// Returns the desired objects with or without the fast path.
pub(super) fn want_if(fast: bool, state: &State) -> Desired {
    let fast_path = if fast { Support::Loaded } else { Support::Off };
    desired(state, ME, &KernelNames::default(), &HostFacts { fast_path, ..facts() })
}

fn settled(state: &State) -> Memory {
    let mut kernel = Memory::default();
    settle(&mut kernel, &want_if(true, state));
    kernel
}

#[test]
fn the_switch_touches_only_the_fast_path() {
    let (mut state, mut kernel) = (small_state(), Memory::default());
    state.endpoints.get_mut(&EndpointId(12)).unwrap().state = EndpointState::Stopped;
    settle(&mut kernel, &want(&state));
    let expected = [
        "create fast path from vb (VNI 65537, 02:42:0a:00:01:0d, 10.0.1.13, fd00:1::d)",
        "create fast path from vx65537 (VNI 65537)",
        "create fast path to 02:42:0a:00:01:0d of VNI 65537 (vb)",
        "create fast path to 02:42:0a:00:01:0f of VNI 65537 (vx65537)",
    ];
    assert_eq!(texts(&settle(&mut kernel, &want_if(true, &state))), expected);
    state.cluster.as_mut().unwrap().fast_path = false;
    assert_eq!(settle(&mut kernel, &want_if(true, &state)).len(), expected.len());
}

#[test]
fn shortcuts_end_before_their_port_and_begin_after_the_new_port() {
    let mut state = small_state();
    let mut kernel = settled(&state);
    state.nodes.get_mut(&ME).unwrap().data_addr = "192.168.140.99".parse().unwrap();
    let steps = texts(&settle(&mut kernel, &want_if(true, &state)));
    let shortcut = "fast path to 02:42:0a:00:01:0f of VNI 65537 (vx65537)";
    assert_eq!(steps.first(), Some(&format!("remove {shortcut}")));
    assert_eq!(steps.last(), Some(&format!("create {shortcut}")));
}

#[test]
fn no_shortcut_leads_to_a_waiting_container() {
    let mut state = small_state();
    let endpoint = state.endpoints.get_mut(&EndpointId(11)).unwrap();
    endpoint.engine_id = Some("e11".into());
    let endpoint = endpoint.clone();
    let shortcut = Key::Shortcut(state.networks[&endpoint.network].vni, endpoint.mac);

    for (role, has_shortcut) in [("serving 1 db", true), ("waiting 1 db", false)] {
        let labels = [("pontoon.single".into(), "true".into()), ("role.pontoon".into(), role.into())];
        state.workloads.insert((endpoint.network, endpoint.id), Workload::of(&endpoint, labels.into(), false));
        assert_eq!(want_if(true, &state).objects.contains_key(&shortcut), has_shortcut, "{role}");
    }
}

#[test]
fn only_existing_ports_get_the_fast_path() {
    let (state, port) = (small_state(), Key::Accelerator("vb".into()));
    let desired = want_if(true, &state);
    let mut kernel = settled(&state);
    settle(&mut kernel, &desired.clone().without_interfaces_of(&[EndpointId(11)].into()));
    assert!(!kernel.objects.contains_key(&port) && kernel.objects.contains_key(&Key::Accelerator("vc".into())));
    kernel.absent.insert(sandbox(11), SandboxState::Vanished("gone".into()));
    assert_eq!(settle(&mut kernel, &desired), []);

    let mut kernel = settled(&state);
    kernel.absent.insert(sandbox(11), SandboxState::Hidden("moved".into()));
    kernel.remove(&port);
    assert_eq!(settle(&mut kernel, &desired).len(), 1);
}

#[test]
fn a_full_map_keeps_the_local_containers() {
    let net = network(1, false, true);
    let remote = (0..MAX_SHORTCUTS as u32)
        .map(|number| fixtures::endpoint(number.into(), net.id, NodeId(2), Mac::of_ipv4(number.into()), Vec::new()));
    let local = endpoint(100_000, &net, 1, 1, None);
    let desired = want_if(true, &state(vec![net.clone()], remote.chain([local.clone()]).collect()));
    assert_eq!(desired.objects.keys().filter(|key| matches!(key, Key::Shortcut(..))).count(), MAX_SHORTCUTS);
    assert!(desired.objects.contains_key(&Key::Shortcut(net.vni, local.mac)));
    assert!(desired.notes[0].contains("frames to 1 more take the bridge"), "{:?}", desired.notes);
}

#[test]
fn a_network_on_the_bridge_has_a_reason() {
    for (in_cluster, fast_path, failure, expected) in [
        (true, Support::Loaded, None, None),
        (false, Support::Loaded, None, Some("the cluster has the setting fast-path=off")),
        (true, Support::Off, None, Some("pontoond runs with --fast-path off")),
        (true, Support::Refused("no BPF".into()), None, Some("no BPF")),
        (true, Support::Loaded, Some("no memory"), Some("no memory")),
    ] {
        let (mut state, facts) = (small_state(), HostFacts { fast_path, ..facts() });
        state.cluster.as_mut().unwrap().fast_path = in_cluster;
        let failed = failure.map(|error| (Vni::new(65_537).unwrap(), error.to_owned())).into_iter().collect();
        let reasons = data_paths(&state, ME, &facts, &failed).map(|(_, obstacle)| Some(obstacle?.to_string()));
        assert_eq!(reasons.collect::<Vec<_>>(), [expected.map(str::to_owned)]);
        assert_eq!(data_paths(&state, NodeId(3), &facts, &failed).count(), 0);
    }
}

proptest! {
    #[test]
    fn the_shortcuts_equal_the_forwarding_entries_and_the_local_endpoints(before in any_state(), after in any_state()) {
        let mut kernel = settled(&before);
        settle(&mut kernel, &want_if(true, &after));
        let (mut shortcuts, mut expected) = (BTreeSet::new(), BTreeSet::new());
        for object in kernel.objects.into_values() {
            match object {
                Object::Shortcut(s) => shortcuts.insert((s.vni, s.mac, s.port, s.local)),
                // The probe network has no containers.
                Object::Fdb(f) if f.vni.get() != Vni::MAX => expected.insert((f.vni, f.mac, vxlan_name(f.vni, f.transport), false)),
                Object::Veth(v) if v.network.is_some() => {
                    expected.insert((v.network.unwrap(), v.peer.unwrap().mac, v.port.name, true))
                }
                _ => false,
            };
        }
        prop_assert_eq!(shortcuts, expected);
    }
}
