//! Reservations of movable addresses: bad input, and the claims of containers that no selector names.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};

use super::peer::{PORT, Peer};
use super::{MOVABLE, SELECTED, counts, form, is_held_by};
use crate::metrics::{LISTEN, scrape, serving};
use crate::why::{blames, drop_input};

/// Arguments of `pontoon address` that must fail, each with the reason and with a word of the message.
const REFUSED: [(&str, &str, &str); 13] = [
    ("create db --network n", "ADDRESS_NAME_TAKEN", "db"),
    ("create a/b --network n", "INVALID_NAME", "a/b"),
    ("create new --network nowhere", "NETWORK_NOT_FOUND", "nowhere"),
    ("create new --network plain", "MULTICAST_REQUIRED", "--multicast"),
    ("create new --network n --select colour=red", "INVALID_SELECTOR", "colour"),
    ("create new --network n --ip 10.9.0.200", "ADDRESS_RESERVED", "10.9.0.200"),
    ("create new --network n --ip 10.9.0.50 --ip fd00:9::200", "ADDRESS_RESERVED", "fd00:9::200"),
    ("create new --network n --ip 10.9.0.9", "ADDRESS_TAKEN", "10.9.0.9"),
    ("create new --network n --ip 10.7.0.1", "INVALID_ADDRESS", "10.7.0.1"),
    ("create new --network n --ip 10.9.0.255", "INVALID_ADDRESS", "10.9.0.255"),
    ("create new --network n --ip 10.9.0.50 --ip 10.9.0.51", "INVALID_ADDRESS", "family"),
    ("rm missing", "ADDRESS_NOT_FOUND", "missing"),
    ("rm db", "ADDRESS_TAKEN", "--force"),
];

/// Counters of the claims in both families.
const FORGED: [&str; 2] = [r#"pontoon_forged_total{kind="arp"}"#, r#"pontoon_forged_total{kind="neighbour"}"#];

#[test]
fn only_selected_containers_can_take_an_address() -> Result<()> {
    run_with(serving(2, LISTEN), |cluster| {
        form(cluster)?;
        let attach = |host, name, more| Peer::attach(cluster, host, name, "n", more);
        let (first, second) = (attach(0, "db1", SELECTED)?, attach(1, "db2", SELECTED)?);
        let clients = [attach(0, "c1", "--ip 10.9.0.9")?, attach(1, "c2", "")?];
        let other = attach(1, "other", "--label role=web")?;
        second.claim()?;
        clients.iter().try_for_each(|client| client.is_served_by(&second))?;
        second.release()?;
        first.claim()?;
        clients.iter().try_for_each(|client| client.is_served_by(&first))?;
        FORGED.iter().try_for_each(|sample| scrape(cluster, 1)?.is(sample, 0.0))?;

        other.claim()?;
        FORGED.iter().try_for_each(|sample| counts(cluster, 1, sample, 1))?;
        for client in &clients {
            MOVABLE.into_iter().try_for_each(|address| client.connects(&first, address))?;
        }
        is_held_by(cluster, "db1 on h1")?;
        refusals_change_nothing(cluster)?;

        first.release()?;
        for client in &clients {
            client.netns.ip("neigh flush dev eth0")?;
            for address in MOVABLE {
                ensure!(!client.delivers(&other, address)?, "another container has taken the idle {address}");
            }
        }
        cluster.cli(1).run("address rm db").map(drop)
    })
}

#[test]
fn why_follows_a_movable_address_to_its_holder() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        form(cluster)?;
        let attach = |host, name, more| Peer::attach(cluster, host, name, "n", more);
        let (_standby, holder, client) =
            (attach(0, "db1", SELECTED)?, attach(1, "db2", SELECTED)?, attach(0, "c", "")?);
        let question = format!("c {}:{PORT}", MOVABLE[0]);
        blames(cluster, 0, &question, ("failure name", "has the movable address"))?;
        holder.claim()?;
        client.is_served_by(&holder)?;
        let answer = cluster.cli(0).run(&format!("why {question}"))?;
        ensure!(answer["steps"][0]["evidence"] == "c on h1 calls db2 on h2", "{answer}");
        drop_input(&holder.netns, "ip daddr 10.9.0.200")?;
        blames(cluster, 0, &question, ("failure probe", "no answer")).map(drop)
    })
}

fn refusals_change_nothing(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli(0);
    cli.run("network create plain")?;
    let stored = || anyhow::Ok([cli.run("address ls")?["addresses"].take(), cli.run("lease ls")?["leases"].take()]);
    let before = stored()?;
    let refuses = |(line, reason, word)| cli.refuses(&format!("address {line}"), reason, &[word]).err();
    let wrong: Vec<String> = REFUSED.into_iter().filter_map(refuses).map(|error| error.to_string()).collect();
    ensure!(wrong.is_empty(), "{wrong:#?}");
    ensure!(cli.refused("address create new --network n --ip 10.9.0")?.text().contains("10.9.0"));
    cli.refuses(&cluster.container(0, "late")?.attach_line("n", "--ip 10.9.0.200"), "ADDRESS_RESERVED", &["db"])?;
    ensure!(stored()? == before, "a refused command has changed {before:?}");
    Ok(())
}
