//! Resolves names in the cluster's DNS zone from the current Services.
//!
//! Only ready endpoints have records, unless the Service sets `publishNotReadyAddresses`.

use std::net::Ipv4Addr;

use hickory_proto::rr::{
    Name, RData, Record, RecordType,
    rdata::{A, CNAME, PTR, SOA, SRV},
};
use piecework_runtime::forwarding::AddressRange;

use crate::network::services::{Endpoint, Port, Service, ServiceKind, Services};

/// Record TTL in seconds. Short, because endpoints change often.
const TTL_SECONDS: u32 = 5;
/// SOA timers in seconds. They have no effect, since there are no secondary servers.
const SOA_REFRESH: i32 = 7200;
const SOA_RETRY: i32 = 1800;
const SOA_EXPIRE: i32 = 86_400;

/// The cluster's DNS zone and the address ranges for which it is authoritative.
#[derive(Debug, Clone)]
pub struct Zone {
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// The Service CIDR.
    pub services: AddressRange,
    /// This node's Pod CIDR.
    pub pods: AddressRange,
    /// Address of the `kubernetes` Service, which resolves even if the Service object is missing.
    pub api: Ipv4Addr,
}

/// The result of a lookup.
#[derive(Debug, PartialEq)]
pub enum Answer {
    /// Empty if the name exists but has no records of the requested type.
    Records(Vec<Record>),
    /// The name does not exist.
    NxDomain,
    /// The name is outside the cluster's zone.
    OutOfZone,
}

/// One query and the data needed to resolve it.
struct Lookup<'a> {
    zone: &'a Zone,
    services: &'a Services,
    name: &'a Name,
    kind: RecordType,
}

/// Looks up the records of type `kind` for `name`.
pub fn lookup(zone: &Zone, services: &Services, name: &Name, kind: RecordType) -> Answer {
    let text = name.to_ascii().to_lowercase();
    let text = text.trim_end_matches('.');
    let query = Lookup { zone, services, name, kind };
    if let Some(reversed) = text.strip_suffix(".in-addr.arpa") {
        return query.resolve_reverse(reversed);
    }
    let relative = if text == zone.domain {
        Some("")
    } else {
        text.strip_suffix(&zone.domain).and_then(|rest| rest.strip_suffix('.'))
    };
    let Some(relative) = relative else { return Answer::OutOfZone };
    let labels: Vec<&str> = relative.split('.').filter(|label| !label.is_empty()).collect();
    match labels.as_slice() {
        [] if kind == RecordType::SOA => Answer::Records(zone.build_soa().into_iter().collect()),
        [] | ["svc" | "pod"] => Answer::Records(vec![]),
        [namespace, "svc" | "pod"] => query.resolve_namespace(namespace),
        [address, _, "pod"] => query.resolve_pod(address),
        [service, namespace, "svc"] => query.resolve_service(namespace, service),
        [port, protocol, service, namespace, "svc"]
            if port.starts_with('_') && protocol.starts_with('_') =>
        {
            query.resolve_port(namespace, service, &port[1..], &protocol[1..])
        }
        [endpoint, service, namespace, "svc"] => {
            query.resolve_endpoint(namespace, service, endpoint)
        }
        _ => Answer::NxDomain,
    }
}

impl Zone {
    /// Returns the zone's SOA record, which sets the negative caching TTL.
    pub fn build_soa(&self) -> Option<Record> {
        let zone = parse_fqdn(&self.domain)?;
        let server = parse_fqdn(&format!("ns.dns.{}", self.domain))?;
        let mailbox = parse_fqdn(&format!("hostmaster.{}", self.domain))?;
        let soa = SOA::new(server, mailbox, 1, SOA_REFRESH, SOA_RETRY, SOA_EXPIRE, TTL_SECONDS);
        Some(Record::from_rdata(zone, TTL_SECONDS, RData::SOA(soa)))
    }
}

impl Lookup<'_> {
    fn build_record(&self, data: RData) -> Record {
        Record::from_rdata(self.name.clone(), TTL_SECONDS, data)
    }

    fn build_address_answer(&self, addresses: impl IntoIterator<Item = Ipv4Addr>) -> Answer {
        if self.kind != RecordType::A {
            return Answer::Records(vec![]);
        }
        Answer::Records(
            addresses.into_iter().map(|address| self.build_record(RData::A(A(address)))).collect(),
        )
    }

    fn resolve_namespace(&self, namespace: &str) -> Answer {
        let exists = namespace == "default"
            || self.services.keys().any(|(candidate, _)| candidate == namespace);
        if exists { Answer::Records(vec![]) } else { Answer::NxDomain }
    }

    /// Resolves `10-4-0-2.namespace.pod` to the address encoded in the name.
    fn resolve_pod(&self, label: &str) -> Answer {
        match label.replace('-', ".").parse::<Ipv4Addr>() {
            Ok(address) => self.build_address_answer([address]),
            Err(_) => Answer::NxDomain,
        }
    }

    fn find_service(&self, namespace: &str, service: &str) -> Option<&Service> {
        self.services.get(&(namespace.to_owned(), service.to_owned()))
    }

    fn resolve_service(&self, namespace: &str, name: &str) -> Answer {
        let Some(service) = self.find_service(namespace, name) else {
            return if (namespace, name) == ("default", "kubernetes") {
                self.build_address_answer([self.zone.api])
            } else {
                Answer::NxDomain
            };
        };
        match &service.kind {
            ServiceKind::ClusterIp(address) if self.kind != RecordType::SRV => {
                self.build_address_answer([*address])
            }
            ServiceKind::Headless if self.kind != RecordType::SRV => {
                let mut addresses: Vec<Ipv4Addr> =
                    published_endpoints(service).map(|endpoint| endpoint.address).collect();
                addresses.dedup();
                if addresses.is_empty() {
                    Answer::NxDomain
                } else {
                    self.build_address_answer(addresses)
                }
            }
            ServiceKind::ExternalName(target) => Answer::Records(
                parse_fqdn(target)
                    .map(|target| self.build_record(RData::CNAME(CNAME(target))))
                    .into_iter()
                    .collect(),
            ),
            _ => self.build_srv_answer(namespace, name, service, |_| true),
        }
    }

    /// Resolves `_http._tcp.service.namespace.svc`.
    fn resolve_port(&self, namespace: &str, name: &str, port: &str, protocol: &str) -> Answer {
        let Some(service) = self.find_service(namespace, name) else { return Answer::NxDomain };
        let selects =
            |candidate: &Port| candidate.name == port && candidate.protocol.name() == protocol;
        let endpoint_ports = service.endpoints.iter().flat_map(|endpoint| &endpoint.ports);
        if !service.ports.iter().chain(endpoint_ports).any(selects) {
            return Answer::NxDomain;
        }
        if self.kind == RecordType::SRV {
            self.build_srv_answer(namespace, name, service, selects)
        } else {
            Answer::Records(vec![])
        }
    }

    fn build_srv_answer(
        &self,
        namespace: &str,
        name: &str,
        service: &Service,
        selects: impl Fn(&Port) -> bool,
    ) -> Answer {
        let service_name = format!("{name}.{namespace}.svc.{}", self.zone.domain);
        let mut targets: Vec<(u16, String)> = match service.kind {
            ServiceKind::Headless => published_endpoints(service)
                .flat_map(|endpoint| {
                    let target = format!("{}.{service_name}", format_label(endpoint));
                    endpoint
                        .ports
                        .iter()
                        .filter(|port| selects(port))
                        .map(move |port| (port.port, target.clone()))
                })
                .collect(),
            _ => service
                .ports
                .iter()
                .filter(|port| selects(port))
                .map(|port| (port.port, service_name.clone()))
                .collect(),
        };
        targets.sort_unstable();
        targets.dedup();
        // All targets have equal weight.
        let weight = (100 / targets.len().max(1)).max(1) as u16;
        let records = targets.into_iter().filter_map(|(port, target)| {
            Some(self.build_record(RData::SRV(SRV::new(0, weight, port, parse_fqdn(&target)?))))
        });
        Answer::Records(records.collect())
    }

    /// Resolves an endpoint name such as `job-0.service.namespace.svc`. As in CoreDNS, the Service
    /// need not be headless.
    fn resolve_endpoint(&self, namespace: &str, name: &str, hostname: &str) -> Answer {
        let Some(service) = self.find_service(namespace, name) else { return Answer::NxDomain };
        let mut addresses: Vec<Ipv4Addr> = published_endpoints(service)
            .filter(|endpoint| format_label(endpoint) == hostname)
            .map(|endpoint| endpoint.address)
            .collect();
        addresses.dedup();
        if addresses.is_empty() { Answer::NxDomain } else { self.build_address_answer(addresses) }
    }

    /// Resolves a reverse lookup. `reversed` is the part before `.in-addr.arpa`, such as
    /// `9.0.96.10`.
    fn resolve_reverse(&self, reversed: &str) -> Answer {
        let forward: Vec<&str> = reversed.rsplit('.').collect();
        let Ok(address) = forward.join(".").parse::<Ipv4Addr>() else { return Answer::OutOfZone };
        let mut names: Vec<String> = Vec::new();
        for ((namespace, name), service) in self.services {
            let service_name = format!("{name}.{namespace}.svc.{}", self.zone.domain);
            match service.kind {
                ServiceKind::ClusterIp(cluster_ip) if cluster_ip == address => {
                    names.push(service_name)
                }
                ServiceKind::Headless => {
                    let matching =
                        published_endpoints(service).filter(|endpoint| endpoint.address == address);
                    names.extend(
                        matching
                            .map(|endpoint| format!("{}.{service_name}", format_label(endpoint))),
                    );
                }
                _ => {}
            }
        }
        if names.is_empty() && address == self.zone.api {
            names.push(format!("kubernetes.default.svc.{}", self.zone.domain));
        }
        names.dedup();
        // Check the ranges last: Pods on other nodes or from CNI plugins are in neither.
        if names.is_empty() {
            return if self.zone.services.contains(address) || self.zone.pods.contains(address) {
                Answer::NxDomain
            } else {
                Answer::OutOfZone
            };
        }
        if self.kind != RecordType::PTR {
            return Answer::Records(vec![]);
        }
        Answer::Records(
            names
                .iter()
                .filter_map(|name| Some(self.build_record(RData::PTR(PTR(parse_fqdn(name)?)))))
                .collect(),
        )
    }
}

/// Returns the endpoints that have DNS records.
fn published_endpoints(service: &Service) -> impl Iterator<Item = &Endpoint> {
    service.endpoints.iter().filter(|endpoint| endpoint.ready || service.publish_not_ready)
}

/// Returns the endpoint's DNS label: its hostname or dashed address.
fn format_label(endpoint: &Endpoint) -> String {
    endpoint
        .hostname
        .clone()
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| endpoint.address.to_string().replace('.', "-"))
}

fn parse_fqdn(text: &str) -> Option<Name> {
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
                service(
                    "redis",
                    json!({"clusterIP": "10.96.0.9", "ports": [{"port": 6379, "name": "redis"}]}),
                ),
                service(
                    "ring",
                    json!({"clusterIP": "None", "ports": [{"port": 80, "name": "http"}]}),
                ),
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
                        {
                            "addresses": ["10.4.0.5"],
                            "hostname": "job-2",
                            "conditions": {"ready": false},
                        }
                    ]),
                ),
                slice(
                    "redis",
                    json!([]),
                    json!([{"addresses": ["10.4.0.6"], "hostname": "first"}]),
                ),
                slice("far", json!([]), json!([{"addresses": ["10.4.8.2"], "hostname": "job-3"}])),
                slice(
                    "all",
                    json!([]),
                    json!([{
                        "addresses": ["10.4.0.5"],
                        "hostname": "job-2",
                        "conditions": {"ready": false},
                    }]),
                ),
            ],
        )
    }

    fn lookup_text(name: &str, kind: RecordType) -> String {
        let mut query = Name::from_ascii(name).unwrap();
        query.set_fqdn(true);
        match lookup(&zone(), &services(), &query, kind) {
            Answer::Records(records) => {
                let mut lines: Vec<String> =
                    records.iter().map(|record| record.data.to_string()).collect();
                lines.sort();
                lines.join(" | ")
            }
            Answer::NxDomain => "no name".into(),
            Answer::OutOfZone => "not ours".into(),
        }
    }

    #[test]
    fn resolves_names() {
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
            (
                "_redis._tcp.redis.default.svc.cluster.local",
                RecordType::SRV,
                "0 100 6379 redis.default.svc.cluster.local.",
            ),
            (
                "redis.default.svc.cluster.local",
                RecordType::SRV,
                "0 100 6379 redis.default.svc.cluster.local.",
            ),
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
                "0 33 8080 10-4-0-4.ring.default.svc.cluster.local. | 0 33 8080 \
                 job-0.ring.default.svc.cluster.local. | 0 33 8080 \
                 job-1.ring.default.svc.cluster.local.",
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
            assert_eq!(lookup_text(name, kind), expected, "{name} {kind}");
        }
        assert!(
            lookup_text("cluster.local", RecordType::SOA)
                .starts_with("ns.dns.cluster.local. hostmaster.cluster.local. ")
        );
    }
}
