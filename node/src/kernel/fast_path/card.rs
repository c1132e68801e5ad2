//! Programs and maps of the fast card (`node/bpf/card.c`). The reconcile loop gives the members and the networks, and a
//! thread follows the host's routes.

mod host;
pub(in crate::kernel) mod lift;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, PipeWriter};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::thread;

use aya::maps::{Array, HashMap, MapData, PerCpuArray};
use aya::programs::TcAttachType;
use aya::programs::tc::SchedClassifierLink;
use aya::{Ebpf, Pod};
use parking_lot::Mutex;
use pontoon_rules::dataplane::card::{CardObstacle, CardReport, NextHops};
use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::object::{Fdb, Key, Object};
use pontoon_store::model::encryption::Transport;

use self::host::HostEvents;
use self::lift::Lift;
use super::maps::{self, StationKey};
use super::{LoadedProgram, failed, load_program, take_map};
use crate::kernel::bpf::{self, BPF_ANY};
use crate::kernel::error::KernelError;
use crate::kernel::netns::Namespace;
use crate::kernel::socket::Netlink;

/// The programs of the fast path together with those of the card, compiled by `make bpf`.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("../../../bpf/card.o");

/// Values of `enum direction`.
const SENT: u32 = 0;
const RECEIVED: u32 = 1;

/// Request for a fast card.
#[derive(Debug, Clone)]
pub(crate) struct CardSetting {
    /// Name of the interface.
    pub(crate) name: String,
    /// Gets the state after each check of the host.
    pub(crate) report: Arc<Mutex<CardReport>>,
}

/// Loaded fast card. The host's stack takes over when this value is dropped, or when the process dies.
pub(in crate::kernel) struct FastCard {
    state: Arc<Mutex<CardState>>,
    /// Copy of the forwarding entries of the plain VXLAN devices.
    remotes: HashMap<MapData, StationKey, [u8; 4]>,
    /// Keys of the entries in `remotes`, with their values.
    copied: BTreeMap<Key, Ipv4Addr>,
    /// The thread ends when this pipe closes.
    _alive: PipeWriter,
}

/// The VXLAN packets that the firewall's table accepts.
#[derive(Default, PartialEq)]
struct Admission {
    port: u16,
    vnis: BTreeSet<u32>,
    members: BTreeSet<IpAddr>,
}

/// The part of the card that depends on the host.
struct CardState {
    setting: CardSetting,
    object: Arc<Mutex<Ebpf>>,
    program: LoadedProgram,
    /// Link of `program` at the card.
    link: Option<SchedClassifierLink>,
    host: Netlink,
    lift: Lift,
    /// Data address of this node.
    address: Option<IpAddr>,
    admission: Admission,
    /// VNI of each plain VXLAN device with an accelerator, by the device's index.
    devices: BTreeMap<u32, u32>,
    /// `struct card`.
    card: Array<MapData, [u32; 7]>,
    peers: HashMap<MapData, [u8; 4], [u8; 4]>,
    tunnels: HashMap<MapData, u32, u32>,
    carried: PerCpuArray<MapData, u64>,
}

impl FastCard {
    /// Loads the programs, and starts the thread in the calling thread's namespace.
    pub(super) fn load(
        shared: &Arc<Mutex<Ebpf>>,
        names: &KernelNames,
        setting: CardSetting,
    ) -> Result<Self, KernelError> {
        let object = &mut *shared.lock();
        let mut program = |name| load_program(object, name).map_err(failed("load the card's programs"));
        let state = Arc::new(Mutex::new(CardState {
            setting,
            object: shared.clone(),
            program: program("pontoon_card")?,
            link: None,
            host: Netlink::open().map_err(failed("open a socket"))?,
            lift: Lift::new(names, [program("pontoon_out")?, program("pontoon_in")?]),
            address: None,
            admission: Admission::default(),
            devices: BTreeMap::new(),
            card: take_map(object, "CARD")?,
            peers: take_map(object, "PEERS")?,
            tunnels: take_map(object, "TUNNELS")?,
            carried: take_map(object, "CARRIED")?,
        }));

        let (end, alive) = io::pipe().map_err(failed("open a pipe"))?;
        let events = HostEvents::open(end).map_err(failed("watch the routes"))?;
        let watched = Arc::downgrade(&state);
        let watch = move || {
            while events.wait()
                && let Some(state) = watched.upgrade()
            {
                state.lock().refresh();
            }
        };
        thread::Builder::new().name("fast-card".to_owned()).spawn(watch).map_err(failed("start the thread"))?;

        Ok(Self { state, remotes: take_map(object, "REMOTES")?, copied: BTreeMap::new(), _alive: alive })
    }

    /// Sets the data address of this node.
    pub(in crate::kernel) fn set_address(&self, address: Option<IpAddr>) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.address, address) != address {
            state.refresh();
        }
    }

    /// Follows the desired objects of a pass, before its steps. So the card is never more open than the firewall's table
    /// after that pass.
    pub(in crate::kernel) fn follow(&mut self, desired: &Desired) {
        let admission = match desired.objects.get(&Key::Firewall) {
            Some(Object::Firewall(firewall)) => {
                Admission { port: firewall.vxlan_port, vnis: firewall.vnis.clone(), members: firewall.members.clone() }
            }
            _ => Admission::default(),
        };
        self.copy_entries(desired);

        let mut state = self.state.lock();
        if state.admission != admission {
            state.admission = admission;
            state.refresh();
        }
    }

    /// Copies the forwarding entries within the extent of a pass.
    fn copy_entries(&mut self, Desired { objects, extent, .. }: &Desired) {
        let former: Vec<Key> = match extent.lookups() {
            Some(keys) => keys.iter().cloned().collect(),
            None => self.copied.keys().filter(|key| !extent.keys.contains(key)).cloned().collect(),
        };

        for key in former.iter().chain(objects.keys()) {
            let Key::Fdb(vni, Transport::Plain, mac) = key else { continue };
            let wanted = match objects.get(key) {
                Some(Object::Fdb(Fdb { vtep: Some(IpAddr::V4(vtep)), .. })) => Some(vtep),
                _ => None,
            };
            if self.copied.get(key) == wanted {
                continue;
            }

            // The VXLAN device carries the frames for which a full map has no room.
            let station = maps::encode_station(*vni, Some(*mac));
            if let Some(vtep) = wanted
                && self.remotes.insert(&station, &vtep.octets(), BPF_ANY).is_ok()
            {
                self.copied.insert(key.clone(), *vtep);
            } else if self.remotes.remove(&station).is_ok() {
                self.copied.remove(key);
            }
        }
    }

    /// Adds the plain VXLAN device of a network.
    pub(super) fn add_device(&self, overlay: &Namespace, index: u32, vni: u32) -> Result<(), KernelError> {
        let mut state = self.state.lock();
        state.lift.enter(overlay)?;
        state.devices.retain(|_, other| *other != vni);
        state.devices.insert(index, vni);
        state.refresh();
        Ok(())
    }

    /// Forgets a port, if the port is a plain VXLAN device.
    pub(super) fn remove_device(&self, index: u32) {
        let mut state = self.state.lock();
        if state.devices.remove(&index).is_some() {
            state.refresh();
        }
    }
}

fn failure(error: KernelError) -> CardObstacle {
    CardObstacle::Failed(error.to_string())
}

impl CardState {
    /// Checks the host, and opens the card for exactly those peers that pass.
    fn refresh(&mut self) {
        let peers = self.open();
        if peers.is_err() {
            if let Err(error) = fill(&mut self.peers, BTreeMap::new()) {
                tracing::error!(%error, "cannot close the fast card: restart pontoond");
            }
            self.link = None;
        }

        let count = |direction| self.carried.get(&direction, 0).map_or(0, |counts| counts.iter().sum::<u64>());
        *self.setting.report.lock() = CardReport { peers, sent: count(SENT), received: count(RECEIVED) };
    }

    fn open(&mut self) -> Result<NextHops, CardObstacle> {
        let address = match self.address.ok_or(CardObstacle::Unused)? {
            IpAddr::V4(address) => address,
            IpAddr::V6(_) => return Err(CardObstacle::Ipv6),
        };
        let facts = host::card(&mut self.host, &self.setting.name).map_err(failure)?.ok_or(CardObstacle::Missing)?;
        facts.obstacle().map_or(Ok(()), Err)?;
        let last_program = host::last_program(&self.setting.name)?;

        let admitted = self.devices.iter().filter(|(_, vni)| self.admission.vnis.contains(vni));
        let tunnels: BTreeMap<u32, u32> = admitted.map(|(index, vni)| (*vni, *index)).collect();
        if tunnels.is_empty() {
            return Err(CardObstacle::Unused);
        }
        fill(&mut self.tunnels, tunnels).map_err(failure)?;

        let [host_end, overlay_end] = self.lift.ensure(&mut self.host).map_err(failure)?;
        let own = u32::from_ne_bytes(address.octets());
        let ttl = host::default_ttl().map_err(failed("read ip_default_ttl")).map_err(failure)?;
        let card = [facts.index, facts.mtu, host_end, overlay_end, own, self.admission.port.into(), ttl];
        self.card.set(0, &card, BPF_ANY).map_err(failed("describe the card")).map_err(failure)?;

        // The programs of others must see each packet first.
        if last_program != Some(self.program.id) {
            self.attach().map_err(failure)?;
        }

        let mut hops = NextHops::new();
        for member in &self.admission.members {
            if let IpAddr::V4(peer) = *member
                && peer != address
            {
                let route_for = |mark| host::route(&mut self.host, address, peer, mark).unwrap_or_default();
                hops.insert(peer, facts.next_hop(peer, route_for));
            }
        }
        let usable = hops.iter().filter_map(|(peer, hop)| Some((peer.octets(), hop.as_ref().ok()?.octets())));
        fill(&mut self.peers, usable.collect()).map_err(failure)?;
        Ok(hops)
    }

    /// Attaches the program behind all other programs of the card. TCX needs no qdisc, and its link ends with the process.
    fn attach(&mut self) -> Result<(), KernelError> {
        self.link = None;

        let mut object = self.object.lock();
        let link = bpf::attach_last(&mut object, self.program.name, &self.setting.name, TcAttachType::Ingress);
        self.link = Some(link.map_err(failed("attach the card's program"))?);
        Ok(())
    }
}

/// Gives a map exactly these entries.
fn fill<K: Pod + Ord>(map: &mut HashMap<MapData, K, K>, wanted: BTreeMap<K, K>) -> Result<(), KernelError> {
    let present: BTreeMap<K, K> = map.iter().collect::<Result<_, _>>().map_err(failed("read a map"))?;

    for key in present.keys().filter(|key| !wanted.contains_key(key)) {
        map.remove(key).map_err(failed("remove an entry"))?;
    }
    for (key, value) in wanted.into_iter().filter(|(key, value)| present.get(key) != Some(value)) {
        map.insert(&key, &value, BPF_ANY).map_err(failed("add an entry"))?;
    }
    Ok(())
}
