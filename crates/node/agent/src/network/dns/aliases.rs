//! Follows the CNAME chains of ExternalName Services, up to `MAX_DNS_ALIASES` steps. Stub resolvers
//! in Pods expect the server to do this.

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType},
};

use super::zone::{Answer, Zone, lookup};
use crate::{limits::MAX_DNS_ALIASES, network::services::Services};

/// A CNAME chain from the queried name to its canonical name.
#[derive(Debug)]
pub struct AliasChain {
    pub aliases: Vec<Record>,
    /// The last name in the chain, to which `answer` applies.
    pub canonical_name: Name,
    pub answer: Answer,
}

impl AliasChain {
    /// Follows aliases within the zone. A cycle yields an empty answer.
    pub fn follow(zone: &Zone, services: &Services, name: &Name, kind: RecordType) -> Self {
        let mut aliases = Vec::new();
        let mut canonical_name = name.clone();
        while aliases.len() < MAX_DNS_ALIASES {
            let answer = lookup(zone, services, &canonical_name, kind);
            let first = if let Answer::Records(records) = &answer { records.first() } else { None };
            match first.filter(|_| kind != RecordType::CNAME) {
                Some(alias @ Record { data: RData::CNAME(target), .. }) => {
                    canonical_name = target.0.clone();
                    aliases.push(alias.clone());
                }
                _ => return AliasChain { aliases, canonical_name, answer },
            }
        }
        AliasChain { aliases, canonical_name, answer: Answer::Records(Vec::new()) }
    }

    /// Encodes a copy of `request` that queries the last name in the chain.
    pub fn encode_upstream_query(&self, request: &Message) -> Option<Vec<u8>> {
        let mut query = request.clone();
        query.queries =
            vec![Query::query(self.canonical_name.clone(), request.queries.first()?.query_type())];
        query.to_vec().ok()
    }

    /// Completes the chain with the response to the query from `encode_upstream_query`. Returns
    /// `None` if the response is malformed or an error other than NXDOMAIN.
    pub fn with_response(mut self, response: &[u8]) -> Option<Self> {
        let response = Message::from_vec(response).ok()?;
        let (aliases, records): (Vec<_>, _) = response
            .answers
            .into_iter()
            .partition(|record| record.record_type() == RecordType::CNAME);
        self.aliases.extend(aliases);
        self.answer = match response.metadata.response_code {
            ResponseCode::NoError => Answer::Records(records),
            ResponseCode::NXDomain => Answer::NxDomain,
            _ => return None,
        };
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use hickory_proto::{op::OpCode, rr::rdata::A};
    use serde_json::json;

    use super::*;
    use crate::network::services::join;

    fn follow(name: &str, kind: RecordType) -> AliasChain {
        let alias = |name: &str, target: &str| {
            let spec = json!({"type": "ExternalName", "externalName": target});
            std::sync::Arc::new(
                piecework_codec::from_value(
                    json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}),
                )
                .unwrap(),
            )
        };
        let aliases = [
            alias("api", "kubernetes.default.svc.cluster.local"),
            alias("self", "self.n.svc.cluster.local"),
            alias("db", "db.example.com."),
        ];
        let services = "10.96.0.0/12".parse().unwrap();
        let pods = "10.4.0.0/22".parse().unwrap();
        let zone = Zone {
            domain: "cluster.local".into(),
            services,
            pods,
            api: Ipv4Addr::new(10, 96, 0, 1),
        };
        AliasChain::follow(
            &zone,
            &join(&aliases, &[], "node"),
            &Name::from_ascii(format!("{name}.n.svc.cluster.local.")).unwrap(),
            kind,
        )
    }

    fn summarize(chain: &AliasChain) -> Vec<String> {
        let Answer::Records(records) = &chain.answer else { panic!("{chain:?}") };
        chain.aliases.iter().chain(records).map(|record| record.data.to_string()).collect()
    }

    #[test]
    fn resolves_internal_and_external_aliases() {
        assert_eq!(
            summarize(&follow("api", RecordType::A)),
            ["kubernetes.default.svc.cluster.local.", "10.96.0.1"]
        );
        assert_eq!(
            summarize(&follow("api", RecordType::CNAME)),
            ["kubernetes.default.svc.cluster.local."]
        );
        assert_eq!(summarize(&follow("self", RecordType::A)).len(), MAX_DNS_ALIASES);
        let outside = follow("db", RecordType::A);
        assert_eq!(outside.answer, Answer::OutOfZone);
        let mut response = Message::response(1, OpCode::Query);
        response.add_answer(Record::from_rdata(
            outside.canonical_name.clone(),
            60,
            RData::A(A::new(192, 0, 2, 7)),
        ));
        assert_eq!(
            summarize(&outside.with_response(&response.to_vec().unwrap()).unwrap()),
            ["db.example.com.", "192.0.2.7"]
        );
    }
}
