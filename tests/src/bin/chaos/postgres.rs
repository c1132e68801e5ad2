//! PostgreSQL with the label `pontoon.single` on every host, and a client on every host. [`History`] judges the clients.
//!
//! All copies share an external network, so a renamed project keeps its DNS name. A folder of the host keeps its data.
//! Each waiting copy has served before: a copy that has never served may take the role during a long pause.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project, setup_path};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use crate::history::History;
use crate::podman;
use crate::record::{Kind, Record};

const NETWORK: &str = "orders";

/// Unpacks PostgreSQL from the images `$1`, and creates a database with an empty table. An engine would need seconds to
/// load the real image, so the containers mount the programs.
const INSTALL: &str = r#"
for layer in debian postgres; do tar -xOf "$1" $layer.tar | tar -x; done
mkdir dev shared
run() { unshare --mount sh -ec 'mount --rbind /dev dev; exec chroot --userspec 999:999 . "$@"' sh "$@"; }
programs=/usr/lib/postgresql/17/bin data=/var/lib/postgresql/data
run $programs/initdb --no-sync --no-locale --wal-segsize 1 --auth trust $data
echo 'create table writes (host text, number int)' | run $programs/postgres --single -F -D $data postgres
echo 'host all all all trust' >>.$data/pg_hba.conf
touch shared/history
"#;

/// Gives the host `$1` a new folder without files.
const NEW_DATA: &str = r#"rm -rf "$1"; install -d -m 700 -o 999 -g 999 "$1""#;

/// Fills a new folder at the first start, as the official image does.
const FIRST_START: &str = "[ -e /data/filled ] || { cp -a /template/. /data && touch /data/filled; }";

/// A power cut of the lab keeps the page cache, so the server needs no `fsync`.
const SERVER: &str = "/usr/lib/postgresql/17/bin/postgres -D /data -h * -F -B 128 -c unix_socket_directories= \
    -c autovacuum=off -c jit=off";

/// The client of the host `$1`. Each attempt adds a line to the history, so a restarted client repeats no number.
const CLIENT: &str = r#"
read="select current_setting('cluster_name') || ' ' || string_agg(host || ':' || lower(r) || ':' || upper(r), ' ')
  from (select host, unnest(range_agg(int4range(number, number + 1))) r from writes group by host) ranges"
number=$(wc -l </shared/history)
while usleep 500000; do
  number=$((number + 1))
  echo "$1 begins" >>/shared/history
  rows=$(timeout 5 /usr/lib/postgresql/17/bin/psql -XAtq 'host=postgres user=postgres connect_timeout=2' \
    -c "insert into writes values ('$1', $number); $read" 2>>/shared/errors-$1) &&
    echo "$1 wrote $number $rows" >>/shared/history
done
"#;

/// The copies and their clients.
#[derive(Debug)]
pub(crate) struct Postgres {
    folder: PathBuf,
    /// Names of the hosts.
    hosts: Vec<String>,
    /// Number in the name of each host's project.
    names: Mutex<Vec<usize>>,
    judge: Mutex<Judge>,
}

/// The history, with the file that feeds it.
#[derive(Debug)]
struct Judge {
    file: File,
    /// Start of a line whose end the file lacked.
    unfinished: String,
    history: History,
}

impl Judge {
    /// Judges the new lines of the file.
    fn follow(&mut self, record: &Record) {
        if let Err(error) = self.file.read_to_string(&mut self.unfinished) {
            record.fail(Kind::LostRow, format!("cannot read the history: {error}"));
        }

        let end = self.unfinished.rfind('\n').map_or(0, |last| last + 1);
        for line in self.unfinished.drain(..end).as_str().lines() {
            match self.history.take(line) {
                Ok(false) => {}
                judged => drop(record.judge(Kind::LostRow, judged)),
            }
        }
    }
}

impl Postgres {
    /// Lets each copy serve in turn, and the copy of the first host last. Then starts the clients.
    pub(crate) fn deploy(cluster: &Cluster, deadline: Duration) -> Result<Self> {
        let postgres = Self::install(cluster)?;
        let hosts = 0..postgres.hosts.len();
        cluster.cli(0).run(&format!("network create {NETWORK}"))?;

        for host in hosts.clone() {
            wait_for("the network", deadline, || cluster.client(host).get(&format!("/networks/{NETWORK}")))?;
            postgres.compose(cluster, host, "up -d")?;
        }
        for host in hosts.clone().skip(1).chain([0]) {
            postgres.choose(cluster, host)?;
        }

        for host in hosts {
            let folder = postgres.folder.display();
            let client = json!({ "command": format!("sh /shared/client.sh {}", postgres.hosts[host]) });
            let service = postgres.service(client, &[format!("{folder}/shared:/shared")]);
            project(cluster, host, "clients", json!({ "psql": service }))?.run("up -d")?;
        }
        Ok(postgres)
    }

    fn install(cluster: &Cluster) -> Result<Self> {
        let hosts = Vec::from_iter(cluster.hosts().iter().map(|host| host.name.clone()));
        let folder = cluster.file("postgres");
        fs::create_dir(&folder)?;

        run_in(&folder, INSTALL, setup_path("recipes.tar")).context("run tests/setup.sh chaos")?;
        hosts.iter().try_for_each(|host| run_in(&folder, NEW_DATA, host))?;
        fs::write(folder.join("shared/client.sh"), CLIENT)?;

        let file = File::open(folder.join("shared/history"))?;
        let judge = Judge { file, unfinished: String::new(), history: History::of(hosts[0].clone(), None) };
        Ok(Self { folder, names: Mutex::new(vec![0; hosts.len()]), hosts, judge: Mutex::new(judge) })
    }

    /// Completes a service with the programs, and with further volumes.
    fn service(&self, mut service: Value, volumes: &[String]) -> Value {
        let folder = self.folder.display();
        let programs = [format!("{folder}/usr:/usr:ro"), format!("{folder}/lib64:/lib64:ro")];

        service["image"] = json!(IMAGE);
        service["restart"] = json!("always");
        service["logging"] = json!({ "driver": "none" });
        service["volumes"] = json!([&programs, volumes].concat());
        service
    }

    fn project_name(&self, host: usize) -> String {
        format!("orders{}", self.names.lock()[host])
    }

    /// Runs Compose for the copy of a host, with the words of `line`.
    pub(crate) fn compose(&self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        let name = &self.hosts[host];
        let server = json!({
            "command": ["sh", "-fc", format!("{FIRST_START}; exec {SERVER} -c cluster_name={name}")],
            "user": "999:999",
            "stop_signal": "SIGINT",
            "labels": { "pontoon.single": "true" },
        });

        let folder = self.folder.display();
        let volumes = [format!("{folder}/{name}:/data"), format!("{folder}/var/lib/postgresql/data:/template:ro")];
        let service = self.service(server, &volumes);
        project(cluster, host, &self.project_name(host), json!({ "postgres": service }))?.run(line)
    }

    /// Starts a copy with an empty database and a new project name. The host's project must be down.
    pub(crate) fn start_new_copy(&self, cluster: &Cluster, host: usize) -> Result<()> {
        run_in(&self.folder, NEW_DATA, &self.hosts[host])?;
        self.rename(cluster, host);
        self.compose(cluster, host, "up -d")?;

        // Only Docker tells that the data is new.
        if podman::is_on(cluster, host) { self.choose(cluster, host) } else { Ok(()) }
    }

    /// Gives the project of a host a name that no host has had. The project must be down.
    pub(crate) fn rename(&self, cluster: &Cluster, host: usize) {
        // With podman, the copies of two projects are no rivals (docs/known-issues.md).
        if (0..self.hosts.len()).any(|host| podman::is_on(cluster, host)) {
            return;
        }

        let mut names = self.names.lock();
        names[host] = names.iter().max().map_or(0, |highest| highest + 1);
    }

    pub(crate) fn choose(&self, cluster: &Cluster, host: usize) -> Result<()> {
        cluster.cli(host).run(&format!("choose {}-postgres-1", self.project_name(host))).map(drop)
    }

    /// Tells the judge that the user is about to start or choose the copy of a host. `cut_off`: the host whose client
    /// cannot know that.
    pub(crate) fn decide_for(&self, host: usize, cut_off: Option<usize>, record: &Record) {
        let mut judge = self.judge.lock();
        judge.follow(record);
        judge.history = History::of(self.hosts[host].clone(), cut_off.map(|host| self.hosts[host].clone()));
    }

    /// Tells the judge that all hosts know the user's decision.
    pub(crate) fn end_excuse(&self, record: &Record) {
        let mut judge = self.judge.lock();
        judge.follow(record);
        judge.history.end_excuse();
    }

    /// Judges the latest reads.
    pub(crate) fn check(&self, record: &Record) {
        self.judge.lock().follow(record);
    }

    /// Notes the latest error of each client, and the warnings of its host.
    pub(crate) fn describe(&self, cluster: &Cluster, record: &Record) {
        for (host, name) in self.hosts.iter().enumerate() {
            let errors = fs::read_to_string(self.folder.join(format!("shared/errors-{name}"))).unwrap_or_default();
            let latest = errors.lines().rfind(|line| line.starts_with("psql:"));
            record.note(format!("  the client on {name}: {}", latest.unwrap_or("no error")));

            match cluster.cli(host).run("status") {
                Ok(status) => record.note(format!("  {name} warns: {}", status["warnings"])),
                Err(error) => record.note(format!("  {name}: {error:#}")),
            }
        }
    }

    /// Waits until the right copy acknowledges a further write of each of these hosts.
    pub(crate) fn serves(&self, hosts: &[usize], deadline: Duration, record: &Record) -> Result<()> {
        self.check(record);
        let count = self.judge.lock().history.count();

        wait_for("writes to PostgreSQL", deadline, || {
            self.check(record);
            for name in hosts.iter().map(|host| &self.hosts[*host]) {
                ensure!(self.judge.lock().history.has_write_of(name, count), "the right copy has no write of {name}");
            }
            Ok(())
        })
    }
}

/// Runs a script with one argument in a folder.
fn run_in(folder: &Path, script: &str, argument: impl AsRef<OsStr>) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script, "sh"]).arg(argument).current_dir(folder).output()?;
    ensure!(output.status.success(), "cannot install PostgreSQL: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Returns a project on the external network.
fn project(cluster: &Cluster, host: usize, name: &str, services: Value) -> Result<Project> {
    let file = json!({ "services": services, "networks": { "default": { "external": true, "name": NETWORK } } });
    Project::with_file(ComposeVersion::Two, cluster.client(host), name, &file.to_string())
}
