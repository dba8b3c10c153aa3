//! Node port allocation for Services. The caller supplies the ports in use and the randomness.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use piecework_json::{Value, json};

use crate::status::FieldError;

const RANGE: RangeInclusive<i64> = 30_000..=32_767;
/// Size of the static band at the start of the range, which is kept for explicit requests until the
/// rest is exhausted.
const STATIC_NODE_PORTS: i64 = 86;

/// Returns true if the Service's type can have node ports.
pub fn is_supported(service: &Value) -> bool {
    matches!(service["spec"]["type"].as_str(), Some("LoadBalancer" | "NodePort"))
}

/// Returns true if the Service needs a health check node port, through which load balancers find
/// the nodes with local Pods.
pub fn needs_health_check(service: &Value) -> bool {
    service["spec"]["type"] == "LoadBalancer" && service["spec"]["externalTrafficPolicy"] == "Local"
}

/// Returns `healthCheckNodePort` if it is set and applies to this Service.
pub fn health_check_port(service: &Value) -> Option<i64> {
    service["spec"]["healthCheckNodePort"]
        .as_i64()
        .filter(|number| *number != 0 && needs_health_check(service))
}

/// Returns true if ports without a `nodePort` are assigned one.
fn allocates_automatically(service: &Value) -> bool {
    is_supported(service)
        && (service["spec"]["type"] == "NodePort"
            || service["spec"]["allocateLoadBalancerNodePorts"] != false)
}

/// Returns a Service port's `nodePort`, if set.
pub fn number(port: &Value) -> Option<i64> {
    port["nodePort"].as_i64().filter(|number| *number != 0)
}

fn ports(service: &Value) -> impl Iterator<Item = &Value> {
    service["spec"]["ports"].as_array().into_iter().flatten()
}

/// Returns all node ports of the given Services, including health check ports.
pub fn collect_used<'a>(services: impl IntoIterator<Item = &'a Value>) -> BTreeSet<i64> {
    services
        .into_iter()
        .flat_map(|service| ports(service).filter_map(number).chain(health_check_port(service)))
        .collect()
}

/// Returns true if the Service lacks a node port or requests one that `old` did not have.
pub fn needs_allocation(service: &Value, old: Option<&Value>) -> bool {
    let missing =
        allocates_automatically(service) && ports(service).any(|port| number(port).is_none());
    let missing = missing || (needs_health_check(service) && health_check_port(service).is_none());
    // A health check port that collides with a Service port must also go through allocation.
    let missing = missing
        || health_check_port(service)
            .is_some_and(|requested| ports(service).any(|port| number(port) == Some(requested)));
    is_supported(service) && (missing || !collect_used([service]).is_subset(&collect_used(old)))
}

/// Returns an error for the first requested port that is out of range or taken. `used` holds the
/// ports of all other Services.
pub fn validate_requested(service: &Value, used: &BTreeSet<i64>) -> Option<FieldError> {
    let check = |path: String, number: i64, taken: bool| {
        let message = match RANGE.contains(&number) {
            false => format!(
                "provided port is not in the valid range. The range of valid ports is {}-{}",
                RANGE.start(),
                RANGE.end()
            ),
            true if taken => "provided port is already allocated".to_owned(),
            true => return None,
        };
        Some(FieldError::invalid(path, number, message))
    };
    let port_error = ports(service).enumerate().find_map(|(index, port)| {
        let number = number(port)?;
        check(format!("spec.ports[{index}].nodePort"), number, used.contains(&number))
    });
    port_error.or_else(|| {
        let requested = health_check_port(service)?;
        let taken =
            used.contains(&requested) || ports(service).any(|port| number(port) == Some(requested));
        check("spec.healthCheckNodePort".to_owned(), requested, taken)
    })
}

/// Assigns missing node ports and the health check port, starting at a `random` offset. Returns
/// false if the range is full.
pub fn allocate(service: &mut Value, mut used: BTreeSet<i64>, random: u32) -> bool {
    used.extend(collect_used([&*service]));
    if allocates_automatically(service) && !allocate_for_ports(service, &mut used, random) {
        return false;
    }
    if needs_health_check(service) && health_check_port(service).is_none() {
        let Some(allocated) = find_free(&used, random) else { return false };
        service["spec"]["healthCheckNodePort"] = json!(allocated);
    }
    true
}

fn allocate_for_ports(service: &mut Value, used: &mut BTreeSet<i64>, random: u32) -> bool {
    // Entries with the same Service port share a node port, as with DNS over UDP and TCP.
    let mut by_service_port: BTreeMap<Option<i64>, i64> =
        ports(service).filter_map(|port| Some((port["port"].as_i64(), number(port)?))).collect();
    let protocol = |port: &Value| port["protocol"].as_str().unwrap_or("TCP").to_owned();
    let mut assigned: BTreeSet<(String, i64)> =
        ports(service).filter_map(|port| Some((protocol(port), number(port)?))).collect();
    for port in
        service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if number(port).is_some() || !port.is_object() {
            continue;
        }
        let service_port = port["port"].as_i64();
        let shared = by_service_port
            .get(&service_port)
            .copied()
            .filter(|number| !assigned.contains(&(protocol(port), *number)));
        let Some(allocated) = shared.or_else(|| find_free(used, random)) else { return false };
        assigned.insert((protocol(port), allocated));
        used.insert(allocated);
        by_service_port.insert(service_port, allocated);
        port["nodePort"] = json!(allocated);
    }
    true
}

fn find_free(used: &BTreeSet<i64>, random: u32) -> Option<i64> {
    let first = RANGE.start() + STATIC_NODE_PORTS;
    let end = RANGE.end() + 1;
    let dynamic = (0..end - first).map(|step| first + (i64::from(random) + step) % (end - first));
    dynamic.chain(*RANGE.start()..first).find(|number| !used.contains(number))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn service(kind: &str, ports: Value) -> Value {
        json!({"spec": {"type": kind, "ports": ports}})
    }

    #[test]
    fn allocates_node_ports() {
        let no_node_ports = json!({
            "spec": {
                "type": "LoadBalancer",
                "allocateLoadBalancerNodePorts": false,
                "ports": [{"port": 80}],
            },
        });
        let rows: [(Value, &[i64]); 6] = [
            (service("ClusterIP", json!([{"port": 80}])), &[]),
            (no_node_ports, &[]),
            (service("LoadBalancer", json!([{"port": 80}])), &[30_087]),
            (
                service(
                    "NodePort",
                    json!([
                        {"port": 80, "nodePort": 30_088},
                        {"port": 81},
                        {"port": 82, "nodePort": 0}
                    ]),
                ),
                &[30_088, 30_087, 30_089],
            ),
            (
                service(
                    "NodePort",
                    json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]),
                ),
                &[30_087, 30_087],
            ),
            (
                service(
                    "NodePort",
                    json!([
                        {"port": 53, "protocol": "UDP", "nodePort": 30_053},
                        {"port": 54, "nodePort": 30_053},
                        {"port": 53}
                    ]),
                ),
                &[30_053, 30_053, 30_087],
            ),
        ];
        for (mut service, expected) in rows {
            assert_eq!(needs_allocation(&service, None), !expected.is_empty(), "{service}");
            assert!(allocate(&mut service, BTreeSet::from([30_086]), 0), "{service}");
            assert_eq!(
                ports(&service).filter_map(number).collect::<Vec<_>>(),
                expected,
                "{service}"
            );
            assert!(!needs_allocation(&service, Some(&service)), "{service}");
        }
    }

    #[test]
    fn allocates_health_check_port() {
        let rows = [
            ("LoadBalancer", "Cluster", Value::Null, None),
            ("NodePort", "Local", Value::Null, None),
            ("LoadBalancer", "Local", Value::Null, Some(30_088)),
            ("LoadBalancer", "Local", json!(0), Some(30_088)),
            ("LoadBalancer", "Local", json!(30_100), Some(30_100)),
        ];
        for (kind, policy, requested, expected) in rows {
            let mut service = service(kind, json!([{"port": 80, "nodePort": 30_087}]));
            service["spec"]["externalTrafficPolicy"] = json!(policy);
            service["spec"]["healthCheckNodePort"] = requested;
            let original = service.clone();
            assert!(allocate(&mut service, BTreeSet::from([30_086]), 0), "{service}");
            assert_eq!(health_check_port(&service), expected, "{service}");
            assert_eq!(
                needs_allocation(&original, Some(&service)),
                original != service,
                "{original}"
            );
            assert_eq!(
                collect_used([&service]).len(),
                1 + usize::from(expected.is_some()),
                "{service}"
            );
        }
        let mut no_node_ports = json!({
            "spec": {
                "type": "LoadBalancer",
                "externalTrafficPolicy": "Local",
                "allocateLoadBalancerNodePorts": false,
            },
        });
        assert!(allocate(&mut no_node_ports, BTreeSet::new(), 0));
        assert_eq!(health_check_port(&no_node_ports), Some(30_086));
        // Used by another Service, used by the same Service, and out of range.
        for (number, message) in [
            (30_080, "already allocated"),
            (30_087, "already allocated"),
            (80, "not in the valid range"),
        ] {
            let mut service = service("LoadBalancer", json!([{"port": 80, "nodePort": 30_087}]));
            service["spec"]["externalTrafficPolicy"] = json!("Local");
            service["spec"]["healthCheckNodePort"] = json!(number);
            let error =
                validate_requested(&service, &BTreeSet::from([30_080])).unwrap().to_string();
            assert!(
                error.starts_with("spec.healthCheckNodePort: ") && error.contains(message),
                "{error}"
            );
        }
    }

    #[test]
    fn fails_when_range_is_exhausted() {
        let mut used: BTreeSet<i64> = (30_086..=32_767).collect();
        assert_eq!(find_free(&used, 7), Some(30_000), "the static band comes last");
        used.extend(RANGE);
        assert!(!allocate(&mut service("NodePort", json!([{"port": 80}])), used, u32::MAX));
    }

    #[test]
    fn rejects_unavailable_ports() {
        let used = BTreeSet::from([30_080]);
        for (number, expected) in [
            (30_081, None),
            (
                30_080,
                Some(
                    "spec.ports[0].nodePort: Invalid value: 30080: provided port is already \
                     allocated",
                ),
            ),
            (
                80,
                Some(
                    "spec.ports[0].nodePort: Invalid value: 80: provided port is not in the valid \
                     range. The range of valid ports is 30000-32767",
                ),
            ),
        ] {
            let requested = service("NodePort", json!([{"port": 80, "nodePort": number}]));
            assert_eq!(
                validate_requested(&requested, &used).map(|error| error.to_string()).as_deref(),
                expected
            );
        }
    }
}
