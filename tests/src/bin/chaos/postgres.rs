//! PostgreSQL with a client on every host, once with the label `pontoon.single` and once without any label. [`History`]
//! judges the clients.
//!
//! All copies share an external network, so a renamed project keeps its DNS name. A folder of the host keeps its data.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project, setup_path};
use pontoon_tests::{elapse, wait_for};
use serde_json::{Value, json};

use crate::history::History;
use crate::podman;
use crate::record::{Kind, Record};
use crate::schedule::Slip;

/// Time for which a second project runs, so that each client calls it if it can.
const SECOND_PROJECT_TIME: Duration = Duration::from_secs(3);

/// Unpacks PostgreSQL from the images `$1`, and creates a database with an empty table. An engine would need seconds to
/// load the real image, so the containers mount the programs.
const INSTALL: &str = r#"
for layer in debian postgres; do tar -xOf "$1" $layer.tar | tar -x; done
mkdir dev
run() { unshare --mount sh -ec 'mount --rbind /dev dev; exec chroot --userspec 999:999 . "$@"' sh "$@"; }
programs=/usr/lib/postgresql/17/bin data=/var/lib/postgresql/data
run $programs/initdb --no-sync --no-locale --wal-segsize 1 --auth trust $data
echo 'create table writes (host text, number int)' | run $programs/postgres --single -F -D $data postgres
echo 'host all all all trust' >>.$data/pg_hba.conf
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
    /// Name of the network, and the start of the projects' names.
    name: &'static str,
    has_label: bool,
    /// Folder with the programs.
    programs: PathBuf,
    /// Folder with the data and the history.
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
    /// Starts both databases on the first host, and their clients on all hosts.
    pub(crate) fn deploy_both(cluster: &Cluster, deadline: Duration) -> Result<[Self; 2]> {
        let programs = cluster.file("postgres");
        fs::create_dir(&programs)?;
        run_in(&programs, INSTALL, setup_path("recipes.tar")).context("run tests/setup.sh chaos")?;

        let both = [Self::new(cluster, "orders", true, &programs)?, Self::new(cluster, "bills", false, &programs)?];
        both.iter().try_for_each(|postgres| postgres.deploy(cluster, deadline))?;
        Ok(both)
    }

    fn new(cluster: &Cluster, name: &'static str, has_label: bool, programs: &Path) -> Result<Self> {
        let hosts = Vec::from_iter(cluster.hosts().iter().map(|host| host.name.clone()));
        let folder = programs.join(name);
        fs::create_dir_all(folder.join("shared"))?;

        hosts.iter().try_for_each(|host| run_in(&folder, NEW_DATA, host))?;
        fs::write(folder.join("shared/client.sh"), CLIENT)?;
        fs::write(folder.join("shared/history"), "")?;

        let file = File::open(folder.join("shared/history"))?;
        let judge = Mutex::new(Judge { file, unfinished: String::new(), history: History::of(hosts[0].clone(), None) });
        let names = Mutex::new(vec![0; hosts.len()]);
        Ok(Self { name, has_label, programs: programs.to_owned(), folder, names, hosts, judge })
    }

    fn deploy(&self, cluster: &Cluster, deadline: Duration) -> Result<()> {
        cluster.cli(0).run(&format!("network create {}", self.name))?;

        for (host, name) in self.hosts.iter().enumerate() {
            wait_for("the network", deadline, || cluster.client(host).get(&format!("/networks/{}", self.name)))?;
            if host == 0 {
                self.compose(cluster, host, "up -d")?
            } else {
                self.start_other(cluster, host, "up -d")?
            }

            // The clients append to one file, and keep no data.
            let client =
                json!({ "command": format!("sh /shared/client.sh {name}"), "labels": { "pontoon.replicas": "true" } });
            let service = self.service(client, &[format!("{}/shared:/shared", self.folder.display())]);
            self.project(cluster, host, &format!("{}-clients", self.name), json!({ "psql": service }))?.run("up -d")?;
        }
        Ok(())
    }

    /// Completes a service with the programs, and with further volumes.
    fn service(&self, mut service: Value, volumes: &[String]) -> Value {
        let folder = self.programs.display();
        let programs = [format!("{folder}/usr:/usr:ro"), format!("{folder}/lib64:/lib64:ro")];

        service["image"] = json!(IMAGE);
        service["restart"] = json!("always");
        service["logging"] = json!({ "driver": "none" });
        service["volumes"] = json!([&programs, volumes].concat());
        service
    }

    fn project_name(&self, host: usize) -> String {
        format!("{}{}", self.name, self.names.lock()[host])
    }

    /// Returns a project on the external network.
    fn project(&self, cluster: &Cluster, host: usize, name: &str, services: Value) -> Result<Project> {
        let file = json!({ "services": services, "networks": { "default": { "external": true, "name": self.name } } });
        Project::with_file(ComposeVersion::Two, cluster.client(host), name, &file.to_string())
    }

    /// Returns a project with the server, whose data is in the folder `data`, and with a job that depends on it.
    fn server_project(&self, cluster: &Cluster, host: usize, name: &str, data: &str) -> Result<Project> {
        let server = json!({
            "command": ["sh", "-fc", format!("{FIRST_START}; exec {SERVER} -c cluster_name={data}")],
            "user": "999:999",
            "stop_signal": "SIGINT",
            "profiles": ["db"],
            "labels": if self.has_label { json!({ "pontoon.single": "true" }) } else { json!({}) },
        });
        let template = format!("{}/var/lib/postgresql/data:/template:ro", self.programs.display());
        let server = self.service(server, &[format!("{}/{data}:/data", self.folder.display()), template]);

        let job = json!({ "image": IMAGE, "command": "true", "profiles": ["job"], "depends_on": ["postgres"] });
        self.project(cluster, host, name, json!({ "postgres": server, "job": job }))
    }

    /// Runs Compose for the copy of a host, with the words of `line`.
    pub(crate) fn compose(&self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        let project = self.server_project(cluster, host, &self.project_name(host), &self.hosts[host])?;
        project.run(&format!("--profile db {line}"))
    }

    /// Runs a line of Compose that starts a copy which the user has not chosen.
    pub(crate) fn start_other(&self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        self.allow_refusal(self.compose(cluster, host, line))
    }

    /// Accepts the refusal of a copy without the label. The history judges a copy that has started.
    fn allow_refusal(&self, started: Result<()>) -> Result<()> {
        let is_refusal = |error: &anyhow::Error| !self.has_label && error.to_string().contains("pontoon.replicas=true");
        started.or_else(|error| if is_refusal(&error) { Ok(()) } else { Err(error) })
    }

    /// Makes a slip on the hosts `living`. `current` has the right copy.
    pub(crate) fn slip(&self, cluster: &Cluster, slip: Slip, current: usize, living: &[usize]) -> Result<()> {
        let mut others = living.iter().copied().filter(|host| *host != current);

        match slip {
            Slip::WrongProfile => others.try_for_each(|host| self.start_other(cluster, host, "up -d")),
            Slip::Run => others.try_for_each(|host| self.start_other(cluster, host, "run --rm job")),
            Slip::UpEverywhere => thread::scope(|scope| {
                let up = |host| match host == current {
                    true => self.compose(cluster, host, "up -d"),
                    false => self.start_other(cluster, host, "up -d --force-recreate"),
                };
                let threads = Vec::from_iter(living.iter().map(|host| scope.spawn(move || up(*host))));
                threads.into_iter().try_for_each(|thread| thread.join().expect("Compose does not panic"))
            }),
            Slip::SecondProject if self.knows_projects(cluster) => {
                living.iter().try_for_each(|host| self.run_second_project(cluster, *host))
            }
            Slip::SecondProject => Ok(()),
        }
    }

    /// Runs the same file for a moment under another name, with an empty database.
    fn run_second_project(&self, cluster: &Cluster, host: usize) -> Result<()> {
        run_in(&self.folder, NEW_DATA, "staging")?;
        let staging = self.server_project(cluster, host, &format!("{}-staging", self.name), "staging")?;

        let started = staging.run("--profile db up -d");
        if started.is_ok() {
            elapse(SECOND_PROJECT_TIME);
        }
        staging.run("--profile db down").and(self.allow_refusal(started))
    }

    /// Makes the copy of a host the right one, as the error of its start advises. `is_new`: the copy gets an empty database
    /// and a new project name, and its project must be down.
    pub(crate) fn take_over(&self, cluster: &Cluster, host: usize, is_new: bool) -> Result<()> {
        if is_new {
            run_in(&self.folder, NEW_DATA, &self.hosts[host])?;
            self.rename(cluster, host);
        }

        self.start_other(cluster, host, "up -d")?;
        cluster.cli(host).run(&format!("choose {}-postgres-1", self.project_name(host)))?;
        if self.has_label { Ok(()) } else { self.compose(cluster, host, "up -d --force-recreate") }
    }

    /// Returns whether the copies of two projects count as one database. With podman they do not (docs/known-issues.md).
    fn knows_projects(&self, cluster: &Cluster) -> bool {
        (0..self.hosts.len()).all(|host| !podman::is_on(cluster, host))
    }

    /// Gives the project of a host a name that no host has had. The project must be down.
    pub(crate) fn rename(&self, cluster: &Cluster, host: usize) {
        if !self.knows_projects(cluster) {
            return;
        }

        let mut names = self.names.lock();
        names[host] = names.iter().max().map_or(0, |highest| highest + 1);
    }

    /// Tells the judge that the user is about to choose the copy of a host. `cut_off`: the host whose client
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
            record.note(format!("  the client of {} on {name}: {}", self.name, latest.unwrap_or("no error")));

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

        wait_for(&format!("writes to the database {}", self.name), deadline, || {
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
