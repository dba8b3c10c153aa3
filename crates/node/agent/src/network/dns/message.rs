//! Parses DNS requests and encodes responses.
//!
//! Only queries with exactly one question are supported. UDP responses are truncated to the size
//! that the client accepts.

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Record},
};

use super::zone::{Answer, Zone};

/// Maximum UDP response size without EDNS (RFC 1035).
const MAX_UDP_BYTES: usize = 512;
/// Maximum UDP response size with EDNS, chosen to avoid fragmentation (RFC 9715).
const MAX_EDNS_BYTES: u16 = 1232;
/// Size of an A record, the smallest that this server returns.
const MIN_RECORD_BYTES: usize = 16;

/// A parsed DNS request.
pub enum DnsRequest {
    Query(Box<Message>, Query),
    /// An unsupported request, with the error response to send.
    Unsupported(Vec<u8>),
    /// Malformed or not a query; gets no response.
    Invalid,
}

/// Parses and classifies a DNS request.
pub fn parse(bytes: &[u8]) -> DnsRequest {
    let Ok(message) = Message::from_vec(bytes) else { return DnsRequest::Invalid };
    if message.metadata.message_type != MessageType::Query {
        return DnsRequest::Invalid;
    }
    match message.queries.as_slice() {
        [query]
            if message.metadata.op_code == OpCode::Query && query.query_class() == DNSClass::IN =>
        {
            let query = query.clone();
            DnsRequest::Query(Box::new(message), query)
        }
        _ => DnsRequest::Unsupported(encode_error(&message, ResponseCode::NotImp)),
    }
}

/// Encodes a response with `code` and no records.
pub fn encode_error(request: &Message, code: ResponseCode) -> Vec<u8> {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().cloned());
    // Encoding cannot fail, since the header and questions came from a parsed message.
    response.to_vec().unwrap_or_default()
}

/// Encodes the response to a query, or returns `None` if the name is outside the zone. `aliases`
/// lead from the queried name to the answer. With `udp`, the response is truncated to the client's
/// limit.
pub fn encode_response(
    request: &Message,
    zone: &Zone,
    aliases: &[Record],
    answer: Answer,
    udp: bool,
) -> Option<Vec<u8>> {
    let (code, mut records) = match answer {
        Answer::Records(records) => (ResponseCode::NoError, records),
        Answer::NxDomain => (ResponseCode::NXDomain, Vec::new()),
        Answer::OutOfZone => return None,
    };
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.authoritative = true;
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().cloned());
    if records.is_empty() {
        response.add_authorities(zone.build_soa());
    } else {
        // Many clients use the first address. Rotating by the random query ID spreads them across
        // the Pods of a headless Service.
        let first = usize::from(request.metadata.id) % records.len();
        records.rotate_left(first);
    }
    response.add_answers(aliases.iter().cloned().chain(records));
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_EDNS_BYTES);
        response.set_edns(edns);
    }
    let bytes = response.to_vec().ok()?;
    if udp && bytes.len() > compute_udp_limit(request) {
        truncate(response, compute_udp_limit(request))
    } else {
        Some(bytes)
    }
}

/// Truncates to as many records as fit, because musl before 1.2.4 (Alpine 3.17) does not retry over
/// TCP.
fn truncate(mut response: Message, max_bytes: usize) -> Option<Vec<u8>> {
    response.metadata.truncation = true;
    response.answers.truncate(max_bytes / MIN_RECORD_BYTES);
    loop {
        let bytes = response.to_vec().ok()?;
        if bytes.len() <= max_bytes || response.answers.pop().is_none() {
            return Some(bytes);
        }
    }
}

fn compute_udp_limit(request: &Message) -> usize {
    let offered = request
        .edns
        .as_ref()
        .map_or(MAX_UDP_BYTES, |edns| usize::from(edns.max_payload().min(MAX_EDNS_BYTES)));
    offered.max(MAX_UDP_BYTES)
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

    fn query(edns: Option<u16>) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(
            Name::from_ascii("ring.default.svc.cluster.local.").unwrap(),
            RecordType::A,
        ));
        if let Some(bytes) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(bytes);
            message.set_edns(edns);
        }
        message
    }

    fn addresses(count: u8) -> Answer {
        let name = Name::from_ascii("ring.default.svc.cluster.local.").unwrap();
        Answer::Records(
            (0..count)
                .map(|last| Record::from_rdata(name.clone(), 5, RData::A(A::new(10, 4, 0, last))))
                .collect(),
        )
    }

    #[test]
    fn truncates_oversized_udp_responses() {
        // (records, EDNS payload size, UDP, expected records, expected truncation)
        let rows = [
            (3, None, true, 3, false),
            (60, None, true, 29, true),
            (60, Some(4096), true, 60, false),
            (100, Some(4096), true, 73, true),
            (100, None, false, 100, false),
            (0, None, true, 0, false),
        ];
        for (records, edns, udp, expected_records, truncated) in rows {
            let request = query(edns);
            let bytes = encode_response(&request, &zone(), &[], addresses(records), udp).unwrap();
            let response = Message::from_vec(&bytes).unwrap();
            assert_eq!(
                (response.metadata.id, response.metadata.truncation),
                (request.metadata.id, truncated),
                "{records} {edns:?} {udp}"
            );
            assert_eq!(
                (response.answers.len(), response.edns.is_some()),
                (expected_records, edns.is_some()),
                "{records} {edns:?} {udp}"
            );
            assert!(!udp || bytes.len() <= usize::from(edns.unwrap_or(512).min(MAX_EDNS_BYTES)));
        }
    }

    #[test]
    fn rotates_records_by_query_id() {
        for (id, first) in [
            (0, "10.4.0.0"),
            (1, "10.4.0.1"),
            (2, "10.4.0.2"),
            (3, "10.4.0.0"),
            (u16::MAX, "10.4.0.0"),
        ] {
            let mut request = query(None);
            request.metadata.id = id;
            let response = Message::from_vec(
                &encode_response(&request, &zone(), &[], addresses(3), true).unwrap(),
            )
            .unwrap();
            assert_eq!(
                (response.answers[0].data.to_string().as_str(), response.answers.len()),
                (first, 3),
                "{id}"
            );
        }
    }

    #[test]
    fn nxdomain_includes_soa() {
        let bytes = encode_response(&query(None), &zone(), &[], Answer::NxDomain, true).unwrap();
        let response = Message::from_vec(&bytes).unwrap();
        assert_eq!(
            (response.metadata.response_code, response.authorities.len()),
            (ResponseCode::NXDomain, 1)
        );
        assert!(response.metadata.authoritative);
        assert_eq!(encode_response(&query(None), &zone(), &[], Answer::OutOfZone, true), None);
    }

    #[test]
    fn classifies_requests() {
        assert!(matches!(parse(b"nonsense"), DnsRequest::Invalid));
        assert!(matches!(
            parse(&Message::response(7, OpCode::Query).to_vec().unwrap()),
            DnsRequest::Invalid
        ));
        assert!(matches!(parse(&Message::query().to_vec().unwrap()), DnsRequest::Unsupported(_)));
        assert!(matches!(parse(&query(None).to_vec().unwrap()), DnsRequest::Query(..)));
    }
}
