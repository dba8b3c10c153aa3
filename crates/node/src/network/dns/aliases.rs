//! Services of the type ExternalName are aliases, and Pods' resolvers expect the server to follow those. Pure.
//!
//! In: a question; what other resolvers say of a name outside of the zone. Out: the aliases in order, and the answer at their end. Never:
//! more than `DNS_ALIASES` steps.

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::zone::{Answer, Zone, answer};
use crate::limits::DNS_ALIASES;
use crate::network::services::Services;

/// The way from the name that was asked for to one that is no alias.
#[derive(Debug)]
pub struct Chain {
    pub aliases: Vec<Record>,
    /// The last name, and what is known of it.
    pub end: Name,
    pub answer: Answer,
}

impl Chain {
    /// As far as the zone knows the way. In a circle there is no record at the end.
    pub fn follow(zone: &Zone, services: &Services, name: &Name, kind: RecordType) -> Self {
        let (mut aliases, mut end) = (Vec::new(), name.clone());
        while aliases.len() < DNS_ALIASES {
            let answer = answer(zone, services, &end, kind);
            let first = if let Answer::Records(records) = &answer { records.first() } else { None };
            match first.filter(|_| kind != RecordType::CNAME) {
                Some(alias @ Record { data: RData::CNAME(target), .. }) => {
                    end = target.0.clone();
                    aliases.push(alias.clone());
                }
                _ => return Chain { aliases, end, answer },
            }
        }
        Chain { aliases, end, answer: Answer::Records(Vec::new()) }
    }

    /// The request, but for the name at the end.
    pub fn question(&self, request: &Message) -> Option<Vec<u8>> {
        let mut question = request.clone();
        question.queries = vec![Query::query(self.end.clone(), request.queries.first()?.query_type())];
        question.to_vec().ok()
    }

    /// With the response to `question`; None when that says nothing.
    pub fn completed(mut self, response: &[u8]) -> Option<Self> {
        let response = Message::from_vec(response).ok()?;
        let (aliases, records): (Vec<_>, _) = response.answers.into_iter().partition(|record| record.record_type() == RecordType::CNAME);
        self.aliases.extend(aliases);
        self.answer = match response.metadata.response_code {
            ResponseCode::NoError => Answer::Records(records),
            ResponseCode::NXDomain => Answer::NoName,
            _ => return None,
        };
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use hickory_proto::op::OpCode;
    use hickory_proto::rr::rdata::A;
    use serde_json::json;

    use super::*;
    use crate::network::services::join;

    fn follow(name: &str, kind: RecordType) -> Chain {
        let alias = |name: &str, target: &str| {
            let spec = json!({"type": "ExternalName", "externalName": target});
            std::sync::Arc::new(piecework_codec::from_value(json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec})).unwrap())
        };
        let all = [
            alias("api", "kubernetes.default.svc.cluster.local"),
            alias("self", "self.n.svc.cluster.local"),
            alias("db", "db.example.com."),
        ];
        let (services, pods) = ("10.96.0.0/12".parse().unwrap(), "10.4.0.0/22".parse().unwrap());
        let zone = Zone { domain: "cluster.local".into(), services, pods, api: Ipv4Addr::new(10, 96, 0, 1) };
        Chain::follow(&zone, &join(&all, &[], "node"), &Name::from_ascii(format!("{name}.n.svc.cluster.local.")).unwrap(), kind)
    }

    fn brief(chain: &Chain) -> Vec<String> {
        let Answer::Records(records) = &chain.answer else { panic!("{chain:?}") };
        chain.aliases.iter().chain(records).map(|record| record.data.to_string()).collect()
    }

    #[test]
    fn aliases_lead_to_addresses_inside_and_outside() {
        assert_eq!(brief(&follow("api", RecordType::A)), ["kubernetes.default.svc.cluster.local.", "10.96.0.1"]);
        assert_eq!(brief(&follow("api", RecordType::CNAME)), ["kubernetes.default.svc.cluster.local."]);
        assert_eq!(brief(&follow("self", RecordType::A)).len(), DNS_ALIASES);
        let outside = follow("db", RecordType::A);
        assert_eq!(outside.answer, Answer::NotOurs);
        let mut response = Message::response(1, OpCode::Query);
        response.add_answer(Record::from_rdata(outside.end.clone(), 60, RData::A(A::new(192, 0, 2, 7))));
        assert_eq!(brief(&outside.completed(&response.to_vec().unwrap()).unwrap()), ["db.example.com.", "192.0.2.7"]);
    }
}
