//! Methods and options of the plugin socket. The scenario sends the requests of an engine. A refused request has no
//! facts.

use anyhow::Result;
use pontoon_tests::lab::{Cluster, Plugin};
use serde_json::{Value, json};

use super::json::shape;
use super::record::Facts;

/// Number of the network for endpoints. `pontoon` creates the network, because a network of an engine is unusable until
/// the engine reports the name.
const KNOWN: u8 = 100;
/// Address of the endpoints, in the network [`KNOWN`].
const ADDRESS: &str = "10.20.100.9";

/// Options of `docker network create -o`, with a value and the field of the network that shows the effect.
const NETWORK_OPTIONS: [(&str, &str, &str); 6] = [
    ("mtu", "1400", "mtu"),
    ("com.docker.network.driver.mtu", "1300", "mtu"),
    ("vni", "77", "vni"),
    ("encrypted", "false", "encrypted"),
    ("multicast", "true", "multicast"),
    ("discover", "traefik.", "discover"),
];

/// Returns the fields in the answers to all methods, in the order of a container's life. Needs the network
/// [`KNOWN`] from [`options`].
pub(super) fn methods(plugin: &Plugin) -> Result<Facts> {
    let (address, gateway) = (json!({ "PoolID": subnet(KNOWN), "Address": ADDRESS }), "com.docker.network.gateway");
    let mut facts = Facts::new();
    for (method, request) in [
        ("Plugin.Activate", json!({})),
        ("NetworkDriver.GetCapabilities", json!({})),
        ("NetworkDriver.DiscoverNew", json!({})),
        ("NetworkDriver.DiscoverDelete", json!({})),
        ("IpamDriver.GetCapabilities", json!({})),
        ("IpamDriver.GetDefaultAddressSpaces", json!({})),
        ("IpamDriver.RequestPool", json!({ "Pool": subnet(1) })),
        ("IpamDriver.RequestAddress", json!({ "PoolID": subnet(1), "Options": { "RequestAddressType": gateway } })),
        ("NetworkDriver.CreateNetwork", network(1, &json!({}))),
        ("IpamDriver.RequestAddress", address.clone()),
        ("NetworkDriver.CreateEndpoint", endpoint(&json!({}))),
        ("NetworkDriver.Join", endpoint(&json!({}))),
        ("NetworkDriver.EndpointOperInfo", endpoint(&json!({}))),
        ("NetworkDriver.Leave", endpoint(&json!({}))),
        ("NetworkDriver.DeleteEndpoint", endpoint(&json!({}))),
        ("IpamDriver.ReleaseAddress", address),
        ("NetworkDriver.DeleteNetwork", json!({ "NetworkID": id(1) })),
        ("IpamDriver.ReleasePool", json!({ "PoolID": subnet(1) })),
        // The claim of this subnet stays, so that `pontoon watch` shows a claim.
        ("IpamDriver.RequestPool", json!({ "Pool": subnet(KNOWN + 1) })),
    ] {
        if let Some(answer) = accepted(plugin, method, &request)? {
            shape(&format!("plugin POST /{method}: $"), &answer, &mut facts);
        }
    }
    Ok(facts)
}

/// Returns the accepted options of networks and endpoints, and their effects.
pub(super) fn options(cluster: &Cluster, plugin: &Plugin) -> Result<Facts> {
    let generic = |name: &str, value: &str| json!({ "com.docker.network.generic": { name: value } });
    let cases = NETWORK_OPTIONS.map(|(name, value, field)| (format!("-o {name}={value}"), generic(name, value), field));
    let internal = ("--internal".to_owned(), json!({ "com.docker.network.internal": true }), "internal");
    let mut facts = Facts::new();
    for (number, (option, options, field)) in (2..).zip(cases.into_iter().chain([internal])) {
        plugin.request("IpamDriver.RequestPool", &json!({ "Pool": subnet(number) }))?;
        if accepted(plugin, "NetworkDriver.CreateNetwork", &network(number, &options))?.is_some() {
            let shown = cluster.cli(0).run(&format!("network inspect {}", &id(number)[..12]))?;
            facts.insert(format!("network option {option} sets {field} to {}", shown["network"][field]));
        } else {
            plugin.request("IpamDriver.ReleasePool", &json!({ "PoolID": subnet(number) }))?;
        }
    }

    // Engines keep these options with the networks of earlier releases.
    let created = cluster.cli(0).run(&format!("network create known --subnet {}", subnet(KNOWN)))?;
    let ids = [created["network"]["id"].to_string(), cluster.status(0)?["cluster_id"].to_string().replace('"', "")];
    let known = json!({ "pontoon.network": ids[0], "pontoon.cluster": ids[1] });
    let pool = accepted(plugin, "IpamDriver.RequestPool", &json!({ "Options": known }))?;
    facts.extend(pool.map(|pool| format!("IPAM options pontoon.network and pontoon.cluster select {}", pool["Pool"])));
    let request = network(KNOWN, &json!({ "com.docker.network.generic": known }));
    let answer = accepted(plugin, "NetworkDriver.CreateNetwork", &request)?;
    facts.extend(answer.map(|_| "network options pontoon.network and pontoon.cluster are accepted".to_owned()));

    for (name, value) in [
        ("com.docker.network.endpoint.exposedports", json!([{ "Proto": 6, "Port": 80 }])),
        ("com.docker.network.portmap", json!([{ "Proto": 6, "Port": 80, "HostPort": 8080 }])),
        ("com.docker.network.endpoint.ifname", json!("net0")),
        ("com.example.unknown", json!("x")),
    ] {
        let (address, request) = (json!({ "PoolID": subnet(KNOWN), "Address": ADDRESS }), json!({ name: value }));
        plugin.request("IpamDriver.RequestAddress", &address)?;
        if accepted(plugin, "NetworkDriver.CreateEndpoint", &endpoint(&request))?.is_some() {
            facts.insert(format!("endpoint option {name} is accepted"));
            plugin.request("NetworkDriver.DeleteEndpoint", &endpoint(&request))?;
        }
        plugin.request("IpamDriver.ReleaseAddress", &address)?;
    }
    Ok(facts)
}

/// Returns the answer to a request. `None`: the daemon has refused the request.
fn accepted(plugin: &Plugin, method: &str, request: &Value) -> Result<Option<Value>> {
    let answer = plugin.call(method, request)?;
    if answer.status == 200 && answer.error(method).is_none() {
        return Ok(Some(answer.body));
    }
    eprintln!("{method} {request} was refused: {answer:?}");
    Ok(None)
}

/// Returns the engine's id of a network.
fn id(number: u8) -> String {
    format!("f{number:03}").repeat(16)
}

fn subnet(number: u8) -> String {
    format!("10.20.{number}.0/24")
}

fn network(number: u8, options: &Value) -> Value {
    let data = json!({ "AddressSpace": "pontoon", "Pool": subnet(number), "Gateway": format!("10.20.{number}.1/24") });
    json!({ "NetworkID": id(number), "Options": options, "IPv4Data": [data] })
}

fn endpoint(options: &Value) -> Value {
    let interface = json!({ "Address": format!("{ADDRESS}/24") });
    json!({ "NetworkID": id(KNOWN), "EndpointID": "e".repeat(64), "Interface": interface, "Options": options })
}
