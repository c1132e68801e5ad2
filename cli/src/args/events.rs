//! Arguments of `pontoon events`.

use clap::Args;
use jiff::Timestamp;
use pontoon_proto::value::{duration, trimmed};

use super::filter::{Keys, Matching};
use super::list::{ListOptions, Schema};
use super::value::number;

/// Smallest number that is a Unix time, and not a duration in seconds: the year 2001.
const FIRST_UNIX_TIME: i64 = 1_000_000_000;

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Earliest time: an age such as 10m, a time such as 2027-01-31T08:00Z (UTC without an offset), or a Unix time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Timestamp::now()))]
    pub(crate) since: Option<u64>,
    /// Latest time, in the forms of --since
    #[arg(long, value_name = "TIME", conflicts_with = "follow", value_parser = |text: &str| time(text, Timestamp::now()))]
    pub(crate) until: Option<u64>,
    #[command(flatten)]
    pub(crate) list: ListOptions,
    /// Keep printing new events
    #[arg(long)]
    pub(crate) follow: bool,
    /// Number of latest events to show
    #[arg(short = 'n', long, alias = "tail", value_name = "N", default_value_t = 100, value_parser = number(1..=10_000))]
    pub(crate) limit: u32,
    /// Do not ask the other nodes for their paths and repairs
    #[arg(long)]
    pub(crate) local: bool,
}

/// Fields and filters of the events.
pub(crate) const EVENTS: Schema = Schema {
    columns: &["TIME", "LEVEL", "TEXT"],
    extras: &["TYPE", "ACTION", "NODE", "NETWORK", "CONTAINER", "SERVICE"],
    filters: EventsArgs::FILTERS,
    matching: Matching::Plain,
    quiet: "texts",
};

/// Values of the filter `event=`.
const ACTIONS: [&str; 36] = [
    "start",
    "stop",
    "join",
    "create",
    "remove",
    "rename",
    "move",
    "reconnect",
    "down",
    "up",
    "elect",
    "lost",
    "healthy",
    "unhealthy",
    "in",
    "out",
    "standby",
    "wait",
    "serve",
    "overlap",
    "mtu",
    "relay",
    "direct",
    "kernel",
    "docker",
    "contact",
    "skip",
    "update",
    "take",
    "release",
    "takeover",
    "loop",
    "fail",
    "full",
    "free",
    "lapse",
];

impl EventsArgs {
    /// Keys and values of `--filter`.
    pub(crate) const FILTERS: Keys = &[
        (
            "type",
            &[
                "node",
                "leader",
                "network",
                "service",
                "container",
                "backend",
                "path",
                "repair",
                "gap",
                "rule",
                "address",
                "disk",
                "guard",
            ],
        ),
        ("event", &ACTIONS),
        ("level", &["ok", "warning", "failure"]),
        ("node", &[]),
        ("network", &[]),
        ("container", &[]),
        ("service", &[]),
    ];
}

/// Parses a time. Returns milliseconds since 1970, at least 1, because the API takes 0 for no time.
fn time(text: &str, now: Timestamp) -> Result<u64, &'static str> {
    let text = trimmed(text);
    let parsed = match (text.parse::<i64>(), duration(text)) {
        (Ok(seconds @ (0 | FIRST_UNIX_TIME..)), _) => Timestamp::from_second(seconds).ok(),
        // `08:00:00` is a duration for the parser, but a time of day for people.
        (_, Ok(age)) if !text.contains(':') => now.checked_sub(age).ok(),
        _ if text == "0s" => Some(now),
        // A time without an offset is in UTC, and a date alone means midnight.
        _ => ["", "Z", "T00:00Z"].iter().find_map(|rest| format!("{text}{rest}").parse().ok()),
    };

    let parsed = parsed.ok_or("use an age such as 10m, or a time such as 2027-01-31T08:00Z")?;
    Ok(parsed.as_millisecond().max(1).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_the_forms_of_docker() {
        let now = "2027-01-31T00:10Z".parse().unwrap();
        for text in ["10m", " 600", "1801353600", "2027-01-31", "2027-01-31 00:00", "2027-01-31T01:00:00+01:00"] {
            assert_eq!(time(text, now), Ok(1_801_353_600_000), "{text}");
        }
        assert_eq!([time("0", now), time("0s", now)], [Ok(1), Ok(1_801_354_200_000)]);
        for text in ["", "yesterday", "-5m", "2027-02-30", "1801353600000", "08:00:00"] {
            assert!(time(text, now).is_err(), "{text}");
        }
    }
}
