//! DNS messages: from bytes to one question, from an outcome to bytes. Pure.
//!
//! In: a request, an answer. Out: bytes that fit into what the asker can take (otherwise with fewer records, and marked as cut). Never:
//! more than one question (no resolver sends that), a response to a response.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Record};

use super::zone::{Answer, Zone};

/// Bytes of a UDP answer for askers that say nothing (RFC 1035).
const PLAIN_BYTES: usize = 512;
/// Most bytes of a UDP answer: what passes without fragments on any network (RFC 9715).
const EDNS_BYTES: u16 = 1232;
/// Of a record with an address, the shortest that there is here.
const RECORD_BYTES: usize = 16;

/// What came in.
pub enum Request {
    Question(Box<Message>, Query),
    /// To be answered with this.
    Refused(Vec<u8>),
    /// Not to be answered.
    Nonsense,
}

pub fn read(bytes: &[u8]) -> Request {
    let Ok(message) = Message::from_vec(bytes) else { return Request::Nonsense };
    if message.metadata.message_type != MessageType::Query {
        return Request::Nonsense;
    }
    match message.queries.as_slice() {
        [query] if message.metadata.op_code == OpCode::Query && query.query_class() == DNSClass::IN => {
            let query = query.clone();
            Request::Question(Box::new(message), query)
        }
        _ => Request::Refused(failure(&message, ResponseCode::NotImp)),
    }
}

/// A response without records.
pub fn failure(request: &Message, code: ResponseCode) -> Vec<u8> {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().cloned());
    // Header and questions came out of a message, so they go into one.
    response.to_vec().unwrap_or_default()
}

/// The response to a question about the zone; `None` when it is not ours to answer. `udp`: as large as the asker can take.
/// `aliases` lead from the name that was asked for to that of the answer.
pub fn write(request: &Message, zone: &Zone, aliases: &[Record], answer: Answer, udp: bool) -> Option<Vec<u8>> {
    let (code, mut records) = match answer {
        Answer::Records(records) => (ResponseCode::NoError, records),
        Answer::NoName => (ResponseCode::NXDomain, Vec::new()),
        Answer::NotOurs => return None,
    };
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.authoritative = true;
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().cloned());
    if records.is_empty() {
        response.add_authorities(zone.soa());
    } else {
        // Many programs take the first address. Ids are random, so all Pods of a headless Service get their share.
        let first = usize::from(request.metadata.id) % records.len();
        records.rotate_left(first);
    }
    response.add_answers(aliases.iter().cloned().chain(records));
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(EDNS_BYTES);
        response.set_edns(edns);
    }
    let bytes = response.to_vec().ok()?;
    if udp && bytes.len() > udp_bytes(request) { cut(response, udp_bytes(request)) } else { Some(bytes) }
}

/// As many records as fit: musl before 1.2.4 (Alpine 3.17) does not ask again over TCP, and takes what is there.
fn cut(mut response: Message, most: usize) -> Option<Vec<u8>> {
    response.metadata.truncation = true;
    response.answers.truncate(most / RECORD_BYTES);
    loop {
        let bytes = response.to_vec().ok()?;
        if bytes.len() <= most || response.answers.pop().is_none() {
            return Some(bytes);
        }
    }
}

fn udp_bytes(request: &Message) -> usize {
    let offered = request.edns.as_ref().map_or(PLAIN_BYTES, |edns| usize::from(edns.max_payload().min(EDNS_BYTES)));
    offered.max(PLAIN_BYTES)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use hickory_proto::rr::{Name, RData, RecordType, rdata::A};

    use super::*;

    fn zone() -> Zone {
        Zone {
            domain: "cluster.local".into(),
            services: "10.96.0.0/12".parse().unwrap(),
            pods: "10.4.0.0/22".parse().unwrap(),
            api: Ipv4Addr::new(10, 96, 0, 1),
        }
    }

    fn question(edns: Option<u16>) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii("ring.default.svc.cluster.local.").unwrap(), RecordType::A));
        if let Some(bytes) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(bytes);
            message.set_edns(edns);
        }
        message
    }

    fn addresses(count: u8) -> Answer {
        let name = Name::from_ascii("ring.default.svc.cluster.local.").unwrap();
        Answer::Records((0..count).map(|last| Record::from_rdata(name.clone(), 5, RData::A(A::new(10, 4, 0, last)))).collect())
    }

    #[test]
    fn answers_fit_or_say_that_they_were_cut() {
        // Records, what the asker takes, over UDP; records that arrive, cut.
        let rows = [
            (3, None, true, 3, false),
            (60, None, true, 29, true),
            (60, Some(4096), true, 60, false),
            (100, Some(4096), true, 73, true),
            (100, None, false, 100, false),
            (0, None, true, 0, false),
        ];
        for (records, edns, udp, arrive, cut) in rows {
            let request = question(edns);
            let bytes = write(&request, &zone(), &[], addresses(records), udp).unwrap();
            let response = Message::from_vec(&bytes).unwrap();
            assert_eq!((response.metadata.id, response.metadata.truncation), (request.metadata.id, cut), "{records} {edns:?} {udp}");
            assert_eq!((response.answers.len(), response.edns.is_some()), (arrive, edns.is_some()), "{records} {edns:?} {udp}");
            assert!(!udp || bytes.len() <= usize::from(edns.unwrap_or(512).min(EDNS_BYTES)));
        }
    }

    #[test]
    fn askers_begin_with_different_records() {
        for (id, first) in [(0, "10.4.0.0"), (1, "10.4.0.1"), (2, "10.4.0.2"), (3, "10.4.0.0"), (u16::MAX, "10.4.0.0")] {
            let mut request = question(None);
            request.metadata.id = id;
            let response = Message::from_vec(&write(&request, &zone(), &[], addresses(3), true).unwrap()).unwrap();
            assert_eq!((response.answers[0].data.to_string().as_str(), response.answers.len()), (first, 3), "{id}");
        }
    }

    #[test]
    fn what_is_not_there_comes_with_the_zones_record() {
        let bytes = write(&question(None), &zone(), &[], Answer::NoName, true).unwrap();
        let response = Message::from_vec(&bytes).unwrap();
        assert_eq!((response.metadata.response_code, response.authorities.len()), (ResponseCode::NXDomain, 1));
        assert!(response.metadata.authoritative);
        assert_eq!(write(&question(None), &zone(), &[], Answer::NotOurs, true), None);
    }

    #[test]
    fn only_questions_are_answered() {
        assert!(matches!(read(b"nonsense"), Request::Nonsense));
        assert!(matches!(read(&Message::response(7, OpCode::Query).to_vec().unwrap()), Request::Nonsense));
        assert!(matches!(read(&Message::query().to_vec().unwrap()), Request::Refused(_)));
        assert!(matches!(read(&question(None).to_vec().unwrap()), Request::Question(..)));
    }
}
