//! The first steps on hosts whose ufw and firewalld have their defaults. The test types each printed command.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, LAN_INTERFACE, OUTSIDE, Options, run_with};
use serde_json::Value;

use super::faults::{doctor, doctor_finds};
use super::{blames, type_cure};
use crate::services::oracle::hosts::{Admin, Firewall};
use crate::services::traffic::{PORT, Protocol, Server, Target};
use crate::services::{Member, addresses, items, mentions};

/// Types the command behind some words in a warning.
fn obey(admin: &Admin, answer: &Value, words: &str) -> Result<()> {
    let found = items(&answer["warnings"]).find_map(|warning| warning.as_str()?.split_once(words));
    let (_, command) = found.with_context(|| format!("no {words:?} in {answer}"))?;

    println!("# {command}");
    admin.run(command)
}

#[test]
fn each_first_advice_fits_the_tool_and_the_zone_before_release() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        let admins = [Admin::set_up(cluster, 0, Firewall::Ufw)?, Admin::set_up(cluster, 1, Firewall::Firewalld)?];
        admins[0].run("ufw --force reset; ufw --force enable")?;
        let internal = "firewall-cmd --permanent --zone internal";
        admins[1].run(&format!("{internal} --add-interface {LAN_INTERFACE}; {internal} --add-port 7300/tcp"))?;
        admins[1].run("firewall-cmd --reload")?;

        let created = cluster.init()?;
        let refused = cluster.cli(1).refused(&cluster.join_line(1, 0))?;
        ensure!(refused.hint.starts_with("a firewall may close 7300/tcp"), "{refused}");
        doctor_finds(cluster, 0, &["ufw allow 7300/tcp && ufw allow 4789/udp"])?;
        obey(&admins[0], &created, "open the ports: ")?;
        ensure!(!mentions(&doctor(cluster, 0)?, &["cannot join"]));

        let joined = cluster.join(1, 0)?;
        ensure!(mentions(&joined["warnings"], &["--zone internal --add-port=4789/udp"]), "{joined}");
        obey(&admins[1], &joined, "; on h2: ")?;

        cluster.cli(0).run("network create app --subnet 10.9.0.0/24")?;
        cluster.cli(0).run("network create other")?;
        let web = Member::attach(cluster, 0, "web", "app", "")?;
        let job = Member::attach(cluster, 0, "job", "other", "")?;
        (0..2).try_for_each(|host| an_exposed_host_gets_its_commands(cluster, &admins, host, [&web, &job]))?;

        let routed = cluster.cli(1).run(&format!("expose app --route-for {OUTSIDE}"))?;
        obey(&admins[1], &routed, "add the policy: ")?;
        cluster.router().ip(&format!("route add 10.9.0.0/24 via {}", cluster.hosts()[1].address))?;
        Target::new(cluster.outside(), &web.addresses, PORT).leads_to(&["web"])?;
        ensure!(!mentions(&doctor(cluster, 1)?, &["has no effect"]));
        Ok(())
    })
}

/// One network is opened with the command of `expose`, and the other with that of `why`.
fn an_exposed_host_gets_its_commands(
    cluster: &mut Cluster,
    admins: &[Admin],
    host: usize,
    [web, job]: [&Member; 2],
) -> Result<()> {
    let _server = Server::start(&cluster.hosts()[host].netns, "host", PORT)?;

    let exposed = cluster.cli(host).run("expose app --allow-in 8080")?;
    doctor_finds(cluster, host, &["--allow-in probably has no effect"])?;
    obey(&admins[host], &exposed, "open the interface: ")?;
    web.to(&addresses(&exposed["exposure"])?).only(Protocol::Tcp).leads_to(&["host"])?;

    let exposed = cluster.cli(host).run("expose other --allow-in 8080")?;
    let name = cluster.hosts()[host].name.clone();
    let step =
        blames(cluster, 0, &format!("job {name}.pontoon:8080"), ("failure probe", &format!("of host {name} drops")))?;
    type_cure(cluster, admins, &step)?;
    job.to(&addresses(&exposed["exposure"])?).only(Protocol::Tcp).leads_to(&["host"])
}
