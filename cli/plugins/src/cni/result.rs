//! The output of ADD, and its comparison at CHECK.

use pontoon_proto::v1::{CheckContainerResponse, StartContainerResponse};
use pontoon_proto::value;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::error::{CniError, ErrorCode};
use super::{Config, NEWEST_VERSION, dns};
use crate::nullable;

/// The result of the earlier plugins in a CNI file, and the place of Pontoon's interface.
#[derive(Debug, Clone, PartialEq)]
pub struct Chain {
    version: String,
    ifname: String,
    netns: String,
    result: ChainResult,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ChainResult {
    #[serde(deserialize_with = "nullable")]
    interfaces: Vec<Value>,
    #[serde(deserialize_with = "nullable")]
    ips: Vec<Value>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Chain {
    pub(super) fn of(config: &Config, ifname: &str, netns: &str) -> Result<Self, CniError> {
        let version: String = config.get("cniVersion")?;
        let mut result: ChainResult = config.get("prevResult")?;
        result.others.insert("cniVersion".to_owned(), version.as_str().into());

        let settings = dns::settings(config)?;
        if !settings.is_empty() {
            result.others.insert(dns::KEY.to_owned(), settings.into());
        }
        Ok(Self { version, ifname: ifname.to_owned(), netns: netns.to_owned(), result })
    }

    /// Returns the name servers in the output of ADD.
    pub fn name_servers(&self) -> Vec<String> {
        self.result.others.get(dns::KEY).map(dns::servers).unwrap_or_default()
    }

    /// Returns the output of ADD. The output omits the egress interface, or Nomad could announce the wrong address.
    pub fn output(mut self, started: &StartContainerResponse) -> Value {
        for address in &started.addresses {
            let mut ip = json!({ "address": address, "interface": self.result.interfaces.len() });
            if self.version.starts_with("0.") {
                ip["version"] = if address.contains(':') { "6" } else { "4" }.into();
            }
            self.result.ips.push(ip);
        }

        let mut interface = json!({ "name": self.ifname, "mac": started.mac, "sandbox": self.netns });
        if self.version == NEWEST_VERSION {
            interface["mtu"] = started.mtu.into();
        }
        self.result.interfaces.push(interface);

        json!(self.result)
    }

    /// Compares the present addresses with the result of ADD.
    ///
    /// # Errors
    ///
    /// The interface lacks an address of the result.
    pub fn check(&self, present: &CheckContainerResponse) -> Result<(), CniError> {
        let is_own = |interface: &Value| {
            interface["name"] == self.ifname && interface["sandbox"].as_str().is_some_and(|path| !path.is_empty())
        };
        let Some(index) = self.result.interfaces.iter().position(is_own) else { return Ok(()) };

        let own = self.result.ips.iter().filter(|ip| ip["interface"] == index);
        for expected in own.filter_map(|ip| ip["address"].as_str()) {
            if !present.addresses.iter().any(|address| value::address(address) == value::address(expected)) {
                let message = format!("interface {:?} lacks the address {expected:?}", self.ifname);
                return Err(CniError::new(ErrorCode::Other, message, "restart the container"));
            }
        }
        Ok(())
    }
}
