//! Checks of Pontoon's services and published ports. The clients keep the first address of a service, so the checks
//! also work while a daemon answers no DNS query.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Netns, OUTSIDE};
use rand::seq::IndexedRandom;

use crate::app::{self, Declaration, ECHO, PORT};
use crate::record::{Kind, Record};
use crate::servers::{Hosts, Server, get};

/// Maximum number of requests until every backend has answered. One of three backends is left out once in 10^10 times.
const REQUESTS: usize = 60;

/// A service of Pontoon, with its published port.
#[derive(Debug, Clone)]
pub(crate) struct Balancer {
    declaration: Declaration,
    address: IpAddr,
    outside: Netns,
    /// Published port of each host.
    ports: Vec<SocketAddr>,
}

/// A client, and the address that the client calls.
struct Call {
    client: String,
    netns: Netns,
    /// Addresses of the client.
    sources: Vec<IpAddr>,
    target: SocketAddr,
}

impl Balancer {
    /// Looks up the service that the labels have declared.
    pub(crate) fn find(cluster: &Cluster, declaration: Declaration) -> Result<Self> {
        let answer = cluster.cli(0).run(&format!("service inspect {}", declaration.name))?;
        let address = answer["service"]["service"]["addresses"][0].as_str().context("the service has no address")?;
        let ports = cluster.hosts().iter().map(|host| (host.address, declaration.port).into()).collect();
        Ok(Self { declaration, address: address.parse()?, outside: cluster.outside().clone(), ports })
    }

    fn call_from(&self, client: &Server) -> Result<Call> {
        let sources: Vec<IpAddr> = client.addresses()?.into_iter().map(IpAddr::from).collect();
        ensure!(!sources.is_empty(), "{} has no address", client.container);
        let target = (self.address, PORT).into();
        Ok(Call { client: client.container.clone(), netns: client.netns(), sources, target })
    }

    fn call_of_port(&self, host: usize) -> Call {
        let (netns, target) = (self.outside.clone(), self.ports[host]);
        Call { client: "outside".to_owned(), netns, sources: vec![OUTSIDE.into()], target }
    }

    /// Sends a request, judges the answer, and returns the name of the answering container.
    fn request(&self, call: &Call, record: &Record) -> Result<String> {
        let name = self.declaration.name;
        let what = format!("{name} at {} from {}", call.target, call.client);
        let words = get(&call.netns, call.target, ECHO).with_context(|| what.clone())?;
        let [names @ .., container, seen] = words.as_slice() else { bail!("{what} answers {words:?}") };
        if names.iter().any(|own| own == name) {
            record.pass(Kind::WrongBackend);
        } else {
            record.fail(Kind::WrongBackend, format!("{what} leads to {container}"));
        }
        // The server writes an IPv4 address as [::ffff:10.0.0.2].
        let source = seen.trim_matches(['[', ']']).parse::<IpAddr>();
        if source.is_ok_and(|source| call.sources.contains(&source.to_canonical())) {
            record.pass(Kind::HiddenClient);
        } else {
            record.fail(Kind::HiddenClient, format!("{what}: {container} sees {seen}, not {:?}", call.sources));
        }
        Ok(container.clone())
    }

    /// Calls the service from a container of a host, and the host's port from outside. A request may get no answer.
    pub(crate) fn check(&self, hosts: &Hosts, host: usize, record: &Record) {
        if let Some(client) = hosts.servers(host).choose(&mut rand::rng()) {
            let _ = self.call_from(client).and_then(|call| self.request(&call, record));
        }
        let _ = self.request(&self.call_of_port(host), record);
    }

    /// Checks that the service has kept its address, and that every container and every host's port reach all backends.
    pub(crate) fn answers_everywhere(&self, hosts: &Hosts, record: &Record) -> Result<()> {
        let name = self.declaration.name;
        for host in 0..self.ports.len() {
            for client in hosts.servers(host) {
                let found = client.resolve(name)?;
                ensure!(found == [self.address], "{name} is {found:?} for {}, not {}", client.container, self.address);
                self.reaches_all(&self.call_from(&client)?, record)?;
            }
            self.reaches_all(&self.call_of_port(host), record)?;
        }
        Ok(())
    }

    /// Sends requests until every backend has answered. No request may fail.
    fn reaches_all(&self, call: &Call, record: &Record) -> Result<()> {
        let mut missing: BTreeSet<String> = app::replicas(self.declaration.backends, self.ports.len());
        for _ in 0..REQUESTS {
            missing.remove(&self.request(call, record)?);
            if missing.is_empty() {
                return Ok(());
            }
        }
        bail!("{} at {} from {} never leads to {missing:?}", self.declaration.name, call.target, call.client)
    }
}
