//! Objects and elements that policies, multicast and movable addresses add to a network.

use pontoon_model::id::MovableId;
use pontoon_model::movable::MovableAddress;
use pontoon_model::policy::PolicyMode;
use pontoon_model::selector::{Selector, Term};
use pontoon_model::time::Timestamp;

use super::fast_path::want_if;
use super::link_objects::{Purpose, with_link};
use super::*;

/// Returns the small state with a mode of the policy.
fn with_mode(mode: &str, multicast: bool) -> State {
    let mut state = small_state();
    let network = state.networks.get_mut(&NetworkId(1)).unwrap();
    network.labels.insert(PolicyMode::LABEL.into(), mode.into());
    network.multicast = multicast;
    state
}

#[test]
fn a_host_that_cannot_load_the_rules_disconnects_containers_only_under_enforcement() {
    for (mode, is_up, note) in [
        ("enforce", false, "net1: this host cannot enforce the policy, and has disconnected its containers: old nft;"),
        ("audit", true, "net1: this host cannot audit the policy: old nft;"),
        ("off", true, "net1: this host cannot limit the rate of multicast: old nft;"),
    ] {
        let state = with_mode(mode, true);
        let lacking = want_with(&state, &HostFacts { unpoliced: Some("old nft".into()), ..facts() });

        assert_eq!(
            [&want(&state), &lacking].map(|desired| veth_of(desired, false, 11).port.up),
            [true, is_up],
            "{mode}"
        );
        assert_eq!(keys_in(table_at(&lacking, &Key::Guard), "senders"), [""; 0]);
        contain(&lacking.notes, &[note]);
    }
}

#[test]
fn the_guard_knows_a_client_only_at_its_port_and_limits_only_local_senders() {
    for (multicast, senders) in [(true, &["vb", "vc"][..]), (false, &[])] {
        let desired = want(&with_mode("enforce", multicast));
        let guard = table_at(&desired, &Key::Guard);

        assert_eq!(
            keys_in(guard, "clients"),
            ["vb 02:42:0a:00:01:0d", "vc 02:42:0a:00:01:0e", "vx65537 02:42:0a:00:01:0f"]
        );
        assert_eq!(keys_in(guard, "senders"), senders);
    }
}

#[test]
fn only_a_selected_container_may_use_a_movable_address() {
    let mut state = with_mode("off", true);
    let movable = MovableAddress {
        id: MovableId(1),
        network: NetworkId(1),
        name: "primary".into(),
        selector: Selector(vec![Term::Name("c12".into())]),
        addresses: vec![[10, 0, 1, 99].into()],
        declared: false,
        created: Timestamp(0),
    };
    state.movables.insert((movable.network, movable.id), movable);

    let desired = want(&state);
    let mut keys = ["own4", "leased4"].map(|set| keys_in(table_at(&desired, &Key::Guard), set)).concat();
    keys.retain(|key| key.ends_with(".99"));
    assert_eq!(keys, ["vc 02:42:0a:00:01:0e 10.0.1.99", "65537 10.0.1.99"]);
}

#[test]
fn each_new_vxlan_device_floods_to_the_other_hosts_of_its_network() {
    let mut state = with_mode("off", true);
    let mut kernel = Memory::default();

    for host in [201, 99] {
        state.nodes.get_mut(&ME).unwrap().data_addr = [192, 168, 140, host].into();
        let mut steps = texts(&settle(&mut kernel, &want(&state)));

        steps.retain(|step| step.contains("flood"));
        assert_eq!(steps, ["create flood entry of vx65537 to 192.168.140.202"]);
    }
}

#[test]
fn a_new_policy_ends_the_fast_path_first_and_restores_it_except_for_a_host_link() {
    let [open, policed] =
        ["off", "enforce"].map(|mode| want_if(true, &with_link(with_mode(mode, false), Purpose::Exposed)));
    let steps = plan(&policed, &Observed { objects: open.objects, ..Observed::default() });

    let expected = [
        "remove fast path from vx65537",
        "remove fast path from ve0",
        "remove fast path from vc",
        "remove fast path from vb",
        "change guard table",
        "create fast path from vb",
        "create fast path from vc",
        "create fast path from vx65537",
    ];
    contain(&texts(&steps), &expected);
}
