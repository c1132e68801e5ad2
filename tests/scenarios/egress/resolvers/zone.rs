//! The outside names, in BIND and in dnsmasq. Neither server asks another one. Each kind of name has its own addresses, so
//! no answer opens those of another kind.
//!
//! | name in [`DOMAIN`] | records |
//! |---|---|
//! | `nN` | N addresses |
//! | `www` | two aliases into another domain, then an address of each family |
//! | `_poolN._tcp`, `_proxyN._tcp` | N servers, whose addresses are additional records |
//! | `mail` | the same with MX |
//! | `hinted` | HTTPS, with an address as a hint |
//! | `served` | HTTPS, with a server in another domain, and only in BIND |

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::far_side::{public, start_unrecorded};
use pontoon_tests::lab::{Cluster, setup_path};
use pontoon_tests::wait_for;

use crate::egress::{ANSWER_TIMEOUT, SOON};

/// Domain of the allowed names.
pub(super) const DOMAIN: &str = "example.test";
/// Port of all calls.
pub(super) const PORT: u16 = 443;
/// Address of BIND.
pub(super) const BIND: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 53);
/// Address at which BIND answers a client with cookies only after the client has a valid one.
pub(super) const STRICT_BIND: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 54);
/// Maximum number of addresses of a name. Their response has about 1,650 bytes.
pub(super) const MAX_ADDRESSES: u8 = 100;
/// Maximum number of servers of a pool. Their SRV records fit into 512 bytes.
pub(super) const MAX_POOL: u8 = 6;

/// The records, in the syntax of both servers.
#[derive(Default)]
struct Zone {
    of_bind: Vec<String>,
    of_dnsmasq: Vec<String>,
}

impl Zone {
    fn new() -> Self {
        let mut zone = Self::default();
        for count in 1..=MAX_ADDRESSES {
            (0..count).for_each(|index| zone.address(&format!("n{count}.{DOMAIN}"), public(100 + index, false)));
        }

        for (name, target) in [(&*format!("www.{DOMAIN}"), "edge.other.test"), ("edge.other.test", "cdn.other.test")] {
            zone.add(format!("{name}. CNAME {target}."), format!("cname={name},{target}"));
        }
        zone.address("cdn.other.test", public(80, false));
        zone.address("cdn.other.test", public(80, true));

        zone.pools("pool", 60);
        zone.pools("proxy", 70);
        zone.address(&format!("mx.{DOMAIN}"), public(81, false));
        zone.add(format!("mail.{DOMAIN}. MX 1 mx.{DOMAIN}."), format!("mx-host=mail.{DOMAIN},mx.{DOMAIN},1"));

        // dnsmasq takes the bytes: the priority 1, the root as the target, and the key 4 with its length and its value.
        zone.add(
            format!("hinted.{DOMAIN}. HTTPS 1 . ipv4hint={}", public(82, false)),
            format!("dns-rr=hinted.{DOMAIN},65,00010000040004c6336452"),
        );
        zone.address("svc.other.test", public(83, false));
        zone.of_bind.push(format!("served.{DOMAIN}. HTTPS 1 svc.other.test. ipv4hint={}", public(84, false)));
        zone
    }

    fn add(&mut self, record: String, option: String) {
        self.of_bind.push(record);
        self.of_dnsmasq.push(option);
    }

    fn address(&mut self, name: &str, address: IpAddr) {
        let kind = if address.is_ipv4() { "A" } else { "AAAA" };
        self.add(format!("{name}. {kind} {address}"), format!("host-record={name},{address}"));
    }

    /// Adds a pool of each size. `first` is the last byte of the first server's address.
    fn pools(&mut self, label: &str, first: u8) {
        for index in 0..MAX_POOL {
            let server = format!("{label}-{index}.{DOMAIN}");
            self.address(&server, public(first + index, false));

            for size in index + 1..=MAX_POOL {
                let name = format!("_{label}{size}._tcp.{DOMAIN}");
                self.add(format!("{name}. SRV 0 1 {PORT} {server}."), format!("srv-host={name},{server},{PORT},0,1"));
            }
        }
    }
}

/// Returns the words that run BIND or HAProxy with its own libraries.
pub(super) fn program(name: &str) -> Result<Vec<String>> {
    let root = setup_path("names");
    let libraries = root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    let mut files = fs::read_dir(&libraries).context("run `tests/setup.sh slow` first")?.flatten();
    let loader = files.find(|file| file.file_name().to_string_lossy().starts_with("ld-linux")).context("no loader")?;

    let words = [loader.path(), "--library-path".into(), libraries, root.join("usr/sbin").join(name)];
    Ok(words.iter().map(|word| word.display().to_string()).collect())
}

/// Starts both name servers, and the stand-in servers at all addresses.
pub(super) fn serve(cluster: &Cluster) -> Result<()> {
    let Zone { of_bind, of_dnsmasq } = Zone::new();
    let options = cluster.file("dnsmasq.conf");
    fs::write(&options, of_dnsmasq.join("\n") + "\n")?;
    start_unrecorded(cluster, &[&format!("--conf-file={}", options.display())])?;

    // As the server of the root, BIND denies all other names itself.
    let head = format!("$TTL 60\n. SOA ns. admin. 1 60 60 60 60\n. NS ns.\nns. A {BIND}\n");
    fs::write(cluster.file("root.zone"), head + &of_bind.join("\n") + "\n")?;
    let folder = cluster.dir().display();
    let zone = r#"zone "." { type primary; file "root.zone"; };"#;
    let config = format!(
        r#"options {{
            directory "{folder}"; pid-file none; session-keyfile none;
            listen-on {{ {BIND}; {STRICT_BIND}; }}; listen-on-v6 {{ none; }};
            recursion no; notify no; dnssec-validation no; minimal-responses no; max-udp-size 4096;
        }};
        controls {{ }};
        view strict {{ match-destinations {{ {STRICT_BIND}; }}; require-server-cookie yes; {zone} }};
        view usual {{ {zone} }};"#
    );
    fs::write(cluster.file("named.conf"), config)?;

    let outside = cluster.outside();
    [BIND, STRICT_BIND].iter().try_for_each(|address| outside.ip(&format!("address add {address}/32 dev lo")))?;
    let words = program("named")?;
    let mut named = Command::new(&words[0]);
    named.args(&words[1..]).args(["-n", "1", "-c"]).arg(cluster.file("named.conf"));
    let status = outside.enter(|| Ok(named.arg("-L").arg(cluster.file("named.log")).status()?))?;
    ensure!(status.success(), "BIND has failed: {:?}", fs::read_to_string(cluster.file("named.log")));

    for server in [BIND, STRICT_BIND] {
        let client = DnsClient::of_server(outside.clone(), server.into(), ANSWER_TIMEOUT)?;
        wait_for("BIND", SOON, || client.query("ns", RecordType::A)?.answers.pop().context("no zone"))?;
    }
    Ok(())
}
