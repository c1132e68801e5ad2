//! `pontoon` as the plugin of CNI and of podman's netavark. The crate `pontoon-plugins` has the formats.

mod daemon;

use std::env;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;

use pontoon_plugins::cni::{self, Call, CniError, ErrorCode, Variables};
use pontoon_plugins::netavark::{self, NetavarkError};
use serde_json::Value;

use self::daemon::{Patience, Removal, ask};
use crate::failure::Failure;

/// Maximum size of the input, in bytes. A port takes about 80 bytes.
const MAX_INPUT_BYTES: u64 = 16 << 20;

/// The call of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Plugin {
    Cni,
    Netavark(NetavarkCommand),
}

/// Arguments of netavark's plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NetavarkCommand {
    Info,
    Create,
    Setup { netns: String },
    Teardown,
}

impl Plugin {
    /// Returns `None` for an ordinary command. CNI passes no arguments, so a user's own plugin can run `pontoon attach`
    /// with `CNI_COMMAND` in the environment.
    pub(crate) fn of(words: &[OsString], has_cni_command: bool) -> Option<Self> {
        let [program, command, rest @ ..] = words else { return has_cni_command.then_some(Self::Cni) };
        if !Path::new(program).parent()?.ends_with("netavark") {
            return None;
        }

        let netns = rest.first().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
        let command = match command.to_str()? {
            "info" => NetavarkCommand::Info,
            "create" => NetavarkCommand::Create,
            "setup" => NetavarkCommand::Setup { netns },
            "teardown" => NetavarkCommand::Teardown,
            _ => return None,
        };
        Some(Self::Netavark(command))
    }

    /// Answers the call. Both protocols expect their errors on the standard output.
    pub(crate) fn run(self) -> ExitCode {
        let result = match self {
            Self::Cni => run_cni(),
            Self::Netavark(command) => run_netavark(command).map_err(|error| error.output()),
        };

        let (output, code) = match result {
            Ok(None) => return ExitCode::SUCCESS,
            Ok(Some(output)) => (output, ExitCode::SUCCESS),
            Err(error) => (error.to_string(), ExitCode::FAILURE),
        };
        writeln!(io::stdout(), "{output}").map_or(ExitCode::FAILURE, |()| code)
    }
}

impl From<Failure> for CniError {
    fn from(failure: Failure) -> Self {
        Self::of_reason(&failure.reason, &failure.message, &failure.hint)
    }
}

impl From<Failure> for NetavarkError {
    fn from(failure: Failure) -> Self {
        Self::of_reason(&failure.reason, &failure.message, &failure.hint)
    }
}

fn run_cni() -> Result<Option<String>, Value> {
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    let variables: Variables = env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect();

    let input = read_input();
    let answer = match &input {
        Ok(input) => Call::parse(&variables, input).and_then(|call| answer_cni(call, &variables)),
        Err(failure) => Err(CniError::new(ErrorCode::Io, &failure.message, &failure.hint)),
    };
    answer.map_err(|error| error.output(&cni::output_version(&input.unwrap_or_default())))
}

fn answer_cni(call: Call, variables: &Variables) -> Result<Option<String>, CniError> {
    match call {
        Call::Version(output) => return Ok(Some(output.to_string())),
        Call::Add(request, chain) => {
            let mut request = tonic::Request::new(*request);
            for server in chain.name_servers().iter().filter_map(|server| server.parse().ok()) {
                request.metadata_mut().append(pontoon_proto::NAME_SERVER, server);
            }
            let started = ask(Patience::WhileStarting, async |client| client.start_container(request).await)?;
            return Ok(Some(chain.output(&started).to_string()));
        }
        // nerdctl and `ctr` send DEL without a namespace before each signal, also before one that ends nothing.
        Call::Del(request) => {
            let has_namespace = variables.get("CNI_NETNS").is_some_and(|path| Path::new(path).exists());
            daemon::stop(request, if has_namespace { Removal::Now } else { Removal::AtEnd })?;
        }
        // Nomad destroys the namespace after a failed check.
        Call::Check(request, chain) => {
            chain.check(&ask(Patience::Full, async |client| client.check_container(request).await)?)?;
        }
        Call::Gc(request) => {
            ask(Patience::WhileStarting, async |client| client.collect_containers(request).await)?;
        }
        Call::Status(request) => {
            ask(Patience::Short, async |client| client.check_network(request).await)
                .map_err(|failure| CniError::new(ErrorCode::Unavailable, failure.message, failure.hint))?;
        }
    }
    Ok(None)
}

fn run_netavark(command: NetavarkCommand) -> Result<Option<String>, NetavarkError> {
    match command {
        NetavarkCommand::Info => Ok(Some(netavark::info().to_string())),
        NetavarkCommand::Create => {
            let request = netavark::create(&read_input()?)?;
            let created = ask(Patience::WhileStarting, async |client| client.create_podman_network(request).await)?;
            Ok(Some(created.network))
        }
        NetavarkCommand::Setup { netns } => {
            let input = read_input()?;
            let request = netavark::setup(&netns, &input)?;
            let started = ask(Patience::WhileStarting, async |client| client.start_container(request).await)?;
            Ok(Some(netavark::status(&input, &started)?.to_string()))
        }
        NetavarkCommand::Teardown => {
            daemon::stop(netavark::teardown(&read_input()?)?, Removal::Now)?;
            Ok(None)
        }
    }
}

fn read_input() -> Result<Vec<u8>, Failure> {
    let mut input = Vec::new();
    let cause = match io::stdin().take(MAX_INPUT_BYTES + 1).read_to_end(&mut input) {
        Ok(length) if length as u64 <= MAX_INPUT_BYTES => return Ok(input),
        Ok(_) => "the input is too long".to_owned(),
        Err(error) => error.to_string(),
    };

    let hint = format!("pass at most {} MiB of JSON on the standard input", MAX_INPUT_BYTES >> 20);
    Err(Failure::local("LOCAL", format!("cannot read the engine's call: {cause}"), hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_call_of_an_engine_selects_a_plugin() {
        let setup = Plugin::Netavark(NetavarkCommand::Setup { netns: "/run/netns/a".into() });

        for (line, has_cni_command, expected) in [
            ("/opt/cni/bin/pontoon", true, Some(Plugin::Cni)),
            ("/opt/cni/bin/pontoon", false, None),
            ("pontoon attach app --pid 7", true, None),
            ("/usr/libexec/netavark/pontoon setup /run/netns/a", true, Some(setup)),
            ("/home/netavark/pontoon status", false, None),
            ("/usr/bin/pontoon info", false, None),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(Plugin::of(&words, has_cni_command), expected, "{line}");
        }
    }
}
