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
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as OfAllowed, WireguardAttribute as OfDevice,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute as OfPeer, WireguardPeerFlags,
};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::wireguard::{PeerSession, TunnelLook, WireGuardPeer, device_name};
use pontoon_store::model::encryption::{Slot, TunnelKey};
use pontoon_store::model::time::Timestamp;
use zeroize::{Zeroize, Zeroizing};

use super::error::{KernelError, Refusal};
use super::netns::in_overlay;
use super::socket::{self, HEADER_BYTES, MAX_DATAGRAM_BYTES};

pub(super) use napi::stop_threads;

/// Offset of the attributes in a message: behind `struct nlmsghdr` and `struct genlmsghdr`.
const ATTRIBUTES: usize = HEADER_BYTES + 4;

/// Attribute with the private key (`WGDEVICE_A_PRIVATE_KEY`).
const PRIVATE_KEY: u16 = 3;

/// Device as reported by the kernel.
#[derive(Debug, Default)]
pub(super) struct SeenDevice {
    pub(super) key: Option<TunnelKey>,
    pub(super) port: u16,
    /// Peers without their endpoints, and the sessions.
    pub(super) peers: BTreeMap<TunnelKey, (WireGuardPeer, PeerSession)>,
}

/// Connection to WireGuard in one namespace. A reload of the module makes the connection useless.
pub(super) struct WireGuardSocket {
    socket: Socket,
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
pub fn tunnel_sessions(names: &KernelNames) -> Result<TunnelLook, KernelError> {
    let socket = in_overlay(names, || WireGuardSocket::open().map_err(io::Error::other))?;
    let mut look = TunnelLook::default();
    for slot in [Slot::First, Slot::Second] {
        let device = socket.device(slot)?;
        look.keys.extend(device.key.map(|key| (slot, key)));
        look.sessions.extend(device.peers.into_iter().map(|(key, (_, session))| ((slot, key), session)));
    }
    Ok(look)
}

impl WireGuardSocket {
    /// Opens a connection in the calling thread's namespace.
    pub(super) fn open() -> Result<Self, KernelError> {
        let failed = || KernelError::netlink("connect to WireGuard");
        let mut this = Self { socket: socket::connect(NETLINK_GENERIC).map_err(|e| failed()(e.into()))?, family: 0 };
        let nlas = vec![GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned())];
        let answers: Vec<GenlCtrl> =
            match this.ask(&this.encode(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas }, NLM_F_ACK)) {
                Err(Refusal { errno: libc::ENOENT, .. }) => Vec::new(),
                answers => answers.map_err(failed())?,
            };
        let id = |attribute| if let GenlCtrlAttrs::FamilyId(id) = attribute { Some(id) } else { None };
        this.family =
            answers.into_iter().flat_map(|answer| answer.nlas).find_map(id).ok_or(KernelError::NoWireGuard)?;
        Ok(this)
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
                OfDevice::PublicKey(key) => device.key = Some(TunnelKey(key)),
                OfDevice::ListenPort(port) => device.port = port,
                OfDevice::Peers(peers) => peers.iter().for_each(|peer| device.add_peer(slot, peer)),
                _ => {}
            }
        }
        Ok(device)
    }

    /// `wg set DEVICE private-key FILE listen-port PORT`. `private` has 32 bytes.
    pub(super) fn set_key(&self, slot: Slot, private: &[u8], port: u16) -> Result<(), Refusal> {
        let attributes = [OfDevice::PrivateKey([0; 32]), OfDevice::ListenPort(port)];
        let mut request = self.encode(message(WireguardCmd::SetDevice, slot, attributes), NLM_F_ACK);
        private_key(&mut request).expect("the message has the attribute").copy_from_slice(private);
        self.ask::<WireguardMessage>(&request).map(drop)
    }

    /// `wg set DEVICE peer KEY endpoint ADDRESS:PORT persistent-keepalive SECONDS allowed-ips ADDRESS`. An existing
    /// peer keeps its session.
    pub(super) fn set_peer(&self, peer: &WireGuardPeer) -> Result<(), Refusal> {
        let allowed = |net: &IpNet| {
            let family = if net.addr().is_ipv4() { WireguardAddressFamily::Ipv4 } else { WireguardAddressFamily::Ipv6 };
            WireguardAllowedIp(vec![
                OfAllowed::Family(family),
                OfAllowed::IpAddr(net.addr()),
                OfAllowed::Cidr(net.prefix_len()),
            ])
        };
        let settings = [
            OfPeer::PersistentKeepalive(peer.keepalive),
            OfPeer::Flags(WireguardPeerFlags::ReplaceAllowedIps),
            OfPeer::AllowedIps(peer.allowed.iter().map(allowed).collect()),
        ];
        self.change_peer(peer, peer.endpoint.map(OfPeer::Endpoint).into_iter().chain(settings))
    }

    /// `wg set DEVICE peer KEY remove`
    pub(super) fn remove_peer(&self, peer: &WireGuardPeer) -> Result<(), Refusal> {
        self.change_peer(peer, [OfPeer::Flags(WireguardPeerFlags::RemoveMe)])
    }

    fn change_peer(&self, peer: &WireGuardPeer, settings: impl IntoIterator<Item = OfPeer>) -> Result<(), Refusal> {
        let attributes = std::iter::once(OfPeer::PublicKey(peer.key.0)).chain(settings).collect();
        let request = message(WireguardCmd::SetDevice, peer.slot, [OfDevice::Peers(vec![WireguardPeer(attributes)])]);
        self.ask::<WireguardMessage>(&self.encode(request, NLM_F_ACK)).map(drop)
    }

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
        let (mut answers, mut datagram) = (Vec::new(), Vec::with_capacity(MAX_DATAGRAM_BYTES));
        loop {
            datagram.clear();
            self.socket.recv(&mut datagram, 0)?;
            let mut rest = datagram.as_mut_slice();
            while !rest.is_empty() {
                let header = NetlinkBuffer::new_checked(&*rest).map_err(unreadable)?;
                let (kind, length) = (header.message_type(), header.length() as usize);
                let bytes = rest.split_off_mut(..length).unwrap_or_default();
                private_key(bytes).filter(|_| kind == self.family).into_iter().for_each(Zeroize::zeroize);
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

fn message<const N: usize>(cmd: WireguardCmd, slot: Slot, attributes: [OfDevice; N]) -> WireguardMessage {
    let name = OfDevice::IfName(device_name(slot).to_owned());
    WireguardMessage { cmd, attributes: std::iter::once(name).chain(attributes).collect() }
}

/// Returns the bytes of the private key in an encoded message.
fn private_key(message: &mut [u8]) -> Option<&mut [u8]> {
    let key = socket::attribute(message.get(ATTRIBUTES..)?, PRIVATE_KEY)?;
    let (start, length) = (message.element_offset(key.first()?)?, key.len());
    message.get_mut(start..start + length)
}

impl SeenDevice {
    /// Adds a peer. A long listing can split a peer into several parts, which all begin with the public key.
    fn add_peer(&mut self, slot: Slot, attributes: &[OfPeer]) {
        let Some(&OfPeer::PublicKey(key)) = attributes.first() else { return };
        let key = TunnelKey(key);
        let new = WireGuardPeer { slot, key, endpoint: None, allowed: BTreeSet::new(), keepalive: 0, preshared: false };
        let (peer, session) = self.peers.entry(key).or_insert((new, PeerSession::default()));
        for attribute in attributes {
            match attribute {
                OfPeer::PresharedKey(key) => peer.preshared = *key != [0; 32],
                OfPeer::PersistentKeepalive(seconds) => peer.keepalive = *seconds,
                OfPeer::AllowedIps(all) => peer.allowed.extend(all.iter().filter_map(allowed_net)),
                OfPeer::Endpoint(endpoint) => session.endpoint = Some(*endpoint),
                OfPeer::LastHandshake(time) if time.seconds > 0 => {
                    session.handshake = Some(Timestamp(time.seconds.unsigned_abs() * 1000));
                }
                OfPeer::RxBytes(bytes) => session.received = *bytes,
                OfPeer::TxBytes(bytes) => session.sent = *bytes,
                _ => {}
            }
        }
    }
}

fn allowed_net(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let address = allowed.0.iter().find_map(|part| if let OfAllowed::IpAddr(ip) = part { Some(*ip) } else { None });
    let prefix = allowed.0.iter().find_map(|part| if let OfAllowed::Cidr(bits) = part { Some(*bits) } else { None });
    IpNet::new(address?, prefix?).ok()
}
