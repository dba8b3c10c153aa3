//! Validates NetworkPolicies.

use ipnet::IpNet;
use piecework_json::Value;

use super::service::validate_port_number;
use crate::{
    status::FieldError,
    validation::meta::{
        fields::{check_one_of_strict, int, is_present, list, text},
        formats, metadata,
    },
};

const POLICY_TYPES: &[&str] = &["Ingress", "Egress"];
const SELECTORS: [&str; 2] = ["podSelector", "namespaceSelector"];
/// Maximum combinations of a peer and a port per policy. Nodes install each of them again whenever
/// a Pod starts, in any namespace.
const MAX_COMBINATIONS: usize = 2048;

/// Validates a NetworkPolicy.
pub fn validate(policy: &Value, errors: &mut Vec<FieldError>) {
    let spec = &policy["spec"];
    metadata::validate_selector(&spec["podSelector"], "spec.podSelector", errors);
    let mut combinations = 0;
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for (index, rule) in list(spec, direction).iter().enumerate() {
            combinations += count_combinations(rule, peers);
            let path = format!("spec.{direction}[{index}]");
            for (index, port) in list(rule, "ports").iter().enumerate() {
                validate_port(port, &format!("{path}.ports[{index}]"), errors);
            }
            for (index, peer) in list(rule, peers).iter().enumerate() {
                validate_peer(peer, &format!("{path}.{peers}[{index}]"), errors);
            }
        }
    }
    if combinations > MAX_COMBINATIONS {
        let message = format!(
            "has {combinations} combinations of peers and ports, but at most {MAX_COMBINATIONS} \
             are supported; use port ranges or larger CIDR ranges"
        );
        errors.push(FieldError::forbidden("spec", message));
    }
    let types = list(spec, "policyTypes");
    if types.len() > POLICY_TYPES.len() {
        errors.push(FieldError::too_many("spec.policyTypes", types.len(), POLICY_TYPES.len()));
    }
    for (index, name) in types.iter().enumerate() {
        if !POLICY_TYPES.contains(&name.as_str().unwrap_or_default()) {
            let path = format!("spec.policyTypes[{index}]");
            errors.push(FieldError::not_supported(path, name.clone(), POLICY_TYPES));
        }
    }
}

/// Multiplies a rule's peers by its ports. Each `except` range counts as another peer.
fn count_combinations(rule: &Value, peers_field: &str) -> usize {
    let peers: usize =
        list(rule, peers_field).iter().map(|peer| 1 + list(&peer["ipBlock"], "except").len()).sum();
    peers.max(1) * list(rule, "ports").len().max(1)
}

fn validate_port(port: &Value, path: &str, errors: &mut Vec<FieldError>) {
    check_one_of_strict(port, path, "protocol", &["SCTP", "TCP", "UDP"], errors);
    if let Some(name) = port["port"].as_str() {
        for message in formats::validate_port_name(name) {
            errors.push(FieldError::invalid(format!("{path}.port"), name, message));
        }
    } else if is_present(port, "port") {
        validate_port_number(port, "port", path, errors);
    }
    if let Some(end) = int(port, "endPort") {
        validate_port_number(port, "endPort", path, errors);
        if int(port, "port").is_none_or(|start| start > end) {
            let message = "requires a numeric `port` that is not greater than `endPort`";
            errors.push(FieldError::invalid(format!("{path}.endPort"), end, message));
        }
    }
}

fn validate_peer(peer: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in SELECTORS {
        metadata::validate_selector(&peer[field], &format!("{path}.{field}"), errors);
    }
    match (is_present(peer, "ipBlock"), SELECTORS.iter().any(|field| is_present(peer, field))) {
        (true, true) => {
            errors.push(FieldError::forbidden(path, "ipBlock cannot be combined with a selector"))
        }
        (true, false) => validate_block(&peer["ipBlock"], &format!("{path}.ipBlock"), errors),
        (false, true) => {}
        (false, false) => {
            errors.push(FieldError::required(path, "set podSelector, namespaceSelector or ipBlock"))
        }
    }
}

fn validate_block(block: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let cidr = text(block, "cidr");
    let Ok(range) = cidr.parse::<IpNet>() else {
        let message = "must be a CIDR range, such as 10.9.8.0/24";
        errors.push(FieldError::invalid(format!("{path}.cidr"), cidr, message));
        return;
    };
    let is_inside =
        |inner: IpNet| range.contains(&inner) && inner.prefix_len() > range.prefix_len();
    for (index, except) in list(block, "except").iter().enumerate() {
        let except = except.as_str().unwrap_or_default();
        if !except.parse().is_ok_and(is_inside) {
            let message = format!("must be a smaller CIDR range inside {cidr}");
            errors.push(FieldError::invalid(format!("{path}.except[{index}]"), except, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn limits_combinations_of_peers_and_ports() {
        let peer = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}});
        for (ports, expected) in [(MAX_COMBINATIONS / 2, 0), (MAX_COMBINATIONS / 2 + 1, 1)] {
            let ports = vec![json!({"protocol": "TCP", "port": 80}); ports];
            let rule = json!({"to": [peer.clone()], "ports": ports});
            let mut errors = Vec::new();
            validate(&json!({"spec": {"podSelector": {}, "egress": [rule]}}), &mut errors);
            assert_eq!(errors.len(), expected, "{errors:?}");
        }
    }
}
