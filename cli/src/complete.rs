//! Completion of names. The shell runs `pontoon` for each completion.

use std::collections::BTreeSet;
use std::env;
use std::time::Duration;

use clap::{Command, CommandFactory};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompletionCandidate, Shell};
use pontoon_proto::v1::{
    LeaseState, ListAddressesRequest, ListAdminsRequest, ListLeasesRequest, ListNetworksRequest, ListNodesRequest,
    ListServicesRequest, ListTokensRequest, ReadOptions,
};

use crate::args::{Cli, EventsArgs, Format, Global};
use crate::failure::Failure;
use crate::session::{Kind, Session};
use crate::{context, render};

/// Variable with the name of the shell that wants a completion.
pub(crate) const VARIABLE: &str = "PONTOON_COMPLETE";

/// Maximum time to wait for the daemon, because the user waits for the shell.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Read options: a completion needs no answer of the leader.
const STALE: Option<ReadOptions> = Some(ReadOptions { stale: true });

type Names = Result<Vec<String>, Failure>;

/// Returns the command line, with a source of names for each argument whose value is a network, service, node,
/// container, movable address, token, admin or context.
pub(crate) fn command() -> Command {
    let mut command = Cli::command();
    // clap adds `--help` to each command only now.
    command.build();
    with_names(command)
}

/// Returns the script that asks `pontoon` for the completions of a shell.
pub(crate) fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    if let Some(completer) = Shells::builtins().completer(&shell.to_string()) {
        // A write into memory cannot fail.
        let _ = completer.write_registration(VARIABLE, "pontoon", "pontoon", "pontoon", &mut script);
    }

    if shell == Shell::Zsh {
        // zsh loads the file at the first completion, and expects the completions at once.
        script.extend(b"[[ $funcstack[1] != _pontoon ]] || _clap_dynamic_completer_pontoon\n");
    }
    String::from_utf8_lossy(&script).into_owned()
}

fn with_names(command: Command) -> Command {
    // A host joins with the secret of a token, which no list contains.
    let joins = command.get_name() == "join";
    let has_events = command.get_name() == "events";

    let command = command.mut_args(|argument| {
        // A hidden option is completed only if no name and no subcommand fits.
        let is_option = !argument.is_positional();
        let argument = argument.hide(is_option);

        let value = argument.get_value_names().and_then(|names| names.first()).map(|name| name.to_string());
        match value.as_deref() {
            Some("NETWORK") => argument.add(ArgValueCandidates::new(|| from_daemon(networks))),
            Some("SERVICE") => argument.add(ArgValueCandidates::new(|| from_daemon(services))),
            Some("MOVABLE") => argument.add(ArgValueCandidates::new(|| from_daemon(addresses))),
            Some("CONTAINER") if !is_option => argument.add(ArgValueCandidates::new(|| from_daemon(containers))),
            Some("NODE") => argument.add(ArgValueCandidates::new(|| from_daemon(nodes))),
            Some("FROM" | "TO[:PORT]") if !is_option => argument.add(ArgValueCandidates::new(|| from_daemon(peers))),
            Some("TARGET") if argument.get_id() == "out" => {
                argument.add(ArgValueCandidates::new(|| Vec::from(["host", "internet"].map(CompletionCandidate::new))))
            }
            Some("TARGET") => argument.add(ArgValueCandidates::new(|| from_daemon(targets))),
            Some("TOKEN") if !joins => argument.add(ArgValueCandidates::new(|| from_daemon(tokens))),
            Some("FILTER") if has_events => argument.add(ArgValueCandidates::new(event_filters)),
            Some("ADMIN") => argument.add(ArgValueCandidates::new(|| from_daemon(admins))),
            Some("CONTEXT") => argument.add(ArgValueCandidates::new(|| candidates(contexts()))),
            _ => argument,
        }
    });

    // Of `ls` and `list`, only `ls` is offered.
    let hidden_alias = match command.get_name() {
        "ls" => Some("list"),
        "rm" => Some("remove"),
        _ => None,
    };
    command.visible_alias(None::<&str>).aliases(hidden_alias).mut_subcommands(with_names)
}

fn candidates(names: Names) -> Vec<CompletionCandidate> {
    let names = names.unwrap_or_default();
    names.into_iter().filter(|name| is_plain(name)).map(CompletionCandidate::new).collect()
}

/// Returns whether a shell takes the name as one word. Other users choose the names, and a shell would run
/// `$(command)` in a name.
fn is_plain(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '+' | '@'))
}

fn from_daemon(list: impl AsyncFnOnce(&Session) -> Names) -> Vec<CompletionCandidate> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    candidates(runtime.block_on(async { list(&Session::open(&typed()).await?).await }))
}

/// Returns the filters of `pontoon events`, as `KEY=VALUE`.
fn event_filters() -> Vec<CompletionCandidate> {
    let mut filters = Vec::new();
    for &(key, fixed_values) in EventsArgs::FILTERS {
        let values = match key {
            "node" => from_daemon(nodes),
            "network" => from_daemon(networks),
            "container" => from_daemon(containers),
            "service" => from_daemon(services),
            _ => fixed_values.iter().map(CompletionCandidate::new).collect(),
        };
        filters.extend(values.into_iter().map(|value| value.add_prefix(format!("{key}="))));
    }
    filters
}

/// Returns the global options that the user has typed so far.
fn typed() -> Global {
    let words = env::args().skip_while(|word| word != "--").skip(1);
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(words).ok();
    let context = matches.as_ref().and_then(|matches| matches.get_one::<String>("context"));
    let host = matches.as_ref().and_then(|matches| matches.get_one("host"));
    Global {
        host: host.cloned(),
        context: context.cloned(),
        output: Format::Table,
        format: None,
        timeout: Some(TIMEOUT),
    }
}

async fn networks(session: &Session) -> Names {
    let request = ListNetworksRequest { read: STALE };
    let answer = session.call(Kind::READ, "", session.networks().list_networks(request)).await?;
    Ok(answer.networks.into_iter().filter_map(|view| Some(view.network?.name)).collect())
}

async fn nodes(session: &Session) -> Names {
    let request = ListNodesRequest { read: STALE };
    let answer = session.call(Kind::READ, "", session.nodes().list_nodes(request)).await?;
    Ok(answer.nodes.into_iter().filter_map(|member| Some(member.node?.name)).collect())
}

/// Returns the names of nodes and containers.
async fn targets(session: &Session) -> Names {
    Ok([nodes(session).await?, containers(session).await?].concat())
}

/// Returns the names of containers and services.
async fn peers(session: &Session) -> Names {
    Ok([containers(session).await?, services(session).await?].concat())
}

async fn containers(session: &Session) -> Names {
    let request = ListLeasesRequest { read: STALE, state: LeaseState::Active.into(), ..ListLeasesRequest::default() };
    let answer = session.call(Kind::READ, "", session.networks().list_leases(request)).await?;
    let leases = answer.leases.into_iter().filter(|view| !view.host);
    let containers: BTreeSet<String> = leases.filter_map(|view| Some(view.lease?.name)).collect();
    Ok(containers.into_iter().collect())
}

async fn services(session: &Session) -> Names {
    let request = ListServicesRequest { read: STALE, ..ListServicesRequest::default() };
    let answer = session.call(Kind::READ, "", session.balancer().list_services(request)).await?;
    Ok(render::service::names(&answer.services))
}

async fn addresses(session: &Session) -> Names {
    let request = ListAddressesRequest { read: STALE, network: String::new() };
    let answer = session.call(Kind::READ, "", session.addresses().list_addresses(request)).await?;
    Ok(render::address::names(&answer.addresses))
}

async fn tokens(session: &Session) -> Names {
    let request = ListTokensRequest { read: STALE };
    let answer = session.call(Kind::READ, "", session.tokens().list_tokens(request)).await?;
    Ok(answer.tokens.into_iter().map(|token| token.id).collect())
}

async fn admins(session: &Session) -> Names {
    let request = ListAdminsRequest { read: STALE };
    let answer = session.call(Kind::READ, "", session.admins().list_admins(request)).await?;
    Ok(answer.admins.into_iter().map(|admin| admin.name).collect())
}

fn contexts() -> Names {
    Ok(context::list()?.into_iter().map(|context| context.name).collect())
}
