//! The application's files: programs, their configuration, and the Compose file.
//!
//! All containers have the lab's small image, and mount their programs. An engine needs seconds to load a real image.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Lab, setup_path};
use serde_json::{Value, json};

use super::plan::{Service, Variant};
use super::podman::has_podman;

/// Port of nginx, in its container and on its host.
pub(super) const WEB_PORT: u16 = 8080;
/// Published port of `app`.
pub(super) const APP_PORT: u16 = 8004;

/// A further published port of `app`, and its target. The judge itself listens there.
pub(super) const JUDGES_PORT: [u16; 2] = [8005, 3005];

/// Folder in each lab. Containers have the folder at `/opt`.
const FOLDER: &str = "application";

/// Unpacks nginx and PostgreSQL from the images `$1`, adds the program `$2` with this machine's libraries, and creates
/// a database.
const INSTALL: &str = r#"
for layer in debian nginx postgres; do tar -xOf "$1" $layer.tar | tar -x; done
mkdir peer dev
cp "$2" $(ldd "$2" | grep -o '/[^ ]*') peer
mv peer/ld-linux* peer/loader
unshare --mount sh -ec 'mount --rbind /dev dev; exec chroot --userspec 999:999 . "$@"' sh \
  /usr/lib/postgresql/17/bin/initdb --no-sync --no-locale --wal-segsize 1 --auth reject /var/lib/postgresql/data
"#;

/// Shares the programs of the folder `$1`, and copies its database.
const SHARE: &str = r#"
cp -al "$1/bin" "$1/lib64" "$1/peer" "$1/usr" .
cp -a "$1/var/lib/postgresql/data" .
"#;

const NGINX: &str = "
daemon off;
pid /var/lib/nginx/pid;
events {}
http {
  access_log off;
  upstream back { server app:9000; }
  server {
    listen 8080;
    error_page 502 504 /failed;
    location = /failed { return 502 'nginx gets no answer from $upstream_addr'; }
    location = /ready { return 200; }
    location / { proxy_pass http://back; proxy_connect_timeout 2500ms; }
  }
}";

/// nginx ends if its upstream has no address yet. A loop costs less than a restart of the container.
const START_NGINX: &str = "until /opt/bin/nginx -e stderr -c /opt/nginx.conf; do sleep 0.2; done";
const START_POSTGRES: &str = "/usr/lib/postgresql/17/bin/postgres -D /data -h * -F -B 128 -c hba_file=/opt/pg_hba.conf \
    -c unix_socket_directories= -c autovacuum=off";
/// Command of the program `peer`, without its arguments.
pub(super) const PEER: &str = "/opt/peer/loader --library-path /opt/peer /opt/peer/peer";

/// Installs the programs and an empty database in each lab.
pub(super) fn install(labs: &[&Lab]) -> Result<()> {
    let original = labs[0].dir().join("original");
    run_in_new_folder(&original, INSTALL, &[&setup_path("recipes.tar"), Path::new(env!("CARGO_BIN_EXE_peer"))])?;

    for lab in labs {
        let folder = lab.dir().join(FOLDER);
        run_in_new_folder(&folder, SHARE, &[&original])?;
        fs::write(folder.join("nginx.conf"), NGINX)?;
    }
    Ok(())
}

fn run_in_new_folder(folder: &Path, script: &str, arguments: &[&Path]) -> Result<()> {
    fs::create_dir(folder)?;
    let output = Command::new("sh").args(["-ec", script, "sh"]).args(arguments).current_dir(folder).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot install the programs: run tests/setup.sh slow: {errors}");
    Ok(())
}

/// Lets PostgreSQL admit only clients with one of these names or suffixes. PostgreSQL asks for the reverse name of a
/// client, and then for the addresses of that name.
pub(super) fn admit_by_name(lab: &Lab, names: &[String]) -> Result<()> {
    let lines: String = names.iter().map(|name| format!("host all all {name} trust\n")).collect();
    Ok(fs::write(lab.dir().join(FOLDER).join("pg_hba.conf"), lines)?)
}

/// The present content of a project's Compose file.
#[derive(Debug, Clone)]
pub(super) struct ComposeFile {
    pub(super) project: String,
    pub(super) variant: Variant,
    /// The project's services, each with the number of its changes.
    pub(super) revisions: BTreeMap<Service, u32>,
    pub(super) workers: usize,
}

impl ComposeFile {
    pub(super) fn new(project: String, variant: Variant, services: &[Service]) -> Self {
        Self { project, variant, revisions: services.iter().map(|service| (*service, 0)).collect(), workers: 1 }
    }

    pub(super) fn services(&self) -> impl Iterator<Item = Service> {
        self.revisions.keys().copied()
    }

    pub(super) fn replicas(&self, service: Service) -> usize {
        if service == Service::Worker { self.workers } else { 1 }
    }

    /// Returns the services that a peer calls at its start.
    pub(super) fn called_by(&self, peer: Service) -> impl Iterator<Item = Service> {
        self.services().filter(move |service| ![Service::Web, peer].contains(service))
    }

    /// Returns the file for a host with these services. Only the driver depends on the layout.
    pub(super) fn text(&self, cluster: &Cluster, services: &[Service], is_bridge: bool) -> String {
        let services: BTreeMap<_, _> =
            services.iter().map(|service| (service.name(), self.service(*service, services, cluster))).collect();

        let (driver, ipam) = if is_bridge { ("bridge", "default") } else { ("pontoon", "pontoon") };
        let mut network = json!({ "driver": driver, "ipam": { "driver": ipam } });
        if self.variant.subnet {
            network["ipam"]["config"] = json!([{ "subnet": "10.40.0.0/24" }]);
        }
        if self.variant.one_interface && !is_bridge {
            // Podman's Docker API drops the driver's options.
            network["driver_opts"] = json!({ "one-interface": "true" });
            network["labels"] =
                if has_podman(cluster) { json!({ "pontoon.one-interface": "true" }) } else { json!({}) };
        }

        let volumes = json!({ "app": {}, "worker": {} });
        json!({ "services": services, "networks": { "default": network }, "volumes": volumes }).to_string()
    }

    fn service(&self, service: Service, on_host: &[Service], cluster: &Cluster) -> Value {
        let folder = cluster.file(FOLDER).display().to_string();
        // At a restart, Docker 20.10 drops the mode of a tmpfs. Podman takes no owner.
        let access = if has_podman(cluster) { "mode=777" } else { "uid=101" };

        let mut mounts = vec![format!("{folder}:/opt"), format!("{folder}/usr:/usr"), format!("{folder}/lib64:/lib64")];
        let mut entry = match service {
            Service::Web => json!({
                "command": ["sh", "-c", START_NGINX], "user": "101", "tmpfs": [format!("/var/lib/nginx:{access}")],
                "ports": [format!("{WEB_PORT}:{WEB_PORT}")],
            }),
            Service::Db => {
                mounts.push(format!("{folder}/data:/data"));
                json!({ "command": START_POSTGRES, "user": "999:999", "stop_signal": "SIGINT" })
            }
            Service::App | Service::Worker => {
                mounts = vec![format!("{folder}:/opt"), format!("{}:/data", service.name())];
                self.peer(service)
            }
        };

        entry["image"] = json!(IMAGE);
        entry["restart"] = json!("always");
        entry["volumes"] = json!(mounts);
        entry["scale"] = json!(self.replicas(service));
        entry["environment"] = json!({ "REVISION": self.revisions[&service] });

        // `depends_on` works only within a host.
        if self.variant.depends_on && [Service::Web, Service::App].contains(&service) {
            let beside = self.variant.services_of(self.variant.part_of(service));
            let needed = self.services().filter(|other| *other != service && beside.contains(other));
            entry["depends_on"] = needed.filter(|other| on_host.contains(other)).map(Service::name).collect();
        }
        entry
    }

    fn peer(&self, service: Service) -> Value {
        let called: Vec<&str> = self.called_by(service).map(Service::name).collect();
        let mut entry = json!({
            "command": format!("{PEER} serve {}", called.join(" ")),
            "networks": { "default": { "aliases": ["api", "auth"] } },
        });

        // Only the project with nginx publishes ports.
        if service == Service::App && self.revisions.contains_key(&Service::Web) {
            entry["ports"] = json!([format!("{APP_PORT}:3000"), format!("{}:{}", JUDGES_PORT[0], JUDGES_PORT[1])]);
        }
        if service == Service::App && self.variant.hostname {
            entry["hostname"] = json!("backend");
        }
        entry
    }
}
