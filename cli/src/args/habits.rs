//! Forms that people know from other tools, such as `help network`, `--json` and `--internal=true`.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};
use pontoon_proto::JoinToken;
use pontoon_proto::value::switch;

/// Options that state a property. clap takes their value only after a `=`, and would take the next word for a name.
const SWITCHES: [&str; 9] = [
    "--encrypted",
    "--ipv4",
    "--ipv6",
    "--internal",
    "--voter-only",
    "--behind-nat",
    "--sticky",
    "--multicast",
    "--one-interface",
];

/// Start of each join token, in upper case.
const TOKEN_PREFIX: &str = "PTN1-";

/// Joins words that belong together: an option and its switch, and the lines of a wrapped token.
pub(super) fn joined(words: &[OsString]) -> Vec<OsString> {
    let mut joined = Vec::new();
    let mut rest = words;

    // All words from `--` on stay as they are.
    while let Some(word) = rest.first()
        && word != "--"
    {
        let is_option = SWITCHES.iter().any(|option| word == option);
        let (count, separator) = match rest.get(1) {
            Some(next) if is_option && is_switch(next) => (2, "="),
            _ => (words_of_token(rest).unwrap_or(1), "\n"),
        };
        joined.push(rest[..count].join(OsStr::new(separator)));
        rest = &rest[count..];
    }
    [&joined, rest].concat()
}

/// Returns whether a word means on or off. A digit does not count, because a digit is more often a name.
fn is_switch(word: &OsStr) -> bool {
    word.len() > 1 && switch(&word.to_string_lossy()).is_ok()
}

/// Returns the number of words of the token that begins in the first word.
fn words_of_token(words: &[OsString]) -> Option<usize> {
    if !words[0].to_string_lossy().to_uppercase().contains(TOKEN_PREFIX) {
        return None;
    }

    (1..=words.len()).find(|&count| {
        let text = words[..count].join(OsStr::new("\n"));
        text.to_string_lossy().parse::<JoinToken>().is_ok()
    })
}

/// Returns the command line in the form of this program, if a habit has caused the error.
pub(super) fn translated(words: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let position_of = |wanted: &str| words.iter().position(|word| word == wanted);
    let mut new = words.to_vec();

    match (error.kind(), context(ContextKind::InvalidArg).as_str()) {
        // `help network` becomes `network --help`.
        (ErrorKind::InvalidSubcommand, _) if context(ContextKind::InvalidSubcommand) == "help" => {
            new.remove(position_of("help")?);
            new.push("--help".into());
        }
        (ErrorKind::UnknownArgument, "--json") => new[position_of("--json")?] = "--output=json".into(),
        // `join ADDRESS --token TOKEN` becomes `join TOKEN ADDRESS`.
        (ErrorKind::UnknownArgument, "--token") => {
            let at = words.iter().position(|word| word.as_encoded_bytes().starts_with(b"--token"))?;
            let token = match new.remove(at).to_str()?.strip_prefix("--token=") {
                Some(token) => token.into(),
                None if at < new.len() => new.remove(at),
                None => return None,
            };
            let join = position_of("join").filter(|join| *join < at)?;
            new.insert(join + 1, token);
        }
        // `--flag=true` becomes `--flag`, and `--flag=false` is left out.
        (ErrorKind::TooManyValues, flag) => {
            let value = context(ContextKind::InvalidValue);
            let at = position_of(&format!("{flag}={value}"))?;
            if switch(&value).ok()? {
                new[at] = flag.into();
            } else {
                new.remove(at);
            }
        }
        _ => return None,
    }
    Some(new)
}
