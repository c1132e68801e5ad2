//! The engine's bridge is the oracle for outside names. Each seed draws a name server, options for resolv.conf, and
//! queries. Real clients send the queries from a bridge, and from a network of Pontoon with each egress mode. They must
//! get the same records, and reach each address in them. Between the outside names, they ask for their own container.
//!
//! `PONTOON_SEEDS=FIRST-LAST` selects the seeds; `make resolvers` sets the variable.

mod clients;
mod zone;

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::{Cluster, Docker, EngineKind, OUTSIDE};
use rand::prelude::*;

use self::clients::{Client, Cookie, Outcome, Probe};
use self::zone::{BIND, DOMAIN, MAX_ADDRESSES, MAX_POOL, PORT, STRICT_BIND};
use super::site::{ARES, CALLERS, Site, callers_volume};
use super::{create_network, start};

/// Network of the oracle.
const BRIDGE: &str = "plain";
/// Egress modes, which also name Pontoon's networks.
const MODES: [&str; 3] = ["off", "audit", "enforce"];
/// Name servers, of which the seeds take one after the other. dnsmasq is the host's server.
const SERVERS: [Ipv4Addr; 3] = [OUTSIDE, BIND, STRICT_BIND];
/// Options of resolv.conf, each with its probability.
const OPTIONS: [(&str, f64); 4] = [("edns0", 0.6), ("use-vc", 0.15), ("single-request", 0.3), ("trust-ad", 0.3)];
/// Sizes that known clients offer with EDNS, in bytes.
const SIZES: [u16; 7] = [512, 1024, 1200, 1232, 1400, 1452, 4096];
/// Maximum number of addresses that musl returns.
const MUSL_ADDRESSES: u8 = 48;

/// The choices of a seed.
#[derive(Debug)]
struct Plan {
    server: Ipv4Addr,
    options: Vec<&'static str>,
    probes: Vec<Probe>,
}

impl Plan {
    fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let server = SERVERS[seed as usize % SERVERS.len()];
        let options = OPTIONS.into_iter().filter(|(_, share)| rng.random_bool(*share)).map(|(name, _)| name).collect();

        let pool = rng.random_range(1..=MAX_POOL);
        let mut questions = vec![
            (format!("_pool{pool}._tcp"), RecordType::SRV),
            ("mail".to_owned(), RecordType::MX),
            ("hinted".to_owned(), RecordType::HTTPS),
            ("served".to_owned(), RecordType::HTTPS),
            ("www".to_owned(), RecordType::AAAA),
            ("missing".to_owned(), RecordType::A),
        ];
        questions.extend((0..12).map(|_| (format!("n{}", rng.random_range(1..=MAX_ADDRESSES)), RecordType::A)));

        let mut probes = Vec::from_iter(questions.into_iter().map(|question| draw_query(rng, server, question)));
        probes.extend(CALLERS.into_iter().chain([ARES]).map(|program| draw_lookups(rng, server, program)));
        probes.push(Probe::Haproxy {
            pool: rng.random_range(1..=MAX_POOL),
            size: [512, 1232, 8192][rng.random_range(0..3)],
            by_tcp: rng.random_bool(0.2),
        });
        probes.shuffle(rng);
        Self { server, options, probes }
    }

    /// Returns the options of `run`.
    fn run_options(&self) -> String {
        let server = (self.server != OUTSIDE).then(|| format!("--dns={}", self.server));
        let options = self.options.iter().map(|option| format!("--dns-option={option}"));
        Vec::from_iter(options.chain(server)).join(" ")
    }
}

fn draw_query(rng: &mut StdRng, server: Ipv4Addr, (label, kind): (String, RecordType)) -> Probe {
    // dnsmasq gives no cookies, so no client has one of it.
    let cookies = &[Cookie::None, Cookie::New, Cookie::Old][..if server == OUTSIDE { 2 } else { 3 }];
    let size = if rng.random_bool(0.7) { SIZES[rng.random_range(0..SIZES.len())] } else { rng.random_range(512..2000) };
    let spell = |letter: char| if rng.random_bool(0.2) { letter.to_ascii_uppercase() } else { letter };

    Probe::Query {
        name: format!("{label}.{DOMAIN}").chars().map(spell).collect(),
        kind,
        size: rng.random_bool(0.85).then_some(size),
        cookie: cookies[rng.random_range(0..cookies.len())],
        by_tcp: rng.random_bool(0.2),
    }
}

fn draw_lookups(rng: &mut StdRng, server: Ipv4Addr, program: &'static str) -> Probe {
    let most = if program == "musl" { MUSL_ADDRESSES } else { MAX_ADDRESSES };
    let mut labels = ["www".to_owned(), "missing".to_owned(), format!("n{}", rng.random_range(1..=most))];
    labels.shuffle(rng);

    // This server makes c-ares repeat its first queries, and c-ares gives up the query for IPv6 once it has IPv4. Even on
    // the bridge, a race would decide whether a first name has both families.
    if program == ARES && server == STRICT_BIND && labels[0] == "www" {
        labels.swap(0, 1);
    }

    Probe::Lookups { program, names: labels.iter().map(|label| format!("{label}.{DOMAIN}")).collect() }
}

/// Runs the plans of all seeds, also after a failure.
fn judge(site: Site, default: RangeInclusive<u64>) -> Result<()> {
    let seeds = crate::seeds(default)?;

    site.run(|cluster, host| {
        zone::serve(cluster)?;
        let engine = cluster.client(host);
        // aardvark-dns 1.14 fails the lookups of glibc over TCP, so podman's bridge leads straight to the servers.
        let options = if matches!(site, Site::Podman) { "--disable-dns" } else { "" };
        engine.docker(&format!("network create {options} {BRIDGE}"))?;
        for mode in MODES {
            create_network(cluster, mode, &format!("--label pontoon.egress={mode}"))?;
        }

        let mut failed = Vec::new();
        for seed in seeds {
            let plan = Plan::draw(seed);
            match run(cluster, engine, &plan) {
                Ok(results) => println!("seed {seed}: {results} equal results"),
                Err(error) => {
                    println!("seed {seed} FAILED with {}:\n{error:#}\n", plan.run_options());
                    failed.push(seed);
                }
            }
            engine.docker(&format!("rm --force {BRIDGE} {}", MODES.join(" ")))?;
        }
        ensure!(failed.is_empty(), "the seeds {failed:?} failed; `make resolvers SEED=N` runs a seed again");
        Ok(())
    })
}

/// Starts a container on each network, and compares the results. Returns their number.
fn run(cluster: &Cluster, engine: &Docker, plan: &Plan) -> Result<usize> {
    let client = |network: &'static str| {
        let options = format!("--net {network} {} {}", plan.run_options(), callers_volume(cluster));
        let rules = if network == BRIDGE { String::new() } else { format!("*.{DOMAIN}:{PORT}") };
        start(engine, network, &format!("{options} --network-alias {}", clients::ALIAS), &rules)?;
        Client::new(cluster, engine, network, network != BRIDGE)
    };
    let bridge = client(BRIDGE)?;
    let clients: Vec<Client> = MODES.into_iter().map(client).collect::<Result<_>>()?;

    let mut differences = Vec::new();
    for probe in &plan.probes {
        let expected = bridge.try_out(probe).with_context(|| format!("on the bridge: {probe:?}"))?;
        for (mode, client) in MODES.into_iter().zip(&clients) {
            let compared = client.try_out(probe).and_then(|found| compare(&found, &expected));
            differences.extend(compared.err().map(|error| format!("  {mode}: {probe:?}: {error:#}")));
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(plan.probes.len() * MODES.len())
}

fn compare(found: &Outcome, expected: &Outcome) -> Result<()> {
    ensure!(found.lines == expected.lines, "{:?}, but on the bridge {:?}", found.lines, expected.lines);
    ensure!(!found.is_truncated || expected.is_truncated, "only the bridge's response fits into a datagram");
    Ok(())
}

#[test]
fn names_are_as_on_a_bridge_with_newest_engine() -> Result<()> {
    judge(Site::Docker(EngineKind::NEWEST), 1..=1)
}

#[test]
fn names_are_as_on_a_bridge_with_podman_before_release() -> Result<()> {
    judge(Site::Podman, 1..=3)
}
