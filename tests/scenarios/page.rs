//! The status page, requested as by a browser on the host.

mod browser;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Netns, Options, run_with};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;

use crate::services::{mentions, shows};

/// Default address of the page.
const DEFAULT: &str = "127.0.0.1:7301";
/// Maximum response time of the page. Without quorum, the page waits 3 s for a leader.
const ANSWER: Duration = Duration::from_secs(10);
/// Time limit for a change to appear on the page.
const SHOWN: Duration = Duration::from_secs(20);

fn hosts(hosts: usize) -> Options {
    Options { hosts, ..Options::default() }
}

/// Sends the head of a request from a namespace, and returns the answer.
pub(super) fn send_request(netns: &Netns, address: &str, request: &str) -> Result<String> {
    let address: SocketAddr = address.parse()?;
    netns.enter(|| {
        let mut stream = TcpStream::connect_timeout(&address, ANSWER)?;
        stream.set_read_timeout(Some(ANSWER))?;
        write!(stream, "{request}\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).context("no answer")?;
        Ok(answer)
    })
}

/// Returns the first page of a host.
pub(super) fn page(cluster: &Cluster, host: usize) -> Result<String> {
    page_at(cluster, host, "/")
}

pub(super) fn page_at(cluster: &Cluster, host: usize, path: &str) -> Result<String> {
    let answer =
        send_request(&cluster.hosts()[host].netns, DEFAULT, &format!("GET {path} HTTP/1.1\r\nHost: {DEFAULT}"))?;
    ensure!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    Ok(answer)
}

/// Returns the rows of a table on the page, with a blank between the cells.
fn rows(page: &str, section: &str) -> Result<Vec<String>> {
    let (_, rest) = page.split_once(&format!("<section id=\"{section}\">")).with_context(|| page.to_owned())?;
    let table = rest.split("</section>").next().unwrap_or_default();
    Ok(table.split("<tr>").skip(1).map(text).collect())
}

/// Returns the text between the tags.
fn text(html: &str) -> String {
    let parts: String = html
        .split('<')
        .map(|part| part.split_once('>').map_or(part, |(_, text)| text))
        .fold(String::new(), |text, part| text + " " + part);
    parts.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Checks that a row contains all these words.
fn has_row(rows: &[String], words: &[&str]) -> Result<()> {
    ensure!(rows.iter().any(|row| words.iter().all(|word| row.contains(word))), "none of {rows:#?} has {words:?}");
    Ok(())
}

#[test]
fn it_shows_nodes_networks_leases_and_who_leads() -> Result<()> {
    run_with(hosts(2), |cluster| {
        let page_of_none = wait_for("the page", SHOWN, || page(cluster, 0))?;
        ensure!(page_of_none.contains("pontoon init") && page_of_none.contains("pontoon join"), "{page_of_none}");
        cluster.form()?;
        cluster.cli(0).run("network create my-overlay")?;
        let (_, first) = cluster.attached(0, "centos1", "my-overlay")?;
        let (_, second) = cluster.attached(1, "centos2", "my-overlay")?;
        let leader = &cluster.hosts()[cluster.leader()?].name;
        for host in 0..2 {
            let page = wait_for("the page to show the cluster", SHOWN, || {
                let page = page(cluster, host)?;
                for words in [&format!("Leader {leader}"), "centos1 running 10.0.0.2", "centos2 running 10.0.0.3"] {
                    ensure!(text(&page).contains(words), "{page}");
                }
                Ok(page)
            })?;
            let table = |path: &str, section: &str| rows(&page_at(cluster, host, path)?, section);
            has_row(&table("/container?host=h1&name=centos1", "networks")?, &["10.0.0.2", &first.mac])?;
            has_row(&table(&format!("/search?q={}", second.mac), "containers")?, &["centos2 running h2 10.0.0.3"])?;
            let nodes = table("/hosts", "hosts")?;
            // The page agrees with `pontoon node ls`. Only one of two nodes votes: two voters would not tolerate a
            // failure.
            for member in cluster.cli(host).run("node ls")?["nodes"].as_array().context("no nodes")? {
                let word = |key: &str| member["node"][key].as_str().unwrap_or_default();
                let role = if member["leader"] == true { "leader" } else { "learner" };
                let row = format!("ready {role} {} {} {}", word("advertise"), word("data_addr"), word("version"));
                has_row(&nodes, &[word("name"), &row])?;
            }
            ensure!(nodes.len() == 3 && nodes.iter().any(|row| row.starts_with("h2")), "{nodes:?}");
            has_row(
                &table("/networks", "networks")?,
                &["my-overlay 10.0.0.0/24 2 containers, room for 251 more 65536 1450 running: 2"],
            )?;
            has_row(&table("/network?name=my-overlay", "other-addresses")?, &["10.0.0.1 reserved gateway"])?;
            has_row(&rows(&page, "tasks")?, &["page running"])?;
            ensure!(
                page.contains("1 of 1 voter; none may fail") && !page.contains("own copy of the cluster"),
                "{page}"
            );
        }
        an_observer_follows_the_networks_of_other_hosts(cluster)
    })
}

fn an_observer_follows_the_networks_of_other_hosts(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("node demote h2")?;
    cluster.cli(0).run("network create far")?;
    ["one", "two"].into_iter().try_for_each(|name| {
        cluster.attached(0, name, "far")?;
        wait_for("the observer to show the container", SHOWN, || {
            let page = text(&page(cluster, 1)?);
            ensure!(page.contains("· observer") && page.contains(&format!("{name} running")), "{page}");
            Ok(())
        })
    })
}

#[test]
fn without_quorum_it_shows_the_local_copy_and_says_so() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create my-overlay")?;
        let leader = cluster.leader()?;
        cluster.daemon(leader).kill9()?;
        wait_for("the page to say so", SHOWN, || {
            let page = page_at(cluster, 1 - leader, "/networks")?;
            ensure!(page.contains("own copy of the cluster"), "{page}");
            has_row(&rows(&page, "networks")?, &["my-overlay"])
        })
    })
}

#[test]
fn it_is_for_browsers_on_this_host_and_can_only_be_read() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.form()?;
        let host = &cluster.hosts()[0].netns;
        let begins = |request: &str, start: &str| -> Result<String> {
            let answer = send_request(host, DEFAULT, request)?;
            ensure!(answer.starts_with(&format!("HTTP/1.1 {start} ")), "{request:?}: {answer}");
            Ok(answer)
        };
        for name in ["localhost", "localhost:7301", "h1:7301", "[::1]:7301"] {
            begins(&format!("GET / HTTP/1.1\r\nHost: {name}"), "200")?;
        }
        for (name, path) in [("evil.example:7301", "/"), ("evil.example", "/other"), ("h2", "/")] {
            let answer = begins(&format!("GET {path} HTTP/1.1\r\nHost: {name}"), "403")?;
            ensure!(answer.contains(name) && answer.contains("localhost") && !answer.contains("192.168"), "{answer}");
        }
        begins("GET / HTTP/1.1", "403")?;
        begins("GET /other HTTP/1.1\r\nHost: localhost", "404")?;
        begins("GET /host?name=h9 HTTP/1.1\r\nHost: localhost", "404")?;
        for method in ["POST", "PUT", "DELETE"] {
            begins(&format!("{method} / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0"), "405")?;
        }
        let head = begins("HEAD / HTTP/1.1\r\nHost: localhost", "200")?;
        ensure!(head.ends_with("\r\n\r\n") && head.contains("text/html"), "{head}");
        ensure!(head.contains("default-src 'none'") && !head.contains("unsafe"), "{head}");
        let neighbour = &cluster.hosts()[1].netns;
        let answer = send_request(neighbour, "192.168.140.200:7301", "GET / HTTP/1.1\r\nHost: 192.168.140.200");
        fails_with(answer, "Connection refused")?;
        Ok(())
    })
}

#[test]
fn a_default_address_in_use_is_reported_and_retried() -> Result<()> {
    run_with(hosts(1), |cluster| {
        cluster.daemon(0).term()?;
        let host = cluster.hosts()[0].netns.clone();
        let other = wait_for("the port", SHOWN, || host.enter(|| Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 7301))?)))?;
        cluster.daemon(0).up()?;
        let page_task = || -> Result<(String, String)> {
            let status = cluster.status(0)?;
            let tasks = status["tasks"].as_array().context("no tasks")?;
            let task = tasks.iter().find(|task| task["name"] == "page").context("no such task")?;
            let word = |key: &str| task[key].as_str().unwrap_or_default().to_owned();
            Ok((word("state"), word("last_error")))
        };
        wait_for("the failure to be shown", SHOWN, || {
            let (state, error) = page_task()?;
            ensure!(state == "failing", "it is {state}");
            ensure!([DEFAULT, "in use", "--page"].iter().all(|word| error.contains(word)), "{error}");
            Ok(())
        })?;
        drop(other);
        wait_for("the page", SHOWN, || {
            page(cluster, 0)?;
            ensure!(page_task()? == ("running".to_owned(), String::new()), "{:?}", page_task()?);
            Ok(())
        })
    })
}

#[test]
fn it_is_where_it_was_asked_for_as_soon_as_the_host_has_the_address() -> Result<()> {
    run_with(hosts(1), |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        let listening = || host.run("ss", &["-Hltn"]);
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().args = ["--page", "192.168.140.200:7380"].map(str::to_owned).to_vec();
        cluster.daemon(0).up()?;
        let request = "GET / HTTP/1.1\r\nHost: 192.168.140.200:7380";
        let answer = wait_for("the page", SHOWN, || send_request(&host, "192.168.140.200:7380", request))?;
        ensure!(answer.contains("in no cluster"), "{answer}");
        ensure!(!listening()?.contains(":7301"), "it is at the default address too");
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().args = ["--page", "off"].map(str::to_owned).to_vec();
        cluster.daemon(0).up()?;
        ensure!(!listening()?.contains(":7301"), "there is a page: {}", listening()?);
        ensure!(!cluster.status(0)?["tasks"].to_string().contains("\"page\""), "there is a task");
        cluster.daemon(0).term()?;
        // Not an address of this host.
        cluster.daemon(0).options_mut().args = ["--page", "192.0.2.1:7301"].map(str::to_owned).to_vec();
        cluster.daemon(0).up()?;
        let words = ["192.0.2.1:7301", "give this host the address", "--page"];
        shows(cluster, 0, "status", |status| mentions(&status["tasks"], &words))?;

        host.ip("address add 192.0.2.1/32 dev lo")?;
        wait_for("the page", SHOWN, || send_request(&host, "192.0.2.1:7301", request)).map(drop)
    })
}
