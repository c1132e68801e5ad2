//! A printed command is safe to paste.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, program, run_with};
use serde_json::Value;

/// Runs a line in a shell of the first host, as an administrator who pastes the line.
fn paste(cluster: &Cluster, line: &str) -> Result<String> {
    let folder = cluster.file("shell");
    if !folder.exists() {
        fs::create_dir(&folder)?;
        symlink(program("pontoon")?, folder.join("pontoon"))?;
    }

    let host = &cluster.hosts()[0];
    let socket = cluster.file(&host.name).join("pontoon.sock");
    let mut shell = host.netns.command("sh");
    shell.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", folder.display()));
    shell.env("PONTOON_HOST", format!("unix://{}", socket.display()));
    let output = shell.current_dir(&folder).args(["-ec", line]).output()?;

    ensure!(fs::read_dir(&folder)?.count() == 1, "`{line}` has created a file");
    ensure!(output.status.success(), "`{line}`: {output:?}");
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Returns the commands of doctor's cure for a chain. `None`: doctor has no finding about the chain.
fn cure_for(cluster: &Cluster, chain: &str) -> Result<Option<String>> {
    let answer: Value = cluster.cli(0).run("doctor")?;
    let findings = answer["findings"].as_array().context("no findings")?;
    let Some(finding) = findings.iter().find(|finding| finding["subject"] == chain) else { return Ok(None) };

    let (_, commands) = finding["cure"].as_str().and_then(|cure| cure.split_once(": ")).context("no command")?;
    Ok(Some(commands.to_owned()))
}

#[test]
fn a_command_from_status_works_for_any_name_and_runs_nothing_else() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;

        for name in ["q$(touch x)", "it's  `touch x`; \\ >y", "--help", "a\u{200b}b"] {
            let mut create = cluster.cli(0).command("network create --label pontoon.policy=audit")?;
            let created = create.args(["--", name]).output()?;
            ensure!(created.status.success(), "{created:?}");

            let status = paste(cluster, "pontoon status")?;
            let advice = status.lines().find_map(|line| line.split_once("end with "));
            let (_, command) = advice.with_context(|| format!("no advice: {status}"))?;
            paste(cluster, command)?;

            let inspected = cluster.cli(0).command("network inspect")?.args(["--", name]).output()?;
            let answer: Value = serde_json::from_slice(&inspected.stdout)?;
            ensure!(answer["network"]["labels"]["pontoon.policy"] == "enforce", "after `{command}`: {answer}");
        }
        Ok(())
    })
}

#[test]
fn iptables_reads_its_tables_after_the_cure_for_a_closed_forward_chain() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;

        // Doctor examines the chains for IPv6 only if a container needs them.
        cluster.cli(0).run("network create app --ipv6")?;
        let _container = cluster.attached(0, "web", "app")?;

        for (tool, family, table) in
            [("iptables", "ip", "filter"), ("ip6tables", "ip6", "filter"), ("iptables", "ip", "mangle")]
        {
            let own_rule = "-A INPUT -p tcp -m tcp --dport 23 -j DROP";
            paste(cluster, &format!("{tool} -t {table} -P FORWARD DROP; {tool} -t {table} {own_rule}"))?;

            let chain = format!("{family} {table} FORWARD");
            let cure = cure_for(cluster, &chain)?.with_context(|| format!("doctor does not name {chain}"))?;
            paste(cluster, &cure)?;

            for listing in [format!("{tool}-save"), format!("{tool} -t {table} -S")] {
                let rules = paste(cluster, &listing)?;
                let is_whole = rules.contains(own_rule) && rules.contains("-A FORWARD -o pontoon_gw -m conntrack");
                ensure!(is_whole, "`{listing}` after `{cure}`: {rules}");
            }
            ensure!(cure_for(cluster, &chain)?.is_none(), "`{cure}` has not opened {chain}");
        }
        Ok(())
    })
}
