//! Commands, flags, variables and configuration keys, from the output of the programs.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::program;

use super::record::Facts;

/// Largest number of required arguments of a command.
const MAX_REQUIRED: usize = 2;

/// Command, argument or option in a help text.
struct Entry {
    heading: String,
    /// First column, such as `-o, --output <FORMAT>`.
    names: String,
    text: String,
}

impl Entry {
    /// Returns the items of notes such as `[possible values: a, b]`. Omits notes in prose.
    fn noted<'a>(&'a self, notes: &'a [&str]) -> impl Iterator<Item = &'a str> {
        let found = self.text.split('[').filter_map(|rest| rest.split_once(']')?.0.split_once(": "));
        let lists = found.filter(|(note, items)| notes.contains(note) && !items.replace(", ", "").contains(' '));
        lists.flat_map(|(_, items)| items.split(", "))
    }

    fn aliases(&self) -> impl Iterator<Item = &str> {
        self.noted(&["alias", "aliases"])
    }
}

/// Returns the facts in the help texts of the command and of the daemon.
pub(crate) fn commands(cli: &str, daemon: &str) -> Result<Facts> {
    let mut facts = Facts::new();
    walk(cli, "pontoon", &mut facts)?;
    walk(daemon, "pontoond", &mut facts)?;
    Ok(facts)
}

/// Adds the facts of the command `line` and of its subcommands. `file` is the name of the program's file.
fn walk(file: &str, line: &str, facts: &mut Facts) -> Result<()> {
    let output = Command::new(program(file)?).args(line.split(' ').skip(1)).arg("-h").env_clear().output()?;
    ensure!(output.status.success(), "`{line} -h` failed: {}", String::from_utf8_lossy(&output.stderr));
    let help = String::from_utf8(output.stdout)?;
    let usage = help.lines().find(|line| line.starts_with("Usage: ")).with_context(|| format!("no usage: {help}"))?;
    let required = required(usage);
    // A command may require fewer arguments later, but never more.
    facts.extend((required..=required.max(MAX_REQUIRED)).map(|most| format!("{line} requires at most {most}")));
    let mut position = 0;
    for entry in entries(&help) {
        match entry.heading.as_str() {
            heading if heading.to_lowercase().ends_with("commands:") => {
                for name in entry.aliases().chain([entry.names.as_str()]) {
                    walk(file, &format!("{line} {name}"), facts)?;
                }
            }
            "Arguments:" => {
                position += 1;
                let argument = format!("{line} ARGUMENT{position}");
                facts.extend(entry.names.ends_with("...").then(|| format!("{argument} repeats")));
                values(&argument, &entry, facts);
                facts.insert(argument);
            }
            "Examples:" => {}
            "Global options:" if line.contains(' ') => option("pontoon COMMAND", &entry, facts),
            _ if entry.names == "-h, --help" && line.contains(' ') => {}
            _ => option(line, &entry, facts),
        }
    }
    Ok(())
}

/// Returns the number of required arguments in a usage line. A choice such as `<--a <A>|--b <B>>` counts once.
fn required(usage: &str) -> usize {
    let (mut count, mut depth) = (0, 0);
    for character in usage.chars() {
        count += usize::from(character == '<' && depth == 0);
        depth += i32::from("<[".contains(character)) - i32::from(">]".contains(character));
    }
    count
}

fn entries(help: &str) -> Vec<Entry> {
    let (mut entries, mut heading) = (Vec::<Entry>::new(), "");
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let content = line.trim();
        // clap indents names by 2 or 6 blanks, and further lines of a text by at least 10.
        match (line.len() - line.trim_start().len(), entries.last_mut()) {
            (0, _) => heading = content,
            (2 | 6, _) => {
                let (names, text) = content.split_once("  ").unwrap_or((content, ""));
                entries.push(Entry { heading: heading.to_owned(), names: names.to_owned(), text: text.to_owned() });
            }
            (_, Some(entry)) => entry.text = format!("{} {content}", entry.text),
            (_, None) => {}
        }
    }
    entries
}

fn option(line: &str, entry: &Entry, facts: &mut Facts) {
    let names = entry.names.split([' ', ',', '[']).filter(|word| word.starts_with('-')).chain(entry.aliases());
    let (long, short): (Vec<&str>, Vec<&str>) = names.partition(|name| name.starts_with("--"));
    for name in long {
        let flag = format!("{line} {name}");
        facts.extend(short.iter().map(|short| format!("{flag} is also {short}")));
        let variables = entry.noted(&["env"]).map(|variable| variable.trim_end_matches('='));
        facts.extend(variables.map(|variable| format!("{flag} is also {variable}")));
        values(&flag, entry, facts);
        // `--flag[=<VALUE>]` has both forms.
        let (has_value, is_optional) = (entry.names.contains('<'), entry.names.contains('['));
        facts.extend(has_value.then(|| format!("{flag}{}VALUE", if entry.names.contains("=<") { '=' } else { ' ' })));
        facts.extend((!has_value || is_optional).then_some(flag));
    }
}

fn values(argument: &str, entry: &Entry, facts: &mut Facts) {
    facts.extend(entry.noted(&["possible values"]).map(|value| format!("{argument} accepts {value}")));
    facts.extend(entry.noted(&["default"]).map(|value| format!("{argument} defaults to {value}")));
}

/// Returns the keys of the configuration file. The daemon lists its keys in the error for an unknown key.
pub(crate) fn configuration(daemon: &str) -> Result<Facts> {
    let file = tempfile::NamedTempFile::new()?;
    let error = |first_line: &str| {
        fs::write(&file, format!("{first_line}\nzzz = 1\n"))?;
        // The invalid port also stops a daemon that ignores unknown keys.
        let mut command = Command::new(program(daemon)?);
        let output = command.args(["--vxlan-port", "0", "--config"]).arg(file.path()).env_clear().output()?;
        anyhow::Ok(String::from_utf8(output.stderr)?)
    };
    let unknown = error("")?;
    let (_, keys) = unknown.split_once("expected one of").with_context(|| format!("no keys in {unknown:?}"))?;
    let mut facts = Facts::new();
    for key in keys.split('`').skip(1).step_by(2) {
        // The daemon reaches the unknown key only after a value of a valid type.
        let texts = ["on", "text", "1", "192.0.2.0/24"].map(|text| ("TEXT", format!("{text:?}")));
        for (kind, value) in texts.into_iter().chain([("NUMBER", "1".to_owned())]) {
            let fact = format!("{key} = {kind}");
            if !facts.contains(&fact) && error(&format!("{key} = {value}"))?.contains("unknown field `zzz`") {
                facts.insert(fact);
            }
        }
    }
    Ok(facts)
}
