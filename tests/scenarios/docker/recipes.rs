//! The tutorial, the guides and the recipes of the documentation. The scenarios read the pages, write the files and run
//! the commands.

mod consul;
mod guides;
mod output;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, DaemonOptions, EngineKind, OUTSIDE, Options, run_with, setup_path};
use pontoon_tests::wait_for;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{knows_the_engines, site};

/// Time limit for a command that the reader repeats.
const OUTPUT: Duration = Duration::from_secs(60);

/// Path of the working folder on each host, which has its own `/run`. A project without `name` needs one path on all hosts.
const HOME: &str = "/run/media/reader";

/// Start of the comment with which a page tells the reader to wait. Every other command runs once.
pub(crate) const REPEAT: &str = "  # repeat until ";

/// Part of a page for the reader to carry out.
#[derive(Debug, PartialEq)]
enum Step {
    /// A file for one host (from 0), or for all hosts. The first line of the text names the file.
    File { host: Option<usize>, path: PathBuf, text: String },
    /// A command on a host (from 0), with its output on the page.
    Command { host: usize, line: String, output: String },
}

/// Returns the steps of a page.
fn steps(page: &str) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        let indent = line.len() - line.trim_start().len();
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block: Vec<&str> = block.map(|line| line.get(indent..).unwrap_or_default()).collect();
        if language == "console" {
            steps.extend(commands(&block)?);
        } else if let Some((path, host)) = block.first().and_then(|title| title.strip_prefix("# ")?.split_once(" on "))
        {
            let host = if host == "all hosts" { None } else { Some(host_number(host)?) };
            steps.push(Step::File { host, path: path.into(), text: block.join("\n") + "\n" });
        }
    }
    Ok(steps)
}

/// Returns the commands of a block with the prompts `host1# `, `host2# `, …
fn commands(block: &[&str]) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for text in block {
        if let Some((host, line)) = text.split_once("# ").filter(|(host, _)| host.starts_with("host")) {
            steps.push(Step::Command { host: host_number(host)?, line: line.to_owned(), output: String::new() });
        } else if let Some(Step::Command { output, .. }) = steps.last_mut() {
            output.push_str(text);
            output.push('\n');
        }
    }
    Ok(steps)
}

/// Returns the index of a host from its name on the pages.
fn host_number(name: &str) -> Result<usize> {
    let number = name.strip_prefix("host").and_then(|number| number.parse::<usize>().ok());
    number.and_then(|number| number.checked_sub(1)).with_context(|| format!("{name} is no host"))
}

/// A cluster whose administrator follows a page.
pub(crate) struct Reader<'a> {
    cluster: &'a Cluster,
    /// Latest join token in an output.
    token: String,
}

impl<'a> Reader<'a> {
    /// Gives each host a working folder, and the name that the host has on the pages.
    pub(crate) fn new(cluster: &'a Cluster) -> Result<Self> {
        let reader = Self::resume(cluster);

        for host in 0..cluster.hosts().len() {
            fs::create_dir(reader.folder(host))?;
            reader.run(host, &format!("hostname host{}", host + 1))?;
        }

        Ok(reader)
    }

    /// Continues in the folders of an earlier reader, which had to end for a host's power cut or boot.
    fn resume(cluster: &'a Cluster) -> Self {
        Self { cluster, token: String::new() }
    }

    /// Creates the cluster that the recipes assume. Unlike in [`Cluster::form`], the nodes get the names of the pages.
    pub(crate) fn form_cluster(&mut self) -> Result<()> {
        let hosts = self.cluster.hosts();
        self.command(0, &format!("pontoon init --advertise {} --token-uses {}", hosts[0].address, hosts.len()), "…")?;
        for host in 1..hosts.len() {
            self.command(host, "pontoon join PTN1-…", "…")?;
        }

        self.cluster.wait_all_ready()?;
        knows_the_engines(self.cluster)
    }

    /// Returns a host's working folder.
    pub(crate) fn folder(&self, host: usize) -> PathBuf {
        self.cluster.file(&format!("reader-{}", host + 1))
    }

    /// Carries out all steps of a text.
    pub(crate) fn follow(&mut self, text: &str) -> Result<()> {
        let steps = steps(text)?;
        ensure!(!steps.is_empty(), "the text has no steps");

        steps.iter().try_for_each(|step| self.carry_out(step))
    }

    fn carry_out(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::File { host, path, text } => {
                let mut hosts = host.map_or(0..self.cluster.hosts().len(), |host| host..host + 1);
                hosts.try_for_each(|host| write(&self.folder(host).join(path), text))
            }
            Step::Command { host, line, output } => {
                self.command(*host, line, output).with_context(|| format!("host{}# {line}", host + 1))
            }
        }
    }

    /// Runs a command of a page, and compares the standard output with the page.
    fn command(&mut self, host: usize, line: &str, expected: &str) -> Result<()> {
        let typed = line.replace("PTN1-…", &self.token);
        let attempt = || {
            let found = self.run(host, &typed)?;
            ensure!(output::matches(expected, &found), "the page has\n{expected}but the output is\n{found}");
            Ok(found)
        };

        let found = if line.contains(REPEAT) { wait_for("the output", OUTPUT, attempt)? } else { attempt()? };
        print!("host{}# {line}\n{found}", host + 1);

        if let Some(token) = found.split_whitespace().find(|word| word.starts_with("PTN1-")) {
            token.clone_into(&mut self.token);
        }
        Ok(())
    }

    /// Runs a command in the host's working folder, and returns the standard output.
    fn run(&self, host: usize, line: &str) -> Result<String> {
        let mut shell = self.cluster.shell(host)?;
        let enter = format!("mkdir -p /run/media && ln -sfn {} {HOME} && cd {HOME}", self.folder(host).display());
        let output = shell.args(["-c", &format!("{enter} && {line}")]).output()?;
        let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        ensure!(output.status.success(), "{}: {stderr}", output.status);
        Ok(stdout)
    }
}

pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file without a folder")?)?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Entry of `manifest.json` in an archive for `docker load`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: String,
    repo_tags: Vec<String>,
    layers: Vec<String>,
}

/// Writes an archive with busybox and the images that a text names. An engine needs seconds to load all images.
fn images_of(cluster: &Cluster, text: &str) -> Result<PathBuf> {
    let all = setup_path("recipes.tar");
    let folder = cluster.file("images");
    fs::create_dir(&folder)?;
    let tar = |args: &[&str], archive: &Path, members: &[&str]| {
        let status = Command::new("tar").args(args).arg(archive).args(members).current_dir(&folder).status()?;
        ensure!(status.success(), "tar failed on {}: run tests/setup.sh slow", archive.display());
        Ok(())
    };
    tar(&["--wildcards", "-xf"], &all, &["*.json"])?;

    let manifest = folder.join("manifest.json");
    let mut images: Vec<Image> = serde_json::from_slice(&fs::read(&manifest)?)?;
    let is_named = |tag: &String| tag.split(':').next().is_some_and(|name| name == "busybox" || text.contains(name));
    images.retain(|image| image.repo_tags.iter().any(is_named));
    let layers: BTreeSet<String> = images.iter().flat_map(|image| image.layers.clone()).collect();
    fs::write(manifest, serde_json::to_vec(&images)?)?;

    let archive = cluster.file("images.tar");
    tar(&["-xf"], &all, &layers.iter().map(String::as_str).collect::<Vec<_>>())?;
    tar(&["-cf"], &archive, &["."])?;
    Ok(archive)
}

/// Loads an archive of images into a host's engine.
pub(crate) fn load_images(cluster: &Cluster, host: usize, archive: &Path) -> Result<()> {
    let images = File::open(archive).with_context(|| format!("no {}: run tests/setup.sh slow", archive.display()))?;
    let loaded = cluster.engine(host).docker_command(&["load", "--quiet"]).stdin(images).output()?;
    ensure!(loaded.status.success(), "{}", String::from_utf8_lossy(&loaded.stderr));
    Ok(())
}

/// Loads an archive of images into a host's engine, and installs the newest Compose.
fn prepare(cluster: &Cluster, host: usize, images: &Path) -> Result<()> {
    load_images(cluster, host, images)?;

    let compose = ComposeVersion::Newest.command()?;
    let words = [compose.get_program()].into_iter().chain(compose.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    let plugin = cluster.engine(host).socket().with_file_name("cli").join("cli-plugins/docker-compose");
    write(&plugin, &format!("#!/bin/sh\nexec {} \"$@\"\n", words.join(" ")))?;
    fs::set_permissions(&plugin, fs::Permissions::from_mode(0o755))?;
    Ok(())
}

pub(crate) fn read(page: &str) -> Result<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("docs");
    fs::read_to_string(docs.join(page)).with_context(|| format!("cannot read docs/{page}"))
}

/// Returns the section of a platform in docs/recipes/platforms.md.
fn platform(name: &str) -> Result<String> {
    let page = read("recipes/platforms.md")?;
    let section = page.split("\n## ").find(|section| section.starts_with(name));
    section.map(str::to_owned).with_context(|| format!("docs/recipes/platforms.md has no section {name}"))
}

/// Runs a scenario on hosts that have the images that a text names, and are in no cluster yet.
pub(crate) fn on_hosts(hosts: usize, text: &str, scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let args = vec!["--metrics".to_owned(), "0.0.0.0:7302".to_owned()];
    let daemon = DaemonOptions { args, ..DaemonOptions::default() };
    let options = Options { hosts, engines: vec![EngineKind::NEWEST; hosts], daemon, ..Options::default() };
    run_with(options, |cluster| {
        let images = images_of(cluster, text)?;
        (0..hosts).try_for_each(|host| prepare(cluster, host, &images))?;
        scenario(cluster)
    })
}

/// Follows pages on as many hosts as the pages name. A page or the function creates the cluster.
fn follow(pages: &[&str], then: impl FnOnce(&mut Reader<'_>) -> Result<()>) -> Result<()> {
    let text = pages.iter().copied().map(read).collect::<Result<String>>()?;
    let hosts = if text.contains("host3# ") { 3 } else { 2 };
    on_hosts(hosts, &text, |cluster| {
        let mut reader = Reader::new(cluster)?;
        if !text.contains("pontoon init") {
            reader.form_cluster()?;
        }

        reader.follow(&text)?;
        then(&mut reader)
    })
}

#[test]
fn keepalived_and_mdns_before_release() -> Result<()> {
    follow(&["recipes/keepalived.md", "recipes/mdns.md", "recipes/lan-address.md"], |reader| {
        // The page has no client in the LAN.
        let shared = "192.168.140.250:8080".parse()?;
        let client = reader.cluster.router().enter(|| Ok(TcpStream::connect_timeout(&shared, OUTPUT)?))?;
        ensure!(io::read_to_string(client)? == "hello\n");
        Ok(())
    })
}

#[test]
fn over_an_existing_vpn() -> Result<()> {
    let text = read("recipes/vpn.md")?;
    on_hosts(2, &text, |cluster| {
        let [first, second] = [0, 1].map(|host| &cluster.hosts()[host].netns);
        first.ip(&format!("link add tailscale0 type veth peer name tailscale0 netns {}", second.name()))?;
        for (host, number) in [(first, 1), (second, 2)] {
            host.ip("link set tailscale0 mtu 1280 up")?;
            host.ip(&format!("addr add 100.100.0.{number}/32 dev tailscale0"))?;
            host.ip("route add 100.64.0.0/10 dev tailscale0 table 52")?;
            host.ip("rule add lookup 52")?;
        }

        cluster.drop_between(&[(0, 1), (1, 0)])?;
        Reader::new(cluster)?.follow(&text)
    })
}

#[test]
fn nginx_in_front_of_other_hosts_before_release() -> Result<()> {
    follow(&["recipes/proxy.md"], |_| Ok(()))
}

#[test]
fn a_policy_from_audit_to_enforce() -> Result<()> {
    follow(&["recipes/policy.md"], |_| Ok(()))
}

#[test]
fn valkey_cluster_before_release() -> Result<()> {
    follow(&["recipes/valkey.md"], |_| Ok(()))
}

/// Also sends the queries of the dashboard.
#[test]
fn prometheus_and_the_dashboard_before_release() -> Result<()> {
    follow(&["recipes/prometheus.md"], |reader| {
        let user = reader.run(0, "docker exec prometheus stat -c %U /proc/1")?;
        ensure!(user == "nobody\n", "Prometheus runs as {user}");

        let board: Value = serde_json::from_str(&read("grafana.json")?)?;
        let mut queries = Vec::new();
        expressions(&board, &mut queries);
        ensure!(queries.len() > 20, "{queries:?}");
        for query in queries {
            let query = query.replace("$job", "pontoon").replace("$__rate_interval", "1m");
            let url = format!("http://127.0.0.1:9090/api/v1/query?query={}", percent_encoded(&query));
            wait_for(&query, OUTPUT, || {
                let answer = reader.run(0, &format!("docker exec prometheus wget -qO- '{url}'"))?;
                let answer: Value = serde_json::from_str(&answer)?;
                ensure!(answer["data"]["result"].as_array().is_some_and(|result| !result.is_empty()), "{answer}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

/// Collects the queries of a dashboard.
fn expressions<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get("expr").and_then(Value::as_str));
            fields.values().for_each(|field| expressions(field, found));
        }
        Value::Array(items) => items.iter().for_each(|item| expressions(item, found)),
        _ => {}
    }
}

pub(crate) fn percent_encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Runs the Docker commands of Kamal, and the Compose file for Dokploy. Dokploy's hosts are in a Swarm.
#[test]
fn platforms_before_release() -> Result<()> {
    super::on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        let mut reader = Reader::new(cluster)?;
        let images = images_of(cluster, &(platform("Kamal")? + &platform("Dokploy")?))?;
        for host in [0, 1] {
            prepare(cluster, host, &images)?;
        }
        for name in ["Kamal", "Dokploy"] {
            reader.follow(&platform(name)?)?;
        }
        cluster.engine(0).refuses("network create kamal", &["network with name kamal already exists"])?;
        let run = |host: usize, name: &str| {
            let options = "--detach --restart unless-stopped --network kamal";
            cluster.engine(host).docker(&format!("run {options} --name {name} busybox sleep 1d"))
        };
        run(1, "shop-db")?;
        run(0, "shop-web-1f3a")?;
        let reaches = |container: &str, name: &str| {
            wait_for(name, OUTPUT, || cluster.engine(0).exec(container, &format!("ping -c 1 -W 1 {name}")))
        };
        reaches("shop-web-1f3a", "shop-db")?;

        cluster.engine(0).docker("run --detach --network shared --name client busybox sleep 1d")?;
        cluster.engine(1).docker("swarm init --advertise-addr 192.168.140.201")?;
        cluster.engine(1).docker("network create --driver overlay --attachable dokploy-network")?;
        // As Dokploy's proxy. Without a container, Docker 26.1 does not find the network for Compose.
        cluster.engine(1).docker("run --detach --network dokploy-network busybox sleep 1d")?;
        write(&reader.folder(1).join("compose.yaml"), compose_file(&platform("Dokploy")?)?)?;
        reader.run(1, "docker compose up --detach")?;
        reaches("client", "db")?;
        reader.run(1, "docker compose down").map(drop)
    })
}

/// Coolify's installer gives Docker the pool 10.0.0.0/8. Clouds have small MTUs, and a name server in that range.
#[test]
fn coolify_in_a_cloud_before_release() -> Result<()> {
    let as_installed = |cluster: &mut Cluster, host| {
        cluster.engine(host).set_name_servers(&[[10, 0, 0, 2].into()])?;
        cluster.engine_mut(host).args_mut().push("--default-address-pool=base=10.0.0.0/8,size=24".to_owned());
        site::narrow(cluster, host)
    };
    super::on_site(&[EngineKind::NEWEST; 2], as_installed, |cluster| {
        let resolver = site::name_server(cluster)?;
        let mut reader = Reader::new(cluster)?;
        let page = platform("Coolify")?;
        let images = images_of(cluster, &page)?;
        for host in [0, 1] {
            prepare(cluster, host, &images)?;
            write(&reader.folder(host).join("compose.yaml"), compose_file(&page)?)?;
        }
        reader.follow(&page)?;
        for (host, other) in [(0, 1), (1, 0)] {
            reader.run(host, "docker compose up --detach")?;
            cluster.engine(other).docker("run --detach --network shared --name client busybox sleep 1d")?;
            wait_for("db", OUTPUT, || cluster.engine(other).exec("client", "ping -c 1 -W 1 -s 3000 db"))?;
            cluster.engine(other).exec("client", &format!("ping -c 1 -W 2 -s 3000 {OUTSIDE}"))?;
            let _ = cluster.engine(other).exec("client", &format!("nslookup {host}.example.com"));
            ensure!(resolver.queries().join(" ").contains(&format!("{host}.example.com")), "no query arrived");
            crate::doctor::is_well(cluster, host)?;
            reader.run(host, "docker compose down")?;
        }
        Ok(())
    })
}

fn compose_file(page: &str) -> Result<&str> {
    Ok(page.split_once("```yaml\n").context("no Compose file")?.1.split("```").next().unwrap_or_default())
}

#[test]
fn pages_have_steps() -> Result<()> {
    let page = "text\n\n1. in a list:\n   ```yaml\n   # a/b.yaml on host2\n   x: 1\n   ```\n\n```console\n# make\n\
        host1# ls a\nb…\nhost3# pwd\n```\n```sh\nrm -r /\n```\n";
    let file = Step::File { host: Some(1), path: "a/b.yaml".into(), text: "# a/b.yaml on host2\nx: 1\n".into() };
    let command = |host, line: &str, output: &str| Step::Command { host, line: line.into(), output: output.into() };
    ensure!(steps(page)? == [file, command(0, "ls a", "b…\n"), command(2, "pwd", "")], "{:?}", steps(page)?);
    Ok(())
}
