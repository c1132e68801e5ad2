//! Tests of unanswered VXLAN probes.

use pontoon_proto::v1::CureCommand;

use super::address::host;
use super::*;
use crate::dataplane::probe;
use crate::diagnosis::trace::Loss;

#[test]
fn a_silent_data_address_is_named_with_the_command_that_cures_it() {
    let mut state = state();
    state.nodes.insert(NodeId(3), tests::node(3, &[]));
    let known = host(&[("192.168.140.201/24", "eth0", true, false), ("10.9.0.1/24", "eth1", true, false)]);
    let greetings = |state: &State| -> BTreeMap<_, _> {
        let greet = |id: &NodeId| (*id, Ok(Greeting { node: *id, ..greeting() }));
        state.nodes.keys().map(greet).collect()
    };
    let ask = |state: &State, answered: &[u64]| {
        let answered = Ok(answered.iter().copied().map(NodeId).collect());
        at(state, &[1], |place| vxlan(place, &answered, &greetings(state), &known))
    };
    let fine = ask(&state, &[2, 3]);
    assert!(fine.len() == 2 && fine.iter().all(|finding| finding.level == Severity::Ok), "{fine:?}");

    let opens = "iptables -I INPUT -p udp --dport 4789 -j ACCEPT";
    let one = ask(&state, &[3]);
    reports(
        &one[0],
        Severity::Failure,
        "node2",
        &["node2's data address 192.168.140.202 through eth0", "UDP port 4789"],
    );
    assert!(one[0].cure.contains(opens) && one[0].cure.contains("on node2 or on this host"), "{one:?}");
    let all = ask(&state, &[]);
    assert!(
        all.len() == 2
            && all.iter().all(|finding| finding.cure.contains("4789 on this host (in and out, and without --state")),
        "{all:?}"
    );

    // The advised command gives the node's data address the value of the advertise address, which the other nodes
    // reach.
    state.nodes.get_mut(&OTHER).unwrap().data_addr = "10.9.0.2".parse().unwrap();
    assert_eq!(ask(&state, &[3])[0].cure, "on node2: pontoon node move --data-addr 192.168.140.202");
    state.nodes.get_mut(&ME).unwrap().data_addr = "10.9.0.1".parse().unwrap();
    assert!(ask(&state, &[3])[0].cure.contains(opens), "both have one");
    let third = ask(&state, &[2]);
    reports(&third[0], Severity::Failure, "node3", &["through eth1"]);
    assert_eq!(third[0].cure, "pontoon node move --data-addr 192.168.140.201");

    // `node move` would refuse an address that only a cloud's NAT has.
    let private = HostRoute { destination: "10.9.0.0/24".parse().unwrap(), device: "eth1".into() };
    state.nodes.get_mut(&ME).unwrap().routes = vec![private];
    let cure = &ask(&state, &[2])[0].cure;
    assert!(cure.contains("--tunnel-addr 192.168.140.201") && !cure.contains("node move"), "{cure}");

    let public = HostRoute { destination: "192.168.140.0/24".parse().unwrap(), device: "eth0".into() };
    state.nodes.get_mut(&ME).unwrap().routes.push(public);
    assert_eq!(ask(&state, &[2])[0].cure, "pontoon node move --data-addr 192.168.140.201");
}

#[test]
fn down_and_voter_only_nodes_are_not_probed() {
    let mut state = state();
    let targets = |state: &State| probe::targets(state, ME).into_values().collect::<Vec<_>>();
    assert_eq!(targets(&state), [OTHER]);
    state.nodes.get_mut(&OTHER).unwrap().state = NodeState::Down;
    assert_eq!(targets(&state), []);
    state.nodes.get_mut(&OTHER).unwrap().state = NodeState::Ready;
    for only_votes in [ME, OTHER] {
        let mut state = state.clone();
        state.nodes.get_mut(&only_votes).unwrap().voter_only = true;
        assert_eq!(targets(&state), [], "{only_votes}");
    }
    // If a network has the VNI of the probe network, the probes stop.
    let mut network = tests::network(9, false, false);
    network.vni = probe::vni(&state, ME).unwrap();
    state.networks.insert(network.id, network);
    assert_eq!((targets(&state), probe::vni(&state, ME)), (vec![], None));
}

#[test]
fn lost_tcp_probes_point_to_the_card_with_the_data_address() {
    let known = host(&[("10.9.0.1/24", "eth1", true, false), ("192.168.140.201/24", "eth0", true, false)]);
    let ask = |losing: BTreeSet<NodeId>| at(&state(), &[1], |place| damaged_tcp(place, &losing, &known));

    let found = ask([OTHER].into()).unwrap();

    reports(&found, Severity::Failure, "", &["do not reach node2", "eth0 probably damages"]);
    assert!(found.cure.contains("ethtool -K eth0 tx-checksum-ip-generic off"), "{found:?}");
    assert_eq!(ask(BTreeSet::new()), None);
}

#[test]
fn a_trace_without_a_command_replaces_only_the_advice_for_a_firewall() {
    let command = CureCommand { node_name: "node2".into(), line: "ufw allow 4789/udp".into() };

    for (before, command, after) in [
        ("move the node", Some(command), "on node2: ufw allow 4789/udp"),
        ("move the node", None, "move the node"),
        (UNTRACKED, None, "check the router"),
    ] {
        let mut finding = Finding::failure(Check::Vxlan, "silent", before);
        with_losses(&mut finding, &[Loss { evidence: "lost".into(), cure: "check the router".into(), command }]);
        assert_eq!(finding, Finding::failure(Check::Vxlan, "silent; lost", after));
    }
}
