//! Test hosts and containers, as network namespaces.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use nix::sched::{CloneFlags, setns};
use pontoon_node::kernel::{self, Effect, Kernel, KernelError, Linux};
use pontoon_node::plan::dataplane::naming::KernelNames;
use pontoon_node::plan::dataplane::observed::Observed;
use pontoon_node::plan::reconcile::diff::{Step, plan};
use pontoon_node::plan::reconcile::inputs::desired;
use pontoon_store::model::fixtures;
use pontoon_store::model::id::{ClusterId, Mac, NetworkId, NodeId, Vni};
use pontoon_store::model::object::{Cluster, EgressInterface, Endpoint, Network, Placement, Sandbox};
use pontoon_store::model::state::State;

static COUNTER: AtomicU32 = AtomicU32::new(0);

/// Returns a name that is unique on this machine.
pub(crate) fn unique(prefix: &str) -> String {
    format!("{prefix}{:x}-{}", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed))
}

/// Runs a command and returns its output.
#[track_caller]
pub(crate) fn run(command: &str) -> String {
    let output = try_run(command);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "`{command}` failed: {stderr}{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn try_run(command: &str) -> Output {
    Command::new("sh").args(["-c", command]).output().unwrap()
}

/// Waits until a condition holds.
#[track_caller]
pub(crate) fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        std::thread::yield_now();
    }
}

/// Network namespace. Deleted when this value is dropped.
pub(crate) struct Netns(pub(crate) String);

impl Netns {
    pub(crate) fn new(prefix: &str) -> Self {
        let name = unique(prefix);
        run(&format!("ip netns add {name} && ip -n {name} link set lo up"));
        Self(name)
    }

    pub(crate) fn path(&self) -> String {
        format!("/run/netns/{}", self.0)
    }

    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        run(&self.command(command))
    }

    pub(crate) fn try_run(&self, command: &str) -> Output {
        try_run(&self.command(command))
    }

    fn command(&self, command: &str) -> String {
        format!("nsenter --net={} sh -c '{command}'", self.path())
    }

    /// Returns the number of frames that eth0 has received.
    pub(crate) fn received(&self) -> u64 {
        self.received_by("eth0")
    }

    /// Returns the number of frames that an interface has received.
    pub(crate) fn received_by(&self, ifname: &str) -> u64 {
        let text = self.run(&format!("ip -s link show {ifname}"));
        let counters = text.lines().skip_while(|l| !l.contains("RX:")).nth(1).unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// Returns whether an address answers one packet. The packet may wait for the address resolution, which the kernel
    /// repeats after a second if a new link was not ready.
    pub(crate) fn pings(&self, address: &str) -> bool {
        self.is_answered_within(3, address)
    }

    /// Returns whether a ping stays without an answer.
    pub(crate) fn cannot_reach(&self, address: &str) -> bool {
        !self.is_answered_within(1, address)
    }

    fn is_answered_within(&self, seconds: u32, address: &str) -> bool {
        let output = self.try_run(&format!("ping -c 1 -W {seconds} {address}"));

        let has_sent = String::from_utf8_lossy(&output.stdout).contains("1 packets transmitted");
        let has_no_route = String::from_utf8_lossy(&output.stderr).contains("ping: connect: ");
        assert!(has_sent || has_no_route, "ping has not tried: {output:?}");
        output.status.success()
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        let _ = try_run(&format!("ip netns del {}", self.0));
    }
}

/// Moves the calling thread into a namespace.
pub(crate) fn enter(path: &str) {
    setns(File::open(path).unwrap().as_fd(), CloneFlags::CLONE_NEWNET).unwrap();
}

type Job = Box<dyn FnOnce(&mut Linux) + Send>;

/// Test host: a namespace, and a thread in the namespace that owns the [`Linux`] value.
pub(crate) struct Host {
    pub(crate) netns: Netns,
    pub(crate) names: KernelNames,
    pub(crate) id: NodeId,
    pub(crate) address: IpAddr,
    /// Path of the namespace in which the daemon runs.
    place: String,
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Host {
    /// Creates a host on a LAN.
    pub(crate) fn on(lan: &Lan, id: u64) -> Self {
        let netns = Netns::new("h");
        let (host, lan_name, port) = (&netns.0, &lan.0.0, format!("p{id}"));
        run(&format!("ip link add ens33 netns {host} type veth peer name {port} netns {lan_name}"));
        run(&format!("ip -n {lan_name} link set {port} master br0 up"));
        let address = Ipv4Addr::new(192, 168, 140, 199 + u8::try_from(id).unwrap());
        run(&format!("ip -n {host} addr add {address}/24 dev ens33"));
        run(&format!("ip -n {host} addr add fd00:140::{id}/64 dev ens33 nodad"));
        run(&format!("ip -n {host} link set ens33 up"));
        let names = KernelNames { netns: unique("o"), gateway: "pontoon_gw".into() };
        let place = netns.path();
        let mut host = Self { netns, names, id: NodeId(id), address: address.into(), place, jobs: None, thread: None };
        host.start();
        host
    }

    /// Moves this host's daemon to another host, with a separate gateway bridge and VTEP.
    pub(crate) fn move_to(&mut self, host: &Host, address: IpAddr) {
        self.place = host.netns.path();
        self.names.gateway = "other_gw".into();
        self.address = address;
        self.start();
    }

    /// Starts the daemon's kernel thread. Stops the old thread first.
    pub(crate) fn start(&mut self) {
        self.stop();
        let (jobs, inbox) = mpsc::channel::<Job>();
        let (path, names) = (self.place.clone(), self.names.clone());
        self.thread = Some(std::thread::spawn(move || {
            enter(&path);
            let mut kernel = Linux::open(names).unwrap();
            for job in inbox {
                job(&mut kernel);
            }
        }));
        self.jobs = Some(jobs);
    }

    /// Switches the fast path on, until the next start.
    pub(crate) fn use_fast_path(&self) {
        let names = self.names.clone();
        self.with(|kernel| *kernel = Linux::open(names).unwrap().with_fast_path(true));
    }

    /// Stops the daemon's kernel thread without cleanup, like a kill.
    pub(crate) fn stop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }

    pub(crate) fn with<T: Send + 'static>(&self, work: impl FnOnce(&mut Linux) -> T + Send + 'static) -> T {
        let (answer, result) = mpsc::channel();
        let job: Job = Box::new(move |kernel| answer.send(work(kernel)).unwrap());
        self.jobs.as_ref().unwrap().send(job).unwrap();
        result.recv().unwrap()
    }

    /// Runs a single pass, without the reconcile loop.
    pub(crate) fn pass(&self, state: &State) -> Pass {
        let (state, id, names, address) = (state.clone(), self.id, self.names.clone(), self.address);
        self.with(move |kernel| {
            let facts = kernel.facts(Some(address)).unwrap();
            let desired = desired(&state, id, &names, &facts);
            let observed = kernel.observe(&desired).unwrap();
            let steps = plan(&desired, &observed);
            let outcomes = kernel.execute(&steps);
            Pass { observed, steps, outcomes }
        })
    }

    /// Runs a pass, and checks that the next pass has no steps.
    #[track_caller]
    pub(crate) fn settle(&self, state: &State) -> Pass {
        let first = self.pass(state);
        first.check();
        let second = self.pass(state);
        assert!(second.steps.is_empty(), "the second pass is to be empty:\n{}", second.text());
        first
    }

    /// Runs a command in the host's overlay namespace.
    #[track_caller]
    pub(crate) fn overlay(&self, command: &str) -> String {
        run(&format!("nsenter --net=/run/netns/{} sh -c '{command}'", self.names.netns))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.stop();
        let _ = try_run(&format!("ip netns del {}", self.names.netns));
    }
}

/// Result of a pass.
pub(crate) struct Pass {
    pub(crate) observed: Observed,
    pub(crate) steps: Vec<Step>,
    pub(crate) outcomes: Vec<Result<Effect, KernelError>>,
}

impl Pass {
    pub(crate) fn text(&self) -> String {
        let lines = self.steps.iter().zip(&self.outcomes).map(|(step, outcome)| match outcome {
            Ok(_) => format!("{step}\n"),
            Err(error) => format!("{step}: {error}\n"),
        });
        lines.collect()
    }

    #[track_caller]
    pub(crate) fn check(&self) {
        assert!(self.outcomes.iter().all(Result::is_ok), "steps failed:\n{}", self.text());
    }
}

/// LAN that connects the test hosts.
pub(crate) struct Lan(pub(crate) Netns);

impl Lan {
    pub(crate) fn new() -> Self {
        let netns = Netns::new("l");
        netns.run("ip link add br0 type bridge && ip link set br0 up");
        netns.run("ip addr add 192.168.140.1/24 dev br0 && ip addr add fd00:140::1/64 dev br0 nodad");
        Self(netns)
    }
}

/// Cluster state, built by hand.
#[derive(Default)]
pub(crate) struct Cluster1 {
    pub(crate) state: State,
}

impl Cluster1 {
    pub(crate) fn new(hosts: &[&Host]) -> Self {
        let mut state = State::default();
        state.cluster = Some(Cluster { id: ClusterId(1), feature_level: 1, ..fixtures::settings() });
        for host in hosts {
            state.nodes.insert(host.id, fixtures::node(host.id, host.address));
        }
        Self { state }
    }

    pub(crate) fn network(&mut self, id: u64, vni: u32, subnets: &[&str], internal: bool) {
        let subnets: Vec<IpNet> = subnets.iter().map(|s| s.parse().unwrap()).collect();
        let network = Network { internal, ..fixtures::network(id, Vni::new(vni).unwrap(), &subnets) };
        self.state.networks.insert(network.id, network);
        self.state.applied_index += 1;
    }

    pub(crate) fn endpoint(&mut self, id: u64, network: u64, node: NodeId, addresses: &[&str], sandbox: &Netns) {
        let sandbox = kernel::sandbox(&sandbox.path()).unwrap();
        self.endpoint_in(id, network, node, addresses, sandbox);
    }

    pub(crate) fn endpoint_in(&mut self, id: u64, network: u64, node: NodeId, addresses: &[&str], sandbox: Sandbox) {
        let addresses: Vec<IpAddr> = addresses.iter().map(|a| a.parse().unwrap()).collect();
        let mac = match addresses[0] {
            IpAddr::V4(a) => Mac::of_ipv4(a),
            IpAddr::V6(_) => Mac::new([2, 0x42, 0xfd, 0, 0, u8::try_from(id).unwrap()]).unwrap(),
        };
        let internal = self.state.networks[&NetworkId(network)].internal;
        let others = self.state.endpoints.values().filter(|e| e.sandbox() == Some(&sandbox)).count();
        let first_way_out = !self.state.endpoints.values().any(|e| e.sandbox() == Some(&sandbox) && e.egress.is_some());
        let on_node = self.state.endpoints.values().filter(|e| e.node == node && e.egress.is_some()).count();
        let egress = (!internal && first_way_out)
            .then(|| EgressInterface { ifname: "eth1".into(), host: u32::try_from(on_node).unwrap() + 2 });
        let ifname = if others == 0 { "eth0".into() } else { format!("eth{}", others + 1) };
        let endpoint = Endpoint {
            placement: Some(Placement { sandbox, ifname }),
            egress,
            ..fixtures::endpoint(id, NetworkId(network), node, mac, addresses)
        };
        self.state.endpoints.insert(endpoint.id, endpoint);
        self.state.reindex();
        self.state.applied_index += 1;
    }
}
