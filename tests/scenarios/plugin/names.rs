//! The moment from which a starting container of Docker has the names of the cluster.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::dns::{DnsClient, Resolver};
use serde_json::json;

use super::overlay::{SOON, overlay, with_plugins};

const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// A real engine takes so long from its resolver to the container's process that only a busy host shows the gap.
#[test]
fn the_first_query_after_the_last_call_of_a_start_gets_a_name_of_the_cluster() -> Result<()> {
    with_plugins(1, |cluster, plugin| {
        let network = overlay(cluster, plugin, "web", "10.7.0.0/24")?;
        let (_server, attached) = cluster.attached(0, "db", "web")?;

        for job in 0..5 {
            let endpoint = format!("{job:e<64}");
            let netns = cluster.netns(&format!("job{job}"))?;
            let client = DnsClient::in_netns(netns.clone(), SOON)?;

            let answer = plugin.request("IpamDriver.RequestAddress", &network.address(""))?;
            let address = answer["Address"].as_str().context("no address")?;
            plugin.request("NetworkDriver.CreateEndpoint", &network.create_endpoint(&endpoint, address))?;

            let mut join = network.of_endpoint(&endpoint);
            join["SandboxKey"] = json!(netns.path());
            plugin.request("NetworkDriver.Join", &join)?;

            // Like Docker's resolver, this one denies the names of the cluster.
            Resolver::start(&netns, DOCKER_RESOLVER.into())?;
            let _listener = netns.enter(|| Ok(TcpListener::bind((DOCKER_RESOLVER, 53))?))?;
            plugin.request("NetworkDriver.EndpointOperInfo", &network.of_endpoint(&endpoint))?;

            let found = client.addresses("db")?;
            ensure!(found == attached.addresses, "job {job}: {found:?}");
        }
        Ok(())
    })
}
