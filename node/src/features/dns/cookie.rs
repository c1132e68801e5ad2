//! DNS cookies (RFC 7873). A client that has had a cookie from an address discards the responses without one, and the
//! daemon shares that address with the outside server. So no server gets the chance to give a cookie. A client that has
//! got one anyway, as while the daemon was down, finds its cookie in each response.

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

/// Length of a DNS header, in bytes.
const HEADER_BYTES: usize = 12;
/// Type of the record with the options of EDNS (RFC 6891, section 6.1.1).
const TYPE_OPT: usize = 41;
/// Code of the option.
const CODE_COOKIE: usize = 10;
/// Length of the option with only the client's part: 4 bytes for its code and its length, and 8 for the value.
const FIRST_BYTES: usize = 12;
/// Lengths of the option with a server's part, which has 8 to 32 bytes.
const COMPLETE_BYTES: RangeInclusive<usize> = 20..=44;

/// Returns a query without the option that asks a server for a cookie.
pub(super) fn without_request(query: &[u8]) -> Cow<'_, [u8]> {
    let Some((options, cookie)) = find(query).filter(|(_, cookie)| cookie.len() == FIRST_BYTES) else {
        return query.into();
    };

    let mut bytes = [&query[..cookie.start], &query[cookie.end..]].concat();
    set_length(&mut bytes, options);
    bytes.into()
}

/// Returns the whole option that the client expects in a response; empty if the client has no cookie of a server.
pub(super) fn expected(query: &[u8]) -> &[u8] {
    let complete = find(query).filter(|(_, cookie)| COMPLETE_BYTES.contains(&cookie.len()));
    complete.map_or(&[], |(_, cookie)| &query[cookie])
}

/// Adds the result of [`expected`] to a response with EDNS.
pub(super) fn add(response: &mut Vec<u8>, cookie: &[u8]) {
    if !cookie.is_empty()
        && response.len() + cookie.len() <= u16::MAX.into()
        && let Some(options) = options_start(response)
    {
        response.extend(cookie);
        set_length(response, options);
    }
}

/// Returns the start of all options, and the place of the cookie's option.
fn find(message: &[u8]) -> Option<(usize, Range<usize>)> {
    let options = options_start(message)?;
    let mut start = options;

    loop {
        let end = start + 4 + number_at(message, start + 2)?;
        if number_at(message, start)? == CODE_COOKIE {
            return (end <= message.len()).then_some((options, start..end));
        }
        start = end;
    }
}

/// Returns the start of the options, if they end the message. A change would break a signature or a compressed name
/// behind them.
fn options_start(message: &[u8]) -> Option<usize> {
    let mut end = HEADER_BYTES;
    for _ in 0..number_at(message, 4)? {
        end = name_end(message, end)? + 4;
    }

    // A record has its name, 2 bytes for its type, 6 for its class and its time to live, and 2 for the length of its data.
    let mut options = None;
    for _ in 0..number_at(message, 6)? + number_at(message, 8)? + number_at(message, 10)? {
        let fields = name_end(message, end)?;
        let data = fields + 10;
        options = (number_at(message, fields)? == TYPE_OPT).then_some(data);
        end = data + number_at(message, data - 2)?;
    }
    options.filter(|_| end == message.len())
}

/// Returns the position behind a name. The empty label or a pointer ends a name (RFC 1035, section 4.1.4).
fn name_end(message: &[u8], mut position: usize) -> Option<usize> {
    loop {
        match *message.get(position)? {
            0 => return Some(position + 1),
            0xc0.. => return Some(position + 2),
            length => position += 1 + usize::from(length),
        }
    }
}

fn number_at(message: &[u8], position: usize) -> Option<usize> {
    Some(u16::from_be_bytes(*message.get(position..)?.first_chunk()?).into())
}

/// Corrects the length of the options, which begin at a position and end the message.
fn set_length(message: &mut [u8], options: usize) {
    let length = u16::try_from(message.len() - options).unwrap_or(u16::MAX);
    message[options - 2..options].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
    use hickory_proto::rr::rdata::opt::EdnsOption;
    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    /// Returns a query with these options, each with its code and its length.
    fn query(options: &[(u16, usize)]) -> Vec<u8> {
        let mut edns = Edns::new();
        for &(code, length) in options {
            edns.options_mut().insert(EdnsOption::Unknown(code, vec![7; length]));
        }

        let mut message = Message::new(1, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii("www.test.").unwrap(), RecordType::A)).set_edns(edns);
        message.to_vec().unwrap()
    }

    #[test]
    fn only_the_request_for_a_cookie_leaves_a_query() {
        assert_eq!(without_request(&query(&[(65_001, 3), (10, 8), (65_002, 8)])), query(&[(65_001, 3), (65_002, 8)]));
        assert_eq!(without_request(&query(&[(10, 24)])), query(&[(10, 24)]));

        // A further record, such as a signature.
        let mut signed = [&query(&[(10, 8)])[..], &[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 0]].concat();
        signed[11] += 1;
        assert_eq!(without_request(&signed), signed);
    }

    #[test]
    fn a_response_gets_only_a_cookie_with_the_part_of_a_server() {
        for (length, options) in [(8, &[][..]), (24, &[(10, 24)]), (41, &[])] {
            let mut response = query(&[]);
            add(&mut response, expected(&query(&[(10, length)])));
            assert_eq!(response, query(options), "{length}");
        }
    }

    /// A message stays readable after each change.
    #[test]
    fn fuzz_dns_cookie() {
        let samples = [query(&[]), query(&[(10, 8)]), query(&[(65_001, 3), (10, 24)])];

        pontoon_fuzz::run(&samples, |bytes| {
            let mut changed = without_request(bytes).into_owned();
            add(&mut changed, expected(bytes));
            assert_eq!(options_start(&changed), options_start(bytes));
        });
    }
}
