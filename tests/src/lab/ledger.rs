//! A Compose project with a database that must not serve twice, and an application that writes all the time.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};

use super::{Cluster, ComposeVersion, IMAGE, Project};
use crate::wait_for;

/// The database appends each received line to a file of its host.
const DATABASE: &str = r"
ip -4 -o addr | grep -o 'inet 10\.[0-9.]*' | cut -d' ' -f2 >/data/address
exec nc -ll -p 5432 -e sh -c 'cat >>/data/writes'
";

/// The application writes `HOST WAY` in four ways: through an open connection, to the address of its own host's database,
/// to the name, and to the service. Without `timeout`, a call that a cut interrupts would wait for its end forever.
const APPLICATION: &str = r"
while :; do while echo $1 open; do usleep 100000; done | nc -w 1 db 5432; usleep 300000; done &
while :; do echo $1 address | timeout 5 nc -w 1 $(cat /data/address) 5432; usleep 300000; done &
while :; do for way in db books; do echo $1 $way | timeout 5 nc -w 1 $way 5432; done; usleep 300000; done
";

/// The project `ledger` on one host. Its services are `db`, with the label `pontoon.single`, and `app`.
#[derive(Debug, Clone)]
pub struct Ledger {
    host: usize,
    /// Folder that the containers mount.
    folder: PathBuf,
}

impl Ledger {
    /// Name of the database's container on each host.
    pub const DB: &str = "ledger-db-1";
    /// Name of the application's container on each host.
    pub const APP: &str = "ledger-app-1";
    /// Time after the end of a cut within which the old host learns of the new database.
    pub const HEALING: Duration = Duration::from_secs(2);

    /// Writes the project's programs for a host, and starts nothing.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn new(cluster: &Cluster, host: usize) -> Result<Self> {
        let folder = cluster.client(host).socket().with_file_name("ledger");
        fs::create_dir(&folder)?;
        for (name, text) in [("db.sh", DATABASE), ("app.sh", APPLICATION), ("writes", "")] {
            fs::write(folder.join(name), text)?;
        }
        Ok(Self { host, folder })
    }

    /// Runs Compose with the words of `line`, such as `up -d`.
    ///
    /// # Errors
    ///
    /// Compose fails.
    pub fn compose(&self, cluster: &Cluster, line: &str) -> Result<()> {
        let folder = self.folder.display();
        let name = &cluster.hosts()[self.host].name;
        let common = format!("image: {IMAGE}, restart: always, logging: {{driver: none}}");
        let labels = "{pontoon.single: 'true', pontoon.service: books}";

        let db = format!("{common}, command: sh /data/db.sh, volumes: ['{folder}:/data'], labels: {labels}");
        let app = format!("{common}, command: sh /data/app.sh {name}, volumes: ['{folder}:/data:ro']");
        let services = format!("  db: {{{db}}}\n  app: {{{app}}}\n");
        Project::new(ComposeVersion::Two, cluster.client(self.host), "ledger", &services)?.run(line)
    }

    /// Returns the number of bytes that this host's database has received.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn size(&self) -> Result<usize> {
        Ok(usize::try_from(fs::metadata(self.folder.join("writes"))?.len())?)
    }

    /// Returns the time of the latest write.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn last_write(&self) -> Result<SystemTime> {
        Ok(fs::metadata(self.folder.join("writes"))?.modified()?)
    }

    /// Returns the writes after an earlier [`Self::size`].
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn since(&self, size: usize) -> Result<String> {
        Ok(fs::read_to_string(self.folder.join("writes"))?.split_off(size))
    }

    /// Checks that this host's database has received nothing after an earlier [`Self::size`].
    ///
    /// # Errors
    ///
    /// The database has received a write.
    pub fn is_untouched_since(&self, size: usize) -> Result<()> {
        let writes = self.since(size)?;
        ensure!(writes.is_empty(), "the old database on h{} has got {writes:?}", self.host + 1);
        Ok(())
    }

    /// Waits until this host's database gets new writes at its address, and from some hosts by name and by service.
    ///
    /// # Errors
    ///
    /// A write is missing after `deadline`.
    pub fn serves(&self, hosts: &[usize], deadline: Duration) -> Result<()> {
        let size = self.size()?;

        wait_for(&format!("writes to the database on h{}", self.host + 1), deadline, || {
            let writes = self.since(size)?;
            let by_names = hosts.iter().flat_map(|host| ["db", "books"].map(|way| format!("h{} {way}", host + 1)));
            for wanted in by_names.chain([format!("h{} address", self.host + 1)]) {
                ensure!(writes.contains(&wanted), "no write {wanted:?}");
            }
            Ok(())
        })
    }
}
