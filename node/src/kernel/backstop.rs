//! The tc filters that close the host links and the gateway bridge while the host's tables are missing
//! (`node/bpf/backstop.c`). A filter keeps its program, so it outlasts the daemon, and ends with its interface.

use std::error::Error;

use aya::maps::{Array, MapData};
use aya::programs::ProgramFd;
use pontoon_rules::dataplane::object::Veth;
use pontoon_store::model::object::Sandbox;

use super::error::{KernelError, Refusal};
use super::fast_path::filter::{self, Filter, Hook, LOOPBACK};
use super::netns::Namespace;
use super::socket::Netlink;
use super::{bpf, link, sysctl};

/// The programs, compiled by `make bpf`. Aligned, because the loader reads the bytes as ELF structures.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../bpf/backstop.o");

/// A function of `backstop.c`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Program {
    FromLink,
    ToLink,
    FromGateway,
    ToGateway,
    ToPort,
}

/// Names of the functions, in the order of [`Program`].
const FUNCTIONS: [&str; 5] =
    ["pontoon_from_link", "pontoon_to_link", "pontoon_from_gateway", "pontoon_to_gateway", "pontoon_to_port"];

/// A filter that an interface of the host lacks.
struct Missing<'a> {
    ifname: &'a str,
    hook: Hook,
    program: Program,
}

/// The programs in the kernel.
struct Loaded {
    programs: Vec<ProgramFd>,
    vxlan_port: Array<MapData, [u8; 2]>,
}

/// The programs. The first missing filter loads them.
#[derive(Default)]
pub(super) struct Backstop {
    /// VXLAN port of the latest desired firewall.
    pub(super) vxlan_port: u16,
    /// `Err`: the kernel has refused the programs.
    loaded: Option<Result<Loaded, ()>>,
}

impl Backstop {
    /// Returns whether a veth pair lacks a filter that this host can add.
    pub(super) fn is_missing(&mut self, host: &mut Netlink, veth: &Veth) -> Result<bool, KernelError> {
        let missing = missing(host, veth).map_err(KernelError::netlink("list the host's tc filters"))?;
        Ok(!missing.is_empty() && self.loaded().is_some())
    }

    /// Adds the missing filters of a veth pair.
    pub(super) fn complete(&mut self, host: &mut Netlink, veth: &Veth) -> Result<(), KernelError> {
        let failed = || KernelError::netlink(format!("add the tc filters of {}", veth.port.name));
        let vxlan_port = self.vxlan_port.to_be_bytes();

        for Missing { ifname, hook, program } in missing(host, veth).map_err(failed())? {
            let Some(loaded) = self.loaded() else { break };

            match program {
                Program::FromLink => sysctl::drop_unicast_in_broadcasts(ifname)?,
                Program::FromGateway => loaded.vxlan_port.set(0, &vxlan_port, 0).map_err(|error| {
                    KernelError::Impossible(format!("cannot give the VXLAN port to the filter of {ifname}: {error}"))
                })?,
                Program::ToLink | Program::ToGateway | Program::ToPort => {}
            }
            filter::set(host, Filter::Backstop, hook, &loaded.programs[program as usize]).map_err(failed())?;
        }
        Ok(())
    }

    /// Returns the programs. A host without BPF still runs containers, with the protection of its tables alone.
    fn loaded(&mut self) -> Option<&mut Loaded> {
        let warn = |error| {
            tracing::warn!(%error, "cannot load tc filters: a flush of nftables opens the host links and the gateway bridge");
        };
        self.loaded.get_or_insert_with(|| load().map_err(warn)).as_mut().ok()
    }
}

/// Loads the programs, and tests a filter in a temporary namespace.
fn load() -> Result<Loaded, Box<dyn Error>> {
    let mut object = bpf::load(OBJECT)?;
    let programs: Vec<ProgramFd> =
        FUNCTIONS.iter().map(|name| bpf::load_classifier(&mut object, name)).collect::<Result<_, _>>()?;
    let vxlan_port = object.take_map("VXLAN_PORT").expect("backstop.c has this map").try_into()?;

    let trial = filter::set(&mut Namespace::unnamed()?.netlink, Filter::Backstop, Hook::Egress(LOOPBACK), &programs[0]);
    trial.map_err(KernelError::netlink("add a tc filter"))?;
    Ok(Loaded { programs, vxlan_port })
}

/// Returns the interfaces of the host that need a filter for a veth pair. Each port of the gateway bridge also answers
/// for the filters of that bridge.
fn wanted(veth: &Veth) -> Vec<(&String, Program)> {
    match (&veth.peer, &veth.port.bridge) {
        (_, Some(bridge)) if veth.network.is_none() => {
            vec![(bridge, Program::FromGateway), (bridge, Program::ToGateway), (&veth.port.name, Program::ToPort)]
        }
        (Some(link), _) if veth.sandbox.as_ref().is_some_and(Sandbox::is_host) => {
            vec![(&link.ifname, Program::ToLink), (&link.ifname, Program::FromLink)]
        }
        _ => Vec::new(),
    }
}

fn missing<'a>(host: &mut Netlink, veth: &'a Veth) -> Result<Vec<Missing<'a>>, Refusal> {
    let mut missing = Vec::new();
    for (ifname, program) in wanted(veth) {
        let Some(link) = link::find(host, ifname)? else { continue };
        let is_ingress = matches!(program, Program::FromLink | Program::FromGateway);
        let hook = if is_ingress { Hook::Ingress(link.index) } else { Hook::Egress(link.index) };

        if filter::program(host, Filter::Backstop, hook)?.is_none() {
            missing.push(Missing { ifname, hook, program });
        }
    }
    Ok(missing)
}
