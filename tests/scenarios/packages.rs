//! The packages on hosts that boot Debian: installation as in README.md, upgrade, removal.

mod boots;
mod independence;
mod links;
mod needrestart;

use std::fs;
use std::io::{Read, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Disk, Lab, Machine, Pinger, program, setup_path};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;
use serde_json::Value;

use crate::docker::recipes::REPEAT;

/// Section of README.md with two blocks of commands: the installation, and the cluster.
const README_SECTION: &str = "Connect two hosts";
/// Time limit for all commands in this section.
const README_LIMIT: Duration = Duration::from_secs(60);

/// Default path of the discovery socket.
const DISCOVERY: &str = "/run/pontoon-discovery/docker.sock";

/// Stands for `curl`: copies a file of the release from a folder of the host.
const CURL: &str = r#"#!/bin/sh
while [ $# -gt 0 ]; do
    case $1 in
        -o) out=$2; shift ;;
        https://mirror.example/pontoon/*) file=/release/${1##*/} ;;
    esac
    shift
done
cat "$file" >"$out"
"#;

/// Stands for the build of the next release: gives the Debian package a higher version, and links it as `/packages`.
const NEXT_RELEASE: &str = "cd /release
    dpkg-deb --raw-extract pontoon_*.deb next
    sed -i 's/^Version: .*/Version: 999/' next/DEBIAN/control
    dpkg-deb -Zgzip -z1 --build next next.deb
    mkdir next-release; ln -sfn /release/next-release /packages; cd /packages
    cp /release/install.sh .
    cp /release/next.deb pontoon_999_$(dpkg --print-architecture).deb
    sha256sum pontoon_*.deb >SHA256SUMS";

/// Description of an RPM package for nfpm. The package tells `dnf` about the software of the host.
const BASE_SYSTEM: &str = "{ name: base, arch: all, version: '1', \
    provides: ['glibc = 2.41', libgcc, nftables, systemd, /bin/sh, system-release] }";

/// Gives a host the habits of Fedora: no tools of Debian, and no service is enabled by its installation.
const LIKE_FEDORA: &str = "rm /usr/bin/apt* /usr/bin/dpkg* /usr/bin/deb-systemd-*
    echo 'disable *' >/usr/lib/systemd/system-preset/99-default-disable.preset
    rpm --install /release/base.rpm";

/// Returns the folder with the packages of the programs under test. `number` counts the packagings of the version.
fn built(number: &str) -> Result<PathBuf> {
    let release = setup_path("").with_file_name("test-packages").join(number);
    let time = |file: PathBuf| fs::metadata(file)?.modified();
    let daemon = time(program("pontoond")?)?;
    let is_fresh = time(release.join("SHA256SUMS")).is_ok_and(|packed| packed >= daemon);
    ensure!(is_fresh, "{} is missing or old: run `make test-package-{number}` first", release.display());
    Ok(release)
}

/// Checks the package against Debian's rules.
#[test]
fn lintian_finds_no_errors_before_release() -> Result<()> {
    let release = built("1")?;
    let packages = fs::read_dir(&release)?.filter_map(|file| Some(file.ok()?.path()));
    let package = packages.filter(|path| path.extension().is_some_and(|end| end == "deb"));
    let output = Command::new("lintian").args(["--fail-on", "error"]).args(package).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

/// Gives the host the files of a release.
fn publish(machine: &Machine, release: &Path) -> Result<()> {
    let folder = machine.path("release");
    fs::create_dir_all(&folder)?;
    for file in fs::read_dir(release)? {
        let file = file?;
        fs::copy(file.path(), folder.join(file.file_name()))?;
    }
    Ok(())
}

/// Gives the host the files of the release, and the images of README.md.
fn prepare(machine: &Machine, release: &Path) -> Result<()> {
    publish(machine, release)?;
    fs::write(machine.path("usr/local/bin/curl"), CURL)?;
    machine.run("chmod +x /usr/local/bin/curl; ln -s release /packages")?;
    load_images(machine)
}

/// Gives the host the images of README.md.
fn load_images(machine: &Machine) -> Result<()> {
    fs::copy(setup_path("image.tar"), machine.path("image.tar"))?;
    machine.run("docker load --quiet --input /image.tar")?;
    machine.run("docker tag pontoon-test nginx; docker tag pontoon-test busybox").map(drop)
}

/// Returns the blocks of commands in a section of a page.
fn blocks(page: &str, heading: &str) -> Result<Vec<String>> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page))?;
    let section = text.split("\n## ").find(|section| section.starts_with(heading));
    let blocks = section.with_context(|| format!("{page} has no section {heading:?}"))?.split("```console\n").skip(1);
    Ok(blocks.filter_map(|block| block.split("```").next()).map(str::to_owned).collect())
}

/// Runs the commands of root in these blocks. The commands of a user (`$`) build the programs.
fn follow(machines: &[Machine], blocks: &[String]) -> Result<()> {
    let mut token = String::new();
    for line in blocks.iter().flat_map(|block| block.lines()).filter(|line| !line.starts_with("$ ")) {
        let (prompt, command) = line.split_once("# ").with_context(|| format!("no prompt in {line:?}"))?;
        let command = command.replace("PTN1-…", &token);
        for (index, machine) in machines.iter().enumerate() {
            if prompt.is_empty() || prompt == format!("host{}", index + 1) {
                let run = || machine.run(&command);
                let output = if command.contains(REPEAT) { wait_for(&command, README_LIMIT, run)? } else { run()? };
                println!("{prompt}# {command}\n{output}");
                token = output.split_whitespace().find(|word| word.starts_with("PTN1-")).map_or(token, str::to_owned);
            }
        }
    }
    Ok(())
}

/// Checks that the daemon works under the limits of its unit, and that only the group `pontoon` can use the socket.
fn check_service(machine: &Machine) -> Result<()> {
    machine.run("pontoon doctor")?;
    let log = machine.run("journalctl --unit pontoond --output cat")?;
    ensure!(!log.contains("ERROR"), "{log}");
    let status = machine.run("cat /proc/$(systemctl show --property MainPID --value pontoond)/status")?;
    ensure!(status.contains("NoNewPrivs:\t1") && status.contains("Seccomp:\t2"), "{status}");
    let user =
        |group: &str| format!("HOME=/ setpriv --reuid nobody --regid {group} --clear-groups pontoon status -o json");
    machine.run(&user("pontoon"))?;
    fails_with(machine.run(&user("nogroup")), "DAEMON_DENIED")?;
    ping_discovery(machine)
}

/// Checks that systemd has the discovery socket, and that the daemon answers there.
fn ping_discovery(machine: &Machine) -> Result<()> {
    machine.run("systemctl is-active pontoond-discovery.socket")?;

    let mut stream = UnixStream::connect(machine.path(DISCOVERY))?;
    stream.set_read_timeout(Some(README_LIMIT))?;
    stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n")?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}

/// Checks that `doctor` accepts a mount of the discovery socket after an upgrade, and finds the mount dead after a stop
/// of the socket's unit.
fn doctor_finds_a_dead_mount(machine: &Machine) -> Result<()> {
    let healthy = "pontoon status --wait; pontoon doctor -o json | grep 'and has 1 mount'";
    machine.run(healthy)?;

    machine.run("systemctl stop pontoond pontoond-docker.socket; systemctl start pontoond; pontoon status --wait")?;
    let output = machine.run("! pontoon doctor -o json")?;
    ensure!(output.contains("proxy has a dead mount") && output.contains("docker restart proxy"), "{output}");

    machine.run(&format!("docker restart --time 0 proxy; {healthy}; docker rm --force proxy")).map(drop)
}

/// Lets `install` put a newer package on the hosts, and checks that each daemon restarts once and that the sockets stay
/// open.
fn upgrade(machines: &[Machine], install: impl FnOnce() -> Result<()>) -> Result<()> {
    let sockets = format!("/run/docker/plugins/pontoon.sock {DISCOVERY}");
    let state = format!("stat --format %i {sockets}; systemctl show --property NRestarts pontoond");
    let states = || machines.iter().map(|machine| machine.run(&state)).collect::<Result<Vec<_>>>();

    let before = states()?;
    install()?;
    ensure!(states()? == before, "a socket was closed, or a daemon has crashed");

    for machine in machines {
        ping_discovery(machine)?;
        wait_for("the second start in the journal", README_LIMIT, || {
            let starts = machine.run("journalctl --unit pontoond --output cat --grep 'pontoond starts' | wc -l")?;
            ensure!(starts.trim() == "2", "the daemon has started {} times", starts.trim());
            Ok(())
        })?;
    }
    Ok(())
}

/// Follows docs/guides/upgrade.md, and checks that each host has the next release.
fn follow_the_upgrade_guide(machines: &[Machine]) -> Result<()> {
    machines.iter().try_for_each(|machine| machine.run(NEXT_RELEASE).map(drop))?;

    for heading in ["Prepare", "Upgrade", "Check"] {
        follow(machines, &blocks("docs/guides/upgrade.md", heading)?)?;
    }

    machines.iter().try_for_each(|machine| machine.run("dpkg --status pontoon | grep -x 'Version: 999'").map(drop))
}

/// Upgrades a host that the cluster has admitted, and that still waits for the state. Then purges the package.
fn upgrade_during_join(member: &Machine, newcomer: &Machine) -> Result<()> {
    let output = member.run("pontoon token create")?;
    let token = output.split_whitespace().find(|word| word.starts_with("PTN1-")).context("no token")?;
    // Only the first connection passes, with which the member checks the newcomer's address.
    newcomer.run(&format!(
        "dpkg --install /release/pontoon_*.deb
        nft 'add table ip hold; add chain ip hold calls {{ type filter hook input priority 0; }}'
        nft add rule ip hold calls tcp dport 7300 tcp flags syn limit rate over 1/hour burst 1 packets drop
        systemd-run --unit join pontoon join {token}"
    ))?;
    wait_for("the admission", README_LIMIT, || newcomer.run("test -d /var/lib/pontoon/store"))?;
    newcomer.run("systemctl is-active join; dpkg --install /release/next.deb; nft delete table ip hold")?;
    wait_for("the cluster's network", README_LIMIT, || newcomer.run("docker network inspect my-overlay"))?;
    newcomer.run("pontoon status --wait; apt-get purge -y pontoon").map(drop)
}

/// Installs the RPM package, checks the service, and removes the package again. `rpm` does not know Debian's packages,
/// and so cannot check the dependencies.
fn try_rpm(machine: &Machine) -> Result<()> {
    // Debian 12's `rpm` works only with this option, and Debian 13's `rpm` does not know the option.
    let rpm = "rpm $(rpm --force-debian --version >/dev/null 2>&1 && echo --force-debian || true)";
    machine.run(&format!("{rpm} --install --nodeps /release/*.rpm; systemctl start pontoond"))?;
    check_service(machine)?;
    links::plugins_answer(machine, "/usr")?;
    let removed = "! systemctl is-active pontoond && ! test -e /usr/bin/pontoond && ! test -L /opt/cni/bin/pontoon";
    machine.run(&format!("{rpm} --erase pontoon && {removed}")).map(drop)
}

/// Installs and upgrades the tarball on a host without a package manager. Then installs the package beside it.
fn try_tarball(machine: &Machine) -> Result<()> {
    let install = "PONTOON_FROM=https://mirror.example/pontoon sh </release/install.sh";
    let output = machine.run("! sh </release/install.sh 2>&1")?;
    ensure!(output.contains("set PONTOON_FROM"), "{output}");
    machine.run("mv /usr/bin/apt-get /release")?;
    let output = machine.run(&format!("unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; {install}'"))?;
    ensure!(output.contains("does not run systemd"), "{output}");
    let process = || machine.run(&format!("{install}; systemctl show --property MainPID pontoond"));
    ensure!(process()? != process()?, "the upgrade has not restarted the daemon");
    links::plugins_answer(machine, "/usr/local")?;
    let output = machine.run("dpkg --install /release/next.deb 2>&1")?;
    ensure!(output.contains("another Pontoon"), "{output}");
    Ok(())
}

/// Upgrades on a full disk, and with a stopped daemon while Docker has a request. Purges while a container runs.
fn bad_days(machine: &Machine) -> Result<()> {
    let full = "mount -t tmpfs -o size=4k tmpfs /usr/share/doc/pontoon; ! dpkg --install /release/next.deb 2>&1";
    let output = machine.run(&format!("unshare --mount sh -ec '{full}'; pontoon status --wait; dpkg --audit"))?;
    ensure!(output.contains("No space left"), "{output}");
    machine.run("systemctl stop pontoond; dpkg --install /release/next.deb; pontoon status --wait")?;
    machine.run(
        "systemctl stop pontoond; dpkg --unpack /release/next.deb
        docker network create -d pontoon --ipam-driver pontoon meanwhile; dpkg --configure pontoon",
    )?;
    machine.run("apt-get purge -y pontoon; docker exec web true").map(drop)
}

/// Returns the files, users and kernel objects of Pontoon on a host.
fn leftovers(lab: &Lab, machine: &Machine, host: usize) -> Result<String> {
    let files = machine.run(
        "find / -xdev -path /release -prune -o -name '*pontoon*' -print
        ls -d /run/pontoon /run/pontoon-discovery /run/netns/pontoon /run/docker/plugins/pontoon.sock 2>/dev/null || true
        getent group pontoon || true
        docker network ls --quiet --filter driver=pontoon",
    )?;
    let host = &lab.hosts()[host].netns;
    let links = host.run("ip", &["-brief", "link"])?;
    let rules = host.run("nft", &["list", "ruleset"])?;
    let ours = links.lines().chain(rules.lines()).filter(|line| line.contains("pontoon"));
    Ok(files + &ours.collect::<String>())
}

/// Follows README.md, and starts the container `db` on the second host. Returns the address of `db`.
fn install(machines: &[Machine]) -> Result<IpAddr> {
    let readme = blocks("README.md", README_SECTION)?;
    let manual = blocks("docs/install.md", "With packages")?;
    ensure!(manual.first() == readme.first(), "docs/install.md has other commands than README.md");

    let start = Instant::now();
    follow(machines, &readme)?;
    let took = start.elapsed();
    println!("the commands of README.md took {took:?}");
    bench_bound(took, README_LIMIT);
    machines.iter().try_for_each(check_service)?;
    links::plugins_answer(&machines[0], "/usr")?;

    machines[1].run("docker run --detach --net my-overlay --name db busybox")?;
    let address = "docker inspect --format '{{(index .NetworkSettings.Networks \"my-overlay\").IPAddress}}' db";
    Ok(machines[1].run(address)?.trim().parse()?)
}

/// Follows README.md on two hosts, then upgrades and removes the package while a container pings the other host.
/// `afterwards` gets the first host with the package, and the second host without.
fn life_of_a_package(suite: &str, afterwards: fn(&Lab, &[Machine]) -> Result<()>) -> Result<()> {
    let lab = Lab::new(2)?;
    let release = built("1")?;
    let machines = lab.hosts().iter().map(|host| Machine::boot(&lab, host, suite)).collect::<Result<Vec<_>>>()?;
    machines.iter().try_for_each(|machine| prepare(machine, &release))?;
    let address = install(&machines)?;
    let web = machines[0].container("web")?;
    let ping = |name: &str| Pinger::start(&web, address, lab.dir().join(name));

    machines[1].run(&format!("docker run --detach --name proxy -v {DISCOVERY}:/var/run/docker.sock busybox"))?;
    let pinger = ping("upgrade")?;
    upgrade(&machines, || follow_the_upgrade_guide(&machines))?;
    pinger.lost_nothing(100)?;
    doctor_finds_a_dead_mount(&machines[1])?;

    let pinger = ping("removal")?;
    machines[1].run("apt-get remove -y pontoon")?;
    pinger.lost_nothing(100)?;
    // The new daemon continues in the same cluster. Without a daemon, Docker needs a long time to remove a container.
    machines[1].run("apt-get install -y /release/next.deb; docker rm --force db; apt-get purge -y pontoon")?;
    let left = leftovers(&lab, &machines[1], 1)?;
    ensure!(left.is_empty(), "{left}");
    let nodes = machines[0].run("pontoon node ls --quiet")?;
    ensure!(nodes.lines().count() == 1, "the other host is still in the cluster: {nodes}");
    afterwards(&lab, &machines)
}

fn other_formats_and_bad_days(lab: &Lab, machines: &[Machine]) -> Result<()> {
    upgrade_during_join(&machines[0], &machines[1])?;
    try_rpm(&machines[1])?;
    try_tarball(&machines[1])?;
    bad_days(&machines[0])?;
    machines[0].run("rm -r /var/backups/pontoon").context("the purge must keep the backup of the upgrade guide")?;

    // Docker cannot remove a network that has a container.
    let (left, network) = (leftovers(lab, &machines[0], 0)?, machines[0].run("docker network ls -qf name=my-overlay")?);
    ensure!(left == network, "{left}");
    Ok(())
}

#[test]
fn packages_work_on_debian_13() -> Result<()> {
    life_of_a_package("trixie", |_, _| Ok(()))
}

#[test]
fn packages_survive_bad_days_on_debian_13_before_release() -> Result<()> {
    life_of_a_package("trixie", other_formats_and_bad_days)
}

/// Installs Pontoon on two hosts as a section of docs/install.md says, and connects the hosts as README.md says. `build`
/// stands for the user's commands in the section. Then calls `check`.
fn without_a_package(
    section: &str,
    build: impl Fn(&Machine) -> Result<()>,
    check: impl Fn(&[Machine]) -> Result<()>,
) -> Result<()> {
    let lab = Lab::new(2)?;
    let machines = lab.hosts().iter().map(|host| Machine::boot(&lab, host, "trixie")).collect::<Result<Vec<_>>>()?;
    machines.iter().try_for_each(|machine| load_images(machine).and_then(|()| build(machine)))?;
    follow(&machines, &blocks("docs/install.md", section)?)?;
    follow(&machines, &blocks("README.md", README_SECTION)?[1..])?;
    machines.iter().try_for_each(check_service)?;
    check(&machines)
}

/// Checks that the watchdog restarts a hung daemon, and leaves a daemon without a majority alone.
fn a_hung_daemon_is_restarted(machines: &[Machine]) -> Result<()> {
    let restarts = |host: usize| machines[host].run("systemctl show --property NRestarts --value pontoond");
    machines[0].run("kill -STOP $(systemctl show --property MainPID --value pontoond)")?;
    wait_for("the watchdog", README_LIMIT, || {
        ensure!(restarts(0)?.trim() == "1", "the daemon still hangs");
        machines[0].run("pontoon status --wait")
    })?;
    machines[0].run("journalctl --unit pontoond --grep 'Watchdog timeout'")?;
    ensure!(restarts(1)?.trim() == "0", "the daemon without a majority was restarted");
    Ok(())
}

/// Checks that the only vote stays at a restart of the daemon, and moves at a reboot of the host.
fn only_a_reboot_moves_the_vote(machines: &[Machine]) -> Result<()> {
    let votes = |host: usize| -> Result<bool> {
        let status: Value = serde_json::from_str(&machines[host].run("pontoon status -o json")?)?;
        let mut members = status["members"].as_array().context("no members")?.iter();
        Ok(members.any(|member| member["voter"] == true && member["node"]["name"] == format!("h{}", host + 1)))
    };
    machines[0].run("systemctl restart pontoond; pontoon status --wait")?;
    ensure!(votes(0)? && !votes(1)?, "a restart of the daemon has moved the vote");
    let log = machines[0].run("journalctl --unit pontoond --output cat")?;
    ensure!(!log.contains("systemctl does not say"), "{log}");
    // A reboot ends the first process of the host's namespaces, and no process starts again.
    machines[0].run("docker rm --force web; systemctl reboot")?;
    wait_for("the end of the host", README_LIMIT, || machines[0].has_ended().then_some(()).context("the host runs"))?;
    ensure!(votes(1)?, "the vote has not moved");
    machines[1].run("docker network create -d pontoon --ipam-driver pontoon meanwhile").map(drop)
}

fn copy_programs(machine: &Machine) -> Result<()> {
    let mut install = Command::new("install");
    install.args(["-D", "-t"]).arg(machine.path("usr/local/bin")).args([program("pontoond")?, program("pontoon")?]);
    ensure!(install.status()?.success(), "cannot copy the programs");
    Ok(())
}

#[test]
fn the_programs_of_cargo_install_connect_two_hosts_and_survive_a_hang_and_a_reboot() -> Result<()> {
    without_a_package("With cargo", copy_programs, |machines| {
        a_hung_daemon_is_restarted(machines)?;
        independence::of_a_stopped_engine_and_a_bad_configuration(&machines[1])?;
        only_a_reboot_moves_the_vote(machines)
    })
}

/// By default, systemd gives up after five starts.
fn the_unit_never_gives_up_and_may_bind_a_low_port(machine: &Machine) -> Result<()> {
    let configure =
        |line: &str| machine.run(&format!("mkdir -p /etc/pontoon && echo '{line}' >/etc/pontoon/pontoon.toml"));
    configure("no option")?;
    machine.run("systemctl restart --no-block pontoond")?;
    let limit = std::time::Duration::from_secs(40);
    wait_for("seven restarts", limit, || machine.run("test $(systemctl show -P NRestarts pontoond) -ge 7"))?;
    machine.run("ip address add 192.0.2.1/32 dev lo")?;
    configure("page = \"192.0.2.1:80\"")?;
    wait_for("the daemon", limit, || machine.run("pontoon status && ss -Hltn | grep 192.0.2.1:80")).map(drop)
}

#[test]
fn the_files_of_make_install_connect_two_hosts_before_release() -> Result<()> {
    let build = |machine: &Machine| {
        let mut make = Command::new("make");
        make.args(["-C", concat!(env!("CARGO_MANIFEST_DIR"), "/.."), "install"]).env("DESTDIR", machine.path(""));
        let output = make.env("BIN", program("pontoond")?.parent().context("no folder")?).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    without_a_package("From a clone", build, |machines| {
        links::plugins_answer(&machines[0], "/usr/local")?;
        the_unit_never_gives_up_and_may_bind_a_low_port(&machines[1])
    })
}

#[test]
fn make_install_refuses_a_prefix_that_would_break_the_unit() -> Result<()> {
    let folder = tempfile::tempdir()?;
    for prefix in ["~/.local", "relative", "/my p&x"] {
        let mut copy = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/copy.sh"));
        copy.arg(program("pontoond")?.parent().context("no folder")?).arg(prefix).arg(folder.path().join("root"));
        let output = copy.output()?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("PREFIX must be"), "{prefix}: {output:?}");
        ensure!(!output.status.success() && fs::read_dir(folder.path())?.next().is_none(), "{prefix} was installed");
    }
    Ok(())
}

#[test]
fn make_install_copies_nothing_to_a_full_disk_before_release() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = Disk::at(folder.path().join("root"), 1 << 20)?;

    let mut copy = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/copy.sh"));
    copy.arg(program("pontoond")?.parent().context("no folder")?).arg("/usr/local").arg(&disk.0);
    let output = copy.output()?;

    ensure!(String::from_utf8_lossy(&output.stderr).contains("Free some space"), "{output:?}");
    ensure!(!output.status.success() && !disk.0.join("usr").exists(), "a part was installed");
    Ok(())
}

/// `make test-packages` runs this test.
#[test]
fn packages_work_on_debian_12() -> Result<()> {
    life_of_a_package("bookworm", other_formats_and_bad_days)
}

/// `make test-packages` runs this test.
#[test]
fn packages_work_with_dnf() -> Result<()> {
    let lab = Lab::new(2)?;
    fs::write(lab.dir().join("nfpm.yaml"), BASE_SYSTEM)?;
    let mut nfpm = Command::new(setup_path("../tools/bin/nfpm"));
    ensure!(nfpm.args(["package", "--target", "base.rpm"]).current_dir(lab.dir()).status()?.success());
    let machines = lab.hosts().iter().map(|host| Machine::boot(&lab, host, "dnf")).collect::<Result<Vec<_>>>()?;
    for machine in &machines {
        prepare(machine, &built("1")?)?;
        fs::copy(lab.dir().join("base.rpm"), machine.path("release/base.rpm"))?;
        machine.run(LIKE_FEDORA)?;
    }
    let address = install(&machines)?;

    let pinger = Pinger::start(&machines[0].container("web")?, address, lab.dir().join("upgrade"))?;
    for machine in &machines {
        publish(machine, &built("2")?)?;
    }
    let script = "PONTOON_FROM=release sh </release/install.sh; systemctl is-enabled pontoond";
    upgrade(&machines, || machines.iter().try_for_each(|machine| machine.run(script).map(drop)))?;
    pinger.lost_nothing(100)?;

    let manual = include_str!("../../docs/install.md");
    let removal = manual.lines().filter_map(|line| line.strip_prefix("# ")).find(|line| line.contains("dnf remove"));
    machines[1].run("docker rm --force db")?;
    let is_gone = || machines[1].run("pontoon network inspect my-overlay -o json >/found && ! grep '\"db\"' /found");
    wait_for("the end of the endpoint", README_LIMIT, is_gone)?;
    machines[1].run(removal.context("docs/install.md has no removal")?)?;
    let left = leftovers(&lab, &machines[1], 1)?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}
