//! The exception from needrestart's restarts, which would lock a locked cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Reads a file of `conf.d` as needrestart does, and prints the units that stay running.
const SPARED: &str = r#"
my %nrconf = (override_rc => { qr(^docker) => 0 });
eval do { local $/; open my $file, '<', shift or die $!; <$file> };
die $@ if $@;
for my $unit (@ARGV) { print "$unit " if grep { $unit =~ /$_/ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}} }
"#;

#[test]
fn the_deb_keeps_needrestart_from_restarting_the_daemon() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let contents = fs::read_to_string(root.join("packaging/nfpm.yaml"))?;
    let line = contents.lines().find(|line| line.contains("dst: /etc/needrestart/conf.d/")).context("no file")?;
    let source = line.split([' ', ',']).find(|word| word.starts_with("packaging/")).context("no source")?;

    let units = ["docker.service", "pontoond.service", "nginx.service"];
    let output = Command::new("perl").args(["-e", SPARED]).arg(root.join(source)).args(units).output()?;
    ensure!(output.stdout == b"docker.service pontoond.service ", "{output:?}");
    Ok(())
}
