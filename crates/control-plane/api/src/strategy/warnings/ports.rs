//! Warnings for duplicate or ambiguous container ports, in upstream's wording. Real conflicts are
//! rejected by `validation`.

use std::collections::BTreeMap;

use piecework_json::Value;

use crate::validation::meta::fields::{list, text};

/// Limits both the ports compared and the number of warnings, since a request may contain a very
/// large number of ports.
const MAX_COMPARED_PORTS: usize = 100;

/// Checks the ports of `containers`, each given with its field path.
pub(super) fn check_ports(containers: &[(&Value, String)], warnings: &mut Vec<String>) {
    let host_port = |port: &Value| port["hostPort"].as_i64().unwrap_or(0);
    let mut seen: Vec<(String, &Value)> = vec![];
    for (container, path) in containers {
        for (index, port) in list(container, "ports").iter().enumerate() {
            if warnings.len() >= MAX_COMPARED_PORTS {
                return;
            }
            let path = format!("{path}.ports[{index}]");
            let address = text(port, "hostIP");
            if !address.is_empty() && host_port(port) == 0 {
                let name = text(port, "name");
                let number = &port["containerPort"];
                let protocol = text(port, "protocol");
                let formatted = format!(
                    "{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} \
                     HostIP:{address}}}"
                );
                warnings.push(format!("{path}: hostIP set without hostPort: {formatted}"));
            }
            let is_same_port = |other: &Value| {
                other["containerPort"] == port["containerPort"]
                    && other["protocol"] == port["protocol"]
            };
            for (earlier, other) in seen.iter().filter(|(_, other)| is_same_port(other)) {
                let problem =
                    if text(other, "hostIP") == address && host_port(other) == host_port(port) {
                        "duplicate"
                    } else if host_port(other) == 0 || host_port(port) == 0 {
                        "overlapping"
                    } else if host_port(other) == host_port(port)
                        && text(other, "hostIP").is_empty() != address.is_empty()
                    {
                        "dangerously ambiguous"
                    } else {
                        continue;
                    };
                warnings.push(format!("{path}: {problem} port definition with {earlier}"));
            }
            if seen.len() < MAX_COMPARED_PORTS {
                seen.push((path, port));
            }
        }
    }
    check_names(containers, warnings);
}

/// Warns about duplicate port names, since a lookup by name finds only the first.
fn check_names(containers: &[(&Value, String)], warnings: &mut Vec<String>) {
    let mut seen: BTreeMap<&str, String> = BTreeMap::new();
    for (container, path) in containers {
        for (index, port) in list(container, "ports")
            .iter()
            .enumerate()
            .filter(|(_, port)| !text(port, "name").is_empty())
        {
            let name = text(port, "name");
            let path = format!("{path}.ports[{index}]");
            match seen.get(name) {
                Some(_) if warnings.len() >= MAX_COMPARED_PORTS => return,
                Some(first) => warnings.push(format!(
                    "{path}: duplicate port name {name:?} with {first}, services and probes that \
                     select ports by name will use {first}"
                )),
                None => drop(seen.insert(name, path)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn warns_about_overlapping_ports_and_names() {
        let port = |extra: Value| {
            let mut port = json!({"containerPort": 80, "protocol": "TCP"});
            extra
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(key, value)| port[key] = value.clone());
            json!({"ports": [port]})
        };
        let rows = [
            (
                port(json!({"hostIP": "1.2.3.4"})),
                port(json!({"containerPort": 81})),
                "a.ports[0]: hostIP set without hostPort: {Name: HostPort:0 ContainerPort:80 \
                 Protocol:TCP HostIP:1.2.3.4}",
            ),
            (
                port(json!({})),
                port(json!({})),
                "b.ports[0]: duplicate port definition with a.ports[0]",
            ),
            (
                port(json!({"hostPort": 8080})),
                port(json!({})),
                "b.ports[0]: overlapping port definition with a.ports[0]",
            ),
            (
                port(json!({"hostPort": 8080})),
                port(json!({"hostPort": 8080, "hostIP": "1.2.3.4"})),
                "b.ports[0]: dangerously ambiguous port definition with a.ports[0]",
            ),
            (
                port(json!({"name": "web"})),
                port(json!({"name": "web", "protocol": "UDP"})),
                "b.ports[0]: duplicate port name \"web\" with a.ports[0], services and probes \
                 that select ports by name will use a.ports[0]",
            ),
        ];
        for (first, second, expected) in rows {
            let mut warnings = vec![];
            check_ports(&[(&first, "a".into()), (&second, "b".into())], &mut warnings);
            assert_eq!(warnings, [expected], "{first} {second}");
        }
    }
}
