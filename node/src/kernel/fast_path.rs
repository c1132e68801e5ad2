//! Programs and maps of the fast path (`node/bpf/forward.c`); see docs/decisions/fast-path.md.

pub(super) mod card;
pub(super) mod filter;
mod maps;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use aya::maps::{HashMap, Map, MapData, MapError, PerCpuArray, ProgramArray};
use aya::programs::tc::SchedClassifierLink;
use aya::programs::{ProgramError, ProgramFd, TcAttachType};
use aya::{Ebpf, Pod};
use parking_lot::Mutex;
use pontoon_rules::dataplane::card::CardObstacle;
use pontoon_rules::dataplane::naming::{KernelNames, vxlan_named};
use pontoon_rules::dataplane::object::{Accelerator, Key, Object, Shortcut};
use pontoon_store::model::encryption::Transport;

use self::card::{CardSetting, FastCard};
use self::filter::{Filter, Hook, LOOPBACK};
use self::maps::{PortValue, ShortcutValue, StationKey};
use super::bpf::{self, BPF_ANY};
use super::error::KernelError;
use super::link::Link;
use super::neighbour::{self, SeenNeighbour};
use super::netns::Namespace;
use super::socket::Netlink;

/// BPF programs, compiled by `make bpf`. Aligned, because the loader reads the bytes as ELF structures.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../bpf/forward.o");

/// Program in the kernel.
#[derive(Clone)]
struct LoadedProgram {
    /// Name of the function in `forward.c`.
    name: &'static str,
    fd: Arc<ProgramFd>,
    id: u32,
}

/// Numbers of frames since the programs were loaded.
pub(super) struct FrameCounts {
    pub(super) forwarded: u64,
    /// Dropped frames with a forged MAC.
    pub(super) forged: u64,
}

/// Loaded fast path. The bridges take over when this value is dropped, or when the process dies.
pub(super) struct FastPath {
    /// Accelerators, by the index of their ports.
    ports: HashMap<MapData, u32, PortValue>,
    shortcuts: HashMap<MapData, StationKey, ShortcutValue>,
    /// Counters with the keys [`maps::FORWARDED`] and [`maps::FORGED`].
    counters: PerCpuArray<MapData, u64>,
    /// Map through which the filters call the `forwarders`.
    programs: ProgramArray<MapData>,
    /// Programs for the frames of containers and of tunnels. The position is the key in `programs`.
    forwarders: [LoadedProgram; 2],
    /// Filter at the port of a container.
    port_filter: LoadedProgram,
    /// Filter at a VXLAN device.
    tunnel_filter: LoadedProgram,
    /// Filter that records the flows that a policy has passed.
    passed_filter: LoadedProgram,
    /// TCX links, which take the place of the filters at ports without a qdisc.
    tcx_links: BTreeMap<Hook, SchedClassifierLink>,
    /// The loaded object file, through which aya creates a link.
    object: Arc<Mutex<Ebpf>>,
    /// `None`: the option is off, or the kernel has refused the programs.
    pub(super) card: Option<FastCard>,
}

impl FastPath {
    /// Loads the programs, and tests a filter in a temporary namespace.
    pub(super) fn load() -> Result<Self, KernelError> {
        Self::of_object(OBJECT)
    }

    /// As [`Self::load`], with a fast card. A kernel that refuses the card keeps the rest of the fast path.
    pub(super) fn load_with_card(names: &KernelNames, setting: &CardSetting) -> Result<Self, KernelError> {
        let with_card = Self::of_object(card::OBJECT).and_then(|loaded| {
            let card = FastCard::load(&loaded.object, names, setting.clone())?;
            Ok(Self { card: Some(card), ..loaded })
        });

        with_card.or_else(|error| {
            setting.report.lock().peers = Err(CardObstacle::Failed(error.to_string()));
            Self::load()
        })
    }

    fn of_object(file: &[u8]) -> Result<Self, KernelError> {
        let mut object = bpf::load(file).map_err(failed("create the maps"))?;
        let mut program = |name| load_program(&mut object, name).map_err(failed("load the programs"));
        let loaded = Self {
            forwarders: [program("from_container")?, program("from_tunnel")?],
            port_filter: program("pontoon_port")?,
            tunnel_filter: program("pontoon_tunnel")?,
            passed_filter: program("pontoon_passed")?,
            ports: take_map(&mut object, "PORTS")?,
            shortcuts: take_map(&mut object, "SHORTCUTS")?,
            counters: take_map(&mut object, "COUNTERS")?,
            programs: take_map(&mut object, "PROGRAMS")?,
            tcx_links: BTreeMap::new(),
            object: Arc::new(Mutex::new(object)),
            card: None,
        };

        let mut trial = Namespace::unnamed().map_err(failed("test a tc filter"))?;
        filter::set(&mut trial.netlink, Filter::FastPath, Hook::Ingress(LOOPBACK), &loaded.port_filter.fd)
            .map_err(failed("add a tc filter"))?;
        Ok(loaded)
    }

    /// Connects the filters to the forwarding programs. Called in each pass, because aya cannot read this kind of map.
    pub(super) fn enable(&mut self) -> Result<(), KernelError> {
        for (key, program) in (0..).zip(&self.forwarders) {
            self.programs.set(key, &program.fd, BPF_ANY).map_err(failed("enable the programs"))?;
        }
        Ok(())
    }

    pub(super) fn counts(&self) -> Result<FrameCounts, KernelError> {
        Ok(FrameCounts { forwarded: self.count(maps::FORWARDED)?, forged: self.count(maps::FORGED)? })
    }

    /// Returns the sum of a counter over all processors.
    fn count(&self, key: u32) -> Result<u64, KernelError> {
        let of_processors = self.counters.get(&key, 0).map_err(failed("read the counters"))?;
        Ok(of_processors.iter().sum())
    }

    /// Returns the filters that an accelerator needs at the port with this index.
    fn filters(&self, port: u32, accelerator: &Accelerator) -> Vec<(Hook, LoadedProgram)> {
        let ingress = if accelerator.mac.is_some() { &self.port_filter } else { &self.tunnel_filter };
        let egress = accelerator.policed.then(|| (Hook::Egress(port), self.passed_filter.clone()));
        std::iter::once((Hook::Ingress(port), ingress.clone())).chain(egress).collect()
    }

    /// Returns the accelerators and the shortcuts. Deletes the entries of ports that no longer exist, as the kernel
    /// does for its own tables. `only`: look up these keys and the `links`, instead of listing the maps.
    pub(super) fn observe(
        &mut self,
        netlink: &mut Netlink,
        links: &BTreeMap<u32, Link>,
        entries: &BTreeSet<SeenNeighbour>,
        only: Option<&BTreeSet<Key>>,
    ) -> Result<Vec<Object>, KernelError> {
        let mut objects = Vec::new();

        let ports = read(&self.ports, only.map(|_| links.keys().copied()));
        for (index, value) in ports.map_err(failed("list the ports"))? {
            let Some(found) = links.get(&index).and_then(|link| maps::decode_port(&link.name, value)) else {
                self.remove_port(index)?;
                continue;
            };

            // An accelerator is attached if the port has its static forwarding entry and all its filters.
            let mut attached = found.mac.is_none_or(|mac| entries.contains(&SeenNeighbour::Static { index, mac }));
            for (hook, program) in self.filters(index, &found) {
                attached &= self.tcx_links.contains_key(&hook)
                    || filter::runs(netlink, Filter::FastPath, hook, program.id)
                        .map_err(failed("list the tc filters"))?;
            }
            objects.push(Object::Accelerator(Accelerator { attached, ..found }));
        }

        let station = |key: &Key| match key {
            Key::Shortcut(vni, mac) => Some(maps::encode_station(*vni, Some(*mac))),
            _ => None,
        };
        let shortcuts = read(&self.shortcuts, only.map(|keys| keys.iter().filter_map(station)));
        for (key, [index, local]) in shortcuts.map_err(failed("list the destinations"))? {
            let (Some(link), Some((vni, Some(mac)))) = (links.get(&index), maps::decode_station(key)) else {
                self.shortcuts.remove(&key).map_err(failed("remove a destination"))?;
                continue;
            };
            objects.push(Object::Shortcut(Shortcut { vni, mac, port: link.name.clone(), local: local != 0 }));
        }
        Ok(objects)
    }

    /// Attaches an accelerator to the port with this index, or changes the accelerator. `is_in_use`: the port may carry
    /// traffic already.
    pub(super) fn attach(
        &mut self,
        overlay: &mut Namespace,
        port: u32,
        accelerator: &Accelerator,
        is_in_use: bool,
    ) -> Result<(), KernelError> {
        self.ports.insert(&port, &maps::encode_port(accelerator), BPF_ANY).map_err(failed("add a port"))?;
        if let Some(mac) = accelerator.mac {
            let entry = neighbour::on_bridge(&overlay.netlink.handle, port, mac);
            neighbour::set(&mut overlay.netlink, entry).map_err(failed("add a forwarding entry"))?;
        }

        for (hook, program) in self.filters(port, accelerator) {
            let had_link = self.tcx_links.remove(&hook).is_some();

            // A new qdisc costs a port its frames for about a millisecond. Only kernels before 6.6 have no other way.
            let is_attached = (is_in_use || had_link)
                && (filter::replace(&mut overlay.netlink, Filter::FastPath, hook, &program.fd).is_ok()
                    || self.link(overlay, &accelerator.port, hook, program.name).is_ok());
            if !is_attached {
                filter::set(&mut overlay.netlink, Filter::FastPath, hook, &program.fd)
                    .map_err(failed("add a tc filter"))?;
            }
        }

        match (&self.card, vxlan_named(&accelerator.port)) {
            (Some(card), Some((vni, Transport::Plain))) => card.add_device(overlay, port, vni.get()),
            _ => Ok(()),
        }
    }

    /// Attaches a program to a port with a TCX link, which needs no qdisc.
    fn link(&mut self, overlay: &Namespace, port: &str, hook: Hook, program: &str) -> Result<(), KernelError> {
        let direction = match hook {
            Hook::Ingress(_) => TcAttachType::Ingress,
            Hook::Egress(_) => TcAttachType::Egress,
        };

        let attach = || bpf::attach_last(&mut self.object.lock(), program, port, direction);
        let link = overlay.enter(|| attach().map_err(failed("add a TCX link")))?;

        self.tcx_links.insert(hook, link);
        Ok(())
    }

    /// Removes the entry and the TCX links of the port with this index.
    fn remove_port(&mut self, port: u32) -> Result<(), KernelError> {
        if let Some(card) = &self.card {
            card.remove_device(port);
        }
        self.tcx_links.remove(&Hook::Ingress(port));
        self.tcx_links.remove(&Hook::Egress(port));
        self.ports.remove(&port).map_err(failed("remove a port"))
    }

    /// Detaches an accelerator. The bridge keeps the static entry, which ends with the port.
    pub(super) fn detach(
        &mut self,
        netlink: &mut Netlink,
        port: u32,
        accelerator: &Accelerator,
    ) -> Result<(), KernelError> {
        self.remove_port(port)?;

        for (hook, program) in self.filters(port, accelerator) {
            if filter::runs(netlink, Filter::FastPath, hook, program.id).map_err(failed("list the tc filters"))? {
                filter::delete(netlink, Filter::FastPath, hook).map_err(failed("remove a tc filter"))?;
            }
        }
        Ok(())
    }

    /// Adds or changes a shortcut to the port with this index.
    pub(super) fn put_shortcut(&mut self, port: u32, shortcut: &Shortcut) -> Result<(), KernelError> {
        let key = maps::encode_station(shortcut.vni, Some(shortcut.mac));
        self.shortcuts.insert(&key, &[port, shortcut.local.into()], BPF_ANY).map_err(failed("add a destination"))
    }

    pub(super) fn remove_shortcut(&mut self, shortcut: &Shortcut) -> Result<(), KernelError> {
        let key = maps::encode_station(shortcut.vni, Some(shortcut.mac));
        self.shortcuts.remove(&key).map_err(failed("remove a destination"))
    }
}

/// Returns the entries with these keys, or all entries.
fn read<K: Pod, V: Pod>(
    map: &HashMap<MapData, K, V>,
    keys: Option<impl Iterator<Item = K>>,
) -> Result<Vec<(K, V)>, MapError> {
    let Some(keys) = keys else { return map.iter().collect() };

    let mut entries = Vec::new();
    for key in keys {
        match map.get(&key, 0) {
            Err(MapError::KeyNotFound) => {}
            value => entries.push((key, value?)),
        }
    }
    Ok(entries)
}

fn load_program(object: &mut Ebpf, name: &'static str) -> Result<LoadedProgram, ProgramError> {
    let fd = Arc::new(bpf::load_classifier(object, name)?);
    Ok(LoadedProgram { name, fd, id: bpf::classifier(object, name)?.info()?.id() })
}

fn take_map<M: TryFrom<Map, Error = MapError>>(object: &mut Ebpf, name: &str) -> Result<M, KernelError> {
    object.take_map(name).expect("forward.c has this map").try_into().map_err(failed("open the maps"))
}

/// Converts an error to its innermost cause. The outer errors of aya name only the system call, or contain the whole
/// log of the verifier.
fn failed<E: Error + 'static>(operation: &'static str) -> impl FnOnce(E) -> KernelError {
    move |error| {
        let mut cause: &dyn Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        KernelError::FastPath { operation, cause: cause.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use aya::maps::IterableMap;

    use super::*;
    use pontoon_rules::dataplane::fast_path::MAX_SHORTCUTS;

    #[test]
    fn the_map_holds_all_planned_shortcuts() {
        let size = FastPath::load().unwrap().shortcuts.map().info().unwrap().max_entries();
        assert_eq!(size as usize, MAX_SHORTCUTS);
    }

    /// Only kernels without a patch of 2025 need the call, so no test of the traffic would miss the call.
    #[test]
    fn both_programs_set_the_packet_type() {
        // The instruction `call 32`: `bpf_skb_change_type` in linux/bpf.h.
        let call = [0x85, 0, 0, 0, 32, 0, 0, 0];
        assert_eq!(OBJECT.windows(call.len()).filter(|bytes| *bytes == call).count(), 2);
    }
}
