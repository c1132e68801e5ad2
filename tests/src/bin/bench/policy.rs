//! Cost of an enforced policy, compared with open networks; and the time of a new rule.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use pontoon_proto::v1::policy_service_client::PolicyServiceClient;
use pontoon_proto::v1::{CreateRuleRequest, PolicyResponse, RemoveRulesRequest};
use pontoon_tests::lab::{Cluster, DaemonOptions, Netns, Options, run_with};
use pontoon_tests::{Section, socket};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::path::only_switch;
use crate::route::{self, HEADER, ROUNDS, Route};
use crate::stats::spread;

/// Names of the enforced networks in the tables, and their numbers of rules.
const SIZES: [(&str, u16); 2] = [("enforced, 10 rules", 10), ("enforced, 1,000 rules", 1000)];
/// Number of concurrent requests that create rules.
const CONCURRENCY: usize = 128;
/// Number of measurements of a new rule.
const CHANGES: usize = 7;

/// Rows of both tables.
#[derive(Default)]
struct Rows {
    traffic: Vec<Vec<String>>,
    changes: Vec<Vec<String>>,
}

/// Runs the benchmark and returns the results. Fails if a forbidden connection passes.
pub(crate) fn measure(runtime: &Runtime) -> Result<Vec<Section>> {
    let mut rows = Rows::default();
    for (group, args) in [("fast path", vec![]), ("bridge", vec!["--fast-path=off".to_owned()])] {
        let daemon = DaemonOptions { args, ..DaemonOptions::default() };
        let options = Options { hosts: 2, daemon, ..Options::default() };
        run_with(options.clone(), |plain| {
            run_with(options, |policed| compare(runtime, group, [plain, policed], &mut rows))
        })?;
    }
    let traffic = Section {
        title: "Cost of a policy",
        how: format!(
            "A client and a server from `pontoon attach` on two hosts, measured as for services. Each rule opens \
             another port between them, for TCP and UDP. The first three networks share their hosts. The bridge's rows \
             have `--fast-path=off`; on an enforced network, they also stand for flows with less than ten packets a \
             second. Nanoseconds, medians of {ROUNDS} rounds in turn."
        ),
        header: HEADER.to_vec(),
        rows: rows.traffic,
    };
    let changes = Section {
        title: "A new rule",
        how: format!(
            "The call of `pontoon policy allow` for a network's last rule, which returns when both kernels have the \
             rule. {CHANGES} times each. Milliseconds."
        ),
        header: vec!["", "network", "min", "p50", "max"],
        rows: rows.changes,
    };
    Ok(vec![traffic, changes])
}

/// Adds the rows of a group. The first cluster gets no policy.
fn compare(runtime: &Runtime, group: &'static str, mut clusters: [&mut Cluster; 2], rows: &mut Rows) -> Result<()> {
    for cluster in &mut clusters {
        cluster.form()?;
        only_switch(cluster.lan())?;
    }
    let [plain, policed] = clusters;
    let api = PolicyServiceClient::new(runtime.block_on(socket::connect(&policed.daemon(0).socket()))?);
    let mut routes = vec![Network::create(policed, "open")?.route("open", port(1))?];
    let mut enforced = Vec::new();
    for (name, count) in SIZES {
        let rules = Rules { api: api.clone(), network: format!("with{count}") };
        let network = Network::create(policed, &rules.network)?;
        policed.cli(0).run(&format!("policy mode {} enforce", rules.network))?;
        let times = runtime.block_on(rules.fill(count))?;
        rows.changes.push([group.to_owned(), name.to_owned()].into_iter().chain(spread(times)).collect());
        // A connection for each rule proves that the kernels have all rules.
        (1..count).try_for_each(|rule| network.route(name, port(rule)).map(drop))?;
        routes.push(network.route(name, port(count))?);
        enforced.push((network, count));
    }
    routes.push(Network::create(plain, "open")?.route("open, cluster without a policy", port(1))?);
    rows.traffic.extend(route::compare((group, routes))?);
    enforced.iter().try_for_each(|(network, count)| network.expect_enforcement(port(*count)))
}

/// Returns the port of a rule. The gaps keep the daemon from merging the ports into one range.
fn port(rule: u16) -> u16 {
    10_000 + 2 * rule
}

/// Containers of a network. Only the server is on the second host.
struct Network {
    client: Netns,
    /// Client without a rule.
    stranger: Netns,
    server: Netns,
    /// Address of the server.
    address: IpAddr,
}

impl Network {
    fn create(cluster: &Cluster, name: &str) -> Result<Self> {
        cluster.cli(0).run(&format!("network create {name} --internal"))?;
        let attach = |host, role: &str| cluster.attached(host, &format!("{name}-{role}"), name);
        let (client, stranger) = (attach(0, "client")?.0.netns, attach(0, "stranger")?.0.netns);
        let (server, attached) = attach(1, "server")?;
        Ok(Self { client, stranger, server: server.netns, address: attached.addresses[0] })
    }

    fn route(&self, name: &'static str, port: u16) -> Result<Route> {
        Route::open(name, &self.client, &self.server, (self.address, port).into())
    }

    /// Checks that the rule for a port admits no other client, and opens no other port.
    fn expect_enforcement(&self, allowed: u16) -> Result<()> {
        let forbidden = [
            ("a client without a rule", &self.stranger, allowed),
            ("a port without a rule", &self.client, allowed - 1),
        ];
        forbidden.into_iter().try_for_each(|(name, client, port)| {
            Route::listen(name, client, &self.server, (self.address, port).into())?.expect_blocked()
        })
    }
}

/// Writer of a network's rules.
struct Rules {
    api: PolicyServiceClient<Channel>,
    network: String,
}

impl Rules {
    /// Creates the rules from 1 to `count`. Returns the times of several creations of the last rule.
    async fn fill(&self, count: u16) -> Result<Vec<Duration>> {
        let others = stream::iter(1..count).map(|rule| self.create(rule));
        others.buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>().await?;
        let (mut last, mut times) = (self.create(count).await?, Vec::new());
        for _ in 0..CHANGES {
            self.remove(last).await?;
            let start = Instant::now();
            last = self.create(count).await?;
            times.push(start.elapsed());
            ensure!(last.warnings.is_empty(), "a new rule has warnings: {:?}", last.warnings);
        }
        Ok(times)
    }

    async fn create(&self, rule: u16) -> Result<PolicyResponse> {
        let request = CreateRuleRequest {
            network: self.network.clone(),
            from: vec![format!("name={}-client", self.network)],
            to: vec![format!("name={}-server", self.network)],
            ports: vec![format!("{0}/tcp,{0}/udp", port(rule))],
        };
        Ok(self.api.clone().create_rule(request).await?.into_inner())
    }

    async fn remove(&self, created: PolicyResponse) -> Result<()> {
        let rule = created.policy.and_then(|mut policy| policy.rules.pop()?.rule).context("the answer has no rule")?;
        let request = RemoveRulesRequest { network: self.network.clone(), rules: vec![rule.id], all: false };
        Ok(self.api.clone().remove_rules(request).await.map(drop)?)
    }
}
