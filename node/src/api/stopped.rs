//! Checks for `pontoon doctor` on a host whose daemon does not run. The command runs `pontoond --examine` for them.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::diagnosis::doctor::{self, Check, Finding};
use pontoon_store::model::object::Family;
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::config::{Config, ConfigError};
use crate::{docker, kernel};

/// Timeout for a connection to this host's peer port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Examines the configuration, the kernel, the ports and Docker. Returns an encoded `ExamineResponse`.
pub async fn examine(config: Result<Config, ConfigError>) -> Vec<u8> {
    let cure = "systemctl start pontoond (journalctl -u pontoond shows why the daemon has stopped)";
    let mut found = vec![Finding::failure(Check::Cluster, "pontoond does not run", cure)];

    match config {
        Ok(config) => found.extend(of_host(&config).await),
        Err(error) => {
            // The error can have several lines, and the evidence has only one line.
            let evidence = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
            let cure = "correct the option; pontoond --check-config tests it";
            found.push(Finding::failure(Check::Cluster, evidence, cure));
        }
    }

    v1::ExamineResponse { findings: found.into_iter().map(Into::into).collect() }.encode_to_vec()
}

async fn of_host(config: &Config) -> Vec<Finding> {
    if kernel::check_privileges().is_err() {
        return vec![Finding::warning(Check::Kernel, "only root can examine this host", "sudo pontoon doctor")];
    }

    let mut found = Vec::new();
    if let Some(docker) = &config.docker {
        let engine = docker::survey_engine(&docker.socket).await;
        found.push(doctor::engine(&docker.socket.display().to_string(), Some(&engine), false));
    }

    found.extend(doctor::kernel(&kernel::release(), &kernel::trials()));
    found.push(of_peer_port(config.listen).await);

    match kernel::look(&config.names(), None, config.vxlan_port) {
        Ok(host) => {
            found.extend(doctor::guard(None, &host.facts, None));
            found.extend(doctor::vxlan_port(config.vxlan_port, Family::V4, None, &host.holders, &host.devices));
        }
        Err(error) => found.push(Finding::failure(Check::Kernel, error.to_string(), "install the package nftables")),
    }
    found
}

/// Checks the peer port with a connection. A listener of this process could keep the daemon from starting.
async fn of_peer_port(listen: SocketAddr) -> Finding {
    let port = listen.port();
    let address = if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, port).into() } else { listen };
    let is_used = matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)));

    let finding = if is_used {
        let list = ShellCommand::new("ss -tlpn").arg(format!("sport = :{port}"));
        let cure = format!("stop that program ({list} lists it), or set another port with listen");
        Finding::failure(Check::Ports, format!("another program uses TCP port {port}"), cure)
    } else {
        Finding::ok(Check::Ports, format!("TCP port {port} is free"))
    };
    finding.about(format!("{port}/tcp"))
}
