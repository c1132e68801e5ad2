//! Keys and peers of the WireGuard devices, by generic netlink (linux/wireguard.h).
//!
//! The kernel repeats the private key in each listing. This module therefore keeps all messages in buffers of its own,
//! and wipes the key there. No parsed message contains the key.

mod napi;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;

use ipnet::IpNet;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload,
    ParseableParametrized,
};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as AllowedIpAttribute,
    WireguardAttribute as DeviceAttribute, WireguardCmd, WireguardMessage, WireguardPeer,
    WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags,
};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::object::{WireGuardPeer, device_name};
use pontoon_rules::dataplane::wireguard::{PeerSession, TunnelTest};
use pontoon_store::model::encryption::{Slot, TunnelKey};
use pontoon_store::model::time::Timestamp;
use pontoon_store::rt::wall_clock;
use zeroize::{Zeroize, Zeroizing};

use super::error::{KernelError, Refusal};
use super::netns::in_overlay;
use super::socket::{self, HEADER_BYTES, MAX_DATAGRAM_BYTES};

pub(super) use napi::stop_threads;

/// Size of `struct genlmsghdr`, in bytes (linux/genetlink.h).
const GENL_HDRLEN: usize = 4;

/// Offset of the attributes in a message: behind `struct nlmsghdr` and `struct genlmsghdr`.
const ATTRIBUTES_OFFSET: usize = HEADER_BYTES + GENL_HDRLEN;

/// Attribute with the private key.
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;

/// Length of a key, in bytes.
const WG_KEY_LEN: usize = 32;

/// Device as reported by the kernel.
#[derive(Debug, Default)]
pub(super) struct SeenDevice {
    pub(super) key: Option<TunnelKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<TunnelKey, SeenPeer>,
}

/// Peer as reported by the kernel.
#[derive(Debug)]
pub(super) struct SeenPeer {
    /// Settings of the peer, without its endpoint.
    pub(super) peer: WireGuardPeer,
    pub(super) session: PeerSession,
}

/// Connection to WireGuard in one namespace. A reload of the module makes the connection useless.
pub(super) struct WireGuardSocket {
    socket: Socket,
    /// Id of WireGuard's family in generic netlink.
    family: u16,
}

/// Returns whether the kernel has WireGuard. The question makes the kernel load the module.
pub fn has_wireguard() -> bool {
    WireGuardSocket::open().is_ok()
}

/// Returns the keys and the sessions of the daemon's devices.
///
/// # Errors
/// When the daemon's namespace or WireGuard is missing.
pub fn tunnel_sessions(names: &KernelNames) -> Result<TunnelTest, KernelError> {
    let socket = in_overlay(names, || WireGuardSocket::open().map_err(io::Error::other))?;

    let mut tunnels = TunnelTest { time: wall_clock(), ..TunnelTest::default() };
    for slot in Slot::ALL {
        let device = socket.device(slot)?;
        tunnels.keys.extend(device.key.filter(|_| !slot.is_inner()).map(|key| (slot, key)));
        tunnels.sessions.extend(device.peers.into_iter().map(|(key, seen)| ((slot, key), seen.session)));
    }
    Ok(tunnels)
}

impl WireGuardSocket {
    /// Opens a connection in the calling thread's namespace.
    pub(super) fn open() -> Result<Self, KernelError> {
        let failed = || KernelError::netlink("connect to WireGuard");
        let socket = socket::connect(NETLINK_GENERIC).map_err(|error| failed()(error.into()))?;
        // The request for the id goes to the controller, whose own id is fixed.
        let mut connection = Self { socket, family: 0 };

        let nlas = vec![GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned())];
        let request = connection.encode(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas }, NLM_F_ACK);
        let answers: Vec<GenlCtrl> = match connection.ask(&request) {
            Err(Refusal { errno: libc::ENOENT, .. }) => Vec::new(),
            answers => answers.map_err(failed())?,
        };

        let family = answers.into_iter().flat_map(|answer| answer.nlas).find_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        });
        connection.family = family.ok_or(KernelError::NoWireGuard)?;
        Ok(connection)
    }

    /// `wg show DEVICE dump`. A missing device has no key and no peers.
    pub(super) fn device(&self, slot: Slot) -> Result<SeenDevice, KernelError> {
        let request = self.encode(message(WireguardCmd::GetDevice, slot, []), NLM_F_ACK | NLM_F_DUMP);
        let answers: Vec<WireguardMessage> = match self.ask(&request) {
            Err(Refusal { errno: libc::ENODEV, .. }) => Vec::new(),
            answers => answers.map_err(KernelError::netlink(format!("list the peers of {}", device_name(slot))))?,
        };

        let mut device = SeenDevice::default();
        for attribute in answers.into_iter().flat_map(|answer| answer.attributes) {
            match attribute {
                DeviceAttribute::PublicKey(key) => device.key = Some(TunnelKey(key)),
                DeviceAttribute::ListenPort(port) => device.port = port,
                DeviceAttribute::Peers(peers) => peers.iter().for_each(|peer| device.add_peer(slot, peer)),
                _ => {}
            }
        }
        Ok(device)
    }

    /// `wg set DEVICE private-key FILE listen-port PORT`. `private` has 32 bytes.
    pub(super) fn set_key(&self, slot: Slot, private: &[u8], port: u16) -> Result<(), Refusal> {
        // The key goes only into the encoded request, whose buffer is wiped.
        let attributes = [DeviceAttribute::PrivateKey([0; WG_KEY_LEN]), DeviceAttribute::ListenPort(port)];
        let mut request = self.encode(message(WireguardCmd::SetDevice, slot, attributes), NLM_F_ACK);
        private_key(&mut request).expect("the message has the attribute").copy_from_slice(private);

        self.ask::<WireguardMessage>(&request).map(drop)
    }

    /// `wg set DEVICE peer KEY endpoint ADDRESS:PORT persistent-keepalive SECONDS allowed-ips ADDRESS`. An existing
    /// peer keeps its session.
    pub(super) fn set_peer(&self, old: Option<&WireGuardPeer>, peer: &WireGuardPeer) -> Result<(), Refusal> {
        // The peer may have roamed from an unchanged endpoint.
        let endpoint = peer.endpoint.filter(|_| old.is_none_or(|old| old.endpoint != peer.endpoint));
        // A replacement drops the peer's packets for a moment.
        let replaces = old.is_none_or(|old| !old.allowed.is_subset(&peer.allowed));

        let settings = [
            endpoint.map(PeerAttribute::Endpoint),
            Some(PeerAttribute::PersistentKeepalive(peer.keepalive)),
            replaces.then_some(PeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps)),
            Some(PeerAttribute::AllowedIps(peer.allowed.iter().map(allowed_ip).collect())),
        ];
        self.change_peer(peer, settings.into_iter().flatten())
    }

    /// `wg set DEVICE peer KEY remove`
    pub(super) fn remove_peer(&self, peer: &WireGuardPeer) -> Result<(), Refusal> {
        self.change_peer(peer, [PeerAttribute::Flags(WireguardPeerFlags::RemoveMe)])
    }

    fn change_peer(
        &self,
        peer: &WireGuardPeer,
        settings: impl IntoIterator<Item = PeerAttribute>,
    ) -> Result<(), Refusal> {
        let attributes = std::iter::once(PeerAttribute::PublicKey(peer.key.0)).chain(settings).collect();
        let request =
            message(WireguardCmd::SetDevice, peer.slot, [DeviceAttribute::Peers(vec![WireguardPeer(attributes)])]);
        self.ask::<WireguardMessage>(&self.encode(request, NLM_F_ACK)).map(drop)
    }

    /// Returns the bytes of a request, in a buffer that is wiped at its drop.
    fn encode<M: GenlFamily + Emitable + Debug>(&self, message: M, flags: u16) -> Zeroizing<Vec<u8>> {
        let mut message = GenlMessage::from_payload(message);
        message.set_resolved_family_id(self.family);
        let mut packet = NetlinkMessage::from(message);
        packet.header.flags = NLM_F_REQUEST | flags;
        packet.finalize();

        let mut bytes = Zeroizing::new(vec![0; packet.buffer_len()]);
        packet.serialize(&mut bytes);
        bytes
    }

    /// Sends a request, and returns the answers before the acknowledgement or the end of the listing.
    fn ask<M: ParseableParametrized<[u8], GenlHeader> + Debug>(&self, request: &[u8]) -> Result<Vec<M>, Refusal> {
        let unreadable = |_| Refusal { errno: libc::EPROTO, text: "the kernel's answer is unreadable".into() };
        self.socket.send(request, 0)?;

        let mut answers = Vec::new();
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        loop {
            datagram.clear();
            self.socket.recv(&mut datagram, 0)?;

            let mut rest = datagram.as_mut_slice();
            while !rest.is_empty() {
                let header = NetlinkBuffer::new_checked(&*rest).map_err(unreadable)?;
                let is_of_wireguard = header.message_type() == self.family;
                let length = header.length() as usize;
                let bytes = rest.split_off_mut(..length).unwrap_or_default();

                // The parser would copy the key.
                if is_of_wireguard && let Some(key) = private_key(bytes) {
                    key.zeroize();
                }

                match NetlinkMessage::<GenlMessage<M>>::deserialize(bytes).map_err(unreadable)?.payload {
                    NetlinkPayload::InnerMessage(answer) => answers.push(answer.payload),
                    NetlinkPayload::Error(error) if error.code.is_some() => {
                        return Err(rtnetlink::Error::NetlinkError(error).into());
                    }
                    _ => return Ok(answers),
                }
            }
        }
    }
}

fn message<const N: usize>(cmd: WireguardCmd, slot: Slot, attributes: [DeviceAttribute; N]) -> WireguardMessage {
    let name = DeviceAttribute::IfName(device_name(slot).to_owned());
    WireguardMessage { cmd, attributes: std::iter::once(name).chain(attributes).collect() }
}

/// Returns the bytes of the private key in an encoded message.
fn private_key(message: &mut [u8]) -> Option<&mut [u8]> {
    let key = socket::attribute(message.get(ATTRIBUTES_OFFSET..)?, WGDEVICE_A_PRIVATE_KEY)?;
    let start = message.element_offset(key.first()?)?;
    let length = key.len();
    message.get_mut(start..start + length)
}

impl SeenDevice {
    /// Adds a peer. A long listing can split a peer into several parts, which all begin with the public key.
    fn add_peer(&mut self, slot: Slot, attributes: &[PeerAttribute]) {
        let Some(&PeerAttribute::PublicKey(key)) = attributes.first() else { return };
        let key = TunnelKey(key);
        let new = WireGuardPeer { slot, key, endpoint: None, allowed: BTreeSet::new(), keepalive: 0, preshared: false };
        let SeenPeer { peer, session } =
            self.peers.entry(key).or_insert(SeenPeer { peer: new, session: PeerSession::default() });

        for attribute in attributes {
            match attribute {
                PeerAttribute::PresharedKey(key) => peer.preshared = *key != [0; WG_KEY_LEN],
                PeerAttribute::PersistentKeepalive(seconds) => peer.keepalive = *seconds,
                PeerAttribute::AllowedIps(all) => peer.allowed.extend(all.iter().filter_map(allowed_net)),
                PeerAttribute::Endpoint(endpoint) => session.endpoint = Some(*endpoint),
                PeerAttribute::LastHandshake(time) if time.seconds > 0 => {
                    session.handshake = Some(Timestamp(time.seconds.unsigned_abs() * 1000));
                }
                PeerAttribute::RxBytes(bytes) => session.received = *bytes,
                PeerAttribute::TxBytes(bytes) => session.sent = *bytes,
                _ => {}
            }
        }
    }
}

/// Converts a subnet into an entry of `allowed-ips`.
fn allowed_ip(net: &IpNet) -> WireguardAllowedIp {
    let family = if net.addr().is_ipv4() { WireguardAddressFamily::Ipv4 } else { WireguardAddressFamily::Ipv6 };
    WireguardAllowedIp(vec![
        AllowedIpAttribute::Family(family),
        AllowedIpAttribute::IpAddr(net.addr()),
        AllowedIpAttribute::Cidr(net.prefix_len()),
    ])
}

/// Converts an entry of `allowed-ips` into a subnet.
fn allowed_net(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let address =
        allowed.0.iter().find_map(|part| if let AllowedIpAttribute::IpAddr(ip) = part { Some(*ip) } else { None });
    let prefix =
        allowed.0.iter().find_map(|part| if let AllowedIpAttribute::Cidr(bits) = part { Some(*bits) } else { None });
    IpNet::new(address?, prefix?).ok()
}
