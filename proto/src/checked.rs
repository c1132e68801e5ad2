//! Text form of secrets, for copying by hand: a prefix, and RFC 4648 base32 without padding, in upper or lower case.
//! The encoded bytes end in a checksum, CRC-32C (RFC 3720, appendix B.4), which detects every single wrong character.

use data_encoding::BASE32_NOPAD;
use zeroize::Zeroizing;

use crate::value::is_blank;

/// Length of the checksum, in bytes.
pub(crate) const CHECKSUM: usize = 4;

/// Maximum number of characters of a secret. A token with five IPv6 addresses has 236.
const MAX_CHARACTERS: usize = 4096;

/// Errors of decoding a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wrong {
    /// The prefix is wrong.
    Prefix,
    /// The character at this position, from 1, is invalid.
    Character(usize),
    /// The checksum is wrong.
    Mistyped,
}

/// Encodes bytes with a prefix and a checksum.
pub(crate) fn encode(prefix: &str, bytes: &[u8]) -> Zeroizing<String> {
    let mut bytes = Zeroizing::new(bytes.to_vec());
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend(checksum.to_be_bytes());
    let encoded = Zeroizing::new(BASE32_NOPAD.encode(&bytes));
    Zeroizing::new(format!("{prefix}{}", *encoded))
}

/// Finds a secret in a text, and verifies the checksum. Mail and chat may have wrapped or quoted the secret. Any text may
/// precede the secret, and other lines may follow.
pub(crate) fn decode(prefix: &str, text: &str) -> Result<Zeroizing<Vec<u8>>, Wrong> {
    // Word processors replace the hyphen of the prefix.
    let plain = |c: char| if matches!(c, '\u{2010}'..='\u{2015}') { '-' } else { c.to_ascii_uppercase() };
    let text = Zeroizing::new(text.chars().map(plain).collect::<String>());
    let (_, rest) = text.split_once(prefix).ok_or(Wrong::Prefix)?;
    let mut encoded = Zeroizing::new(String::new());
    for (number, line) in rest.split(['\n', '\r']).enumerate() {
        let line = line.trim_matches(|c| is_blank(c) || is_markup(c));
        for character in line.chars().filter(|character| !is_blank(*character)) {
            match character {
                'A'..='Z' | '2'..='7' if encoded.len() < MAX_CHARACTERS => encoded.push(character),
                _ if number == 0 => return Err(Wrong::Character(prefix.len() + encoded.len() + 1)),
                _ => return Err(Wrong::Mistyped),
            }
        }
        if let Some(bytes) = (!line.is_empty()).then(|| verified(&encoded)).flatten() {
            return Ok(bytes);
        }
    }
    Err(Wrong::Mistyped)
}

/// Returns whether shells, mail or chat put a character around a text, or at the ends of its lines.
fn is_markup(character: char) -> bool {
    "\"'`\u{2018}\u{2019}\u{201c}\u{201d}\u{201e}<>*\\=.,;)".contains(character)
}

/// Returns the encoded bytes without their checksum, if the checksum is correct.
fn verified(encoded: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(BASE32_NOPAD.decode(encoded.as_bytes()).ok()?);
    let (body, checksum) = bytes.split_last_chunk::<CHECKSUM>()?;
    let length = (crc32c::crc32c(body).to_be_bytes() == *checksum).then_some(body.len())?;
    bytes.truncate(length);
    Some(bytes)
}
