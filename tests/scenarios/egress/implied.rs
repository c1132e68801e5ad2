//! Names that a rule implies: the targets of aliases, and reverse names.

use anyhow::{Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::EngineKind;
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::far_side::public;
use pontoon_tests::wait_for;

use super::{ENFORCE, SOON, create_network, start, with_far_side};

#[test]
fn the_target_of_an_alias_resolves_after_a_crash_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        create_network(cluster, "shop", ENFORCE)?;
        start(cluster.engine(0), "api", "--net shop", "www.example.com:443")?;
        let client = DnsClient::in_container(cluster.engine(0), "api")?;
        ensure!(client.addresses("www.example.com")? == [public(12, false)]);
        cluster.wait_same_state()?;

        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;

        let answer = wait_for("an answer", SOON, || client.addresses("cdn.example.net"))?;
        ensure!(answer == [public(12, false)], "{answer:?}");
        Ok(())
    })
}

#[test]
fn only_an_open_address_has_a_reverse_name_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        start(cluster.engine(0), "api", "--net shop", "pay.example.com:443;198.51.100.11:80")?;
        let client = DnsClient::in_container(cluster.engine(0), "api")?;
        client.addresses("pay.example.com")?;

        for (first, is_open) in [("10", true), ("11", true), ("12", false), ("011", false), ("data.11", false)] {
            let name = format!("{first}.100.51.198.in-addr.arpa");
            let answer = client.query(&name, RecordType::PTR)?;
            ensure!(answer.answers.is_empty() != is_open, "{answer}");
            ensure!(far.queries()?.contains(&name) == is_open, "{name}: {:?}", far.queries()?);
        }
        Ok(())
    })
}
