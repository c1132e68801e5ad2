//! Encrypted networks, tunnel keys, and the steps of switches.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::command::{AdmitNode, ConfigureCluster, ConfigureNetwork, ENCRYPTION, HoldAddress, WantedMtu};
use crate::encryption::{
    ConfirmStep, Encryption, ReportTunnel, RotateKeys, Rotations, Slot, Transport, Tunnel, TunnelKey,
};
use crate::fixtures::{tunnel, unchanged};
use crate::id::NetworkId;
use crate::level::RELAYS;
use crate::object::{Family, Voting};
use crate::switch::SwitchStep;

impl World {
    /// Creates a cluster in which `n1` and `n2` have WireGuard, and a container on the plain network `web`.
    fn with_tunnels() -> (Self, Network) {
        let (mut world, web) = Self::with_network();
        for n in 1..=2 {
            world.ok(world.keyed(n, tunnel(n)));
            world.endpoint(world.container(&web, n, "c"));
        }
        (world, web)
    }

    fn ids(&self, nodes: &[u8]) -> BTreeSet<NodeId> {
        nodes.iter().map(|n| self.node(*n).id).collect()
    }

    fn keyed(&self, n: u8, tunnel: Tunnel) -> Command {
        Command::ReportTunnel(ReportTunnel { node: self.node(n).id, tunnel })
    }

    fn switches(&self, network: &Network, on: bool, skip: &[u8]) -> Command {
        Command::ConfigureNetwork(ConfigureNetwork {
            encrypted: Some(on),
            skip: self.ids(skip),
            ..unchanged(network.id)
        })
    }

    fn rotates(&self, nodes: &[u8], skip: &[u8]) -> Command {
        Command::RotateKeys(RotateKeys { nodes: self.ids(nodes), skip: self.ids(skip) })
    }

    fn confirms(&self, n: u8, network: Option<NetworkId>) -> Command {
        let since = self.state.switch_of(network).unwrap().since;
        Command::ConfirmStep(ConfirmStep { node: self.node(n).id, network, since })
    }

    /// Lets these nodes confirm in turn, and returns the step afterwards.
    fn after(&mut self, nodes: &[u8], network: Option<NetworkId>) -> Option<SwitchStep> {
        nodes.iter().for_each(|n| drop(self.ok(self.confirms(*n, network))));
        self.state.switch_of(network).map(|switch| switch.step)
    }

    fn rotations(&self) -> &Rotations {
        &self.state.cluster.as_ref().unwrap().rotations
    }
}

fn rule(rule: Encryption) -> Command {
    Command::ConfigureCluster(ConfigureCluster { encryption: Some(rule), ..ConfigureCluster::default() })
}

fn every(days: u32) -> Command {
    Command::ConfigureCluster(ConfigureCluster { rotate_keys_days: Some(days), ..ConfigureCluster::default() })
}

fn with(name: &str, encrypted: bool) -> CreateNetwork {
    CreateNetwork { encrypted: Some(encrypted), ..named(name) }
}

#[test]
fn a_step_ends_when_each_node_of_the_network_has_confirmed() {
    use Transport::{Encrypted, Plain};
    let (mut world, web) = World::with_tunnels();
    assert!(!world.state.uses_tunnels() && world.state.uses_plain_vxlan());
    world.ok(world.switches(&web, true, &[]));
    let (id, first) = (Some(web.id), world.confirms(2, Some(web.id)));
    for (step, devices) in
        [("adding", &[Plain, Encrypted][..]), ("sending", &[Encrypted, Plain]), ("removing", &[Encrypted])]
    {
        assert_eq!(world.after(&[1, 1, 3], id).unwrap().to_string(), step);
        assert_eq!(world.state.networks[&web.id].transports().all().collect::<Vec<_>>(), devices);
        assert_eq!(world.state.uses_plain_vxlan(), devices.contains(&Plain));
        world.ok(world.switches(&web, true, &[]));
        world.after(&[2], id);
        world.ok(first.clone());
    }
    assert_eq!(world.state.networks[&web.id], Network { encrypted: true, mtu: 1390, ..web });
}

#[test]
fn a_switch_turns_around_with_the_same_devices() {
    for steps in 0..3 {
        let (mut world, web) = World::with_tunnels();
        world.ok(world.switches(&web, true, &[]));
        world.after(&[1, 2].repeat(steps), Some(web.id));
        let devices = world.state.networks[&web.id].transports();
        for on in [false, true] {
            world.ok(world.switches(&web, on, &[]));
            assert_eq!(world.state.networks[&web.id].transports(), devices);
            assert!(world.state.networks[&web.id].needs_tunnel());
        }
    }
}

#[test]
fn a_skipped_or_removed_node_holds_up_no_switch() {
    let (mut world, web) = World::with_tunnels();
    world.ok(world.switches(&web, true, &[]));
    (0..2).for_each(|_| drop(world.ok(world.switches(&web, true, &[2]))));
    for overdue in [false, false, true] {
        world.after(&[1], Some(web.id));
        assert_eq!(world.state.switch_of(Some(web.id)).unwrap().is_overdue(), overdue);
    }
    assert_eq!(world.after(&[2], Some(web.id)), None);
    world.ok(world.switches(&web, false, &[]));
    world.ok(world.rotates(&[2], &[]));
    assert_eq!(world.after(&[1], Some(web.id)), Some(SwitchStep::Adding));
    world.ok(Command::RemoveNode { node: world.node(2).id, force: true });
    assert_eq!((world.after(&[1, 1], Some(web.id)), world.after(&[1, 1, 1], None)), (None, None));
}

#[test]
fn a_network_can_be_removed_during_its_switch() {
    let (mut world, web) = World::with_tunnels();
    world.ok(world.switches(&web, true, &[]));
    let late = world.confirms(1, Some(web.id));
    world.state.endpoints.clone().values().for_each(|endpoint| world.remove(endpoint));
    world.ok(Command::RemoveNetwork { network: web.id });
    world.ok(late);
    assert_eq!(world.state.switches().count(), 0);
}

#[test]
fn a_node_without_wireguard_gets_no_container_on_an_encrypted_network() {
    let (mut world, web) = World::with_tunnels();
    let safe = world.network(with("safe", true));
    let hold = HoldAddress {
        network: safe.id,
        node: world.node(3).id,
        family: Family::V4,
        address: None,
        name: String::new(),
    };
    world.endpoint(world.container(&web, 3, "c"));
    let attach = Command::CreateEndpoint(world.container(&safe, 3, "c"));
    for command in [
        attach,
        Command::HoldAddress(hold),
        world.switches(&web, true, &[]),
        world.rotates(&[3], &[]),
        rule(Encryption::Required),
    ] {
        world.refused(command, Reason::NoTunnel, &["on node n3", "modprobe wireguard"]);
    }
    world.ok(world.switches(&web, true, &[3]));
}

#[test]
fn the_rule_sets_the_defaults_and_refuses_plain_networks() {
    let (mut world, web) = World::with_tunnels();
    world.ok(world.keyed(3, tunnel(3)));
    world.ok(rule(Encryption::Wanted));
    assert!(world.state.uses_tunnels());
    let large = CreateNetwork { mtu: Some(1450), ..with("c", false) };
    let made = [named("a"), with("b", false), large].map(|wanted| world.network(wanted));
    assert_eq!(made.each_ref().map(|made| (made.encrypted, made.mtu)), [(true, 1390), (false, 1390), (false, 1450)]);
    world.ok(world.switches(&web, true, &[]));
    world.refused(rule(Encryption::Required), Reason::EncryptionRequired, &["web, b, c"]);
    made.iter().chain([&web]).for_each(|network| drop(world.ok(world.switches(network, true, &[1, 2]))));
    world.after(&[1, 2], Some(web.id));
    world.ok(rule(Encryption::Required));
    world.refused(Command::CreateNetwork(with("d", false)), Reason::EncryptionRequired, &["network d"]);
    world.refused(world.switches(&web, false, &[]), Reason::EncryptionRequired, &["encryption=wanted"]);
    let lacking = |n, voter_only| Command::AdmitNode(AdmitNode { wireguard: false, voter_only, ..admission(n) });
    world.refused(lacking(4, false), Reason::NoTunnel, &["n4"]);
    for command in [
        lacking(4, true),
        rule(Encryption::Required),
        Command::AdmitNode(admission(5)),
        rule(Encryption::Off),
        lacking(6, false),
    ] {
        world.ok(command);
    }
}

#[test]
fn the_mtu_leaves_room_for_wireguard() {
    let (mut world, web) = World::with_tunnels();
    let dual = world.network(CreateNetwork { ipv6: true, ..named("dual") });
    let safe = world.network(with("safe", true));
    let mtu = |mtu| Command::ConfigureNetwork(ConfigureNetwork { mtu: Some(mtu), ..unchanged(safe.id) });
    world.refused(mtu(WantedMtu::Fixed(1391)), Reason::InvalidMtu, &["VXLAN and WireGuard take 110"]);
    world.ok(mtu(WantedMtu::Auto));
    world.ok(Command::ReportNode(ReportNode { underlay_mtu: Some(1280), ..report(world.node(1).id) }));
    world.ok(world.switches(&web, true, &[]));
    world.refused(world.switches(&dual, true, &[]), Reason::InvalidMtu, &["needs 1280"]);
    assert_eq!([web.id, safe.id].map(|id| world.state.networks[&id].mtu), [1170; 2]);
}

#[test]
fn tunnel_numbers_and_keys_are_unique() {
    let (mut world, _) = World::with_tunnels();
    world.refused(world.keyed(3, tunnel(2)), Reason::NodeKeyTaken, &["n3", "n2"]);
    world.ok(Command::RemoveNode { node: world.node(1).id, force: true });
    world.ok(world.keyed(2, Tunnel { next_key: Some(TunnelKey([9; 32])), ..tunnel(2) }));
    world.ok(world.keyed(3, tunnel(3)));
    assert_eq!(world.node(2).tunnel, Some(tunnel(2)), "a next key needs a rotation");
    assert_eq!(world.node(3).tunnel.unwrap().address(), ip("100.64.0.1"));
    assert_eq!(tunnel(3).key.to_string(), "AwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwM=");
}

#[test]
fn a_rotation_changes_the_slot_and_ends_with_the_next_key() {
    let (mut world, _) = World::with_tunnels();
    world.ok(world.rotates(&[], &[1]));
    assert_eq!(world.rotations(), &Rotations::default());
    let rotating = Tunnel { next_key: Some(TunnelKey([9; 32])), ..tunnel(1) };
    for confirming in [&[][..], &[1]] {
        (0..2).for_each(|_| drop(world.ok(world.rotates(&[1], &[]))));
        world.ok(world.keyed(1, rotating));
        world.after(confirming, None);
        world.refused(world.rotates(&[2], &[]), Reason::RotationInProgress, &["n2"]);
    }
    let devices = world
        .rotations()
        .slots()
        .all()
        .map(|slot| (rotating.port_of(slot), world.rotations().key_of(&rotating, slot).0[0]));
    assert_eq!(devices.collect::<Vec<_>>(), [(51871, 1), (51872, 9)]);
    assert_eq!(world.after(&[1, 2].repeat(3), None), None);
    assert_eq!([1, 2].map(|n| world.node(n).tunnel.unwrap()), [Tunnel { number: 1, ..tunnel(9) }, tunnel(2)]);
    assert_eq!((world.rotations().slots().sending, world.rotations().latest), (Slot::Second, None));
}

#[test]
fn a_periodic_rotation_is_due_after_its_days() {
    let (mut world, _) = World::with_tunnels();
    let due = |world: &World| {
        [47, 48]
            .map(|hours| world.state.cluster.as_ref().unwrap().is_rotation_due(world.now + Duration::from_hours(hours)))
    };
    world.ok(every(2));
    assert_eq!(due(&world), [false, true]);
    world.now += Duration::from_hours(48);
    for (command, expected) in
        [(world.rotates(&[1, 2], &[]), false), (world.rotates(&[], &[1, 2]), true), (every(0), false)]
    {
        world.ok(command);
        assert_eq!(due(&world), [false, expected]);
    }
}

#[test]
fn a_node_behind_nat_never_votes() {
    let (mut world, _) = World::with_tunnels();
    world.ok(Command::AdmitNode(AdmitNode { behind_nat: true, ..admission(4) }));
    world.ok(world.keyed(2, Tunnel { public_addr: Some(ip("203.0.113.2")), ..tunnel(2) }));
    assert_eq!([1, 2, 3, 4].map(|n| world.node(n).is_direct()), [true, false, true, false]);
    assert_eq!(world.node(4).voting, Voting::Demoted);
    world.refused(
        Command::SetVoting { node: world.node(4).id, voting: Voting::Auto },
        Reason::InvalidNodeAddress,
        &["NAT"],
    );
}

#[test]
fn only_nodes_behind_nat_share_an_address() {
    let twin = |n, behind_nat| {
        let AdmitNode { advertise, data_addr, .. } = admission(4);
        Command::AdmitNode(AdmitNode { advertise, data_addr, behind_nat, ..admission(n) })
    };
    let (mut world, _) = World::with_tunnels();
    for command in [twin(4, true), twin(5, true), twin(6, false)] {
        world.ok(command);
    }
    world.refused(twin(7, false), Reason::NodeAddressTaken, &["n6"]);

    // A log from before the level must give the same state as at its time.
    world.at_level(RELAYS - 1).refused(twin(7, true), Reason::NodeAddressTaken, &["n4"]);
}

#[test]
fn a_node_behind_nat_makes_new_networks_encrypted() {
    let (mut world, _) = World::with_tunnels();
    world.ok(world.keyed(3, tunnel(3)));
    assert!(!world.network(named("without-nat")).encrypted);

    world.ok(Command::AdmitNode(AdmitNode { behind_nat: true, ..admission(4) }));
    assert!(!world.network(named("without-wireguard")).encrypted);

    world.ok(world.keyed(4, tunnel(4)));
    let network = world.network(named("default"));
    assert_eq!((network.encrypted, network.mtu, network.mtu_auto), (true, 1390, true));

    let plain = world.network(with("plain", false));
    assert!(!plain.encrypted && !plain.mtu_auto);
    world.ok(world.switches(&plain, true, &[]));
    assert!(world.state.networks[&plain.id].mtu_auto);

    assert!(!world.network(CreateNetwork { mtu: Some(1450), ..named("large") }).encrypted);
    assert!(!world.at_level(RELAYS - 1).network(named("old-level")).encrypted);
}

#[test]
fn inner_keys_need_their_feature_level_and_rotate_with_the_keys() {
    let (mut world, _) = World::with_tunnels();
    let [inner_key, next_key, next_inner_key] = [11, 12, 13].map(|n| Some(TunnelKey([n; 32])));
    let report = world.keyed(1, Tunnel { inner_key, next_key, next_inner_key, ..tunnel(1) });
    assert_eq!(report.feature_level(), RELAYS);

    world.ok(world.rotates(&[1], &[]));
    world.ok(report);
    let keys = Slot::ALL.map(|slot| world.rotations().key_of(&world.node(1).tunnel.unwrap(), slot).0[0]);
    assert_eq!(keys, [1, 12, 11, 13]);

    world.ok(world.rotates(&[], &[1, 2]));
    let rotated = world.node(1).tunnel.unwrap();
    assert_eq!((rotated.inner_key, rotated.next_inner_key), (next_inner_key, None));
}

#[test]
fn encryption_needs_its_feature_level() {
    let (mut world, web) = World::with_tunnels();
    world.ok(world.rotates(&[1], &[]));
    let own = [world.keyed(1, tunnel(1)), world.confirms(1, None)];
    assert_eq!(own.each_ref().map(Command::author), [Some(world.node(1).id); 2]);
    let nat = Command::AdmitNode(AdmitNode { behind_nat: true, ..admission(4) });
    let others = [
        nat,
        Command::CreateNetwork(with("a", true)),
        world.switches(&web, true, &[]),
        world.rotates(&[1], &[]),
        rule(Encryption::Wanted),
        every(1),
    ];
    own.iter().chain(&others).for_each(|command| assert_eq!(command.feature_level(), ENCRYPTION, "{command:?}"));
}

#[test]
fn next_keys_are_ignored_outside_a_rotation() {
    let (mut world, _) = World::with_tunnels();
    let [next_key, next_inner_key] = [12, 13].map(|n| Some(TunnelKey([n; 32])));

    world.ok(world.keyed(1, Tunnel { next_key, next_inner_key, ..tunnel(1) }));
    assert_eq!(world.node(1).tunnel, Some(tunnel(1)));
}

#[test]
fn an_encryption_across_nat_keeps_a_lower_mtu_of_the_user_fixed() {
    let (mut world, _) = World::with_tunnels();
    world.ok(Command::AdmitNode(AdmitNode { behind_nat: true, ..admission(4) }));
    for n in [3, 4] {
        world.ok(world.keyed(n, tunnel(n)));
    }

    for (mtu, is_automatic) in [(1389, false), (1390, true)] {
        let plain = world.network(CreateNetwork { mtu: Some(mtu), ..with(&format!("net{mtu}"), false) });
        world.ok(world.switches(&plain, true, &[]));

        let encrypted = &world.state.networks[&plain.id];
        assert_eq!((encrypted.mtu, encrypted.mtu_auto), (mtu, is_automatic));
    }
}

#[test]
fn a_node_behind_nat_needs_no_probes_and_answers_inquiries_only_with_relays() {
    let mut world = World::founded();
    world.ok(Command::AdmitNode(AdmitNode { behind_nat: true, ..admission(2) }));
    assert_eq!(world.state.unproven_peers(&world.node(2)), BTreeSet::new());

    let beyond = |world: &World| [1, 2].map(|n| world.state.is_beyond_inquiries(&world.node(n)));
    assert_eq!(beyond(&world), [false, false]);
    assert_eq!(beyond(&world.at_level(RELAYS - 1)), [false, true]);
}
