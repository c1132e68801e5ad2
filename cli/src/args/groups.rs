//! Groups of the commands in `pontoon --help`. clap has only one heading for all commands.

use std::fmt::Write;

use clap::Command;
use clap::builder::StyledStr;

/// Headings with their commands, the common commands first.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Common commands", &["init", "join", "status", "ps", "network", "why", "doctor"]),
    (
        "Container and network commands",
        &["service", "publish", "policy", "choose", "expose", "address", "lease", "dns", "attach", "detach"],
    ),
    ("Troubleshooting commands", &["events", "connections", "ping", "watch", "support", "version"]),
    ("Cluster commands", &["node", "token", "cluster", "upgrade", "leave", "reset", "backup", "restore", "recover"]),
    ("Remote access commands", &["admin", "context", "audit"]),
    ("Shell commands", &["completion", "man"]),
];

/// Lets the help of the program list its commands in groups.
pub(super) fn with_groups(program: Command) -> Command {
    let style = *program.get_styles().get_header();
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n\n");

    // A write into memory cannot fail.
    for (heading, names) in GROUPS {
        let _ = write!(template, "{style}{heading}:{style:#}\n{}\n", rows(&program, names).ansi());
    }
    let _ = write!(template, "{style}Global options:{style:#}\n{{options}}{{after-help}}");

    program.help_template(template)
}

/// Lets clap align the commands of one group, and wrap their texts for the terminal.
fn rows(program: &Command, names: &[&'static str]) -> StyledStr {
    let row =
        |name: &&'static str| Some(Command::new(*name).about(program.find_subcommand(name)?.get_about()?.clone()));
    let group = Command::new("group").disable_help_subcommand(true).subcommands(names.iter().filter_map(row));

    // clap trims the blank lines at the start of a help, but not the indentation.
    group.help_template("{subcommands}").render_help()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let program = Cli::help();
        let mut commands = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();

        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_help_begins_with_the_common_commands() {
        let help = Cli::help().render_help().to_string();

        assert!(help.contains("<COMMAND>\n\nCommon commands:\n  init  "), "{help}");
        for part in ["\n  man  ", "\nGlobal options:\n  -H, --host", "\n  pontoon ps\n", "\n  pontoon why "] {
            assert!(help.contains(part), "no {part:?} in {help}");
        }
    }
}
