//! Every public item of `pontoon-rules` in 7469cc8. This file compiles only while the paths work.

#![allow(unused_imports, reason = "the imports are the test")]

mod desired {
    use pontoon_node::plan::desired::{
        Desired, Extent, KernelNames, Names, bridge_name, bridge_named, desired, vxlan_name, vxlan_named,
    };
}

mod diff {
    use pontoon_node::plan::diff::{Effect, Step, plan};
}

mod dns {
    use pontoon_node::plan::dns::{
        Directory, Fence, Fences, Inspected, LocalNames, NetworkKind, Observation, OwnFacts, addresses, aliases,
        domain, placed,
    };
}

mod doctor {
    use pontoon_node::plan::doctor::{
        CLOCK_TOLERATED_MS, Chain, Check, ClusterPlace, ClusterView, EngineLook, EngineSettings, Feature, FeatureTest,
        Finding, Greeting, HostAddress, HostFirewall, HostLook, Level, MAX_SKEW_MS, NeighbourTable, Offload, PathSizes,
        PluginLook, PortHolder, Severity, VxlanDevice, addresses, clear_packets, clock, cluster, copy, data_path,
        docker_gateway, docker_rules, driver, encryption, engine, forwarding, guard, kernel, mtu, narrow_paths,
        offloads, overflow, path_sizes, paths, peer_port, peers, pools, quorum, reconcile, routes, sizes_up_to, switch,
        tasks, tunnel, tunnel_keys, unreached, vxlan, vxlan_port, wireguard,
    };
}

mod drift {
    use pontoon_node::plan::drift::drift;
}

mod egress {
    use pontoon_node::plan::egress::{DOCKER_GATEWAY, choose, choose6, host_of, is_free, overlaps};
}

mod engine {
    use pontoon_node::plan::engine::{
        AddressRequest, Chosen, EnginePlan, EngineStep, GivenUp, Links, Orphan, SeenAttachment, SeenContainer,
        SeenEngine, SeenNetwork, Waiting, chosen, gateway_subnet, gone, is_cooling, is_copy, is_given_up, is_idle,
        is_kept_elsewhere, is_left_over, is_name, is_placeholder, is_twin, is_unused, leaving, left_behind, likeliest,
        links, may_have_again, name_decides, plan, stands_for, waits_for_name, withheld,
    };
}

mod events {
    use pontoon_node::plan::events::{GAP, PathResults, RepairCount, Situation, Tracker, allows, is_tracked, selects};
}

mod fast_path {
    use pontoon_node::plan::fast_path::{Accelerator, MAX_SHORTCUTS, Obstacle, Shortcut, Support, data_paths};
}

mod firewall {
    use pontoon_node::plan::firewall::{CLEAR, OPENED, TITLE};
}

mod guard {
    use pontoon_node::plan::guard::{ALLOW_ROUTERS, FORGERY_KINDS, Guard, Set, guard, socket_table, table};
}

mod hosts {
    use pontoon_node::plan::hosts::{MAX_TESTS, Outage, Outages, Suspicion, suspects};
}

mod inputs {
    use pontoon_node::plan::inputs::{Difference, Inputs, Plan, Sweep, desired, guard_table};
}

mod movable {
    use pontoon_node::plan::movable::{MOVABLE_LABEL, declarations, selected};
}

mod multicast {
    use pontoon_node::plan::multicast::{Flood, LIMITED_COUNTER, MAX_HOSTS, ROUTES, has_routes, hosts};
}

mod nft {
    use pontoon_node::plan::nft::{Element, Elements, Family, Set, Table, Type, Value};
}

mod object {
    use pontoon_node::plan::object::{
        Address, Bridge, BridgeUse, DockerUser, Fdb, Firewall, Forwarding, Ipv6, Key, Kind, Neighbour, Object,
        OurNamespace, Peer, Place, Port, Route, Scope, Station, SubnetRoute, Tunnel, Veth, VethPeer, Vxlan,
        VxlanSettings,
    };
}

mod observed {
    use pontoon_node::plan::observed::{Forwarding6, HostFacts, Observed, SandboxState, Support};
}

mod path_mtu {
    use pontoon_node::plan::path_mtu::{Path, paths, report, search};
}

mod paths {
    use pontoon_node::plan::paths::{
        MAX_PEERS, Measurements, Replies, finding, own, repeats, report, stretched, table, turn, works,
    };
}

mod ping {
    use pontoon_node::plan::ping::{Sender, Target, TunnelWay, find, find_with, tunnel_to};
}

mod policy {
    use pontoon_node::plan::policy::{
        ALLOW_LABEL, DropLog, Identity, MAX_REFUSALS, PROBE_DSCP, Policy, REFUSAL_LIFE, REFUSAL_SETS, REFUSED_COUNTER,
        Refusal, RefusalKey, audited, check_enforceable, check_level, merge_drops, needs_rules, suggestions, warnings,
    };
}

mod probe {
    use pontoon_node::plan::probe::{mac, targets, vni};
}

mod refusals {
    use pontoon_node::plan::refusals::{
        MAX_PORTS, check_encryption, check_labels, check_name, check_port, has_port, idle_labels,
    };
}

mod scope {
    use pontoon_node::plan::scope::{Entry, Mark};
}

mod services {
    use pontoon_node::plan::services::{
        Backend, CALLED, Candidates, ContainerLabels, Declarations, Flow, PUBLISH_LABEL, ReturnPath, RunningContainer,
        SERVICE_LABEL, ServiceFacts, Translations, Warning, check_labels, check_name, check_routes, declarations,
        declarer, reports, running_containers, sample_table, wanted_ports, warnings, without_network,
    };
}

mod switching {
    use pontoon_node::plan::switching::{
        KeyChore, Proof, TunnelOptions, key_chore, may_have_missed_a_switch, missing_handshakes, reached_steps,
    };
}

mod verdict {
    use pontoon_node::plan::verdict::{Condition, Reach, verdict, without_cluster};
}

mod why {
    use pontoon_node::plan::why::{
        End, Gathered, Knowledge, MAX_WAYS, Question, Silence, WalkStep, Way, of_families, verdict, walk, ways,
    };
}

mod wireguard {
    use pontoon_node::plan::wireguard::{
        PeerSession, TunnelLook, TunnelRoute, WireGuard, WireGuardPeer, device_name, own, peers, slot_named,
    };
}
