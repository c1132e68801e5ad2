//! Calls of `pontoon` as a CNI plugin, without an engine.

use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use serde_json::{Value, json};

use super::{Container, program};

/// Input of the plugin for one container on one network.
#[derive(Debug, Clone)]
pub struct CniCall {
    /// Configuration, for the standard input.
    pub config: Value,
    /// The whole environment, except for `CNI_COMMAND`.
    pub env: BTreeMap<&'static str, String>,
}

impl CniCall {
    pub(super) fn new(socket: &Path, container: &Container, network: &str) -> Self {
        let env = [
            ("PONTOON_HOST", format!("unix://{}", socket.display())),
            ("CNI_CONTAINERID", container.name.clone()),
            ("CNI_NETNS", container.netns.path().display().to_string()),
            ("CNI_IFNAME", "eth0".to_owned()),
            ("CNI_PATH", "/opt/cni/bin".to_owned()),
        ];

        Self { config: json!({"cniVersion": "1.0.0", "name": network, "type": "pontoon"}), env: env.into() }
    }

    /// Sets `CNI_ARGS`, such as `a=1;b=2`.
    #[must_use]
    pub fn with_args(mut self, args: &str) -> Self {
        self.env.insert("CNI_ARGS", args.to_owned());
        self
    }

    /// Sets the values of the capabilities, such as `portMappings`.
    #[must_use]
    pub fn with_runtime_config(mut self, values: Value) -> Self {
        self.config["runtimeConfig"] = values;
        self
    }

    /// Sends ADD, and returns the container's addresses.
    ///
    /// # Errors
    ///
    /// The plugin refuses, or its result has no addresses.
    pub fn add(&self) -> Result<Vec<IpAddr>> {
        let result = self.run("ADD")?;
        let address = |entry: &Value| entry["address"].as_str()?.split_once('/')?.0.parse().ok();

        let addresses: Option<Vec<IpAddr>> = result["ips"].as_array().and_then(|ips| ips.iter().map(address).collect());
        addresses.with_context(|| format!("the result has no addresses: {result}"))
    }

    /// Sends a command, and returns the result. `Value::Null` stands for an empty output.
    ///
    /// # Errors
    ///
    /// The plugin refuses.
    pub fn run(&self, command: &str) -> Result<Value> {
        self.try_run(command)?.map_err(|error| anyhow!("{command} with {:?}: {error}", self.env))
    }

    /// Sends a command, and returns the result or the plugin's error.
    ///
    /// # Errors
    ///
    /// The plugin cannot be run, or its output is not JSON.
    pub fn try_run(&self, command: &str) -> Result<Result<Value, Value>> {
        self.try_with_input(command, self.config.to_string().as_bytes())
    }

    /// Sends a command with any bytes in place of the configuration.
    ///
    /// # Errors
    ///
    /// As [`CniCall::try_run`].
    pub fn try_with_input(&self, command: &str, input: &[u8]) -> Result<Result<Value, Value>> {
        // A pipe would break if the plugin refuses before it reads.
        let mut file = tempfile::tempfile()?;
        file.write_all(input)?;
        file.rewind()?;

        let mut plugin = Command::new(program("pontoon")?);
        let output = plugin.env_clear().envs(&self.env).env("CNI_COMMAND", command).stdin(file).output()?;
        if output.status.success() && output.stdout.trim_ascii().is_empty() {
            return Ok(Ok(Value::Null));
        }

        let answer: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{command}: {output:?}"))?;
        Ok(if output.status.success() { Ok(answer) } else { Err(answer) })
    }
}
