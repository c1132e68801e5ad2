//! Changes of a network's MTU, and the search for a path MTU.

use pontoon_model::command::PATHS;
use pontoon_model::object::NodeState;

use super::*;
use crate::dataplane::path_mtu::{paths, report, search, tunnel_overhead, tunnel_paths};
use crate::diagnosis::doctor::narrow_paths;

#[test]
fn containers_shrink_first_and_grow_last() {
    let (mut state, mut kernel) = (small_state(), Memory::default());
    settle(&mut kernel, &want(&state));
    for (mtu, expected) in [(1300, ["veth", "veth", "bridge", "VXLAN"]), (1400, ["bridge", "VXLAN", "veth", "veth"])] {
        state.networks.values_mut().for_each(|network| network.mtu = mtu);
        let steps = texts(&settle(&mut kernel, &want(&state)));
        let changed: Vec<_> = steps.iter().filter_map(|step| step.strip_prefix("change ")?.split(' ').next()).collect();
        assert_eq!((changed, steps.len()), (expected.to_vec(), 4));
    }
}

#[test]
fn the_search_finds_each_mtu_in_few_rounds() {
    for (full, most) in [(1500, 7), (9000, 8)] {
        for mtu in (576..full).step_by(7).chain([full - 1, full]) {
            let mut rounds = 0;
            let found = search(full, |sizes| {
                rounds += 1;
                assert!(rounds <= if mtu == full { 1 } else { most }, "{mtu} of {full}");
                sizes.into_iter().rfind(|size| *size <= mtu)
            });
            assert_eq!(found, Some(mtu));
        }
    }
}

#[test]
fn an_outage_a_rate_limit_or_a_lost_probe_is_no_narrow_path() {
    for (answers, expected) in [
        (&[None][..], None),
        (&[Some(576), None], None),
        (&[Some(576), Some(576), Some(577)], None),
        (&[Some(576), Some(576), None, None], None),
        (&[Some(576), Some(1500)], Some(1500)),
        (&[Some(576), Some(1442), Some(1500)], Some(1500)),
    ] {
        let mut answers = answers.iter();
        assert_eq!(search(1500, |_| *answers.next().unwrap()), expected);
    }
}

#[test]
fn a_node_probes_its_partners_and_its_narrow_paths() {
    let mut state = small_state();
    let peers = |state: &State| paths(state, ME).iter().map(|path| (path.peer.0, path.full)).collect::<Vec<_>>();
    assert_eq!(peers(&state), []);
    state.cluster.as_mut().unwrap().feature_level = PATHS;
    state.nodes.get_mut(&NodeId(2)).unwrap().underlay_mtu = Some(1480);
    assert_eq!(peers(&state), [(2, 1480)]);
    state.nodes.get_mut(&ME).unwrap().path_mtus = [(NodeId(3), 1400)].into();
    state.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Down;
    assert_eq!(peers(&state), [(3, 1500)]);

    let path = paths(&state, ME).pop_first().unwrap();
    let reported = |result| report(&state, ME, &[(path, result)]).map(|mtus| mtus.into_values().collect::<Vec<_>>());
    assert_eq!([None, Some(1400), Some(1300), Some(1500)].map(reported), [None, None, Some(vec![1300]), Some(vec![])]);
}

#[test]
fn only_a_path_between_nodes_of_a_network_needs_a_cure() {
    let mut state = small_state();
    for (mtu, cure) in [
        (1500, None),
        (1499, Some("run")),
        (1330, Some("run pontoon network set net1 --mtu 1280")),
        (1329, Some("keep")),
    ] {
        state.nodes.get_mut(&ME).unwrap().path_mtus = [(NodeId(2), mtu), (NodeId(3), 1300)].into();
        let found = narrow_paths(&state).pop();
        assert_eq!(found.is_some(), cure.is_some(), "{mtu}");
        assert!(found.zip(cure).is_none_or(|(found, cure)| found.cure.starts_with(cure)), "{mtu}");
    }
}

#[test]
fn the_largest_probe_across_nat_fills_the_tunnels_device() {
    let mut state = encryption::encrypted(None);
    state.networks.values_mut().for_each(|network| network.mtu = 1300);
    state.nodes.get_mut(&NodeId(2)).unwrap().behind_nat = true;

    for (underlay, overhead, full) in [(Family::V4, 60, 1410), (Family::V6, 80, 1430)] {
        state.cluster.as_mut().unwrap().underlay = underlay;

        assert_eq!([2, 3].map(|peer| tunnel_overhead(&state, ME, NodeId(peer))), [Some(overhead), None]);
        assert_eq!(Vec::from_iter(tunnel_paths(&state, ME, &BTreeMap::new()).iter().map(|path| path.full)), [full]);
    }
}
