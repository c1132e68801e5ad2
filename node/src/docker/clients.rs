//! Tells from Docker's clients whether Compose is about to create a removed network again.
//! docs/decisions/networks.md has the reasons.

use std::path::Path;
use std::time::Duration;

use pontoon_rules::containers::compose;
use pontoon_rules::engine::Removal;
use pontoon_store::model::object::Network;
use pontoon_store::rt::{spawn_blocking, timeout};
use tracing::info;

use super::go_modules;
use crate::kernel::callers::{Caller, Callers, callers};

/// Maximum time to read the host's processes.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
const PROJECT_VARIABLE: &str = "COMPOSE_PROJECT_NAME";
/// Path of Compose's Go module, without its version.
const COMPOSE_MODULE: &str = "github.com/docker/compose";
/// The engine's usual TCP ports that serve no API: two of Swarm, and that of the metrics.
const OTHER_PORTS: [u16; 3] = [2377, 7946, 9323];

/// Options of `docker` and of Compose that come before the command, and that have a value.
const WITH_VALUE: [&str; 20] = [
    "-c",
    "-f",
    "-H",
    "-l",
    "-p",
    "--ansi",
    "--config",
    "--context",
    "--env-file",
    "--file",
    "--host",
    "--log-level",
    "--parallel",
    "--profile",
    "--progress",
    "--project-directory",
    "--project-name",
    "--tlscacert",
    "--tlscert",
    "--tlskey",
];
/// Commands of Compose that create no network, and remove none. Each unknown command counts as a deployment.
const BYSTANDERS: [&str; 13] =
    ["attach", "build", "events", "exec", "kill", "logs", "ps", "pull", "push", "stats", "stop", "top", "wait"];
/// Programs that have further connections, but neither deploy a project nor pass requests on to the engine.
const WATCHERS: [&str; 10] = [
    "cadvisor",
    "docker-buildx",
    "docker-gen",
    "dozzle",
    "libnetwork-setkey",
    "prometheus",
    "promtail",
    "telegraf",
    "traefik",
    "watchtower",
];

/// The part of a client in the removal of one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The command removes the network, and then ends.
    Removes,
    /// A `down` whose project can have any name, because a file can set that name.
    MayRemove,
    /// A deployment of the network's project.
    Deploys,
    /// A deployment whose project can have any name.
    MayDeploy,
    /// A client that can deploy without a visible command: a remote client, a relay, or a program with Compose's library.
    Opaque,
    Bystander,
}

/// Returns whether the clients of the engine show that no creation follows the removal of a network. `engine`: the id
/// of the engine's process. `id`: the engine's id of the removed copy.
pub(super) async fn is_removal_final(engine: Option<i32>, network: &Network, id: &str, removal: Removal) -> bool {
    // A simulated host has no processes, and its users never change a network. So both answers are true there.
    if cfg!(feature = "sim") {
        return crate::host::random().is_multiple_of(2);
    }

    let Some(engine) = engine else { return false };
    let name = network.name.clone();
    let id = id.to_owned();
    let project = compose::project(&network.labels).unwrap_or_default().to_owned();

    let scan = spawn_blocking(move || {
        let clients = callers(engine, PROJECT_VARIABLE).ok()?;
        let may_have_compose = |client: &Caller| go_modules::may_contain(&client.executable, COMPOSE_MODULE);
        Some(roles(&clients, Removed { name: &name, id: &id, project: &project }, may_have_compose))
    });
    let clients = timeout(SCAN_TIMEOUT, scan).await.ok().and_then(Result::ok).flatten();

    let is_final =
        clients.as_ref().is_some_and(|all| is_final(&Vec::from_iter(all.iter().map(|one| one.role)), removal));
    if !is_final {
        info!(network = network.name, ?clients, "a removed network returns later, because Compose may be changing it");
    }
    is_final
}

/// A client of the engine.
#[derive(Debug)]
struct Client {
    #[expect(dead_code, reason = "the log names the program")]
    program: String,
    role: Role,
}

/// Returns the clients with their roles. `may_have_compose`: whether a program can have Compose's library.
fn roles(clients: &Callers, removed: Removed<'_>, may_have_compose: impl Fn(&Caller) -> bool) -> Vec<Client> {
    let describe = |client: &Caller| {
        let name = client.words.first().map_or("", |word| file_name(word));
        let role = match program(&client.words) {
            Some(_) => role(client, removed),
            None if !WATCHERS.contains(&name) && (client.can_relay || may_have_compose(client)) => Role::Opaque,
            None => Role::Bystander,
        };
        Client { program: name.to_owned(), role }
    };

    let ports = clients.tcp_ports.iter().filter(|port| !OTHER_PORTS.contains(port));
    let unseen = ports.map(|port| format!("TCP port {port}")).chain(clients.has_hidden.then(|| "unknown".to_owned()));
    clients.local.iter().map(describe).chain(unseen.map(|program| Client { program, role: Role::Opaque })).collect()
}

/// The names of a removed network.
#[derive(Clone, Copy)]
struct Removed<'a> {
    name: &'a str,
    id: &'a str,
    project: &'a str,
}

fn is_final(roles: &[Role], removal: Removal) -> bool {
    let has = |role| roles.contains(&role);
    let is_explained = removal == Removal::Pruned || has(Role::MayRemove);

    !has(Role::Deploys) && !has(Role::Opaque) && (has(Role::Removes) || is_explained && !has(Role::MayDeploy))
}

/// Returns the position of `docker` or of Compose in a command line. An interpreter can come first.
fn program(words: &[String]) -> Option<usize> {
    let is_interpreter = |word: &String| ["python", "ld-"].iter().any(|name| file_name(word).starts_with(name));
    let candidates = if words.first().is_some_and(is_interpreter) { words.len() } else { 1 };

    let is_known = |word: &String| matches!(file_name(word), "docker" | "com.docker.cli") || is_compose(word);
    words.iter().take(candidates).position(is_known)
}

fn is_compose(word: &str) -> bool {
    ["compose", "docker-compose"].iter().any(|name| file_name(word).starts_with(name))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// A command line of `docker` or of Compose.
#[derive(Default)]
struct Line<'a> {
    is_compose: bool,
    /// The options before the command, with their values.
    options: Vec<(&'a str, &'a str)>,
    /// The command and its arguments.
    command: Vec<&'a str>,
}

impl<'a> Line<'a> {
    fn parse(words: &'a [String]) -> Self {
        let mut words = words.iter().skip(program(words).unwrap_or(words.len())).map(String::as_str);
        let mut line = Self { is_compose: words.next().is_some_and(is_compose), ..Self::default() };

        while let Some(word) = words.next() {
            if word == "compose" {
                line.is_compose = true;
            } else if WITH_VALUE.contains(&word) {
                line.options.push((word, words.next().unwrap_or_default()));
            } else if word.starts_with("--") {
                line.options.extend(word.split_once('='));
            } else if word.starts_with('-') {
                line.options.extend(word.split_at_checked(2).map(|(name, rest)| (name, rest.trim_start_matches('='))));
            } else {
                line.command.push(word);
                line.command.extend(words.by_ref());
            }
        }
        line
    }

    fn values(&self, names: &[&str]) -> impl Iterator<Item = &'a str> {
        self.options.iter().filter(|(name, _)| names.contains(name)).map(|(_, value)| *value)
    }
}

fn role(client: &Caller, removed: Removed<'_>) -> Role {
    let line = Line::parse(&client.words);
    let names_network = |word: &&str| *word == removed.name || (word.len() > 2 && removed.id.starts_with(word));

    match line.command[..] {
        ["system", "dial-stdio", ..] => Role::Opaque,
        ["network", "rm" | "remove", ref rest @ ..] if rest.iter().any(names_network) => Role::Removes,
        _ if !line.is_compose => Role::Bystander,
        [command, ..] if BYSTANDERS.contains(&command) => Role::Bystander,
        ["down", ..] => match is_of_project(client, &line, removed.project) {
            Some(true) => Role::Removes,
            Some(false) => Role::Bystander,
            None => Role::MayRemove,
        },
        _ => match is_of_project(client, &line, removed.project) {
            Some(true) => Role::Deploys,
            Some(false) => Role::Bystander,
            None => Role::MayDeploy,
        },
    }
}

/// Returns whether Compose works on a project. `None`: its folder has another name, but its files may name the project.
fn is_of_project(client: &Caller, line: &Line<'_>, project: &str) -> Option<bool> {
    let given = line.values(&["-p", "--project-name"]).last().or(client.variable.as_deref());
    if let Some(name) = given.filter(|name| !name.is_empty()) {
        return Some(normalized(name) == project);
    }

    let of_file = || Path::new(line.values(&["-f", "--file"]).next()?).parent();
    let folder = line.values(&["--project-directory"]).last().map(Path::new).or_else(of_file);
    let folder = client.folder.join(folder.unwrap_or(Path::new("")));
    (normalized(folder.file_name()?.to_str()?) == project).then_some(true)
}

/// Returns the project's name that Compose makes of a text.
fn normalized(name: &str) -> String {
    let kept: String = name.to_lowercase().chars().filter(|c| c.is_ascii_alphanumeric() || "_-".contains(*c)).collect();
    kept.trim_start_matches(['_', '-']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: Removed<'_> = Removed { name: "shop_default", id: "0123abcd", project: "shop" };

    fn caller(line: &str) -> Caller {
        Caller { words: line.split(' ').map(str::to_owned).collect(), ..Caller::default() }
    }

    fn role_of(folder: &str, variable: Option<&str>, line: &str) -> Role {
        role(&Caller { folder: folder.into(), variable: variable.map(str::to_owned), ..caller(line) }, SHOP)
    }

    #[test]
    fn another_program_is_opaque_if_it_can_relay_or_has_the_library() {
        for (line, can_relay, has_library, expected) in [
            ("curl --unix-socket /run/docker.sock", false, false, Role::Bystander),
            ("/usr/local/bin/traefik", true, false, Role::Bystander),
            ("docker events", true, false, Role::Bystander),
            ("haproxy", true, false, Role::Opaque),
            ("deployer --state /var/lib/docker", false, true, Role::Opaque),
        ] {
            let clients = Callers { local: vec![Caller { can_relay, ..caller(line) }], ..Callers::default() };
            assert_eq!(roles(&clients, SHOP, |_| has_library)[0].role, expected, "{line}");
        }
    }

    #[test]
    fn a_connection_without_a_process_is_opaque() {
        for (port, has_hidden, expected) in [(2376, false, true), (2377, false, false), (2377, true, true)] {
            let clients = Callers { tcp_ports: [port].into(), has_hidden, ..Callers::default() };
            let is_opaque = roles(&clients, SHOP, |_| false).iter().any(|client| client.role == Role::Opaque);
            assert_eq!(is_opaque, expected, "{clients:?}");
        }
    }

    #[test]
    fn a_command_line_tells_the_role() {
        for (folder, line, expected) in [
            ("/srv/Shop", "/usr/libexec/docker/cli-plugins/docker-compose compose down -v", Role::Removes),
            ("/srv/shop", "docker --context prod compose --profile down up -d", Role::Deploys),
            ("/srv/shop", "python3 /usr/bin/docker-compose run web down", Role::Deploys),
            ("/srv/shop", "docker compose --new-option value down", Role::Deploys),
            ("/srv/shop", "docker compose logs -f", Role::Bystander),
            ("/srv", "docker compose -f shop/compose.yaml -f other/more.yaml down", Role::Removes),
            ("/", "docker compose --project-directory=/srv/shop -f /tmp/a.yaml up", Role::Deploys),
            ("/", "docker compose -pshop down", Role::Removes),
            ("/srv/shop", "docker compose -p blog down", Role::Bystander),
            ("/srv/shop", "docker compose --project-name=blog up", Role::Bystander),
            ("/srv/blog", "docker compose down", Role::MayRemove),
            ("/srv/blog", "docker compose up", Role::MayDeploy),
            ("/", "docker system dial-stdio", Role::Opaque),
            ("/", "docker network rm -f other shop_default", Role::Removes),
            ("/", "docker network remove 0123", Role::Removes),
            ("/", "docker network rm shop", Role::Bystander),
            ("/srv/shop", "docker run image compose down", Role::Bystander),
        ] {
            assert_eq!(role_of(folder, None, line), expected, "{line}");
        }

        assert_eq!(role_of("/srv/blog", Some("shop"), "docker compose up"), Role::Deploys);
        assert_eq!(role_of("/srv/shop", Some("shop"), "docker compose -p blog up"), Role::Bystander);
    }

    #[test]
    fn a_removal_is_final_only_with_a_cause_and_without_a_deployment() {
        for (roles, removal, expected) in [
            (&[][..], Removal::Named, false),
            (&[Role::Bystander], Removal::Named, false),
            (&[Role::Removes, Role::MayDeploy], Removal::Named, true),
            (&[Role::Removes, Role::Deploys], Removal::Named, false),
            (&[Role::MayRemove], Removal::Named, true),
            (&[Role::MayRemove, Role::MayDeploy], Removal::Named, false),
            (&[Role::Removes, Role::Opaque], Removal::Named, false),
            (&[Role::Opaque], Removal::Pruned, false),
            (&[], Removal::Pruned, true),
            (&[Role::MayDeploy], Removal::Pruned, false),
            (&[Role::Deploys], Removal::Pruned, false),
        ] {
            assert_eq!(is_final(roles, removal), expected, "{roles:?} {removal:?}");
        }
    }
}
