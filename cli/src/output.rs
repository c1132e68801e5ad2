//! Output of answers and errors.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Write};

use pontoon_proto::printable;
use pontoon_proto::v1::Freshness;
use serde::Serialize;

use crate::args::{Facts, Format, Global, Layout, ListOptions, Sieve, Template};
use crate::colour;
use crate::failure::Failure;
use crate::render::{self, Listing};

/// Prefixes of join tokens and unlock keys.
const SECRETS: [&str; 2] = ["PTN1-", "PTNK1-"];
/// Minimum length of a secret, without the prefix. A shorter text after a prefix is not a secret, and is printed.
const SHORTEST_SECRET: usize = 8;

/// Standard output and standard error, in the selected format.
#[derive(Debug)]
pub(crate) struct Output {
    format: Format,
    /// Template for the rows of a list.
    template: Option<Template>,
    /// True after the first part of a list.
    has_listed: Cell<bool>,
    failed: Cell<bool>,
    closed: Cell<bool>,
    /// True if the command has changed anything. `None` without `--if-missing`.
    changed: Cell<Option<bool>>,
}

/// An answer for programs.
#[derive(Serialize)]
struct WithChange<'a, M> {
    #[serde(flatten)]
    message: &'a M,
    changed: bool,
}

impl Output {
    /// Creates an output with the format of these options.
    pub(crate) fn new(global: &Global) -> Self {
        let template = match &global.format {
            Some(Layout::Template(template)) => Some(template.clone()),
            Some(Layout::Output(_)) | None => None,
        };
        Self {
            format: global.output,
            template,
            has_listed: Cell::new(false),
            failed: Cell::new(false),
            closed: Cell::new(false),
            changed: Cell::new(None),
        }
    }

    /// Adds the field `changed` to the next message.
    pub(crate) fn note_change(&self, changed: bool) {
        self.changed.set(Some(changed));
    }

    /// Returns whether a command with `--if-missing` has found everything as requested.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.changed.get() == Some(false)
    }

    /// Prints a message as JSON or YAML, or as the text that `text` returns.
    ///
    /// # Errors
    ///
    /// When standard output cannot be written.
    pub(crate) fn message<M: Serialize>(&self, message: &M, text: impl FnOnce() -> String) -> Result<(), Failure> {
        match self.changed.get() {
            Some(changed) => self.document(&WithChange { message, changed }, text),
            None => self.document(message, text),
        }
    }

    /// Keeps the objects that pass the filters of a list.
    pub(crate) fn select<T>(&self, mut sieve: Sieve<'_>, objects: &mut Vec<T>, facts: impl Fn(&T) -> Facts) {
        objects.retain(|object| sieve.passes(facts(object)));
        self.unmatched(&sieve);
    }

    /// Names the filters that match nothing, on standard error.
    pub(crate) fn unmatched(&self, sieve: &Sieve<'_>) {
        if self.is_text() {
            stderr(&sieve.notes());
        }
    }

    /// Prints a list as [`Self::message`] does, or only its names, or its rows in a template.
    ///
    /// # Errors
    ///
    /// When the template fails, or standard output cannot be written.
    pub(crate) fn list<M: Serialize>(
        &self,
        options: &ListOptions,
        message: &M,
        listing: impl FnOnce() -> Listing,
    ) -> Result<(), Failure> {
        if self.is_text() { self.rows(options, &listing()) } else { self.message(message, String::new) }
    }

    /// Prints a list, or a part of a stream, as text.
    ///
    /// # Errors
    ///
    /// When the template fails, or standard output cannot be written.
    pub(crate) fn rows(&self, options: &ListOptions, listing: &Listing) -> Result<(), Failure> {
        let Some(template) = &self.template else {
            return self.text(&if options.quiet { listing.names() } else { listing.text() });
        };

        let text = listing.formatted(template, !self.has_listed.replace(true));
        let text = text.map_err(|error| Failure::local("LOCAL", format!("cannot apply --format: {error}"), ""))?;
        self.bytes(printable(&text).as_bytes())
    }

    fn document<M: Serialize>(&self, message: &M, text: impl FnOnce() -> String) -> Result<(), Failure> {
        match self.format {
            Format::Table => self.text(&text()),
            Format::Json => self.data(serde_json::to_string_pretty(message)),
            Format::Yaml => self.data(yaml(message)),
        }
    }

    /// Prints one message of a stream, as JSON on one line, as a YAML document, or as the text that `text` returns.
    ///
    /// # Errors
    ///
    /// When standard output cannot be written.
    pub(crate) fn one_of_many<M: Serialize>(&self, message: &M, text: impl FnOnce() -> String) -> Result<(), Failure> {
        match self.format {
            Format::Table => self.text(&text()),
            Format::Json => self.data(serde_json::to_string(message)),
            Format::Yaml => self.data(yaml(message)),
        }
    }

    /// Prints a message for programs. Escapes unsafe characters, because names and labels come from untrusted sources.
    fn data<E: Display>(&self, encoded: Result<String, E>) -> Result<(), Failure> {
        let failed = |error| Failure::local("LOCAL", format!("cannot encode the answer: {error}"), "");
        let encoded = encoded.map_err(failed)?;
        self.bytes(format!("{}\n", printable(encoded.trim_end())).as_bytes())
    }

    /// Prints text for people, with unsafe characters escaped, and with colours on a terminal.
    fn text(&self, text: &str) -> Result<(), Failure> {
        self.bytes(colour::for_stream(&printable(text), &io::stdout()).as_bytes())
    }

    /// Prints bytes without changes.
    ///
    /// # Errors
    ///
    /// When standard output cannot be written. A closed pipe (`pontoon … | head`) is no error.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.closed.set(true),
            written => {
                let failed = |error| Failure::local("LOCAL", format!("cannot write to standard output: {error}"), "");
                written.map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Returns whether the output is text for people.
    pub(crate) fn is_text(&self) -> bool {
        self.format == Format::Table
    }

    /// Returns the template for the rows of a list.
    pub(crate) fn template(&self) -> Option<&Template> {
        self.template.as_ref().filter(|_| self.is_text())
    }

    /// Prints a note on standard error, unless the output is for programs.
    pub(crate) fn note(&self, note: &str) {
        if self.is_text() {
            stderr(&format!("note: {note}\n"));
        }
    }

    /// Returns whether the reader of standard output has closed the pipe.
    pub(crate) fn closed(&self) -> bool {
        self.closed.get()
    }

    /// Prints a warning on standard error if the answer may be outdated.
    pub(crate) fn freshness(&self, freshness: Option<&Freshness>) {
        if let Some(banner) = freshness.and_then(render::banner) {
            stderr(&banner);
        }
    }

    /// Prints warnings on standard error.
    pub(crate) fn warnings(&self, warnings: &[String]) {
        for warning in warnings {
            stderr(&format!("warning: {warning}\n"));
        }
    }

    /// Prints a failure on standard error. The command continues, but ends with exit code 1.
    pub(crate) fn failure(&self, failure: &Failure) {
        self.failed.set(true);
        stderr(&match self.format {
            Format::Table => failure.text(),
            Format::Json => failure.json(),
            Format::Yaml => yaml(&BTreeMap::from([("error", failure)])).expect("a struct of texts has a YAML form"),
        });
    }

    /// Sets exit code 1 for an answer that reports a problem.
    pub(crate) fn bad_news(&self) {
        self.failed.set(true);
    }

    /// Returns whether the command must end with exit code 1.
    pub(crate) fn failed(&self) -> bool {
        self.failed.get()
    }
}

/// Prints a text on standard error, without join tokens and unlock keys. Write errors are ignored, because there is no
/// place to report them.
pub(crate) fn stderr(text: &str) {
    let text = without_secrets(&printable(text));
    let _ = io::stderr().lock().write_all(colour::for_stream(&text, &io::stderr()).as_bytes());
}

/// Encodes a message as a YAML document, with each text on one line. A command can print several documents.
pub(crate) fn yaml<M: Serialize>(message: &M) -> Result<String, serde_saphyr::ser_error::Error> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(format!("---\n{}", serde_saphyr::to_string_with_options(message, options)?))
}

/// Shortens all join tokens and unlock keys in a text to their prefixes. Mistyped tokens and keys are shortened, too.
pub(crate) fn without_secrets(text: &str) -> String {
    let mut rest = text;
    let mut shown = String::with_capacity(text.len());
    while let Some((at, prefix)) = SECRETS.iter().filter_map(|prefix| Some((rest.find(prefix)?, prefix))).min() {
        let (before, secret) = rest.split_at(at + prefix.len());
        let end = secret.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(secret.len());
        shown += before;
        if end >= SHORTEST_SECRET {
            shown.push('…');
            rest = &secret[end..];
        } else {
            rest = secret;
        }
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_printed_on_standard_error() {
        let secret = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        for prefix in SECRETS {
            let text = format!("invalid value '{prefix}{secret}!' and {prefix}{secret}");
            let shown = without_secrets(&text);
            assert_eq!(shown, format!("invalid value '{prefix}…!' and {prefix}…"));
        }
        let hint = "the text does not begin with PTN1-: use a join token from pontoon init";
        assert_eq!(without_secrets(hint), hint);
    }
}
