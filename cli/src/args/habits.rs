//! Forms that people know from other tools, such as `help network`, `--json` and `--internal=true`.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};
use pontoon_proto::JoinToken;
use pontoon_proto::value::switch;

/// Options that state a property. clap takes their value only after a `=`, and would take the next word for a name.
const SWITCHES: [&str; 8] =
    ["--encrypted", "--ipv4", "--ipv6", "--internal", "--voter-only", "--behind-nat", "--sticky", "--multicast"];

/// Joins words that belong together: an option and its switch, and the lines of a wrapped token.
pub(super) fn joined(words: &[OsString]) -> Vec<OsString> {
    // A digit is more often a name.
    let is_switch = |word: &OsString| word.len() > 1 && switch(&word.to_string_lossy()).is_ok();
    let (mut joined, mut rest) = (Vec::new(), words);
    while let Some(word) = rest.first().filter(|word| *word != "--") {
        let (count, separator) = match rest.get(1) {
            Some(next) if SWITCHES.iter().any(|option| word == option) && is_switch(next) => (2, "="),
            _ => (words_of_token(rest).unwrap_or(1), "\n"),
        };
        joined.push(rest[..count].join(OsStr::new(separator)));
        rest = &rest[count..];
    }
    [&joined, rest].concat()
}

/// Returns the number of words of the token that begins in the first word.
fn words_of_token(words: &[OsString]) -> Option<usize> {
    let is_token =
        |count: &usize| words[..*count].join(OsStr::new("\n")).to_string_lossy().parse::<JoinToken>().is_ok();
    words[0].to_string_lossy().to_uppercase().contains("PTN1-").then(|| (1..=words.len()).find(is_token))?
}

/// Returns the command line in the form of this program, if a habit has caused the error.
pub(super) fn translated(words: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let place = |wanted: &str| words.iter().position(|word| word == wanted);
    let mut new = words.to_vec();
    match (error.kind(), context(ContextKind::InvalidArg).as_str()) {
        (ErrorKind::InvalidSubcommand, _) if context(ContextKind::InvalidSubcommand) == "help" => {
            new.remove(place("help")?);
            new.push("--help".into());
        }
        (ErrorKind::UnknownArgument, "--json") => new[place("--json")?] = "--output=json".into(),
        (ErrorKind::UnknownArgument, "--token") => {
            let at = words.iter().position(|word| word.as_encoded_bytes().starts_with(b"--token"))?;
            let token = match new.remove(at).to_str()?.strip_prefix("--token=") {
                Some(token) => token.into(),
                None => (at < new.len()).then(|| new.remove(at))?,
            };
            new.insert(place("join").filter(|join| *join < at)? + 1, token);
        }
        (ErrorKind::TooManyValues, flag) => {
            let value = context(ContextKind::InvalidValue);
            let at = place(&format!("{flag}={value}"))?;
            new.splice(at..=at, switch(&value).ok()?.then(|| flag.into()));
        }
        _ => return None,
    }
    Some(new)
}
