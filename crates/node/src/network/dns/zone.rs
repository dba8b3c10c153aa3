//! What the cluster's zone says to one question. Pure.
//!
//! In: a name, a record type, Services. Out: records, or that there are none, or that the name is not ours. Never: I/O, an address of an
//! endpoint that is not ready (unless its Service publishes those).

use std::net::Ipv4Addr;

use hickory_proto::rr::rdata::{A, CNAME, PTR, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use piecework_runtime::forwarding::AddressRange;

use crate::network::services::{Endpoint, Port, Reach, Service, Services};

/// How long resolvers may keep an answer, seconds: endpoints come and go.
const TTL_SECONDS: u32 = 5;
/// Times of the zone's SOA record that nothing here uses: there are no secondaries. Seconds.
const SOA_REFRESH: i32 = 7200;
const SOA_RETRY: i32 = 1800;
const SOA_EXPIRE: i32 = 86_400;

/// The zone and whose addresses have their names in it.
#[derive(Debug, Clone)]
pub struct Zone {
    /// `cluster.local`.
    pub domain: String,
    pub services: AddressRange,
    pub pods: AddressRange,
    /// The API server's Service, which there is whether or not the API has the object.
    pub api: Ipv4Addr,
}

/// The outcome.
#[derive(Debug, PartialEq)]
pub enum Answer {
    /// There may be none: the name exists, without records of this type.
    Records(Vec<Record>),
    /// There is no such name.
    NoName,
    /// The name belongs to somebody else.
    NotOurs,
}

/// A name as text, its labels from the left, without the zone.
struct Asked<'a> {
    zone: &'a Zone,
    services: &'a Services,
    name: &'a Name,
    kind: RecordType,
}

/// Answers one question.
pub fn answer(zone: &Zone, services: &Services, name: &Name, kind: RecordType) -> Answer {
    let text = name.to_ascii().to_lowercase();
    let text = text.trim_end_matches('.');
    let asked = Asked { zone, services, name, kind };
    if let Some(reversed) = text.strip_suffix(".in-addr.arpa") {
        return asked.reverse(reversed);
    }
    let inside = if text == zone.domain { Some("") } else { text.strip_suffix(&zone.domain).and_then(|rest| rest.strip_suffix('.')) };
    let Some(inside) = inside else { return Answer::NotOurs };
    let labels: Vec<&str> = inside.split('.').filter(|label| !label.is_empty()).collect();
    match labels.as_slice() {
        [] if kind == RecordType::SOA => Answer::Records(zone.soa().into_iter().collect()),
        [] | ["svc" | "pod"] => Answer::Records(vec![]),
        [namespace, "svc" | "pod"] => asked.namespace(namespace),
        [address, _, "pod"] => asked.pod(address),
        [service, namespace, "svc"] => asked.service(namespace, service),
        [port, protocol, service, namespace, "svc"] if port.starts_with('_') && protocol.starts_with('_') => {
            asked.port(namespace, service, &port[1..], &protocol[1..])
        }
        [endpoint, service, namespace, "svc"] => asked.endpoint(namespace, service, endpoint),
        _ => Answer::NoName,
    }
}

impl Zone {
    /// The zone's own record; tells resolvers how long the absence of a name lasts.
    pub fn soa(&self) -> Option<Record> {
        let zone = fqdn(&self.domain)?;
        let (server, person) = (fqdn(&format!("ns.dns.{}", self.domain))?, fqdn(&format!("hostmaster.{}", self.domain))?);
        let soa = SOA::new(server, person, 1, SOA_REFRESH, SOA_RETRY, SOA_EXPIRE, TTL_SECONDS);
        Some(Record::from_rdata(zone, TTL_SECONDS, RData::SOA(soa)))
    }
}

impl Asked<'_> {
    fn record(&self, data: RData) -> Record {
        Record::from_rdata(self.name.clone(), TTL_SECONDS, data)
    }

    fn addresses(&self, addresses: impl IntoIterator<Item = Ipv4Addr>) -> Answer {
        if self.kind != RecordType::A {
            return Answer::Records(vec![]);
        }
        Answer::Records(addresses.into_iter().map(|address| self.record(RData::A(A(address)))).collect())
    }

    fn namespace(&self, namespace: &str) -> Answer {
        let known = namespace == "default" || self.services.keys().any(|(has, _)| has == namespace);
        if known { Answer::Records(vec![]) } else { Answer::NoName }
    }

    /// `10-4-0-2.namespace.pod`: the address that the name spells.
    fn pod(&self, label: &str) -> Answer {
        match label.replace('-', ".").parse::<Ipv4Addr>() {
            Ok(address) => self.addresses([address]),
            Err(_) => Answer::NoName,
        }
    }

    fn find(&self, namespace: &str, service: &str) -> Option<&Service> {
        self.services.get(&(namespace.to_owned(), service.to_owned()))
    }

    fn service(&self, namespace: &str, name: &str) -> Answer {
        let Some(service) = self.find(namespace, name) else {
            return if (namespace, name) == ("default", "kubernetes") { self.addresses([self.zone.api]) } else { Answer::NoName };
        };
        match &service.reach {
            Reach::Address(address) if self.kind != RecordType::SRV => self.addresses([*address]),
            Reach::Headless if self.kind != RecordType::SRV => {
                let mut addresses: Vec<Ipv4Addr> = shown(service).map(|endpoint| endpoint.address).collect();
                addresses.dedup();
                if addresses.is_empty() { Answer::NoName } else { self.addresses(addresses) }
            }
            Reach::External(target) => {
                Answer::Records(fqdn(target).map(|target| self.record(RData::CNAME(CNAME(target)))).into_iter().collect())
            }
            _ => self.ports(namespace, name, service, |_| true),
        }
    }

    /// `_http._tcp.service.namespace.svc`.
    fn port(&self, namespace: &str, name: &str, port: &str, protocol: &str) -> Answer {
        let Some(service) = self.find(namespace, name) else { return Answer::NoName };
        let wanted = |candidate: &Port| candidate.name == port && candidate.protocol.name() == protocol;
        let behind = service.endpoints.iter().flat_map(|endpoint| &endpoint.ports);
        if !service.ports.iter().chain(behind).any(wanted) {
            return Answer::NoName;
        }
        if self.kind == RecordType::SRV { self.ports(namespace, name, service, wanted) } else { Answer::Records(vec![]) }
    }

    fn ports(&self, namespace: &str, name: &str, service: &Service, wanted: impl Fn(&Port) -> bool) -> Answer {
        let own = format!("{name}.{namespace}.svc.{}", self.zone.domain);
        let mut targets: Vec<(u16, String)> = match service.reach {
            Reach::Headless => shown(service)
                .flat_map(|endpoint| {
                    let target = format!("{}.{own}", label(endpoint));
                    endpoint.ports.iter().filter(|port| wanted(port)).map(move |port| (port.port, target.clone()))
                })
                .collect(),
            _ => service.ports.iter().filter(|port| wanted(port)).map(|port| (port.port, own.clone())).collect(),
        };
        targets.sort_unstable();
        targets.dedup();
        // Weights within one priority say that all are equal.
        let weight = (100 / targets.len().max(1)).max(1) as u16;
        let records =
            targets.into_iter().filter_map(|(port, target)| Some(self.record(RData::SRV(SRV::new(0, weight, port, fqdn(&target)?)))));
        Answer::Records(records.collect())
    }

    /// `job-0.service.namespace.svc`: one endpoint of a Service. CoreDNS knows them also where it is not headless.
    fn endpoint(&self, namespace: &str, name: &str, wanted: &str) -> Answer {
        let Some(service) = self.find(namespace, name) else { return Answer::NoName };
        let mut addresses: Vec<Ipv4Addr> =
            shown(service).filter(|endpoint| label(endpoint) == wanted).map(|endpoint| endpoint.address).collect();
        addresses.dedup();
        if addresses.is_empty() { Answer::NoName } else { self.addresses(addresses) }
    }

    /// `9.0.96.10` of `9.0.96.10.in-addr.arpa`.
    fn reverse(&self, reversed: &str) -> Answer {
        let forward: Vec<&str> = reversed.rsplit('.').collect();
        let Ok(address) = forward.join(".").parse::<Ipv4Addr>() else { return Answer::NotOurs };
        let mut names: Vec<String> = Vec::new();
        for ((namespace, name), service) in self.services {
            let own = format!("{name}.{namespace}.svc.{}", self.zone.domain);
            match service.reach {
                Reach::Address(has) if has == address => names.push(own),
                Reach::Headless => {
                    let at = shown(service).filter(|endpoint| endpoint.address == address);
                    names.extend(at.map(|endpoint| format!("{}.{own}", label(endpoint))));
                }
                _ => {}
            }
        }
        if names.is_empty() && address == self.zone.api {
            names.push(format!("kubernetes.default.svc.{}", self.zone.domain));
        }
        names.dedup();
        // Pods of other machines, or of CNI plugins, are in neither range.
        if names.is_empty() {
            return if self.zone.services.contains(address) || self.zone.pods.contains(address) { Answer::NoName } else { Answer::NotOurs };
        }
        if self.kind != RecordType::PTR {
            return Answer::Records(vec![]);
        }
        Answer::Records(names.iter().filter_map(|name| Some(self.record(RData::PTR(PTR(fqdn(name)?))))).collect())
    }
}

/// Endpoints that have names.
fn shown(service: &Service) -> impl Iterator<Item = &Endpoint> {
    service.endpoints.iter().filter(|endpoint| endpoint.ready || service.publish_not_ready)
}

/// An endpoint's own part of its name.
fn label(endpoint: &Endpoint) -> String {
    endpoint.hostname.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| endpoint.address.to_string().replace('.', "-"))
}

fn fqdn(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::network::services::tests::{from_json, service, slice};

    fn zone() -> Zone {
        Zone {
            domain: "cluster.local".into(),
            services: "10.96.0.0/12".parse().unwrap(),
            pods: "10.4.0.0/22".parse().unwrap(),
            api: Ipv4Addr::new(10, 96, 0, 1),
        }
    }

    fn services() -> Services {
        from_json(
            &[
                service("redis", json!({"clusterIP": "10.96.0.9", "ports": [{"port": 6379, "name": "redis"}]})),
                service("ring", json!({"clusterIP": "None", "ports": [{"port": 80, "name": "http"}]})),
                service("all", json!({"clusterIP": "None", "publishNotReadyAddresses": true})),
                service("far", json!({"clusterIP": "None"})),
                service("idle", json!({"clusterIP": "None"})),
                service("out", json!({"type": "ExternalName", "externalName": "db.example.com"})),
            ],
            &[
                slice(
                    "ring",
                    json!([{"name": "http", "port": 8080}]),
                    json!([
                        {"addresses": ["10.4.0.2"], "hostname": "job-0"},
                        {"addresses": ["10.4.0.3"], "hostname": "job-1"},
                        {"addresses": ["10.4.0.4"]},
                        {"addresses": ["10.4.0.5"], "hostname": "job-2", "conditions": {"ready": false}}
                    ]),
                ),
                slice("redis", json!([]), json!([{"addresses": ["10.4.0.6"], "hostname": "first"}])),
                slice("far", json!([]), json!([{"addresses": ["10.4.8.2"], "hostname": "job-3"}])),
                slice("all", json!([]), json!([{"addresses": ["10.4.0.5"], "hostname": "job-2", "conditions": {"ready": false}}])),
            ],
        )
    }

    fn text(name: &str, kind: RecordType) -> String {
        let mut asked = Name::from_ascii(name).unwrap();
        asked.set_fqdn(true);
        match answer(&zone(), &services(), &asked, kind) {
            Answer::Records(records) => {
                let mut lines: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
                lines.sort();
                lines.join(" | ")
            }
            Answer::NoName => "no name".into(),
            Answer::NotOurs => "not ours".into(),
        }
    }

    #[test]
    fn names() {
        let rows = [
            ("kubernetes.default.svc.cluster.local", RecordType::A, "10.96.0.1"),
            ("KUBERNETES.Default.svc.cluster.local", RecordType::A, "10.96.0.1"),
            ("kubernetes.default.svc.cluster.local", RecordType::AAAA, ""),
            ("redis.default.svc.cluster.local", RecordType::A, "10.96.0.9"),
            ("redis.default.svc.cluster.local", RecordType::AAAA, ""),
            ("redis.other.svc.cluster.local", RecordType::A, "no name"),
            ("none.default.svc.cluster.local", RecordType::A, "no name"),
            ("first.redis.default.svc.cluster.local", RecordType::A, "10.4.0.6"),
            ("x.redis.default.svc.cluster.local", RecordType::A, "no name"),
            ("_redis._tcp.redis.default.svc.cluster.local", RecordType::SRV, "0 100 6379 redis.default.svc.cluster.local."),
            ("redis.default.svc.cluster.local", RecordType::SRV, "0 100 6379 redis.default.svc.cluster.local."),
            ("_redis._udp.redis.default.svc.cluster.local", RecordType::SRV, "no name"),
            ("_redis._tcp.redis.default.svc.cluster.local", RecordType::A, ""),
            ("ring.default.svc.cluster.local", RecordType::A, "10.4.0.2 | 10.4.0.3 | 10.4.0.4"),
            ("job-0.ring.default.svc.cluster.local", RecordType::A, "10.4.0.2"),
            ("job-0.ring.default.svc.cluster.local", RecordType::AAAA, ""),
            ("job-2.ring.default.svc.cluster.local", RecordType::A, "no name"),
            ("10-4-0-4.ring.default.svc.cluster.local", RecordType::A, "10.4.0.4"),
            (
                "_http._tcp.ring.default.svc.cluster.local",
                RecordType::SRV,
                "0 33 8080 10-4-0-4.ring.default.svc.cluster.local. | 0 33 8080 job-0.ring.default.svc.cluster.local. | \
                 0 33 8080 job-1.ring.default.svc.cluster.local.",
            ),
            ("job-2.all.default.svc.cluster.local", RecordType::A, "10.4.0.5"),
            ("idle.default.svc.cluster.local", RecordType::A, "no name"),
            ("out.default.svc.cluster.local", RecordType::A, "db.example.com."),
            ("10-4-0-9.default.pod.cluster.local", RecordType::A, "10.4.0.9"),
            ("x.default.pod.cluster.local", RecordType::A, "no name"),
            ("default.svc.cluster.local", RecordType::A, ""),
            ("other.svc.cluster.local", RecordType::A, "no name"),
            ("svc.cluster.local", RecordType::A, ""),
            ("cluster.local", RecordType::A, ""),
            ("a.b.c.d.e.svc.cluster.local", RecordType::A, "no name"),
            ("mycluster.local", RecordType::A, "not ours"),
            ("example.com", RecordType::A, "not ours"),
            ("9.0.96.10.in-addr.arpa", RecordType::PTR, "redis.default.svc.cluster.local."),
            ("1.0.96.10.in-addr.arpa", RecordType::PTR, "kubernetes.default.svc.cluster.local."),
            ("2.0.4.10.in-addr.arpa", RecordType::PTR, "job-0.ring.default.svc.cluster.local."),
            ("2.8.4.10.in-addr.arpa", RecordType::PTR, "job-3.far.default.svc.cluster.local."),
            ("77.0.4.10.in-addr.arpa", RecordType::PTR, "no name"),
            ("1.2.0.192.in-addr.arpa", RecordType::PTR, "not ours"),
        ];
        for (name, kind, expected) in rows {
            assert_eq!(text(name, kind), expected, "{name} {kind}");
        }
        assert!(text("cluster.local", RecordType::SOA).starts_with("ns.dns.cluster.local. hostmaster.cluster.local. "));
    }
}
