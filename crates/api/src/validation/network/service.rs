//! Rules of Services.
//!
//! In: the object (and the stored one). Out: field errors. Never: whether an address or a node port is free (the API server looks).

use crate::{
    cluster_ip, names, node_port,
    status::FieldError,
    validation::meta::{
        fields::{int, list, one_of, present, shaped, text},
        formats, metadata,
    },
};
use piecework_json::{Value, json};
use std::{collections::BTreeSet, net::IpAddr};

/// Protocols of ports, sorted.
pub const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
/// What is wrong with a text that is no address.
pub const VALID_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
/// Highest port number.
const MAX_PORT: i64 = 65_535;
/// Longest time for which a client stays with one Pod, in seconds: a day.
const MAX_AFFINITY_SECONDS: i64 = 86_400;

/// What is wrong with the name of a Service: it becomes part of the names of variables and of DNS names (RFC 1035).
pub fn name(name: &str) -> Vec<String> {
    let mut wrong = vec![];
    if name.len() > names::LABEL_BYTES {
        wrong.push(format!("must be no more than {} characters", names::LABEL_BYTES));
    }
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) || name.ends_with('-') || !name.bytes().all(inner) {
        let rule = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an \
                    alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
        wrong.push(rule.to_owned());
    }
    wrong
}

/// A Service, in upstream's order.
pub fn service(service: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &service["spec"];
    let headless = spec["clusterIP"] == cluster_ip::HEADLESS;
    let before = old.map(|old| &old["spec"]).filter(|old| old["type"] != "ExternalName" && spec["type"] != "ExternalName");
    if before.map(|before| text(before, "clusterIP")).is_some_and(|before| !before.is_empty() && before != text(spec, "clusterIP")) {
        errors.push(FieldError::invalid("spec.clusterIPs[0]", spec["clusterIPs"].clone(), "may not change once set"));
    }
    let checked_at = old.and_then(node_port::for_checks).filter(|_| node_port::is_checked(service));
    if checked_at.is_some() && checked_at != node_port::for_checks(service) {
        errors.push(FieldError::forbidden("spec.healthCheckNodePort", "field is immutable"));
    }
    if list(spec, "ports").is_empty() && !headless && spec["type"] != "ExternalName" {
        errors.push(FieldError::required("spec.ports", ""));
    }
    if headless && node_port::possible(service) {
        let why = format!("may not be set to 'None' for {} services", text(spec, "type"));
        errors.push(FieldError::invalid("spec.clusterIPs[0]", cluster_ip::HEADLESS, why));
    }
    ports(spec, errors);
    metadata::labels(&spec["selector"], "spec.selector", errors);
    one_of(spec, "spec", "sessionAffinity", &["ClientIP", "None"], errors);
    let stay = int(&spec["sessionAffinityConfig"]["clientIP"], "timeoutSeconds");
    if let Some(seconds) = stay.filter(|seconds| !(1..=MAX_AFFINITY_SECONDS).contains(seconds)) {
        let why = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
        errors.push(FieldError::invalid("spec.sessionAffinityConfig.clientIP.timeoutSeconds", seconds, why));
    }
    if spec["type"] == "ExternalName" {
        alias(spec, errors);
    } else {
        address(spec, errors);
    }
    one_of(spec, "spec", "type", &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"], errors);
    node_ports(spec, errors);
    repeated_ports(spec, errors);
    if spec["type"] != "LoadBalancer" {
        // The first of them with upstream's capital.
        let given = [
            ("LoadBalancerSourceRanges", !list(spec, "loadBalancerSourceRanges").is_empty()),
            ("allocateLoadBalancerNodePorts", present(spec, "allocateLoadBalancerNodePorts")),
            ("loadBalancerClass", present(spec, "loadBalancerClass")),
        ];
        errors.extend(
            given
                .into_iter()
                .filter(|(_, given)| *given)
                .map(|(field, _)| FieldError::forbidden(format!("spec.{field}"), "may only be used when `type` is 'LoadBalancer'")),
        );
    } else {
        if old.is_some_and(|old| old["spec"]["type"] == "LoadBalancer" && old["spec"]["loadBalancerClass"] != spec["loadBalancerClass"]) {
            errors.push(FieldError::invalid("spec.loadBalancerClass", spec["loadBalancerClass"].clone(), "may not change once set"));
        }
        shaped(spec, "spec", "loadBalancerClass", names::qualified_name, errors);
    }
    from_outside(service, errors);
    one_of(spec, "spec", "internalTrafficPolicy", &["Cluster", "Local"], errors);
    one_of(spec, "spec", "trafficDistribution", &["PreferClose", "PreferSameNode", "PreferSameZone"], errors);
    for (index, range) in list(spec, "loadBalancerSourceRanges").iter().enumerate() {
        let range = range.as_str().unwrap_or_default().trim();
        if !is_cidr(range) {
            let why = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
            errors.push(FieldError::invalid(format!("spec.LoadBalancerSourceRanges[{index}]"), range, why));
        }
    }
}

fn is_cidr(text: &str) -> bool {
    let Some((address, prefix)) = text.split_once('/') else { return false };
    let (Ok(address), Ok(prefix)) = (address.parse::<IpAddr>(), prefix.parse::<u8>()) else { return false };
    prefix <= if address.is_ipv4() { 32 } else { 128 }
}

/// A Service that is only another name for a host has no address.
fn alias(spec: &Value, errors: &mut Vec<FieldError>) {
    for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        let older = if field == "clusterIPs" { text(spec, "clusterIP") } else { "" };
        if !(list(spec, field).is_empty() && text(spec, field).is_empty() && older.is_empty()) {
            errors.push(FieldError::forbidden(format!("spec.{field}"), "may not be set for ExternalName services"));
        }
    }
    let name = text(spec, "externalName");
    match name.strip_suffix('.').unwrap_or(name) {
        "" => errors.push(FieldError::required("spec.externalName", "")),
        name => errors.extend(names::dns_subdomain(name).into_iter().map(|why| FieldError::invalid("spec.externalName", name, why))),
    }
}

fn node_ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(spec, "ports").iter().enumerate() {
        let Some(number) = node_port::number(port) else { continue };
        let path = format!("spec.ports[{index}].nodePort");
        // Upstream lets an ExternalName have one. Nobody would have looked whether it is free when the type changes.
        if let kind @ ("ClusterIP" | "ExternalName") = text(spec, "type") {
            errors.push(FieldError::forbidden(&path, format!("may not be used when `type` is '{kind}'")));
        }
        if !seen.insert((text(port, "protocol"), number)) {
            errors.push(FieldError::duplicate(path, number));
        }
    }
}

/// What only Services have that can be reached from outside of the cluster.
fn from_outside(service: &Value, errors: &mut Vec<FieldError>) {
    let spec = &service["spec"];
    let policy = text(spec, "externalTrafficPolicy");
    if node_port::possible(service) {
        one_of(spec, "spec", "externalTrafficPolicy", &["Cluster", "Local"], errors);
    } else if !policy.is_empty() {
        errors.push(FieldError::invalid("spec.externalTrafficPolicy", policy, "may only be set for externally-accessible services"));
    }
    if let Some(port) = int(spec, "healthCheckNodePort").filter(|port| *port != 0 && !node_port::is_checked(service)) {
        let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.push(FieldError::invalid("spec.healthCheckNodePort", port, why));
    }
}

/// What a Service's status says of a load balancer.
pub fn status(service: &Value, errors: &mut Vec<FieldError>) {
    if service["spec"]["type"] != "LoadBalancer" && !list(&service["status"]["loadBalancer"], "ingress").is_empty() {
        errors.push(FieldError::forbidden("status.loadBalancer.ingress", "may only be used when `spec.type` is 'LoadBalancer'"));
    }
}

fn address(spec: &Value, errors: &mut Vec<FieldError>) {
    let one = text(spec, "clusterIP");
    let all = list(spec, "clusterIPs");
    if one.is_empty() && !all.is_empty() {
        errors.push(FieldError::invalid("spec.clusterIPs", spec["clusterIPs"].clone(), cluster_ip::WITHOUT_SINGULAR));
    } else if all.first().is_some_and(|first| first != one) {
        errors.push(FieldError::invalid("spec.clusterIPs", spec["clusterIPs"].clone(), "first value must match `clusterIP`"));
    }
    let mut seen = BTreeSet::new();
    for (index, family) in list(spec, "ipFamilies").iter().enumerate() {
        let path = format!("spec.ipFamilies[{index}]");
        match family.as_str() {
            Some("IPv4") => {}
            Some("IPv6") => errors.push(FieldError::invalid(&path, "IPv6", "not configured on this cluster")),
            _ => errors.push(FieldError::not_supported(&path, family.clone(), &["IPv4", "IPv6"])),
        }
        if !seen.insert(family.as_str()) {
            errors.push(FieldError::duplicate(path, family.clone()));
        }
    }
    one_of(spec, "spec", "ipFamilyPolicy", &["PreferDualStack", "RequireDualStack", "SingleStack"], errors);
    if all.len() > 1 {
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec["clusterIPs"].clone(),
            "may only hold up to 1 value: piecework serves one address family",
        ));
    }
    if one.is_empty() || one == cluster_ip::HEADLESS {
        return;
    }
    match one.parse::<IpAddr>() {
        Err(_) => errors.push(FieldError::invalid("spec.clusterIPs[0]", one, VALID_IP)),
        Ok(IpAddr::V6(_)) if seen.contains(&Some("IPv4")) => {
            errors.push(FieldError::invalid("spec.clusterIPs[0]", one, "expected an IPv4 value as indicated by `ipFamilies[0]`"));
        }
        Ok(IpAddr::V4(address)) if cluster_ip::in_range(address) => {}
        Ok(_) => {
            let range = cluster_ip::range();
            let why = format!(
                "failed to allocate IP {one}: the provided IP ({one}) is not in the valid range. The range of valid IPs is {range}"
            );
            errors.push(FieldError::invalid("spec.clusterIPs", json!([one]), why));
        }
    }
}

fn ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let ports = list(spec, "ports");
    let mut named = BTreeSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{index}]");
        let name = text(port, "name");
        if name.is_empty() {
            if ports.len() > 1 {
                errors.push(FieldError::required(format!("{path}.name"), ""));
            }
        } else {
            errors.extend(names::dns_label(name).into_iter().map(|why| FieldError::invalid(format!("{path}.name"), name, why)));
            if !named.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), name));
            }
        }
        port_number(port, "port", &path, errors);
        one_of(port, &path, "protocol", PROTOCOLS, errors);
        match &port["targetPort"] {
            Value::Number(_) => port_number(port, "targetPort", &path, errors),
            Value::String(target) => errors.extend(
                formats::port_name(target).into_iter().map(|why| FieldError::invalid(format!("{path}.targetPort"), target.as_str(), why)),
            ),
            _ => {}
        }
        application(port, &path, errors);
    }
}

/// One number and protocol, one port.
fn repeated_ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(spec, "ports").iter().enumerate() {
        if !seen.insert((text(port, "protocol"), int(port, "port"))) {
            // The spelling of upstream's internal type, of which only these two fields are set.
            let shown = [
                ("Name", "\"\"".to_owned()),
                ("Protocol", port["protocol"].to_string()),
                ("AppProtocol", "null".to_owned()),
                ("Port", port["port"].to_string()),
                ("TargetPort", "0".to_owned()),
                ("NodePort", "0".to_owned()),
            ];
            errors.push(FieldError::duplicate(format!("spec.ports[{index}]"), "").showing(&shown));
        }
    }
}

pub fn application(port: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(name) = port["appProtocol"].as_str() {
        errors.extend(names::qualified_name(name).into_iter().map(|why| FieldError::invalid(format!("{path}.appProtocol"), name, why)));
    }
}

pub fn port_number(port: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    match int(port, field) {
        Some(number) if (1..=MAX_PORT).contains(&number) => {}
        other => {
            let path = format!("{path}.{field}");
            errors.push(FieldError::invalid(path, other.unwrap_or(0), format!("must be between 1 and {MAX_PORT}, inclusive")));
        }
    }
}
