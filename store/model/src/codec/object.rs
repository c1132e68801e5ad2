//! Messages of the objects that have no file of their own.

use std::collections::BTreeSet;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_proto::v1;

use super::error::{CodecError, FieldError, Invalid, required};
use super::field::{Field, decode, enumeration, field, message};
use crate::container::{Health, HealthAndPorts};
use crate::encryption::{Encryption, Rotations, Tunnel};
use crate::object::{
    Claim, Cluster, EgressInterface, Endpoint, EndpointState, EngineContainer, EngineNetwork, EngineSpec, Family,
    HostRoute, Lease, LeaseState, Network, Node, NodeCertificate, NodeState, PastHolder, Placement, Pool, Sandbox,
    Subnet, Token, TokenRole, Voting, WrittenSubnet,
};
use crate::owner::{Owner, Runtime};
use crate::port::Protocol;
use crate::switch::{Switch, SwitchStep};
use crate::time::Timestamp;

enumeration!(Family = v1::AddressFamily, "an address family" { V4 = Ipv4, V6 = Ipv6 });
enumeration!(Encryption = v1::Encryption, "off, wanted or required" { Off, Wanted, Required });
enumeration!(SwitchStep = v1::SwitchStep, "a step" { Preparing, Adding, Sending, Removing });
enumeration!(NodeState = v1::NodeState, "a node's state" { Joining, Ready, Down });
enumeration!(Voting = v1::Voting, "a known voting setting" { Auto, Promoted, Demoted });
enumeration!(Owner = v1::EndpointOwner, "an endpoint's owner" { Attach, Engine, Host });
enumeration!(Runtime = v1::Runtime, "an engine" { Podman, Cni });
enumeration!(TokenRole = v1::TokenRole, "a token's role" { Voter, Observer });
enumeration!(EndpointState = v1::EndpointState, "an endpoint's state" { Pending, Active, Stopped, Spare, Recalled });

message!(Pool = v1::Pool, "pool" { cidr, prefix });
message!(Switch = v1::Switch, "switch" { step, since, waiting, skipped });
message!(
    Cluster = v1::Cluster, "cluster" {
        id, created: created_ms, pools, pool6, vxlan_port, feature_level, underlay, voters,
        replace_after: replace_after_ms, authorities, cross_signed: crossed, authority, locked, encryption
    }
    encode |cluster| {
        fast_path_off: !cluster.fast_path,
        key_generation: cluster.rotations.generation,
        key_rotation: cluster.rotations.switch.encode(),
        keys_rotated_ms: cluster.rotations.latest.encode(),
        rotate_keys_days: cluster.rotations.every_days.encode(),
    }
    decode |wire| {
        fast_path: !wire.fast_path_off,
        rotations: Rotations {
            generation: wire.key_generation,
            switch: decode("cluster", "key_rotation", wire.key_rotation)?,
            latest: decode("cluster", "keys_rotated_ms", wire.keys_rotated_ms)?,
            every_days: decode("cluster", "rotate_keys_days", wire.rotate_keys_days)?,
        },
    }
);

message!(HostRoute = v1::Route, "route" { destination, device });
message!(Tunnel = v1::Tunnel, "tunnel" { number, key, next_key, port, public_addr, inner_key, next_inner_key });
message!(
    Node = v1::Node, "node" {
        id, raft_id, name, advertise, data_addr, public_key, labels, version, feature_level, state, joined: joined_ms,
        routes, underlay_mtu, path_mtus, egress_subnets, attempt, engine, voting, voter_only, tunnel, behind_nat,
        reaches_all
    }
    encode |node| {
        authority: node.certificate.map_or(0, |certificate| certificate.authority),
        certificate_until_ms: node.certificate.map_or(0, |certificate| certificate.until.0),
    }
    decode |wire| {
        certificate: (wire.authority != 0)
            .then_some(NodeCertificate { authority: wire.authority, until: Timestamp(wire.certificate_until_ms) }),
    }
);

impl From<Node> for v1::Node {
    /// Moves the labels, unless another copy of the node shares the labels.
    fn from(mut node: Node) -> Self {
        let labels = Arc::unwrap_or_clone(mem::take(&mut node.labels));
        Self { labels, ..Self::from(&node) }
    }
}

impl From<v1::Voting> for Voting {
    fn from(voting: v1::Voting) -> Self {
        Self::decode(voting.into()).unwrap_or_default()
    }
}

message!(
    Token = v1::Token, "token" { hash, role, uses, used, created: created_ms, until: until_ms, revoked: revoked_ms }
    encode |token| { id: token.id().encode() }
    decode |wire| {}
);

message!(Subnet = v1::Subnet, "subnet" { cidr, gateway, ip_range });
message!(WrittenSubnet = v1::WrittenSubnet { subnet, ip_range, gateway, aux_addresses });
message!(EngineSpec = v1::WrittenNetwork { options, ipam_options, subnets, attachable });
message!(Network = v1::Network, "network" {
    id, name, vni, subnets, mtu, mtu_auto, description, internal, labels, created: created_ms, engine: engine_node,
    provisional, written, encrypted, switch, multicast, discover, draft
});
message!(Claim = v1::Claim, "claim" { cidr, ip_range, node, until: until_ms });
message!(EngineContainer = v1::EngineContainer { id, name, fixed });
message!(EngineNetwork = v1::EngineNetwork { network, node, id, containers });

field!(
    (String, IpAddr) as v1::Reservation,
    Invalid,
    |reserved| v1::Reservation { name: reserved.0.clone(), address: reserved.1.encode() },
    |wire| Ok((wire.name, Field::decode(wire.address)?))
);

message!(Sandbox = v1::Sandbox { netns, key });
message!(EgressInterface = v1::EgressInterface { ifname, host });
message!(
    Endpoint = v1::Endpoint, "endpoint" {
        id, network, node, name, container_id, aliases, mac, addresses, state, egress, created: created_ms, epoch,
        ipv6_off, stored_owner: owner, engine_id, ports, service, former_addresses, runtime, egress_host
    }
    encode |endpoint| {
        sandbox: encode_sandbox(endpoint.sandbox()),
        ifname: endpoint.placement.as_ref().map(|placement| placement.ifname.clone()).unwrap_or_default(),
    }
    decode |wire| {
        placement: decode_sandbox("endpoint", wire.sandbox)?.map(|sandbox| Placement { sandbox, ifname: wire.ifname }),
    }
);

/// Encodes a missing sandbox as an empty sandbox.
pub(crate) fn encode_sandbox(sandbox: Option<&Sandbox>) -> Option<v1::Sandbox> {
    Some(sandbox.map(Into::into).unwrap_or_default())
}

pub(crate) fn decode_sandbox(what: &'static str, sandbox: Option<v1::Sandbox>) -> Result<Option<Sandbox>, CodecError> {
    let sandbox = required(what, "sandbox", sandbox)?;
    Ok((sandbox != v1::Sandbox::default()).then(|| sandbox.into()))
}

impl Field<Option<v1::Service>> for HealthAndPorts {
    type Error = Invalid;

    /// An empty value is absent, so that daemons of earlier versions compute the same hash.
    fn encode(&self) -> Option<v1::Service> {
        if self.is_empty() {
            return None;
        }

        let health = match self.health {
            None => v1::Health::Unspecified,
            Some(Health::Healthy) => v1::Health::Healthy,
            Some(Health::Starting) => v1::Health::Starting,
            Some(Health::Unhealthy) => v1::Health::Unhealthy,
        };
        let numbers_of = |wanted: Protocol| {
            let ports = self.ports.iter().filter(|(protocol, _)| *protocol == wanted);
            ports.map(|(_, number)| number.encode()).collect()
        };
        Some(v1::Service {
            health: health.into(),
            tcp_ports: numbers_of(Protocol::Tcp),
            udp_ports: numbers_of(Protocol::Udp),
        })
    }

    fn decode(wire: Option<v1::Service>) -> Result<Self, Invalid> {
        let wire = wire.unwrap_or_default();
        let health = match wire.health() {
            v1::Health::Unspecified => None,
            v1::Health::Healthy => Some(Health::Healthy),
            v1::Health::Starting => Some(Health::Starting),
            v1::Health::Unhealthy => Some(Health::Unhealthy),
        };

        let mut ports = BTreeSet::new();
        for number in wire.tcp_ports {
            ports.insert((Protocol::Tcp, u16::decode(number)?));
        }
        for number in wire.udp_ports {
            ports.insert((Protocol::Udp, u16::decode(number)?));
        }
        Ok(Self { health, ports })
    }
}

message!(PastHolder = v1::PastHolder { name, node, from: from_ms, to: to_ms });
message!(
    Lease = v1::Lease, "lease" { network, address, epoch, endpoint, node, name, since: since_ms, previous, reserved_for }
    encode |lease| {
        state: v1::LeaseState::from(lease.state).into(),
        until_ms: if let LeaseState::Cooling { until } = lease.state { until.0 } else { 0 },
    }
    decode |wire| { state: decode_lease_state(wire.state, Timestamp(wire.until_ms))? }
);

/// Converts a lease for the API.
pub fn lease_view(lease: &Lease, clock: Timestamp) -> v1::Lease {
    v1::Lease { state: lease_state(lease, clock).into(), ..lease.into() }
}

/// Returns the state of a lease for the API. `clock`: the state's clock. A lease is free after the end of its cooling
/// period.
pub fn lease_state(lease: &Lease, clock: Timestamp) -> v1::LeaseState {
    match lease.state {
        LeaseState::Cooling { until } if until <= clock => v1::LeaseState::Free,
        state => state.into(),
    }
}

impl From<LeaseState> for v1::LeaseState {
    fn from(state: LeaseState) -> Self {
        match state {
            LeaseState::Reserved => Self::Reserved,
            LeaseState::Pending => Self::Pending,
            LeaseState::Active => Self::Active,
            LeaseState::Kept => Self::Kept,
            LeaseState::Spare => Self::Spare,
            LeaseState::Cooling { .. } => Self::Cooling,
        }
    }
}

/// Reads a free lease as a lease with a past cooling period, because the model has no state for free leases.
fn decode_lease_state(state: i32, until: Timestamp) -> Result<LeaseState, CodecError> {
    match v1::LeaseState::try_from(state).unwrap_or_default() {
        v1::LeaseState::Reserved => Ok(LeaseState::Reserved),
        v1::LeaseState::Pending => Ok(LeaseState::Pending),
        v1::LeaseState::Active => Ok(LeaseState::Active),
        v1::LeaseState::Kept => Ok(LeaseState::Kept),
        v1::LeaseState::Spare => Ok(LeaseState::Spare),
        v1::LeaseState::Cooling | v1::LeaseState::Free => Ok(LeaseState::Cooling { until }),
        v1::LeaseState::Unspecified => Err(Invalid::new(state, "a lease's state").at("lease", "state")),
    }
}
