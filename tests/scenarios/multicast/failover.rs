//! Debian's keepalived on the first two hosts, with a client on the third host.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Background, Cluster, run_with, setup_path};
use pontoon_tests::refusal::{DROPPED, fails_as};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;

use super::flood::{ALL_HOSTS, BATCH, flood, scan};
use super::peer::{PORT, Peer};
use super::{LIMITED, MOVABLE, SELECTED, SOON, counts, form, is_held_by};
use crate::metrics::{LISTEN, serving};

/// Time limit from the loss of the master's host to the next connection.
const FAILOVER: Duration = Duration::from_secs(2);
/// Duration of a flood. The backup takes over after 0.72 s without an advert.
const FLOOD: Duration = Duration::from_secs(2);

/// A container with keepalived, and one VRRP instance for each family.
struct Keepalived {
    peer: Peer,
    log: PathBuf,
    _process: Background,
}

impl Keepalived {
    fn start(cluster: &Cluster, host: usize, name: &str, priority: u8) -> Result<Self> {
        let peer = Peer::attach(cluster, host, name, "n", SELECTED)?;
        let instance = |(id, address)| {
            format!(
                "vrrp_instance i{id} {{\n version 3\n interface eth0\n virtual_router_id {id}\n priority {priority}
                advert_int 0.2\n garp_master_refresh 2\n virtual_ipaddress {{\n {address}\n }}\n}}\n"
            )
        };
        let folder = cluster.file(name);
        fs::create_dir(&folder)?;
        fs::write(folder.join("conf"), (1..).zip(MOVABLE).map(instance).collect::<String>())?;
        let root = setup_path("multicast").canonicalize().context("no keepalived: run tests/setup.sh slow")?;
        // keepalived reads its build options from /etc.
        let script = r#"libraries=$1/usr/lib/$(uname -m)-linux-gnu
            mount --no-mtab --bind -o ro "$1/etc" /etc
            exec "$libraries"/ld-linux-* --library-path "$libraries" "$1/usr/sbin/keepalived" --vrrp --dont-fork \
                --log-console --no-syslog --use-file "$2/conf" --pid "$2/pid" --vrrp_pid "$2/vrrp.pid" 2>"$2/log""#;
        let args = ["--mount", "sh", "-ec", script, "sh", &root.to_string_lossy(), &folder.to_string_lossy()];
        // A master that waits half a second for a processor would cause a false failover.
        let urgent = [&["-n", "-20", "unshare"][..], &args[..]].concat();
        Ok(Self { _process: Background::start(&peer.netns, "nice", &urgent)?, peer, log: folder.join("log") })
    }

    /// Returns the log's lines about changes of state.
    fn transitions(&self) -> Result<Vec<String>> {
        Ok(fs::read_to_string(&self.log)?.lines().filter(|line| line.contains("Entering")).map(str::to_owned).collect())
    }

    /// Waits until both instances are in a state.
    fn becomes(&self, state: &str) -> Result<()> {
        wait_for(state, SOON, || {
            let lines = self.transitions()?;
            let is_in_state =
                |name| lines.iter().rfind(|line| line.contains(name)).is_some_and(|line| line.contains(state));
            ensure!(["(i1)", "(i2)"].into_iter().all(is_in_state), "{}", fs::read_to_string(&self.log)?);
            Ok(())
        })
    }
}

struct Application {
    master: Keepalived,
    backup: Keepalived,
    client: Peer,
}

impl Application {
    /// Waits until only the master has the addresses, and serves the client.
    fn settles(&self) -> Result<()> {
        self.master.becomes("MASTER")?;
        self.backup.becomes("BACKUP")?;
        self.client.is_served_by(&self.master.peer)
    }

    /// Cuts off the master's host, and measures the failover.
    fn fails_over(&self, cluster: &Cluster, case: &'static str) -> Result<()> {
        let start = Instant::now();
        cluster.cut(0)?;
        self.client.is_served_by(&self.backup.peer).context(case)?;
        let took = start.elapsed();
        println!("failover {case}: {took:.2?}");
        bench_bound(took, FAILOVER);
        Ok(())
    }

    /// Ends the partition, in which both sides have had a master.
    fn heals(&self, cluster: &Cluster) -> Result<()> {
        cluster.heal(0)?;
        self.settles()
    }

    /// The master's own container and the client flood with datagrams and with ARP.
    fn floods(&self) -> Result<()> {
        let noisy = [(&self.master.peer, self.master.peer.udp(0)?), (&self.client, self.client.udp(0)?)];

        // Each limit gets its frames in one run. Mixed with the others, they could stay below it on a busy machine.
        flood(FLOOD, 1, |_| {
            noisy.iter().try_for_each(|(peer, socket)| {
                (0..4 * BATCH).try_for_each(|_| socket.send_to(b"?", ALL_HOSTS).map(drop))?;
                (0..4 * BATCH).try_for_each(|number| scan(peer, number))
            })
        })?;
        self.settles()
    }
}

#[test]
fn keepalived_moves_its_address_within_two_seconds() -> Result<()> {
    run_with(serving(4, LISTEN), |cluster| {
        form(cluster)?;
        let app = Application {
            master: Keepalived::start(cluster, 0, "db1", 200)?,
            backup: Keepalived::start(cluster, 1, "db2", 100)?,
            client: Peer::attach(cluster, 2, "client", "n", "")?,
        };
        app.settles()?;
        app.fails_over(cluster, "with living daemons")?;
        // The fourth host enters the network, and the master's host learns of that only after the partition.
        let newcomer = Peer::attach(cluster, 3, "newcomer", "n", "")?;
        newcomer.is_served_by(&app.backup.peer)?;
        app.heals(cluster)?;
        newcomer.is_served_by(&app.master.peer)?;
        is_held_by(cluster, "db1 on h1")?;

        let before = app.backup.transitions()?.len();
        app.floods()?;
        // The floods must have reached the limit. The excess depends on the speed of the machine.
        counts(cluster, 0, LIMITED, 1)?;
        cluster.cli(1).run(&format!("policy allow n --from name=client --to label=role=db --port {PORT}"))?;
        cluster.cli(1).run("policy mode n enforce")?;
        app.floods()?;
        let transitions = app.backup.transitions()?.split_off(before);
        ensure!(transitions.is_empty(), "a false failover: {transitions:?}");

        app.fails_over(cluster, "on an enforced network")?;
        for address in MOVABLE {
            fails_as(newcomer.connects(&app.backup.peer, address), DROPPED)?;
        }
        app.heals(cluster)?;
        cluster.daemons().iter_mut().try_for_each(|daemon| daemon.kill9())?;
        app.fails_over(cluster, "with dead daemons")?;
        app.heals(cluster)
    })
}
