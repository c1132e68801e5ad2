//! Labels as people write them: each wish works, or the status names it.

use anyhow::{Result, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::far_side::{self, public};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, FarSide, IMAGE, Project};

use super::{ENFORCE, create_network, is_refused, start, tcp, with_far_side};
use crate::docker::on_engines;
use crate::services::{mentions, shows};

fn warns(cluster: &Cluster, words: &[&str]) -> Result<()> {
    shows(cluster, 0, "status", |status| mentions(&status["problems"], words))
}

#[test]
fn the_rules_of_folded_yaml_count_or_are_named() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        let [first, second] = [40, 41].map(|last| public(last, false));
        let file = format!(
            r#"
networks:
  default: {{driver: pontoon, ipam: {{driver: pontoon}}, labels: {{pontoon.egress: enforce}}}}
services:
  folded:
    image: {IMAGE}
    labels:
      pontoon.allow-out: >
        {first}:80,443
        {second}:443,
  commented:
    image: {IMAGE}
    labels:
      pontoon.allow-out: >
        {first}:443 # the API
        {second}:443 # code
  quoted:
    image: {IMAGE}
    labels:
      - pontoon.allow-out="{first}:443"
"#
        );
        Project::with_file(ComposeVersion::Newest, cluster.engine(0), "ci", &file)?.run("up -d")?;
        let netns = |service| cluster.engine(0).netns(&format!("ci-{service}-1"));

        tcp(&netns("folded")?, first, 80)?;
        tcp(&netns("folded")?, second, 443)?;
        is_refused(far, &netns("folded")?, second, 80)?;

        tcp(&netns("commented")?, first, 443)?;
        is_refused(far, &netns("commented")?, second, 443)?;
        warns(cluster, &["ci-commented-1", &format!("{second}:443"), "with | in place of >"])?;

        is_refused(far, &netns("quoted")?, first, 443)?;
        warns(cluster, &["ci-quoted-1", "\"cure\":\"remove the quotes"])?;
        shows(cluster, 0, "status", |status| !mentions(&status["problems"], &["ci-folded-1"]))
    })
}

#[test]
fn a_rule_that_opens_nothing_is_named_until_its_cure() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let cli = cluster.cli(0);
        let host = &cluster.hosts()[0];
        let _far = FarSide::start_with(cluster, &[&format!("--host-record=git.example.net,{}", host.address)])?;
        far_side::serve(&host.netns, &[3000])?;
        create_network(cluster, "ci", ENFORCE)?;

        let runner = start(cluster.engine(0), "runner", "--net ci", "git.example.net:3000")?;
        let address = DnsClient::in_container(cluster.engine(0), "runner")?.addresses("git.example.net")?[0];
        warns(cluster, &["egress_rule", "runner", "git.example.net", "host:3000"])?;
        cli.run("policy allow ci --from name=runner --out host --port 3000")?;
        tcp(&runner, address, 3000)?;
        shows(cluster, 0, "status", |status| !mentions(&status["problems"], &["egress_rule"]))?;

        start(cluster.engine(0), "crawler", "--net ci", "0.0.0.0/0:80")?;
        warns(cluster, &["egress_rule", "crawler", "0.0.0.0/0", "internet"])?;
        let answer = cli.run("policy allow ci --from any --out 127.0.0.1")?;
        ensure!(mentions(&answer["warnings"], &["loopback", "the target host"]), "{answer}");
        Ok(())
    })
}
