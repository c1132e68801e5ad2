//! A query as the programs of a container send it, from the calling thread's namespace.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use pontoon_store::model::object::Family;

use crate::kernel::connection::{ANSWER_TIMEOUT, connected};

/// Address of the resolver in Docker's containers.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Asks a container's resolver for the addresses of a name.
pub(crate) fn resolve(name: &str, family: Family) -> io::Result<Vec<IpAddr>> {
    let name = Name::from_labels(name.split('.').map(str::as_bytes)).map_err(io::Error::other)?;
    let (socket, mut query, mut answer) =
        (connected((RESOLVER, 53).into(), ANSWER_TIMEOUT)?, Message::query(), [0; 4096]);
    query.add_query(Query::query(name, if family == Family::V4 { RecordType::A } else { RecordType::AAAA }));
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let length = socket.recv(&mut answer)?;
    let answer = Message::from_vec(&answer[..length]).map_err(io::Error::other)?;
    Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}
