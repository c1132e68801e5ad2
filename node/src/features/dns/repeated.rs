//! A query of `pontoon why` that counts as the container's own: under egress rules, the answer opens its addresses.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use pontoon_proto::v1::RepeatLookupRequest;

use super::transport::DNS_PORT;
use crate::kernel::connection::connected;

/// Maximum time for the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 4096;

/// Returns the addresses in the answer. Runs in the container's namespace.
///
/// # Errors
/// When the server is silent, or reports a failure. "No such name" is an answer.
pub(crate) fn ask(request: &RepeatLookupRequest) -> io::Result<Vec<IpAddr>> {
    let server: IpAddr = request.server.parse().map_err(io::Error::other)?;
    let name = Name::from_labels(request.name.split('.').map(str::as_bytes)).map_err(io::Error::other)?;
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, if request.ipv6 { RecordType::AAAA } else { RecordType::A }));

    let socket = connected((server, DNS_PORT).into(), ANSWER_TIMEOUT)?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let mut bytes = [0; MAX_RESPONSE_BYTES];
    let length = socket.recv(&mut bytes)?;

    let response = Message::from_vec(&bytes[..length]).map_err(io::Error::other)?;
    match response.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => {
            Ok(response.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
        }
        code => Err(io::Error::other(code.to_string())),
    }
}
