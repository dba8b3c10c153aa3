//! Ports that every machine has for a Service.
//!
//! In: a Service, numbers that others have. Out: a free number for each of its ports, and one for its health checks. Never: a lookup;
//! randomness (the caller brings it).

use crate::status::FieldError;
use piecework_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

const RANGE: RangeInclusive<i64> = 30_000..=32_767;
/// Node ports at the start of the range that are given only to those who ask for them (upstream's static band).
const STATIC_NODE_PORTS: i64 = 86;

/// Whether a Service of this type is reached from outside of the cluster.
pub fn possible(service: &Value) -> bool {
    matches!(service["spec"]["type"].as_str(), Some("LoadBalancer" | "NodePort"))
}

/// Whether load balancers ask every node if the Service has Pods there: not all nodes pass its connections on.
pub fn is_checked(service: &Value) -> bool {
    service["spec"]["type"] == "LoadBalancer" && service["spec"]["externalTrafficPolicy"] == "Local"
}

/// The number where they ask. Other Services have none, whatever they say.
pub fn for_checks(service: &Value) -> Option<i64> {
    service["spec"]["healthCheckNodePort"].as_i64().filter(|number| *number != 0 && is_checked(service))
}

/// Whether each port is to have a number, also when nobody names one.
fn chosen(service: &Value) -> bool {
    possible(service) && (service["spec"]["type"] == "NodePort" || service["spec"]["allocateLoadBalancerNodePorts"] != false)
}

/// The number of one port, if it has one.
pub fn number(port: &Value) -> Option<i64> {
    port["nodePort"].as_i64().filter(|number| *number != 0)
}

fn ports(service: &Value) -> impl Iterator<Item = &Value> {
    service["spec"]["ports"].as_array().into_iter().flatten()
}

/// Numbers of these Services.
pub fn in_use<'a>(services: impl IntoIterator<Item = &'a Value>) -> BTreeSet<i64> {
    services.into_iter().flat_map(|service| ports(service).filter_map(number).chain(for_checks(service))).collect()
}

/// Whether the Service needs a number, or names one, that it did not have before.
pub fn asks(service: &Value, old: Option<&Value>) -> bool {
    let lacks = chosen(service) && ports(service).any(|port| number(port).is_none());
    let lacks = lacks || (is_checked(service) && for_checks(service).is_none());
    // One number for two purposes is no new number, but it is one too few.
    let lacks = lacks || for_checks(service).is_some_and(|asked| ports(service).any(|port| number(port) == Some(asked)));
    possible(service) && (lacks || !in_use([service]).is_subset(&in_use(old)))
}

/// What is wrong with a number that the Service names. `used`: those of all others.
pub fn refusal(service: &Value, used: &BTreeSet<i64>) -> Option<FieldError> {
    let refused = |path: String, number: i64, taken: bool| {
        let why = match RANGE.contains(&number) {
            false => format!("provided port is not in the valid range. The range of valid ports is {}-{}", RANGE.start(), RANGE.end()),
            true if taken => "provided port is already allocated".to_owned(),
            true => return None,
        };
        Some(FieldError::invalid(path, number, why))
    };
    let of_port = ports(service).enumerate().find_map(|(index, port)| {
        let number = number(port)?;
        refused(format!("spec.ports[{index}].nodePort"), number, used.contains(&number))
    });
    of_port.or_else(|| {
        let asked = for_checks(service)?;
        let taken = used.contains(&asked) || ports(service).any(|port| number(port) == Some(asked));
        refused("spec.healthCheckNodePort".to_owned(), asked, taken)
    })
}

/// Numbers for the ports, and for the health checks, if they lack one; looked for from `random` on. False: all are taken.
pub fn choose(service: &mut Value, mut used: BTreeSet<i64>, random: u32) -> bool {
    used.extend(in_use([&*service]));
    if chosen(service) && !choose_for_ports(service, &mut used, random) {
        return false;
    }
    if is_checked(service) && for_checks(service).is_none() {
        let Some(found) = free(&used, random) else { return false };
        service["spec"]["healthCheckNodePort"] = json!(found);
    }
    true
}

fn choose_for_ports(service: &mut Value, used: &mut BTreeSet<i64>, random: u32) -> bool {
    // What has one number inside the cluster has one outside, as DNS over UDP and TCP.
    let mut same: BTreeMap<Option<i64>, i64> = ports(service).filter_map(|port| Some((port["port"].as_i64(), number(port)?))).collect();
    let protocol = |port: &Value| port["protocol"].as_str().unwrap_or("TCP").to_owned();
    let mut own: BTreeSet<(String, i64)> = ports(service).filter_map(|port| Some((protocol(port), number(port)?))).collect();
    for port in service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if number(port).is_some() || !port.is_object() {
            continue;
        }
        let inside = port["port"].as_i64();
        let shared = same.get(&inside).copied().filter(|number| !own.contains(&(protocol(port), *number)));
        let Some(found) = shared.or_else(|| free(used, random)) else { return false };
        own.insert((protocol(port), found));
        used.insert(found);
        same.insert(inside, found);
        port["nodePort"] = json!(found);
    }
    true
}

fn free(used: &BTreeSet<i64>, random: u32) -> Option<i64> {
    let (first, end) = (RANGE.start() + STATIC_NODE_PORTS, RANGE.end() + 1);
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
    fn who_gets_which_numbers() {
        let without = json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]}});
        let rows: [(Value, &[i64]); 6] = [
            (service("ClusterIP", json!([{"port": 80}])), &[]),
            (without, &[]),
            (service("LoadBalancer", json!([{"port": 80}])), &[30_087]),
            (
                service("NodePort", json!([{"port": 80, "nodePort": 30_088}, {"port": 81}, {"port": 82, "nodePort": 0}])),
                &[30_088, 30_087, 30_089],
            ),
            (service("NodePort", json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}])), &[30_087, 30_087]),
            (
                service(
                    "NodePort",
                    json!([{"port": 53, "protocol": "UDP", "nodePort": 30_053}, {"port": 54, "nodePort": 30_053}, {"port": 53}]),
                ),
                &[30_053, 30_053, 30_087],
            ),
        ];
        for (mut service, expected) in rows {
            assert_eq!(asks(&service, None), !expected.is_empty(), "{service}");
            assert!(choose(&mut service, BTreeSet::from([30_086]), 0), "{service}");
            assert_eq!(ports(&service).filter_map(number).collect::<Vec<_>>(), expected, "{service}");
            assert!(!asks(&service, Some(&service)), "{service}");
        }
    }

    #[test]
    fn load_balancers_have_a_number_to_ask_at() {
        let rows = [
            ("LoadBalancer", "Cluster", Value::Null, None),
            ("NodePort", "Local", Value::Null, None),
            ("LoadBalancer", "Local", Value::Null, Some(30_088)),
            ("LoadBalancer", "Local", json!(0), Some(30_088)),
            ("LoadBalancer", "Local", json!(30_100), Some(30_100)),
        ];
        for (kind, policy, asked, expected) in rows {
            let mut service = service(kind, json!([{"port": 80, "nodePort": 30_087}]));
            service["spec"]["externalTrafficPolicy"] = json!(policy);
            service["spec"]["healthCheckNodePort"] = asked;
            let had = service.clone();
            assert!(choose(&mut service, BTreeSet::from([30_086]), 0), "{service}");
            assert_eq!(for_checks(&service), expected, "{service}");
            assert_eq!(asks(&had, Some(&service)), had != service, "{had}");
            assert_eq!(in_use([&service]).len(), 1 + usize::from(expected.is_some()), "{service}");
        }
        let mut without =
            json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false}});
        assert!(choose(&mut without, BTreeSet::new(), 0));
        assert_eq!(for_checks(&without), Some(30_086));
        // Taken by another Service, by one of its own ports, and out of the range.
        for (number, why) in [(30_080, "already allocated"), (30_087, "already allocated"), (80, "not in the valid range")] {
            let mut service = service("LoadBalancer", json!([{"port": 80, "nodePort": 30_087}]));
            service["spec"]["externalTrafficPolicy"] = json!("Local");
            service["spec"]["healthCheckNodePort"] = json!(number);
            let refused = refusal(&service, &BTreeSet::from([30_080])).unwrap().to_string();
            assert!(refused.starts_with("spec.healthCheckNodePort: ") && refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn the_range_is_used_up() {
        let mut used: BTreeSet<i64> = (30_086..=32_767).collect();
        assert_eq!(free(&used, 7), Some(30_000), "the static band comes last");
        used.extend(RANGE);
        assert!(!choose(&mut service("NodePort", json!([{"port": 80}])), used, u32::MAX));
    }

    #[test]
    fn numbers_that_cannot_be_had() {
        let used = BTreeSet::from([30_080]);
        for (number, expected) in [
            (30_081, None),
            (30_080, Some("spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated")),
            (
                80,
                Some(
                    "spec.ports[0].nodePort: Invalid value: 80: provided port is not in the valid range. The range of valid ports is 30000-32767",
                ),
            ),
        ] {
            let asked = service("NodePort", json!([{"port": 80, "nodePort": number}]));
            assert_eq!(refusal(&asked, &used).map(|error| error.to_string()).as_deref(), expected);
        }
    }
}
