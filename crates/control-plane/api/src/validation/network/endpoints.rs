//! Validates Endpoints and EndpointSlices.

use std::{collections::BTreeSet, net::IpAddr};

use piecework_json::Value;

use super::service::{PROTOCOLS, VALID_IP, validate_app_protocol, validate_port_number};
use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{check_format, check_one_of, list, text},
        metadata::IMMUTABLE,
    },
};

/// Maximum number of endpoints per slice.
const MAX_SLICE_ENDPOINTS: usize = 1000;
/// Maximum number of addresses per endpoint.
const MAX_ENDPOINT_ADDRESSES: usize = 100;
/// Maximum number of ports per slice.
const MAX_SLICE_PORTS: usize = 20_000;

/// Rejects addresses that are unreachable from other hosts.
fn validate_routable_ip(value: &str, path: &str, errors: &mut Vec<FieldError>) {
    let Ok(address) = value.parse::<IpAddr>() else {
        return errors.push(FieldError::invalid(path, value, "must be a valid IP address"));
    };
    let (local, local_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    let rules = [
        (address.is_unspecified(), format!("may not be unspecified ({value})")),
        (
            address.is_loopback(),
            "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned(),
        ),
        (local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()),
        (
            local_multicast,
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned(),
        ),
    ];
    errors.extend(
        rules
            .into_iter()
            .filter(|(violated, _)| *violated)
            .map(|(_, message)| FieldError::invalid(path, value, message)),
    );
}

/// Validates an Endpoints object.
pub fn validate_endpoints(endpoints: &Value, errors: &mut Vec<FieldError>) {
    for (index, subset) in list(endpoints, "subsets").iter().enumerate() {
        let path = format!("subsets[{index}]");
        if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
            errors.push(FieldError::required(
                path.clone(),
                "must specify `addresses` or `notReadyAddresses`",
            ));
        }
        for field in ["addresses", "notReadyAddresses"] {
            for (index, address) in list(subset, field).iter().enumerate() {
                validate_address(address, &format!("{path}.{field}[{index}]"), errors);
            }
        }
        let ports = list(subset, "ports");
        for (index, port) in ports.iter().enumerate() {
            let path = format!("{path}.ports[{index}]");
            if ports.len() > 1 && text(port, "name").is_empty() {
                errors.push(FieldError::required(format!("{path}.name"), ""));
            }
            check_format(port, &path, "name", names::validate_dns_label, errors);
            validate_port_number(port, "port", &path, errors);
            check_one_of(port, &path, "protocol", PROTOCOLS, errors);
            validate_app_protocol(port, &path, errors);
        }
    }
}

fn validate_address(address: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (ip, ip_path) = (text(address, "ip"), format!("{path}.ip"));
    if ip.parse::<IpAddr>().is_err() {
        errors.push(FieldError::invalid(&ip_path, ip, VALID_IP));
    }
    check_format(address, path, "hostname", names::validate_dns_label, errors);
    check_format(address, path, "nodeName", names::validate_dns_subdomain, errors);
    validate_routable_ip(ip, &ip_path, errors);
}

/// Validates an EndpointSlice.
pub fn validate_slice(slice: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let address_type = text(slice, "addressType");
    if address_type.is_empty() {
        errors.push(FieldError::required("addressType", ""));
    } else if !matches!(address_type, "IPv4" | "IPv6" | "FQDN") {
        errors.push(FieldError::not_supported(
            "addressType",
            address_type,
            &["FQDN", "IPv4", "IPv6"],
        ));
    }
    let mut endpoints = list(slice, "endpoints");
    if endpoints.len() > MAX_SLICE_ENDPOINTS {
        errors.push(FieldError::too_many("endpoints", endpoints.len(), MAX_SLICE_ENDPOINTS));
        endpoints = &[];
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        let path = format!("endpoints[{index}]");
        let addresses = list(endpoint, "addresses");
        if addresses.is_empty() {
            errors.push(FieldError::required(
                format!("{path}.addresses"),
                "must contain at least 1 address",
            ));
        } else if addresses.len() > MAX_ENDPOINT_ADDRESSES {
            errors.push(FieldError::too_many(
                format!("{path}.addresses"),
                addresses.len(),
                MAX_ENDPOINT_ADDRESSES,
            ));
        }
        for (index, address) in addresses.iter().enumerate() {
            let address = address.as_str().unwrap_or_default();
            let path = format!("{path}.addresses[{index}]");
            match address_type {
                "IPv4" | "IPv6" => {
                    if !address
                        .parse::<IpAddr>()
                        .is_ok_and(|ip| ip.is_ipv4() == (address_type == "IPv4"))
                    {
                        errors.push(FieldError::invalid(
                            &path,
                            address,
                            format!("must be a valid {address_type} address"),
                        ));
                    }
                    validate_routable_ip(address, &path, errors);
                }
                "FQDN" => {
                    let name = address.strip_suffix('.').unwrap_or(address);
                    let messages = names::validate_dns_subdomain(name);
                    if address.is_empty() {
                        errors.push(FieldError::required(&path, ""));
                    } else if !messages.is_empty() {
                        errors.push(FieldError::invalid(&path, name, messages.join(",")));
                    } else if !name.contains('.') {
                        errors.push(FieldError::invalid(
                            &path,
                            name,
                            "should be a domain with at least two segments separated by dots",
                        ));
                    }
                }
                _ => {}
            }
        }
        check_format(endpoint, &path, "nodeName", names::validate_dns_subdomain, errors);
        check_format(endpoint, &path, "hostname", names::validate_dns_label, errors);
    }
    let mut ports = list(slice, "ports");
    if ports.len() > MAX_SLICE_PORTS {
        errors.push(FieldError::too_many("ports", ports.len(), MAX_SLICE_PORTS));
        ports = &[];
    }
    let mut seen = BTreeSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("ports[{index}]");
        check_format(port, &path, "name", names::validate_dns_label, errors);
        if !seen.insert(text(port, "name")) {
            errors.push(FieldError::duplicate(format!("{path}.name"), text(port, "name")));
        }
        check_one_of(port, &path, "protocol", PROTOCOLS, errors);
        validate_app_protocol(port, &path, errors);
    }
    if old.is_some_and(|old| old["addressType"] != slice["addressType"]) {
        errors.push(FieldError::invalid("addressType", address_type, IMMUTABLE));
    }
}
