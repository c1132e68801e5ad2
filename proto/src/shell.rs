//! Commands that Pontoon prints for a user to paste into a shell.

use std::fmt::{self, Display};

use crate::printable::is_hidden;

/// A command that is safe to paste into a shell.
///
/// Other users choose names and labels, and root pastes the command. So only text from the source code stays as it is
/// written, and each value reaches the program as one unchanged argument.
///
/// ```
/// use pontoon_proto::ShellCommand;
///
/// let set_mtu = |name| ShellCommand::new("pontoon network set").arg(name).option("--mtu", 1400).to_string();
///
/// assert_eq!(set_mtu("app"), "pontoon network set app --mtu 1400");
/// assert_eq!(set_mtu("$(id)"), "pontoon network set '$(id)' --mtu 1400");
/// assert_eq!(set_mtu("-h"), "pontoon network set --mtu 1400 -- -h");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ShellCommand {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// Text that is ready for the shell.
    Text(String),
    /// A positional argument, not yet quoted.
    Positional(String),
}

impl ShellCommand {
    /// Starts a command with its fixed words, such as `docker network rm`.
    pub fn new(start: &'static str) -> Self {
        Self { parts: vec![Part::Text(start.to_owned())] }
    }

    /// Adds a positional argument, or a placeholder for one, such as `NAME`.
    ///
    /// If a positional argument begins with `-`, all positional arguments move to the end, behind `--`.
    pub fn arg(mut self, value: impl Display) -> Self {
        self.parts.push(Part::Positional(value.to_string()));
        self
    }

    /// Adds several positional arguments.
    pub fn args(self, values: impl IntoIterator<Item: Display>) -> Self {
        values.into_iter().fold(self, Self::arg)
    }

    /// Adds an option with its value, such as `--mtu 1400`, or `dev eth0` for `ip`.
    pub fn option(self, name: &'static str, value: impl Display) -> Self {
        let value = value.to_string();

        // After a blank, the program would read such a value as the next option.
        let separator = if name.starts_with("--") && value.starts_with('-') { '=' } else { ' ' };
        self.text(format!("{name}{separator}{}", shell_word(&value)))
    }

    /// Adds fixed words that are not positional arguments, such as `--force`.
    pub fn words(self, words: &'static str) -> Self {
        self.text(words.to_owned())
    }

    /// Adds a value that always stays in its place, for programs without `--`, such as `ip` and `nft`.
    pub fn value(self, value: impl Display) -> Self {
        self.text(shell_word(&value.to_string()))
    }

    /// Adds a second command, which runs if this command succeeds.
    pub fn and(self, next: Self) -> Self {
        Self { parts: vec![Part::Text(format!("{self} && {next}"))] }
    }

    fn text(mut self, text: String) -> Self {
        self.parts.push(Part::Text(text));
        self
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let looks_like_option = |part: &Part| matches!(part, Part::Positional(value) if value.starts_with('-'));
        let needs_separator = self.parts.iter().any(looks_like_option);

        let mut words = Vec::new();
        let mut moved = Vec::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => words.push(text.clone()),
                Part::Positional(value) if needs_separator => moved.push(shell_word(value)),
                Part::Positional(value) => words.push(shell_word(value)),
            }
        }

        if needs_separator {
            words.push("--".to_owned());
            words.append(&mut moved);
        }
        f.write_str(&words.join(" "))
    }
}

impl From<ShellCommand> for String {
    fn from(command: ShellCommand) -> Self {
        command.to_string()
    }
}

/// Quotes a word for a POSIX shell, as one line of visible characters. [`ShellCommand`] builds whole commands.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/=@".contains(c);

    // zsh replaces `=name` with the path of a program.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }

    let mut quoted = String::from("'");
    for c in word.chars() {
        match outside_quotes(c) {
            Some(escape) => quoted.push_str(&format!("'{escape}'")),
            None => quoted.push(c),
        }
    }
    quoted + "'"
}

/// Returns the shell's notation for a character that must not stand between single quotes.
fn outside_quotes(c: char) -> Option<String> {
    match c {
        // In fish, a backslash between single quotes would escape the closing quote.
        '\'' | '\\' => Some(format!("\\{c}")),
        // `$(…)` drops a line feed. A shell without `$'…'`, such as dash, reads this notation as harmless text.
        '\n' => Some(r"$'\n'".to_owned()),
        // A terminal would act on such a character, or lose it in a copy.
        _ if c == '\t' || is_hidden(c) => {
            let octal: String = c.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect();
            Some(format!("\"$(printf '{octal}')\""))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::printable::one_line;

    /// Checks that a real shell passes each value to a program as one unchanged argument.
    fn assert_unchanged(shell: &str, values: &[String]) {
        let line = values.iter().fold(ShellCommand::new(r"printf '%s\0'"), ShellCommand::value).to_string();
        assert_eq!(one_line(&line), line, "the escaping for terminals must not change a command");

        let output = Command::new(shell).args(["-c", &line]).output().unwrap();
        let received = String::from_utf8(output.stdout).unwrap();
        assert_eq!(Vec::from_iter(received.split_terminator('\0')), values, "{shell}");
    }

    #[test]
    fn a_real_shell_passes_each_value_unchanged() {
        let phrases = ["", "q$(echo x)", "`echo x`", "a; echo x", r"\'; echo x #", "{a,b}", "$HOME", "a=~"];
        let mut values = Vec::from(phrases.map(str::to_owned));
        for c in ('\u{1}'..='\u{ff}').chain(['\u{200b}', '\u{202e}', '\u{4f60}', '\u{e0041}']) {
            values.extend([format!("{c}"), format!("a{c}1"), format!("{c}'{c}")]);
        }
        assert_unchanged("bash", &values);

        values.retain(|value| !value.contains('\n'));
        assert_unchanged("sh", &values);
    }

    #[test]
    fn a_name_with_a_leading_dash_is_no_option() {
        let drain = |service, node| {
            ShellCommand::new("pontoon service drain").args([service, "db"]).option("--node", node).words("--undo")
        };

        assert_eq!(drain("web", "h1").to_string(), "pontoon service drain web db --node h1 --undo");
        assert_eq!(drain("--all", "-h").to_string(), "pontoon service drain --node=-h --undo -- --all db");
    }

    #[test]
    fn each_of_two_commands_keeps_its_arguments() {
        let both = ShellCommand::new("docker stop").arg("-a").and(ShellCommand::new("docker start").arg("b"));

        assert_eq!(both.to_string(), "docker stop -- -a && docker start b");
    }
}
