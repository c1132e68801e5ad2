//! A host of a cluster that boots Debian 13, with Pontoon's units and plugins. Podman needs systemd for health checks,
//! Quadlet and its socket.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::docker::Client;
use super::engine::image;
use super::netns::execute;
use super::{Daemon, Disk, Docker, Host, IMAGE, Lab, Machine, Netns, OUTSIDE, program, setup_path};
use crate::wait_for;

/// Timeout for a boot, a shutdown, and the start of Nomad.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum size of a host's changes, in bytes.
const DISK_SIZE: u64 = 4 << 30;

/// Prepares the root folder, which is the working folder. The arguments are in its first line.
///
/// - The engines' data is outside the overlay file system, because the engines mount their own overlays.
/// - The lab's folder is usually in `/tmp`, which systemd must neither cover nor clean.
/// - Some of systemd's settings would apply to the whole kernel.
/// - Podman's default limits can exceed those of the test.
const PREPARE: &str = r#"
lab=$1 daemon=$1/$2 programs=$3 units=$4 name_server=$5 absent=$6
mkdir -p ".$lab" "$daemon/data" var/lib/pontoon
mount --bind "$daemon/data" var/lib/pontoon
mount --bind "$lab" ".$lab"
for data in containers containerd; do
    mkdir -p "../$data" "var/lib/$data"
    mount --bind "../$data" "var/lib/$data"
done
for program in pontoon pontoond; do
    touch "usr/local/bin/$program"
    mount --bind -o ro "$programs/$program" "usr/local/bin/$program"
done
[ ! -d etc/pontoon ] || exit 0

system=etc/systemd/system
mkdir -p etc/pontoon etc/containers/containers.conf.d etc/tmpfiles.d $system/pontoond.service.d
for folder in usr/libexec/netavark usr/lib/cni opt/cni/bin; do
    mkdir -p $folder
    ln -s /usr/local/bin/pontoon $folder
done
cp "$units"/*.service "$units"/*.socket usr/lib/systemd/system
ln -s "$daemon/pontoon.toml" etc/pontoon
cat >$system/pontoond.service.d/lab.conf <<END
[Service]
EnvironmentFile=$daemon/environment
ExecStart=
ExecStart=/usr/local/bin/pontoond \$ARGS
StandardOutput=append:$daemon/log
END

rm -f etc/resolv.conf $system/*.wants/netavark*
echo "nameserver $name_server" >etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
chroot . systemd-sysusers - <"$units/pontoon.sysusers" 2>/dev/null
chroot . systemctl --quiet enable pontoond podman-restart 2>/dev/null
for file in etc/tmpfiles.d/tmp.conf $system/tmp.mount $system/systemd-sysctl.service $system/systemd-binfmt.service; do
    ln -sf /dev/null $file
done
cat >etc/containers/containers.conf.d/lab.conf <<END
[containers]
pids_limit = 0
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
END

for engine in $absent; do
    rm -f usr/lib/systemd/system/$engine* $system/*.wants/$engine*
    case $engine in
        docker) rm -rf usr/sbin/dockerd etc/docker etc/init.d/docker ;;
        podman) rm -rf usr/bin/podman etc/containers ;;
    esac
done
"#;

/// Configuration of Nomad, as a cluster of one host. Without the list of fingerprints, Nomad would ask the metadata
/// addresses of clouds.
const NOMAD: &str = r#"
data_dir = "/var/lib/nomad"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  cpu_total_compute = 4000
  cni_path = "/opt/cni/bin:/usr/lib/cni"
  options = {
    "fingerprint.allowlist" = "arch,cgroup,cni,cpu,host,memory,network,nomad,plugins_cni,signal,storage"
    "driver.allowlist" = "raw_exec"
  }
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
"#;

/// Engines of a booted host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Software {
    /// Podman with netavark and podman-compose.
    pub podman: bool,
    /// containerd with `ctr`.
    pub containerd: bool,
    /// Docker 26.1.
    pub docker: bool,
}

impl Software {
    /// Only podman.
    pub const PODMAN: Self = Self { podman: true, containerd: false, docker: false };
    /// Only containerd.
    pub const CONTAINERD: Self = Self { podman: false, containerd: true, docker: false };

    /// Returns the names of the missing engines. Docker needs containerd.
    fn absent(self) -> String {
        let all = [("podman", self.podman), ("containerd", self.containerd || self.docker), ("docker", self.docker)];
        let names: Vec<&str> = all.into_iter().filter(|(_, is_present)| !is_present).map(|(name, _)| name).collect();
        names.join(" ")
    }
}

/// A host that boots Debian 13. The lab's folder has the same path there, and the name server is [`OUTSIDE`].
#[derive(Debug)]
pub struct BootedHost {
    pub(super) software: Software,
    /// `None` while the power is off.
    machine: Option<Machine>,
    podman: Docker,
    docker: Docker,
    _disk: Disk,
}

impl BootedHost {
    /// Begins the first boot.
    pub(super) fn new(lab: &Lab, host: &Host, software: Software, daemon: &mut Daemon) -> Result<Self> {
        let disk = Disk::at(Machine::changes(lab, host), DISK_SIZE)?;
        let machine = begin_boot(lab, host, software, daemon)?;
        let [podman, docker] = clients(lab, host, &machine)?;

        Ok(Self { software, machine: Some(machine), podman, docker, _disk: disk })
    }

    /// Begins a later boot.
    pub(super) fn power_on(&mut self, lab: &Lab, host: &Host, daemon: &mut Daemon) -> Result<()> {
        let machine = begin_boot(lab, host, self.software, daemon)?;
        [self.podman, self.docker] = clients(lab, host, &machine)?;
        self.machine = Some(machine);
        Ok(())
    }

    /// Waits until each unit has started or failed.
    pub(super) fn wait_ready(&self) -> Result<()> {
        let has_booted =
            || self.run("systemctl is-system-running | grep -E 'running|degraded' || ! systemctl list-jobs");
        wait_for("the end of the boot", TIMEOUT, || {
            let state = has_booted()?;
            ensure!(!state.is_empty(), "systemd does not answer");
            Ok(())
        })
    }

    /// Gives [`IMAGE`] to each engine.
    pub(super) fn load_image(&self) -> Result<()> {
        let Software { podman, containerd, docker } = self.software;
        let lines = [(podman, "podman load"), (containerd, "ctr image import -"), (docker, "docker load")];

        for (_, line) in lines.into_iter().filter(|(is_present, _)| *is_present) {
            execute(self.podman.command("sh").args(["-c", line]).stdin(image()?))?;
        }
        Ok(())
    }

    /// Lets systemd stop all units.
    pub(super) fn shut_down(&self) -> Result<()> {
        let machine = self.machine()?;
        machine.run("systemctl --no-block start poweroff.target")?;
        wait_for("the shutdown", TIMEOUT, || machine.has_ended().then_some(()).context("the host runs"))
    }

    pub(super) fn take_machine(&mut self) -> Result<Machine> {
        self.machine.take().context("the host is off")
    }

    fn machine(&self) -> Result<&Machine> {
        self.machine.as_ref().context("the host is off")
    }

    /// Runs a command line in root's shell, and returns the output.
    ///
    /// # Errors
    ///
    /// The host is off, or the command fails.
    pub fn run(&self, line: &str) -> Result<String> {
        self.machine()?.run(line)
    }

    /// Returns the path of a file on the host, as seen by the test.
    pub fn path(&self, inside: impl AsRef<Path>) -> PathBuf {
        self.podman.namespaces.path(inside)
    }

    /// Writes a file on the host, and creates its folder.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn write(&self, inside: impl AsRef<Path>, text: &str) -> Result<()> {
        let path = self.path(inside);
        fs::create_dir_all(path.parent().context("a file without a folder")?)?;
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the `podman` command. The API and Compose use podman's socket.
    pub fn podman(&self) -> &Docker {
        &self.podman
    }

    /// Returns the `docker` command for the host's Docker.
    pub fn docker(&self) -> &Docker {
        &self.docker
    }

    /// Returns the `docker` command for podman's socket.
    pub fn docker_on_podman(&self) -> Docker {
        let client = Client::Installed(&["docker", "--host", "unix:///run/podman/podman.sock"]);
        Docker { client, ..self.podman.clone() }
    }

    /// Writes a network's CNI file for `ctr` and for Nomad. `ctr` uses only the first network by name.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn add_cni_network(&self, name: &str) -> Result<()> {
        let plugin = json!({"type": "pontoon", "capabilities": {"portMappings": true, "ips": true, "mac": true}});
        let text = json!({"cniVersion": "1.0.0", "name": name, "plugins": [plugin]}).to_string();

        self.write(format!("/etc/cni/net.d/10-{name}.conflist"), &text)?;
        self.write(format!("/opt/cni/config/{name}.conflist"), &text)
    }

    /// Starts a container with `ctr run --cni`, and returns its namespace. A shell reads `options` and `command`.
    ///
    /// # Errors
    ///
    /// The start fails.
    pub fn ctr_run(&self, name: &str, options: &str, command: &str) -> Result<Netns> {
        // `ctr` gives a container no resolv.conf.
        let resolver = "--mount type=bind,src=/etc/resolv.conf,dst=/etc/resolv.conf,options=rbind:ro";
        let usual = format!("--detach --null-io --cni --cpu-shares 0 --env PATH=/bin --pid-file /run/{name}.pid");
        self.run(&format!("ctr run {usual} {resolver} {options} docker.io/library/{IMAGE}:latest {name} {command}"))?;

        let process = fs::read_to_string(self.path(format!("/run/{name}.pid")))?;
        Ok(Netns::on_host(self.podman.namespaces, name, format!("/proc/{}/ns/net", process.trim())))
    }

    /// Runs a program in a container of `ctr`, and returns the output.
    ///
    /// # Errors
    ///
    /// The program fails.
    pub fn ctr_exec(&self, name: &str, line: &str) -> Result<String> {
        self.run(&format!("ctr task exec --exec-id exec$$ {name} {line}"))
    }

    /// Kills and removes a container of `ctr`, which sends DEL.
    ///
    /// # Errors
    ///
    /// The container does not run.
    pub fn ctr_stop(&self, name: &str) -> Result<()> {
        self.run(&format!("ctr task kill --signal KILL {name}; ctr task rm --force {name}; ctr container rm {name}"))?;
        Ok(())
    }

    /// Installs Nomad as `nomad.service`, and waits for its node. Nomad reads the CNI files only at its start. Its only
    /// driver is `raw_exec`, and the host gets `busybox` for the tasks.
    ///
    /// # Errors
    ///
    /// Nomad is not in the cache, or does not start.
    pub fn start_nomad(&self) -> Result<()> {
        fs::copy(setup_path("nomad"), self.path("/usr/local/bin/nomad")).context("run `tests/setup.sh nomad` first")?;
        fs::copy(setup_path("bookworm/usr/bin/busybox"), self.path("/usr/bin/busybox"))?;

        let unit = "[Service]\nExecStart=/usr/local/bin/nomad agent -config /etc/nomad.hcl\nKillMode=process\n";
        self.write("/etc/nomad.hcl", NOMAD)?;
        self.write("/etc/systemd/system/nomad.service", unit)?;
        self.run("systemctl daemon-reload; systemctl start nomad")?;

        wait_for("Nomad's node", TIMEOUT, || self.run("nomad node status | grep -w ready")).map(drop)
    }
}

/// Starts the host's systemd, and hands the daemon to it.
fn begin_boot(lab: &Lab, host: &Host, software: Software, daemon: &mut Daemon) -> Result<Machine> {
    let programs = program("pontoond")?.with_file_name("").canonicalize()?;
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("packaging");
    let name_server = OUTSIDE.to_string();
    let absent = software.absent();

    let mut prepare = ["sh", "-ec", PREPARE, "sh"].map(OsStr::new).to_vec();
    prepare.extend([lab.dir().as_os_str(), OsStr::new(&host.name), programs.as_os_str(), units.as_os_str()]);
    prepare.extend([OsStr::new(&name_server), OsStr::new(&absent)]);

    daemon.write_unit_options()?;
    let machine = Machine::power_on_after(lab, host, "runtimes", &prepare)?;
    daemon.follow_unit(machine.namespaces())?;
    Ok(machine)
}

/// Returns the commands of podman and of Docker.
fn clients(lab: &Lab, host: &Host, machine: &Machine) -> Result<[Docker; 2]> {
    let client = |words: &'static [&'static str], socket: &str| -> Result<Docker> {
        let dir = lab.dir().join(format!("{}-{}", words[0], host.name));
        fs::create_dir_all(&dir)?;

        let client = Docker { namespaces: machine.namespaces(), dir, client: Client::Installed(words) };
        client.namespaces.link(socket, &client.socket())?;
        Ok(client)
    };

    Ok([client(&["podman"], "/run/podman/podman.sock")?, client(&["docker"], "/run/docker.sock")?])
}
