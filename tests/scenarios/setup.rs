//! `tests/setup.sh` never harms a machine. The machine is a host that has booted Debian, with a running Docker Engine in
//! `/usr/bin`, as Docker's own packages install it. The host has the real apt, and a small archive as its only source.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Lab, Machine};

/// All purposes of the script that install packages.
const PURPOSES: &str = "demo demo-docker test slow engines distributions kernels bench packages release check docs";

/// Moves the engine, and records the calls of the programs that change packages and services. `apt-get` records only
/// installations. `mmdebstrap` records its arguments and fails, because the host reaches no mirror.
const RECORD: &str = r#"mv /usr/sbin/dockerd /usr/bin
    record() { printf '#!/bin/sh\n%s\n' "$2" >/usr/local/bin/$1; chmod +x /usr/local/bin/$1; }
    record apt-get 'case " $* " in *" indextargets "* | *" update "*) exec /usr/bin/apt-get "$@" ;; esac; echo apt-get "$@" >>/calls'
    for name in systemctl service apt dpkg mmdebstrap; do record $name "echo $name \"\$@\" >>/calls; exit 1"; done"#;

/// Makes an archive that calls itself Debian, as the only source of apt. Its `iputils-ping` conflicts with the engine.
const ARCHIVE: &str = r#"mkdir -p /package/DEBIAN /archive/dists/trixie/main/binary-amd64
    printf 'Package: iputils-ping\nVersion: 1\nArchitecture: amd64\nConflicts: docker.io\nMaintainer: -\nDescription: -\n' \
        >/package/DEBIAN/control
    dpkg-deb --build /package /archive/ping.deb
    cd /archive/dists/trixie
    list=main/binary-amd64/Packages
    digest() { sha256sum <$1 | cut -d' ' -f1; }
    { cat /package/DEBIAN/control; echo Filename: ping.deb
      echo Size: $(wc -c </archive/ping.deb); echo SHA256: $(digest /archive/ping.deb); } >$list
    printf 'Origin: Debian\nLabel: Debian\nSuite: trixie\nDate: %s\nComponents: main\nArchitectures: amd64\nSHA256:\n %s %s %s\n' \
        "$(date -Ru)" $(digest $list) $(wc -c <$list) $list >Release
    rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/*_*
    echo 'deb [trusted=yes] copy:/archive trixie main' >/etc/apt/sources.list"#;

/// Prints the state of the engine and of all packages.
const STATE: &str = "/usr/bin/systemctl show --property MainPID,ActiveState,UnitFileState docker containerd
    dpkg-query --show; ls /usr/sbin";

/// Runs a scenario on a host that has the scripts in `/pontoon`. Checks that engine and packages stay as they are.
fn on_a_host(prepare: &str, scenario: impl FnOnce(&Machine) -> Result<()>) -> Result<()> {
    let lab = Lab::new(1)?;
    let machine = Machine::boot(&lab, &lab.hosts()[0], "trixie")?;
    let tests = machine.path("pontoon/tests");
    fs::create_dir_all(&tests)?;
    let files = ["setup.sh", "setup", "as-root.sh"].map(|name| Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
    ensure!(Command::new("cp").arg("-r").args(files).arg(tests).status()?.success(), "cannot copy the scripts");
    machine.run(ARCHIVE)?;
    machine.run(prepare)?;
    let before = machine.run(STATE)?;
    ensure!(before.contains("ActiveState=active") && before.contains("UnitFileState=enabled"), "{before}");
    scenario(&machine)?;
    ensure!(machine.run(STATE)? == before, "the set-up has changed the engine or a package");
    Ok(())
}

/// Runs the script, and returns its output and its exit code.
fn setup(machine: &Machine, environment: &str, purpose: &str) -> Result<String> {
    machine.run(&format!("{environment} /pontoon/tests/setup.sh {purpose} 2>&1 && echo exit 0 || echo exit $?"))
}

#[test]
fn it_asks_for_no_engine_and_touches_no_service() -> Result<()> {
    on_a_host(RECORD, |machine| {
        for purpose in PURPOSES.split(' ') {
            let output = setup(machine, ": >/calls;", purpose)?;
            let calls = fs::read_to_string(machine.path("calls"))?;
            let (installs, others): (Vec<_>, Vec<_>) = calls.lines().partition(|call| call.starts_with("apt-get"));
            ensure!(installs.len() == 1, "{purpose}: {calls}{output}");
            ensure!(others.iter().all(|call| call.starts_with("mmdebstrap")), "{purpose}: {calls}");
            let packages = installs[0].split_once(" install ").map_or("", |(_, rest)| rest);
            for package in packages.split(' ').filter(|word| !word.starts_with('-')) {
                let is_engine = ["docker", "containerd", "runc", "moby"].iter().any(|name| package.contains(name));
                ensure!(!is_engine && !package.is_empty(), "{purpose}: {calls}");
                ensure!(output.lines().take(1).any(|line| line.contains(package)), "{package} is unnamed: {output}");
            }
        }
        Ok(())
    })
}

#[test]
fn it_removes_no_package_that_conflicts() -> Result<()> {
    on_a_host("", |machine| {
        let output = setup(machine, "ln -sf true /usr/bin/sysctl;", "demo")?;
        ensure!(output.contains("remove is disabled") && output.contains("try again: ping\nexit 1"), "{output}");
        Ok(())
    })
}

#[test]
fn the_mirror_is_the_machines_or_that_of_the_variable() -> Result<()> {
    on_a_host(RECORD, |machine| {
        for (environment, mirror) in [("", "copy:/archive"), ("PONTOON_DEBIAN_MIRROR=file:/other/", "file:/other")] {
            let output = setup(machine, environment, "demo-docker")?;
            let calls = fs::read_to_string(machine.path("calls"))?;
            ensure!(calls.ends_with(&format!(".making {mirror}\n")), "{calls}{output}");
        }
        let output = setup(machine, ": >/etc/apt/sources.list;", "demo-docker")?;
        ensure!(output.contains("set PONTOON_DEBIAN_MIRROR") && output.ends_with("exit 1\n"), "{output}");
        Ok(())
    })
}

#[test]
fn without_apt_it_says_what_to_install() -> Result<()> {
    on_a_host("rm /usr/bin/apt-get", |machine| {
        let output = setup(machine, "", "demo-docker")?;
        ensure!(output.contains("please install") && output.contains(" mmdebstrap"), "{output}");
        ensure!(output.ends_with("exit 1\n"), "{output}");
        Ok(())
    })
}

#[test]
fn under_sudo_without_cargo_it_writes_nothing_into_the_checkout() -> Result<()> {
    on_a_host("chown -R nobody /pontoon", |machine| {
        let output = setup(machine, "SUDO_UID=65534", "demo-docker")?;
        ensure!(output.contains("without sudo") && !machine.path("pontoon/target").exists(), "{output}");
        Ok(())
    })
}

#[test]
fn cleaning_the_cache_keeps_the_users_files() -> Result<()> {
    on_a_host("mkdir -p /mine/old/thesis /mine/engines/trixie-0123456789ab", |machine| {
        let output = setup(machine, "PONTOON_CACHE=/mine", "clean")?;
        let left = machine.run("find /mine")?;
        ensure!(left == "/mine\n/mine/old\n/mine/old/thesis\n", "{left}{output}");
        Ok(())
    })
}
