//! Requests of an engine for networks and containers, and checks that nothing is left.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, DaemonOptions, LAN_INTERFACE, Netns, Options, Plugin, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

/// Time limit for a change to reach the whole cluster.
pub(super) const SOON: Duration = Duration::from_secs(10);

/// Runs a scenario on daemons with open plugin sockets, and checks that the first daemon survives.
pub(super) fn with_plugins(hosts: usize, scenario: impl FnOnce(&mut Cluster, &Plugin) -> Result<()>) -> Result<()> {
    let daemon = DaemonOptions { plugin: true, ..DaemonOptions::default() };
    run_with(Options { hosts, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        let plugin = cluster.daemon(0).plugin();
        scenario(cluster, &plugin)?;
        ensure!(cluster.daemon(0).pid().is_some(), "the daemon is gone");
        cluster.status(0).map(drop)
    })
}

/// Network of the cluster in the engine of the first host.
#[derive(Debug, Clone)]
pub(super) struct Overlay {
    /// Id in the cluster.
    pub(super) id: String,
    /// Id in the engine.
    pub(super) engine_id: String,
    /// Subnet, a /24.
    pub(super) subnet: String,
}

/// Creates a network in the cluster. Also sends the requests that an engine sends when the daemon adds the network to
/// the engine.
pub(super) fn overlay(cluster: &Cluster, plugin: &Plugin, name: &str, subnet: &str) -> Result<Overlay> {
    let created = cluster.cli(0).run(&format!("network create {name} --subnet {subnet}"))?;
    let id = created["network"]["id"].to_string().trim_matches('"').to_owned();
    let option = json!({ "pontoon.network": id });
    let pool = json!({ "AddressSpace": "pontoon", "Pool": subnet, "SubPool": "", "Options": option, "V6": false });
    let answer = plugin.request("IpamDriver.RequestPool", &pool)?;
    ensure!(answer == json!({ "PoolID": subnet, "Pool": subnet, "Data": {} }), "{answer}");
    let network = Overlay { id, engine_id: format!("{name:0<64}"), subnet: subnet.to_owned() };
    plugin.request("NetworkDriver.CreateNetwork", &network.create(&json!({ "pontoon.network": network.id })))?;
    wait_block(cluster, name)?;
    Ok(network)
}

/// Waits until the report of the engine's copy has given the first host a block. An earlier container would get other
/// addresses.
pub(super) fn wait_block(cluster: &Cluster, network: &str) -> Result<()> {
    wait_for("a block of addresses", SOON, || {
        let answer = cluster.cli(0).run(&format!("lease ls --network {network} --state spare"))?;
        ensure!(answer["leases"].as_array().is_some_and(|leases| !leases.is_empty()), "{answer}");
        Ok(())
    })
}

impl Overlay {
    /// Returns a `CreateNetwork` request with `-o` options.
    pub(super) fn create(&self, options: &Value) -> Value {
        let gateway = format!("{}/24", gateway(&self.subnet));
        let data = json!({ "AddressSpace": "pontoon", "Pool": self.subnet, "Gateway": gateway, "AuxAddresses": null });
        json!({
            "NetworkID": self.engine_id,
            "Options": { "com.docker.network.enable_ipv6": false, "com.docker.network.generic": options },
            "IPv4Data": [data],
            "IPv6Data": [],
        })
    }

    pub(super) fn address(&self, address: &str) -> Value {
        json!({ "PoolID": self.subnet, "Address": address, "Options": {} })
    }

    pub(super) fn create_endpoint(&self, endpoint: &str, address: &str) -> Value {
        let interface = json!({ "Address": address, "AddressIPv6": "", "MacAddress": "" });
        json!({ "NetworkID": self.engine_id, "EndpointID": endpoint, "Interface": interface, "Options": {} })
    }

    pub(super) fn of_endpoint(&self, endpoint: &str) -> Value {
        json!({ "NetworkID": self.engine_id, "EndpointID": endpoint })
    }

    /// Sends the requests for the start of a container. Returns the container's address with a prefix length.
    pub(super) fn start(&self, plugin: &Plugin, endpoint: &str) -> Result<String> {
        let answer = plugin.request("IpamDriver.RequestAddress", &self.address(""))?;
        let address = answer["Address"].as_str().context("no address")?.to_owned();
        plugin.request("NetworkDriver.CreateEndpoint", &self.create_endpoint(endpoint, &address))?;
        plugin.request("NetworkDriver.Join", &self.of_endpoint(endpoint))?;
        Ok(address)
    }

    /// Sends the requests for the end of a container.
    pub(super) fn stop(&self, plugin: &Plugin, endpoint: &str, address: &str) -> Result<()> {
        let (address, _) = address.split_once('/').context("no prefix length")?;
        for method in ["NetworkDriver.Leave", "NetworkDriver.DeleteEndpoint"] {
            plugin.request(method, &self.of_endpoint(endpoint))?;
        }
        plugin.request("IpamDriver.ReleaseAddress", &self.address(address)).map(drop)
    }
}

fn gateway(subnet: &str) -> String {
    subnet.replace(".0/24", ".1")
}

/// Returns the states and addresses of all pending and active leases.
pub(super) fn in_use(cluster: &Cluster) -> Result<Vec<String>> {
    let mut used = Vec::new();
    for state in ["pending", "active"] {
        let answer = cluster.cli(0).run(&format!("lease ls --state {state}"))?;
        let leases = answer["leases"].as_array().context("no leases")?;
        used.extend(leases.iter().map(|view| format!("{state} {}", view["lease"]["address"])));
    }
    Ok(used)
}

/// Returns the names of the links in a namespace, except the links that exist without containers.
pub(super) fn links(netns: &Netns) -> Result<Vec<String>> {
    let shown = netns.run("ip", &["-json", "link", "show"])?;
    let links: Value = serde_json::from_str(&shown).with_context(|| format!("ip printed {shown:?}"))?;
    let names = links.as_array().context("no list")?.iter().filter_map(|link| link["ifname"].as_str());
    let others = ["lo", LAN_INTERFACE, "br16777215", "vx16777215"];
    Ok(names.filter(|name| !others.contains(name)).map(str::to_owned).collect())
}

/// Checks that no address is in use, and that no interface is left on the first host.
pub(super) fn nothing_is_left(cluster: &Cluster) -> Result<()> {
    let used = in_use(cluster)?;
    ensure!(used.is_empty(), "there are leases left: {used:?}");
    wait_for("the interfaces to be gone", SOON, || {
        let mut left = links(&cluster.hosts()[0].netns)?;
        if cluster.overlay(0).path().exists() {
            left.extend(links(cluster.overlay(0))?);
        }
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}
