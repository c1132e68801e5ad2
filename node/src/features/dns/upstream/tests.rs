//! Tests of fresh queries and their responses.

use hickory_proto::rr::RecordType;
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::rdata::{CNAME, SRV, TXT};
use socket2::Type;
use tokio::net::UdpSocket;

use super::*;
use crate::features::dns::answer::read;
use crate::features::dns::transport::host_socket;

fn name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

fn query() -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(hickory_proto::op::Query::query(name("WwW.test."), RecordType::A));
    message
}

/// Returns the fresh query for a message, with a fixed id.
fn fresh(message: &Message) -> FreshQuery {
    let mut fresh = FreshQuery::new(&read(&message.to_vec().unwrap()).unwrap(), Transport::Udp).unwrap();
    fresh.bytes[..2].copy_from_slice(&[1, 2]);
    fresh
}

/// Returns a response to [`query`]. Each record is a name with an address or with the target of an alias.
fn response(records: &[(&str, &str)]) -> Vec<u8> {
    let mut message = Message::from_vec(&fresh(&query()).bytes).unwrap();
    message.metadata.message_type = MessageType::Response;
    for (owner, value) in records {
        let data = value.parse::<IpAddr>().map_or_else(|_| RData::CNAME(CNAME(name(value))), RData::from);
        message.add_answer(Record::from_rdata(name(owner), 60, data));
    }
    message.to_vec().unwrap()
}

#[test]
fn a_fresh_query_has_no_other_data_of_the_client() {
    let mut edns = Edns::new();
    let mut plain = query();
    plain.queries[0].set_name(name("www.test."));
    plain.set_edns(edns.set_max_payload(1400).clone());

    let mut stuffed = query();
    edns.options_mut().insert(EdnsOption::Unknown(65_001, b"secret".to_vec()));
    stuffed.set_edns(edns);
    stuffed.add_additional(Record::from_rdata(
        name("secret."),
        1,
        RData::TXT(TXT::try_from("secret".to_owned()).unwrap()),
    ));

    assert_eq!(fresh(&stuffed).bytes, fresh(&plain).bytes);
}

#[test]
fn only_the_addresses_at_the_end_of_the_chain_count() {
    let chain = |records: &[(&str, &str)]| fresh(&query()).accept(response(records)).unwrap().answered();

    let found =
        chain(&[("b.", "192.0.2.1"), ("other.", "192.0.2.2"), ("A.", "b."), ("www.test.", "a.")]).unwrap().chain;
    assert_eq!(found.targets, ["a", "b"]);
    assert_eq!(found.addresses, [IpAddr::from([192, 0, 2, 1])]);
    assert_eq!(found.ttl, Duration::from_secs(60));

    assert_eq!(chain(&[("www.test.", "a."), ("a.", "www.test.")]).unwrap().chain.targets.len(), MAX_CHAIN);
    assert_eq!(chain(&[]), None);
}

#[test]
fn a_fresh_query_offers_the_size_of_the_client() {
    for (offered, expected) in [(100, 512), (1024, 1024), (1200, 1200), (1452, 1452), (8192, 4096)] {
        let mut query = query();
        query.set_edns(Edns::new().set_max_payload(offered).clone());
        assert_eq!(Message::from_vec(&fresh(&query).bytes).unwrap().edns.unwrap().max_payload(), expected);
    }
}

#[test]
fn only_the_additional_addresses_of_the_answers_servers_count() {
    let address = IpAddr::from([192, 0, 2, 1]);
    let mut message = Message::from_vec(&response(&[])).unwrap();
    for (owner, target) in [("www.test.", "A."), ("other.", "b.")] {
        message.add_answer(Record::from_rdata(name(owner), 60, RData::SRV(SRV::new(0, 1, 443, name(target)))));
    }
    message.add_additionals(["a.", "b.", "c."].map(|owner| Record::from_rdata(name(owner), 60, address.into())));

    let found = fresh(&query()).accept(message.to_vec().unwrap()).unwrap().answered().unwrap();
    assert!(found.chain.addresses.is_empty() && found.chain.targets.is_empty());
    assert_eq!(Vec::from_iter(found.of_servers.keys()), ["a"]);
    assert_eq!(found.of_servers["a"].addresses, [address]);
}

#[test]
fn a_dot_within_a_label_is_no_separator() {
    assert_eq!(name_text(&Name::from_labels([&b"Pay.example"[..], b"c\0m"]).unwrap()), "pay\\046example.c\\000m");
}

#[tokio::test]
async fn datagrams_for_other_queries_are_ignored() {
    let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap();
    let right = response(&[("www.test.", "192.0.2.1")]);

    let serve = async {
        let (_, client) = server.recv_from(&mut [0; 512]).await.unwrap();
        // The id, the response bit, the number of questions, the name, and the type.
        for position in [0, 2, 5, 13, 23] {
            let mut wrong = right.clone();
            wrong[position] ^= 0x80;
            server.send_to(&wrong, client).await.unwrap();
        }
        server.send_to(&right, client).await.unwrap();
    };
    let fresh = fresh(&query());
    let (received, ()) = tokio::join!(fresh.ask(host_socket(address, Type::DGRAM).unwrap(), address), serve);

    assert_eq!(received.unwrap().bytes, right);
}

#[tokio::test]
async fn the_next_server_follows_a_failure_or_a_silence() {
    use ResponseCode::{NXDomain, NoError, Refused, ServFail};
    const LONG: u64 = 3000;

    // The times are in milliseconds.
    for (servers, delay, expected) in [
        (vec![(20, NXDomain), (0, NoError)], LONG, Some(NXDomain)),
        (vec![(0, Refused), (0, NoError)], LONG, Some(NoError)),
        (vec![(LONG, NXDomain), (0, NoError)], 1, Some(NoError)),
        (vec![(20, NoError), (LONG, NXDomain)], 1, Some(NoError)),
        (vec![(0, Refused), (0, ServFail)], LONG, Some(ServFail)),
        (vec![], LONG, None),
    ] {
        let attempts = servers.iter().map(|&(time, code)| async move {
            sleep(Duration::from_millis(time)).await;
            Ok(UpstreamResponse { bytes: Vec::new(), code })
        });

        let response = first_final(attempts.collect(), Duration::from_millis(delay));
        let response = timeout(Duration::from_millis(LONG - 500), response).await.unwrap();
        assert_eq!(response.map(|response| response.code), expected, "{servers:?}");
    }
}

/// An accepted response answers the client's question, and each learned address is among its answers.
#[test]
fn fuzz_dns_response() {
    let samples = [
        response(&[]),
        response(&[("www.test.", "a."), ("a.", "192.0.2.1"), ("a.", "2001:db8::1"), ("b.", "192.0.2.2")]),
        response(&[("www.test.", "www.test.")]),
        vec![1, 2, 0x81, 5, 0, 0, 0, 0, 0, 0, 0, 0],
    ];
    let asked = query().to_vec().unwrap();
    let fresh = fresh(&query());

    pontoon_fuzz::run(&samples, |bytes| {
        let Some(response) = fresh.accept(bytes.to_vec()) else { return };
        // The hints of a service are no records of their own.
        if let Some(Answered { chain, .. }) = response.answered().filter(|found| found.chain.servers.is_empty()) {
            let answers = Message::from_vec(bytes).unwrap().answers;
            let last = chain.targets.last().map_or("www.test", String::as_str);
            let own = answers.iter().filter(|record| name_text(&record.name) == last);
            let addresses: Vec<_> = own.filter_map(|record| record.data.ip_addr()).collect();
            assert!(chain.targets.len() <= MAX_CHAIN && chain.addresses.iter().all(|one| addresses.contains(one)));
        }

        let returned = response.for_client(&asked).unwrap();
        assert_eq!((&returned[..2], question(&returned)), (&asked[..2], question(&asked)));
    });
}
