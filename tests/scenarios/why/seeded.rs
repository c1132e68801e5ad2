//! A dropping rule at a random place, and the faults of a catalogue in a random order. A real client in the container
//! judges the verdict of `why`, which gets one try for a rule.
//!
//! `PONTOON_SEED` sets the first seed. `PONTOON_FAULT` selects the faults of the catalogue by parts of their names,
//! between commas.

mod catalogue;
mod planted;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, EnginesStart, IMAGE, LAN_INTERFACE, Netns, Options, run_with};
use pontoon_tests::wait_for;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::{PATIENCE, ask, sh, type_cure};
use crate::services::engines::TWO;
use crate::services::items;
use crate::services::oracle::hosts::{Admin, Firewall};

/// Names of the containers, by host. Each is the other's client.
const NAMES: [&str; 2] = ["left", "right"];
const HOOKS: [&str; 7] = ["ingress", "prerouting", "input", "forward", "output", "postrouting", "egress"];

/// A rule, and what the answer must say if the rule cuts the client off.
struct Fault {
    host: usize,
    /// `None`: the rule is one of ufw or firewalld.
    netns: Option<Netns>,
    plant: String,
    undo: String,
    blamed: String,
}

impl Fault {
    fn run(&self, admins: &[Admin], script: &str) -> Result<()> {
        match &self.netns {
            Some(netns) => netns.run("sh", &["-ec", script]).map(drop),
            None => admins[self.host].run(script),
        }
    }
}

fn pick<'a>(rng: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices.choose(rng).copied().unwrap_or_default()
}

fn in_nftables(cluster: &Cluster, rng: &mut StdRng, host: usize, client: usize) -> Result<Fault> {
    let is_inside = rng.random_bool(0.6);
    let hook = pick(rng, &HOOKS);
    let is_inbound = HOOKS[..3].contains(&hook);
    let family = if hook.ends_with("gress") { "netdev" } else { pick(rng, &["inet", "ip"]) };
    let device = if is_inside { "eth0" } else { LAN_INTERFACE };
    let device = if family == "netdev" { format!("device {device}") } else { String::new() };

    let port = if is_inbound == (host == client) { "tcp sport 80" } else { "tcp dport 80" };
    let packets = match is_inside {
        true => pick(rng, &[port, "ip protocol tcp", "meta protocol ip", "tcp flags & syn == 0"]),
        // The last rule drops only the TCP inside VXLAN, which the tunnel's own probes do not notice.
        false => pick(rng, &["udp dport 4789", "ip protocol udp", "udp dport 4789 @th,312,8 6"]),
    };
    let verdict = if ["input", "output"].contains(&hook) { pick(rng, &["drop", "reject"]) } else { "drop" };
    let rule = format!("{packets} {verdict}");

    let base = format!("type filter hook {hook} {device} priority {}", rng.random_range(-450..450));
    let chain = pick(rng, &["first", "second"]);
    let rules = if chain == "first" { [&*rule, "accept"] } else { ["jump second", &*rule] };
    let table = format!(
        "table {family} planted {{ chain second {{ {}; }}; chain first {{ {base}; {}; }}; }}",
        rules[1], rules[0]
    );
    let place = if is_inside { format!("container {} on", NAMES[host]) } else { "host".to_owned() };

    Ok(Fault {
        host,
        netns: Some(if is_inside {
            cluster.engine(host).netns(NAMES[host])?
        } else {
            cluster.hosts()[host].netns.clone()
        }),
        plant: format!("nft '{table}'"),
        undo: format!("nft delete table {family} planted"),
        blamed: format!("chain {family} planted {chain} of {place} h{}", host + 1),
    })
}

/// The first host has ufw, and the second host has firewalld.
fn in_own_firewall(cluster: &Cluster, rng: &mut StdRng, host: usize) -> Fault {
    let exact = format!("ufw prepend reject from {} to any port 4789 proto udp", cluster.hosts()[1].address);
    let of_ufw = [
        ["ufw prepend deny 4789/udp", "ufw-user-input"],
        [&exact, "ufw-user-input"],
        ["ufw prepend deny out 4789/udp", "ufw-user-output"],
        ["ufw delete allow from 192.168.140.0/24 to any port 4789 proto udp", "INPUT"],
    ];
    let of_firewalld = [
        ["set --remove-port 4789/udp", "filter_IN_public"],
        ["set --add-rich-rule 'rule port port=4789 protocol=udp drop'", "filter_IN_public_deny"],
        ["set --zone drop --add-source 192.168.140.0/24; set --zone drop --add-port 7300/tcp", "filter_IN_drop"],
        [
            "set --new-policy out; set --policy out --add-ingress-zone HOST; set --policy out --add-egress-zone ANY; \
             set --policy out --add-rich-rule 'rule port port=4789 protocol=udp reject'",
            "filter_OUT_policy_out_deny",
        ],
    ];

    let [change, chain] = [of_ufw, of_firewalld][host][rng.random_range(0..4)];
    let change = change.replace("set --", "firewall-cmd --permanent --");
    let [folder, reload] = [["/etc/ufw", "ufw reload"], ["/etc/firewalld", "firewall-cmd --reload"]][host];
    Fault {
        host,
        netns: None,
        plant: format!("cp -a {folder} /tmp/saved; {change}; {reload}"),
        undo: format!("rm -r {folder}; mv /tmp/saved {folder}; {reload}"),
        blamed: format!(" {chain} of host h{}", host + 1),
    }
}

/// Returns whether the real client gets a file.
fn fetches(cluster: &Cluster, client: usize) -> Result<bool> {
    let script = format!("timeout 4 wget -qO- http://{}/hostname >/dev/null 2>&1; echo $?", NAMES[1 - client]);
    Ok(cluster.engine(client).docker_args(&["exec", NAMES[client], "sh", "-c", &script])?.trim() == "0")
}

/// Returns whether the fault has cut the client off.
fn try_seed(cluster: &mut Cluster, admins: &[Admin], seed: u64) -> Result<bool> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let [host, client] = [(); 2].map(|()| rng.random_range(0..2));
    let question = format!("{} {}:80", NAMES[client], NAMES[1 - client]);
    let fault = match !admins.is_empty() && rng.random_bool(0.4) {
        true => in_own_firewall(cluster, rng, host),
        false => in_nftables(cluster, rng, host, client)?,
    };

    wait_for("a sound start", PATIENCE, || cluster.cli(0).run(&format!("why {question}")))?;
    fault.run(admins, &fault.plant)?;
    let mut answer = ask(cluster, rng.random_range(0..2), &question)?;
    println!("seed {seed}: {}\n  {}", fault.plant, answer["summary"]);

    let is_cut = !fetches(cluster, client)?;
    ensure!(answer["works"] != is_cut, "the client disagrees: {answer}");
    ensure!(!is_cut || answer["summary"].to_string().contains(&fault.blamed), "no {:?} in {answer}", fault.blamed);

    // A rule for all packets first stops the lookup, and then the connection.
    for _ in 0..2 {
        let Some(step) = items(&answer["steps"]).find(|step| step["level"] == "failure") else { break };
        type_cure(cluster, admins, step)?;
        answer = ask(cluster, 0, &question)?;
    }
    ensure!(answer["works"] == true && fetches(cluster, client)?, "after the cure: {answer}");

    fault.run(admins, &fault.undo)?;
    Ok(is_cut)
}

fn first_seed() -> Result<u64> {
    Ok(std::env::var("PONTOON_SEED").map_or(Ok(1), |seed| seed.parse())?)
}

/// A probe that is too large for a published port would lower the MTU between the hosts, and spoil the second answer.
#[test]
fn a_question_about_a_published_port_leaves_the_mtu_between_the_hosts_before_release() -> Result<()> {
    let names = ["a wrong target in pontoon.publish", "-p for the other protocol"];
    let find = |name| catalogue::all().into_iter().find(|fault| fault.name == name).context(name);

    planted::judge_all(vec![(find(names[0])?, 0), (find(names[1])?, 0)])
}

/// Plants the first faults of the shuffled catalogue.
fn try_catalogue(count: usize) -> Result<()> {
    let seed = first_seed()?;
    let rng = &mut StdRng::seed_from_u64(seed);
    let selection = std::env::var("PONTOON_FAULT").unwrap_or_default();

    let mut faults = catalogue::all();
    faults.retain(|fault| selection.split(',').any(|part| fault.name.contains(part)));
    faults.shuffle(rng);
    let with_hosts = faults.into_iter().take(count).map(|fault| (fault, rng.random_range(0..2)));
    planted::judge_all(with_hosts.collect()).with_context(|| format!("PONTOON_SEED={seed}"))
}

fn try_seeds(count: u64, firewalls: &[Firewall]) -> Result<()> {
    let first = first_seed()?;
    let options = Options { hosts: 2, engines: TWO.into(), engines_start: EnginesStart::ByHand, ..Options::default() };

    run_with(options, |cluster| {
        let admins = firewalls.iter().enumerate().map(|(host, firewall)| Admin::set_up(cluster, host, *firewall));
        let admins: Vec<Admin> = admins.collect::<Result<_>>()?;
        cluster.start_engines()?;
        cluster.form()?;
        cluster.cli(0).run("network create app --wait")?;
        for (host, name) in NAMES.into_iter().enumerate() {
            sh(cluster, host, &format!("docker run -d --net app --name {name} {IMAGE} httpd -f -p 80 -h /etc"))?;
        }

        let mut cuts = 0;
        for seed in first..first + count {
            cuts += u64::from(try_seed(cluster, &admins, seed).with_context(|| format!("PONTOON_SEED={seed}"))?);
        }
        println!("{cuts} of {count} rules have cut the client off");
        ensure!(cuts > 0, "no rule had an effect");
        Ok(())
    })
}

#[test]
fn four_random_rules_are_found() -> Result<()> {
    try_seeds(4, &[])
}

#[test]
fn fifty_random_rules_are_found_also_in_ufw_and_firewalld_before_release() -> Result<()> {
    try_seeds(50, &[Firewall::Ufw, Firewall::Firewalld])
}

#[test]
fn four_ordinary_faults_get_their_cause_and_a_cure_that_works() -> Result<()> {
    try_catalogue(4)
}

#[test]
fn each_ordinary_fault_gets_its_cause_and_a_cure_that_works_before_release() -> Result<()> {
    try_catalogue(usize::MAX)
}
