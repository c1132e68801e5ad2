//! Values as people type them. The command line, the configuration file, the environment, labels and Docker's options
//! share these parsers.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};
use thiserror::Error;

/// Reason why a text is not a value of its kind. The message contains the cure, but not the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The text is not a switch.
    #[error("use on or off")]
    Switch,
    /// The text is not a duration.
    #[error("use a duration such as 500ms, 30s, 2m, 24h, 7d or 1w")]
    Duration,
    /// The duration has months or years, or a unit that may mean months.
    #[error("months and years have no fixed length: use days, such as 90d; minutes have the unit m")]
    Calendar,
    /// The duration is zero or negative.
    #[error("must be longer than 0 s")]
    NotPositive,
    /// The bytes are not text in a known encoding.
    #[error("line {0} is neither UTF-8 nor UTF-16: save the file as UTF-8")]
    Encoding(usize),
}

/// Returns whether a character has no visible shape: white space, a byte order mark, a soft hyphen, or a character of
/// zero width.
pub(crate) fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
}

/// Returns the text without invisible characters at its ends.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(is_blank)
}

/// Returns a keyword in the form for comparisons: trimmed, and in lower case.
pub fn keyword(text: &str) -> String {
    trimmed(text).to_lowercase()
}

/// Parses a switch: on, true, yes or 1, and off, false, no or 0, in any case.
///
/// # Errors
///
/// The text is another word.
pub fn switch(text: &str) -> Result<bool, ValueError> {
    match keyword(text).as_str() {
        "on" | "true" | "yes" | "1" => Ok(true),
        "off" | "false" | "no" | "0" => Ok(false),
        _ => Err(ValueError::Switch),
    }
}

/// Parses a duration such as `500ms`, `1h30m`, `7d` or `2 weeks`. A day has 24 hours, and a number without a unit is in
/// seconds.
///
/// # Errors
///
/// The text is not a duration, has months or years, or is not positive.
pub fn duration(text: &str) -> Result<Duration, ValueError> {
    let text = trimmed(text);
    let parsed = match (text.parse::<u32>(), text.parse::<SignedDuration>()) {
        (Ok(seconds), _) => SignedDuration::from_secs(seconds.into()),
        (_, Ok(duration)) => duration,
        // systemd reads `3M` as three months.
        _ if text.strip_suffix('M').is_some_and(|number| number.trim().parse::<f64>().is_ok()) => {
            return Err(ValueError::Calendar);
        }
        _ => {
            let span: Span = text.to_lowercase().parse().map_err(|_| ValueError::Duration)?;
            span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| ValueError::Calendar)?
        }
    };
    Duration::try_from(parsed).ok().filter(|duration| !duration.is_zero()).ok_or(ValueError::NotPositive)
}

/// Parses an IP address. The address may have brackets, or a prefix length as in the output of `ip address`.
pub fn address(text: &str) -> Option<IpAddr> {
    let text = trimmed(text);
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    let address: IpAddr = address.trim_matches(['[', ']']).parse().ok()?;
    let longest = if address.is_ipv4() { 32 } else { 128 };
    length.parse::<u8>().is_ok_and(|length| length <= longest).then_some(address)
}

/// Parses an address with an optional port. `named` returns the address for any other text in front of the port, such
/// as the name of an interface.
pub fn socket_address(text: &str, port: u16, named: impl Fn(&str) -> Option<IpAddr>) -> Option<SocketAddr> {
    let text = trimmed(text);
    let without_port = || Some((address(text).or_else(|| named(text).filter(|_| !text.is_empty()))?, port));
    let with_port = || {
        let (host, port) = text.rsplit_once(':')?;
        Some((address(host).filter(IpAddr::is_ipv4).or_else(|| named(host))?, port.parse().ok()?))
    };
    text.parse().ok().or_else(|| without_port().or_else(with_port).map(SocketAddr::from))
}

/// Decodes a text file: UTF-8, or UTF-16 as PowerShell and Notepad write it. Removes a byte order mark.
///
/// # Errors
///
/// The file has another encoding.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, ValueError> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let mut text = String::new();
        for character in char::decode_utf16(bytes.as_chunks().0.iter().copied().map(unit)) {
            text.push(character.map_err(|_| ValueError::Encoding(text.matches('\n').count() + 1))?);
        }
        Ok(Cow::Owned(text))
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes),
        _ => match str::from_utf8(bytes) {
            Ok(text) => Ok(Cow::Borrowed(text.trim_start_matches('\u{feff}'))),
            Err(error) => Err(ValueError::Encoding(bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count())),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_has_four_forms_in_any_case() {
        for (words, value) in [("on ON True yes 1", true), ("off Off FALSE No 0", false)] {
            words.split(' ').for_each(|word| assert_eq!(switch(&format!(" {word}\r\n")), Ok(value), "{word}"));
        }
        ["", "o", "2", "offf"].into_iter().for_each(|word| assert_eq!(switch(word), Err(ValueError::Switch)));
    }

    #[test]
    fn a_duration_may_have_days_and_weeks() {
        const DAY: u64 = 86_400_000;
        let short = [("3", 3_000), ("500ms", 500), ("2m", 120_000), ("1h30m", 5_400_000), ("1.5s", 1_500)];
        let long = [("7d", 7 * DAY), ("1w", 7 * DAY), ("1day", DAY), (" 24H ", DAY), ("2 Weeks", 14 * DAY)];
        for (text, ms) in short.into_iter().chain(long).chain([("PT5M", 300_000), ("87600h", 3_650 * DAY)]) {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for (texts, error) in [
            (&["", "5 parsecs", "4294967296"][..], ValueError::Duration),
            (&["3M", "1y", "2 months"], ValueError::Calendar),
            (&["0", "0s", "-1s", "1d ago"], ValueError::NotPositive),
        ] {
            texts.iter().for_each(|text| assert_eq!(duration(text), Err(error), "{text}"));
        }
    }

    #[test]
    fn an_address_may_have_a_prefix_length_a_port_or_a_name() {
        let named = |name: &str| (name == "ens33").then(|| IpAddr::from([192, 0, 2, 7]));
        for (text, expected) in [
            (" 192.0.2.1", Some("192.0.2.1:7300")),
            ("192.0.2.1/24", Some("192.0.2.1:7300")),
            ("192.0.2.1:17300\n", Some("192.0.2.1:17300")),
            ("fd00::1", Some("[fd00::1]:7300")),
            ("[fd00::1]", Some("[fd00::1]:7300")),
            ("fd00::1/64", Some("[fd00::1]:7300")),
            ("[fd00::1]:17300", Some("[fd00::1]:17300")),
            ("ens33", Some("192.0.2.7:7300")),
            ("ens33:80", Some("192.0.2.7:80")),
            ("192.0.2.1/33", None),
            ("fd00::1:17300", None),
            ("ens34", None),
            ("", None),
        ] {
            assert_eq!(socket_address(text, 7300, named).map(|found| found.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_file_may_have_the_encodings_of_windows() {
        let plain = "a = 'é'\r\n";
        for marked in [plain.to_owned(), format!("\u{feff}{plain}")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(text(&bytes).as_deref(), Ok(plain), "{bytes:?}");
            }
        }
        assert_eq!(text(b"a\n# Jos\xe9\n"), Err(ValueError::Encoding(2)));
    }
}
