//! Random logs over a few names and addresses, so that the commands conflict with each other.

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::admin::{CreateAdmin, Origin, Role};
use crate::apply::ObjectKey;
use crate::codec::{decode_entry, decode_snapshot, encode_entry, encode_snapshot, object_hash, stored_hash_has_texts};
use crate::command::{
    AdmitNode, ClaimSubnet, Command, ConfigureCluster, ConfigureNetwork, CreateEndpoint, CreateNetwork, CreateToken,
    EngineRef, HoldAddress, MoveNode, PlaceEndpoint, RebindEndpoint, ReportNode, ReportPaths, RotateAuthority,
    WantedMtu, WantedSubnet,
};
use crate::container::{Health, HealthAndPorts};
use crate::discovery::LabelPrefixes;
use crate::encryption::{ConfirmStep, Encryption, ReportTunnel, RotateKeys, Tunnel, TunnelKey};
use crate::entry::{Entry, RequestId};
use crate::fixtures::tunnel;
use crate::fixtures::{admission, settings};
use crate::hash::{StateHash, TokenHash};
use crate::host_link::{ExposeHost, Exposure, ReportPorts};
use crate::id::{AdminId, EndpointId, Epoch, Mac, MovableId, NetworkId, NodeId, RuleId, ServiceId, TokenId, Vni};
use crate::log_index::LogIndex;
use crate::movable::{CreateMovable, RemoveMovable};
use crate::object::{
    Cluster, EngineContainer, EngineNetwork, Family, HostRoute, LeaseState, NodeState, Pool, Sandbox, TokenRole, Voting,
};
use crate::policy::{CreateRule, Peers, PolicyMode, RemoveRules, SetPolicyMode, Traffic};
use crate::pools::ConfigurePools;
use crate::port::{Port, Protocol};
use crate::selector::{Selector, Term};
use crate::service::{CreateService, DrainBackend, PublishPorts, PublishedPort, RemoveService, UnpublishPorts};
use crate::state::State;
use crate::tests::{ip, named, on, report};
use crate::time::Timestamp;
use crate::workload::Workload;

/// Random numbers for a command. The command also depends on the current state.
#[derive(Debug, Clone)]
struct Dice {
    kind: u8,
    a: u8,
    b: u8,
    c: u8,
    /// Milliseconds since the previous entry. The clock may go back.
    step_ms: i64,
    /// Requesting node. `again`: 0 for a new request, or the distance to the earlier request that is repeated.
    node: u64,
    again: u64,
}

fn service(choice: u8) -> HealthAndPorts {
    let choice = usize::from(choice);
    let health = [Health::Healthy, Health::Starting, Health::Unhealthy].get(choice % 4).copied();
    HealthAndPorts { health, ports: [(Protocol::Tcp, 80), (Protocol::Udp, 53)].into_iter().take(choice % 3).collect() }
}

fn dice() -> impl Strategy<Value = Dice> {
    let step_ms = prop_oneof![3 => 0..2_000_i64, 1 => -90_000..90_000_i64];
    (0..68_u8, any::<[u8; 3]>(), step_ms, 0..3_u64, prop_oneof![6 => Just(0_u64), 1 => 0..4_u64])
        .prop_map(|(kind, [a, b, c], step_ms, node, again)| Dice { kind, a, b, c, step_ms, node, again })
}

/// Returns the n-th id, or sometimes an unknown id.
fn pick<T>(mut ids: impl ExactSizeIterator<Item = T>, n: u8, none: T) -> T {
    let count = ids.len() + usize::from(n > 240);
    if count == 0 { none } else { ids.nth(usize::from(n) % count).unwrap_or(none) }
}

const NODE_STATES: [NodeState; 3] = [NodeState::Joining, NodeState::Ready, NodeState::Down];

const CIDRS: [&str; 8] = [
    "10.0.0.0/29",
    "10.0.0.0/30",
    "10.0.0.8/29",
    "10.0.0.3/29",
    "172.17.0.0/24",
    "192.168.140.0/24",
    "fd00:1::/120",
    "fd00:1::/64",
];

fn network(dice: &Dice) -> CreateNetwork {
    let Dice { a, b, c, .. } = *dice;
    let cidr = |n: u8| CIDRS[usize::from(n) % CIDRS.len()];
    let subnet = |n: u8| WantedSubnet {
        gateway: n.is_multiple_of(5).then(|| ip("10.0.0.6")),
        ip_range: n.is_multiple_of(7).then(|| "10.0.0.4/30".parse().expect("a prefix")),
        ..on(cidr(n))
    };
    let chosen = [(b % 3 > 0).then(|| subnet(b / 3)), (c % 4 == 0).then(|| subnet(c / 4))];
    CreateNetwork {
        subnets: chosen.into_iter().flatten().collect(),
        mtu: (c % 6 == 1).then_some(1300 + u32::from(c)),
        vni: Vni::new(if c % 6 == 2 { 65_536 + u32::from(b % 3) } else { 0 }),
        internal: a % 4 == 1,
        ipv6: c % 2 == 0,
        no_ipv4: c % 8 == 6,
        reservations: if c % 5 == 0 { vec![(format!("c{}", b % 4), ip("10.0.0.5"))] } else { Vec::new() },
        force: b % 4 == 0,
        multicast: b % 4 != 1,
        discover: if a % 3 == 0 { Vec::new() } else { vec!["traefik.".to_owned()] },
        ..named(&format!("net{}", a % 4))
    }
}

fn network_change(state: &State, dice: &Dice, node: NodeId) -> ConfigureNetwork {
    let Dice { a, b, c, .. } = *dice;
    ConfigureNetwork {
        network: pick(state.networks.keys().copied(), a, NetworkId(9999)),
        mtu: [None, Some(WantedMtu::Auto), Some(WantedMtu::Fixed(1250 + u32::from(b)))][usize::from(c) % 3],
        set_labels: [(format!("k{}", b % 3), "v".to_owned())].into(),
        remove_labels: vec![format!("k{}", c % 3)],
        description: (c % 2 == 0).then(|| "x".repeat(usize::from(a) % 2)),
        encrypted: (a % 3 == 0).then_some(c % 4 != 0),
        skip: (c % 5 == 0).then_some(node).into_iter().collect(),
        discover: (a % 2 == 0).then(|| LabelPrefixes { prefixes: vec![["off", "caddy"][usize::from(c) % 2].into()] }),
    }
}

/// Returns the command for a network of an engine, with a subnet that the engine has claimed, if any.
fn engine_network(state: &State, dice: &Dice, node: NodeId) -> CreateNetwork {
    let Dice { a, b, .. } = *dice;
    let claimed = state.claims.values().filter(|claim| claim.node == node && claim.cidr.addr().is_ipv4());
    let subnets: Vec<_> = claimed.take(1).map(|claim| on(&claim.cidr.to_string())).collect();
    let id = format!("n{}", b % 6);
    CreateNetwork {
        subnets,
        engine: Some(EngineRef { node, id: id.clone() }),
        internal: a % 4 == 1,
        ..named(&format!("{id}-of-{node}"))
    }
}

/// Returns the command for an endpoint of an engine, usually with an address that is held for the engine.
fn engine_endpoint(state: &State, dice: &Dice) -> CreateEndpoint {
    let Dice { a, b, c, .. } = *dice;
    let held = state.leases.values().filter(|lease| lease.held_for().is_some()).collect::<Vec<_>>();
    let some = held.get(usize::from(a) % held.len().max(1)).filter(|_| b % 4 > 0);
    let wanted = endpoint(state, dice);
    let id = format!("e{c}");
    CreateEndpoint {
        network: some.map_or(wanted.network, |lease| lease.network),
        node: some.and_then(|lease| lease.node).unwrap_or(wanted.node),
        addresses: some.map_or(wanted.addresses, |lease| vec![lease.address]),
        name: id.clone(),
        sandbox: None,
        ifname: None,
        engine_id: Some(id),
        ..wanted
    }
}

fn held(state: &State, dice: &Dice, node: NodeId) -> HoldAddress {
    let Dice { a, b, c, .. } = *dice;
    let wanted = endpoint(state, dice);
    let family = if c % 5 == 0 { Family::V6 } else { Family::V4 };
    HoldAddress {
        network: pick(state.networks.keys().copied(), b, NetworkId(9999)),
        node,
        family,
        address: wanted.addresses.first().copied().filter(|_| a % 2 == 0),
        name: if a % 3 == 0 { String::new() } else { wanted.name },
    }
}

fn rebound_mac(c: u8) -> Option<Mac> {
    (c.is_multiple_of(3)).then(|| Mac::new([2, 0x42, 10, 0, 0, c % 6])).flatten()
}

fn engine_container(n: u8, c: u8) -> EngineContainer {
    EngineContainer { id: format!("i{n}"), name: format!("c{n}"), fixed: c.is_multiple_of(2) }
}

fn of_engines(state: &State, dice: &Dice, node: NodeId) -> Command {
    let Dice { kind, a, b, c, .. } = *dice;
    let network = pick(state.networks.keys().copied(), b, NetworkId(9999));
    let cidr = |n: u8| CIDRS[usize::from(n) % CIDRS.len()].parse().expect("a prefix");
    match kind {
        24..=25 => Command::ClaimSubnet(ClaimSubnet {
            node,
            family: if c % 4 == 0 { Family::V6 } else { Family::V4 },
            cidr: (b % 3 == 0).then(|| cidr(c)),
            ip_range: (b % 6 == 0).then(|| "10.0.0.4/30".parse().expect("a prefix")),
        }),
        26 => Command::ReleaseClaim { node, cidr: pick(state.claims.keys().copied(), b, cidr(0)) },
        27 => Command::CreateNetwork(engine_network(state, dice, node)),
        28 => {
            Command::NameNetwork { network, name: format!("net{}", c % 5), labels: Default::default(), written: None }
        }
        29 => Command::ReportEngineNetwork(EngineNetwork {
            network,
            node,
            id: if c % 5 == 0 { String::new() } else { format!("n{}", c % 6) },
            containers: (0..c % 8).map(|n| engine_container(n, c)).collect(),
        }),
        30..=31 => Command::HoldAddress(held(state, dice, node)),
        32 => {
            let free = |(_, lease): &(_, &crate::object::Lease)| {
                lease.held_for().is_some() || lease.state == LeaseState::Reserved && c % 4 == 0
            };
            let leases: Vec<_> = state.leases.iter().filter(free).map(|(key, lease)| (*key, lease.epoch)).collect();
            let ((network, address), epoch) =
                pick(leases.into_iter(), a, ((NetworkId(9999), ip("10.0.0.2")), Epoch(0)));
            Command::ReleaseAddress { network, address, epoch: Epoch(epoch.0 + u64::from(b > 240)) }
        }
        33 => Command::CreateEndpoint(engine_endpoint(state, dice)),
        _ => of_engine_endpoints(state, dice, node),
    }
}

fn of_engine_endpoints(state: &State, dice: &Dice, node: NodeId) -> Command {
    let Dice { kind, a, b, c, .. } = *dice;
    let unplaced: Vec<_> = state.endpoints.values().filter(|e| e.engine_id.is_some()).collect();
    let endpoint = unplaced.get(usize::from(a) % unplaced.len().max(1));
    let (id, epoch) = endpoint.map_or((EndpointId(9999), Epoch(0)), |endpoint| (endpoint.id, endpoint.epoch));
    match kind {
        36 if b % 2 == 0 => {
            let (network, node) = endpoint.map_or((NetworkId(9999), node), |e| (e.network, e.node));
            return Command::CreateSpare { network, node };
        }
        37 if b % 4 == 0 => {
            let (network, address) =
                endpoint.map_or((NetworkId(9999), ip("10.0.0.2")), |e| (e.network, e.addresses[0]));
            return Command::RecallSpare { network, address };
        }
        36 | 37 => return Command::StopEndpoint { endpoint: id, epoch },
        38 => {
            let engine_id = format!("e{}", c % 32);
            return Command::RebindEndpoint(RebindEndpoint { endpoint: id, epoch, engine_id, mac: rebound_mac(c) });
        }
        _ => {}
    }
    Command::PlaceEndpoint(PlaceEndpoint {
        endpoint: id,
        epoch,
        name: format!("c{}", b % 6),
        container_id: format!("i{}", b % 6),
        aliases: Vec::new(),
        sandbox: Sandbox { netns: format!("/run/netns/s{}", c % 7), key: format!("s{}", c % 7) },
        ifname: format!("eth{}", c % 2),
        ports: (0..a % 2).map(|n| format!("0.0.0.0:808{n}->80/tcp")).collect(),
        service: service(c),
    })
}

fn endpoint(state: &State, dice: &Dice) -> CreateEndpoint {
    let Dice { a, b, c, .. } = *dice;
    let network = pick(state.networks.keys().copied(), a, NetworkId(9999));
    let subnets = state.networks.get(&network).map_or(&[][..], |network| &network.subnets);
    let hosts = subnets.iter().filter_map(|subnet| match subnet.cidr {
        IpNet::V4(v4) => v4.hosts().nth(usize::from(b % 5)).map(Into::into),
        IpNet::V6(v6) => v6.hosts().nth(usize::from(b % 5)).map(Into::into),
    });
    let sandbox = Sandbox { netns: format!("/run/netns/s{}", c % 4), key: format!("s{}", c % 4) };
    CreateEndpoint {
        network,
        node: pick(state.nodes.keys().copied(), c / 16, NodeId(9999)),
        name: format!("c{}", c % 6),
        container_id: None,
        aliases: Vec::new(),
        mac: (b % 9 == 0).then(|| Mac::new([2, 0x42, 10, 0, 0, a % 6])).flatten(),
        addresses: if b % 3 == 0 { hosts.collect() } else { Vec::new() },
        sandbox: Some(sandbox),
        ifname: (a % 8 == 0).then(|| format!("eth{}", b % 3)),
        engine_id: None,
    }
}

fn reported(node: NodeId, dice: &Dice) -> ReportNode {
    let third = dice.b % 4;
    let route =
        HostRoute { destination: format!("10.0.{third}.0/25").parse().expect("a prefix"), device: "x".to_owned() };
    ReportNode {
        underlay_mtu: Some(1300 + u32::from(dice.c)),
        routes: vec![route],
        egress_subnets: vec![format!("172.18.0.0/{}", 24 + dice.b % 6).parse().expect("a prefix")],
        ..report(node)
    }
}

fn pools(&Dice { a, b, .. }: &Dice) -> ConfigurePools {
    let cidr = |n: u8| format!("10.{}.0.0/{}", n % 2, 16 + n % 3 * 6).parse().expect("a prefix");
    let add = vec![Pool { cidr: cidr(a), prefix: 24 + b % 8 }];
    ConfigurePools { add, remove: Vec::from_iter((b % 2 == 0).then(|| cidr(b))) }
}

fn token(state: &State, n: u8) -> TokenId {
    pick(state.tokens.keys().copied(), n, TokenId(9999))
}

/// Returns a command for joining or administration.
fn of_entering(state: &State, dice: &Dice, node: NodeId) -> Command {
    let Dice { kind, a, b, c, .. } = *dice;
    match kind {
        40 => Command::CreateToken(CreateToken {
            hash: TokenHash([b; 32]),
            role: if c % 3 == 0 { TokenRole::Observer } else { TokenRole::Voter },
            uses: u32::from(a % 4),
            life: Duration::from_secs(20) * u32::from(c),
        }),
        43 => Command::RotateAuthority(RotateAuthority {
            certificate: vec![b],
            cross_signed: vec![c],
            sealed_key: vec![a],
            locks: a % 2 == 0,
        }),
        44 if a % 2 == 0 => Command::RewindClock { to: state.clock - Duration::from_secs(b.into()) },
        44 => Command::DropAuthorities,
        45 => {
            let authority = state.cluster.as_ref().map_or(0, |cluster| cluster.authority);
            Command::ReportCertificate { node, authority, until: Timestamp(u64::from(c)) }
        }
        46 => Command::CreateAdmin(CreateAdmin {
            name: format!("admin{}", a % 5),
            role: [Role::Viewer, Role::Operator, Role::Admin][usize::from(b) % 3],
            public_key: [c; 32],
            life: Duration::from_secs(20) * u32::from(b),
        }),
        41 => Command::RevokeToken { token: token(state, b) },
        42 => Command::RotateToken { token: token(state, b), hash: TokenHash([c; 32]) },
        _ => Command::RemoveAdmin(pick(state.admins.keys().copied(), a, AdminId(9999))),
    }
}

/// Returns a command for keys or switches.
fn of_tunnels(state: &State, &Dice { b, c, .. }: &Dice, node: NodeId) -> Command {
    match (state.switches().last(), state.tunnels().last()) {
        (Some((network, switch)), _) if b % 4 != 0 => {
            let node = pick(switch.waiting.iter().copied(), c, node);
            Command::ConfirmStep(ConfirmStep { node, network: network.map(|network| network.id), since: switch.since })
        }
        (_, Some((keyed, _))) if b % 3 != 0 => Command::RotateKeys(RotateKeys {
            nodes: [keyed.id].into(),
            skip: (c % 5 == 0).then_some(node).into_iter().collect(),
        }),
        _ => {
            let (next_key, public_addr) = (Some(TunnelKey([c; 32])), (c % 3 == 0).then(|| [203, 0, 113, c].into()));
            Command::ReportTunnel(ReportTunnel { node, tunnel: Tunnel { next_key, public_addr, ..tunnel(b) } })
        }
    }
}

fn of_services(state: &State, &Dice { kind, a, b, c, .. }: &Dice, node: NodeId) -> Command {
    let any = pick(state.networks.keys().copied(), a, NetworkId(9999));
    let (network, service) = pick(state.services.keys().copied(), a, (any, ServiceId(9999)));
    let (declared, ifname, selector) =
        (c % 4 != 0, format!("pth{any}"), Selector(vec![Term::Name(format!("c{}", c % 4))]));
    let port = Port { number: 80, protocol: if b % 4 == 0 { Protocol::Udp } else { Protocol::Tcp } };
    match (kind, state.containers_of_network(network).last()) {
        (48, _) => Command::RemoveService(RemoveService { network, service, declared }),
        (49 | 50, _) => {
            let ports =
                vec![PublishedPort { port, target: 8080, nodes: selector, declared, addresses: Default::default() }];
            Command::PublishPorts(PublishPorts { network, service, ports })
        }
        (51..=53, _) => Command::UnpublishPorts(UnpublishPorts { network, service, ports: [port].into(), declared }),
        (54, _) => {
            let exposure =
                declared.then(|| Exposure { allow_in: [port].into(), route_for: vec![ip("192.0.2.1").into()] });
            Command::ExposeHost(ExposeHost { network: any, node, ifname, exposure })
        }
        (55, _) => {
            Command::ReportPorts(ReportPorts { network: any, node, ifname, open: [port].into(), taken: [].into() })
        }
        (56 | 57, Some(endpoint)) => Command::DrainBackend(DrainBackend {
            network,
            service,
            container: endpoint.container_key(),
            undo: !declared,
        }),
        (58 | 59, Some(endpoint)) => Command::ReportWorkload(Workload::of(
            endpoint,
            declared.then(|| ("k".into(), "v".into())).into_iter().collect(),
            b % 2 == 0,
        )),
        _ => {
            let (name, addresses) = (format!("s{}", b % 2), Vec::from_iter((b % 5 == 0).then(|| ip("10.0.0.5"))));
            Command::CreateService(CreateService { network: any, name, selector, addresses, sticky: b > 99, declared })
        }
    }
}

fn of_policies(state: &State, &Dice { kind, a, b, c, .. }: &Dice) -> Command {
    let network = pick(state.networks.keys().copied(), a, NetworkId(9999));
    let selector = Selector(vec![Term::Name(format!("c{}", c % 4))]);
    match kind {
        62 => Command::SetPolicyMode(SetPolicyMode {
            network,
            mode: [PolicyMode::Off, PolicyMode::Enforce][usize::from(b % 2)],
            egress: c % 2 == 0,
        }),
        63 if b % 3 == 0 => {
            let target = ["*.example.com", "nas.", "[2001:db8::/32]", "10.1.0.7", "internet"][usize::from(c % 5)];
            let from = Peers::Selected(selector);
            let out = Some(target.parse().unwrap());
            Command::CreateRule(CreateRule { network, from, to: Peers::Outside, ports: vec![Traffic::All], out })
        }
        63 => {
            let ports = vec![Traffic::Ports(Protocol::Udp, 1, 1 + u16::from(b % 2)), Traffic::Icmp];
            Command::CreateRule(CreateRule {
                network,
                from: Peers::Host,
                to: Peers::Selected(selector),
                ports,
                out: None,
            })
        }
        64 => {
            let (network, rule) = pick(state.rules.keys().copied(), b, (network, RuleId(9999)));
            Command::RemoveRules(RemoveRules { network, rules: vec![rule] })
        }
        65 | 66 => {
            let (declared, addresses) = (c % 2 == 0, Vec::from_iter((b % 3 == 0).then(|| ip("10.0.0.5"))));
            let selector = if declared { Selector::default() } else { selector };
            Command::CreateMovable(CreateMovable {
                network,
                name: format!("m{}", b % 2),
                selector,
                addresses,
                declared,
            })
        }
        _ => {
            let (network, movable) = pick(state.movables.keys().copied(), b, (network, MovableId(9999)));
            Command::RemoveMovable(RemoveMovable { network, movable })
        }
    }
}

/// Returns the name of the node that an admission replaces, if any. Only a node that is down can be replaced.
fn replaced(state: &State, &Dice { a, b, c, .. }: &Dice) -> String {
    match (b % 4, state.nodes.values().find(|node| node.state == NodeState::Down)) {
        (0, _) => format!("n{}", 1 + (a % 9 + c % 2) % 9),
        (1, Some(down)) => down.name.clone(),
        _ => String::new(),
    }
}

fn command(state: &State, dice: &Dice) -> Command {
    let Dice { kind, a, b, c, .. } = *dice;
    let node = pick(state.nodes.keys().copied(), a, NodeId(9999));
    let id = pick(state.endpoints.keys().copied(), a, EndpointId(9999));
    let epoch = Epoch(state.endpoints.get(&id).map_or(0, |endpoint| endpoint.epoch.0) + u64::from(b > 250));
    match kind {
        0 => {
            let authorities = if a % 2 == 0 { vec![vec![a]] } else { Vec::new() };
            Command::FoundCluster {
                sealed_key: authorities.concat(),
                cluster: Cluster { authorities, ..settings() }.into(),
                node: admission(1),
            }
        }
        1..=2 => {
            let (attempt, voter_only) = (u64::from(b % 2), c % 8 == 0);
            let token = Some(state.tokens.get(&token(state, c)).map_or(TokenHash([0; 32]), |token| token.hash));
            let public_key = [b % 8; 32];
            let replaces = replaced(state, dice);
            Command::AdmitNode(AdmitNode { public_key, attempt, voter_only, token, replaces, ..admission(1 + a % 9) })
        }
        4 if c % 2 == 0 => {
            let peer = pick(state.nodes.keys().copied(), b, NodeId(9999));
            Command::ReportPaths(ReportPaths {
                node,
                path_mtus: [(peer, 1250 + u32::from(c))].into(),
                reached: [peer].into(),
            })
        }
        3..=4 => Command::ReportNode(reported(node, dice)),
        5 => Command::SetNodeState { node, state: NODE_STATES[usize::from(b) % 3] },
        6 if c % 3 == 0 => {
            let AdmitNode { advertise, data_addr, .. } = admission(1 + b % 9);
            Command::MoveNode(MoveNode { node, advertise, data_addr })
        }
        6 if c % 2 == 0 => Command::RetireMember { node },
        6 => Command::LabelNode {
            node,
            set: [(format!("k{}", b % 3), "v".to_owned())].into(),
            remove: vec![format!("k{}", c % 3)],
        },
        7 if c % 7 == 0 => Command::ConfigurePools(pools(dice)),
        7 if c % 2 == 0 => Command::RemoveNode { node, force: b % 3 == 0 },
        7 if b % 2 == 0 => Command::ConfigureCluster(ConfigureCluster {
            voters: (c % 3 == 0).then_some(u32::from(a % 6)),
            replace_after: (c % 5 == 0).then_some(Duration::from_secs(a.into())),
            lock_off: c % 4 == 0,
            fast_path: (a % 2 == 0).then_some(a % 4 == 0),
            encryption: (a % 7 == 0)
                .then(|| [Encryption::Off, Encryption::Wanted, Encryption::Required][usize::from(b) % 3]),
            rotate_keys_days: (a % 3 == 0).then_some(u32::from(b % 4)),
        }),
        7 => Command::SetVoting { node, voting: [Voting::Auto, Voting::Promoted, Voting::Demoted][usize::from(b) % 3] },
        8..=10 => Command::CreateNetwork(network(dice)),
        11 if b % 2 == 0 => Command::ConfigureNetwork(network_change(state, dice, node)),
        11 => Command::RemoveNetwork { network: pick(state.networks.keys().copied(), a, NetworkId(9999)) },
        12..=18 => Command::CreateEndpoint(endpoint(state, dice)),
        19..=21 if c % 2 == 0 => of_tunnels(state, dice, node),
        19..=20 => Command::ActivateEndpoint { endpoint: id, epoch },
        24..40 => of_engines(state, dice, node),
        40..48 => of_entering(state, dice, node),
        48..62 => of_services(state, dice, node),
        62..68 => of_policies(state, dice),
        _ => Command::RemoveEndpoint { endpoint: id, epoch },
    }
}

/// Returns the origin of a command. Most commands have none.
fn origin(dice: &Dice) -> Option<Origin> {
    dice.c
        .is_multiple_of(3)
        .then(|| Origin { who: format!("user{}", dice.a), from: "192.0.2.1\n".repeat(usize::from(dice.b)) })
}

/// Objects on disk. The test updates only the objects that `apply` reports as changed.
#[derive(Default)]
struct Disk {
    objects: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Disk {
    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.objects.insert(key, value),
            None => self.objects.remove(&key),
        };
    }

    fn hash(&self) -> StateHash {
        let texts = stored_hash_has_texts(self.objects.get(&ObjectKey::Cluster.key()).map(Vec::as_slice));
        self.objects.iter().map(|(key, value)| object_hash(key, value, texts)).sum()
    }

    fn without_answers(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.objects.iter().filter(|(key, _)| key[0] != 6).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

/// Applies a random log and checks every step. Returns the log and the final state.
fn run(dice: &[Dice], disk: &mut Disk) -> Result<(Vec<Entry>, State), TestCaseError> {
    let mut state = State::empty();
    let mut log = Vec::new();
    let mut time_ms = 1_000_000;
    let mut latest_seqs = [0_u64; 3];
    let founding = Dice { kind: 0, a: 0, b: 0, c: 0, step_ms: 0, node: 0, again: 0 };
    for (dice, index) in std::iter::once(&founding).chain(dice).zip(1..) {
        time_ms = i64::max(0, time_ms + dice.step_ms);
        let latest_seq = &mut latest_seqs[dice.node as usize];
        *latest_seq += u64::from(dice.again == 0);
        let request = RequestId { node: NodeId(dice.node), run: 7, seq: latest_seq.saturating_sub(dice.again) };
        let entry = Entry {
            time: Timestamp(time_ms as u64),
            request,
            command: command(&state, dice),
            origin: origin(dice),
            settled: LogIndex::ZERO,
        };
        let before = disk.without_answers();
        let (answered, refusal) = (state.stored_answer(request).is_some(), state.refusal(&entry));
        let applied = state.apply(LogIndex(index), &entry);
        let expected = if answered { None } else { applied.result.clone().err() };
        prop_assert_eq!(refusal, expected, "a trial of {:?} came to something else", &entry);
        prop_assert_eq!(state.check(), [], "after {:?}", &entry);
        for change in &applied.changes {
            disk.put(change.key(), state.object_bytes(change));
        }
        if applied.result.is_err() {
            prop_assert_eq!(before, disk.without_answers());
        }
        log.push(entry);
    }
    Ok((log, state))
}

fn replay(mut state: State, log: &[Entry]) -> State {
    let first = state.applied_index + 1;
    for (entry, index) in log.iter().zip(first.0..) {
        state.apply(LogIndex(index), entry);
    }
    state
}

/// Returns the same random log in each run.
pub(super) fn fixed_log(entries: usize) -> Vec<Entry> {
    let dice = vec(dice(), entries).new_tree(&mut TestRunner::deterministic()).expect("no filter").current();
    run(&dice, &mut Disk::default()).expect("a valid log").0
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_log_gives_one_state(dice in vec(dice(), 1..120), cut in 0..120_usize) {
        let mut disk = Disk::default();
        let (log, state) = run(&dice, &mut disk)?;
        let bytes = encode_snapshot(&state);
        prop_assert_eq!(&encode_snapshot(&replay(State::empty(), &log)), &bytes, "a second run");

        let wire: Vec<Entry> = log.iter().map(|e| decode_entry(&encode_entry(e)).expect("just encoded")).collect();
        prop_assert_eq!(&wire, &log);
        let (head, tail) = log.split_at(cut.min(log.len()));
        let halfway = encode_snapshot(&replay(State::empty(), head));
        let restored = decode_snapshot(&halfway).expect("just encoded");
        prop_assert_eq!(&encode_snapshot(&restored), &halfway);
        prop_assert_eq!(&encode_snapshot(&replay(restored, tail)), &bytes, "continued from a snapshot");

        let loaded = State::from_objects(&disk.objects, state.applied_index, state.clock).expect("just encoded");
        prop_assert_eq!(disk.hash(), state.hash());
        prop_assert_eq!(&loaded, &state, "object by object");
    }
}

/// The random logs would prove little if most commands were rejected.
#[test]
fn random_logs_reach_every_kind_of_object() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut reasons = std::collections::BTreeSet::new();
    let (mut accepted, mut refused, mut replaced) = (BTreeMap::new(), 0, 0);
    for _ in 0..60 {
        let dice = vec(dice(), 179).new_tree(&mut runner).expect("dice").current();
        let (log, _) = run(&dice, &mut Disk::default()).expect("invariants hold");
        let mut state = State::empty();
        for (entry, index) in log.iter().zip(1..) {
            match state.apply(LogIndex(index), entry).result {
                Ok(_) if matches!(&entry.command, Command::AdmitNode(admit) if !admit.replaces.is_empty()) => {
                    replaced += 1
                }
                Ok(_) => *accepted.entry(format!("{:?}", std::mem::discriminant(&entry.command))).or_insert(0) += 1,
                Err(rejection) => {
                    refused += 1;
                    reasons.insert(rejection.reason);
                }
            }
        }
    }
    let counts: Vec<i32> = accepted.into_values().collect();
    assert!(counts.iter().filter(|count| **count >= 10).count() >= 49, "{counts:?}");
    assert!(replaced >= 3, "{replaced} took the place of another");
    assert!(reasons.len() >= 18, "{reasons:?}");
    assert!(refused < 7_845, "{refused} of 10800 were refused");
}
