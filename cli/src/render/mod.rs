//! Text output: pure functions that convert answers to text.

pub(crate) mod address;
pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod connections;
mod cures;
pub(crate) mod dns;
pub(crate) mod doctor;
pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod expose;
pub(crate) mod lease;
mod listing;
pub(crate) mod network;
pub(crate) mod node;
mod outage;
pub(crate) mod ping;
pub(crate) mod policy;
pub(crate) mod ps;
pub(crate) mod service;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod upgrade;
pub(crate) mod version;
pub(crate) mod watch;
pub(crate) mod why;

use std::collections::BTreeMap;

use comfy_table::{Row, Table, presets};
use jiff::fmt::friendly::{Designator, Spacing, SpanPrinter};
use jiff::{Span, Timestamp};
use pontoon_proto::v1::Freshness;
use pontoon_proto::{one_line, short_name as name};

pub(crate) use listing::Listing;

/// Number of hexadecimal digits in an engine's id of a container.
const ID_DIGITS: usize = 64;

/// Number of digits that Docker shows of an id.
const SHORT_ID_DIGITS: usize = 12;

/// Spaces between columns, as in Docker's tables.
const COLUMN_GAP: u16 = 3;

/// Placeholder for a missing value.
const NONE: &str = "-";

/// Returns a warning if the answer may lack writes that were acknowledged before the request.
pub(crate) fn banner(freshness: &Freshness) -> Option<String> {
    if freshness.linearizable {
        return None;
    }

    let reason = if freshness.reason.is_empty() { "requested with --stale" } else { &freshness.reason };
    let Freshness { applied_index, applied_ms, .. } = freshness;
    let time = time(*applied_ms);
    Some(format!(
        "warning: this output shows this host's own copy of the cluster's data, and lacks the changes of other hosts \
         after {time} (index {applied_index}): {reason}\n"
    ))
}

/// Formats a table without borders and trailing spaces.
fn table<R: Into<Row>>(headings: &[&str], rows: impl IntoIterator<Item = R>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headings).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, COLUMN_GAP));
    }
    format!("{}\n", table.trim_fmt())
}

/// Formats `Key: value` lines with aligned values. Further lines of a value are indented.
fn block(lines: &[(&str, String)]) -> String {
    let width = lines.iter().map(|(key, _)| key.len()).max().unwrap_or_default() + 1;
    let mut text = String::new();
    for (key, value) in lines {
        let value = value.trim_end().replace('\n', &format!("\n{:width$} ", ""));
        text += format!("{:width$} {value}", format!("{key}:")).trim_end();
        text.push('\n');
    }
    text
}

/// Formats a heading with its text, after a blank line. Returns an empty string without text.
fn section(heading: &str, text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("\n{heading}:\n{text}") }
}

/// Formats a time as RFC 3339 in UTC.
fn time(ms: u64) -> String {
    if ms == 0 {
        return NONE.to_owned();
    }
    match timestamp(ms) {
        Some(time) => format!("{time:.0}"),
        None => format!("{ms} ms"),
    }
}

/// Formats a time relative to `now`, such as `3 minutes ago`.
fn ago(ms: u64, now: Timestamp) -> String {
    if ms == 0 {
        return NONE.to_owned();
    }
    let Some(then) = timestamp(ms) else { return format!("{ms} ms") };
    let seconds = now.duration_since(then).as_secs();

    let printer = SpanPrinter::new().designator(Designator::Verbose).spacing(Spacing::BetweenUnitsAndDesignators);
    let text = printer.span_to_string(&largest_unit(seconds.abs(), seconds < 0));
    if seconds < 0 { format!("in {text}") } else { format!("{text} ago") }
}

/// Formats a time in both forms, absolute and relative.
fn since(ms: u64, now: Timestamp) -> String {
    if ms == 0 { NONE.to_owned() } else { format!("{} ({})", time(ms), ago(ms, now)) }
}

/// Returns whether a time is over.
fn has_passed(ms: u64, now: Timestamp) -> bool {
    ms <= u64::try_from(now.as_millisecond()).unwrap_or(0)
}

fn timestamp(ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()
}

/// Converts seconds to the largest unit that is at least 1. Hours are used up to two days. With `rounds`, hours and
/// days are rounded: a new certificate of 90 days has 90 days left.
fn largest_unit(seconds: i64, rounds: bool) -> Span {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;
    let span = Span::new();
    if seconds < MINUTE {
        span.seconds(seconds)
    } else if seconds < HOUR {
        span.minutes(seconds / MINUTE)
    } else if seconds < 2 * DAY {
        span.hours((seconds + i64::from(rounds) * HOUR / 2) / HOUR)
    } else {
        span.days((seconds + i64::from(rounds) * DAY / 2) / DAY)
    }
}

/// Joins texts for one cell.
fn list(texts: &[String]) -> String {
    or_none(&texts.join(", "))
}

/// Joins labels for one cell.
fn labels(labels: &BTreeMap<String, String>) -> String {
    let pairs: Vec<_> = labels.iter().map(|(key, value)| one_line(&format!("{key}={value}"))).collect();
    list(&pairs)
}

/// Joins labels as Docker's field `.Labels` does.
fn docker_labels(labels: &BTreeMap<String, String>) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Formats a time as Docker's field `.CreatedAt` does, in UTC.
fn docker_time(ms: u64) -> String {
    time(ms).replace('T', " ").replace('Z', " +0000 UTC")
}

/// Returns NAME for each object, or NAME.NETWORK if several objects have the name. `parts` returns name and network.
fn unique_names<T>(objects: &[T], parts: fn(&T) -> (&str, &str)) -> Vec<String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for (name, _) in objects.iter().map(parts) {
        *counts.entry(name).or_default() += 1;
    }

    let unique = |(name, network): (&str, &str)| match counts.get(name) {
        Some(1) => name.to_owned(),
        _ => format!("{name}.{network}"),
    };
    objects.iter().map(parts).map(unique).collect()
}

/// Returns a container's name. If the name is an engine id, returns its first digits.
fn container(name: &str) -> String {
    let is_id = name.len() == ID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    or_none(if is_id { &name[..SHORT_ID_DIGITS] } else { name })
}

/// Returns a network's name. A name with a blank at one end is in quotes, because the blank is invisible.
fn quoted(name: &str) -> String {
    if name == name.trim() { name.to_owned() } else { format!("\"{name}\"") }
}

/// Returns the text, or a placeholder for an empty text.
fn or_none(text: &str) -> String {
    if text.is_empty() { NONE.to_owned() } else { text.to_owned() }
}

#[cfg(test)]
mod tests;
