//! Ports of a Pod's containers that get into each other's way, in upstream's words.
//!
//! In: all containers. Out: one sentence per surprise. Never: two that cannot both be had (`validation`).

use super::pod::{list, text};
use piecework_json::Value;
use std::collections::BTreeMap;

/// Ports that later ones are compared with, and sentences: more would not be sent anyway, and a request may name a hundred thousand ports.
const COMPARED_PORTS: usize = 100;

/// `containers` come with their paths.
pub(super) fn all(containers: &[(&Value, String)], warnings: &mut Vec<String>) {
    let outside = |port: &Value| port["hostPort"].as_i64().unwrap_or(0);
    let mut seen: Vec<(String, &Value)> = vec![];
    for (container, path) in containers {
        for (index, port) in list(container, "ports").iter().enumerate() {
            if warnings.len() >= COMPARED_PORTS {
                return;
            }
            let (path, address) = (format!("{path}.ports[{index}]"), text(port, "hostIP"));
            if !address.is_empty() && outside(port) == 0 {
                let (name, number, protocol) = (text(port, "name"), &port["containerPort"], text(port, "protocol"));
                let shown = format!("{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{address}}}");
                warnings.push(format!("{path}: hostIP set without hostPort: {shown}"));
            }
            let same = |other: &Value| other["containerPort"] == port["containerPort"] && other["protocol"] == port["protocol"];
            for (earlier, other) in seen.iter().filter(|(_, other)| same(other)) {
                let how = if text(other, "hostIP") == address && outside(other) == outside(port) {
                    "duplicate"
                } else if outside(other) == 0 || outside(port) == 0 {
                    "overlapping"
                } else if outside(other) == outside(port) && text(other, "hostIP").is_empty() != address.is_empty() {
                    "dangerously ambiguous"
                } else {
                    continue;
                };
                warnings.push(format!("{path}: {how} port definition with {earlier}"));
            }
            if seen.len() < COMPARED_PORTS {
                seen.push((path, port));
            }
        }
    }
    names(containers, warnings);
}

/// Who looks for a port by its name finds the first one.
fn names(containers: &[(&Value, String)], warnings: &mut Vec<String>) {
    let mut seen: BTreeMap<&str, String> = BTreeMap::new();
    for (container, path) in containers {
        for (index, port) in list(container, "ports").iter().enumerate().filter(|(_, port)| !text(port, "name").is_empty()) {
            let (name, path) = (text(port, "name"), format!("{path}.ports[{index}]"));
            match seen.get(name) {
                Some(_) if warnings.len() >= COMPARED_PORTS => return,
                Some(first) => warnings.push(format!(
                    "{path}: duplicate port name {name:?} with {first}, services and probes that select ports by name will use {first}"
                )),
                None => drop(seen.insert(name, path)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn ports_and_their_names() {
        let port = |more: Value| {
            let mut port = json!({"containerPort": 80, "protocol": "TCP"});
            more.as_object().into_iter().flatten().for_each(|(key, value)| port[key] = value.clone());
            json!({"ports": [port]})
        };
        let rows = [
            (
                port(json!({"hostIP": "1.2.3.4"})),
                port(json!({"containerPort": 81})),
                "a.ports[0]: hostIP set without hostPort: {Name: HostPort:0 ContainerPort:80 Protocol:TCP HostIP:1.2.3.4}",
            ),
            (port(json!({})), port(json!({})), "b.ports[0]: duplicate port definition with a.ports[0]"),
            (port(json!({"hostPort": 8080})), port(json!({})), "b.ports[0]: overlapping port definition with a.ports[0]"),
            (
                port(json!({"hostPort": 8080})),
                port(json!({"hostPort": 8080, "hostIP": "1.2.3.4"})),
                "b.ports[0]: dangerously ambiguous port definition with a.ports[0]",
            ),
            (
                port(json!({"name": "web"})),
                port(json!({"name": "web", "protocol": "UDP"})),
                "b.ports[0]: duplicate port name \"web\" with a.ports[0], services and probes that select ports by name will use a.ports[0]",
            ),
        ];
        for (first, second, expected) in rows {
            let mut warnings = vec![];
            all(&[(&first, "a".into()), (&second, "b".into())], &mut warnings);
            assert_eq!(warnings, [expected], "{first} {second}");
        }
    }
}
