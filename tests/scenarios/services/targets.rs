//! Published ports whose target is wrong.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Options, run_with};
use pontoon_tests::wait_for;

use super::traffic::{Protocol, Server};
use super::{Member, SOON, create, from_outside};
use crate::page::page;
use crate::verdict::text;

#[test]
fn a_port_that_refuses_each_call_is_not_green_until_a_program_listens() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6")?;
        let backend = Member::attach(cluster, 1, "w1", "app", "--alias web")?;
        create(cluster, "web --network app")?;
        cluster.cli(0).run("publish add web 443:81 80:8080")?;

        // The first host has no backend, and learns the warning from the second host.
        let shows = |status_words: &str, badge: &str| {
            wait_for(badge, SOON * 3, || {
                let status = text(cluster, 0, "status")?;
                ensure!(status.contains(status_words) && !status.contains("80/tcp"), "{status}");

                let page = page(cluster, 0)?;
                ensure!(page.contains(badge), "{page}");
                Ok(())
            })
        };
        let evidence = "443/tcp: container w1 on node h2 does not listen on the target port 81, but on 8080";
        shows(evidence, r#"state down">443/tcp refuses calls"#)?;

        let _server = Server::start(&backend.netns, "w1", 81)?;
        from_outside(cluster, 0, 443).only(Protocol::Tcp).leads_to(&["w1"])?;
        shows("ok: both nodes are ready", r#"state up">1 of 1 ready"#)
    })
}
