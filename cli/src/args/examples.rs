//! Examples in the help of the commands.

use clap::Command;

/// Maximum number of examples in one help text.
const MOST: usize = 4;
/// Number of examples in the help of the program.
const MOST_AT_TOP: usize = 6;

/// A command shows the lines that begin with its name.
const EXAMPLES: &[&str] = &[
    "pontoon init",
    "pontoon join PTN1-AEBAGBAF...",
    "pontoon network create web",
    "pontoon status",
    "pontoon ps",
    "pontoon why web db:5432",
    "pontoon init --advertise eth1 --pool 172.28.0.0/16",
    "pontoon join - 192.168.140.200 < token.txt",
    "pontoon leave",
    "pontoon reset",
    "pontoon backup cluster.backup",
    "pontoon restore cluster.backup",
    "pontoon recover",
    "pontoon recover --force",
    "pontoon status --wait --timeout 2m",
    "pontoon version",
    "pontoon upgrade check",
    "pontoon doctor",
    "pontoon connections",
    "pontoon connections app",
    "pontoon why outside host1:443",
    "pontoon why web example.com:443",
    "pontoon why web@host2 dns:53/udp",
    "pontoon ps --all --filter node=host2",
    "pontoon ps --quiet --filter label=com.docker.compose.project=shop",
    "pontoon ps --format '{{.Names}}'",
    "pontoon choose shop-db-1",
    "pontoon events --since 1h --filter node=host2",
    "pontoon events --follow --filter type=backend",
    "pontoon ping host2",
    "pontoon ping db --network web",
    "pontoon support bundle",
    "pontoon watch --network web --kind endpoint",
    "pontoon cluster set voters=3 replace-after=10m",
    "pontoon cluster lock",
    "pontoon cluster unlock < unlock.key",
    "pontoon cluster rotate-authority",
    "pontoon cluster set add-pool=172.28.0.0/16,size=24 remove-pool=10.0.0.0/8",
    "pontoon token create --uses 3 --expires 7d",
    "pontoon token ls --filter state=valid",
    "pontoon token rm 4f2a",
    "pontoon token rotate 4f2a",
    "pontoon admin cert create ops@example.com --role viewer --ttl 30d",
    "pontoon admin cert ls",
    "pontoon admin cert rm ops@example.com",
    "pontoon audit --limit 20",
    "pontoon context add prod ops.context",
    "pontoon context ls",
    "pontoon context use prod",
    "pontoon context rm prod",
    "pontoon node ls --filter state=down",
    "pontoon node inspect host2",
    "pontoon node drain host1",
    "pontoon node rm host3",
    "pontoon node takeover host1",
    "pontoon node takeover host1 --ip 10.0.0.100",
    "pontoon node label host2 rack=a zone-",
    "pontoon node promote host2",
    "pontoon node demote host1",
    "pontoon node move --advertise 192.168.140.210",
    "pontoon node rotate-key --all",
    "pontoon node auto host1",
    "pontoon network ls --filter name=web",
    "pontoon network inspect web",
    "pontoon network set web --encrypted on",
    "pontoon network set web --discover traefik.,prometheus.",
    "pontoon network set web --discover off",
    "pontoon network rm web",
    "pontoon network create data --subnet 10.52.0.0/24 --internal --encrypted",
    "pontoon network create ha --multicast",
    "pontoon network create proxy --discover traefik.",
    "pontoon service create api --network web",
    "pontoon service ls",
    "pontoon service inspect api",
    "pontoon service drain api api-2",
    "pontoon service drain api api-2 --undo",
    "pontoon service create shop --network web --select label=tier=front --sticky",
    "pontoon service rm api",
    "pontoon publish add api 443:8443",
    "pontoon publish add dns 53/udp 53/tcp --nodes label=edge",
    "pontoon publish ls",
    "pontoon publish rm api 443",
    "pontoon expose web",
    "pontoon expose web --allow-in 9100 --route-for 192.168.1.0/24",
    "pontoon expose web --undo",
    "pontoon expose",
    "pontoon policy mode web audit",
    "pontoon policy drops web --suggest",
    "pontoon policy allow web --from name=api --to name=db --port 5432",
    "pontoon policy allow web --from name=api --out pay.example.com --port 443",
    "pontoon policy mode web enforce",
    "pontoon policy mode web enforce --egress",
    "pontoon policy drops web --suggest --labels",
    "pontoon policy mode web",
    "pontoon policy drops web",
    "pontoon policy allow web --from any --to label=role=dns --port 53/udp,53/tcp",
    "pontoon policy ls web",
    "pontoon policy rm web 57",
    "pontoon policy rm web --all",
    "pontoon address create db --network ha --ip 10.0.1.200 --select label=role=db",
    "pontoon address ls",
    "pontoon address rm db",
    "pontoon lease ls --network web",
    "pontoon lease inspect 10.0.0.2",
    "pontoon dns query db",
    "pontoon attach --network web --netns c1",
    "pontoon attach --network web --netns c2 --label pontoon.service=api",
    "pontoon detach --netns c1",
    "pontoon completion bash > /etc/bash_completion.d/pontoon",
    "pontoon man /usr/local/share/man/man1",
];

/// Adds the examples to a command and its subcommands. `parents` are the words in front of the command's name.
pub(super) fn with_examples(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let own = EXAMPLES.iter().filter(|line| format!("{line} ").starts_with(&path));
    let most = if parents.is_empty() { MOST_AT_TOP } else { MOST };
    let lines: String = own.take(most).map(|line| format!("\n  {line}")).collect();
    command.after_help(format!("Examples:{lines}")).mut_subcommands(|command| with_examples(command, &path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_help_of_each_command_has_an_example() {
        let mut commands = vec![Cli::help()];
        while let Some(command) = commands.pop() {
            let help = command.get_after_help().unwrap().to_string();
            assert!(help.contains("\n  pontoon "), "{}", command.get_name());
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn each_example_is_understood() {
        for line in EXAMPLES {
            let words = line.split(' ').take_while(|word| !["<", ">"].contains(word));
            Cli::help().try_get_matches_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}
