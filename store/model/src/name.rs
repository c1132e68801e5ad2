//! Checks of names and labels.

use std::ops::RangeInclusive;

use super::object::{EngineSpec, Labels};
use super::rejection::{Reason, Rejection};

/// Maximum length of the name of a node, an admin or, below feature level 7, a network.
pub(super) const MAX_NAME: usize = 63;
/// Maximum length of the name of a network or a container from feature level 7 on, in bytes.
const MAX_ENGINE_NAME: usize = 255;
/// Maximum size of all labels of a network, keys and values, in bytes. The options and addresses of a network have the
/// same limit.
const MAX_WRITTEN: usize = 64 << 10;
/// Maximum length of a container's name (one DNS name, RFC 1035).
pub(super) const MAX_CONTAINER_NAME: usize = 255;
/// Maximum length of an interface name (`IFNAMSIZ` of linux/if.h, without the final zero).
const MAX_IFNAME: usize = 15;
/// Maximum number of labels of an object.
const MAX_LABELS: usize = 64;
/// Maximum length of a label's key, in bytes.
const MAX_LABEL_KEY: usize = 128;
/// Maximum length of a label's value, in bytes.
pub(super) const MAX_LABEL_VALUE: usize = 512;
/// Maximum length of quoted input in a message, in characters.
const MAX_QUOTED: usize = 80;

/// Letters outside ASCII: Latin, Greek to Thai, Vietnamese, Japanese, Chinese and Korean. The tables of the standard
/// library change with the compiler, and all members must decide alike.
const LETTERS: [RangeInclusive<char>; 5] = [
    '\u{c0}'..='\u{5ff}',
    '\u{620}'..='\u{e7f}',
    '\u{1e00}'..='\u{1fff}',
    '\u{3041}'..='\u{9fff}',
    '\u{ac00}'..='\u{d7a3}',
];

/// Quotes input for a message. Escapes control characters, and shortens long input.
pub(super) fn shown(text: &str) -> String {
    let mut start: String = text.chars().take(MAX_QUOTED).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    format!("{start:?}")
}

fn refused(what: &str, name: &str, why: &str, cure: String) -> Rejection {
    let article = if what.starts_with(['a', 'e']) { "an" } else { "a" };
    Rejection::new(Reason::InvalidName, format!("{} cannot be {article} {what}'s name: {why}", shown(name)), cure)
}

/// Checks a name that stands before the dot of `NAME.NETWORK`.
pub(crate) fn check_undotted(kind: &str, name: &str) -> Result<(), Rejection> {
    let hint = "use 1 to 63 of a-z 0-9 _ -, beginning with a letter or digit";
    check(kind, name, MAX_NAME).map_err(|refused| Rejection { hint: hint.into(), ..refused })?;
    if name.contains('.') {
        let message = format!("{name:?} cannot be a {kind}'s name: '.' is not allowed");
        return Err(Rejection::new(Reason::InvalidName, message, hint));
    }
    Ok(())
}

/// Checks a name. `what` is the kind of object, such as "network".
pub(super) fn check(what: &str, name: &str, max: usize) -> Result<(), Rejection> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let why = if name.is_empty() {
        "it is empty".to_owned()
    } else if name.len() > max {
        format!("it has {} bytes", name.len())
    } else if let Some(wrong) = name.chars().find(|&c| !allowed(c)) {
        format!("{wrong:?} is not allowed")
    } else if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        "it does not begin with a letter or digit".to_owned()
    } else {
        return Ok(());
    };
    Err(refused(what, name, &why, format!("use 1 to {max} of a-z A-Z 0-9 . _ -, beginning with a letter or digit")))
}

/// Returns whether a name is a mail address or has letters outside ASCII, and is valid otherwise.
pub(super) fn is_personal(name: &str) -> bool {
    let is_further = |c: char| matches!(c, '@' | '+') || LETTERS.iter().any(|letters| letters.contains(&c));
    let plain = name.replace(is_further, "a");
    plain != name && name.len() <= MAX_NAME && !name.starts_with(['@', '+']) && check("", &plain, MAX_NAME).is_ok()
}

/// Checks a name that an engine has accepted. `what` is the kind of object, such as "network". The name may be invalid
/// in DNS.
pub(super) fn check_of_engine(what: &str, name: &str) -> Result<(), Rejection> {
    let why = if name.trim().is_empty() {
        "it is empty".to_owned()
    } else if name.len() > MAX_ENGINE_NAME {
        format!("it has {} bytes", name.len())
    } else if let Some(wrong) = name.chars().find(|c| c.is_control()) {
        format!("{wrong:?} is a control character")
    } else {
        return Ok(());
    };
    Err(refused(what, name, &why, format!("use 1 to {MAX_ENGINE_NAME} bytes without control characters")))
}

/// Checks labels that an engine has accepted: at most 64 KiB in total. Values may have several lines.
pub(super) fn check_labels_of_engine(what: &str, labels: &Labels) -> Result<(), Rejection> {
    let refuse = |message: String, hint: String| Err(Rejection::new(Reason::InvalidLabel, message, hint));
    let bytes = bytes_of(labels);
    if bytes > MAX_WRITTEN {
        return refuse(format!("{what} would have {bytes} bytes of labels"), format!("use {MAX_WRITTEN} at most"));
    }
    for (key, value) in labels {
        if key.chars().any(char::is_control) {
            let hint = "use a key without control characters".to_owned();
            return refuse(format!("{} cannot be the key of a label of {what}", shown(key)), hint);
        }
        if has_control(value) {
            let hint = "use a value without control characters other than tabs and line ends".to_owned();
            return refuse(format!("label {} of {what} cannot have the value {}", shown(key), shown(value)), hint);
        }
    }
    Ok(())
}

/// Checks the options and addresses of a network that was created with an engine.
pub(super) fn check_written(what: &str, written: &EngineSpec) -> Result<(), Rejection> {
    let subnets = || written.subnets.iter();
    let maps = [&written.options, &written.ipam_options];
    let maps = || maps.into_iter().chain(subnets().map(|subnet| &subnet.aux_addresses));
    let texts = || subnets().flat_map(|subnet| [&subnet.subnet, &subnet.ip_range, &subnet.gateway]);
    let bytes = maps().map(bytes_of).chain(texts().map(String::len)).sum::<usize>();
    if bytes > MAX_WRITTEN {
        let message = format!("{what} would have {bytes} bytes of options and addresses");
        return Err(Rejection::new(Reason::TooLarge, message, format!("use {MAX_WRITTEN} at most")));
    }
    let all = maps().flatten().flat_map(|(key, value)| [key, value]).chain(texts());
    match all.into_iter().find(|text| has_control(text)) {
        Some(wrong) => {
            let message = format!("{} of {what} has a control character", shown(wrong));
            Err(Rejection::new(Reason::InvalidLabel, message, "use printable characters"))
        }
        None => Ok(()),
    }
}

fn bytes_of(labels: &Labels) -> usize {
    labels.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn has_control(text: &str) -> bool {
    text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\r' | '\t'))
}

/// Checks the length of a free text, and rejects control characters.
pub(super) fn check_text(what: &str, text: &str, max: usize) -> Result<(), Rejection> {
    if text.len() > max {
        let message = format!("{what} {} has {} bytes", shown(text), text.len());
        return Err(Rejection::new(Reason::TooLarge, message, format!("use {max} at most")));
    }
    if text.chars().any(char::is_control) {
        let message = format!("{what} {} has a control character", shown(text));
        return Err(Rejection::new(Reason::InvalidName, message, "use printable characters"));
    }
    Ok(())
}

/// Checks the labels of an object. `what` is the object's name for messages, such as `network "web"`.
pub(super) fn check_labels(what: &str, labels: &Labels) -> Result<(), Rejection> {
    check_labels_up_to(what, labels, |_| MAX_LABEL_VALUE)
}

/// Checks the labels of an object. `max_value` returns the maximum length of a key's value, in bytes.
pub(super) fn check_labels_up_to(what: &str, labels: &Labels, max_value: fn(&str) -> usize) -> Result<(), Rejection> {
    let refuse = |message: String, hint: String| Err(Rejection::new(Reason::InvalidLabel, message, hint));
    check_label_count(what, labels.len())?;
    for (key, value) in labels {
        if key.is_empty() || key.len() > MAX_LABEL_KEY || key.chars().any(|c| c.is_control() || c == '=') {
            let hint = format!("use a key of 1 to {MAX_LABEL_KEY} bytes without = and control characters");
            return refuse(format!("{} cannot be the key of a label of {what}", shown(key)), hint);
        }
        if value.len() > max_value(key) || value.chars().any(char::is_control) {
            let hint = format!("use a value of up to {} bytes without control characters", max_value(key));
            return refuse(format!("label {} of {what} cannot have the value {}", shown(key), shown(value)), hint);
        }
    }
    Ok(())
}

/// Checks the number of an object's labels.
pub(super) fn check_label_count(what: &str, count: usize) -> Result<(), Rejection> {
    if count > MAX_LABELS {
        let message = format!("{what} would have {count} labels");
        return Err(Rejection::new(Reason::InvalidLabel, message, format!("use {MAX_LABELS} at most")));
    }
    Ok(())
}

/// Checks an interface name as Linux does (`dev_valid_name` of net/core/dev.c).
pub(super) fn check_ifname(name: &str) -> Result<(), Rejection> {
    let why = if name.is_empty() {
        "it is empty"
    } else if name.len() > MAX_IFNAME {
        "it is too long"
    } else if matches!(name, "." | "..") {
        "Linux does not allow it"
    } else if name.chars().any(|c| c.is_whitespace() || c.is_control() || matches!(c, '/' | ':' | '%')) {
        "it has a character that interface names do not have"
    } else {
        return Ok(());
    };
    Err(Rejection::new(
        Reason::InvalidIfname,
        format!("{} cannot be an interface's name: {why}", shown(name)),
        format!("use 1 to {MAX_IFNAME} characters without / : % and blanks, such as eth0"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_personal_name_is_a_mail_address_or_has_letters_outside_ascii() {
        for name in ["alice+ops@example.com", "jürgen", &"李".repeat(21)] {
            assert!(is_personal(name), "{name}");
        }
        for name in ["alice", "@alice", "+alice", "jürgen k", &"ü".repeat(32)] {
            assert!(!is_personal(name), "{name}");
        }
    }

    #[test]
    fn the_labels_of_an_engine_have_64_kib_at_most() {
        let check = |bytes: usize| check_labels_of_engine("web", &[("k".into(), "x".repeat(bytes - 1))].into());

        assert_eq!(check(65_536), Ok(()));
        assert_eq!(check(65_537).unwrap_err().message, "web would have 65537 bytes of labels");
    }
}
