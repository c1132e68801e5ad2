//! The meaning of the filters of `docker ps`.

use std::ops::RangeInclusive;

use regex_lite::Regex;

use super::value::Pair;

/// Filters of Docker for which the cluster lacks the facts.
const UNSUPPORTED: [&str; 5] = ["before", "since", "volume", "isolation", "is-task"];
/// Start of the id of an image.
pub(super) const IMAGE_ID: &str = "sha256:";
/// Minimum number of digits of an image's id. A shorter text, such as `db`, is a name.
const MIN_ID_DIGITS: usize = 4;

/// Cure for the options that need the order of creation. Docker lists whole seconds, and the hosts' clocks differ.
pub(crate) const BY_AGE: &str = "run pontoon ps --all --format '{{.CreatedAt}} {{.Names}}' | sort";

/// Ports of one protocol.
struct Ports {
    numbers: RangeInclusive<u16>,
    protocol: String,
}

impl Ports {
    /// Parses `PORT[-PORT][/PROTOCOL]`.
    fn parse(text: &str) -> Option<Self> {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let ports = Self { numbers: first.parse().ok()?..=last.parse().ok()?, protocol: protocol.to_lowercase() };

        (!ports.numbers.is_empty() && ["tcp", "udp", "sctp"].contains(&ports.protocol.as_str())).then_some(ports)
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.numbers.start() <= other.numbers.end()
            && other.numbers.start() <= self.numbers.end()
    }
}

/// Refuses a filter that could never match. `key` is in lower case.
pub(super) fn check(key: &str, value: &str) -> Result<(), String> {
    match key {
        "before" | "since" => Err(format!("the containers of several hosts have no exact order; {BY_AGE}")),
        _ if UNSUPPORTED.contains(&key) => Err(format!("only Docker knows {key}; run docker ps on each host")),
        "name" => Regex::new(value).map(drop).map_err(|error| {
            format!(r"name is a regular expression: {error}; write .* for any text, and \ before a sign")
        }),
        "publish" | "expose" if Ports::parse(value).is_none() => {
            Err(format!("{key} must be a port or a range, such as 80, 53/udp or 8000-8080/tcp"))
        }
        "exited" if value.parse::<i32>().is_err() => Err("exited must be an exit code, such as 0 or 137".to_owned()),
        _ => Ok(()),
    }
}

/// Returns whether a container's value matches a filter. `pattern` is the compiled value of `name`.
pub(super) fn matches(filter: &Pair, pattern: Option<&Regex>, value: &str) -> bool {
    let wanted = filter.value.as_str();
    match filter.key.as_str() {
        // Docker stores each name with a leading slash, and tries both forms.
        "name" => pattern.is_some_and(|pattern| pattern.is_match(value) || pattern.is_match(&format!("/{value}"))),
        "id" => value.starts_with(wanted),
        "ancestor" => match value.strip_prefix(IMAGE_ID) {
            Some(id) => {
                let digits = wanted.trim_start_matches(IMAGE_ID);
                digits.len() >= MIN_ID_DIGITS && id.starts_with(digits)
            }
            None => with_tag(value) == with_tag(wanted),
        },
        "image" => with_tag(value) == with_tag(wanted) || repository(short(value)) == short(wanted),
        "publish" | "expose" => Ports::parse(wanted).zip(Ports::parse(value)).is_some_and(|(a, b)| a.overlaps(&b)),
        _ => value == wanted,
    }
}

/// Returns an image's name without the default registry.
fn short(image: &str) -> &str {
    let path = image.strip_prefix("docker.io/").or(image.strip_prefix("index.docker.io/")).unwrap_or(image);
    path.strip_prefix("library/").unwrap_or(path)
}

/// Returns an image's name without its tag and its digest. A colon before a slash belongs to the port of a registry.
fn repository(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// Returns the one form of all names of an image.
fn with_tag(image: &str) -> String {
    let image = short(image);
    if repository(image) == image { format!("{image}:latest") } else { image.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_as_in_docker() {
        for (filter, value, expected) in [
            ("name=foo-.*", "foo-1", true),
            ("name=web|sick", "sick", true),
            ("name=^/foo$", "foo", true),
            ("name=^foo$", "foo", true),
            ("name=^/foo$", "foo-1", false),
            ("id=a", "abc", true),
            ("id=b", "abc", false),
            ("ancestor=busybox", "busybox:latest", true),
            ("ancestor=docker.io/library/busybox:latest", "busybox", true),
            ("ancestor=busybox", "busybox:1", false),
            ("ancestor=hub:5000/app:latest", "hub:5000/app", true),
            ("ancestor=db12", "sha256:db1234", true),
            ("ancestor=sha256:db1234", "sha256:db1234", true),
            ("ancestor=db", "sha256:db1234", false),
            ("image=busybox", "docker.io/library/busybox:1", true),
            ("image=busybox:2", "busybox:1", false),
            ("publish=80", "80/tcp", true),
            ("publish=80", "80/udp", false),
            ("expose=70-90/udp", "90-95/udp", true),
            ("expose=70-89", "90-95/tcp", false),
        ] {
            let parsed: Pair = filter.parse().unwrap();
            let pattern = Regex::new(&parsed.value).ok();
            assert_eq!(matches(&parsed, pattern.as_ref(), value), expected, "{filter} {value}");
        }
    }

    #[test]
    fn a_filter_that_cannot_match_names_a_cure() {
        for (key, value, cure) in [
            ("name", "*web", "write .* for any text"),
            ("publish", "0.0.0.0:80", "such as 80"),
            ("expose", "9-8", "such as 80"),
            ("exited", "yes", "exit code"),
            ("since", "web", "| sort"),
            ("volume", "data", "docker ps"),
        ] {
            assert!(check(key, value).unwrap_err().contains(cure), "{key}={value}");
        }
    }
}
