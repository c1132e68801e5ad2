//! Changes of a network's MTU, and the search for a path MTU.

use super::*;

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
