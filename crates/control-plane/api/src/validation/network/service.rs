//! Validates Services. The API server checks separately that addresses and node ports are free.

use std::{collections::BTreeSet, net::IpAddr};

use piecework_json::{Value, json};

use crate::{
    cluster_ip, names, node_port,
    status::FieldError,
    validation::meta::{
        fields::{check_format, check_one_of, int, is_present, list, text},
        formats, metadata,
    },
};

/// Supported port protocols, sorted.
pub const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
/// Error detail for an invalid IP address.
pub const VALID_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
/// Highest port number.
const MAX_PORT: i64 = 65_535;
/// Maximum session affinity timeout (one day).
const MAX_AFFINITY_SECONDS: i64 = 86_400;

/// Validates a Service in upstream's order.
pub fn validate(service: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &service["spec"];
    let headless = spec["clusterIP"] == cluster_ip::HEADLESS;
    let before = old
        .map(|old| &old["spec"])
        .filter(|old| old["type"] != "ExternalName" && spec["type"] != "ExternalName");
    if before
        .map(|before| text(before, "clusterIP"))
        .is_some_and(|before| !before.is_empty() && before != text(spec, "clusterIP"))
    {
        errors.push(FieldError::invalid(
            "spec.clusterIPs[0]",
            spec["clusterIPs"].clone(),
            "may not change once set",
        ));
    }
    let old_health_port = old
        .and_then(node_port::health_check_port)
        .filter(|_| node_port::needs_health_check(service));
    if old_health_port.is_some() && old_health_port != node_port::health_check_port(service) {
        errors.push(FieldError::forbidden("spec.healthCheckNodePort", "field is immutable"));
    }
    if list(spec, "ports").is_empty() && !headless && spec["type"] != "ExternalName" {
        errors.push(FieldError::required("spec.ports", ""));
    }
    if headless && node_port::is_supported(service) {
        let message = format!("may not be set to 'None' for {} services", text(spec, "type"));
        errors.push(FieldError::invalid("spec.clusterIPs[0]", cluster_ip::HEADLESS, message));
    }
    validate_ports(spec, errors);
    metadata::validate_labels(&spec["selector"], "spec.selector", errors);
    check_one_of(spec, "spec", "sessionAffinity", &["ClientIP", "None"], errors);
    let timeout = int(&spec["sessionAffinityConfig"]["clientIP"], "timeoutSeconds");
    if let Some(seconds) = timeout.filter(|seconds| !(1..=MAX_AFFINITY_SECONDS).contains(seconds)) {
        let message = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
        errors.push(FieldError::invalid(
            "spec.sessionAffinityConfig.clientIP.timeoutSeconds",
            seconds,
            message,
        ));
    }
    if spec["type"] == "ExternalName" {
        validate_external_name(spec, errors);
    } else {
        validate_cluster_ips(spec, errors);
    }
    check_one_of(
        spec,
        "spec",
        "type",
        &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"],
        errors,
    );
    validate_node_ports(spec, errors);
    validate_unique_ports(spec, errors);
    if spec["type"] != "LoadBalancer" {
        // Upstream capitalizes the first of these paths.
        let fields = [
            ("LoadBalancerSourceRanges", !list(spec, "loadBalancerSourceRanges").is_empty()),
            ("allocateLoadBalancerNodePorts", is_present(spec, "allocateLoadBalancerNodePorts")),
            ("loadBalancerClass", is_present(spec, "loadBalancerClass")),
        ];
        errors.extend(fields.into_iter().filter(|(_, is_set)| *is_set).map(|(field, _)| {
            FieldError::forbidden(
                format!("spec.{field}"),
                "may only be used when `type` is 'LoadBalancer'",
            )
        }));
    } else {
        if old.is_some_and(|old| {
            old["spec"]["type"] == "LoadBalancer"
                && old["spec"]["loadBalancerClass"] != spec["loadBalancerClass"]
        }) {
            errors.push(FieldError::invalid(
                "spec.loadBalancerClass",
                spec["loadBalancerClass"].clone(),
                "may not change once set",
            ));
        }
        check_format(spec, "spec", "loadBalancerClass", names::validate_qualified_name, errors);
    }
    validate_external_traffic(service, errors);
    check_one_of(spec, "spec", "internalTrafficPolicy", &["Cluster", "Local"], errors);
    check_one_of(
        spec,
        "spec",
        "trafficDistribution",
        &["PreferClose", "PreferSameNode", "PreferSameZone"],
        errors,
    );
    for (index, range) in list(spec, "loadBalancerSourceRanges").iter().enumerate() {
        let range = range.as_str().unwrap_or_default().trim();
        if !is_cidr(range) {
            let message = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
            errors.push(FieldError::invalid(
                format!("spec.LoadBalancerSourceRanges[{index}]"),
                range,
                message,
            ));
        }
    }
}

fn is_cidr(text: &str) -> bool {
    let Some((address, prefix)) = text.split_once('/') else { return false };
    let (Ok(address), Ok(prefix)) = (address.parse::<IpAddr>(), prefix.parse::<u8>()) else {
        return false;
    };
    prefix <= if address.is_ipv4() { 32 } else { 128 }
}

/// Validates an ExternalName Service, which has no cluster IP.
fn validate_external_name(spec: &Value, errors: &mut Vec<FieldError>) {
    for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        let singular = if field == "clusterIPs" { text(spec, "clusterIP") } else { "" };
        if !(list(spec, field).is_empty() && text(spec, field).is_empty() && singular.is_empty()) {
            errors.push(FieldError::forbidden(
                format!("spec.{field}"),
                "may not be set for ExternalName services",
            ));
        }
    }
    let name = text(spec, "externalName");
    match name.strip_suffix('.').unwrap_or(name) {
        "" => errors.push(FieldError::required("spec.externalName", "")),
        name => errors.extend(
            names::validate_dns_subdomain(name)
                .into_iter()
                .map(|message| FieldError::invalid("spec.externalName", name, message)),
        ),
    }
}

fn validate_node_ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(spec, "ports").iter().enumerate() {
        let Some(number) = node_port::number(port) else { continue };
        let path = format!("spec.ports[{index}].nodePort");
        // Unlike upstream, also reject this for ExternalName. The port would skip the availability
        // check on a later type change.
        if let kind @ ("ClusterIP" | "ExternalName") = text(spec, "type") {
            errors.push(FieldError::forbidden(
                &path,
                format!("may not be used when `type` is '{kind}'"),
            ));
        }
        if !seen.insert((text(port, "protocol"), number)) {
            errors.push(FieldError::duplicate(path, number));
        }
    }
}

/// Validates the fields that only externally accessible Services may set.
fn validate_external_traffic(service: &Value, errors: &mut Vec<FieldError>) {
    let spec = &service["spec"];
    let policy = text(spec, "externalTrafficPolicy");
    if node_port::is_supported(service) {
        check_one_of(spec, "spec", "externalTrafficPolicy", &["Cluster", "Local"], errors);
    } else if !policy.is_empty() {
        errors.push(FieldError::invalid(
            "spec.externalTrafficPolicy",
            policy,
            "may only be set for externally-accessible services",
        ));
    }
    if let Some(port) = int(spec, "healthCheckNodePort")
        .filter(|port| *port != 0 && !node_port::needs_health_check(service))
    {
        let message =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.push(FieldError::invalid("spec.healthCheckNodePort", port, message));
    }
}

/// Validates a Service's load balancer status.
pub fn validate_status(service: &Value, errors: &mut Vec<FieldError>) {
    if service["spec"]["type"] != "LoadBalancer"
        && !list(&service["status"]["loadBalancer"], "ingress").is_empty()
    {
        errors.push(FieldError::forbidden(
            "status.loadBalancer.ingress",
            "may only be used when `spec.type` is 'LoadBalancer'",
        ));
    }
}

fn validate_cluster_ips(spec: &Value, errors: &mut Vec<FieldError>) {
    let ip = text(spec, "clusterIP");
    let ips = list(spec, "clusterIPs");
    if ip.is_empty() && !ips.is_empty() {
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec["clusterIPs"].clone(),
            cluster_ip::MISSING_CLUSTER_IP_MESSAGE,
        ));
    } else if ips.first().is_some_and(|first| first != ip) {
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec["clusterIPs"].clone(),
            "first value must match `clusterIP`",
        ));
    }
    let mut seen = BTreeSet::new();
    for (index, family) in list(spec, "ipFamilies").iter().enumerate() {
        let path = format!("spec.ipFamilies[{index}]");
        match family.as_str() {
            Some("IPv4") => {}
            Some("IPv6") => {
                errors.push(FieldError::invalid(&path, "IPv6", "not configured on this cluster"))
            }
            _ => errors.push(FieldError::not_supported(&path, family.clone(), &["IPv4", "IPv6"])),
        }
        if !seen.insert(family.as_str()) {
            errors.push(FieldError::duplicate(path, family.clone()));
        }
    }
    check_one_of(
        spec,
        "spec",
        "ipFamilyPolicy",
        &["PreferDualStack", "RequireDualStack", "SingleStack"],
        errors,
    );
    if ips.len() > 1 {
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec["clusterIPs"].clone(),
            "may only hold up to 1 value: piecework does not support dual-stack Services",
        ));
    }
    if ip.is_empty() || ip == cluster_ip::HEADLESS {
        return;
    }
    match ip.parse::<IpAddr>() {
        Err(_) => errors.push(FieldError::invalid("spec.clusterIPs[0]", ip, VALID_IP)),
        Ok(IpAddr::V6(_)) if seen.contains(&Some("IPv4")) => {
            errors.push(FieldError::invalid(
                "spec.clusterIPs[0]",
                ip,
                "expected an IPv4 value as indicated by `ipFamilies[0]`",
            ));
        }
        Ok(IpAddr::V4(address)) if cluster_ip::is_in_range(address) => {}
        Ok(_) => {
            let range = cluster_ip::format_range();
            let message = format!(
                "failed to allocate IP {ip}: the provided IP ({ip}) is not in the valid range. \
                 The range of valid IPs is {range}"
            );
            errors.push(FieldError::invalid("spec.clusterIPs", json!([ip]), message));
        }
    }
}

fn validate_ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let ports = list(spec, "ports");
    let mut seen_names = BTreeSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{index}]");
        let name = text(port, "name");
        if name.is_empty() {
            if ports.len() > 1 {
                errors.push(FieldError::required(format!("{path}.name"), ""));
            }
        } else {
            errors.extend(
                names::validate_dns_label(name)
                    .into_iter()
                    .map(|message| FieldError::invalid(format!("{path}.name"), name, message)),
            );
            if !seen_names.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), name));
            }
        }
        validate_port_number(port, "port", &path, errors);
        check_one_of(port, &path, "protocol", PROTOCOLS, errors);
        match &port["targetPort"] {
            Value::Number(_) => validate_port_number(port, "targetPort", &path, errors),
            Value::String(target) => {
                errors.extend(formats::validate_port_name(target).into_iter().map(|message| {
                    FieldError::invalid(format!("{path}.targetPort"), target.as_str(), message)
                }))
            }
            _ => {}
        }
        validate_app_protocol(port, &path, errors);
    }
}

/// Rejects ports with the same number and protocol.
fn validate_unique_ports(spec: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(spec, "ports").iter().enumerate() {
        if !seen.insert((text(port, "protocol"), int(port, "port"))) {
            // Upstream prints its internal type with only the protocol and port set.
            let fields = [
                ("Name", "\"\"".to_owned()),
                ("Protocol", port["protocol"].to_string()),
                ("AppProtocol", "null".to_owned()),
                ("Port", port["port"].to_string()),
                ("TargetPort", "0".to_owned()),
                ("NodePort", "0".to_owned()),
            ];
            errors.push(
                FieldError::duplicate(format!("spec.ports[{index}]"), "")
                    .with_struct_value(&fields),
            );
        }
    }
}

/// Validates a port's `appProtocol`.
pub fn validate_app_protocol(port: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(name) = port["appProtocol"].as_str() {
        errors.extend(
            names::validate_qualified_name(name)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.appProtocol"), name, message)),
        );
    }
}

/// Checks that `field` is a valid port number.
pub fn validate_port_number(port: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    match int(port, field) {
        Some(number) if (1..=MAX_PORT).contains(&number) => {}
        other => {
            let path = format!("{path}.{field}");
            errors.push(FieldError::invalid(
                path,
                other.unwrap_or(0),
                format!("must be between 1 and {MAX_PORT}, inclusive"),
            ));
        }
    }
}
